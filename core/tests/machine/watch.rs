//! Tests which changes invalidate a WATCH, and that all replicas agree on it.

use steadfast_core::entry::encode_tick;

use crate::world::{World, split_args};

/// Changing the value or TTL, deletion, replacement and expiry all invalidate the watch. Changes to
/// other keys do not.
#[test]
fn watch_of_a_present_key() {
    for change in ["SET a 2", "PEXPIRE a 500", "DEL a", "FLUSHDB", "SWAPDB 0 1", "RENAME b a"] {
        let mut world = World::new();
        world.query("SET a 1");
        world.query("SET b 1");
        let token = world.watch("a");
        assert!(token.present);
        world.query("SET c 1");
        assert!(world.watch_is_valid(&token), "another key was set");
        world.query(change);
        assert!(!world.watch_is_valid(&token), "{change}");
    }
    let mut world = World::new();
    world.query("SET a 1 PX 10");
    let token = world.watch("a");
    world.now += 10;
    assert!(!world.watch_is_valid(&token), "the key expired");
}

/// The watch is valid only if the key was missing the whole time.
#[test]
fn watch_of_a_missing_key() {
    let mut world = World::new();
    world.query("SET other 1");
    let token = world.watch("a");
    assert!(!token.present);
    assert!(world.watch_is_valid(&token));
    world.query("SET a 1");
    assert!(!world.watch_is_valid(&token), "the key was created");
    world.query("DEL a");
    assert!(!world.watch_is_valid(&token), "the key was created and deleted");
    let token = world.watch("a");
    assert!(world.watch_is_valid(&token), "the key was watched again");
    world.query("SET a 1 PX 5");
    world.now += 5;
    assert!(!world.watch_is_valid(&token), "the key was created and expired");
    world.entry(&[encode_tick()]);
    let token = world.watch("a");
    world.query("SET a 1");
    world.query("FLUSHALL");
    assert!(!world.watch_is_valid(&token), "the key was created and flushed");
    let token = world.watch("a");
    world.query("SWAPDB 0 1");
    world.query("SET a 1");
    world.query("SWAPDB 0 1");
    assert!(!world.watch_is_valid(&token), "the database was swapped");
}

/// Regression test: changes to other keys in the slot aborted transactions, which made arq drop
/// jobs.
#[test]
fn watch_of_a_missing_key_ignores_other_keys_in_slot() {
    let mut world = World::new();
    world.query("SET {a}old 1");
    let token = world.watch("a");
    for line in ["SET {a} 1", "DEL {a}", "DEL {a}old", "SET {a}short 1 PX 5"] {
        world.query(line);
    }
    world.now += 5;
    world.entry(&[encode_tick()]);
    assert!(world.watch_is_valid(&token));
    assert!(world.restored(10).watch_is_valid(&token), "a snapshot includes the deletion history");
    assert_eq!(world.script("SET a 1;DEL a;!budget"), "-ERR budget");
    assert!(world.watch_is_valid(&token), "rolled-back changes do not count");
    world.script(&"SET k 1;DEL k;".repeat(10_000));
    assert!(!world.watch_is_valid(&token), "the deletion history has overflowed");
    let later = world.watch("a");
    world.query("SET a 1");
    world.query("DEL a");
    assert!(!world.restored(10).watch_is_valid(&later), "a deletion of the watched key counts");
}

/// After a mass expiry, all replicas evaluate WATCH in the same way, including one that has since
/// executed a read and one restored from a snapshot.
#[test]
fn replicas_keep_the_same_deletion_history() {
    let mut world = World::new();
    let token = world.watch("a");
    let mut keys: Vec<_> =
        (0..9000).map(|key| split_args(&format!("SET k{key} 1 PX 50"))).collect();
    keys.insert(0, split_args("SET {a}x 1 PX 20"));
    world.run(0, &keys);
    world.now += 50;
    for _ in 0..10 {
        world.entry(&[encode_tick()]);
    }
    assert_eq!(world.read("DBSIZE"), ":0");
    let mut restored = world.restored(10);
    let first = world.watch_is_valid(&token);
    world.query("GET a");
    assert_eq!([first, restored.watch_is_valid(&token)], [world.watch_is_valid(&token); 2]);
}

#[test]
fn watch_holds_across_a_snapshot() {
    let mut world = World::new();
    let token = world.watch("a");
    world.query("SET a 1");
    world.query("DEL a");
    assert!(!world.restored(100).watch_is_valid(&token));
    let token = world.watch("a");
    assert!(world.restored(100).watch_is_valid(&token));
    world.query("SWAPDB 0 1");
    assert!(!world.restored(100).watch_is_valid(&token));
}
