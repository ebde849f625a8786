//! Which keys eviction spares: lock-like keys within their share, queues without a TTL, and the keys of `evict-protect-keys`.

use steadfast_core::entry::{encode_bootstrap, encode_register};
use steadfast_core::state::eviction;
use steadfast_core::state::settings::Settings;

use crate::eviction::{choose, make_room, with};
use crate::world::{NODE, Words, World, words};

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

fn cache(policy: &str) -> World {
    with(&format!("maxmemory {LIMIT} maxmemory-policy {policy}"))
}

/// Runs the commands of `lines`, which `;` separates, for each number in the place of `#`. Evicts as a leader does. No write may fail.
fn flood(world: &mut World, count: usize, lines: &str) {
    for first in (0..count).step_by(20) {
        let lines = (first..count.min(first + 20)).map(|it| lines.replace('#', &it.to_string()));
        let commands: Vec<Words> =
            lines.flat_map(|lines| lines.split(';').map(words).collect::<Vec<_>>()).collect();
        world.now += 20;
        let heard = world.run(0, &commands);
        assert!(!heard.words().iter().any(|reply| reply.starts_with('-')), "{:?}", heard.words());
        make_room(world);
    }
}

fn existing(world: &World, prefix: &str, count: usize) -> usize {
    (0..count).filter(|number| world.read(&format!("EXISTS {prefix}:{number}")) == ":1").count()
}

/// Under every policy, keys of every type with a TTL make room for further ones, while locks and queues stay.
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
        // The first policy gets all floods, the others every third.
        for (count, lines) in floods.iter().step_by(if policy == POLICIES[0] { 1 } else { 3 }) {
            let about = format!("{policy}, {}", &lines[..20]);
            let mut world = cache(policy);
            flood(&mut world, 20, &format!("SET lock:# {token} NX EX 600"));
            flood(&mut world, 1, "RPUSH queue:0 job;ZADD queue:1 1 job;XADD queue:2 * job 1");
            flood(&mut world, *count, lines);
            assert!(world.machine.used_bytes() <= LIMIT, "{about}");
            let statistics = world.machine.statistics();
            assert!(statistics.evicted_keys > *count as u64 / 3, "{about}");
            let lock_like = if lines.starts_with("SET") { statistics.evicted_keys } else { 0 };
            assert_eq!(statistics.evicted_lock_like_keys, lock_like, "{about}");
            let left = (existing(&world, "lock", 20), existing(&world, "queue", 3));
            assert_eq!(left, (20, 3), "{about}");
        }
    }
}

/// Lock-like keys that are too many to be protected still outlast larger and longer-lived ones, although they are older.
#[test]
fn the_largest_and_longest_lived_go_first() {
    let large = format!("SET page:# {} NX EX 60", "x".repeat(400));
    for policy in POLICIES {
        for (count, lines) in [(200, large.as_str()), (1000, "SET page:# token NX EX 3600")] {
            let mut world = cache(policy);
            flood(&mut world, 200, "SET lock:# token NX EX 60");
            assert!(
                Some(world.machine.lock_like_bytes()) > world.machine.lock_like_bytes_protected()
            );
            flood(&mut world, count, lines);
            assert_eq!(existing(&world, "lock", 200), 200, "{policy}, {count}");
        }
    }
}

/// A session and a large lock-like entry that are read all the time survive a flood of smaller, shorter-lived lock-like entries.
#[test]
fn busy_keys_outlast_a_flood() {
    for policy in ["allkeys-lru", "allkeys-lfu", "volatile-lru"] {
        let mut world = cache(policy);
        let value = "x".repeat(2000);
        flood(&mut world, 1, &format!("SET busy:0 1 EX 3600;SET busy:1 {value} NX EX 3600"));
        flood(&mut world, 1600, "SET seen:# 1 NX EX 60;STRLEN busy:0;STRLEN busy:1");
        assert_eq!(existing(&world, "busy", 2), 2, "{policy}");
    }
}

/// A lock stays protected when its holder sets the same token again with a TTL. Another value, or no TTL, makes it an ordinary key.
#[test]
fn a_lock_that_is_extended_with_set_stays() {
    for (options, left) in [
        ("token PX 90000", 1),
        ("token XX PX 90000", 1),
        ("token IFEQ token PX 90000", 1),
        ("token KEEPTTL", 1),
        ("other PX 90000", 0),
        ("token", 0),
    ] {
        let mut world = cache("allkeys-lru");
        flood(&mut world, 1, &format!("SET lock:0 token NX EX 60;SET lock:0 {options}"));
        let mut world = world.restored(100);
        flood(&mut world, 1, &format!("RPUSH queue {}", "x".repeat(LIMIT as usize)));
        assert_eq!(existing(&world, "lock", 1), left, "{options}");
    }
}

/// Apply checks protection again, so a leader's outdated choice cannot take a lock.
#[test]
fn a_victim_that_has_become_protected_stays() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 200, "SET lock:# token NX EX 60");
    let victims = choose(&world, u64::MAX, 1000, 1);
    assert!(victims.len() > 180);
    world.run(0, &[eviction::words(&victims)]);
    let left = world.machine.lock_like_bytes();
    assert!((LIMIT / 20 - 100..=LIMIT / 20).contains(&left), "{left}");
}

/// The last few keys with a TTL are found among many queues, and large lock-like keys go before a write is refused. Locks stay.
#[test]
fn writes_are_refused_only_for_locks_and_queues() {
    let mut world = with("maxmemory-policy allkeys-lru");
    flood(&mut world, 1, &format!("SET page {} NX EX 60;SET lock token NX EX 60", "x".repeat(600)));
    let queues: Vec<Words> =
        (0..20_000).map(|it| words(&format!("RPUSH queue:{it} job"))).collect();
    world.run(0, &queues);
    world.run(0, &[words("EXPIRE queue:7 60")]);
    world.say("CONFIG SET maxmemory 1000000");
    for seed in 0..20 {
        assert_eq!(choose(&world, 1, 1, seed)[0].key, b"queue:7");
    }
    assert_eq!(make_room(&mut world), ["queue:7", "page"]);
    assert!(!world.machine.is_full_of_protected_keys());
    world.run(0, &[eviction::words(&[])]);
    assert!(world.say("SET key 1").starts_with("-OOM"));
    assert_eq!(world.machine.statistics().refused_protected, 1);
    assert_eq!(world.read("GET lock"), "token");
}

/// Neither a limit that was lowered by much nor an earlier lack of victims refuses writes while keys can be evicted.
#[test]
fn writes_are_accepted_while_eviction_catches_up() {
    let mut world = with("maxmemory 1000 maxmemory-policy allkeys-lru");
    world.say(&format!("RPUSH queue {:0>2000}", 1));
    world.run(0, &[eviction::words(&[])]);
    assert!(world.machine.is_full() && !world.machine.awaits_eviction());
    world.say("DEL queue");
    world.say("SETRANGE large 20000000 x");
    assert_eq!(world.say("SET key 1"), "Ok");
    assert!(world.machine.awaits_eviction());
}

/// A stream with a TTL that a client is blocked on is evicted last, and the client is then released with an error.
#[test]
fn a_stream_with_a_blocked_reader_goes_last() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 1, "XGROUP CREATE jobs workers $ MKSTREAM;EXPIRE jobs 3600");
    let blocked = world.run_as(9, "XREADGROUP GROUP workers one BLOCK 0 STREAMS jobs >").blocked;
    assert_eq!(blocked.len(), 1);
    flood(&mut world, 120, &format!("SET page:# {:0>1000}", 1));
    assert_eq!(world.read("EXISTS jobs"), ":1");
    world.say("CONFIG SET maxmemory 1000");
    while let [victim] = &choose(&world, 1, 1, world.sequence)[..] {
        let served = world.run(0, &[eviction::words(std::slice::from_ref(victim))]).served;
        assert_eq!(served.len(), usize::from(victim.key == b"jobs"));
        assert_eq!(victim.key == b"jobs", world.machine.key_count(0) == 0);
    }
    assert_eq!(world.machine.key_count(0), 0);
}

/// Keys that match a pattern stay, whatever their type and `evict-protect`, also when a large request evicts keys.
#[test]
fn named_keys_are_never_evicted() {
    for policy in POLICIES {
        let mut world =
            with(&format!("maxmemory {LIMIT} maxmemory-policy {policy} evict-protect no"));
        world.run(
            0,
            &[[words("CONFIG SET evict-protect-keys"), vec![b"a:*  b:?".to_vec()]].concat()],
        );
        flood(&mut world, 10, "SET a:# 1 EX 10;HSET b:# f v;EXPIRE b:# 10;SET c:# 1 NX EX 10");
        let mut restored = world.restored(100);
        assert_eq!(restored.machine.settings(), world.machine.settings());
        restored.say("CONFIG SET maxmemory 1");
        make_room(&mut restored);
        assert_eq!(["a", "b", "c"].map(|prefix| existing(&restored, prefix, 10)), [10, 10, 0]);
    }
    let mut world = with("maxmemory-policy allkeys-lru evict-protect-keys a:* room-bytes 25000000");
    flood(&mut world, 200, &format!("SET a:# {0:0>40000};SET c:# {0:0>40000}{0:0>40000}", 1));
    assert_eq!(world.say("SETRANGE large 12000000 x"), ":12000001");
    assert_eq!(existing(&world, "a", 200), 200);
    assert!(existing(&world, "c", 200) < 200);
}

/// The patterns are replicated state: they come with the bootstrap entry, count in digest and memory, and bad ones change nothing.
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
        let refused = world.say(&format!("CONFIG SET evict-protect-keys {bad}"));
        assert!(refused.starts_with("-ERR CONFIG SET failed"), "{refused}");
    }
    world.say("CONFIG SET room-bytes 1000000");
    let calls = ["CONFIG SET evict-protect-keys other", "SETRANGE large 100000000 x"];
    assert!(world.exec(&[], &calls.map(|line| (0, words(line)))).starts_with("-OOM"));
    assert_eq!(world.machine.settings(), &settings);
}

/// The count of lock-like bytes follows every change and rollback, and a restored replica arrives at the same one.
#[test]
fn lock_like_bytes_follow_the_keys() {
    let mut world = cache("allkeys-lru");
    for change in [
        "APPEND lock:0 more",
        "SET lock:0 other",
        "PERSIST lock:0",
        "PEXPIRE lock:0 1",
        "RENAME lock:0 lock:1",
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

/// Two locks that differ only in the TTL that they were created with are different states.
#[test]
fn the_digest_covers_the_first_ttl() {
    let digest = |ttl: u32| {
        let mut world = World::new();
        flood(&mut world, 1, &format!("SET lock token NX EX {ttl};EXPIRE lock 5"));
        world.machine.digest()
    };
    assert_ne!(digest(10), digest(1000));
}
