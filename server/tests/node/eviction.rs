//! Full memory: a cache goes on by forgetting, locks and queues are not forgotten, and who can't write is told.

use std::fs;
use std::path::Path;

use crate::harness::{Client, Node, TempDir, said, wait_for};
use crate::three_nodes::Cluster;

/// A figure of INFO.
fn figure(node: &Node, name: &str) -> u64 {
    let value = node.info(name).and_then(|value| value.parse().ok());
    value.expect("INFO has it")
}

/// The log as it is by now.
fn logged(path: &Path) -> String {
    fs::read_to_string(path).expect("it is there")
}

fn set_all(client: &mut Client, keys: std::ops::Range<u32>) {
    let value = "x".repeat(900);
    for first in keys.clone().step_by(100) {
        let batch = first..(first + 100).min(keys.end);
        for key in batch.clone() {
            let line = format!("SET key:{key} {value}\r\n");
            client.send_raw(line.as_bytes()).expect("it takes requests");
        }
        batch.for_each(|key| assert_eq!(crate::harness::heard(client), "OK", "{key}"));
    }
}

/// The flags of the users' own compose file: much more is written than there is room for, nobody is refused, and the lock that was taken
/// first is still there, also after a restart.
#[test]
fn a_cache_forgets_and_a_lock_stays() {
    let dir = TempDir::new();
    let flags = ["--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"];
    let mut node = Node::start(dir.path(), &flags);
    let mut client = node.client();
    assert_eq!(said(&mut client, "SET lock:job token NX EX 600"), "OK");
    assert_eq!(said(&mut client, "RPUSH queue job"), "1");
    set_all(&mut client, 0..10_000);
    assert!(figure(&node, "evicted_keys") > 7_000);
    assert!(figure(&node, "used_memory") <= 2 << 20);
    node.kill();
    node.restart();
    let mut client = node.client();
    set_all(&mut client, 10_000..14_000);
    assert_eq!(said(&mut client, "GET lock:job"), "token");
    assert_eq!(said(&mut client, "LLEN queue"), "1");
    assert_eq!(said(&mut client, "EXISTS key:13999"), "1", "what came last is there");
}

/// Without a policy that evicts, and where nothing is left that may go, writes are refused until there is room.
#[test]
fn who_can_not_write_is_told() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let more = ["--maxmemory", "1mb", "--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &more);
    let mut client = node.client();
    let large = "x".repeat(1 << 20);
    assert_eq!(said(&mut client, &format!("RPUSH queue {large}")), "1");
    assert!(!logged(&log).contains("memory is full"));
    let refused = "OOM command not allowed when used memory > 'maxmemory'.";
    assert!(said(&mut client, "SET a 1").contains(refused));
    assert_eq!(figure(&node, "refused_out_of_memory"), 1);
    let said_so = logged(&log);
    assert!(
        said_so.contains("memory is full") && said_so.contains("raise `maxmemory`"),
        "{said_so}"
    );
    assert_eq!(said(&mut client, "GET a"), "Nil");
    assert_eq!(said(&mut client, "MULTI"), "OK");
    assert!(said(&mut client, "SET a 1").contains(refused));
    assert!(said(&mut client, "EXEC").contains("EXECABORT"));
    assert_eq!(said(&mut client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 500kb"), "OK");
    wait_for("the first refusal", || said(&mut client, "SET a 1").contains(refused).then_some(()));
    assert_eq!(said(&mut client, "CONFIG SET evict-protect no"), "OK");
    wait_for("room", || (said(&mut client, "SET a 1") == "OK").then_some(()));
    assert_eq!(said(&mut client, "EXISTS queue"), "0");
}

/// Where it is the container's memory that bounds data, and not `maxmemory`, that is what is said, in the log as well.
#[test]
fn the_limit_that_was_met_is_named() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let more = ["--memory-limit", "4mb", "--logfile", &log.display().to_string()];
    let node = Node::start(&dir.path().join("data"), &more);
    let mut client = node.client();
    wait_for("all nodes know", || (figure(&node, "maxmemory_effective") > 0).then_some(()));
    assert_eq!(said(&mut client, &format!("RPUSH queue {}", "x".repeat(2 << 20))), "1");
    let refused = said(&mut client, "SET a 1");
    let redis = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert!(refused.starts_with(redis) && refused.contains("the node that has least"), "{refused}");
    assert!(logged(&log).contains("give more memory to the node that has least"));
    for line in ["MULTI", "CONFIG SET maxmemory 1gb", "GET a", "EXEC"] {
        said(&mut client, line);
    }
    assert_eq!(said(&mut client, "SET a 1"), refused, "it is still the smaller one");
}

/// A transaction that was queued while there was room, and runs when there is none, is refused as a whole, in Redis's words.
#[test]
fn what_was_queued_is_refused_as_a_whole() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--maxmemory", "1mb"]);
    let (mut client, mut other) = (node.client(), node.client());
    assert_eq!(said(&mut client, "MULTI"), "OK");
    assert_eq!(said(&mut client, "SET a 1"), "QUEUED");
    assert_eq!(said(&mut other, &format!("RPUSH queue {}", "x".repeat(1 << 20))), "1");
    let refused = said(&mut client, "EXEC");
    assert!(refused.starts_with("-EXECABORT Transaction discarded because of: OOM "), "{refused}");
}

/// Whoever leads makes room for the clients of all nodes.
#[test]
fn all_nodes_have_room() {
    let cluster = Cluster::start(&["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lfu"]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    for round in 0..15 {
        for client in &mut clients {
            set_all(client, round * 1000..(round + 1) * 1000);
        }
    }
    for node in &cluster.nodes {
        assert!(figure(node, "evicted_keys") > 5_000);
        assert!(figure(node, "used_memory") <= (4 << 20) + (4 << 20) / 16);
    }
}

/// A short command that needs twice the memory of a node is in the log. Every node refuses it, also when it replays the log.
#[test]
fn an_oversized_command_does_not_prevent_a_restart() {
    let flags =
        ["--memory-limit", "256mb", "--maxmemory", "256mb", "--maxmemory-policy", "allkeys-lru"];
    let (dir, mut cluster) = (TempDir::new(), Cluster::start(&flags));
    for nodes in [&mut [Node::start(dir.path(), &flags)][..], &mut cluster.nodes] {
        let mut client = nodes[0].client();
        assert_eq!(said(&mut client, "RPUSH queue before"), "1");
        let refusal = client.refused(&["SETBIT", "seen", "4000000000", "1"]);
        assert!(refusal.starts_with("OOM") && refusal.contains("not applied"), "{refusal}");
        assert_eq!(said(&mut client, "RPUSH queue after"), "2");
        nodes.iter_mut().for_each(Node::kill);
        nodes.iter_mut().for_each(Node::restart);
        for node in &*nodes {
            let mut client = node.client();
            assert_eq!(said(&mut client, "EXISTS seen"), "0");
            assert_eq!(said(&mut client, "LRANGE queue 0 -1"), "[before after]");
        }
    }
    cluster.assert_equal();
}
