//! Client-side caching: which connections receive invalidations and when, for all kinds of changes
//! on any node.

use std::io;

use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for};
use crate::three_nodes::Cluster;

/// Sends lines in one write.
fn send(client: &mut Client, lines: &[&str]) {
    let lines: Vec<String> = lines.iter().map(|line| format!("{line}\r\n")).collect();
    client.send_raw(lines.concat().as_bytes()).expect("the request is sent");
}

/// Returns a RESP3 client. If `options` is given, enables tracking with those options.
fn tracker(node: &Node, options: Option<&str>) -> Client {
    let mut client = node.client();
    assert!(query(&mut client, "HELLO 3").starts_with("Map"));
    if let Some(how) = options {
        assert_eq!(query(&mut client, format!("CLIENT TRACKING ON {how}").trim_end()), "OK");
    }
    client
}

/// Formats the invalidation message for `keys`.
fn invalidation(keys: &str) -> String {
    format!(">[invalidate [{keys}]]")
}

/// Checks that the client has no unread invalidation. All relevant writes must already be applied
/// on the client's node.
fn assert_quiet(client: &mut Client) {
    assert_eq!(query(client, "PING"), "PONG");
}

/// A key is invalidated once per read, regardless of which client changes it. An invalidation
/// caused by a client's own command or transaction follows the reply.
#[test]
fn readers_are_invalidated_once() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (tracker(&node, Some("")), node.client());
    assert_eq!(query(&mut reader, "MGET b a none"), "[Nil Nil Nil]");
    assert_eq!(query(&mut writer, "MSET b 1 other 1 a 1"), "OK");
    assert_eq!(
        [next_reply(&mut reader), next_reply(&mut reader)],
        [invalidation("b"), invalidation("a")]
    );
    assert_eq!(query(&mut writer, "SET a 2"), "OK");
    assert_quiet(&mut reader); // the key was not read again
    for line in ["GETEX a", "SORT a"] {
        query(&mut reader, line); // Redis treats these as writes, even if they change nothing
        assert_eq!(query(&mut writer, "SET a 2"), "OK");
        assert_quiet(&mut reader);
    }
    send(&mut reader, &["GET a", "SET a 3", "GET a", "PING"]);
    for expected in ["2", "OK", &invalidation("a"), "3", "PONG"] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    send(&mut reader, &["MULTI", "GET b", "SET b 2", "SET a 4", "GET a", "EXEC", "PING"]);
    for expected in [
        "OK",
        "QUEUED",
        "QUEUED",
        "QUEUED",
        "QUEUED",
        "[1 OK OK 4]",
        &invalidation("b"),
        &invalidation("a"),
        "PONG",
    ] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    assert_eq!(query(&mut writer, "MSET a 5 b 5"), "OK");
    assert_eq!(
        next_reply(&mut reader),
        invalidation("a"),
        "the key read at the end of the transaction is still tracked"
    );
    send(&mut reader, &["MULTI", "GET b", "SET b 6", "CLIENT SETNAME me", "EXEC", "PING"]);
    for expected in ["OK", "QUEUED", "QUEUED", "QUEUED", "[5 OK OK]", &invalidation("b"), "PONG"] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    assert_eq!(query(&mut reader, "CLIENT TRACKING OFF"), "OK");
    assert_eq!(query(&mut reader, "GET a"), "5");
    assert_eq!(query(&mut writer, "SET a 6"), "OK");
    assert_quiet(&mut reader);
}

/// CLIENT CACHING applies to one command, even a rejected one. A read of a missing key is tracked
/// too.
#[test]
fn missing_keys_are_tracked() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (tracker(&node, Some("OPTOUT")), node.client());
    for rejected in ["NOSUCH", "GET"] {
        assert_eq!(query(&mut reader, "CLIENT CACHING NO"), "OK");
        assert!(query(&mut reader, rejected).starts_with("-ERR"));
        query(&mut reader, "GET k");
        assert_eq!(query(&mut writer, "SET k 1"), "OK");
        assert_eq!(next_reply(&mut reader), invalidation("k"), "{rejected}");
    }
    assert_eq!(query(&mut reader, "XREAD BLOCK 1 STREAMS s 0"), "Nil");
    assert_eq!(query(&mut writer, "XADD s 1-1 f v"), "1-1");
    assert_eq!(next_reply(&mut reader), invalidation("s"));
}

/// The keys that a script actually reads are tracked, and the keys that it writes are invalidated.
#[test]
fn scripts_track_and_invalidate_keys() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (tracker(&node, Some("")), node.client());
    assert_eq!(query(&mut reader, "EVAL return(redis.call('get',ARGV[1])) 1 named read"), "Nil");
    assert_eq!(query(&mut writer, "MSET named 1 read 1"), "OK");
    assert_eq!(next_reply(&mut reader), invalidation("read"));
    assert_eq!(query(&mut reader, "EVAL_RO return(redis.call('get',ARGV[1])) 0 read"), "1");
    assert_eq!(query(&mut writer, "EVAL return(redis.call('incr',KEYS[1])) 1 read"), "2");
    assert_eq!(next_reply(&mut reader), invalidation("read"));
    let both = "EVAL local\tx=redis.call('get','read')redis.call('set','read','9')return(x) 0";
    assert_eq!(query(&mut reader, both), "2");
    assert_eq!(
        next_reply(&mut reader),
        invalidation("read"),
        "the script changed a key that it had read"
    );
    assert_eq!(query(&mut reader, "GET read"), "9");
    let stopped = "EVAL redis.call('set','read','10')while(true)do\tend 0";
    assert!(query(&mut writer, stopped).starts_with("-ERR"));
    assert_quiet(&mut reader); // the script was rolled back
    assert_eq!(query(&mut reader, "GET read"), "9");
}

/// Commands, expiry and eviction all invalidate a key. FLUSHDB and SWAPDB invalidate all keys.
#[test]
fn every_kind_of_change_invalidates() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut writer = node.client();
    for (before, change, expected) in [
        ("SET k 1", "DEL k", vec![invalidation("k")]),
        ("SET k 1", "EXPIRE k 100", vec![invalidation("k")]),
        ("SET k 1 EX 100", "PERSIST k", vec![invalidation("k")]),
        ("SET k 1", "APPEND k 2", vec![invalidation("k")]),
        ("RPUSH k 1", "LPOP k", vec![invalidation("k")]),
        ("HSET k f 1", "HDEL k f", vec![invalidation("k")]),
        ("SET k 1", "RENAME k l", vec![invalidation("k"), invalidation("l")]),
        ("SET l 1", "COPY l k", vec![invalidation("k")]),
        ("SET k 1", "MOVE k 1", vec![invalidation("k")]),
        ("SET k 1", "PEXPIRE k 1", vec![invalidation("k")]),
        ("SET k 1", "FLUSHDB", vec![">[invalidate Nil]".into()]),
        ("SET k 1", "SWAPDB 0 1", vec![">[invalidate Nil]".into()]),
    ] {
        let mut reader = tracker(&node, Some(""));
        assert!(!query(&mut writer, "DEL k l").starts_with('-'));
        assert!(!query(&mut writer, before).starts_with('-'));
        query(&mut reader, "EXISTS k l");
        assert!(!query(&mut writer, change).starts_with('-'), "{change}");
        for expected_output in expected {
            assert_eq!(next_reply(&mut reader), expected_output, "{change}");
        }
        assert_quiet(&mut reader);
    }
    let mut reader = tracker(&node, Some(""));
    assert_eq!(query(&mut writer, "SET ends 1 PX 300"), "OK");
    assert_eq!(query(&mut reader, "EXISTS ends"), "1");
    assert_eq!(next_reply(&mut reader), invalidation("ends"), "expiry invalidates the key");
    assert_eq!(query(&mut writer, "HSET h f 1 g 2"), "2");
    assert_eq!(query(&mut reader, "HGET h f"), "1");
    assert_eq!(query(&mut writer, "HPEXPIRE h 100 FIELDS 1 f"), "[1]");
    assert_eq!(next_reply(&mut reader), invalidation("h"));
    assert_eq!(query(&mut reader, "HEXISTS h g"), "1");
    assert_eq!(next_reply(&mut reader), invalidation("h"), "field expiry invalidates the key");
    query(&mut writer, &format!("SET victim {} EX 3600", "x".repeat(9000)));
    assert_eq!(query(&mut reader, "STRLEN victim"), "9000");
    assert_eq!(
        query(&mut writer, "CONFIG SET maxmemory 100kb maxmemory-policy allkeys-random"),
        "OK"
    );
    wait_for("the key is evicted", || {
        query(
            &mut writer,
            &format!(
                "SET filler:{} {} EX 3600",
                query(&mut node.client(), "CLIENT ID"),
                "x".repeat(9000)
            ),
        );
        (query(&mut writer, "EXISTS victim") == "0").then_some(())
    });
    assert_eq!(next_reply(&mut reader), invalidation("victim"));
}

/// CLIENT CACHING applies to one command or one transaction.
#[test]
fn optin_optout_and_noloop_select_keys() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut writer) = (tracker(&node, Some("OPTIN")), node.client());
    query(&mut writer, "MSET a 1 b 1 c 1");
    send(&mut reader, &["GET a", "CLIENT CACHING YES", "GET b", "GET c"]);
    for expected in ["1", "OK", "1", "1"] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    query(&mut writer, "MSET a 2 b 2 c 2");
    assert_eq!(next_reply(&mut reader), invalidation("b"));
    // Reads that follow a write go through the log. CLIENT CACHING applies to them too.
    send(&mut reader, &["SET x 1", "GET a", "CLIENT CACHING YES", "GET b", "GET c", "SET x 2"]);
    for expected in ["OK", "2", "OK", "2", "2", "OK"] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    query(&mut writer, "MSET a 3 b 3 c 3");
    assert_eq!(next_reply(&mut reader), invalidation("b"));
    for begin in [["CLIENT CACHING YES", "MULTI"], ["MULTI", "CLIENT CACHING YES"]] {
        send(&mut reader, &begin);
        send(&mut reader, &["GET a", "EXEC", "GET c"]);
        (0..5).for_each(|_| drop(next_reply(&mut reader)));
        query(&mut writer, "MSET a 4 c 4");
        assert_eq!(next_reply(&mut reader), invalidation("a"));
        assert_quiet(&mut reader);
    }
    let mut plain = node.client();
    send(
        &mut plain,
        &[
            "CLIENT TRACKING ON OPTIN",
            "CLIENT CACHING YES",
            "CLIENT TRACKINGINFO",
            "PING",
            "CLIENT TRACKINGINFO",
        ],
    );
    let info = |flags: &str| format!("[flags [{flags}] redirect 0 prefixes []]");
    for expected in ["OK", "OK", &info("on optin caching-yes"), "PONG", &info("on optin")] {
        assert_eq!(next_reply(&mut plain), expected);
    }
    assert_eq!(query(&mut reader, "CLIENT TRACKING OFF"), "OK");
    assert_eq!(query(&mut reader, "CLIENT TRACKING ON OPTOUT NOLOOP"), "OK");
    send(&mut reader, &["CLIENT CACHING NO", "GET a", "GET b", "GET c", "SET c 5"]);
    for expected in ["OK", "4", "3", "4", "OK"] {
        assert_eq!(next_reply(&mut reader), expected);
    }
    query(&mut writer, "MSET a 5 b 5 c 6");
    assert_eq!(
        next_reply(&mut reader),
        invalidation("b"),
        "NOLOOP suppresses the client's own change"
    );
    assert_quiet(&mut reader);
}

/// BCAST reports every change to a key with a matching prefix, grouped by prefix, whether or not
/// the client has read the key.
#[test]
fn bcast_invalidates_all_keys_with_a_prefix() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut by_prefix = tracker(&node, Some("BCAST PREFIX b: PREFIX a:"));
    let mut all = tracker(&node, Some("BCAST NOLOOP"));
    let mut writer = node.client();
    send(&mut writer, &["MULTI", "INCR b:2", "INCR a:2", "INCR b:1", "INCR c:1", "EXEC"]);
    (0..6).for_each(|_| drop(next_reply(&mut writer)));
    assert_eq!(
        [next_reply(&mut by_prefix), next_reply(&mut by_prefix)],
        [invalidation("a:2"), invalidation("b:1 b:2")]
    );
    assert_eq!(next_reply(&mut all), invalidation("a:2 b:1 b:2 c:1"));
    assert_eq!(query(&mut all, "SET a:1 1"), "OK");
    assert_quiet(&mut all);
    assert_eq!(next_reply(&mut by_prefix), invalidation("a:1"));
    assert_eq!(query(&mut by_prefix, "SET b:1 1"), "OK");
    assert_eq!(
        next_reply(&mut by_prefix),
        invalidation("b:1"),
        "the invalidation follows the reply"
    );
    assert_eq!(query(&mut writer, "FLUSHALL"), "OK");
    assert_eq!(next_reply(&mut by_prefix), ">[invalidate Nil]");
    assert_eq!(node.info("tracking_total_prefixes").as_deref(), Some("3"));
    let list = query(&mut writer, "CLIENT LIST");
    assert_eq!(list.matches(" flags=tB ").count(), 2, "{list}");
    drop(by_prefix);
    wait_for("the client's prefixes are removed", || {
        (node.info("tracking_total_prefixes")? == "1").then_some(())
    });
}

/// With REDIRECT, invalidations for a RESP2 client go to another, subscribed connection. The client
/// is notified if that connection has closed.
#[test]
fn messages_are_redirected() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut subscriber, mut writer) = (node.client(), node.client(), node.client());
    let id = query(&mut subscriber, "CLIENT ID");
    assert_eq!(
        query(&mut subscriber, "SUBSCRIBE __redis__:invalidate"),
        "[subscribe __redis__:invalidate 1]"
    );
    assert_eq!(query(&mut reader, &format!("CLIENT TRACKING ON REDIRECT {id}")), "OK");
    assert_eq!(query(&mut reader, "CLIENT GETREDIR"), id);
    for (change, expected) in [("SET k 1", "[k]"), ("FLUSHALL", "Nil")] {
        query(&mut reader, "GET k");
        query(&mut writer, change);
        assert_eq!(
            next_reply(&mut subscriber),
            format!("[message __redis__:invalidate {expected}]")
        );
    }
    assert_eq!(query(&mut subscriber, "UNSUBSCRIBE"), "[unsubscribe __redis__:invalidate 0]");
    query(&mut reader, "GET k");
    query(&mut writer, "SET k 2");
    assert_quiet(&mut subscriber); // a RESP2 client would mistake the message for a reply
    assert_eq!(query(&mut subscriber, "QUIT"), "OK");
    wait_for("the subscriber is disconnected", || {
        (query(&mut writer, "CLIENT LIST").lines().count() == 2).then_some(())
    });
    assert!(query(&mut reader, "HELLO 3").starts_with("Map"));
    query(&mut reader, "GET k");
    query(&mut writer, "SET k 3");
    assert_eq!(next_reply(&mut reader), format!(">[tracking-redir-broken {id}]"));
    let info = query(&mut writer, "CLIENT LIST");
    assert!(info.contains(" flags=tR ") && info.contains(&format!(" redir={id} ")), "{info}");
    assert_eq!(query(&mut reader, "RESET"), "RESET");
    assert_eq!(query(&mut reader, "CLIENT GETREDIR"), "-1");
}

/// Keys that are evicted from the tracking table are invalidated as if they had changed.
#[test]
fn tracking_table_is_bounded() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut reader, mut other) = (tracker(&node, Some("")), tracker(&node, Some("")));
    let mut admin = node.client();
    let keys: Vec<String> = (0..3000).map(|number| format!("k{number}")).collect();
    query(&mut reader, &format!("MGET {}", keys.join(" ")));
    query(&mut other, "GET k7");
    let sizes = || {
        ["clients", "total_keys", "total_items"]
            .map(|name| node.info(&format!("tracking_{name}")).unwrap_or_default())
    };
    assert_eq!(sizes(), ["2", "3000", "3001"]);
    drop(other);
    wait_for("the other client is disconnected", || (sizes()[0] == "1").then_some(()));
    assert_eq!(query(&mut admin, "CONFIG SET tracking-table-max-keys 10"), "OK");
    let mut messages: Vec<String> = (0..2990).map(|_| next_reply(&mut reader)).collect();
    assert_eq!(sizes(), ["1", "10", "10"]);
    messages.sort();
    messages.dedup();
    assert_eq!(messages.len(), 2990, "each key is invalidated once");
    assert_quiet(&mut reader);
    assert_eq!(query(&mut reader, "CLIENT TRACKING OFF"), "OK");
    wait_for("the tracking table is empty", || (sizes() == ["0", "0", "0"]).then_some(()));
}

/// A client that does not read its invalidations is disconnected at the pub/sub output limit.
/// Ordinary replies may exceed that limit.
#[test]
fn slow_tracking_client_is_disconnected() {
    let dir = TempDir::new();
    let limit = ["--client-output-buffer-limit", "pubsub", "4mb", "0", "0"];
    let node = Node::start(dir.path(), &limit);
    let (mut slow, mut reader, mut writer) =
        (tracker(&node, Some("BCAST")), tracker(&node, Some("")), node.client());
    assert_eq!(query(&mut writer, &format!("SET large {}", "x".repeat(64 << 20))), "OK");
    query(&mut reader, "GET small");
    send(&mut reader, &["GET large"]);
    assert_eq!(query(&mut writer, "SET small 1"), "OK");
    assert_eq!(next_reply(&mut slow), invalidation("large"));
    let name = "x".repeat(64 << 10);
    wait_for("the slow client is disconnected", || {
        (0..50).for_each(|_| drop(query(&mut writer, &format!("SET {name} 1"))));
        (query(&mut writer, "CLIENT LIST").lines().count() == 2).then_some(())
    });
    let mut lengths = [next_reply(&mut reader).len(), next_reply(&mut reader).len()];
    lengths.sort_unstable();
    assert_eq!(lengths, [invalidation("small").len(), 64 << 20]);
}

/// A write on any node invalidates readers on all nodes. REDIRECT only accepts a connection to the
/// same node.
#[test]
fn writes_on_other_nodes_invalidate() {
    let cluster = Cluster::start(&[]);
    let mut readers: Vec<Client> =
        cluster.nodes.iter().map(|node| tracker(node, Some(""))).collect();
    for writer in &cluster.nodes {
        let mut writer = writer.client();
        for reader in &mut readers {
            query(reader, "GET k");
        }
        query(&mut writer, "INCR k");
        for reader in &mut readers {
            assert_eq!(next_reply(reader), invalidation("k"));
        }
    }
    let id = query(&mut readers[1], "CLIENT ID");
    let rejected = query(&mut readers[0], &format!("CLIENT TRACKING ON REDIRECT {id}"));
    assert!(rejected.contains("does not exist on this node"), "{rejected}");
    cluster.assert_equal();
}

/// A node that catches up from a snapshot cannot tell which keys changed, so it invalidates all of
/// them.
#[test]
fn installing_a_snapshot_invalidates_all_keys() {
    let cluster = Cluster::start(&["--snapshot-log-bytes", "65536", "--segment-bytes", "16384"]);
    let leader = cluster.leader();
    let (lagging, mut writer) = (&cluster.nodes[(leader + 1) % 3], cluster.nodes[leader].client());
    let mut reader = tracker(lagging, Some(""));
    assert_eq!(query(&mut reader, "GET k"), "Nil");
    lagging.pause();
    // This overflows the sockets and queues between the nodes, so the follower needs a snapshot.
    let large = "x".repeat(1 << 20);
    for _ in 0..64 {
        assert_eq!(query(&mut writer, &format!("SET large {large}")), "OK");
    }
    lagging.signal("CONT");
    assert_eq!(next_reply(&mut reader), ">[invalidate Nil]");
    cluster.assert_equal();
}

/// An isolated node cannot send invalidations, so its clients would keep stale values indefinitely.
/// It closes their connections instead.
#[test]
fn isolated_node_disconnects_tracking_clients() {
    let mut cluster = Cluster::start(&["--request-timeout", "500ms"]);
    let isolated = cluster.leader();
    let mut reader = tracker(&cluster.nodes[isolated], Some(""));
    assert_eq!(query(&mut reader, "GET k"), "Nil");
    (0..3).filter(|at| *at != isolated).for_each(|at| cluster.nodes[at].kill());
    let error = reader.receive().expect_err("the connection closes without a message");
    assert!(
        [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset].contains(&error.kind()),
        "{error}"
    );
}
