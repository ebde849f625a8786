//! An entry serves no waiter whose client it records as gone.

use steadfast_core::entry::{
    BatchPart, UnblockMode, encode_proposal, encode_register, encode_retire, encode_unreachable,
    push_unblock,
};

use crate::two_gateways::{OTHER_NODE, TwoGateways, local, remote, served};
use crate::world::{NO_LIMIT, batch_of, split_args};

/// Returns a proposal in which the other gateway reports closed connections.
fn closed(sequence: u64, clients: &[u64], mode: UnblockMode) -> Vec<u8> {
    let mut batch = Vec::new();
    clients.iter().for_each(|id| push_unblock(&mut batch, *id, NO_LIMIT, *id, mode));
    encode_proposal(OTHER_NODE, 1, sequence, BatchPart::Whole, &batch)
}

#[test]
fn an_expiring_lock_skips_a_departing_waiter() {
    for departure in [
        encode_register(OTHER_NODE, 2, ""),
        encode_retire(OTHER_NODE, 1),
        encode_unreachable(OTHER_NODE, 1, true),
        closed(2, &[1], UnblockMode::Disconnected),
    ] {
        let mut cluster = TwoGateways::new();
        cluster.query("BSETNX lock holder 1000 0");
        cluster.send(remote(1), "BSETNX lock gone 1000 0");
        cluster.send(local(1), "BSETNX lock alive 1000 0");
        cluster.world.now += 1000;
        cluster.entry(departure);
        assert_eq!(cluster.query("GET lock"), "alive");
    }
}

#[test]
fn a_returned_job_skips_the_connections_that_close_with_its_worker() {
    let mut cluster = TwoGateways::new();
    cluster.query("QUEUE SET q RETRIES 1");
    cluster.query("LPUSH q job");
    for worker in [remote(1), remote(2), remote(3), local(2)] {
        cluster.send(worker, "BRPOP q 0");
    }
    let recorded = cluster.entry(closed(4, &[1, 2, 3], UnblockMode::Disconnected));
    assert_eq!(served(&recorded), ["[q job]"]);
}

#[test]
fn a_job_that_no_worker_has_received_keeps_its_deliveries() {
    for (mode, list) in [(UnblockMode::Unanswered, "q"), (UnblockMode::Disconnected, "q:dead")] {
        let mut cluster = TwoGateways::new();
        cluster.query("QUEUE SET q RETRIES 0");
        cluster.send(remote(1), "BRPOP q 0");
        cluster.query("LPUSH q job");
        cluster.entry(closed(2, &[1], mode));
        assert_eq!(cluster.query("KEYS *"), format!("[{list}]"));
    }
}

#[test]
fn a_gateway_that_returns_in_the_same_entry_is_served() {
    let mut world = TwoGateways::new().world;
    let batch = batch_of(1, 0, &["BLMOVE q taken LEFT LEFT 0", "LPUSH q job"].map(split_args));
    world.entry(&[
        encode_unreachable(OTHER_NODE, 1, true),
        encode_retire(OTHER_NODE, 1),
        encode_unreachable(OTHER_NODE, 1, false),
        encode_proposal(OTHER_NODE, 1, 1, BatchPart::Whole, &batch),
    ]);
    assert_eq!(world.read("KEYS *"), "[taken]");
}

#[test]
fn killing_a_user_ends_its_waiters_on_other_nodes() {
    for (user, length) in [("default", ":1"), ("other", ":0")] {
        let mut cluster = TwoGateways::new();
        cluster.send(remote(1), "BRPOP q 0");
        cluster.query(&format!("CLIENT KILL {user}"));
        cluster.query("LPUSH q job");
        assert_eq!(cluster.query("LLEN q"), length);
    }
}
