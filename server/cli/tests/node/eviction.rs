//! Behavior at the memory limit: cache entries are evicted, locks and queues are kept, and writes
//! that do not fit get an error.

use crate::harness::{Client, Node, TempDir, query, wait_for, wait_for_log};
use crate::three_nodes::Cluster;

/// Returns a numeric INFO field.
fn info_number(node: &Node, name: &str) -> u64 {
    let value = node.info(name).and_then(|value| value.parse().ok());
    value.expect("INFO has the field")
}

fn set_all(client: &mut Client, keys: std::ops::Range<u32>) {
    let value = "x".repeat(900);
    for first in keys.clone().step_by(100) {
        let batch = first..(first + 100).min(keys.end);
        for key in batch.clone() {
            let line = format!("SET key:{key} {value}\r\n");
            client.send_raw(line.as_bytes()).expect("send request");
        }
        batch.for_each(|key| assert_eq!(crate::harness::next_reply(client), "OK", "{key}"));
    }
}

/// Uses the flags of a typical Compose file and writes far more than fits. No write is rejected,
/// and a lock taken at the start survives, even across a restart.
#[test]
fn eviction_keeps_locks_and_queues() {
    let dir = TempDir::new();
    let flags = ["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru", "--compression", "no"];
    let mut node = Node::start(dir.path(), &flags);
    let mut client = node.client();
    assert_eq!(query(&mut client, "SET lock:job token NX EX 600"), "OK");
    assert_eq!(query(&mut client, "RPUSH queue job"), "1");
    set_all(&mut client, 0..10_000);
    assert!(info_number(&node, "evicted_keys") > 7_000);
    // Writes may exceed the limit by a margin until the leader's next eviction has been applied.
    wait_for("the data is within the limit", || {
        (info_number(&node, "used_memory") <= 2 << 20).then_some(())
    });
    node.kill();
    node.restart();
    let mut client = node.client();
    assert_eq!(info_number(&node, "evicted_keys"), 0, "the replay does not count");
    set_all(&mut client, 10_000..14_000);
    assert_eq!(query(&mut client, "GET lock:job"), "token");
    assert_eq!(query(&mut client, "LLEN queue"), "1");
    assert_eq!(query(&mut client, "EXISTS key:13999"), "1", "the newest key was not evicted");
}

/// Without an eviction policy, or when no key may be evicted, writes are rejected until memory is
/// freed.
#[test]
fn writes_are_rejected_when_nothing_can_be_evicted() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let args = ["--maxmemory", "1mb", "--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &args);
    let mut client = node.client();
    let large = "x".repeat(1 << 20);
    assert_eq!(query(&mut client, &format!("RPUSH queue {large}")), "1");
    assert!(!wait_for_log(&log, "Ready to accept").contains("memory is full"));
    let oom_error = "OOM command not allowed when used memory > 'maxmemory'.";
    assert!(query(&mut client, "SET a 1").contains(oom_error));
    assert_eq!(info_number(&node, "refused_out_of_memory"), 1);
    assert!(wait_for_log(&log, "memory is full").contains("raise `maxmemory`"));
    assert_eq!(query(&mut client, "GET a"), "Nil");
    assert_eq!(query(&mut client, "MULTI"), "OK");
    assert!(query(&mut client, "SET a 1").contains(oom_error));
    assert!(query(&mut client, "EXEC").contains("EXECABORT"));
    assert_eq!(query(&mut client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 500kb"), "OK");
    wait_for("a write is rejected", || {
        query(&mut client, "SET a 1").contains(oom_error).then_some(())
    });
    assert_eq!(query(&mut client, "CONFIG SET evict-protect no"), "OK");
    wait_for("memory is freed", || (query(&mut client, "SET a 1") == "OK").then_some(()));
    assert_eq!(query(&mut client, "EXISTS queue"), "0");
}

/// If the data size is limited by the container's memory rather than by `maxmemory`, both the error
/// and the log say so.
#[test]
fn oom_error_names_the_memory_limit() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let args = ["--memory-limit", "4mb", "--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &args);
    let mut client = node.client();
    wait_for("the effective limit is set", || {
        (info_number(&node, "maxmemory_effective") > 0).then_some(())
    });
    assert_eq!(query(&mut client, &format!("RPUSH queue {}", "x".repeat(2 << 20))), "1");
    let error = query(&mut client, "SET a 1");
    let redis = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert!(error == redis, "{error}");
    wait_for_log(&log, "give more memory to the smallest node");
    for line in ["MULTI", "CONFIG SET maxmemory 1gb", "GET a", "EXEC"] {
        query(&mut client, line);
    }
    assert_eq!(query(&mut client, "SET a 1"), error, "the memory limit is still the lower one");
}

/// A transaction that was queued before memory filled up is rejected as a whole, with Redis's error
/// text.
#[test]
fn queued_transaction_is_aborted_when_memory_fills() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--maxmemory", "1mb"]);
    let (mut client, mut other) = (node.client(), node.client());
    assert_eq!(query(&mut client, "MULTI"), "OK");
    assert_eq!(query(&mut client, "SET a 1"), "QUEUED");
    assert_eq!(query(&mut other, &format!("RPUSH queue {}", "x".repeat(1 << 20))), "1");
    let error = query(&mut client, "EXEC");
    assert!(error.starts_with("-EXECABORT Transaction discarded because of: OOM "), "{error}");
}

#[test]
fn leader_evicts_for_all_nodes() {
    let flags = ["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lfu", "--compression", "no"];
    let cluster = Cluster::start(&flags);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    for round in 0..15 {
        for client in &mut clients {
            set_all(client, round * 1000..(round + 1) * 1000);
        }
    }
    for node in &cluster.nodes {
        assert!(info_number(node, "evicted_keys") > 5_000);
        assert!(info_number(node, "used_memory") <= (4 << 20) + (4 << 20) / 16);
    }
}

/// The log contains a short command that would need twice as much memory as the node has. Every
/// node rejects the command, even during replay.
#[test]
fn an_oversized_command_does_not_prevent_a_restart() {
    let flags =
        ["--memory-limit", "256mb", "--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"];
    let (dir, mut cluster) = (TempDir::new(), Cluster::start(&flags));
    for nodes in [&mut [Node::start(dir.path(), &flags)][..], &mut cluster.nodes] {
        let mut client = nodes[0].client();
        assert_eq!(query(&mut client, "RPUSH queue before"), "1");
        let error = client.call_error(&["SETBIT", "seen", "4000000000", "1"]);
        assert!(error.starts_with("OOM") && error.contains("not applied"), "{error}");
        assert_eq!(query(&mut client, "RPUSH queue after"), "2");
        nodes.iter_mut().for_each(Node::kill);
        nodes.iter_mut().for_each(Node::restart);
        for node in &*nodes {
            let mut client = node.client();
            assert_eq!(query(&mut client, "EXISTS seen"), "0");
            assert_eq!(query(&mut client, "LRANGE queue 0 -1"), "[before after]");
        }
    }
    cluster.assert_equal();
}
