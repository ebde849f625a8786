//! Tests replicated eviction. Replicas evict the same keys even if they served different reads,
//! protected keys are never evicted, and all replicas reject writes when nothing can be evicted.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::encode_retire;
use steadfast_core::machine::StateMachine;
use steadfast_core::machine::control::Control;
use steadfast_core::snapshot::SnapshotDecoder;
use steadfast_core::state::eviction::Victim;

use crate::world::{Argv, NODE, World, batch, control_batch, split_args};

const OOM_ERROR: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// Returns a world with these `CONFIG SET` arguments applied.
pub fn configured_world(settings: &str) -> World {
    let mut world = World::new();
    assert_eq!(world.query(&format!("CONFIG SET {settings}")), "Ok");
    world
}

pub fn choose_victims(world: &World, bytes: u64, count: usize, seed: u64) -> Vec<Victim> {
    world.machine.choose_victims(bytes, count, UnixMillis(world.now), seed)
}

/// Evicts until memory is within the limit and all room is free, or no victim remains. Returns the evicted keys.
pub fn evict_to_limit(world: &mut World) -> Vec<String> {
    let mut evicted = Vec::new();
    for seed in 0.. {
        let limit = world.machine.memory_limit().unwrap_or(u64::MAX);
        let excess =
            world.machine.used_bytes().saturating_sub(limit).max(world.machine.room_shortfall());
        let seed = seed ^ world.machine.revision() << 8;
        let victims = if excess > 0 { choose_victims(world, excess, 64, seed) } else { Vec::new() };
        if victims.is_empty() {
            break;
        }
        for victim in &victims {
            evicted.push(String::from_utf8_lossy(&victim.key).into_owned());
            world.control(&Control::evict(std::slice::from_ref(victim)));
        }
    }
    evicted
}

fn total_keys(world: &World) -> usize {
    (0..16).map(|db| world.machine.database_stats(db).keys as usize).sum()
}

/// The replicas serve different reads and would choose different victims, but both follow the log.
#[test]
fn replicas_evict_the_logged_victims() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"] {
        let settings = format!("maxmemory 20000 maxmemory-policy {policy}");
        let (mut leader, mut other) = (configured_world(&settings), configured_world(&settings));
        for number in 0..400_u64 {
            let set =
                split_args(&format!("SET key:{number} {number:0>60} PX {}", 10_000_000 - number));
            for world in [&mut leader, &mut other] {
                world.now += 1000;
                world.run((number % 3) as u16, std::slice::from_ref(&set));
            }
            leader.read(&format!("GET key:{}", number / 2));
            let excess = leader.machine.used_bytes().saturating_sub(20_000);
            let victims =
                if excess > 0 { choose_victims(&leader, excess, 8, number) } else { Vec::new() };
            for victim in victims {
                let eviction = Control::evict(&[victim]);
                leader.control(&eviction);
                other.control(&eviction);
            }
            assert_eq!(leader.machine.digest(), other.machine.digest(), "{policy}");
        }
        let evicted = leader.machine.statistics().evicted_keys;
        assert!(evicted > 100 && evicted == other.machine.statistics().evicted_keys, "{policy}");
    }
}

/// Locks and queues are protected under every policy, unless protection is turned off.
#[test]
fn locks_and_queues_are_protected() {
    let fill = |world: &mut World| {
        let mut commands: Vec<Argv> = (0..100)
            .flat_map(|number| {
                [
                    format!("SET lock:{number} token NX PX 600000"),
                    format!("SET text:{number} value PX 600000"),
                    format!("RPUSH list:{} job", number % 30),
                    format!("ZADD rank:{} 1 member", number % 30),
                    format!("HSET hash:{number} field value"),
                ]
            })
            .map(|line| split_args(&line))
            .collect();
        // a plain overwrite makes it an ordinary key
        commands.push(split_args("SET lock:0 other XX PX 600000"));
        world.run(0, &commands);
    };
    let evicted_by_kind = |settings: &str| {
        let mut world = configured_world(settings);
        fill(&mut world);
        world.query("CONFIG SET maxmemory 200000");
        // fills memory, while the locks stay within their protected share
        world.query(&format!("RPUSH large {}", "x".repeat(200_000)));
        let restored = world.restored(1000);
        let kinds = |evicted: Vec<String>| -> BTreeMap<String, usize> {
            let mut kinds = BTreeMap::new();
            for key in evicted {
                *kinds.entry(key.split(':').next().unwrap_or_default().to_owned()).or_default() +=
                    1;
            }
            kinds
        };
        let mut restored = restored;
        let (original_counts, restored_counts) =
            (kinds(evict_to_limit(&mut world)), kinds(evict_to_limit(&mut restored)));
        assert_eq!(original_counts, restored_counts, "a snapshot records which keys are locks");
        original_counts
            .into_iter()
            .map(|(kind, count)| format!("{kind} {count}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(evicted_by_kind("maxmemory-policy allkeys-lru"), ["lock 1", "text 100"]);
    assert_eq!(evicted_by_kind("maxmemory-policy volatile-ttl"), ["lock 1", "text 100"]);
    assert_eq!(
        evicted_by_kind("maxmemory-policy volatile-random evict-protect no"),
        ["lock 100", "text 100"]
    );
    let all =
        evicted_by_kind("maxmemory-policy allkeys-lfu evict-protect no evict-protect-keys large");
    assert_eq!(all, ["hash 100", "list 30", "lock 100", "rank 30", "text 100"]);
}

/// Other nodes periodically report their reads to the leader, so the leader avoids evicting those
/// keys too.
#[test]
fn reads_on_other_nodes_count() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let settings = format!("maxmemory 20000 maxmemory-policy {policy}");
        let (mut leader, mut other) = (configured_world(&settings), configured_world(&settings));
        other.machine.set_read_reporting(true);
        let (mut reported, mut missed) = (0, 0);
        for number in 100..3000_u64 {
            let set = split_args(&format!("SET key:{number} {number:0>60}"));
            let mut batches = vec![batch(0, &[set])];
            let excess = leader.machine.used_bytes().saturating_sub(20_000);
            let victims =
                if excess > 0 { choose_victims(&leader, excess, 8, number) } else { Vec::new() };
            batches.push(control_batch(&Control::evict(&victims)));
            for key in 0..20 {
                if other.read(&format!("GET key:{key}")) == "Nil" {
                    batches.push(batch(0, &[split_args(&format!("SET key:{key} {key:0>60}"))]));
                    missed += 1;
                }
            }
            for report in other.machine.take_read_reports() {
                let Control::ReportReads(reads) = &report else { panic!("{report}") };
                reported += reads.keys().count();
                batches.push(control_batch(&report));
            }
            for world in [&mut leader, &mut other] {
                world.now += 500;
                for batch in &batches {
                    let proposal = world.proposal(batch);
                    world.entry(&[proposal]);
                }
            }
        }
        assert_eq!(leader.machine.digest(), other.machine.digest());
        // the first read of each key misses, because the key is not set yet
        let missed_max = if policy == "allkeys-lru" { 20 } else { 60 };
        assert!(
            missed <= missed_max && reported < 6000,
            "{policy}: {missed} of 58000 missed, {reported} reported"
        );
    }
}

/// A victim is spared if it was written after it was chosen, or if the policy no longer allows its
/// eviction.
#[test]
fn modified_victim_is_not_evicted() {
    let mut world = configured_world("maxmemory 1 maxmemory-policy allkeys-random");
    world.query("CONFIG SET maxmemory 100000");
    world.run(0, &[split_args("SET a 1 EX 99"), split_args("SET b 1 EX 99")]);
    world.query("CONFIG SET maxmemory 1");
    let victims = choose_victims(&world, 1000, 9, 1);
    assert_eq!(victims.len(), 2);
    world.query("CONFIG SET maxmemory 100000");
    world.query("SET a 2 EX 99");
    assert_eq!(world.control(&Control::evict(&victims)).replies(), [":1"]);
    assert_eq!((world.query("GET a"), world.query("GET b")), ("2".to_owned(), "Nil".to_owned()));
    world.query("CONFIG SET maxmemory 1");
    let victims = choose_victims(&world, 1000, 9, 1);
    world.query("CONFIG SET maxmemory-policy noeviction");
    assert_eq!(world.control(&Control::evict(&victims)).replies(), [":0"]);
}

/// When memory is full, commands that may allocate are rejected, as are transactions that contain
/// one. Other commands run. A script cannot start writing unless it has the `allow-oom` flag.
#[test]
fn full_memory_rejects_commands_that_allocate() {
    let mut world = configured_world("maxmemory 1000");
    assert_eq!(world.query(&format!("SET key {:0>2000}", 1)), "Ok");
    for (line, reply) in [
        ("SET other 1", OOM_ERROR),
        ("GET other", "Nil"),
        ("DEL other", ":0"),
        ("PEXPIRE key 100000", ":1"),
        ("LPOP list", "Nil"),
    ] {
        assert_eq!(world.query(line), reply, "{line}");
    }
    let calls = |lines: [&str; 2]| lines.map(|line| (0, split_args(line)));
    let refused = world.exec(&[], &calls(["DEL key", "SET other 1"]));
    assert!(refused.starts_with("-EXECABORT Transaction discarded because of: OOM"), "{refused}");
    assert_eq!(world.exec(&[], &calls(["GET other", "EXISTS key"])), "[Nil :1]");
    assert_eq!(world.script("SET other 1"), OOM_ERROR);
    assert_eq!(world.script("PERSIST key;SET other 1"), "Ok", "the script has already written");
    assert_eq!(world.script("#!lua flags=allow-oom\nSET more 1"), "Ok");
    assert!(world.script("#!lua\nSET more 1").starts_with("-OOM command not allowed"));
    assert_eq!(world.machine.statistics().rejected_oom, 2);
    world.query("DEL key");
    assert_eq!(world.query("SET other 1"), "Ok");
}

#[test]
fn tiny_limit_rejects_the_first_key() {
    assert_eq!(configured_world("maxmemory 1").query("SET key 1"), OOM_ERROR);
}

/// Writes are rejected exactly while the keys that cannot be evicted exceed the limit.
#[test]
fn writes_are_rejected_while_protected_keys_fill_the_memory() {
    for (fill, release) in [
        ("RPUSH list", "LPOP list"),
        ("RPUSH list", "EXPIRE list 100"),
        ("RPUSH list", "CONFIG SET evict-protect no"),
        ("SET named", "CONFIG SET evict-protect-keys other"),
        ("SET named", "RENAME named other"),
    ] {
        let mut world = configured_world(
            "maxmemory 1000 maxmemory-policy allkeys-lru evict-protect-keys named",
        );
        world.query(&format!("{fill} {:0>2000}", 1));
        assert_eq!(world.query("SET text 1"), OOM_ERROR, "{fill}");
        assert!(world.restored(100).machine.is_full());
        world.query(release);
        assert_eq!(world.query("SET text 1"), "Ok", "{release}");
    }
}

/// The node with the least memory sets the limit for all nodes until it is removed from the
/// cluster. ACL users and scripts also count against this limit.
#[test]
fn smallest_node_sets_the_memory_limit() {
    let mut world = configured_world("maxmemory 5000");
    assert_eq!(world.machine.memory_limit(), Some(5000));
    world.set_capacity(1000);
    let limit = world.machine.memory_limit();
    assert!(
        limit.is_some_and(|limit| (500..1000).contains(&limit))
            && world.machine.gateways().capacity_of(NODE) == 1000
    );
    assert_eq!(world.restored(100).machine.memory_limit(), limit);
    world.query("CONFIG SET maxmemory 0");
    assert_eq!(world.machine.memory_limit(), limit, "the limit applies without maxmemory too");
    world.query(&format!("SET key {:0>2000}", 1));
    let refused = world.query("SET other 1");
    assert_eq!(refused, OOM_ERROR);
    world.query("CONFIG SET maxmemory 900");
    assert_eq!(world.query("SET other 1"), OOM_ERROR, "maxmemory is now the lower limit");
    world.query("CONFIG SET maxmemory 0");
    world.entry(&[encode_retire(NODE, 1)]);
    assert_eq!(world.machine.memory_limit(), limit, "a node that is down may return");
    world.control(&Control::ClearCapacity(NODE));
    assert_eq!(world.machine.memory_limit(), None);
}

/// As in Redis, idle time is reported under every non-LFU policy. It is hidden from scripts, which
/// run on all replicas.
#[test]
fn idle_time_and_frequency_are_reported() {
    for policy in ["noeviction", "allkeys-lru", "allkeys-random", "volatile-ttl"] {
        assert_access_stats_are_reported(configured_world(&format!("maxmemory-policy {policy}")));
    }
}

fn assert_access_stats_are_reported(mut world: World) {
    world.query("SET key 1");
    world.now += 10_000;
    world.query("SET other 1");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":10");
    assert_eq!(
        world.script("OBJECT IDLETIME key"),
        ":0",
        "a script must get the same reply on all replicas"
    );
    assert_eq!(world.exec(&[], &[(0, split_args("OBJECT IDLETIME key"))]), "[:10]");
    let restored = world.restored(100);
    assert_eq!(restored.read_at(world.now + 3000, "OBJECT IDLETIME key"), ":3");
    world.query("CONFIG SET maxmemory-policy volatile-lru");
    world.read("TYPE key");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":10", "reading metadata is not an access");
    world.read("GET key");
    assert_eq!(world.read("OBJECT IDLETIME key"), ":0");
    assert!(world.read("OBJECT FREQ key").contains("An LFU maxmemory policy is not selected"));
    world.query("CONFIG SET maxmemory-policy allkeys-lfu");
    assert_eq!(world.read("OBJECT FREQ key"), ":5");
    assert!(world.read("OBJECT IDLETIME key").contains("An LFU maxmemory policy is selected"));
    assert_eq!(world.exec(&[], &[(0, split_args("OBJECT FREQ key"))]), "[:5]");
    assert_eq!(world.read("OBJECT FREQ missing"), "Nil");
}

/// As in Redis, each command counts as one access, except the command that creates the key.
#[test]
fn command_counts_as_one_access() {
    let mut world = configured_world("maxmemory-policy allkeys-lfu lfu-log-factor 0");
    for line in
        ["INCR k", "APPEND k v", "SET k v EX 99", "RPUSH k v", "ZINCRBY k 1 v", "XADD k * f v"]
    {
        world.query("DEL k");
        for frequency in [":5", ":6"] {
            world.query(line);
            assert_eq!(world.read("OBJECT FREQ k"), frequency, "{line}");
        }
        world.script(&format!("{line};{line}"));
        assert_eq!(world.read("OBJECT FREQ k"), ":8", "{line}");
    }
}

/// RESTORE applies IDLETIME or FREQ, whichever the policy tracks.
#[test]
fn restore_sets_idle_time_and_frequency() {
    let restore = |world: &mut World, options: &str| {
        let mut call = split_args(&format!("RESTORE key 0 payload REPLACE {options}"));
        call[3] = b"\x00\x01v\x0a\x00\x91\x08\xce\xb2\x198\x8a\xce".to_vec();
        world.run(0, &[call]);
    };
    let mut world = configured_world("maxmemory-policy allkeys-lru");
    for (options, idle) in [
        ("IDLETIME 1001", ":1001"),
        ("FREQ 100", ":0"),
        ("IDLETIME 9223372036854775807", ":8589934"),
    ] {
        restore(&mut world, options);
        assert_eq!(world.read("OBJECT IDLETIME key"), idle, "{options}");
    }
    world.query("CONFIG SET maxmemory-policy allkeys-lfu");
    restore(&mut world, "FREQ 100");
    assert_eq!(world.read("OBJECT FREQ key"), ":100");
}

/// With a skewed access pattern, sampled LRU gets almost as many hits as exact LRU.
#[test]
fn hit_rate_is_close_to_exact_lru() {
    let count = 3000_usize;
    let mut world = configured_world("maxmemory 120000 maxmemory-policy allkeys-lru");
    let (mut recent, mut order, mut tick) = (BTreeMap::new(), BTreeSet::new(), 0_u64);
    let (mut hits, mut exact_hits, mut rng) = (0, 0, 12_345_u64);
    for _ in 0..60_000 {
        rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let uniform = (rng >> 11) as f64 / (1_u64 << 53) as f64;
        let number = (count as f64).powf(uniform) as usize; // higher numbers are less likely
        world.now += 20;
        let key = format!("key:{number}");
        if world.read(&format!("GET {key}")) == "Nil" {
            world.run(0, &[split_args(&format!("SET {key} {number:0>60}"))]);
            evict_to_limit(&mut world);
        } else {
            hits += 1;
        }
        tick += 1;
        if let Some(before) = recent.insert(number, tick) {
            exact_hits += 1;
            order.remove(&(before, number));
        }
        order.insert((tick, number));
        while world.machine.statistics().evicted_keys > 0 && recent.len() > total_keys(&world) {
            let (_, oldest) = order.pop_first().expect("the LRU order is not empty");
            recent.remove(&oldest);
        }
    }
    assert!(hits * 100 > exact_hits * 97, "{hits} of {exact_hits}");
}

/// Runs all steps of defragmentation that are due, and returns the number of bytes copied.
pub(crate) fn defragment(world: &mut World) -> u64 {
    let mut copied = world.machine.defragment();
    while world.machine.is_fragmented() {
        copied += world.machine.defragment();
    }
    copied
}

/// Also checks that the copies leave the state and a snapshot in progress unchanged.
#[test]
fn values_are_defragmented_only_when_larger_ones_replace_them() {
    let mut world = configured_world("maxmemory 2mb maxmemory-policy allkeys-lru");
    let write = |world: &mut World, numbers: std::ops::Range<usize>, bytes: usize| {
        let (value, mut copied) = ("v".repeat(bytes), 0);
        for number in numbers {
            world.query(&match number % 3 {
                0 => format!("SET key:{number} {value}"),
                1 => format!("HSET key:{number} field {value}"),
                _ => format!("JSON.SET key:{number} $ [1{}]", ",2".repeat(bytes / 2)),
            });
            evict_to_limit(world);
            let digest = world.machine.digest();
            copied += defragment(world);
            assert_eq!(world.machine.digest(), digest);
        }
        copied
    };
    assert_eq!(write(&mut world, 0..3000, 1200), 0);
    let digest = world.machine.digest();
    world.machine.begin_snapshot();
    assert!(write(&mut world, 3000..3060, 6000) > 0);
    let mut decoder = SnapshotDecoder::default();
    while let Some(step) = world.machine.step_snapshot(usize::MAX) {
        decoder.feed(&step.expect("the state is intact").0).expect("the snapshot is valid");
    }
    assert_eq!(StateMachine::from(decoder.finish().expect("it is complete")).digest(), digest);
    assert!(write(&mut world, 3060..3300, 6000) > 2 << 20);
    while !world.machine.step_scrub(usize::MAX).expect("the state is intact") {}
}

#[test]
fn defragmentation_for_a_large_value_runs_in_steps() {
    let mut world = configured_world("maxmemory 8mb maxmemory-policy allkeys-lru");
    let values = std::iter::repeat_n("v".repeat(3500), 2600).chain(["v".repeat(1 << 20)]);
    let mut steps = Vec::new();
    for (number, value) in values.enumerate() {
        assert!(!world.machine.is_fragmented());
        assert_eq!(world.query(&format!("SET key:{number} {value}")), "Ok");
        evict_to_limit(&mut world);
        steps = vec![world.machine.defragment()];
    }
    while world.machine.is_fragmented() {
        steps.push(world.machine.defragment());
    }
    assert!(
        steps.len() > 8 && steps.iter().all(|bytes| (1..1_100_000).contains(bytes)),
        "{steps:?}"
    );
}

/// Writes `count` keys with a TTL, whose names are `prefix` and a number.
fn write_keys(world: &mut World, prefix: &str, count: usize) {
    let pairs: Vec<_> = (0..count).map(|number| format!("{prefix}{number} 1")).collect();
    for chunk in pairs.chunks(1000) {
        assert_eq!(
            world.query(&format!("MSETEX {} {} EX 3600", chunk.len(), chunk.join(" "))),
            ":1"
        );
    }
}

#[test]
fn recent_keys_with_one_hash_tag_are_compared_with_other_keys() {
    let mut world = configured_world("maxmemory 100mb maxmemory-policy allkeys-lru");
    write_keys(&mut world, "old", 1000);
    world.now += 60_000;
    write_keys(&mut world, "{new}", 500);
    let victims = choose_victims(&world, u64::MAX, 100, 1);
    assert_eq!(victims.iter().filter(|victim| victim.key.starts_with(b"old")).count(), 100);
}

#[test]
fn protected_keys_with_one_hash_tag_do_not_hide_the_others() {
    let mut world =
        configured_world("maxmemory 100mb maxmemory-policy allkeys-lru evict-protect-keys *job*");
    write_keys(&mut world, "{job}", 30_000);
    write_keys(&mut world, "page", 10);
    assert!((0..20).all(|seed| choose_victims(&world, u64::MAX, 100, seed).len() == 10));
}

/// The keys of one hash tag are stored in the order of their creation.
#[test]
fn keys_next_to_protected_ones_are_not_singled_out() {
    let mut world = configured_world("maxmemory-policy allkeys-lru evict-protect-keys *kept*");
    for (name, count) in [("kept", 20_000), ("hot", 20), ("idle", 500)] {
        let lines =
            (0..count).map(|number| split_args(&format!("SET {{tag}}{name}:{number} 1 EX 3600")));
        world.run(0, &lines.collect::<Vec<_>>());
    }
    world.now += 10_000;
    (0..20).for_each(|number| drop(world.read(&format!("GET {{tag}}hot:{number}"))));
    for _ in 0..20 {
        world.query(&format!("CONFIG SET maxmemory {}", world.machine.used_bytes() - 400));
        let evicted = evict_to_limit(&mut world);
        assert!(
            !evicted.is_empty() && evicted.iter().all(|key| key.contains("idle")),
            "{evicted:?}"
        );
    }
}

/// A snapshot has no access times. Its oldest keys may be those that are read most.
#[test]
fn keys_of_a_snapshot_are_evicted_from_the_older_half() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let mut world = configured_world(&format!("maxmemory-policy {policy}"));
        let writes: Vec<_> =
            (0..2000).map(|key| split_args(&format!("SET {key} v EX 3600"))).collect();
        world.run(0, &writes);
        let mut decoder = SnapshotDecoder::default();
        decoder.feed(&world.snapshot()).expect("the snapshot is valid");
        let restarted = StateMachine::from(decoder.finish().expect("it is complete"));
        let victims = restarted.choose_victims(u64::MAX, 100, UnixMillis(world.now + 5000), 1);
        let number = |it: &Victim| String::from_utf8_lossy(&it.key).parse().expect("a number");
        let newest: Option<u64> = victims.iter().map(number).max();
        assert!(newest.is_some_and(|it| (700..1300).contains(&it)), "{policy}: {newest:?}");
    }
}
