//! Blocking commands: the order in which waiters are served across nodes, and the ways in which a
//! wait is cancelled.

use crate::harness::{Client, Node, TempDir, format_reply, next_reply, query, wait_for};
use crate::three_nodes::Cluster;

/// Sends a blocking command on a new connection, and waits until the node has `count` blocked
/// clients.
pub(crate) fn blocked_client(node: &Node, line: &str, count: usize) -> Client {
    let mut client = node.client();
    let argv: Vec<&str> = line.split(' ').collect();
    client.send(&argv).expect("send request");
    wait_for_blocked(node, count);
    client
}

fn wait_for_blocked(node: &Node, count: usize) {
    let count = count.to_string();
    wait_for("the expected number of clients is blocked", || {
        (node.info("blocked_clients").as_deref() == Some(&count)).then_some(())
    });
}

/// Waiters are served in arrival order, on any node. An element moved by `BLMOVE` serves the next
/// waiter.
#[test]
fn waiters_are_served_in_order_across_nodes() {
    let cluster = Cluster::start(&[]);
    let [one, two, three] = [0, 1, 2].map(|index| &cluster.nodes[index]);
    let mut first = blocked_client(one, "BLPOP other q 0", 1);
    let mut second = blocked_client(two, "BLMOVE q next LEFT LEFT 0", 1);
    let mut last = blocked_client(three, "BRPOP next 0", 1);
    let mut pusher = two.client();
    assert_eq!(query(&mut pusher, "RPUSH q a b c"), "3");
    assert_eq!(next_reply(&mut first), "[q a]");
    assert_eq!(next_reply(&mut second), "b");
    assert_eq!(next_reply(&mut last), "[next b]");
    assert_eq!(query(&mut pusher, "LRANGE q 0 -1"), "[c]");
    cluster.assert_equal();
}

#[test]
fn client_id_from_another_node_matches_no_client() {
    let cluster = Cluster::start(&[]);
    let mut waiting = Vec::new();
    for node in &cluster.nodes {
        let mut client = node.client();
        let id = query(&mut client, "CLIENT ID");
        client.send(&["BLPOP", "q", "0"]).expect("send request");
        wait_for_blocked(node, 1);
        waiting.push((id, client));
    }
    for (index, (id, _)) in waiting.iter().enumerate() {
        let mut other = cluster.nodes[(index + 1) % 3].client();
        assert_eq!(query(&mut other, &format!("CLIENT UNBLOCK {id}")), "0");
        assert_eq!(query(&mut other, &format!("CLIENT KILL ID {id}")), "0");
    }
    cluster.nodes.iter().for_each(|node| wait_for_blocked(node, 1));
}

/// Log time reaches the deadline even though no client writes.
#[test]
fn waiter_times_out_on_idle_node() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "BLPOP q 0.1"), "NilArray");
    assert_eq!(query(&mut client, "BZPOPMIN q 0.1"), "NilArray");
    assert_eq!(query(&mut client, "PING"), "PONG");
}

/// Commands that follow a blocking command run after it. None is lost or runs early.
#[test]
fn pipelined_commands_wait_for_blocking_command() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let mut client = node.client();
    client.send_raw(b"BLPOP q 0\r\nSET k 1\r\nBLPOP q 0\r\nGET k\r\n").expect("send request");
    wait_for_blocked(&node, 1);
    assert_eq!(query(&mut other, "GET k"), "Nil");
    assert!(query(&mut other, "CLIENT LIST").lines().any(|line| line.contains(" flags=b ")));
    assert_eq!(query(&mut other, "RPUSH q x y"), "2");
    for reply in ["[q x]", "OK", "[q y]", "1"] {
        assert_eq!(next_reply(&mut client), reply);
    }
    wait_for_blocked(&node, 0);
}

/// Covers both a closed and a half-closed connection.
#[test]
fn closed_connection_pops_nothing() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let closed = blocked_client(&node, "BLPOP q 0", 1);
    let half_closed = blocked_client(&node, "BLPOP q 0", 2);
    drop(closed);
    wait_for_blocked(&node, 1);
    half_closed.shutdown_write().expect("shut down write half");
    wait_for_blocked(&node, 0);
    assert_eq!(query(&mut other, "RPUSH q x"), "1");
    assert_eq!(query(&mut other, "LLEN q"), "1");
}

#[test]
fn client_unblock_ends_wait() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let id = |client: &mut Client| query(client, "CLIENT ID");
    let mut client = node.client();
    let number = id(&mut client);
    for (option, expected) in [
        ("", "NilArray"),
        (" TIMEOUT", "NilArray"),
        (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        client.send(&["BLPOP", "q", "0"]).expect("send request");
        wait_for_blocked(&node, 1);
        assert_eq!(query(&mut other, &format!("CLIENT UNBLOCK {number}{option}")), "1");
        assert_eq!(next_reply(&mut client), expected);
    }
    assert_eq!(query(&mut other, &format!("CLIENT UNBLOCK {number}")), "0");
    assert_eq!(query(&mut other, "CLIENT UNBLOCK 99999"), "0");
    // In a transaction, `CLIENT UNBLOCK` takes effect in order, so a later push does not serve the
    // client. It also unblocks `WAIT`.
    for (command, push, expected) in [("BLPOP q 0", "1", "NilArray"), ("WAIT 5 0", "2", "0")] {
        client.send(&command.split(' ').collect::<Vec<_>>()).expect("send request");
        wait_for_blocked(&node, 1);
        assert_eq!(query(&mut other, "MULTI"), "OK");
        for line in [
            &format!("CLIENT UNBLOCK {number}"),
            "RPUSH q x",
            "CLIENT UNBLOCK 99999",
            "CLIENT UNBLOCK x",
        ] {
            assert_eq!(query(&mut other, line), "QUEUED");
        }
        let replies = format!("[1 {push} 0 -ERR value is not an integer or out of range]");
        assert_eq!(query(&mut other, "EXEC"), replies);
        assert_eq!(next_reply(&mut client), expected);
    }
    assert_eq!(query(&mut other, "LLEN q"), "2");
    assert_eq!(
        query(&mut other, "CLIENT UNBLOCK x"),
        "-ERR value is not an integer or out of range"
    );
    assert_eq!(
        query(&mut other, "CLIENT UNBLOCK 1 NOW"),
        "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"
    );
    assert_eq!(query(&mut client, "PING"), "PONG");
}

/// A wait survives the loss of the leader. A gateway's waiters are removed when it restarts or
/// shuts down.
#[test]
fn waiter_survives_leader_but_not_its_gateway() {
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    let [gateway, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut client = blocked_client(&cluster.nodes[gateway], "BLPOP q 0", 1);
    let killed = blocked_client(&cluster.nodes[leader], "BLPOP p 0", 1);
    cluster.nodes[leader].kill();
    let mut pusher = cluster.nodes[other].client();
    assert_eq!(query(&mut pusher, "RPUSH q x"), "1");
    assert_eq!(next_reply(&mut client), "[q x]");

    cluster.nodes[leader].restart();
    drop(killed);
    let mut pusher = cluster.nodes[leader].client();
    assert_eq!(query(&mut pusher, "RPUSH p x"), "1");
    assert_eq!(query(&mut pusher, "LLEN p"), "1", "the restart removed the waiter");

    let terminated = blocked_client(&cluster.nodes[gateway], "BLPOP r 0", 1);
    cluster.nodes[gateway].signal("TERM");
    wait_for("the node exits", || cluster.nodes[gateway].exit_code());
    assert_eq!(query(&mut pusher, "RPUSH r x"), "1");
    assert_eq!(query(&mut pusher, "LLEN r"), "1", "the shutdown removed the waiter");
    drop(terminated);
}

/// A client that has closed its write half looks like one that has left. It gets the job if the reply was
/// faster, and otherwise the job stays in its list.
#[test]
fn half_closed_connection_loses_no_available_element() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    for round in 0..20 {
        query(&mut other, "RPUSH q x");
        let mut client = node.client();
        client
            .send_raw(
                b"PING
BLPOP q 1
",
            )
            .expect("send request");
        client.shutdown_write().expect("shut down write half");
        assert_eq!(next_reply(&mut client), "PONG");
        let reply = client
            .receive()
            .map_or_else(|_| query(&mut other, "BLPOP q 30"), |it| format_reply(&it));
        assert_eq!([reply, query(&mut other, "LLEN q")], ["[q x]", "0"], "{round}");
    }
}

/// A connection that closes before the node finds out that its command blocks leaves no waiter
/// behind, either in the replicated state or on the node.
#[test]
fn immediately_closed_connections_leave_no_waiters() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    for _ in 0..50 {
        let mut client = node.client();
        client.send(&["BLPOP", "q", "0"]).expect("send request");
    }
    let mut other = node.client();
    wait_for("all clients have disconnected", || {
        (node.info("connected_clients").as_deref() == Some("2")).then_some(())
    });
    assert_eq!(query(&mut other, "RPUSH q x"), "1");
    assert_eq!(query(&mut other, "LLEN q"), "1");
    wait_for_blocked(&node, 0);
}

/// A command that timed out may still be applied later and then block. Closing its connection
/// removes the waiter.
#[test]
fn command_with_unknown_outcome_leaves_no_waiter() {
    let cluster = Cluster::start(&["--request-timeout", "1s"]);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let mut client = cluster.nodes[leader].client();
    assert_eq!(query(&mut client, "PING"), "PONG");
    others.iter().for_each(|index| cluster.nodes[*index].pause());
    client.send(&["BLPOP", "q", "0"]).expect("send request");
    client.assert_closed();
    others.iter().for_each(|index| cluster.nodes[*index].signal("CONT"));
    wait_for("the cluster accepts writes", || {
        let mut pusher = cluster.nodes[leader].client();
        let reply = format_reply(&pusher.call(&["RPUSH", "q", "x"]).ok()?);
        (reply == "1" || reply == "2").then_some(())
    });
    let mut reader = cluster.nodes[leader].client();
    assert_ne!(query(&mut reader, "LLEN q"), "0");
}

/// The waiters and subscriptions of an unreachable node are removed. When the node returns, it
/// notifies its clients.
#[test]
fn waiters_of_unreachable_node_pop_nothing() {
    let mut cluster = Cluster::start(&["--request-timeout", "2s"]);
    let leader = cluster.leader();
    let [lost, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut pusher = cluster.nodes[other].client();
    let wait_for_session_expiry = |pusher: &mut Client| {
        wait_for("the subscription is removed", || {
            // Unlike PUBLISH, INFO still counts the subscriptions of an unreachable node.
            query(pusher, "PUBLISH news x");
            query(pusher, "INFO stats").contains("pubsub_channels:0").then_some(())
        });
    };
    for is_killed in [false, true] {
        let mut waiting = blocked_client(&cluster.nodes[lost], "BLPOP q 0", 1);
        let mut subscriber = cluster.nodes[lost].client();
        query(&mut subscriber, "SUBSCRIBE news");
        if is_killed {
            cluster.nodes[lost].kill();
        } else {
            cluster.nodes[lost].pause();
        }
        wait_for_session_expiry(&mut pusher);
        assert_eq!(query(&mut pusher, "RPUSH q x"), "1");
        assert_eq!(query(&mut pusher, "LPOP q"), "x", "the removed waiter popped nothing");
        if !is_killed {
            cluster.nodes[lost].signal("CONT");
            waiting.assert_closed();
            // drains earlier messages until the connection closes
            while subscriber.receive().is_ok() {}
        }
    }
}

/// A node that stays isolated for a long time disconnects its blocked clients and subscribers, so
/// that they can move to another node.
#[test]
fn isolated_node_disconnects_waiters_and_subscribers() {
    let cluster = Cluster::start(&["--request-timeout", "2s"]);
    let leader = cluster.leader();
    let [isolated, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut waiting = blocked_client(&cluster.nodes[isolated], "BLPOP q 0", 1);
    let mut subscriber = cluster.nodes[isolated].client();
    query(&mut subscriber, "SUBSCRIBE news");
    [leader, other].iter().for_each(|index| cluster.nodes[*index].pause());
    waiting.assert_closed();
    subscriber.assert_closed();
    [leader, other].iter().for_each(|index| cluster.nodes[*index].signal("CONT"));
    let mut pusher = cluster.nodes[other].client();
    wait_for("the waiter is removed", || {
        query(&mut pusher, "RPUSH q x");
        (query(&mut pusher, "LLEN q") != "0").then_some(())
    });
}

/// INFO counts the keys whose deletion would unblock a client. An error that ends a wait is counted
/// like any other error.
#[test]
fn blocking_keys_and_failed_waits_are_counted() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "XGROUP CREATE jobs group $ MKSTREAM"), "OK");
    let read = "XREADGROUP GROUP group worker BLOCK 0 STREAMS jobs >";
    let mut readers = [blocked_client(&node, read, 1), blocked_client(&node, read, 2)];
    let _other = blocked_client(&node, "BLPOP list 0", 3);
    assert_eq!(node.info("total_blocking_keys").as_deref(), Some("2"));
    assert_eq!(node.info("total_blocking_keys_on_nokey").as_deref(), Some("1"));
    assert_eq!(query(&mut client, "DEL jobs"), "1");
    for reader in &mut readers {
        assert!(next_reply(reader).starts_with("-NOGROUP"));
    }
    let info = query(&mut client, "INFO everything");
    let stats = info.lines().find(|line| line.starts_with("cmdstat_xreadgroup:calls=2,"));
    assert!(stats.is_some_and(|line| line.ends_with("failed_calls=2")), "{info}");
    assert!(info.contains("errorstat_NOGROUP:count=2"), "{info}");
    assert!(info.contains("total_blocking_keys_on_nokey:0"), "{info}");
}
