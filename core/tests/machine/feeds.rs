//! `FEED`: rollbacks, users and memory limits. The commands themselves are tested in
//! `scripts/stream/feed.golden`.

use steadfast_core::entry::encode_tick;

use crate::eviction::{configured_world, evict_to_limit};
use crate::two_gateways::{Sender, TwoGateways, local, served};
use crate::world::{World, split_args};

/// Returns one field of every entry of the stream `feed`, separated by commas.
fn column(world: &World, field: &str) -> String {
    let entries = world.read("XRANGE feed - +").replace(['[', ']'], "");
    let words: Vec<&str> = entries.split(' ').collect();
    let values = words.windows(2).filter(|pair| pair[0] == field).map(|pair| pair[1]);
    values.collect::<Vec<_>>().join(",")
}

#[test]
fn a_rollback_discards_the_entries_of_its_changes() {
    let mut cluster = TwoGateways::new();
    cluster.query("FEED SET feed EVENTS A");
    cluster.query("EVAL SET\tpanicked\t1;!panic 0");
    cluster.query("EVAL SET\tfailed\t1;!error 0"); // an ordinary error keeps the writes
    cluster.exec(local(1), &[], &["SET before 1", "EVAL SET\tstopped\t1;!budget 0", "SET after 1"]);
    assert_eq!(column(&cluster.world, "key"), "failed,before,after");
    assert_eq!(column(&cluster.world, "seq"), "1,2,3");
}

#[test]
fn an_entry_names_the_user_that_caused_it() {
    let mut cluster = TwoGateways::new();
    cluster.query("ACL SETUSER allchannels ann on ~* +@all");
    cluster.query("FEED SET feed EVENTS lx");
    cluster.query("QUEUE SET q");
    let ann = Sender { user: Some("ann"), ..local(1) };
    cluster.send(ann, "BRPOP q 0");
    cluster.query("LPUSH q job");
    cluster.disconnect(ann);
    cluster.query("PEXPIRE q 1");
    cluster.advance(1);
    assert_eq!(column(&cluster.world, "event"), "lpush,rpop,rpush,expired");
    assert_eq!(column(&cluster.world, "user"), "default,ann,,");
}

#[test]
fn an_expiry_wakes_the_readers_of_a_feed() {
    let mut cluster = TwoGateways::new();
    cluster.query("FEED SET feed EVENTS xh");
    cluster.query("HSET hash a 1 b 2");
    cluster.query("HPEXPIRE hash 10 FIELDS 1 a");
    cluster.query("SET key value PX 5");
    for events in ["hset,hexpire,expired", "hset,hexpire,expired,hexpired"] {
        cluster.send(local(1), "XREAD BLOCK 0 STREAMS feed $");
        assert_eq!(served(&cluster.advance(5)).len(), 1);
        assert_eq!(column(&cluster.world, "event"), events);
    }
}

/// One entry deletes only 1000 expired keys, so a write can find a key that is still stored.
#[test]
fn every_expired_key_has_one_entry_even_if_it_is_overwritten() {
    let mut world = World::new();
    world.query("FEED SET feed EVENTS x");
    (0..1500).for_each(|key| drop(world.query(&format!("SET k{key} value PX {}", 1 + key / 1499))));
    world.now += 2;
    world.query("SET k1499 new");
    world.entry(&[encode_tick()]);
    let keys = column(&world, "key");
    assert_eq!((keys.split(',').count(), keys.matches("k1499").count()), (1500, 1));
}

#[test]
fn a_feed_trims_itself_and_is_never_evicted() {
    let mut world =
        configured_world("maxmemory 2000000 maxmemory-policy allkeys-random evict-protect no");
    world.query("FEED SET feed CHANNELS *");
    let value = "x".repeat(10_000);
    for number in 0..400 {
        assert_eq!(world.query(&format!("PUBLISH channel {value}")), ":0");
        assert_eq!(world.query(&format!("SET key{number} {value}")), "Ok");
        evict_to_limit(&mut world);
    }
    let expected: Vec<String> = (352..=400).map(|seq| seq.to_string()).collect();
    assert_eq!(
        column(&world, "seq"),
        expected.join(","),
        "a quarter of the memory holds 49 entries"
    );
}

#[test]
fn a_feed_does_not_grow_or_fail_a_write_when_memory_is_full() {
    let mut world = configured_world("maxmemory 4000000");
    world.query("FEED SET feed CHANNELS *");
    world.query(&format!("SET filler {}", "x".repeat(4_000_000)));
    let message = format!("PUBLISH channel {}", "x".repeat(10_000));
    (0..100).for_each(|_| assert_eq!(world.query(&message), ":0"));
    assert_eq!(world.read("XLEN feed"), ":26");
    assert!(column(&world, "seq").ends_with(",100"));
}

#[test]
fn a_request_with_too_many_entries_leaves_a_marker() {
    let mut world = World::new();
    world.set_capacity(50_000_000);
    world.query("FEED SET feed CHANNELS *");
    let publish = format!("PUBLISH channel {};", "x".repeat(1_500_000));
    assert_eq!(world.script(&publish.repeat(4)), ":0");
    world.query("PUBLISH channel later");
    assert_eq!(column(&world, "event"), "message,message,overflow,message");
}

#[test]
fn the_number_of_feeds_is_limited() {
    let mut world = World::new();
    (0..16).for_each(|it| assert_eq!(world.query(&format!("FEED SET f{it} EVENTS A")), "Ok"));
    assert!(world.query("FEED SET another EVENTS A").starts_with("-ERR there are already 16"));
    assert_eq!(world.query("FEED SET f0 CHANNELS *"), "Ok");
}

/// The entries need more memory than the evicted keys.
#[test]
fn eviction_for_a_large_request_is_recorded() {
    let mut world = configured_world("maxmemory-policy allkeys-lru");
    world.set_capacity(40_000_000);
    let name = "k".repeat(10_000);
    (0..3800).for_each(|key| assert_eq!(world.query(&format!("SET {name}{key} 1")), "Ok"));
    world.query("FEED SET feed EVENTS e");
    world.query("FEED SET other EVENTS e");
    assert_eq!(world.query("SETRANGE large 11000000 x"), ":11000001");
    assert!(column(&world, "event").starts_with("evicted,evicted"));
}

#[test]
fn a_feed_continues_after_its_stream_has_run_out_of_ids() {
    let mut world = World::new();
    world.query("FEED SET feed CHANNELS *");
    world.query(&format!("XSETID feed {0}-{0}", u64::MAX));
    for line in ["PUBLISH channel lost", "DEL feed", "PUBLISH channel kept"] {
        world.query(line);
    }
    assert_eq!(column(&world, "seq"), "2");
}

#[test]
fn the_database_of_a_feed_cannot_be_removed() {
    let mut world = World::new();
    world.run(9, &["FEED SET feed CHANNELS *", "DEL feed"].map(split_args));
    world.query("CONFIG SET databases 4");
    assert_eq!(world.machine.settings().databases(), 10);
}

#[test]
fn a_message_that_is_larger_than_the_feed_leaves_a_marker() {
    let mut world = configured_world("maxmemory 2000000");
    world.query("FEED SET feed CHANNELS *");
    world.query("PUBLISH channel small");
    world.query(&format!("PUBLISH channel {}", "x".repeat(3_000_000)));
    assert_eq!(column(&world, "event"), "message,overflow");
    assert_eq!(world.query("SET key value"), "Ok");
}

/// The events of one entry need more memory than the buffer has.
#[test]
fn keys_that_expire_together_do_not_overflow_the_buffer() {
    let mut world = World::new();
    world.set_capacity(100_000_000);
    world.query("FEED SET feed EVENTS x");
    let name = "k".repeat(8000);
    (0..1000).for_each(|key| drop(world.query(&format!("SET {name}{key} value PX 1"))));
    world.now += 1;
    world.entry(&[encode_tick()]);
    assert!(world.machine.statistics().expired_keys > 600);
    world.entry(&[encode_tick()]);
    assert_eq!(column(&world, "event"), ["expired"; 1000].join(","));
}

/// A backup can come from a node whose clock was ahead. Readers resume at their last ID, and an undo
/// merges only streams whose IDs are in order.
#[test]
fn ids_of_a_restored_stream_keep_rising_after_a_flush() {
    let mut world = World::new();
    for line in ["XADD feed 4102444800000-0 seq 1", "FEED SET feed EVENTS A", "FLUSHALL"] {
        world.query(line);
    }
    assert!(world.query("XRANGE feed - +").contains("4102444800000-1"));
}
