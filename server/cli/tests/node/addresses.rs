//! Nodes whose names do not resolve, or whose peers have outdated addresses for them.

use std::thread;
use std::time::Duration;

use crate::harness::{Node, TempDir, free_port, query, startup_error, wait_for};
use crate::metrics::status_and_body;
use crate::three_nodes::Cluster;

/// The first host is not a valid DNS name, so no query is sent. The second one is reserved for
/// documentation, and stands for the address of a previous pod.
#[test]
fn peer_bind_lets_a_node_start_whose_own_host_is_unusable() {
    for host in ["not..resolvable", "192.0.2.1"] {
        let (dir, peer_port) = (TempDir::new(), free_port());
        let (path, port) = (dir.path().display().to_string(), free_port().to_string());
        let members = format!("1={host}:{peer_port}");
        let secret = format!("{path}/secret");
        std::fs::write(&secret, "the secret of this one cluster").expect("write file");
        let flags = ["--node-id", "1", "--cluster", &members, "--cluster-secret-file", &secret];
        let error =
            startup_error(&[&["server", "--dir", &path, "--port", &port], &flags[..]].concat());
        assert!(error.contains(host) && error.contains("--peer-bind"), "{error}");

        let node = Node::start(dir.path(), &[&flags[..], &["--peer-bind", "127.0.0.1"]].concat());
        let mut client = node.client();
        assert_eq!(query(&mut client, "SET k v"), "OK");
        std::net::TcpStream::connect(("127.0.0.1", peer_port)).expect("the peer port is open");
        let announced = query(&mut client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        assert_eq!(
            announced,
            format!("[{host} {}]", node.port),
            "the bind address is not announced"
        );
    }
}

/// The restarted node serves clients, because the leader reaches it. The leader must not be stopped
/// yet, because the other follower could not send its vote to the restarted node.
#[test]
fn a_restarted_node_is_not_ready_while_a_running_voter_cannot_reach_it() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let list = query(&mut cluster.nodes[0].client(), "CONFIG GET cluster");
    let mut members: Vec<&str> = list["[cluster ".len()..list.len() - 1].split(',').collect();
    let outdated = format!("3=127.0.0.1:{}", free_port());
    members[2] = &outdated;
    let port = free_port();
    let wait_for_readiness = |expected: &str| {
        wait_for(expected, || {
            status_and_body(port, "/readyz").1.starts_with(expected).then_some(())
        });
    };

    cluster.nodes[2].kill();
    cluster.nodes[1].kill_and_restart_with(&["--cluster", &members.join(",")]);
    let mut client = cluster.nodes[1].client();
    wait_for("node 1 is the leader", || {
        query(&mut client, "RAFT STEPDOWN"); // fails unless node 2 is the leader
        (cluster.nodes[0].info("raft_role")? == "leader").then_some(())
    });
    cluster.nodes[2].restart_once_with(&["--metrics-port", &port.to_string()]);
    assert_eq!(query(&mut cluster.nodes[2].client(), "SET k v"), "OK");
    wait_for_readiness("node 2 has not connected to this node");
    thread::sleep(Duration::from_secs(3)); // longer than the wait for a voter that is down
    wait_for_readiness("node 2 has not connected to this node");

    cluster.nodes[1].kill();
    wait_for_readiness("ok"); // the wait ends for a voter that is down
}
