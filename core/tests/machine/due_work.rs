//! Work that belongs to no request is bounded for each entry, and continues in the next entry.

use steadfast_core::entry::{encode_register, encode_tick};
use steadfast_core::state::pubsub::Subscriber;

use crate::allocations::peak_of;
use crate::two_gateways::{OTHER_NODE, TwoGateways, remote};
use crate::work::numbered;
use crate::world::{Recorded, World};

/// Advances log time by a second, and applies ticks until nothing is due. A replica that is restored
/// from a snapshot before each tick must stop at the same point.
fn ticks(world: &mut World) -> Vec<Recorded> {
    world.now += 1000;
    let mut ticks = Vec::new();
    while world.machine.next_deadline().is_some_and(|due| due.0 <= world.now) {
        let mut replica = World { muted: true, ..world.restored(1 << 20) };
        replica.entry(&[encode_tick()]);
        ticks.push(world.entry(&[encode_tick()]));
        assert_eq!(replica.machine.digest(), world.machine.digest());
        assert!(ticks.len() < 50, "each entry makes progress");
    }
    ticks
}

/// Makes each notification for a long key expensive. The subscriber gets one message for each.
fn expensive_notifications(classes: &str) -> [String; 2] {
    [
        format!("CONFIG SET notify-keyspace-events K{classes}"),
        format!("PSUBSCRIBE *{}", numbered("*never*", 500)),
    ]
}

#[test]
fn expensive_expiry_continues_in_later_entries() {
    for lines in [&["SET @ v EX 1"][..], &["HSET @ f 1 g 2", "HEXPIRE @ 1 FIELDS 1 f"]] {
        let mut world = World::new();
        for key in numbered(&"k".repeat(3000), 20).split_whitespace() {
            lines.iter().for_each(|line| drop(world.query(&line.replace('@', key))));
        }
        expensive_notifications("xh").iter().for_each(|line| drop(world.run_as(9, line)));
        let messages: Vec<_> = ticks(&mut world).iter().map(|tick| tick.messages.len()).collect();
        assert!(messages.len() > 2 && messages.iter().sum::<usize>() == 20, "{messages:?}");
    }
}

#[test]
fn subscribers_are_told_about_a_notification_that_is_too_expensive_to_match() {
    let mut world = World::new();
    world.query(&format!("SET {} v EX 1", "k".repeat(100_000)));
    expensive_notifications("x").iter().for_each(|line| drop(world.run_as(9, line)));
    world.run_as(8, "SUBSCRIBE unrelated");
    world.run_as(7, "PSUBSCRIBE unrelated.*");
    assert_eq!(ticks(&mut world)[0].unsubscribed, [9]);
    assert_eq!(world.machine.key_count(0), 0);
}

#[test]
fn timeouts_continue_in_later_entries() {
    let mut world = World::new();
    (0..25).for_each(|client| {
        drop(world.run_as(client + 1, &format!("BLPOP{} 1", numbered("l", 1000))));
    });
    let replies: Vec<_> = ticks(&mut world).iter().map(|tick| tick.served.len()).collect();
    assert!(replies.len() > 1 && replies.iter().sum::<usize>() == 25, "{replies:?}");
}

#[test]
fn serving_continues_in_later_entries_and_keeps_the_order() {
    let (mut world, key) = (World::new(), "k".repeat(100_000));
    (1..=8).for_each(|client| drop(world.run_as(client, &format!("BLPOP {key} 0"))));
    // The first pattern matches, but each check is charged for all of them.
    world
        .query(&format!("ACL SETUSER allchannels default resetkeys ~k*{}", numbered("~*a*", 3000)));
    let mut served = world.run_as(9, &format!("RPUSH {key}{}", numbered("", 8))).served;
    assert!(served.len() < 8);
    served.extend(ticks(&mut world).into_iter().flat_map(|tick| tick.served));
    assert!(served.is_sorted());
    let elements = served.iter().filter_map(|(.., reply)| reply.rsplit(' ').next());
    assert_eq!(elements.collect::<String>().replace(']', ""), "01234567");
}

#[test]
fn retries_that_find_no_data_are_bounded_too() {
    let mut world = World::new();
    let read = format!("XREAD BLOCK 0 STREAMS k {} 9-0 0", "k".repeat(100_000));
    (1..=8).for_each(|client| drop(world.run_as(client, &read)));
    world.run_as(9, "XREAD BLOCK 0 STREAMS k 0");
    world
        .query(&format!("ACL SETUSER allchannels default resetkeys ~k*{}", numbered("~*a*", 3000)));
    let served = world.run_as(10, "XADD k 1-0 field value").served;
    assert!(
        matches!(&served[..], [(.., reply)] if reply.contains("too long to retry")),
        "{served:?}"
    );
    let mut later = ticks(&mut world).into_iter().flat_map(|tick| tick.served);
    assert!(later.any(|(.., reply)| !reply.starts_with('-')));
}

#[test]
fn the_jobs_of_a_restarted_node_return_over_several_entries() {
    let (mut cluster, queue, jobs) = (TwoGateways::new(), "q".repeat(3000), numbered("job", 20));
    cluster.query("QUEUE SET q*");
    cluster.query(&format!("RPUSH {queue}{jobs}"));
    (1..=20).for_each(|client| drop(cluster.send(remote(client), &format!("BLPOP {queue} 0"))));
    expensive_notifications("l").iter().for_each(|line| drop(cluster.query(line)));
    cluster.entry(encode_register(OTHER_NODE, 2, ""));
    // A new client with the same id must not be able to acknowledge a job.
    assert!(!cluster.world.machine.holds_job(Subscriber { node: OTHER_NODE, client: 1 }));
    // A recovery applies no further entry.
    let mut offline = cluster.world.restored(1 << 20);
    offline.machine.move_to_new_cluster(2, offline.machine.last_stamp(), &mut Recorded::default());
    assert!(ticks(&mut cluster.world).len() > 1);
    for world in [&offline, &cluster.world] {
        assert_eq!(world.read(&format!("LRANGE {queue} 0 -1")), format!("[{}]", jobs.trim()));
    }
}

/// Stored data leaves 8 MiB of the headroom free. Any further memory must be part of the item's size.
#[test]
fn a_large_item_reserves_the_memory_for_its_deadline() {
    const LONG_BYTES: u64 = 9 << 20;
    let long = "x".repeat(LONG_BYTES as usize);
    for (stored_copies, lines) in [
        (1, &["SET @ v EX 1"][..]),
        (2, &["HSET @ f 1 g 2", "HEXPIRE @ 1 FIELDS 1 f"]),
        (3, &["HSET h @ 1 g 2", "HEXPIRE h 1 FIELDS 1 @"]),
        (4, &["BLPOP @ 1"]),
        (1, &["QUEUE SET * TIMEOUT 1000", "RPUSH @ job", "BLPOP @ 0"]),
        (1, &["QUEUE SET * TIMEOUT 1000", "RPUSH q @", "BLPOP q 0"]),
    ] {
        let mut world = World { muted: true, ..World::new() };
        lines.iter().for_each(|line| drop(world.run_as(1, &line.replace('@', &long))));
        let reserved = world.machine.stored_bytes() - stored_copies * LONG_BYTES;
        world.now += 1000;
        assert_eq!(world.machine.next_deadline().map(|due| due.0), Some(world.now));
        let (_, peak) = peak_of(|| world.entry(&[encode_tick()]));
        assert!(peak <= reserved + (8 << 20), "{lines:?}: {peak} bytes, {reserved} reserved");
    }
}
