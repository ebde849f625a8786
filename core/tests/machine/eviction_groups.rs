//! Tests that keys without a TTL keep a quarter of the limit, and that beyond it only the group that
//! fills the cache loses keys.

use steadfast_core::base::xxh3::xxh3_64;
use steadfast_core::machine::control::Control;

use crate::eviction::{choose_victims, configured_world, evict_to_limit};
use crate::eviction_protection::{cache, count_existing, flood};
use crate::level_2::{before_upgrade, finalize};
use crate::world::{Argv, World, split_args};

const LIMIT: u64 = 200_000;
/// One key of each type, the first of which is a lock without a timeout.
const DATA: &str = "SET kept:0 token NX;HSET kept:1 job 1;SADD kept:2 1;RPUSH kept:3 job;\
                    ZADD kept:4 1 job;XADD kept:5 * job 1;JSON.SET kept:6 $ 1;INCR kept:7";

fn large_cache(policy: &str) -> World {
    configured_world(&format!("maxmemory {LIMIT} maxmemory-policy {policy}"))
}

/// Replaces `<n>`, `<user>`, `<model>`, `<hash>`, `<uuid>` and `<base64>` with values that depend on `number`.
fn expand(pattern: &str, number: u64) -> String {
    let hash = xxh3_64(&number.to_le_bytes());
    let text = |alphabet: &[u8], length: usize| -> String {
        let random = |at: usize| xxh3_64(&(hash ^ at as u64).to_le_bytes()) as usize;
        (0..length).map(|at| char::from(alphabet[random(at) % alphabet.len()])).collect()
    };
    let hex = text(b"0123456789abcdef", 32);
    let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
    let base64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    pattern
        .replace("<n>", &number.to_string())
        .replace("<user>", &text(b"abcdefghijklmnopqrstuvwxyz", 3 + hash as usize % 5))
        .replace("<model>", ["small", "large", "vision"][hash as usize % 3])
        .replace("<hash>", &hex)
        .replace("<uuid>", &uuid)
        .replace("<base64>", &text(base64, 21))
}

/// Runs `line` for each number, and evicts as a leader would.
fn write(world: &mut World, numbers: std::ops::Range<u64>, line: &str) {
    for batch in numbers.collect::<Vec<_>>().chunks(20) {
        let commands: Vec<Argv> = batch.iter().map(|it| split_args(&expand(line, *it))).collect();
        world.now += 20;
        let recorded = world.run(0, &commands);
        assert!(!recorded.replies().iter().any(|reply| reply.starts_with('-')), "{line}");
        evict_to_limit(world);
    }
}

fn existing(world: &World, numbers: std::ops::Range<u64>, name: &str) -> usize {
    numbers.filter(|it| world.read(&format!("EXISTS {}", expand(name, *it))) == ":1").count()
}

#[test]
fn keys_of_every_type_outlast_entries_with_a_ttl() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"] {
        let mut world = cache(policy);
        flood(&mut world, 1, DATA);
        flood(&mut world, 300, "SET balance:# 100");
        flood(&mut world, 300, &format!("SET page:# {:0>1000} EX 3600", 1));
        let left = [count_existing(&world, "kept", 8), count_existing(&world, "balance", 300)];
        assert_eq!(left, [8, 300], "{policy}");
        assert!(world.machine.take_evicted_prefixes().is_empty());
    }
}

/// The queue has no worker. Many short lists end the protection that a few collections have.
#[test]
fn long_queue_ends_in_oom_and_evicts_nothing() {
    let mut world = large_cache("allkeys-lru");
    flood(&mut world, 100, "SET balance:# 100;RPUSH schedule:# job");
    let mut jobs = 0;
    while !world.query(&format!("LPUSH backlog {:0>1000}", 1)).starts_with("-OOM") {
        jobs += 1;
        assert_eq!(evict_to_limit(&mut world), [""; 0]);
    }
    assert_eq!(world.read("LLEN backlog"), format!(":{jobs}"));
    assert!(world.machine.is_full_of_protected_keys());
}

/// The balances are as large as the entries, and idle. Both few and many of them must stay, and the
/// entries must go in the order of their use.
#[test]
fn only_the_group_that_fills_the_cache_loses_keys() {
    let value = "x".repeat(100);
    for (entry, balance, prefix) in [
        ("llm:<hash>", "balance:<n>", "llm:"),
        ("chat:<user>:log", "chat:<user>:balance", "chat:"),
        ("<user>:<n>", "balance:eu:<n>", ""),
        ("v1:llm:<hash>", "v1:balance:<hash>", "v1:llm:"),
        ("l2:<hash>", "b2b:<hash>", "l2:"),
        (":1:<hash>", ":1:balance:<n>", ":1:"),
        (":1:views.cache.<hash>.<hash>", ":1:<n>", ":1:views.cache."),
        ("<hash>", "balance:<n>", ""),
        ("<hash>", "balance<n>", ""),
        ("<base64>", "{app}:balance:of:user:<n>", ""),
        ("user:<uuid>:answer", "user:<uuid>:credits", "user:"),
        ("task-meta-<uuid>", "task-lock-<uuid>", "task-meta-"),
        ("org:<n>:app:<n>:user:<n>:ip:<n>:page", "org:<n>:app:<n>:user:<n>:ip:<n>:quota", "org:"),
        ("entry<n>", "balance<n>", "entry"),
    ] {
        for balances in [2, 150] {
            let mut world = large_cache("allkeys-lru");
            write(&mut world, 0..balances, &format!("SET {balance} {value}"));
            write(&mut world, 0..3000, &format!("SET {entry} {value}"));
            assert_eq!(existing(&world, 0..balances, balance), balances as usize, "{entry}");
            assert!(existing(&world, 2600..3000, entry) >= 396, "{entry}");
            assert!(existing(&world, 0..1000, entry) <= 100, "{entry}");
            let prefixes: Vec<_> = world.machine.take_evicted_prefixes().into_iter().collect();
            assert_eq!(prefixes, [prefix.as_bytes()], "{entry}");
        }
    }
}

/// Only their size tells the balances from the entries of one more tenant.
#[test]
fn small_balances_stay_among_the_entries_of_many_tenants() {
    for balances in [2, 400] {
        let mut world = large_cache("allkeys-lru");
        write(&mut world, 0..balances, "SET balance:<n> 100");
        write(&mut world, 0..1000, &format!("SET <user>:<n> {:0>600}", 1));
        assert_eq!(existing(&world, 0..balances, "balance:<n>"), balances as usize);
    }
}

/// Each of the three branches ends up smaller than the balances.
#[test]
fn cache_with_several_prefixes_gives_way_to_entries_with_a_ttl() {
    let mut world = large_cache("allkeys-lru");
    write(&mut world, 0..350, "SET balance:<n> 100");
    write(&mut world, 0..1000, &format!("SET llm:<model>:<hash> {:0>200}", 1));
    write(&mut world, 0..2000, &format!("SET page:<n> {:0>200} EX 3600", 1));
    assert_eq!(existing(&world, 0..350, "balance:<n>"), 350);
    assert!(world.machine.persistent_bytes().abs_diff(LIMIT / 4) < 300);
}

/// A plain sample of the keys would have no entry of the cache.
#[test]
fn few_large_entries_outweigh_many_balances() {
    for command in ["SET chunk:<hash> %", "HSET chunk:<hash> data %"] {
        let mut world = configured_world("maxmemory 8000000 maxmemory-policy allkeys-lru");
        write(&mut world, 0..20_000, "SET balance:<n> 100");
        for number in 0..20 {
            let line = command.replace('%', &"x".repeat(1_000_000));
            write(&mut world, number..number + 1, &line);
            flood(&mut world, 1, "SET session:0 1 EX 3600");
        }
        assert_eq!(existing(&world, 14..20, "chunk:<hash>"), 6);
        assert_eq!(world.read("DBSIZE"), ":20008", "{command}");
    }
}

/// The burst is newer than the session, and becomes the largest group.
#[test]
fn burst_of_a_new_group_spares_sessions_and_the_used_keys_of_other_groups() {
    let (mut world, value) = (large_cache("allkeys-lru"), "x".repeat(500));
    flood(&mut world, 400, &format!("SET page:# {value};RPUSH chat:# {value}"));
    flood(&mut world, 1, "SET session:0 1 EX 3600;GET page:300");
    world.now += 1000;
    let burst: Vec<_> = (0..300).map(|it| split_args(&format!("SET part:{it} {value}"))).collect();
    world.run(0, &burst);
    evict_to_limit(&mut world);
    assert_eq!(world.read("EXISTS session:0 page:300"), ":2");
}

/// The documents use far less memory than their index.
#[test]
fn index_counts_toward_the_quarter_only_for_documents_without_a_ttl() {
    for expire in ["", ";EXPIRE doc:# 3600"] {
        let mut world = large_cache("allkeys-lru");
        flood(&mut world, 1, "FT.CREATE words PREFIX 1 doc: SCHEMA text TEXT");
        flood(&mut world, 400, "SET balance:# 100");
        flood(&mut world, 1000, &format!("HSET doc:# text a#,b#,c#,d#,e#,f#,g#{expire}"));
        assert_eq!(count_existing(&world, "balance", 400), 400, "{expire}");
        assert_eq!(world.machine.persistent_bytes() < LIMIT / 10, !expire.is_empty());
    }
}

#[test]
fn one_large_hash_goes_only_after_the_keys_with_a_ttl() {
    let mut world = large_cache("allkeys-lru");
    flood(&mut world, 100, &format!("HSET unacked tag:# {:0>1000};HSET balances # 100", 1));
    flood(&mut world, 500, &format!("SET page:# {:0>1000} EX 3600", 1));
    assert_eq!(world.read("HLEN unacked"), ":100");
    flood(&mut world, 200, &format!("HSET unacked more:# {:0>1000}", 1));
    assert_eq!(world.read("HLEN balances"), ":100");
}

/// How much `SETRANGE` needs is known only when it runs, so all replicas choose the victims.
#[test]
fn eviction_inside_apply_follows_the_rule() {
    for ttl in ["EX 3600", ""] {
        let mut world = configured_world("maxmemory-policy allkeys-lru");
        world.set_capacity(25_000_000);
        flood(&mut world, 1, DATA);
        flood(&mut world, 40, &format!("SET balance:# {:0>40000}", 1));
        flood(&mut world, 600, format!("SET page:# {:0>40000} {ttl}", 1).trim());
        assert_eq!(world.query("SETRANGE large 12000000 x"), ":12000001");
        assert!(world.machine.statistics().evicted_keys_fallback > 50);
        assert_eq!(
            [count_existing(&world, "kept", 8), count_existing(&world, "balance", 40)],
            [8, 40]
        );
    }
}

#[test]
fn room_for_a_reply_takes_no_queue_or_lock() {
    let mut world = configured_world("maxmemory-policy allkeys-lru");
    world.set_capacity(10_000_000);
    flood(&mut world, 100, &format!("RPUSH tenant:# a {:0>39000};LPOP tenant:#", 1));
    flood(&mut world, 1, &format!("SET lock:0 {:0>1000} NX EX 600", 1));
    flood(&mut world, 90, &format!("RPUSH long a {:0>50000}", 1));
    world.query("LPOP long");
    flood(&mut world, 10, &format!("SET page:# {:0>50000} EX 3600", 1));
    world.control(&Control::MakeRoom(world.machine.free_bytes_max()));
    assert_eq!(evict_to_limit(&mut world).len(), 10);
    assert_eq!((world.machine.candidate_bytes(), world.read("DBSIZE")), (0, ":102".to_owned()));
}

#[test]
fn victim_stays_once_the_keys_without_a_ttl_are_within_their_share() {
    let mut world = large_cache("allkeys-lru");
    flood(&mut world, 100, &format!("SET page:# {:0>1000}", 1));
    let victims = choose_victims(&world, u64::MAX, 1000, 1);
    world.query(&format!("CONFIG SET maxmemory {}", 4 * (world.machine.used_bytes() - 1)));
    assert!(victims.len() > 1);
    assert_eq!(world.control(&Control::evict(&victims)).replies(), [":1"]);
}

#[test]
fn protection_can_be_turned_off() {
    let mut world = cache("allkeys-lru");
    flood(&mut world, 1, &format!("CONFIG SET evict-protect no;{DATA}"));
    flood(&mut world, 300, &format!("SET page:# {:0>1000} EX 3600", 1));
    assert_eq!(count_existing(&world, "kept", 8), 0);
    assert!(world.machine.take_evicted_prefixes().is_empty());
}

/// Level 1 accepts the writes of a growing queue while any key can be evicted.
#[test]
fn level_1_changes_only_the_order_of_the_victims() {
    for (is_final, left) in [(false, 0), (true, 100)] {
        let mut world = before_upgrade();
        world.query(&format!("CONFIG SET maxmemory {LIMIT} maxmemory-policy allkeys-lru"));
        flood(&mut world, 100, "SET balance:# 100 NX EX 600;PERSIST balance:#;SET count:# 1");
        for entry in ["SET llm:# %", "SET page:# % EX 3600"] {
            flood(&mut world, 400, &entry.replace('%', &"x".repeat(1000)));
        }
        assert_eq!(count_existing(&world, "count", 100), 100);
        if is_final {
            finalize(&mut world);
        }
        assert_eq!(world.machine.lock_like_bytes() == 0, is_final);
        assert_eq!(world.machine.candidate_bytes(), world.restored(100).machine.candidate_bytes());
        while !world.query(&format!("LPUSH backlog {:0>1000}", 1)).starts_with("-OOM") {
            evict_to_limit(&mut world);
        }
        assert_eq!(count_existing(&world, "count", 100), left);
    }
}

/// Level 1 keeps these lists, although today's rules count their slot tables toward the quarter.
#[test]
fn level_1_leader_finds_no_group_among_protected_lists() {
    let mut world = before_upgrade();
    world.set_capacity(8_000_000);
    world.query("CONFIG SET maxmemory-policy allkeys-lru databases 200");
    for db in 16..100 {
        world.run(db, &[split_args("RPUSH list job")]);
    }
    assert_eq!(choose_victims(&world, 1000, 10, 1), []);
}

#[test]
fn small_balances_stay_among_entries_with_similar_names() {
    for (entry, balance) in [("<uuid>", "balance:<uuid>"), ("<user>:<n>", "balance:<n>")] {
        let mut world = configured_world("maxmemory 1000000 maxmemory-policy allkeys-lru");
        let balances = if entry == "<uuid>" { 200 } else { 6 };
        write(&mut world, 0..balances, &format!("SET {balance} 100"));
        write(&mut world, 0..8000, &format!("SET {entry} {:0>300}", 1));
        assert_eq!(existing(&world, 0..balances, balance), balances as usize, "{entry}");
    }
}
