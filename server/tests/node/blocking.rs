//! Clients that wait for a key: who is served, in which order, on whatever node, and who takes nothing any more.

use crate::harness::{Client, Node, TempDir, heard, said, wait_for, words};
use crate::three_nodes::Cluster;

/// A new client of a node that waits; it is so many there then.
pub(crate) fn waits(node: &Node, line: &str, count: usize) -> Client {
    let mut client = node.client();
    let argv: Vec<&str> = line.split(' ').collect();
    client.send(&argv).expect("it takes requests");
    wait_for_blocked(node, count);
    client
}

fn wait_for_blocked(node: &Node, count: usize) {
    let count = count.to_string();
    wait_for("clients wait", || {
        (node.info("blocked_clients").as_deref() == Some(&count)).then_some(())
    });
}

/// Whatever node they are on, who came first is served first; what a served one moves serves the next.
#[test]
fn who_came_first_is_served_first_on_all_nodes() {
    let cluster = Cluster::start(&[]);
    let [one, two, three] = [0, 1, 2].map(|at| &cluster.nodes[at]);
    let mut first = waits(one, "BLPOP other q 0", 1);
    let mut second = waits(two, "BLMOVE q next LEFT LEFT 0", 1);
    let mut last = waits(three, "BRPOP next 0", 1);
    let mut pusher = two.client();
    assert_eq!(said(&mut pusher, "RPUSH q a b c"), "3");
    assert_eq!(heard(&mut first), "[q a]");
    assert_eq!(heard(&mut second), "b");
    assert_eq!(heard(&mut last), "[next b]");
    assert_eq!(said(&mut pusher, "LRANGE q 0 -1"), "[c]");
    cluster.assert_equal();
}

/// An id that was learned on another node is nobody's here.
#[test]
fn clients_of_other_nodes_are_met_by_no_id() {
    let cluster = Cluster::start(&[]);
    let mut waiting = Vec::new();
    for node in &cluster.nodes {
        let mut client = node.client();
        let id = said(&mut client, "CLIENT ID");
        client.send(&["BLPOP", "q", "0"]).expect("it takes requests");
        wait_for_blocked(node, 1);
        waiting.push((id, client));
    }
    for (at, (id, _)) in waiting.iter().enumerate() {
        let mut other = cluster.nodes[(at + 1) % 3].client();
        assert_eq!(said(&mut other, &format!("CLIENT UNBLOCK {id}")), "0");
        assert_eq!(said(&mut other, &format!("CLIENT KILL ID {id}")), "0");
    }
    cluster.nodes.iter().for_each(|node| wait_for_blocked(node, 1));
}

/// The log's time ends it, though nobody writes.
#[test]
fn time_passes_for_those_who_wait() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(said(&mut client, "BLPOP q 0.1"), "NilArray");
    assert_eq!(said(&mut client, "BZPOPMIN q 0.1"), "NilArray");
    assert_eq!(said(&mut client, "PING"), "PONG");
}

/// What a client sends behind a command that waits runs after it, and is neither lost nor early.
#[test]
fn commands_behind_one_that_waits_wait() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let mut client = node.client();
    client.send_raw(b"BLPOP q 0\r\nSET k 1\r\nBLPOP q 0\r\nGET k\r\n").expect("it takes requests");
    wait_for_blocked(&node, 1);
    assert_eq!(said(&mut other, "GET k"), "Nil");
    assert!(said(&mut other, "CLIENT LIST").lines().any(|line| line.contains(" flags=b ")));
    assert_eq!(said(&mut other, "RPUSH q x y"), "2");
    for reply in ["[q x]", "OK", "[q y]", "1"] {
        assert_eq!(heard(&mut client), reply);
    }
    wait_for_blocked(&node, 0);
}

/// A connection that ends, in either way, takes nothing any more.
#[test]
fn a_connection_that_has_ended_takes_nothing() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let gone = waits(&node, "BLPOP q 0", 1);
    let half = waits(&node, "BLPOP q 0", 2);
    drop(gone);
    wait_for_blocked(&node, 1);
    half.finish().expect("it can be shut");
    wait_for_blocked(&node, 0);
    assert_eq!(said(&mut other, "RPUSH q x"), "1");
    assert_eq!(said(&mut other, "LLEN q"), "1");
}

#[test]
fn clients_are_unblocked() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    let id = |client: &mut Client| said(client, "CLIENT ID");
    let mut client = node.client();
    let number = id(&mut client);
    for (how, told) in [
        ("", "NilArray"),
        (" TIMEOUT", "NilArray"),
        (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        client.send(&["BLPOP", "q", "0"]).expect("it takes requests");
        wait_for_blocked(&node, 1);
        assert_eq!(said(&mut other, &format!("CLIENT UNBLOCK {number}{how}")), "1");
        assert_eq!(heard(&mut client), told);
    }
    assert_eq!(said(&mut other, &format!("CLIENT UNBLOCK {number}")), "0");
    assert_eq!(said(&mut other, "CLIENT UNBLOCK 99999"), "0");
    // In a transaction in its turn: what is pushed behind it is for nobody. A client that waits for disks is ended here.
    for (waits, push, told) in [("BLPOP q 0", "1", "NilArray"), ("WAIT 5 0", "2", "0")] {
        client.send(&waits.split(' ').collect::<Vec<_>>()).expect("it takes requests");
        wait_for_blocked(&node, 1);
        assert_eq!(said(&mut other, "MULTI"), "OK");
        for line in [
            &format!("CLIENT UNBLOCK {number}"),
            "RPUSH q x",
            "CLIENT UNBLOCK 99999",
            "CLIENT UNBLOCK x",
        ] {
            assert_eq!(said(&mut other, line), "QUEUED");
        }
        let replies = format!("[1 {push} 0 -ERR value is not an integer or out of range]");
        assert_eq!(said(&mut other, "EXEC"), replies);
        assert_eq!(heard(&mut client), told);
    }
    assert_eq!(said(&mut other, "LLEN q"), "2");
    assert_eq!(
        said(&mut other, "CLIENT UNBLOCK x"),
        "-ERR value is not an integer or out of range"
    );
    assert_eq!(
        said(&mut other, "CLIENT UNBLOCK 1 NOW"),
        "-ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"
    );
    assert_eq!(said(&mut client, "PING"), "PONG");
}

/// Waiting outlives the leader. A node that begins anew waits for nobody, and one that is told to end lets go of those who wait.
#[test]
fn waiting_outlives_the_leader_and_not_the_own_node() {
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    let [near, far] = [1, 2].map(|step| (leader + step) % 3);
    let mut client = waits(&cluster.nodes[near], "BLPOP q 0", 1);
    let killed = waits(&cluster.nodes[leader], "BLPOP p 0", 1);
    cluster.nodes[leader].kill();
    let mut pusher = cluster.nodes[far].client();
    assert_eq!(said(&mut pusher, "RPUSH q x"), "1");
    assert_eq!(heard(&mut client), "[q x]");

    cluster.nodes[leader].restart();
    drop(killed);
    let mut pusher = cluster.nodes[leader].client();
    assert_eq!(said(&mut pusher, "RPUSH p x"), "1");
    assert_eq!(said(&mut pusher, "LLEN p"), "1", "who waited there is gone");

    let ended = waits(&cluster.nodes[near], "BLPOP r 0", 1);
    cluster.nodes[near].signal("TERM");
    wait_for("it ends", || cluster.nodes[near].exit_code());
    assert_eq!(said(&mut pusher, "RPUSH r x"), "1");
    assert_eq!(said(&mut pusher, "LLEN r"), "1", "it has said that nobody waits there");
    drop(ended);
}

/// A client that has sent all that it has to say is answered what is there; only one that would wait is given up.
#[test]
fn a_half_closed_connection_gets_what_is_there() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut other = node.client();
    for round in 0..20 {
        said(&mut other, "RPUSH q x");
        let mut client = node.client();
        client.send_raw(b"BLPOP q 1\r\nPING\r\n").expect("it takes requests");
        client.finish().expect("it can be shut");
        assert_eq!(
            (heard(&mut client), heard(&mut client)),
            ("[q x]".into(), "PONG".into()),
            "{round}"
        );
    }
}

/// Connections that end before their request is known to wait leave nothing behind, neither in the state nor in the node.
#[test]
fn connections_that_end_at_once_leave_nothing_behind() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    for _ in 0..50 {
        let mut client = node.client();
        client.send(&["BLPOP", "q", "0"]).expect("it takes requests");
    }
    let mut other = node.client();
    wait_for("all have left", || {
        (node.info("connected_clients").as_deref() == Some("2")).then_some(())
    });
    assert_eq!(said(&mut other, "RPUSH q x"), "1");
    assert_eq!(said(&mut other, "LLEN q"), "1");
    wait_for_blocked(&node, 0);
}

/// What was given up as unknown may begin to wait later: its connection ends with the answer, and so does its waiting.
#[test]
fn what_is_given_up_as_unknown_takes_nothing() {
    let cluster = Cluster::start(&["--request-timeout", "1s"]);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let mut client = cluster.nodes[leader].client();
    assert_eq!(said(&mut client, "PING"), "PONG");
    others.iter().for_each(|at| cluster.nodes[*at].pause());
    client.send(&["BLPOP", "q", "0"]).expect("it takes requests");
    let told = heard(&mut client);
    assert!(told.starts_with("-UNKNOWN"), "{told}");
    assert!(client.receive().is_err(), "its connection has ended");
    others.iter().for_each(|at| cluster.nodes[*at].signal("CONT"));
    wait_for("the cluster takes writes", || {
        let mut pusher = cluster.nodes[leader].client();
        let reply = words(&pusher.call(&["RPUSH", "q", "x"]).ok()?);
        (reply == "1" || reply == "2").then_some(())
    });
    let mut reader = cluster.nodes[leader].client();
    assert_ne!(said(&mut reader, "LLEN q"), "0");
}

/// Nobody waits or listens any more on a node that is lost; one that comes back from its silence tells its clients.
#[test]
fn who_was_on_a_silent_node_takes_nothing() {
    let mut cluster = Cluster::start(&["--request-timeout", "2s"]);
    let leader = cluster.leader();
    let [lost, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut pusher = cluster.nodes[other].client();
    let is_given_up = |pusher: &mut Client| {
        wait_for("nobody listens", || (said(pusher, "PUBLISH news x") == "0").then_some(()));
    };
    for is_killed in [false, true] {
        let mut waiting = waits(&cluster.nodes[lost], "BLPOP q 0", 1);
        let mut listening = cluster.nodes[lost].client();
        said(&mut listening, "SUBSCRIBE news");
        if is_killed {
            cluster.nodes[lost].kill();
        } else {
            cluster.nodes[lost].pause();
        }
        is_given_up(&mut pusher);
        assert_eq!(said(&mut pusher, "RPUSH q x"), "1");
        assert_eq!(said(&mut pusher, "LPOP q"), "x", "who waited there has got nothing");
        if !is_killed {
            cluster.nodes[lost].signal("CONT");
            let told = heard(&mut waiting);
            assert!(told.starts_with("-CLUSTERDOWN this node was cut off"), "{told}");
            assert_eq!(said(&mut waiting, "INCR n"), "1", "it goes on");
            while listening.receive().is_ok() {} // what was published before, and then its end
        }
    }
}

/// A node that hears nobody for long does not keep those who wait and listen on it: elsewhere they may be served.
#[test]
fn a_node_that_is_left_alone_lets_go() {
    let cluster = Cluster::start(&["--request-timeout", "2s"]);
    let leader = cluster.leader();
    let [alone, other] = [1, 2].map(|step| (leader + step) % 3);
    let mut waiting = waits(&cluster.nodes[alone], "BLPOP q 0", 1);
    let mut listening = cluster.nodes[alone].client();
    said(&mut listening, "SUBSCRIBE news");
    [leader, other].iter().for_each(|at| cluster.nodes[*at].pause());
    let told = heard(&mut waiting);
    assert!(told.starts_with("-UNKNOWN "), "{told}");
    assert!(waiting.receive().is_err() && listening.receive().is_err(), "their connections end");
    [leader, other].iter().for_each(|at| cluster.nodes[*at].signal("CONT"));
    let mut pusher = cluster.nodes[other].client();
    wait_for("nobody waits there", || {
        said(&mut pusher, "RPUSH q x");
        (said(&mut pusher, "LLEN q") != "0").then_some(())
    });
}

/// Keys that somebody waits for while they are there are told, and an error that ends a wait counts as any other.
#[test]
fn waits_that_fail_are_counted() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(said(&mut client, "XGROUP CREATE jobs group $ MKSTREAM"), "OK");
    let read = "XREADGROUP GROUP group worker BLOCK 0 STREAMS jobs >";
    let mut readers = [waits(&node, read, 1), waits(&node, read, 2)];
    let _other = waits(&node, "BLPOP list 0", 3);
    assert_eq!(node.info("total_blocking_keys").as_deref(), Some("2"));
    assert_eq!(node.info("total_blocking_keys_on_nokey").as_deref(), Some("1"));
    assert_eq!(said(&mut client, "DEL jobs"), "1");
    for reader in &mut readers {
        assert!(heard(reader).starts_with("-NOGROUP"));
    }
    let info = said(&mut client, "INFO everything");
    let of_reads = info.lines().find(|line| line.starts_with("cmdstat_xreadgroup:calls=2,"));
    assert!(of_reads.is_some_and(|line| line.ends_with("failed_calls=2")), "{info}");
    assert!(info.contains("errorstat_NOGROUP:count=2"), "{info}");
    assert!(info.contains("total_blocking_keys_on_nokey:0"), "{info}");
}
