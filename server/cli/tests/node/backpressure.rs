//! Backpressure: under load, a healthy node slows clients down instead of rejecting their commands.

use std::thread;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, query, wait_for};
use crate::three_nodes::Cluster;

/// Sends all commands before it reads any reply, as redis-py does, and checks each reply.
fn run_pipeline(client: &mut Client, command: &[&str], count: usize, expected: &Reply<'_>) {
    (0..count).for_each(|_| client.send(command).expect("the node keeps reading"));
    for number in 0..count {
        let reply = client.receive().expect("receive reply");
        assert!(reply == *expected, "command {number} got {reply:?}");
    }
}

/// While a node has no quorum, it stops reading from writing clients but still serves other
/// commands. Once the quorum is back, it applies the writes of every connection.
#[test]
fn large_pipeline_is_throttled_not_rejected() {
    let cluster = Cluster::start(&["--request-timeout", "60m"]);
    let (node, value) = (&cluster.nodes[0], "v".repeat(60_000));
    let (mut observer, mut writers) = (node.client(), [node.client(), node.client()]);
    cluster.nodes[1..].iter().for_each(Node::pause);
    thread::scope(|scope| {
        for writer in &mut writers {
            scope.spawn(|| run_pipeline(writer, &["SET", "embedding", &value], 300, &Reply::Ok));
        }
        wait_for("both writers are parked with a complete command", || {
            let list = query(&mut observer, "CLIENT LIST");
            let unread =
                list.split(' ').filter_map(|field| field.strip_prefix("qbuf=")?.parse().ok());
            (unread.filter(|bytes: &usize| *bytes > value.len()).count() == 2).then_some(())
        });
        let read: usize = node
            .info("total_net_input_bytes")
            .and_then(|it| it.parse().ok())
            .expect("INFO has the field");
        cluster.nodes[1..].iter().for_each(|node| node.signal("CONT"));
        assert!(read < 5 << 20, "the node read {read} bytes");
    });
}

/// Requests that are queued for much longer than `request-timeout` are still applied, as long as
/// the log keeps advancing.
#[test]
fn a_long_queue_does_not_time_out() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--request-timeout", "500ms", "--appendfsync", "no"]);
    let mut client = node.client();
    let (script, padding) =
        ("local n = 0 for i = 1, 3000000 do n = n + 1 end return 1", "p".repeat(100_000));
    run_pipeline(&mut client, &["EVAL", script, "0", &padding], 30, &Reply::Int(1));
}

/// A client that sends its whole pipeline before reading any reply does not deadlock.
#[test]
fn a_pipeline_may_be_sent_before_any_reply_is_read() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let text = "e".repeat(20_000);
    run_pipeline(&mut node.client(), &["ECHO", &text], 2500, &Reply::bulk(text.as_bytes()));
}

/// Many clients write large values concurrently, to a single node and to a follower. The writes are
/// queued.
#[test]
#[ignore = "writes 1.5 GB"]
fn long_burst_of_large_writes_is_not_rejected() {
    let value = "v".repeat(2_500_000);
    let burst = |node: &Node| {
        thread::scope(|scope| {
            for number in 0..50 {
                let (mut client, value) = (node.client(), value.as_str());
                let key = format!("large:{number}");
                scope
                    .spawn(move || run_pipeline(&mut client, &["SET", &key, value], 3, &Reply::Ok));
            }
        });
    };
    let dir = TempDir::new();
    burst(&Node::start(dir.path(), &[]));
    let cluster = Cluster::start(&[]);
    burst(&cluster.nodes[(cluster.leader() + 1) % 3]);
}

#[test]
#[ignore = "needs 4 GB of memory"]
fn long_a_value_of_400_mb_is_replicated_with_the_default_settings() {
    let cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[(cluster.leader() + 1) % 3].client();
    assert_eq!(
        client.call(&["SET", "huge", &"v".repeat(400_000_000)]).expect("receive reply"),
        Reply::Ok
    );
    for node in &cluster.nodes {
        assert_eq!(query(&mut node.client(), "STRLEN huge"), "400000000");
    }
}
