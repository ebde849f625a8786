//! Replicated settings and keyspace notifications, which every node publishes to its own
//! subscribers.

use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for};
use crate::three_nodes::Cluster;

const GET: &str = "CONFIG GET notify-keyspace-events";

/// Returns the value of `notify-keyspace-events`.
fn notify_flags(client: &mut Client) -> String {
    let reply = query(client, GET);
    let value = reply.strip_prefix("[notify-keyspace-events ").and_then(|it| it.strip_suffix(']'));
    value.expect("the reply contains the setting").to_owned()
}

/// Spring Session enables these notifications at startup and then waits for them. A pipelined
/// CONFIG GET sees the preceding CONFIG SET.
#[test]
fn expired_sessions_trigger_notifications() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    assert_eq!(notify_flags(&mut client), "");
    client
        .send_raw(format!("CONFIG SET notify-keyspace-events Egx\r\n{GET}\r\n").as_bytes())
        .expect("the request is sent");
    assert_eq!(next_reply(&mut client), "OK");
    assert_eq!(next_reply(&mut client), "[notify-keyspace-events gxE]");
    let pattern = "__keyevent@0__:expired";
    assert_eq!(
        query(&mut subscriber, &format!("PSUBSCRIBE {pattern}")),
        format!("[psubscribe {pattern} 1]")
    );
    assert_eq!(query(&mut client, "SET spring:session:1 x PX 30"), "OK");
    assert_eq!(
        next_reply(&mut subscriber),
        format!("[pmessage {pattern} {pattern} spring:session:1]")
    );
}

/// With `keymiss` events enabled, a linearizable read triggers a notification, even in the pipeline
/// that enabled them. A stale read does not.
#[test]
fn key_misses_trigger_notifications() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut subscriber) = (node.client(), node.client());
    let channel = "__keyevent@0__:keymiss";
    query(&mut subscriber, &format!("SUBSCRIBE {channel}"));
    client
        .send_raw(b"GET a\r\nCONFIG SET notify-keyspace-events Em\r\nGET b\r\nSET b 1\r\nGET b\r\n")
        .expect("the request is sent");
    let replies: Vec<String> = (0..5).map(|_| next_reply(&mut client)).collect();
    assert_eq!(replies, ["Nil", "OK", "Nil", "OK", "1"]);
    query(&mut client, "CLIENT CONSISTENCY stale");
    assert_eq!(query(&mut client, "GET c"), "Nil");
    query(&mut client, "CLIENT CONSISTENCY linearizable");
    assert_eq!(query(&mut client, "GET d"), "Nil");
    for key in ["b", "d"] {
        assert_eq!(next_reply(&mut subscriber), format!("[message {channel} {key}]"));
    }
}

/// A CONFIG SET that mixes local and replicated settings applies completely or not at all, even in
/// a transaction.
#[test]
fn mixed_config_set_is_atomic() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--maxclients", "100"]);
    let mut client = node.client();
    let maxclients = |client: &mut Client| query(client, "CONFIG GET maxclients");
    let error = query(&mut client, "CONFIG SET notify-keyspace-events KEA maxclients none");
    assert!(error.contains("'maxclients'"), "{error}");
    let error = query(&mut client, "CONFIG SET maxclients 500 notify-keyspace-events KEq");
    assert!(error.contains("Invalid event class character"), "{error}");
    assert_eq!(
        (notify_flags(&mut client).as_str(), maxclients(&mut client).as_str()),
        ("", "[maxclients 100]")
    );
    assert_eq!(query(&mut client, "CONFIG SET maxclients 500 notify-keyspace-events KEA"), "OK");
    assert_eq!(
        (notify_flags(&mut client).as_str(), maxclients(&mut client).as_str()),
        ("AKE", "[maxclients 500]")
    );

    let lines = [
        "MULTI",
        "SET k 1",
        "CONFIG SET notify-keyspace-events Kg maxclients 600",
        "CONFIG SET maxclients 0 notify-keyspace-events A",
        GET,
    ];
    for line in lines {
        query(&mut client, line);
    }
    let reply = query(&mut client, "EXEC");
    assert!(reply.starts_with("[OK OK -ERR CONFIG SET failed"), "{reply}");
    assert!(reply.ends_with("[notify-keyspace-events gK]]"), "{reply}");
    assert_eq!(maxclients(&mut client), "[maxclients 600]");

    assert_eq!(query(&mut client, "WATCH k"), "OK");
    assert_eq!(query(&mut node.client(), "SET k 2"), "OK");
    for line in ["MULTI", "CONFIG SET notify-keyspace-events KEA maxclients 700", "EXEC"] {
        query(&mut client, line);
    }
    assert_eq!(
        (notify_flags(&mut client).as_str(), maxclients(&mut client).as_str()),
        ("gK", "[maxclients 600]")
    );
}

/// A setting changed on one node applies to all nodes and survives restarts. Every node publishes
/// all events in the same order, including expirations while there are no writes.
#[test]
fn all_nodes_publish_the_same_events() {
    let mut cluster = Cluster::start(&[]);
    assert_eq!(
        query(
            &mut cluster.nodes[0].client(),
            "CONFIG SET notify-keyspace-events KEA script-instructions-max 100000"
        ),
        "OK"
    );
    let assert_settings = |node: &Node| {
        let (mut client, script) = (node.client(), "CONFIG GET script-instructions-max");
        wait_for("the node has applied the settings", || {
            (notify_flags(&mut client) == "AKE").then_some(())
        });
        assert_eq!(query(&mut client, script), "[script-instructions-max 100000]");
    };
    cluster.nodes.iter().for_each(assert_settings);
    for restarted in [false, true] {
        if restarted {
            query(&mut cluster.nodes[1].client(), "BGSAVE");
            let saved = || (cluster.nodes[1].info("snapshot_index")? != "0").then_some(());
            wait_for("one node has a snapshot to restart from", saved);
            cluster.nodes.iter_mut().for_each(Node::kill);
            cluster.nodes.iter_mut().for_each(Node::restart);
            cluster.nodes.iter().for_each(assert_settings);
        }
        let mut subscribers: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
        for subscriber in &mut subscribers {
            assert_eq!(query(subscriber, "PSUBSCRIBE __key*"), "[psubscribe __key* 1]");
        }
        let mut writer = cluster.nodes[2].client();
        assert_eq!(query(&mut writer, "SET lock token PX 50"), "OK");
        let expected = ["set", "expire", "expired"].into_iter().flat_map(|event| {
            [format!("__keyspace@0__:lock {event}"), format!("__keyevent@0__:{event} lock")]
        });
        for message in expected {
            for subscriber in &mut subscribers {
                assert_eq!(next_reply(subscriber), format!("[pmessage __key* {message}]"));
            }
        }
        let script = "while(true)do(redis.call)('set','k','v')end";
        let error = query(&mut writer, &format!("EVAL {script} 0"));
        assert!(error.contains("script-instructions-max"), "{error}");
        assert_eq!(
            query(&mut cluster.nodes[2].client(), "DEL k"),
            "0",
            "the script was rolled back"
        );
    }
    cluster.assert_equal();
}
