//! Databases beyond the first 16, and the setting `databases`.

use steadfast_core::machine::StateMachine;
use steadfast_core::stamp::UnixMillis;

use crate::eviction::make_room;
use crate::world::{World, words};

const OUT_OF_RANGE: &str = "DB index is out of range";

fn say_in(world: &mut World, db: u16, line: &str) -> String {
    world.run(db, &[words(line)]).words().join(" ")
}

fn world_with(databases: usize) -> World {
    let mut world = World::new();
    assert_eq!(world.say(&format!("CONFIG SET databases {databases}")), "Ok");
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
            world.say("SET k v");
            let mut with = |db: usize| world.say(&command.replace('N', &db.to_string()));
            assert!(with(count).contains(OUT_OF_RANGE), "{command}");
            assert!(matches!(&*with(count - 1), ":1" | "Ok"), "{command}");
        }
        assert!(world.script(&format!("SELECT {count}")).contains(OUT_OF_RANGE));
        assert!(!world.script(&format!("SELECT {}", count - 1)).contains(OUT_OF_RANGE));
    }
}

/// The number stays above every database with keys, and no key can be written beyond it.
#[test]
fn lowering_the_setting_hides_no_key() {
    let mut world = world_with(1024);
    say_in(&mut world, 300, "SET k v");
    assert_eq!(world.say("CONFIG SET databases 16"), "Ok");
    assert_eq!(world.machine.settings().databases(), 301);
    assert!(say_in(&mut world, 301, "SET k v").contains(OUT_OF_RANGE));
    assert_eq!(say_in(&mut world, 300, "DEL k"), ":1");
    world.say("CONFIG SET databases 16");
    assert_eq!(world.machine.settings().databases(), 16);
}

/// Unused databases add nothing to a snapshot, and neither do reads of them.
#[test]
fn unused_databases_are_not_stored() {
    let (few, mut many) = (world_with(16), world_with(65_536));
    say_in(&mut many, 65_535, "GET k");
    assert_eq!(many.snapshot().len(), few.snapshot().len());
}

/// Expiry, eviction and FLUSHALL reach high databases.
#[test]
fn keys_of_high_databases_are_removed() {
    let mut world = world_with(65_536);
    say_in(&mut world, 256, "SET k v PX 10");
    say_in(&mut world, 1000, "HSET h f v");
    say_in(&mut world, 1000, "HPEXPIRE h 10 FIELDS 1 f");
    say_in(&mut world, 65_535, "SET k v");
    assert_eq!(in_use(&world), [256, 1000, 65_535]);
    world.now += 10;
    world.say("CONFIG SET maxmemory-policy allkeys-random");
    assert_eq!(in_use(&world), [65_535]);
    let victims = world.machine.choose_victims(1, 1, UnixMillis(world.now), 1);
    assert_eq!(victims.first().map(|victim| victim.db), Some(65_535));
    world.say("FLUSHALL");
    assert_eq!(in_use(&world), [0; 0]);
}

/// Eviction and lock protection follow keys through SWAPDB and FLUSHDB of high databases, also when wall time differs from log time. A
/// restored replica evicts the same keys.
#[test]
fn eviction_follows_swapped_and_flushed_databases() {
    for policy in ["allkeys-lru", "allkeys-lfu", "volatile-ttl"] {
        let mut world = world_with(1024);
        world.wall_offset = 7_200_000;
        world.say(&format!("CONFIG SET maxmemory 60000 maxmemory-policy {policy}"));
        say_in(&mut world, 16, "SET lock token NX EX 60");
        for key in 0..100 {
            say_in(&mut world, 256, &format!("SET page:{key} {key:0>1000} NX EX 600"));
            say_in(&mut world, 700, &format!("SET other:{key} token NX EX 60")); // too many to be protected, until they are flushed
        }
        world.say("SWAPDB 16 1000");
        world.say("SWAPDB 256 300");
        say_in(&mut world, 700, "FLUSHDB");
        world.say(&format!("RPUSH queue {}", "x".repeat(60_000)));
        let mut restored = world.restored(100);
        for world in [&mut world, &mut restored] {
            assert_eq!(make_room(world).len(), 100, "{policy}");
            assert_eq!(in_use(world), [0, 1000], "{policy}");
        }
    }
}

/// A rollback puts deleted keys back into their database, and a database that it leaves empty is not part of the state.
#[test]
fn a_rollback_restores_high_databases() {
    let mut world = world_with(1024);
    let keys: Vec<String> = (0..200).map(|key| format!("k{key}")).collect();
    say_in(&mut world, 700, &format!("MSET {} v", keys.join(" v ")));
    world.script(&format!(
        "SELECT 700; DEL {}; SELECT 900; SET k v; SWAPDB 900 901; !budget",
        keys.join(" ")
    ));
    assert_eq!((in_use(&world), world.machine.key_count(700)), (vec![700], 200));
    assert_eq!(world.restored(100).machine.digest(), world.machine.digest());
}

/// A snapshot keeps high databases, their waiters and their WATCH history as they were, while they change.
#[test]
fn a_snapshot_covers_high_databases() {
    let mut world = world_with(1024);
    for (db, line) in [(300, "SET a 1"), (400, "SET b 2"), (500, "SET c 3"), (500, "FLUSHDB")] {
        say_in(&mut world, db, line);
    }
    say_in(&mut world, 600, "BLPOP queue 0");
    let digest = world.machine.digest();
    let mut bytes = Vec::new();
    world.machine.begin_snapshot();
    for (db, line) in [(300, "SET a 9"), (0, "SWAPDB 300 1000"), (400, "FLUSHDB"), (700, "SET d 4")]
    {
        say_in(&mut world, db, line);
    }
    while let Some(step) = world.machine.step_snapshot(4096) {
        bytes.extend(step.expect("the memory is sound").0);
    }
    let restored = StateMachine::restore(&mut bytes.chunks(100)).expect("it was just written");
    assert_eq!(restored.digest(), digest);
    assert_eq!(restored.databases_in_use().collect::<Vec<_>>(), [300, 400]);
    assert_eq!(
        say_in(&mut world.restored(100), 600, "RPUSH queue x"),
        say_in(&mut world, 600, "RPUSH queue x")
    );
}
