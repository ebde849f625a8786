//! Diverged replicas, as clients and monitoring see them. The tests cause the divergence by
//! altering a stopped node's log.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::harness::{Client, Node, format_reply, free_port, query, wait_for};
use crate::metrics::{status_and_body, value};
use crate::three_nodes::Cluster;

/// The generator polynomial of CRC-32. Flipping these bits anywhere in a record leaves its checksum
/// valid.
const CRC_POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xDB, 0x01];

/// Corrupts the last value `right` in the log of a stopped node.
fn alter_log(dir: &Path) {
    let path = dir.join("log-0000000000000001");
    let log = fs::read(&path).expect("the node has a log");
    let offset =
        log.windows(5).rposition(|bytes| bytes == b"right").expect("the log holds the value");
    let wrong: Vec<u8> =
        b"right".iter().zip(CRC_POLYNOMIAL).map(|(byte, flip)| byte ^ flip).collect();
    let file = fs::OpenOptions::new().write(true).open(&path).expect("the log is writable");
    file.write_all_at(&wrong, offset as u64).expect("the log is writable");
}

fn await_info(node: &Node, field: &str, expected: &str) {
    wait_for(field, || (node.info(field)? == expected).then_some(()));
}

/// Writes `right` to `key` on all nodes, and kills the last two before the first node has compared
/// a state that includes the write.
///
/// If the first node had already seen a majority confirm the value, it would win immediately,
/// without a dispute. Checkpoints also depend on the time of day, so the test cannot prevent one.
/// If a checkpoint occurs, the write is retried.
fn write_unconfirmed_value(cluster: &mut Cluster) {
    let index = |node: &Node, field| -> u64 {
        node.info(field).and_then(|text| text.parse().ok()).expect("INFO has the index")
    };
    wait_for("a write without a checkpoint after it", || {
        let before = index(&cluster.nodes[0], "raft_applied_index");
        assert_eq!(query(&mut cluster.nodes[0].client(), "SET key right"), "OK");
        cluster.assert_equal();
        cluster.nodes[1..].iter_mut().for_each(Node::kill);
        for peer in ["raft_member_2", "raft_member_3"] {
            wait_for(peer, || cluster.nodes[0].info(peer)?.contains("link=down").then_some(()));
        }
        if index(&cluster.nodes[0], "raft_checked_index") <= before {
            return Some(());
        }
        cluster.nodes[1..].iter_mut().for_each(Node::restart);
        None
    });
}

fn is_closed(client: &mut Client) -> bool {
    client.receive().is_err_and(|error| error.kind() == std::io::ErrorKind::UnexpectedEof)
}

/// Two nodes whose states differ both stop serving while the third is down. When the third returns,
/// the diverged node is repaired and all nodes return the same value.
#[test]
fn nodes_that_differ_stop_serving_and_heal() {
    let mut cluster = Cluster::start(&["--request-timeout", "60000"]);
    cluster.assert_equal();
    let metrics_port = free_port();
    cluster.nodes[0].kill();
    cluster.nodes[0].restart_once_with(&["--metrics-port", &metrics_port.to_string()]);
    let [mut writer, mut blocked, mut subscriber, mut caching, mut watcher] =
        [(); 5].map(|()| cluster.nodes[0].client());
    assert_eq!(query(&mut subscriber, "SUBSCRIBE news"), "[subscribe news 1]");
    query(&mut caching, "HELLO 3");
    assert_eq!(query(&mut caching, "CLIENT TRACKING on"), "OK");
    assert_eq!(query(&mut watcher, "WATCH other"), "OK");
    blocked.send(&["BLPOP", "queue", "0"]).expect("connection is open");
    await_info(&cluster.nodes[0], "blocked_clients", "1");

    write_unconfirmed_value(&mut cluster);
    alter_log(cluster.dirs[1].path());
    cluster.nodes[1].restart();
    let error = wait_for("a write is rejected", || {
        // A write in flight loses its connection.
        writer = Client::connect(cluster.nodes[0].port).ok()?;
        Some(format_reply(&writer.call(&["INCR", "counter"]).ok()?))
            .filter(|reply| reply.starts_with("-LOADING"))
    });
    assert_eq!(error, "-LOADING Redis is loading the dataset in memory");
    let mut stale = Client::connect(cluster.nodes[0].port).expect("the node is listening");
    assert_eq!(query(&mut stale, "CLIENT CONSISTENCY stale"), "OK");
    assert_eq!(query(&mut stale, "GET key"), error);
    assert_eq!(query(&mut writer, "ACL SETUSER somebody"), error);
    assert!([&mut blocked, &mut subscriber, &mut caching].into_iter().all(is_closed));
    await_info(&cluster.nodes[1], "raft_disputed", "1");
    assert_eq!(cluster.nodes[0].info("loading").as_deref(), Some("1"));
    let (status, reason) = status_and_body(metrics_port, "/readyz");
    assert!(status == 503 && reason.contains("differs"), "{status} {reason}");
    assert_eq!(
        value(&status_and_body(metrics_port, "/metrics").1, "steadfast_raft_disputed"),
        Some(1.0)
    );

    cluster.nodes[2].restart();
    await_info(&cluster.nodes[1], "raft_repairs", "1");
    assert_eq!(cluster.nodes[1].info("raft_divergences").as_deref(), Some("1"));
    for node in &cluster.nodes {
        assert_eq!(query(&mut node.client(), "GET key"), "right");
    }
    assert_eq!(query(&mut writer, "RPUSH queue job"), "1");
    assert_eq!(query(&mut writer, "LLEN queue"), "1", "the closed connection no longer waits");
    // If the restart was slow, the node has closed this connection for lack of a quorum.
    let exec = watcher.call(&["MULTI"]).and_then(|_| watcher.call(&["EXEC"]));
    assert!(exec.ok().is_none_or(|reply| format_reply(&reply).starts_with("-EXECABORT")));
    cluster.nodes[1].kill();
    cluster.nodes[1].restart();
    assert_eq!(query(&mut cluster.nodes[1].client(), "GET key"), "right");
}
