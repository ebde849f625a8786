//! `BSETNX`: failing nodes, delayed expiry and eviction. The command itself is tested in
//! `scripts/string/bsetnx.golden`.

use steadfast_core::entry::encode_unreachable;

use crate::eviction::{configured_world, evict_to_limit};
use crate::two_gateways::{OTHER_NODE, TwoGateways, local, remote, served};
use crate::world::World;

#[test]
fn the_waiters_of_an_unreachable_node_are_skipped_and_keep_their_place() {
    let mut cluster = TwoGateways::new();
    cluster.query("BSETNX lock first 1000 0");
    cluster.send(remote(1), "BSETNX lock remote 1000 0");
    cluster.send(local(1), "BSETNX lock second 1000 0");
    cluster.send(local(2), "BSETNX lock last 1000 0");
    cluster.entry(encode_unreachable(OTHER_NODE, 1, true));
    cluster.query("DEL lock");
    assert_eq!(cluster.query("GET lock"), "second");
    cluster.entry(encode_unreachable(OTHER_NODE, 1, false));
    for holder in ["remote", "last"] {
        cluster.advance(1000);
        assert_eq!(cluster.query("GET lock"), holder);
    }
}

/// The first connection may be dead without the node knowing.
#[test]
fn a_retry_on_another_connection_gets_the_token_of_the_first_attempt() {
    let mut cluster = TwoGateways::new();
    cluster.query("BSETNX lock first 1000 0");
    for (client, value) in [(1, "second"), (2, "third"), (3, "second")] {
        cluster.send(local(client), &format!("BSETNX lock {value} 1000 0"));
    }
    let released = cluster.send(local(4), "DEL lock");
    assert_eq!(served(&released), [cluster.query("FENCE lock second").as_str(); 2]);
}

/// One entry deletes only 1000 expired keys, so the lock is free before its waiter is woken.
#[test]
fn a_new_client_does_not_overtake_the_waiter_of_an_expired_lock() {
    let mut world = World::new();
    (0..1500).for_each(|key| drop(world.query(&format!("SET key{key} value PX 1"))));
    world.query("BSETNX lock first 2 0");
    world.run_as(1, "BSETNX lock waiter 1000 0");
    world.now += 2;
    let recorded = world.run_as(2, "BSETNX lock new 1000 0");
    assert_eq!((recorded.blocked.len(), recorded.served.len()), (1, 1));
    assert_eq!(world.read("GET lock"), "waiter");
}

/// The locks take far more than the share of the lock-like keys.
#[test]
fn a_lock_is_never_evicted() {
    for (policy, protects) in [("allkeys-lru", "yes"), ("volatile-ttl", "no")] {
        let settings =
            format!("maxmemory 60000 maxmemory-policy {policy} evict-protect {protects}");
        let mut world = configured_world(&settings);
        let value = "x".repeat(1000);
        for lock in 0..20 {
            world.query(&format!("BSETNX lock{lock} {value} 1000 0"));
            world.query(&format!("PEXPIRE lock{lock} 2000"));
        }
        let mut world = world.restored(4096);
        for key in 0..300 {
            assert_eq!(world.query(&format!("SET key{key} {value} EX 60")), "Ok");
            evict_to_limit(&mut world);
        }
        assert!(world.machine.statistics().evicted_keys > 200);
        assert!((0..20).all(|lock| world.read(&format!("EXISTS lock{lock}")) == ":1"));
    }
}

#[test]
fn extending_a_lock_keeps_its_token() {
    for acquire in ["BSETNX lock me 1000 0", "SET lock me NX PX 1000", "SETNX lock me"] {
        let mut cluster = TwoGateways::new();
        cluster.query(acquire);
        let token = cluster.query("FENCE lock me");
        for extend in [
            "SET lock me XX PX 2000",
            "SET lock me IFEQ me EX 3",
            "SETEX lock 4 me",
            "GETEX lock EX 5",
            "SET lock me KEEPTTL",
            "EVAL SETEX\tlock\t9\tme;SET\tlock\tother;!budget 0",
        ] {
            cluster.query(extend);
            assert_eq!(cluster.query("FENCE lock me"), token, "{acquire}, {extend}");
        }
        assert_eq!(cluster.query("TTL lock"), ":5");
        cluster.query("SET lock other PX 2000");
        assert_ne!(cluster.query("FENCE lock other"), token);
    }
}

/// One entry deletes only 1000 expired keys, so the lock is still stored.
#[test]
fn setting_an_expired_lock_again_changes_its_token() {
    let mut world = World::new();
    (0..1500).for_each(|key| drop(world.query(&format!("SET key{key} value PX 1"))));
    let token = world.query("BSETNX lock me 2 0");
    world.now += 2;
    world.query("SET lock me PX 1000");
    assert_ne!(world.query("FENCE lock me"), token);
}
