//! Tests the `databases` setting and databases beyond the first 16.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::WatchedKey;
use steadfast_core::machine::StateMachine;

use crate::allocations::peak_of;
use crate::eviction::evict_to_limit;
use crate::world::{World, split_args};

const OUT_OF_RANGE: &str = "DB index is out of range";
const MIB: u64 = 1 << 20;

fn query_in(world: &mut World, db: u16, line: &str) -> String {
    world.run(db, &[split_args(line)]).replies().join(" ")
}

fn world_with(databases: usize) -> World {
    let mut world = World::new();
    assert_eq!(world.query(&format!("CONFIG SET databases {databases}")), "Ok");
    world
}

fn in_use(world: &World) -> Vec<usize> {
    world.machine.databases_in_use().collect()
}

/// Every command that names a database is limited by the setting.
#[test]
fn the_setting_limits_every_command() {
    for count in [2, 16, 1024] {
        let mut world = world_with(count);
        for command in ["MOVE k N", "COPY k c DB N", "SWAPDB 0 N"] {
            world.query("SET k v");
            let mut with = |db: usize| world.query(&command.replace('N', &db.to_string()));
            assert!(with(count).contains(OUT_OF_RANGE), "{command}");
            assert!(matches!(&*with(count - 1), ":1" | "Ok"), "{command}");
        }
        assert!(world.script(&format!("SELECT {count}")).contains(OUT_OF_RANGE));
        assert!(!world.script(&format!("SELECT {}", count - 1)).contains(OUT_OF_RANGE));
    }
}

/// The database count is never lowered so far that a key becomes inaccessible. Writes to databases
/// beyond the count are rejected.
#[test]
fn lowering_the_setting_hides_no_key() {
    let mut world = world_with(1024);
    query_in(&mut world, 300, "SET k v");
    assert_eq!(world.query("CONFIG SET databases 16"), "Ok");
    assert_eq!(world.machine.settings().databases(), 301);
    assert!(query_in(&mut world, 301, "SET k v").contains(OUT_OF_RANGE));
    assert_eq!(query_in(&mut world, 300, "DEL k"), ":1");
    world.query("CONFIG SET databases 16");
    assert_eq!(world.machine.settings().databases(), 16);
}

/// Unused databases add nothing to a snapshot, even if they have been read.
#[test]
fn unused_databases_are_not_stored() {
    let (few, mut many) = (world_with(16), world_with(65_535));
    query_in(&mut many, 65_534, "GET k");
    assert_eq!(many.snapshot().len(), few.snapshot().len());
}

/// Expiry, eviction and FLUSHALL also apply to high-numbered databases.
#[test]
fn keys_of_high_databases_are_removed() {
    let mut world = world_with(65_535);
    query_in(&mut world, 256, "SET k v PX 10");
    query_in(&mut world, 1000, "HSET h f v");
    query_in(&mut world, 1000, "HPEXPIRE h 10 FIELDS 1 f");
    query_in(&mut world, 65_534, "SET k v EX 3600");
    assert_eq!(in_use(&world), [256, 1000, 65_534]);
    world.now += 10;
    world.query("CONFIG SET maxmemory-policy allkeys-random");
    assert_eq!(in_use(&world), [65_534]);
    let victims = world.machine.choose_victims(1, 1, UnixMillis(world.now), 1);
    assert_eq!(victims.first().map(|victim| victim.db), Some(65_534));
    world.query("FLUSHALL");
    assert_eq!(in_use(&world), [0; 0]);
}

/// Log entries read a summary of the high-numbered databases, which must follow every change.
#[test]
fn deadlines_of_high_databases_survive_swaps_and_flushes() {
    let mut world = world_with(1024);
    for (db, ttl) in [(100, 10), (200, 20), (300, 30), (400, 40), (500, 5)] {
        query_in(&mut world, db, &format!("SET k v PX {ttl}"));
    }
    world.query("SWAPDB 100 600");
    world.query("SWAPDB 200 3");
    query_in(&mut world, 300, "MOVE k 700");
    query_in(&mut world, 500, "FLUSHDB");
    for remaining in [&[3, 400, 700][..], &[400, 700], &[400], &[]] {
        world.now += 10;
        world.query("DEL other");
        assert_eq!(in_use(&world), remaining);
    }
}

/// Eviction and lock protection keep track of keys across SWAPDB and FLUSHDB on high-numbered
/// databases, even if wall time differs from log time. A restored replica evicts the same keys.
#[test]
fn eviction_follows_swapped_and_flushed_databases() {
    for policy in ["allkeys-lru", "allkeys-lfu", "volatile-ttl"] {
        let mut world = world_with(1024);
        world.wall_offset = 7_200_000;
        world.query(&format!("CONFIG SET maxmemory 60000 maxmemory-policy {policy}"));
        query_in(&mut world, 16, "SET lock token NX EX 60");
        for key in 0..100 {
            query_in(&mut world, 256, &format!("SET page:{key} {key:0>1000} NX EX 600"));
            // too many to be protected, until they are flushed
            query_in(&mut world, 700, &format!("SET other:{key} token NX EX 60"));
        }
        world.query("SWAPDB 16 1000");
        world.query("SWAPDB 256 300");
        query_in(&mut world, 700, "FLUSHDB");
        world.query(&format!("RPUSH queue {}", "x".repeat(60_000)));
        let mut restored = world.restored(100);
        for world in [&mut world, &mut restored] {
            assert_eq!(evict_to_limit(world).len(), 100, "{policy}");
            assert_eq!(in_use(world), [0, 1000], "{policy}");
        }
    }
}

/// A rollback puts deleted keys back into their database. A database that is empty after the
/// rollback is not part of the state.
#[test]
fn a_rollback_restores_high_databases() {
    let mut world = world_with(1024);
    let keys: Vec<String> = (0..200).map(|key| format!("k{key}")).collect();
    query_in(&mut world, 700, &format!("MSET {} v", keys.join(" v ")));
    world.script(&format!(
        "SELECT 700; DEL {}; SELECT 900; SET k v; SWAPDB 900 901; !budget",
        keys.join(" ")
    ));
    assert_eq!((in_use(&world), world.machine.key_count(700)), (vec![700], 200));
    assert_eq!(world.restored(100).machine.digest(), world.machine.digest());
}

/// A snapshot is a point-in-time copy of high-numbered databases, their waiters and their WATCH
/// history, despite concurrent changes.
#[test]
fn a_snapshot_covers_high_databases() {
    let mut world = world_with(1024);
    for (db, line) in [(300, "SET a 1"), (400, "SET b 2"), (500, "SET c 3"), (500, "FLUSHDB")] {
        query_in(&mut world, db, line);
    }
    query_in(&mut world, 600, "BLPOP queue 0");
    let digest = world.machine.digest();
    let mut bytes = Vec::new();
    world.machine.begin_snapshot();
    for (db, line) in [(300, "SET a 9"), (0, "SWAPDB 300 1000"), (400, "FLUSHDB"), (700, "SET d 4")]
    {
        query_in(&mut world, db, line);
    }
    while let Some(step) = world.machine.step_snapshot(4096) {
        bytes.extend(step.expect("memory is not corrupted").0);
    }
    let restored =
        StateMachine::restore(&mut bytes.chunks(100)).expect("the snapshot should be valid");
    assert_eq!(restored.digest(), digest);
    assert_eq!(restored.databases_in_use().collect::<Vec<_>>(), [300, 400]);
    assert_eq!(
        query_in(&mut world.restored(100), 600, "RPUSH queue x"),
        query_in(&mut world, 600, "RPUSH queue x")
    );
}

/// Returns a world with 1024 databases and a data limit of 8 MiB. A request may use 16 MiB more.
fn small_world() -> World {
    let mut world = world_with(1024);
    world.set_capacity(8 * MIB);
    world
}

/// Returns a command with 100 keys whose names are derived from `db`. Each key is followed by
/// `value`.
fn on_keys(command: &str, db: u16, value: &str) -> String {
    let keys: Vec<String> = (0..100).map(|key| format!(" {db}:{key}{value}")).collect();
    format!("{command}{}", keys.concat())
}

/// Slot tables count against the data limit, but not as used memory. Deleting the keys releases the
/// charge.
#[test]
fn slot_tables_are_limited() {
    let mut world = small_world();
    let empty = world.machine.stored_bytes();
    let ((), peak) = peak_of(|| {
        for db in 16..100 {
            query_in(&mut world, db, &on_keys("MSET", db, " v"));
        }
    });
    assert!(peak < 12 * MIB, "{peak}");
    assert!(world.query("SET k v").starts_with("-OOM"));
    assert!(world.machine.used_bytes() < MIB);
    assert_eq!(world.restored(100).machine.stored_bytes(), world.machine.stored_bytes());
    assert_eq!(query_in(&mut world, 16, "FLUSHDB"), "Ok");
    for db in 17..100 {
        query_in(&mut world, db, &on_keys("DEL", db, ""));
    }
    assert_eq!(world.machine.stored_bytes(), empty);
    assert_eq!(world.query("SET k v"), "Ok");
    assert_eq!(world.machine.stored_bytes(), empty + world.machine.used_bytes());
}

/// Slot tables are freed no matter how their keys are removed, and the charge always equals that of
/// a restored replica.
#[test]
fn slot_tables_are_freed_with_their_keys() {
    let cases: [fn(&mut World, u16); 5] = [
        |world, db| {
            query_in(world, db, &on_keys("MSET", db, " v"));
            query_in(world, db, &on_keys("DEL", db, ""));
        },
        |world, db| {
            for key in 0..20 {
                query_in(world, db, &format!("SET {key} v PX 10"));
            }
            world.now += 10;
            world.query("PING");
        },
        |world, db| {
            world.script(&format!("SELECT {db}; {}; !budget", on_keys("MSET", db, " v")));
        },
        |world, db| {
            world.query(&on_keys("MSET kept v", db, " v"));
            world.query(&on_keys("DEL", db, ""));
            world.query(&format!("SWAPDB 0 {db}"));
        },
        |world, db| {
            query_in(world, db, "MSET a v b v");
            world.script(&format!("SELECT {db}; DEL a; SWAPDB 1 {db}; FLUSHALL; !budget"));
        },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let mut world = world_with(1024);
        let ((), peak) = peak_of(|| (16..48).for_each(|db| case(&mut world, db)));
        assert!(peak < 8 * MIB, "case {number}: {peak}");
        let restored = &world.restored(100).machine;
        assert_eq!(restored.stored_bytes(), world.machine.stored_bytes(), "case {number}");
        assert_eq!(restored.digest(), world.machine.digest(), "case {number}");
    }
}

/// A cache that is full of slot tables still accepts writes, keeps its lock, and evicts no more
/// than necessary.
#[test]
fn eviction_frees_slot_tables() {
    let mut world = small_world();
    world.query("CONFIG SET maxmemory-policy allkeys-random");
    world.query("SET lock token NX EX 60");
    for db in 16..32 {
        assert_eq!(query_in(&mut world, db, &on_keys("MSET", db, " v")), "Ok");
    }
    evict_to_limit(&mut world);
    let stored = world.machine.stored_bytes();
    assert!((7 * MIB..=8 * MIB).contains(&stored), "{stored}");
    assert_eq!(world.machine.key_count(0), 1);
}

/// WATCH on a missing key detects that the key was created and deleted in the meantime, and ignores
/// other keys. This holds even after the slot tables have been freed.
#[test]
fn watch_outlives_slot_tables() {
    for (key, expected) in [("watched", ":0"), ("other", ":1")] {
        let mut world = world_with(1024);
        let revision = world.machine.revision();
        let watched = WatchedKey { db: 700, present: false, revision, key: b"watched".to_vec() };
        query_in(&mut world, 700, &format!("SET {key} v"));
        query_in(&mut world, 700, &format!("DEL {key}"));
        world.exec(&[watched], &[(0, split_args("SET ran 1"))]);
        assert_eq!(world.query("DEL ran"), expected, "{key}");
    }
}

/// If slot tables are freed while a snapshot is in progress, the snapshot still contains their keys
/// and their deletion history.
#[test]
fn a_snapshot_outlives_slot_tables() {
    let mut world = world_with(1024);
    world.query(&on_keys("MSET", 0, " v"));
    world.query(&on_keys("DEL", 0, ""));
    query_in(&mut world, 300, &on_keys("MSET", 300, " v"));
    let (digest, stored) = (world.machine.digest(), world.machine.stored_bytes());
    world.machine.begin_snapshot();
    world.query("SWAPDB 0 400");
    query_in(&mut world, 300, &on_keys("DEL", 300, ""));
    let mut bytes = Vec::new();
    while let Some(step) = world.machine.step_snapshot(4096) {
        bytes.extend(step.expect("memory is not corrupted").0);
    }
    let restored =
        StateMachine::restore(&mut bytes.chunks(100)).expect("the snapshot should be valid");
    assert_eq!((restored.digest(), restored.stored_bytes()), (digest, stored));
}
