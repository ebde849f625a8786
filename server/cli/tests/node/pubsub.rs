//! Pub/sub: message delivery and ordering across nodes, and subscriber counts.

use std::io;
use std::thread;

use crate::harness::{Client, Node, TempDir, format_reply, free_port, next_reply, query, wait_for};
use crate::three_nodes::Cluster;

/// Sends lines in one write.
fn send(client: &mut Client, lines: &[&str]) {
    let lines: Vec<String> = lines.iter().map(|line| format!("{line}\r\n")).collect();
    client.send_raw(lines.concat().as_bytes()).expect("the request is sent");
}

/// Waits until the cluster reports `count` subscribers for `channel`.
fn wait_for_count(client: &mut Client, channel: &str, count: u32) {
    let line = format!("PUBSUB NUMSUB {channel}");
    let expected = format!("[{channel} {count}]");
    wait_for("the subscriber count matches", || (query(client, &line) == expected).then_some(()));
}

/// Plain messages keep their place among logged ones, and do not split a pipeline into several
/// entries.
#[test]
fn single_node_publishes_in_order_without_storing_messages() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut subscriber, mut publisher) = (node.client(), node.client());
    assert_eq!(query(&mut subscriber, "SUBSCRIBE c"), "[subscribe c 1]");
    assert_eq!(query(&mut subscriber, "SSUBSCRIBE c"), "[ssubscribe c 1]");
    let applied = || {
        node.info("raft_applied_index")
            .and_then(|it| it.parse::<u64>().ok())
            .expect("the index is a number")
    };
    let before = applied();
    let lines = [
        "PUBLISH c private-1",
        "MULTI",
        "PUBLISH c in-exec",
        "EXEC",
        "EXISTS k",
        "SPUBLISH c private-2",
        "EXISTS k",
    ];
    send(&mut publisher, &lines.repeat(50));
    for _ in 0..50 {
        assert_eq!(
            lines.map(|_| next_reply(&mut publisher)),
            ["1", "OK", "QUEUED", "[1]", "0", "1", "0"]
        );
        for expected in ["[message c private-1]", "[message c in-exec]", "[smessage c private-2]"] {
            assert_eq!(next_reply(&mut subscriber), expected);
        }
    }
    assert!(applied() - before < 25, "the transactions share log entries");
    assert!(query(&mut publisher, "INFO commandstats").contains("cmdstat_spublish:calls=50,"));
    let lines = [
        "FEED SET f MAXLEN 9 CHANNELS news",
        "PUBLISH news in-feed",
        "PUBLISH d private-3",
        "XLEN f",
    ];
    send(&mut publisher, &lines);
    assert_eq!(lines.map(|_| next_reply(&mut publisher)), ["OK", "0", "0", "1"]);
    let files = std::fs::read_dir(dir.path()).expect("list directory").flatten();
    let files: Vec<_> = files.filter_map(|file| std::fs::read(file.path()).ok()).collect();
    let is_stored = |text: &str| files.iter().any(|it| String::from_utf8_lossy(it).contains(text));
    assert_eq!(["in-exec", "in-feed", "private-"].map(is_stored), [true, true, false]);
}

/// The messages wait behind more replies than the sockets can hold.
#[test]
fn waiting_publish_fails_after_its_permission_is_revoked() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut admin, mut publisher) = (node.client(), node.client());
    assert_eq!(query(&mut admin, "ACL SETUSER u on >p +@all ~* &a &b"), "OK");
    assert_eq!(query(&mut admin, "SETRANGE large 999999 x"), "1000000");
    assert_eq!(query(&mut publisher, "AUTH u p"), "OK");
    let lines = [&["SET sent 1"][..], &["GET large"; 64], &["PUBLISH a m", "PUBLISH b m"]].concat();
    send(&mut publisher, &lines);
    wait_for("the pipeline runs", || (query(&mut admin, "EXISTS sent") == "1").then_some(()));
    assert_eq!(query(&mut admin, "ACL SETUSER u resetchannels &a"), "OK");
    (0..65).for_each(|_| drop(publisher.receive()));
    assert_eq!(next_reply(&mut publisher), "0");
    assert!(next_reply(&mut publisher).starts_with("-NOPERM"));
}

/// A RESP2 subscriber receives arrays and may run only a few commands. A RESP3 subscriber receives
/// pushes and may run any command.
#[test]
fn subscriptions_work_in_resp2_and_resp3() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut resp2, mut resp3, mut publisher) = (node.client(), node.client(), node.client());
    assert!(query(&mut resp3, "HELLO 3").starts_with("Map"));
    send(
        &mut resp2,
        &["SUBSCRIBE a b", "GET k", "PING", "PING x", "PSUBSCRIBE c*", "UNSUBSCRIBE b"],
    );
    assert_eq!(next_reply(&mut resp2), "[subscribe a 1]");
    assert_eq!(next_reply(&mut resp2), "[subscribe b 2]");
    let error = next_reply(&mut resp2);
    assert!(error.starts_with("-ERR Can't execute 'get': only (P|S)SUBSCRIBE / "), "{error}");
    for expected in ["[pong ]", "[pong x]", "[psubscribe c* 3]", "[unsubscribe b 2]"] {
        assert_eq!(next_reply(&mut resp2), expected);
    }
    send(&mut resp3, &["SUBSCRIBE a", "SET k v", "GET k", "PUBLISH a 1", "PING"]);
    for expected in [">[subscribe a 1]", "OK", "v", "2", ">[message a 1]", "PONG"] {
        assert_eq!(
            next_reply(&mut resp3),
            expected,
            "a client's own message follows the reply to PUBLISH"
        );
    }
    assert_eq!(next_reply(&mut resp2), "[message a 1]");
    assert_eq!(query(&mut publisher, "PUBLISH cc 2"), "1");
    assert_eq!(next_reply(&mut resp2), "[pmessage c* cc 2]");
    let list = query(&mut publisher, "CLIENT LIST TYPE pubsub");
    assert_eq!(list.lines().count(), 2, "{list}");
    assert!(list.contains(" flags=P db=0 sub=1 psub=1 ssub=0 "), "{list}");
    assert_eq!(node.info("pubsub_channels").as_deref(), Some("1"));
    assert_eq!(node.info("pubsub_patterns").as_deref(), Some("1"));
    send(&mut resp2, &["UNSUBSCRIBE", "PUNSUBSCRIBE", "GET k"]);
    for expected in ["[unsubscribe a 1]", "[punsubscribe c* 0]", "v"] {
        assert_eq!(next_reply(&mut resp2), expected);
    }
    send(&mut resp2, &["SUBSCRIBE a", "SSUBSCRIBE s", "MULTI", "RESET", "GET k", "UNSUBSCRIBE"]);
    assert_eq!(
        (next_reply(&mut resp2), next_reply(&mut resp2)),
        ("[subscribe a 1]".into(), "[ssubscribe s 1]".into())
    );
    assert!(next_reply(&mut resp2).starts_with("-ERR Can't execute 'multi'"));
    for expected in ["RESET", "v", "[unsubscribe Nil 0]"] {
        assert_eq!(next_reply(&mut resp2), expected);
    }
    assert_eq!(query(&mut publisher, "PUBSUB SHARDCHANNELS"), "[]");
    assert_eq!(query(&mut publisher, "PUBLISH a 3"), "1", "the RESP3 client is still subscribed");
}

/// A transaction subscribes and publishes only if it runs. Its messages follow the reply to EXEC,
/// even if it contains node-local commands.
#[test]
fn transactions_subscribe_and_publish() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut other) = (node.client(), node.client());
    let begin = ["MULTI", "SUBSCRIBE a", "PUBLISH a 1", "CLIENT SETNAME me", "EXEC", "PING"];
    send(&mut client, &begin);
    for expected in
        ["OK", "QUEUED", "QUEUED", "QUEUED", "[[subscribe a 1] 1 OK]", "[message a 1]", "[pong ]"]
    {
        assert_eq!(next_reply(&mut client), expected);
    }
    assert_eq!(query(&mut other, "WATCH k"), "OK");
    assert_eq!(query(&mut node.client(), "SET k v"), "OK");
    send(&mut other, &["MULTI", "SUBSCRIBE b", "PUBLISH a 2", "EXEC", "GET k"]);
    for expected in ["OK", "QUEUED", "QUEUED", "NilArray", "v"] {
        assert_eq!(next_reply(&mut other), expected);
    }
    assert_eq!(query(&mut other, "EVAL return(redis.call('publish','a','3')) 0"), "1");
    assert_eq!(next_reply(&mut client), "[message a 3]");
}

/// Every subscriber receives every message in the same order, regardless of which node it was
/// published on. PUBLISH counts the subscribers of the whole cluster.
#[test]
fn all_nodes_deliver_messages_in_the_same_order() {
    let cluster = Cluster::start(&[]);
    let mut subscribers: Vec<Client> = cluster.nodes.iter().map(Node::client).collect();
    for (at, subscriber) in subscribers.iter_mut().enumerate() {
        if at == 1 {
            query(subscriber, "HELLO 3");
        }
        assert!(query(subscriber, "SUBSCRIBE news").contains("subscribe news 1"));
    }
    let received = thread::scope(|scope| {
        for (at, node) in cluster.nodes.iter().enumerate() {
            scope.spawn(move || {
                let mut publisher = node.client();
                for number in 0..200 {
                    assert_eq!(query(&mut publisher, &format!("PUBLISH news {at}:{number}")), "3");
                }
            });
        }
        let each = subscribers.iter_mut().map(|subscriber| {
            let all: Vec<String> = (0..600)
                .map(|_| next_reply(subscriber).trim_start_matches('>').to_owned())
                .collect();
            all
        });
        each.collect::<Vec<_>>()
    });
    assert!(
        received[0] == received[1] && received[1] == received[2],
        "subscribers saw different orders"
    );
    for at in 0..3 {
        let from_publisher: Vec<&String> =
            received[0].iter().filter(|m| m.contains(&format!(" {at}:"))).collect();
        let expected: Vec<String> = (0..200).map(|n| format!("[message news {at}:{n}]")).collect();
        assert_eq!(
            from_publisher,
            expected.iter().collect::<Vec<_>>(),
            "each publisher's order is preserved"
        );
    }
    cluster.assert_equal();
}

/// Subscriptions are removed on all nodes when their connection closes, or when their node stops or
/// restarts.
#[test]
fn disconnected_subscribers_are_not_counted() {
    let mut cluster = Cluster::start(&[]);
    let mut observer = cluster.nodes[0].client();
    let subscribe = |node: &Node| {
        let mut client = node.client();
        query(&mut client, "SUBSCRIBE a");
        assert_eq!(query(&mut client, "PSUBSCRIBE p*"), "[psubscribe p* 2]");
        client
    };
    let (one, mut two, three) =
        (subscribe(&cluster.nodes[1]), subscribe(&cluster.nodes[2]), subscribe(&cluster.nodes[2]));
    wait_for_count(&mut observer, "a", 3);
    drop(one);
    wait_for_count(&mut observer, "a", 2);
    assert_eq!(query(&mut two, "QUIT"), "OK");
    wait_for_count(&mut observer, "a", 1);
    assert_eq!(query(&mut observer, "PUBLISH a x"), "1");
    // Snapshots include the counts. A node that restarts from a snapshot removes only the
    // subscriptions of its own former clients.
    let other = subscribe(&cluster.nodes[1]);
    for at in [1, 2] {
        let mut client = cluster.nodes[at].client();
        query(&mut client, "BGSAVE");
        let node = &cluster.nodes[at];
        wait_for("the node has a snapshot", || (node.info("snapshot_index")? != "0").then_some(()));
    }
    cluster.nodes[2].kill();
    wait_for_count(&mut observer, "a", 1);
    cluster.nodes[2].restart();
    drop(cluster.nodes[2].client());
    wait_for_count(&mut observer, "a", 1);
    assert_eq!(query(&mut cluster.nodes[2].client(), "PUBSUB NUMSUB a"), "[a 1]");
    cluster.nodes[1].signal("TERM");
    cluster.nodes[1].exit_code();
    wait_for_count(&mut observer, "a", 0);
    assert_eq!(query(&mut observer, "PUBSUB NUMPAT"), "0");
    drop((other, three));
    cluster.nodes[1].restart();
    drop(cluster.nodes[1].client());
    cluster.assert_equal();
}

/// Publishes until one of the two subscribers is disconnected. Returns the number of messages sent
/// in the last round.
fn publish_until_disconnect(publisher: &mut Client, payload: &str) -> usize {
    let line = format!("PUBLISH a {payload}");
    wait_for("the slow subscriber is disconnected", || {
        let mut sent = 0;
        while query(publisher, &line) == "2" {
            sent += 1;
            if sent == 200 {
                return None;
            }
        }
        Some(sent)
    })
}

/// A subscriber that does not read is disconnected at the hard limit, or after staying above the
/// soft limit for the configured time. Other subscribers receive every message.
#[test]
fn slow_subscribers_are_disconnected() {
    let dir = TempDir::new();
    let limit = ["--client-output-buffer-limit", "pubsub", "4mb", "0", "0"];
    let node = Node::start(dir.path(), &limit);
    let mut publisher = node.client();
    let settings = query(&mut publisher, "CONFIG GET client-output-buffer-limit");
    assert!(settings.contains("pubsub 4194304 0 0"), "{settings}");
    let payload = "x".repeat(64 << 10);
    for soft in [false, true] {
        if soft {
            let set = ["CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 4mb 1"];
            assert_eq!(format_reply(&publisher.call(&set).expect("the node is serving")), "OK");
        }
        let (mut slow, mut fast) = (node.client(), node.client());
        assert_eq!(query(&mut slow, "SUBSCRIBE a"), "[subscribe a 1]");
        assert_eq!(query(&mut fast, "SUBSCRIBE a"), "[subscribe a 1]");
        thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let mut count = 0_u64;
                while next_reply(&mut fast) != "[message a end]" {
                    count += 1;
                }
                count
            });
            publish_until_disconnect(&mut publisher, &payload);
            assert_eq!(query(&mut publisher, "PUBLISH a end"), "1");
            assert!(reader.join().expect("the fast subscriber receives every message") > 64);
        });
        let end = loop {
            if let Err(error) = slow.receive() {
                break error;
            }
        };
        let close_kinds = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];
        assert!(close_kinds.contains(&end.kind()), "{end}");
        wait_for_count(&mut publisher, "a", 0);
    }
}

#[test]
fn slow_clients_are_disconnected_if_a_limit_is_set() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut admin, mut slow) = (node.client(), node.client());
    // The value is larger than the socket buffers and the limit combined.
    assert_eq!(query(&mut admin, &format!("SET large {}", "x".repeat(64 << 20))), "OK");
    slow.send(&["GET", "large"]).expect("the request is sent");
    wait_for("the slow client's socket is full", || {
        query(&mut admin, "CLIENT LIST").contains(" events=rw ").then_some(())
    });
    let set = ["CONFIG", "SET", "client-output-buffer-limit", "normal 4mb 0 0"];
    assert_eq!(format_reply(&admin.call(&set).expect("the node is serving")), "OK");
    wait_for("the slow client is disconnected", || {
        (query(&mut admin, "CLIENT LIST").lines().count() == 1).then_some(())
    });
}

/// A node that catches up from a snapshot has skipped messages, so it closes the connections of its
/// subscribers.
#[test]
fn subscribers_of_a_node_that_skipped_messages_are_closed() {
    let cluster = Cluster::start(&["--snapshot-log-bytes", "65536", "--segment-bytes", "16384"]);
    let leader = cluster.leader();
    let (lagging, mut publisher) =
        (&cluster.nodes[(leader + 1) % 3], cluster.nodes[leader].client());
    let mut subscriber = lagging.client();
    assert_eq!(query(&mut subscriber, "SUBSCRIBE a"), "[subscribe a 1]");
    lagging.pause();
    // This overflows the sockets and queues between the nodes, so the follower needs a snapshot.
    let large = "x".repeat(1 << 20);
    for _ in 0..64 {
        // The subscriber counts only until the leader finds its node unreachable.
        assert!(matches!(&*query(&mut publisher, "PUBLISH a skipped"), "0" | "1"));
        assert_eq!(query(&mut publisher, &format!("SET large {large}")), "OK");
    }
    lagging.signal("CONT");
    let error = wait_for("the subscriber is disconnected", || subscriber.receive().err());
    assert!(
        error.kind() == io::ErrorKind::UnexpectedEof
            || error.kind() == io::ErrorKind::ConnectionReset
    );
    wait_for_count(&mut publisher, "a", 0);
    cluster.assert_equal();
}

/// Sentinel clients receive `+switch-master` with the master's name and the new leader's address.
#[test]
fn sentinel_port_announces_new_leader() {
    let mut cluster = Cluster::start(&[]);
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    for (node, port) in cluster.nodes.iter_mut().zip(&ports) {
        node.kill();
        node.restart_once_with(&["--sentinel-port", &port.to_string()]);
    }
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let mut subscriber = Client::connect(ports[follower]).expect("the node is serving");
    assert_eq!(query(&mut subscriber, "SUBSCRIBE +switch-master"), "[subscribe +switch-master 1]");
    assert_eq!(query(&mut subscriber, "PSUBSCRIBE +switch*"), "[psubscribe +switch* 2]");
    assert_eq!(query(&mut subscriber, "PING"), "[pong ]");
    assert!(query(&mut subscriber, "SSUBSCRIBE x").starts_with("-ERR this port only serves"));
    assert!(query(&mut subscriber, "GET x").starts_with("-ERR Can't execute 'get'"));
    let mut client = cluster.nodes[follower].client();
    assert_eq!(
        query(&mut client, "PUBSUB CHANNELS"),
        "[]",
        "Sentinel subscriptions are not replicated"
    );
    assert_eq!(query(&mut client, "PUBLISH +switch-master x"), "0");
    cluster.nodes[leader].kill();
    let message = next_reply(&mut subscriber);
    let old = cluster.nodes[leader].port;
    let start = format!("[message +switch-master mymaster 127.0.0.1 {old} 127.0.0.1 ");
    let new = message.strip_prefix(&start).unwrap_or_else(|| panic!("{message}"));
    assert!(cluster.nodes.iter().any(|node| new == format!("{}]", node.port)), "{message}");
    assert!(next_reply(&mut subscriber).starts_with("[pmessage +switch* +switch-master mymaster "));
    cluster.nodes[leader].restart();
}

/// The other nodes are paused, so the leader reads all commands before it applies any. A client
/// does not get a message that it has published itself before subscribing.
#[test]
fn message_that_overtakes_a_subscription_follows_the_confirmation() {
    let cluster = Cluster::start(&[]);
    let leader = &cluster.nodes[cluster.leader()];
    let [mut publisher, mut subscriber, mut observer] = [(); 3].map(|()| leader.client());
    let followers = || cluster.nodes.iter().filter(|node| node.port != leader.port);
    let mut wait_until_read = |command: &str| {
        wait_for(command, || query(&mut observer, "CLIENT LIST").contains(command).then_some(()));
    };
    followers().for_each(Node::pause);
    send(&mut publisher, &["PUBLISH a 1", "PUBLISH b 2", "PUBLISH other 3", "SPUBLISH b 4"]);
    wait_until_read("cmd=spublish");
    send(&mut subscriber, &["PUBLISH a own", "SUBSCRIBE a", "PSUBSCRIBE b*", "SSUBSCRIBE b"]);
    wait_until_read("cmd=ssubscribe");
    followers().for_each(|node| node.signal("CONT"));
    send(&mut subscriber, &["PING"]);
    for expected in [
        "0",
        "[subscribe a 1]",
        "[message a 1]",
        "[psubscribe b* 2]",
        "[pmessage b* b 2]",
        "[ssubscribe b 1]",
        "[smessage b 4]",
        "[pong ]",
    ] {
        assert_eq!(next_reply(&mut subscriber), expected);
    }
}
