//! What clients and operators see of a node that cannot serve.

use std::net::TcpStream;

use crate::certificates::{Identity, authority};
use crate::harness::{
    Client, Node, TempDir, format_reply, free_port, query, wait_for, wait_for_log,
};
use crate::three_nodes::Cluster;

/// Waits until the node reports a problem that begins with `prefix`.
fn await_problem(node: &Node, prefix: &str) {
    wait_for(prefix, || {
        let info = format_reply(&Client::connect(node.port).ok()?.call(&["INFO", "health"]).ok()?);
        info.contains(&format!(":{prefix} ")).then_some(())
    });
}

/// The long `request-timeout` shows that nothing waits for it.
#[test]
fn node_without_a_quorum_closes_connections_and_says_why() {
    let (mut cluster, sentinel) = (Cluster::start(&["--request-timeout", "60m"]), free_port());
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    cluster.nodes[0].kill_and_restart_with(&["--sentinel-port", &sentinel.to_string()]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let (isolated, others) = cluster.nodes.split_first().expect("there are three nodes");
    let [mut idle, mut waiting] = [isolated.client(), isolated.client()];
    assert_eq!(query(&mut idle, "SET k before"), "OK");
    waiting.send(&["WAIT", "5", "0"]).expect("send request");
    others.iter().for_each(Node::pause);
    idle.assert_closed();
    waiting.assert_closed();

    let connect = || Client::connect(isolated.port).expect("the node is listening");
    await_problem(isolated, "error no-quorum");
    await_problem(isolated, "warning peer-unreachable");
    for line in [
        "GET k",
        "SET k during",
        "BLPOP q 0",
        "SUBSCRIBE c",
        "WATCH k",
        "ACL SETUSER u",
        "SENTINEL MASTERS",
    ] {
        connect().assert_closed_by(&line.split(' ').collect::<Vec<_>>());
    }
    let mut subscriber = Client::connect(sentinel).expect("the node is listening");
    subscriber.assert_closed_by(&["SUBSCRIBE", "+switch-master"]);
    let mut client = connect();
    assert_eq!(query(&mut client, "PING"), "-LOADING Redis is loading the dataset in memory");
    assert!(query(&mut client, "RAFT NODES").contains("myself"));
    for (line, reply) in [
        ("CLIENT CONSISTENCY stale", "OK"),
        ("GET k", "before"),
        ("MULTI", "OK"),
        ("GET k", "QUEUED"),
    ] {
        assert_eq!(query(&mut client, line), reply);
    }
    client.assert_closed_by(&["EXEC"]);
    // A reply to the second command would be taken for that of the first.
    let mut pipeline = connect();
    pipeline.send_raw(b"GET k\r\nCLIENT ID\r\n").expect("send request");
    pipeline.assert_closed();

    others.iter().for_each(|node| node.signal("CONT"));
    assert_eq!(query(&mut isolated.client(), "GET k"), "before");
    wait_for("all problems have ended", || {
        (isolated.info("health_problems")? == "0").then_some(())
    });
    cluster.assert_equal();
}

/// Only a wildcard listener accepts connections to 127.0.0.2, so that address stands for those that
/// other machines use.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the address 127.0.0.2")]
fn member_can_refuse_connections_while_it_cannot_serve() {
    let mut cluster = Cluster::start(&["--bind", "*", "--refuse-when-unavailable", "yes"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let (isolated, others) = cluster.nodes.split_first_mut().expect("there are three nodes");
    let accepts = |node: &Node| TcpStream::connect(("127.0.0.2", node.port)).is_ok();
    assert!(accepts(isolated));
    for restarts in [false, true] {
        let mut idle = isolated.client();
        others.iter().for_each(Node::pause);
        if restarts {
            isolated.kill();
            isolated.restart();
        } else {
            idle.assert_closed();
        }
        wait_for("the node reports on loopback that it is not ready", || {
            (isolated.info("health_ready")? == "0").then_some(())
        });
        assert!(!accepts(isolated));
        others.iter().for_each(|node| node.signal("CONT"));
        drop(isolated.client());
        assert!(accepts(isolated));
    }
}

/// Every write either gets its reply or is not applied.
#[test]
fn shutdown_finishes_writes_and_sends_no_error() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut blocked = node.client();
    blocked.send(&["BLPOP", "q", "0"]).expect("send request");
    let write = |mut client: Client| {
        let replies = std::iter::from_fn(|| client.call(&["INCR", "n"]).ok());
        replies
            .map(|reply| format_reply(&reply).parse::<u64>().expect("the reply is no error"))
            .max()
    };
    let writers = [(); 4].map(|()| node.client()).map(|it| std::thread::spawn(move || write(it)));
    wait_for("the clients write", || {
        (query(&mut node.client(), "STRLEN n").as_str() >= "2").then_some(())
    });
    node.signal("TERM");
    let last = writers.into_iter().filter_map(|it| it.join().expect("the writer succeeds")).max();
    blocked.assert_closed();
    assert_eq!(node.exit_code(), Some(0));
    node.restart();
    assert_eq!(query(&mut node.client(), "GET n").parse().ok(), last);
}

#[test]
fn refused_writes_are_a_warning_and_are_logged_once() {
    let (dir, logs) = (TempDir::new(), TempDir::new());
    let log = logs.path().join("log").display().to_string();
    let node = Node::start(dir.path(), &["--logfile", &log]);
    let mut client = node.client();
    for line in ["SET k v", "CONFIG SET maxmemory 1 min-replicas-to-write 1"] {
        assert_eq!(query(&mut client, line), "OK");
    }
    await_problem(&node, "warning memory-full");
    await_problem(&node, "warning too-few-replicas");
    assert_eq!(node.info("health_ready").as_deref(), Some("1"));
    wait_for_log(&log, "`too-few-replicas`");
    assert_eq!(query(&mut client, "CONFIG SET min-replicas-to-write 0"), "OK");
    let text = wait_for_log(&log, "`too-few-replicas` has ended");
    assert_eq!(text.matches("`too-few-replicas`").count(), 2);
}

#[test]
fn expired_certificate_is_a_warning_until_it_is_renewed() {
    let (authority, dir, port) = (authority(), TempDir::new(), free_port().to_string());
    let identity = Identity::expiring_in("127.0.0.1", &authority, &authority, 2001);
    let node = Node::start(dir.path(), &[identity.flags(), vec!["--tls-port", &port]].concat());
    await_problem(&node, "warning certificate-expiring");
    identity.renew("127.0.0.1", &authority);
    wait_for("the warning has ended", || (node.info("health_problems")? == "0").then_some(()));
}
