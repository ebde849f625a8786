//! Links with a slow or failing name server, silent addresses and high latency.

use std::time::Duration;

use steadfast_replication::transport::PeerEvent;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, links, next_op, op};
use crate::harness::{MemoryNet, run};

const SLOW_LOOKUP: Duration = Duration::from_secs(25);

async fn assert_up_within(limit: Duration, events: &mut mpsc::Receiver<PeerEvent>) {
    let up = async { while !matches!(events.recv().await, Some(PeerEvent::Up { .. })) {} };
    timeout(limit, up).await.expect("the link should come up");
}

#[test]
fn link_comes_up_after_a_slow_lookup_whose_first_addresses_are_silent() {
    run(async {
        let net = MemoryNet::new();
        net.set_lookups(SLOW_LOOKUP, &[7, 8, 1]);
        let (_one, (_two, mut events)) = (links(&net, 1, 2).await, links(&net, 2, 1).await);
        assert_up_within(SLOW_LOOKUP + TIMEOUT, &mut events).await;
    });
}

/// Neither the name server nor the length of a partition delays the recovery.
#[test]
fn last_address_is_used_while_lookups_are_slow_or_fail() {
    run(async {
        let net = MemoryNet::new();
        let (_one, (_two, mut events)) = (links(&net, 1, 2).await, links(&net, 2, 1).await);
        assert_up_within(TIMEOUT, &mut events).await;
        for (delay, hosts) in [(Duration::ZERO, &[][..]), (SLOW_LOOKUP, &[]), (SLOW_LOOKUP, &[1])] {
            for seconds in [3, 66] {
                net.set_lookups(delay, hosts);
                net.cut(1, 2);
                sleep(Duration::from_secs(seconds)).await;
                net.heal();
                assert_up_within(Duration::from_secs(2), &mut events).await;
            }
        }
    });
}

#[test]
fn slow_lookup_replaces_an_outdated_address() {
    run(async {
        let net = MemoryNet::new();
        net.set_lookups(Duration::ZERO, &[7]);
        let (_one, (_two, mut events)) = (links(&net, 1, 2).await, links(&net, 2, 1).await);
        sleep(TIMEOUT).await;
        assert!(events.is_empty(), "the old address should be silent");
        net.set_lookups(SLOW_LOOKUP, &[1]);
        assert_up_within(SLOW_LOOKUP + TIMEOUT, &mut events).await;
    });
}

#[test]
fn link_stays_up_with_round_trips_of_three_seconds() {
    run(async {
        let net = MemoryNet::new();
        net.set_latency(Duration::from_millis(1500));
        let ((_one, mut received), (two, mut events)) =
            (links(&net, 1, 2).await, links(&net, 2, 1).await);
        assert_up_within(2 * TIMEOUT, &mut events).await;
        for number in 0..20 {
            two.send(1, &op(number));
            assert_eq!(next_op(&mut received).await, number);
        }
    });
}
