//! Tests which keys are protected from eviction: lock-like keys (up to their share of memory),
//! collections without a TTL (up to theirs), and keys that the operator has named.

use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{encode_bootstrap, encode_register};
use steadfast_core::machine::control::Control;
use steadfast_core::state::settings::Settings;

use crate::eviction::{choose_victims, configured_world, evict_to_limit};
use crate::world::{Argv, NODE, World, split_args};

const POLICIES: [&str; 7] = [
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];
const LIMIT: u64 = 60_000;

pub fn cache(policy: &str) -> World {
    configured_world(&format!("maxmemory {LIMIT} maxmemory-policy {policy}"))
}

/// Runs the `;`-separated commands `count` times, replacing `#` with the iteration number, and
/// evicts as a leader would. Asserts that no command fails.
pub fn flood(world: &mut World, count: usize, lines: &str) {
    for first in (0..count).step_by(20) {
        let lines = (first..count.min(first + 20)).map(|it| lines.replace('#', &it.to_string()));
        let commands: Vec<Argv> =
            lines.flat_map(|lines| lines.split(';').map(split_args).collect::<Vec<_>>()).collect();
        world.now += 20;
        let recorded = world.run(0, &commands);
        assert!(
            !recorded.replies().iter().any(|reply| reply.starts_with('-')),
            "{:?}",
            recorded.replies()
        );
        evict_to_limit(world);
    }
}

pub fn count_existing(world: &World, prefix: &str, count: usize) -> usize {
    (0..count).filter(|number| world.read(&format!("EXISTS {prefix}:{number}")) == ":1").count()
}

/// Under every policy, keys of any type with a TTL are evicted, while locks and queues stay.
#[test]
fn keys_with_a_ttl_are_evicted_and_locks_stay() {
    let (value, token) = ("x".repeat(1000), "t".repeat(36));
    let floods = [
        (120, format!("SET page:# {value} NX EX 3600")),
        (120, format!("SET page:# {value} NX EX 10")),
        (1300, "SET seen:# 1 NX EX 86400".to_owned()),
        (1300, "SET seen:# 1 NX EX 60".to_owned()),
        (600, format!("SET page:# {} NX EX 600", "x".repeat(100))),
        (120, format!("RPUSH list:# {value};EXPIRE list:# 3600")),
        (120, format!("ZADD zset:# 1 {value};EXPIRE zset:# 3600")),
        (120, format!("XADD stream:# * field {value};EXPIRE stream:# 3600")),
        (120, format!("HSET hash:# field {value};EXPIRE hash:# 3600")),
        (120, format!("SADD set:# {value};EXPIRE set:# 3600")),
    ];
    for policy in POLICIES {
        // Run every flood under the first policy, and every third flood under the others.
        for (count, lines) in floods.iter().step_by(if policy == POLICIES[0] { 1 } else { 3 }) {
            let context = format!("{policy}, {}", &lines[..20]);
            let mut world = cache(policy);
            flood(&mut world, 20, &format!("SET lock:# {token} NX EX 600"));
            flood(&mut world, 1, "RPUSH queue:0 job;ZADD queue:1 1 job;XADD queue:2 * job 1");
            flood(&mut world, *count, lines);
            assert!(world.machine.used_bytes() <= LIMIT, "{context}");
            let statistics = world.machine.statistics();
            assert!(statistics.evicted_keys > *count as u64 / 3, "{context}");
            let lock_like = if lines.starts_with("SET") { statistics.evicted_keys } else { 0 };
            assert_eq!(statistics.evicted_lock_like_keys, lock_like, "{context}");
            let left = (count_existing(&world, "lock", 20), count_existing(&world, "queue", 3));
            assert_eq!(left, (20, 3), "{context}");
        }
    }
}

/// A session and a large lock-like entry that are read constantly survive a flood of smaller,
/// shorter-lived lock-like entries.
#[test]
fn busy_keys_outlast_a_flood() {
    for policy in ["allkeys-lru", "allkeys-lfu", "volatile-lru"] {
        let mut world = cache(policy);
        let value = "x".repeat(2000);
        flood(&mut world, 1, &format!("SET busy:0 1 EX 3600;SET busy:1 {value} NX EX 3600"));
        flood(&mut world, 1600, "SET seen:# 1 NX EX 60;STRLEN busy:0;STRLEN busy:1");
        assert_eq!(count_existing(&world, "busy", 2), 2, "{policy}");
    }
}

/// A lock stays protected when its holder sets the same token again with a TTL. Setting a different
/// value makes it an ordinary key.
#[test]
fn a_lock_that_is_extended_with_set_stays() {
    for (options, left) in [
        ("token PX 90000", 1),
        ("token XX PX 90000", 1),
        ("token IFEQ token PX 90000", 1),
        ("token KEEPTTL", 1),
        ("other PX 90000", 0),
    ] {
        let mut world = cache("allkeys-lru");
        flood(&mut world, 1, &format!("SET lock:0 token NX EX 60;SET lock:0 {options}"));
        let mut world = world.restored(100);
        flood(&mut world, 1, &format!("RPUSH queue {}", "x".repeat(LIMIT as usize)));
        assert_eq!(count_existing(&world, "lock", 1), left, "{options}");
    }
}

/// Protection is checked again at apply time, so a leader's stale choice cannot evict a lock.
#[test]
fn a_victim_that_has_become_protected_stays() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 200, "SET lock:# token NX EX 60");
    let victims = choose_victims(&world, u64::MAX, 1000, 1);
    assert!(victims.len() > 150);
    world.query(&format!("CONFIG SET maxmemory {}", 2 * LIMIT));
    world.control(&Control::evict(&victims));
    let left = world.machine.lock_like_bytes();
    assert!((LIMIT / 10 - 100..=LIMIT / 10).contains(&left), "{left}");
}

/// Each history takes about 200 bytes, so 1,500 of them turn the cache over five times.
fn histories(lines: &str) -> String {
    lines.replace('%', &"m".repeat(110))
}

#[test]
fn histories_are_evicted_and_queues_stay() {
    let queues = [
        "LPUSH kept:0 a b;BRPOP kept:0 1",
        "LPUSH kept:1 a b;RPOPLPUSH kept:1 kept:2",
        "ZADD kept:3 1 a 2 b;BZPOPMIN kept:3 1",
        "XADD kept:4 * job 1;XGROUP CREATE kept:4 workers 0",
        "QUEUE SET kept:5 DEADLETTER kept:6;LPUSH kept:5 a;LPUSH kept:6 a",
        "LPUSH kept:7 a;CONFIG SET evict-protect-keys kept:7",
        "LPUSH old a b;BLMPOP 1 1 old LEFT;RENAME old kept:8",
        "SET kept:9 token NX EX 600",
        "LPUSH kept:10 a;LPUSH kept:11 a;BRPOP kept:10 kept:11 kept:12 1;LPUSH kept:10 b",
        "QUEUE SET mail;LPUSH mail:dead a",
        "LPUSH popped:0 a b;RPOP popped:0;ZADD popped:1 1 a 2 b;ZPOPMIN popped:1",
    ];
    for policy in &POLICIES[..3] {
        for history in ["RPUSH chat:@:# %", "RPUSH chat:@:# old %;LPOP chat:@:#"] {
            let mut world = cache(policy);
            flood(&mut world, 1, &queues.join(";"));
            for round in 0..75 {
                flood(&mut world, 1, "LPUSH busy job");
                flood(&mut world, 20, &histories(&history.replace('@', &round.to_string())));
                if round == 20 {
                    world = world.restored(1000);
                    flood(&mut world, 1, "LPUSH kept:12 a");
                }
            }
            assert!(world.machine.statistics().evicted_collections > 500);
            assert_eq!(count_existing(&world, "kept", 13), 13, "{policy}, {history}");
            assert_eq!([world.read("LLEN busy"), world.read("LLEN mail:dead")], [":75", ":1"]);
            assert_eq!(count_existing(&world, "popped", 2), 2, "{policy}, {history}");
        }
    }
}

#[test]
fn names_of_empty_queues_take_limited_memory() {
    let mut world = cache("allkeys-lru");
    let [first, second] = ["first", "second"].map(|name| {
        flood(&mut world, 1100, &format!("LPUSH {name}:# reply;BRPOP {name}:# 1"));
        world.confirm_pops();
        world.machine.stored_bytes()
    });
    assert!(first > 100_000 && second == first, "{first}, {second}");
}

/// Beyond their share, idle collections must not displace the keys that are in use.
#[test]
fn collections_keep_their_share_of_the_memory() {
    for (history, share) in
        [("RPUSH chat:# %", LIMIT / 4), ("RPUSH chat:# old %;LPOP chat:#", LIMIT / 2)]
    {
        let mut world = cache("allkeys-lru");
        flood(&mut world, 1, "SET session:0 1 EX 3600");
        flood(&mut world, 600, &histories(&format!("{history};GET session:0")));
        assert_eq!(count_existing(&world, "session", 1), 1);
        let bytes = world.machine.used_bytes() / count_existing(&world, "chat", 600) as u64;
        flood(&mut world, 1000, &histories("SET page:# % EX 3600"));
        let left = count_existing(&world, "chat", 600) as u64;
        assert!(left.abs_diff(share / bytes) <= 1, "{left} of {bytes} bytes");
    }
}

#[test]
fn queues_are_evicted_only_instead_of_refusing_a_write() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 250, &histories("LPUSH queue:# a %;BRPOP queue:# 1"));
    flood(&mut world, 1000, &histories("SET page:# % EX 3600"));
    assert_eq!(count_existing(&world, "queue", 250), 250);
    // This one never has a worker.
    let mut jobs = 0;
    while !world.query(&histories("LPUSH backlog %")).starts_with("-OOM") {
        jobs += 1;
        evict_to_limit(&mut world);
    }
    assert_eq!(world.read("LLEN backlog"), format!(":{jobs}"));
    assert_eq!(
        [count_existing(&world, "queue", 250), count_existing(&world, "queue", 150)],
        [64, 0]
    );
}

/// A restored replica classifies all keys from scratch.
#[test]
fn evictable_bytes_follow_the_keys_and_the_rules() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 100, "RPUSH list:# a b c;LPOP list:#;SET text:# 1 EX 3600");
    world.query("CONFIG SET maxmemory 12000");
    for change in [
        "BLPOP list:1 1",
        "QUEUE SET list:2*",
        "SET list:20 text EX 3600",
        "SWAPDB 0 1",
        "SWAPDB 0 1;EXPIRE list:3 100",
        "RENAME list:4 list:200",
        "QUEUE DEL list:2*",
        "FLUSHALL",
    ] {
        let before = (world.machine.candidate_bytes(), world.read("DBSIZE"));
        assert!(world.script(&format!("{change};!budget")).starts_with('-'));
        assert_eq!((world.machine.candidate_bytes(), world.read("DBSIZE")), before, "{change}");
        world.run(0, &change.split(';').map(split_args).collect::<Vec<_>>());
        let after = world.machine.candidate_bytes();
        assert!(
            after != before.0 && after == world.restored(100).machine.candidate_bytes(),
            "{change}"
        );
    }
}

/// Eviction finds the last few keys with a TTL among many queues, and evicts large lock-like keys
/// before any write is rejected. Locks are not evicted.
#[test]
fn writes_are_refused_only_for_locks_and_queues() {
    let mut world = configured_world("maxmemory-policy allkeys-lru evict-protect-keys queue:??*");
    flood(&mut world, 1, &format!("SET page {} NX EX 60;SET lock token NX EX 60", "x".repeat(600)));
    let queues: Vec<Argv> =
        (0..20_000).map(|it| split_args(&format!("RPUSH queue:{it} job"))).collect();
    world.run(0, &queues);
    world.run(0, &[split_args("EXPIRE queue:7 60")]);
    world.query("CONFIG SET maxmemory 1000000");
    for seed in 0..20 {
        assert_eq!(choose_victims(&world, 1, 1, seed)[0].key, b"queue:7");
    }
    assert_eq!(evict_to_limit(&mut world), ["queue:7", "page"]);
    assert!(world.machine.is_full_of_protected_keys());
    assert!(world.query("SET key 1").starts_with("-OOM"));
    assert_eq!(world.machine.statistics().rejected_protected, 1);
    assert_eq!(world.read("GET lock"), "token");
}

/// Writes are accepted as long as keys can be evicted, even if memory use is far above the limit or
/// eviction previously ran out of victims.
#[test]
fn writes_are_accepted_while_eviction_catches_up() {
    let mut world = configured_world("maxmemory 1000 maxmemory-policy allkeys-lru");
    world.query(&format!("RPUSH queue {:0>2000}", 1));
    assert!(world.machine.is_full());
    world.query("DEL queue");
    world.query("SETRANGE large 20000000 x");
    assert_eq!(world.query("SET key 1"), "Ok");
    assert!(world.machine.exceeds_limit());
}

/// If a client is blocked on a stream that has a TTL, the stream is evicted last. The client is
/// then unblocked with an error.
#[test]
fn stream_with_blocked_reader_is_evicted_last() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 1, "XGROUP CREATE jobs workers $ MKSTREAM;EXPIRE jobs 3600");
    let blocked = world.run_as(9, "XREADGROUP GROUP workers one BLOCK 0 STREAMS jobs >").blocked;
    assert_eq!(blocked.len(), 1);
    flood(&mut world, 120, &format!("SET page:# {:0>1000} EX 3600", 1));
    assert_eq!(world.read("EXISTS jobs"), ":1");
    world.query("CONFIG SET maxmemory 100");
    while let [victim] = &choose_victims(&world, 1, 1, world.sequence)[..] {
        let served = world.control(&Control::evict(std::slice::from_ref(victim))).served;
        assert_eq!(served.len(), usize::from(victim.key == b"jobs"));
        assert_eq!(victim.key == b"jobs", world.machine.key_count(0) == 0);
    }
    assert_eq!(world.machine.key_count(0), 0);
}

/// Real locks beside equal keys that are over their share: those make room, and the locks stay.
#[test]
fn locks_over_their_share_make_room() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 1, &format!("RPUSH queue {}", "x".repeat(LIMIT as usize * 88 / 100)));
    flood(&mut world, 3, "SET lock:# token NX EX 600");
    flood(&mut world, 1000, "SET seen:# 1234567890123456789012345 NX EX 86400");
    assert_eq!(count_existing(&world, "lock", 3), 3);
}

/// Subscriptions leave little of the limit to keys, but the share of the locks stays the same.
#[test]
fn share_of_the_locks_does_not_depend_on_other_data() {
    let mut world = configured_world("maxmemory-policy allkeys-lru");
    world.set_capacity(1_000_000);
    flood(&mut world, 400, "SET lock:# token NX EX 600");
    for number in 0..700 {
        world.run_as(9, &format!("SUBSCRIBE {number:0>100}"));
    }
    assert!(world.machine.memory_limit() < Some(20 * world.machine.lock_like_bytes()));
    flood(&mut world, 1000, &format!("SET page:# {:0>1000} EX 3600", 1));
    assert_eq!(count_existing(&world, "lock", 400), 400);
}

/// The strings use none of the locks' share until they get a TTL.
#[test]
fn string_from_setnx_becomes_a_lock_with_its_ttl() {
    for (create, expire) in [
        ("SETNX lock:0 token", "EXPIRE lock:0 600"),
        ("SET lock:0 token NX", "GETEX lock:0 EX 600"),
        ("MSETNX lock:0 token", "SETEX lock:0 600 token"),
        ("SET lock:0 token NX EX 9;PERSIST lock:0", "EXPIRE lock:0 600"),
    ] {
        let mut world = cache("allkeys-lru");
        flood(&mut world, 1, create);
        assert!(world.script(&format!("{expire};!budget")).starts_with("-ERR budget"));
        let mut world = world.restored(100);
        assert_eq!(world.machine.lock_like_bytes(), 0, "{create}");
        for step in [expire, "EXISTS lock:0"] {
            flood(&mut world, 200, &format!("SET page:# {:0>1000} EX 3600", 1));
            flood(&mut world, 1, step);
        }
        assert_eq!(world.read("GET lock:0"), "token", "{create}");
        assert_eq!(world.machine.lock_like_bytes(), 75, "{create}");
    }
}

/// Job libraries hold a running job with such a key, without `NX`.
#[test]
fn small_key_that_expires_soon_is_left_to_expire() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 1, "SET lease:0 token PX 30000;SET idle:0 token PX 90000");
    flood(&mut world, 2000, "SET page:# 1 EX 3600");
    assert_eq!(["lease", "idle"].map(|prefix| count_existing(&world, prefix, 1)), [1, 0]);
}

/// The sessions were written first, and this leader has not seen their reads.
#[test]
fn new_leader_keeps_small_keys_until_it_knows_their_reads() {
    let (mut world, page) = (cache("allkeys-lru"), format!("SET page:# {:0>2000} EX 86400", 1));
    flood(&mut world, 20, "SET session:# user EX 86400");
    world.machine.start_choosing_victims(UnixMillis(world.now));
    for (minutes, left) in [(9, 20), (1, 0)] {
        world.now += minutes * 60_000;
        flood(&mut world, 100, &page);
        assert_eq!(count_existing(&world, "session", 20), left);
    }
}

/// Each queue is named like the histories, so only its use protects it.
#[test]
fn workers_mark_their_queues() {
    let names: Vec<_> = (0..300).map(|number| format!("other:{number}")).collect();
    for lines in [
        format!("RPUSH other:0 a;RPUSH chat:0 job;BLPOP {} chat:0 1", names.join(" ")),
        "RPUSH chat:0 a;BLPOP chat:0 1;RPUSH batch job;RENAME batch chat:0".to_owned(),
        "RPUSH chat:0 a b;LPOP chat:0;RPUSH batch job;RENAME batch chat:0".to_owned(),
        "RPUSH chat:0 a b;LPOP chat:0;RPUSH batch 1;SORT batch STORE chat:0".to_owned(),
        "LMOVE chat:0 active LEFT LEFT;RPUSH chat:0 job".to_owned(),
    ] {
        let mut world = cache("allkeys-lru");
        flood(&mut world, 1, &lines);
        flood(&mut world, 1000, &histories("RPUSH chat:1# %"));
        assert_eq!(world.read("LLEN chat:0"), ":1", "{lines}");
    }
}

/// Keys that match a pattern are kept regardless of their type and of `evict-protect`, even when a
/// large request evicts keys.
#[test]
fn named_keys_are_never_evicted() {
    for policy in POLICIES {
        let mut world = configured_world(&format!(
            "maxmemory {LIMIT} maxmemory-policy {policy} evict-protect no"
        ));
        world.run(
            0,
            &[[split_args("CONFIG SET evict-protect-keys"), vec![b"a:*  b:?".to_vec()]].concat()],
        );
        flood(&mut world, 10, "SET a:# 1 EX 10;HSET b:# f v;EXPIRE b:# 10;SET c:# 1 NX EX 10");
        let mut restored = world.restored(100);
        assert_eq!(restored.machine.settings(), world.machine.settings());
        restored.query("CONFIG SET maxmemory 1");
        evict_to_limit(&mut restored);
        assert_eq!(
            ["a", "b", "c"].map(|prefix| count_existing(&restored, prefix, 10)),
            [10, 10, 0]
        );
    }
    let mut world = configured_world("maxmemory-policy allkeys-lru evict-protect-keys a:*");
    world.set_capacity(25_000_000);
    flood(&mut world, 200, &format!("SET a:# {0:0>40000};SET c:# {0:0>40000}{0:0>40000}", 1));
    assert_eq!(world.query("SETRANGE large 12000000 x"), ":12000001");
    assert_eq!(count_existing(&world, "a", 200), 200);
    assert!(count_existing(&world, "c", 200) < 200);
}

/// The patterns are set by the bootstrap entry, and are included in the digest and in the stored
/// bytes. Invalid patterns change nothing.
#[test]
fn patterns_are_part_of_the_state() {
    let mut settings = Settings::default();
    assert_eq!(settings.set(b"evict-protect-keys", b"lock:* celery-*"), Some(Ok(())));
    let start = |settings: &Settings| {
        let mut world = World::empty();
        world.entry(&[
            encode_bootstrap(1, [2, 3], &settings.encode_changed(), &[]),
            encode_register(NODE, 1, ""),
        ]);
        world
    };
    let (mut world, plain) = (start(&settings), start(&Settings::default()));
    assert_ne!(world.machine.digest(), plain.machine.digest());
    assert_eq!(world.machine.stored_bytes(), plain.machine.stored_bytes() + 15);
    for bad in ["a\0b".to_owned(), "x".repeat(5000), "*".repeat(2000)] {
        let refused = world.query(&format!("CONFIG SET evict-protect-keys {bad}"));
        assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
    }
    world.set_capacity(1_000_000);
    let calls = ["CONFIG SET evict-protect-keys other", "SETRANGE large 100000000 x"];
    assert!(world.exec(&[], &calls.map(|line| (0, split_args(line)))).starts_with("-OOM"));
    assert_eq!(world.machine.settings(), &settings);
}

/// The count of lock-like bytes stays correct through every change and rollback, and a restored
/// replica computes the same count.
#[test]
fn lock_like_bytes_follow_the_keys() {
    let mut world = cache("allkeys-lru");
    for change in [
        "APPEND lock:0 more",
        "SET lock:0 other",
        "PERSIST lock:0",
        "PEXPIRE lock:0 1",
        "RENAME lock:0 lock:1",
        "DEL lock:0;SETNX lock:0 token;EXPIRE lock:0 1000",
        "MOVE lock:0 1",
        "DEL lock:0;SET lock:0 token NX EX 1000",
        "SWAPDB 0 1;FLUSHDB",
        "FLUSHALL",
    ] {
        flood(&mut world, 3, "DEL lock:#;SET lock:# token NX EX 60");
        let before = world.machine.lock_like_bytes();
        assert!(world.script(&format!("{change};!budget")).starts_with("-ERR budget"));
        assert_eq!(world.machine.lock_like_bytes(), before, "{change}");
        flood(&mut world, 1, change);
        let restored = world.restored(100).machine;
        assert_eq!(restored.lock_like_bytes(), world.machine.lock_like_bytes(), "{change}");
    }
    assert_eq!(world.machine.lock_like_bytes(), 0);
}

/// Two locks that differ only in their initial TTL produce different digests.
#[test]
fn digest_covers_the_initial_ttl() {
    let digest = |ttl: u32| {
        let mut world = World::new();
        flood(&mut world, 1, &format!("SET lock token NX EX {ttl};EXPIRE lock 5"));
        world.machine.digest()
    };
    assert_ne!(digest(10), digest(1000));
}
