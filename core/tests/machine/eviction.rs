//! Eviction as state: replicas that have seen other reads take out the same keys, what must not go stays, and when nothing may go writes
//! are refused alike everywhere. Shared parts: `world`.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::encode_retire;
use steadfast_core::state::eviction::{self, Victim};

use crate::world::{NODE, Words, World, words};

const FULL: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// A world with these settings.
pub fn with(settings: &str) -> World {
    let mut world = World::new();
    assert_eq!(world.say(&format!("CONFIG SET {settings}")), "Ok");
    world
}

pub fn choose(world: &World, bytes: u64, count: usize, seed: u64) -> Vec<Victim> {
    world.machine.choose_victims(bytes, count, UnixMillis(world.now), seed)
}

/// Evicts until memory is below its limit, or nothing is left that may go; answers the keys.
pub fn make_room(world: &mut World) -> Vec<String> {
    let mut gone = Vec::new();
    for seed in 0.. {
        let limit = world.machine.memory_limit().unwrap_or(u64::MAX);
        let excess = world.machine.used_bytes().saturating_sub(limit);
        let seed = seed ^ world.machine.revision() << 8;
        let victims = if excess > 0 { choose(world, excess, 64, seed) } else { Vec::new() };
        if victims.is_empty() {
            break;
        }
        for victim in &victims {
            gone.push(String::from_utf8_lossy(&victim.key).into_owned());
            world.run(victim.db, &[eviction::words(std::slice::from_ref(victim))]);
        }
    }
    gone
}

fn keys(world: &World) -> usize {
    (0..16).map(|db| world.machine.database_stats(db).keys as usize).sum()
}

/// Two replicas see other reads, so one would choose other victims; what the log says is the same for both.
#[test]
fn replicas_obey_the_log() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"] {
        let settings = format!("maxmemory 20000 maxmemory-policy {policy}");
        let (mut leader, mut other) = (with(&settings), with(&settings));
        for number in 0..400_u64 {
            let set = words(&format!("SET key:{number} {number:0>60} PX {}", 10_000_000 - number));
            for world in [&mut leader, &mut other] {
                world.now += 1000;
                world.run((number % 3) as u16, std::slice::from_ref(&set));
            }
            leader.read(&format!("GET key:{}", number / 2));
            let excess = leader.machine.used_bytes().saturating_sub(20_000);
            let victims = if excess > 0 { choose(&leader, excess, 8, number) } else { Vec::new() };
            for victim in victims {
                let words = eviction::words(std::slice::from_ref(&victim));
                leader.run(victim.db, std::slice::from_ref(&words));
                other.run(victim.db, &[words]);
            }
            assert_eq!(leader.machine.digest(), other.machine.digest(), "{policy}");
        }
        let evicted = leader.machine.statistics().evicted_keys;
        assert!(evicted > 100 && evicted == other.machine.statistics().evicted_keys, "{policy}");
    }
}

/// What locks and queues are made of stays, whatever the policy; without protection it goes like all else.
#[test]
fn locks_and_queues_stay() {
    let fill = |world: &mut World| {
        let mut commands: Vec<Words> = (0..100)
            .flat_map(|number| {
                [
                    format!("SET lock:{number} token NX PX 600000"),
                    format!("SET text:{number} value PX 600000"),
                    format!("RPUSH list:{number} job"),
                    format!("ZADD rank:{number} 1 member"),
                    format!("HSET hash:{number} field value"),
                ]
            })
            .map(|line| words(&line))
            .collect();
        commands.push(words("SET lock:0 other XX PX 600000")); // taken by another one that knows nothing of locks
        world.run(0, &commands);
    };
    let gone = |settings: &str| {
        let mut world = with(settings);
        fill(&mut world);
        world.say("CONFIG SET maxmemory 200000");
        world.say(&format!("RPUSH large {}", "x".repeat(200_000))); // it takes all memory, of which the locks need less than their share
        let restored = world.restored(1000);
        let kinds = |gone: Vec<String>| -> BTreeMap<String, usize> {
            let mut kinds = BTreeMap::new();
            for key in gone {
                *kinds.entry(key.split(':').next().unwrap_or_default().to_owned()).or_default() +=
                    1;
            }
            kinds
        };
        let mut restored = restored;
        let (of_one, of_other) = (kinds(make_room(&mut world)), kinds(make_room(&mut restored)));
        assert_eq!(of_one, of_other, "a snapshot knows what is a lock");
        of_one.into_iter().map(|(kind, count)| format!("{kind} {count}")).collect::<Vec<_>>()
    };
    assert_eq!(gone("maxmemory-policy allkeys-lru"), ["hash 100", "lock 1", "text 100"]);
    assert_eq!(gone("maxmemory-policy volatile-ttl"), ["lock 1", "text 100"]);
    assert_eq!(gone("maxmemory-policy volatile-random evict-protect no"), ["lock 100", "text 100"]);
    let all = gone("maxmemory-policy allkeys-lfu evict-protect no evict-protect-keys large");
    assert_eq!(all, ["hash 100", "list 100", "lock 100", "rank 100", "text 100"]);
}

/// Keys that are read on another node than the one that leads are kept as well: that one hears of them, of each now and then.
#[test]
fn reads_on_other_nodes_count() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let settings = format!("maxmemory 20000 maxmemory-policy {policy}");
        let (mut leader, mut other) = (with(&settings), with(&settings));
        other.machine.tell_uses(true);
        let (mut told, mut missed) = (0, 0);
        for number in 100..3000_u64 {
            let set = words(&format!("SET key:{number} {number:0>60}"));
            let mut calls: Vec<(u16, Words)> = vec![(0, set)];
            let excess = leader.machine.used_bytes().saturating_sub(20_000);
            let victims = if excess > 0 { choose(&leader, excess, 8, number) } else { Vec::new() };
            calls.push((0, eviction::words(&victims)));
            for key in 0..20 {
                if other.read(&format!("GET key:{key}")) == "Nil" {
                    calls.push((0, words(&format!("SET key:{key} {key:0>60}"))));
                    missed += 1;
                }
            }
            let uses = other.machine.uses_to_tell();
            told += uses.values().map(|words| words.len() / 2).sum::<usize>();
            calls.extend(uses);
            for world in [&mut leader, &mut other] {
                world.now += 500;
                calls
                    .iter()
                    .for_each(|(db, call)| drop(world.run(*db, std::slice::from_ref(call))));
            }
        }
        assert_eq!(leader.machine.digest(), other.machine.digest());
        let missed_max = if policy == "allkeys-lru" { 20 } else { 60 }; // each key is missed once before it is set
        assert!(
            missed <= missed_max && told < 6000,
            "{policy}: {missed} of 58000 missed, {told} told"
        );
    }
}

/// A key that was written since it was chosen stays; so does one that may not go any more.
#[test]
fn what_has_changed_is_spared() {
    let mut world = with("maxmemory 1 maxmemory-policy allkeys-random");
    world.say("CONFIG SET maxmemory 100000");
    world.run(0, &[words("SET a 1"), words("SET b 1")]);
    world.say("CONFIG SET maxmemory 1");
    let victims = choose(&world, 1000, 9, 1);
    assert_eq!(victims.len(), 2);
    world.say("CONFIG SET maxmemory 100000");
    world.say("SET a 2");
    let call = eviction::words(&victims);
    assert_eq!(world.run(0, std::slice::from_ref(&call)).words(), [":1"]);
    assert_eq!((world.say("GET a"), world.say("GET b")), ("2".to_owned(), "Nil".to_owned()));
    world.say("CONFIG SET maxmemory 1");
    let victims = choose(&world, 1000, 9, 1);
    world.say("CONFIG SET maxmemory-policy noeviction");
    assert_eq!(world.run(0, &[eviction::words(&victims)]).words(), [":0"]);
}

/// When memory is full, what may need more is refused, a transaction as a whole; the rest goes on. A script may not begin to write, unless
/// it says that it may.
#[test]
fn full_memory_refuses_what_may_grow() {
    let mut world = with("maxmemory 1000");
    assert_eq!(world.say(&format!("SET key {:0>2000}", 1)), "Ok");
    for (line, reply) in [
        ("SET other 1", FULL),
        ("GET other", "Nil"),
        ("DEL other", ":0"),
        ("PEXPIRE key 100000", ":1"),
        ("LPOP list", "Nil"),
    ] {
        assert_eq!(world.say(line), reply, "{line}");
    }
    let calls = |lines: [&str; 2]| lines.map(|line| (0, words(line)));
    let refused = world.exec(&[], &calls(["DEL key", "SET other 1"]));
    assert!(refused.starts_with("-EXECABORT Transaction discarded because of: OOM"), "{refused}");
    assert_eq!(world.exec(&[], &calls(["GET other", "EXISTS key"])), "[Nil :1]");
    assert_eq!(world.script("SET other 1"), FULL);
    assert_eq!(world.script("PERSIST key;SET other 1"), "Ok", "it has begun to write");
    assert_eq!(world.script("#!lua flags=allow-oom\nSET more 1"), "Ok");
    assert!(world.script("#!lua\nSET more 1").starts_with("-OOM command not allowed"));
    assert_eq!(world.machine.statistics().refused_full, 2);
    world.say("DEL key");
    assert_eq!(world.say("SET other 1"), "Ok");
}

/// Under a limit that no key fits under not even the first is let in.
#[test]
fn no_room_is_full_without_keys() {
    assert_eq!(with("maxmemory 1").say("SET key 1"), FULL);
}

/// Where nothing is found that may go, writes are refused at the limit; otherwise they may go a little above it, and who leads makes room.
#[test]
fn what_is_exhausted_is_full() {
    let mut world = with("maxmemory 1000 maxmemory-policy allkeys-lru");
    let push = format!("RPUSH list {:0>2000}", 1);
    assert_eq!((world.say(&push), world.say("SET text 1")), (":1".to_owned(), "Ok".to_owned()));
    let victims = choose(&world, 5000, 9, 1);
    assert_eq!(world.run(0, &[eviction::words(&victims)]).words(), [":1"]);
    assert!(choose(&world, 5000, 9, 1).is_empty() && !world.machine.is_full());
    world.run(0, &[eviction::words(&[])]);
    assert_eq!(world.say("SET text 1"), FULL);
    assert!(world.restored(100).machine.is_full());
    world.say("LPOP list");
    assert_eq!(world.say(&push), ":1", "there is less than there was");
}

/// Writes are accepted as soon as the keys that filled memory lose their protection.
#[test]
fn a_change_of_settings_ends_exhaustion() {
    let mut world = with("maxmemory 1000 maxmemory-policy allkeys-lru evict-protect-keys big");
    assert_eq!(world.say(&format!("SET big {:0>2000}", 1)), "Ok");
    world.run(0, &[eviction::words(&[])]);
    assert_eq!(world.say("SET text 1"), FULL);
    assert_eq!(world.say("CONFIG SET evict-protect-keys other"), "Ok");
    assert_eq!(world.say("SET text 1"), "Ok");
}

/// The node with the least memory bounds all of them, until it is removed from the cluster. Its room also holds users and scripts.
#[test]
fn the_smallest_node_counts() {
    let mut world = with("maxmemory 5000");
    assert_eq!(world.machine.memory_limit(), Some(5000));
    world.say("CONFIG SET room-bytes 1000");
    let limit = world.machine.memory_limit();
    assert!(
        limit.is_some_and(|limit| (500..1000).contains(&limit))
            && world.machine.room_of(NODE) == 1000
    );
    assert_eq!(world.restored(100).machine.memory_limit(), limit);
    world.say("CONFIG SET maxmemory 0");
    assert_eq!(world.machine.memory_limit(), limit, "also where nothing else is said");
    world.say(&format!("SET key {:0>2000}", 1));
    let refused = world.say("SET other 1");
    assert!(refused.starts_with(FULL) && refused.contains("can hold 1000 bytes"), "{refused}");
    world.say("CONFIG SET maxmemory 900");
    assert_eq!(world.say("SET other 1"), FULL, "now it is that one");
    world.say("CONFIG SET maxmemory 0");
    world.entry(&[encode_retire(NODE, 1)]);
    assert_eq!(world.machine.memory_limit(), limit, "a node that is down may return");
    world.say(&format!("REMOVED {NODE}"));
    assert_eq!(world.machine.memory_limit(), None);
}

/// How keys were used shows under every policy, as in Redis, but not in a script that all replicas run.
#[test]
fn uses_are_shown() {
    for policy in ["noeviction", "allkeys-lru", "allkeys-random", "volatile-ttl"] {
        assert_uses_are_shown(with(&format!("maxmemory-policy {policy}")));
    }
}

fn assert_uses_are_shown(mut world: World) {
    world.say("SET key 1");
    world.now += 10_000;
    world.say("SET other 1");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":10");
    assert_eq!(
        world.script("OBJECT IDLETIME key"),
        ":0",
        "a script must be told the same everywhere"
    );
    assert_eq!(world.exec(&[], &[(0, words("OBJECT IDLETIME key"))]), "[:10]");
    let restored = world.restored(100);
    assert_eq!(restored.read_at(world.now + 3000, "OBJECT IDLETIME key"), ":3");
    world.say("CONFIG SET maxmemory-policy volatile-lru");
    world.read("TYPE key");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":10", "its facts are not the key");
    world.read("GET key");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":0");
    assert!(world.read("OBJECT FREQ key").contains("An LFU maxmemory policy is not selected"));
    world.say("CONFIG SET maxmemory-policy allkeys-lfu");
    assert_eq!(world.read("OBJECT FREQ key"), ":5");
    assert!(world.read("OBJECT IDLETIME key").contains("An LFU maxmemory policy is selected"));
    assert_eq!(world.exec(&[], &[(0, words("OBJECT FREQ key"))]), "[:5]");
    assert_eq!(world.read("OBJECT FREQ missing"), "Nil");
}

/// Each command counts as one use of a key, and the command that creates the key as none, as in Redis.
#[test]
fn a_command_counts_once() {
    let mut world = with("maxmemory-policy allkeys-lfu lfu-log-factor 0");
    for line in
        ["INCR k", "APPEND k v", "SET k v EX 99", "RPUSH k v", "ZINCRBY k 1 v", "XADD k * f v"]
    {
        world.say("DEL k");
        for frequency in [":5", ":6"] {
            world.say(line);
            assert_eq!(world.read("OBJECT FREQ k"), frequency, "{line}");
        }
        world.script(&format!("{line};{line}"));
        assert_eq!(world.read("OBJECT FREQ k"), ":8", "{line}");
    }
}

/// A key that is restored goes on from how it was used where it comes from, by whatever the policy notes.
#[test]
fn restored_keys_bring_their_use_along() {
    let restore = |world: &mut World, options: &str| {
        let mut call = words(&format!("RESTORE key 0 payload REPLACE {options}"));
        call[3] = b"\x00\x01v\x0a\x00\x91\x08\xce\xb2\x198\x8a\xce".to_vec();
        world.run(0, &[call]);
    };
    let mut world = with("maxmemory-policy allkeys-lru");
    for (options, idle) in [
        ("IDLETIME 1001", ":1001"),
        ("FREQ 100", ":0"),
        ("IDLETIME 9223372036854775807", ":8589934"),
    ] {
        restore(&mut world, options);
        assert_eq!(world.read("OBJECT IDLETIME key"), idle, "{options}");
    }
    world.say("CONFIG SET maxmemory-policy allkeys-lfu");
    restore(&mut world, "FREQ 100");
    assert_eq!(world.read("OBJECT FREQ key"), ":100");
}

/// A few keys are asked for often, most of them hardly ever: what is kept serves nearly as many requests as if the one that was used least
/// recently were always known.
#[test]
fn few_requests_are_missed_that_need_not_be() {
    let count = 3000_usize;
    let mut world = with("maxmemory 120000 maxmemory-policy allkeys-lru");
    let (mut recent, mut order, mut tick) = (BTreeMap::new(), BTreeSet::new(), 0_u64);
    let (mut hits, mut exact_hits, mut dice) = (0, 0, 12_345_u64);
    for _ in 0..60_000 {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let even = (dice >> 11) as f64 / (1_u64 << 53) as f64;
        let number = (count as f64).powf(even) as usize; // the chance of a number falls with it
        world.now += 20;
        let key = format!("key:{number}");
        if world.read(&format!("GET {key}")) == "Nil" {
            world.run(0, &[words(&format!("SET {key} {number:0>60}"))]);
            make_room(&mut world);
        } else {
            hits += 1;
        }
        tick += 1;
        if let Some(before) = recent.insert(number, tick) {
            exact_hits += 1;
            order.remove(&(before, number));
        }
        order.insert((tick, number));
        while world.machine.statistics().evicted_keys > 0 && recent.len() > keys(&world) {
            let (_, oldest) = order.pop_first().expect("there are more than that");
            recent.remove(&oldest);
        }
    }
    assert!(hits * 100 > exact_hits * 97, "{hits} of {exact_hits}");
}
