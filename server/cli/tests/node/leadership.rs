//! `steadfast cluster`: reporting the leader, and transferring leadership while clients write.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use steadfast_core::base::reply::Reply;

use steadfast_status::{ListedMember, NodeStatus, Role, StatusReply};

use crate::harness::{Node, TempDir, query, steadfast, wait_for};
use crate::three_nodes::{Cluster, increment_until_stopped};

/// Runs `steadfast cluster`. Returns whether it succeeded, and its output.
fn run_cluster_tool(port: u16, args: &[&str]) -> (bool, String) {
    let port = port.to_string();
    let arguments = [&["cluster", "--port", &port], args].concat();
    let output = steadfast(&arguments).output().expect("run steadfast");
    let bytes = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&bytes).into_owned())
}

/// Leadership moves between nodes while clients of all nodes increment counters. No client gets an
/// error, and every counter is exact.
#[test]
fn leadership_transfer_causes_no_client_errors() {
    let cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let stop = AtomicBool::new(false);
    let acknowledged: Vec<AtomicU64> = (0..3).map(|_| AtomicU64::new(0)).collect();
    let keys: Vec<String> = (0..3).map(|index| format!("counter:{index}")).collect();
    thread::scope(|scope| {
        for ((node, key), counter) in cluster.nodes.iter().zip(&keys).zip(&acknowledged) {
            let stop = &stop;
            scope.spawn(move || {
                let unknown = increment_until_stopped(node, key, stop, counter);
                assert_eq!(unknown, 0, "a connection broke");
            });
        }
        let sum =
            || acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
        let wait_for_progress = || {
            let before = sum();
            wait_for("all clients make progress", || {
                sum().iter().zip(&before).all(|(now, then)| *now > then + 20).then_some(())
            });
        };
        wait_for_progress();
        for round in 0..3 {
            let (leader, port) = (cluster.leader(), cluster.nodes[round % 3].port);
            let next = (leader + 1) % 3 + 1;
            let args: &[&str] =
                if round == 2 { &["stepdown"] } else { &["transfer", &next.to_string()] };
            let (success, message) = run_cluster_tool(port, args);
            assert!(success && message.contains(" is the leader in term "), "{message}");
            assert!(
                round == 2 || message.starts_with(&format!("node {next} is the leader")),
                "{message}"
            );
            wait_for_progress();
            assert_ne!(cluster.leader(), leader);
        }
        stop.store(true, Ordering::Relaxed);
    });
    cluster.assert_equal();
    for (key, counter) in keys.iter().zip(&acknowledged) {
        let value = cluster.nodes[0].client().call(&["GET", key]).expect("the node is ready");
        assert_eq!(value, Reply::bulk_owned(counter.load(Ordering::Relaxed).to_string()));
    }
    let current_leader = (cluster.leader() + 1).to_string();
    let (success, message) =
        run_cluster_tool(cluster.nodes[0].port, &["transfer", &current_leader]);
    assert!(success && message.contains("already the leader"), "{message}");
}

#[test]
fn status_reports_nodes_and_invalid_transfers_fail() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let port = cluster.nodes[leader].port;
    wait_for("all nodes are up and have the same digest", || {
        let (success, message) = run_cluster_tool(port, &["status"]);
        let rows = message.lines().skip(1).take_while(|line| !line.starts_with("last backup:"));
        let digests: Vec<&str> =
            rows.filter_map(|line| line.split_whitespace().nth_back(1)).collect();
        let equal = digests.len() == 3 && digests.iter().all(|digest| *digest == digests[0]);
        (success && equal && message.contains("leader") && message.contains("follower"))
            .then_some(())
    });
    let (success, message) = run_cluster_tool(port, &["transfer", "9"]);
    assert!(
        !success && message.contains("no node 9") && message.contains("Nothing was changed"),
        "{message}"
    );
    let error = cluster.nodes[follower].client().call_error(&["RAFT", "STEPDOWN"]);
    assert!(error.contains(&format!("send the command to node {}", leader + 1)), "{error}");
    let killed_id = (follower + 1).to_string();
    cluster.nodes[follower].kill();
    wait_for("the killed node is reported as down and rejected as a transfer target", || {
        let (is_healthy, status) = run_cluster_tool(port, &["status"]);
        let (success, message) = run_cluster_tool(port, &["transfer", &killed_id]);
        (!is_healthy
            && status.contains("not responding")
            && !success
            && message.contains("not connected"))
        .then_some(())
    });
    cluster.nodes[(leader + 2) % 3].kill();
    wait_for("there is no leader", || {
        let (success, message) = run_cluster_tool(port, &["status"]);
        (!success && message.contains("there is no leader")).then_some(())
    });
}

/// The tool runs outside the nodes' network, so it cannot reach their announced addresses. It can
/// identify the leader through any published port, and needs only the leader's port to transfer
/// leadership.
#[test]
fn one_reachable_port_is_enough() {
    let unreachable_args = ["--cluster-announce-ip", "127.0.0.1", "--cluster-announce-port", "1"];
    let cluster = Cluster::start(&unreachable_args);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let run_on =
        |index: usize, args: &[&str]| run_cluster_tool(cluster.nodes[index % 3].port, args);
    wait_for("a follower reports the leader and that it is unreachable", || {
        let (leader, port) = (cluster.leader(), cluster.nodes[(cluster.leader() + 1) % 3].port);
        let leader_text = format!("node {} is reported to be the leader", leader + 1);
        let (success, status) = run_on(leader + 1, &["status"]);
        let (changed, message) = run_on(leader + 1, &["stepdown"]);
        let names_leader = [&status, &message]
            .iter()
            .all(|it| it.contains(&leader_text) && it.contains("at 127.0.0.1:1: "));
        let shows_contacted_address = status.contains(&format!("127.0.0.1:{port} "));
        (success
            && !changed
            && names_leader
            && shows_contacted_address
            && message.contains("Nothing was changed"))
        .then_some(())
    });
    wait_for("the leader steps down", || {
        let (success, message) = run_on(cluster.leader(), &["stepdown"]);
        (success && message.contains(" is the leader in term ")).then_some(())
    });
}

/// Spawns a thread that imitates the leader of `term`, in a cluster whose nodes listen on `ports`.
/// It serves any number of connections.
fn spawn_fake_leader(listener: TcpListener, own_index: usize, term: u64, ports: [u16; 2]) {
    let member = |(id, port)| ListedMember {
        id,
        address: format!("127.0.0.1:{port}"),
        is_linked: true,
        ..ListedMember::default()
    };
    let id = own_index as u64 + 1;
    let node =
        NodeStatus { id, term, role: Role::Leader, leader: Some(id), ..NodeStatus::default() };
    let members = (1..).zip(ports).map(member).collect();
    let text = StatusReply { node, members, rejected_changes: Vec::new() }.to_json();
    let serve = move |stream: TcpStream| {
        let (mut lines, mut output) = (BufReader::new(&stream).lines(), &stream);
        while let Some(Ok(line)) = lines.next() {
            if line == "STATUS" {
                write!(output, "${}\r\n{text}\r\n", text.len()).expect("write reply");
            }
        }
    };
    thread::spawn(move || listener.incoming().flatten().for_each(serve));
}

/// If two nodes claim to be the leader, the tool reports the one with the higher term and exits
/// with an error, regardless of which node it contacts.
#[test]
fn status_names_the_later_of_two_leaders() {
    let listeners =
        [0; 2].map(|port| TcpListener::bind(("127.0.0.1", port)).expect("bind to a free port"));
    let ports = listeners.each_ref().map(|it| it.local_addr().expect("get local address").port());
    for (own_index, (listener, term)) in listeners.into_iter().zip([8, 7]).enumerate() {
        spawn_fake_leader(listener, own_index, term, ports);
    }
    for port in ports {
        let (success, message) = run_cluster_tool(port, &["status"]);
        assert!(
            !success
                && message.contains("Node 1 is the current leader: its term 8 is later than 7"),
            "{message}"
        );
        assert_eq!(
            message.matches(" leader ").count(),
            2,
            "both nodes are listed as leaders: {message}"
        );
    }
}

#[test]
fn single_node_cannot_step_down() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    wait_for("the node requires a password", || {
        let (success, message) = run_cluster_tool(node.port, &["status"]);
        (!success && message.contains("NOAUTH")).then_some(())
    });
    let message = wait_for("the node is healthy", || {
        let (success, status) = run_cluster_tool(node.port, &["status", "--pass", "secret"]);
        success.then_some(status)
    });
    assert!(message.lines().count() == 4 && message.contains("leader"), "{message}");
    let (success, message) = run_cluster_tool(node.port, &["stepdown", "-a", "secret"]);
    assert!(!success && message.contains("no other node"), "{message}");
    let (success, message) = run_cluster_tool(1, &["status"]);
    assert!(!success && message.contains("cannot get the node list from 127.0.0.1:1"), "{message}");
}

#[test]
fn an_upgrade_is_not_finalized_while_a_member_is_down() {
    let mut cluster = Cluster::start(&[]);
    let port = cluster.nodes[0].port;
    let wait_for_result = |expected_success: bool, text: &str| {
        wait_for(text, || {
            let (success, message) = run_cluster_tool(port, &["finalize-upgrade"]);
            (success == expected_success && message.contains(text)).then_some(())
        });
    };
    wait_for_result(true, "nothing to finalize");
    wait_for("the leader has nothing to do", || {
        let mut leader = cluster.nodes[cluster.leader()].client();
        (query(&mut leader, "RAFT FINALIZE") == "OK").then_some(())
    });
    cluster.nodes[2].kill();
    wait_for_result(false, "node 3 is unreachable");
}
