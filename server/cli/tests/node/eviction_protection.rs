//! Eviction protection: a full cache keeps accepting writes, on one node and on three, without
//! evicting locks, queues or keys that match a protected pattern.

use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for, wait_for_log};
use crate::three_nodes::Cluster;

const CACHE: [&str; 4] = ["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"];

fn metric(node: &Node, name: &str) -> u64 {
    node.info(name).and_then(|value| value.parse().ok()).expect("INFO has the field")
}

/// Pipelines the inline commands in `lines` `count` times, replacing `#` with the iteration number.
/// Asserts that no reply is an error.
fn flood(client: &mut Client, count: usize, lines: &str) {
    for first in (0..count).step_by(100) {
        let batch: String = (first..first + 100)
            .map(|number| lines.replace('#', &number.to_string()) + "\n")
            .collect();
        client.send_raw(batch.as_bytes()).expect("send request");
        for _ in batch.lines() {
            let reply = next_reply(client);
            assert!(!reply.starts_with('-'), "{reply}");
        }
    }
}

/// Writes twice the cache's capacity as entries set with `NX EX`, and then again as lists with a
/// TTL. The caller must have protected `named:*`.
fn assert_cache_takes_writes(client: &mut Client) {
    flood(client, 100, "SET lock:# token NX EX 600\nSET named:# value\nRPUSH queue job");
    assert_eq!(query(client, "SET session busy EX 3600"), "OK");
    let value = "x".repeat(1000);
    flood(client, 4000, &format!("SET page:# {value} NX EX 3600\nGET session"));
    flood(client, 4000, &format!("RPUSH window:# {value}\nEXPIRE window:# 3600\nGET session"));
    for prefix in ["lock", "named"] {
        let keys: Vec<String> = (0..100).map(|number| format!("{prefix}:{number}")).collect();
        assert_eq!(query(client, &format!("EXISTS {}", keys.join(" "))), "100", "{prefix}");
    }
    assert_eq!(query(client, "LLEN queue"), "100");
}

#[test]
fn few_large_values_are_found_among_many_protected_keys() {
    let dir = TempDir::new();
    let args = ["--evict-protect-keys", "named:*", "--maxmemory-policy", "allkeys-lru"];
    let node = Node::start(dir.path(), &args);
    let (mut client, value) = (node.client(), "x".repeat(30_000));
    let pairs: Vec<_> = (0..50).map(|it| format!("named:{it}:# 1")).collect();
    flood(&mut client, 1000, &format!("MSET {}", pairs.join(" ")));
    let limit = metric(&node, "used_memory") + 45_000;
    assert_eq!(query(&mut client, &format!("CONFIG SET maxmemory {limit} compression no")), "OK");
    for page in 0..30 {
        assert_eq!(query(&mut client, &format!("SET page:{page} {value} EX 3600")), "OK");
    }
    assert!(metric(&node, "evicted_keys") >= 25);

    // With only protected keys, the search must still end.
    assert_eq!(query(&mut client, "CONFIG SET maxmemory 1mb"), "OK");
    let is_refused = || query(&mut client, "SET named:new 1").starts_with("-OOM").then_some(());
    wait_for("writes are refused", is_refused);
}

/// The patterns come from the command line. The node reports that lock-like keys were evicted.
#[test]
fn a_single_node_keeps_taking_writes() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let args =
        ["--evict-protect-keys", "other", "named:*", "--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &[&CACHE[..], &args].concat());
    assert_cache_takes_writes(&mut node.client());
    assert_eq!(query(&mut node.client(), "GET session"), "busy");
    assert!(metric(&node, "evicted_lock_like_keys") > 2000);
    flood(&mut node.client(), 200, &format!("SET more:# {:0>1000} NX EX 60", 1));
    assert_eq!(metric(&node, "evict_protection_lifted"), 1);
    let log = wait_for_log(log, "eviction protection is lifted");
    assert_eq!(log.matches("eviction protection is lifted").count(), 1, "{log}");
}

/// The patterns are set on one follower, and the client writes to the other. This test does not
/// check that hot keys are kept, because followers report reads on a timer that the flood can
/// outrun. The core's eviction tests cover that.
#[test]
fn three_nodes_keep_taking_writes() {
    let cluster = Cluster::start(&CACHE);
    let leader = cluster.leader();
    let follower = |step: usize| cluster.nodes[(leader + step) % 3].client();
    assert_eq!(query(&mut follower(1), "CONFIG SET evict-protect-keys named:*"), "OK");
    assert_cache_takes_writes(&mut follower(2));
    cluster.assert_equal();
}

/// A follower's writes wait while the leader evicts many keys. They are not rejected, and do not
/// push memory usage further over the limit.
#[test]
fn a_follower_waits_for_eviction() {
    let cluster = Cluster::start(&["--maxmemory-policy", "allkeys-lru"]);
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let mut client = follower.client();
    flood(&mut client, 4000, "SETRANGE key:# 4000 x");
    assert_eq!(query(&mut client, "CONFIG SET maxmemory 1mb"), "OK");
    assert_eq!(query(&mut client, "SET key 1"), "OK");
    assert!(metric(follower, "used_memory") < 6 << 20);
}

/// The log and the metrics report when only protected keys are left. Writes resume once a key has a
/// TTL.
#[test]
fn rejections_due_to_protected_keys_are_reported() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let args = ["--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &[&CACHE[..], &args].concat());
    let mut client = node.client();
    let jobs = format!(" {}", "x".repeat(100_000)).repeat(30);
    assert_eq!(query(&mut client, &format!("RPUSH queue{jobs}")), "30");
    wait_for("writes are rejected", || {
        (metric(&node, "evict_protection_refusing") == 1).then_some(())
    });
    assert!(query(&mut client, "SET key 1").starts_with("-OOM"));
    assert_eq!(metric(&node, "refused_by_evict_protection"), 1);
    let log = wait_for_log(log, "only protected keys are left");
    assert_eq!(log.matches("only protected keys are left").count(), 1, "{log}");
    assert_eq!(query(&mut client, "EXPIRE queue 3600"), "1");
    wait_for("the key is evicted", || (query(&mut client, "SET key 1") == "OK").then_some(()));
    assert_eq!(metric(&node, "evict_protection_refusing"), 0);
}

/// The role of a queue must survive a backup, or the histories would displace it after a restore.
#[test]
fn evicted_histories_are_reported_and_a_backlog_from_a_dump_stays() {
    let (dir, copy) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &["--save", "3600", "1"]);
    for line in [&format!("LPUSH chat:99999 a {:01000}", 1), "BRPOP chat:99999 1", "SAVE"] {
        assert!(!query(&mut node.client(), line).starts_with('-'), "{line}");
    }
    std::fs::copy(dir.path().join("dump.rdb"), copy.path().join("dump.rdb"))
        .expect("copy the dump");
    let log = dir.path().join("copy.log");
    let args = ["--logfile", &log.display().to_string()];
    let node = Node::start(copy.path(), &[&CACHE[..], &args].concat());
    flood(&mut node.client(), 10_000, &format!("RPUSH chat:# {:01000}", 1));
    assert_eq!(query(&mut node.client(), "LLEN chat:99999"), "1");
    assert!(metric(&node, "evicted_collections") > 7000);
    wait_for("the counts agree, once the eviction has ended", || {
        let counts =
            ["evicted_keys_without_ttl", "evicted_collections"].map(|it| metric(&node, it));
        (counts[0] == counts[1]).then_some(())
    });
    let log = wait_for_log(log, "were evicted in the last ten minutes: \"chat:*\". To keep them");
    assert!(log.contains("volatile-lru") && !log.contains("chat:1"), "{log}");
    let warning = node.info("health_problem_0").expect("INFO has the warning");
    assert!(warning.starts_with("warning evicting-without-ttl") && warning.contains("chat:*"));
    assert_eq!(query(&mut node.client(), "CONFIG SET evict-warning no"), "OK");
    assert_eq!(metric(&node, "health_problems"), 0);
}
