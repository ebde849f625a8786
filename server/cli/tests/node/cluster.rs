//! Tests on three-node clusters of real processes: failover without client errors, the errors
//! returned by a node in a minority, and bootstrapping only once.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, thread};

use steadfast_core::base::reply::Reply;
use steadfast_replication::ports::Disk as _;
use steadfast_server::os::FileDisk;

use crate::harness::{Client, Node, TempDir, copy_dir, free_port, query, wait_for, wait_for_log};
use crate::three_nodes::{Cluster, increment_until_stopped};

#[test]
fn clients_of_survivors_see_no_error_when_the_leader_dies() {
    kill_leader_under_load(2);
}

#[test]
#[ignore = "long"]
fn long_clients_of_survivors_see_no_error_when_the_leader_dies() {
    kill_leader_under_load(20);
}

/// The third node is down, so each commit needs the log of the busy node. The script runs until it is killed.
#[test]
fn long_read_on_one_node_does_not_stop_the_other() {
    let flags = ["--busy-reply-threshold", "10", "--script-instructions-max", "50000000000"];
    let mut cluster = Cluster::start(&flags);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.nodes[(leader + 2) % 3].kill();
    for (busy, other) in [(leader, follower), (follower, leader)] {
        let [mut reader, mut killer, mut writer] =
            [busy, busy, other].map(|at| cluster.nodes[at].client());
        thread::scope(|scope| {
            let script = scope.spawn(move || reader.call(&["EVAL_RO", "while true do end", "0"]));
            wait_for("the script runs", || {
                query(&mut killer, "PING").contains("BUSY").then_some(())
            });
            for count in 1..=100 {
                assert_eq!(query(&mut writer, &format!("INCR {busy}")), count.to_string());
                assert_eq!(query(&mut writer, &format!("GET {busy}")), count.to_string());
            }
            assert_eq!(query(&mut killer, "SCRIPT KILL"), "OK");
            drop(script.join());
        });
    }
}

/// Kills the leader repeatedly under load. Clients of surviving nodes get no error, and their
/// counters equal the number of acknowledged increments. The killed node's counter may also include
/// increments with an unknown outcome.
fn kill_leader_under_load(rounds: u32) {
    let mut cluster =
        Cluster::start(&["--snapshot-log-bytes", "1048576", "--segment-bytes", "262144"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    for round in 0..rounds {
        let leader = cluster.leader();
        let stop = AtomicBool::new(false);
        let acknowledged: Vec<AtomicU64> = (0..3).map(|_| AtomicU64::new(0)).collect();
        let unknown: Vec<u64> = thread::scope(|scope| {
            let clients: Vec<_> = (0..3)
                .map(|index| {
                    let (node, stop, acknowledged) =
                        (&cluster.nodes[index], &stop, &acknowledged[index]);
                    let key = format!("round{round}:node{index}");
                    // The leader's client stops when its node is killed.
                    scope.spawn(move || {
                        if index == leader {
                            count_until_broken(node, &key, acknowledged)
                        } else {
                            increment_until_stopped(node, &key, stop, acknowledged)
                        }
                    })
                })
                .collect();
            let sum = || acknowledged.iter().map(|a| a.load(Ordering::Relaxed)).collect::<Vec<_>>();
            wait_for("clients of all nodes write", || sum().iter().all(|a| *a >= 50).then_some(()));
            cluster.nodes[leader].signal("KILL");
            let before = sum();
            let has_grown = |index: usize, by: u64| sum()[index] >= before[index] + by;
            wait_for("clients of the survivors resume", || {
                (0..3).all(|index| index == leader || has_grown(index, 2)).then_some(())
            });
            wait_for("clients of the survivors keep writing", || {
                (0..3).all(|index| index == leader || has_grown(index, 50)).then_some(())
            });
            stop.store(true, Ordering::Relaxed);
            clients.into_iter().map(|c| c.join().expect("no client saw an error reply")).collect()
        });
        cluster.nodes[leader].kill();
        cluster.nodes[leader].restart();
        let mut client = cluster.nodes[leader].client();
        for index in 0..3 {
            let reply = client
                .call(&["GET", &format!("round{round}:node{index}")])
                .expect("the node is ready");
            let Reply::Bulk(text) = reply else { panic!("counter of node {index} is missing") };
            let value: u64 = String::from_utf8_lossy(&text).parse().expect("a number");
            let acknowledged = acknowledged[index].load(Ordering::Relaxed);
            assert!(index == leader || unknown[index] == 0, "a survivor's connection broke");
            assert!(
                (acknowledged..=acknowledged + unknown[index]).contains(&value),
                "round {round}, node {index}: counter is {value}, with {acknowledged} \
                 acknowledged and {} unknown",
                unknown[index]
            );
        }
    }
    cluster.assert_equal();
}

/// Like `increment_until_stopped`, but stops at the first broken connection. Returns the number of
/// unknown outcomes, which is always 1.
fn count_until_broken(node: &Node, key: &str, acknowledged: &AtomicU64) -> u64 {
    let mut client = node.client();
    loop {
        match client.call(&["INCR", key]) {
            Ok(Reply::Int(_)) => acknowledged.fetch_add(1, Ordering::Relaxed),
            Ok(other) => panic!("{key}: INCR returned {other:?}"),
            Err(_) => return 1,
        };
    }
}

/// A node that is shut down while it has no quorum closes the connection of a write in flight,
/// and exits with code 0.
#[test]
fn a_minority_can_be_stopped() {
    let mut cluster = Cluster::start(&["--request-timeout", "1500ms"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    assert_eq!(client.call(&["SET", "k", "before"]).expect("the node is ready"), Reply::Ok);
    (0..3).filter(|index| *index != leader).for_each(|at| cluster.nodes[at].pause());
    client.send(&["SET", "k", "during"]).expect("connection is open");
    wait_for("the write is in the log", || {
        let info = |name| cluster.nodes[leader].info(name)?.parse::<u64>().ok();
        (info("raft_last_index")? > info("raft_commit_index")?).then_some(())
    });
    cluster.nodes[leader].signal("TERM");
    client.assert_closed();
    assert_eq!(cluster.nodes[leader].exit_code(), Some(0));
}

/// A read that is waiting for a quorum loses its connection when its node shuts down.
#[test]
fn waiting_read_fails_on_shutdown() {
    let mut cluster = Cluster::start(&["--request-timeout", "60m"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let mut client = cluster.nodes[0].client();
    cluster.nodes[1..].iter().for_each(Node::pause);
    cluster.nodes[0].wait_for_lease_expiry();
    client.send(&["GET", "k"]).expect("connection is open");
    cluster.nodes[0].signal("TERM");
    client.assert_closed();
    assert_eq!(cluster.nodes[0].exit_code(), Some(0));
}

/// A follower's client that sends requests faster than it reads gets all replies, in order.
#[test]
fn replies_wait_for_slow_readers() {
    let cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let follower = (cluster.leader() + 1) % 3;
    let mut client = cluster.nodes[follower].client();
    let large = "0123456789".repeat(100_000);
    assert_eq!(client.call(&["SET", "large", &large]).expect("the node is ready"), Reply::Ok);
    assert_eq!(client.call(&["SET", "small", "s"]).expect("the node is ready"), Reply::Ok);
    for _ in 0..50 {
        client.send(&["GET", "large"]).expect("send request");
        client.send(&["GET", "small"]).expect("send request");
    }
    for _ in 0..50 {
        assert!(client.receive().expect("receive reply") == Reply::bulk(large.as_bytes()));
        assert_eq!(client.receive().expect("receive reply"), Reply::bulk(b"s"));
    }
}

/// An isolated leader whose lease has expired serves reads only to clients that chose stale
/// consistency.
#[test]
fn reads_follow_client_consistency() {
    let cluster = Cluster::start(&["--request-timeout", "500ms"]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    let leader = cluster.leader();
    let (mut client, mut other) = (cluster.nodes[leader].client(), cluster.nodes[leader].client());
    assert_eq!(client.call(&["SET", "k", "v"]).expect("the node is ready"), Reply::Ok);
    wait_for("the leader has a lease", || {
        (cluster.nodes[leader].info("raft_lease")? == "held").then_some(())
    });
    (0..3).filter(|index| *index != leader).for_each(|at| cluster.nodes[at].pause());
    cluster.nodes[leader].wait_for_lease_expiry();
    assert_eq!(
        client.call(&["CLIENT", "CONSISTENCY", "stale"]).expect("connection is open"),
        Reply::Ok
    );
    assert_eq!(
        client.call(&["GET", "k"]).expect("a stale read needs no quorum"),
        Reply::bulk(b"v")
    );
    assert_eq!(client.call_error(&["CLIENT", "CONSISTENCY", "eventual"]), "ERR syntax error");
    assert_eq!(client.call(&["RESET"]).expect("connection is open"), Reply::status("RESET"));
    // Reads are linearizable after RESET, and by default.
    client.assert_closed_by(&["GET", "k"]);
    other.assert_closed_by(&["GET", "k"]);
}

/// If two of three nodes lose their disks, they do not bootstrap a second cluster. They wait and
/// report the reason.
#[test]
fn wiped_nodes_do_not_bootstrap_again() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    assert_eq!(
        cluster.nodes[0].client().call(&["SET", "k", "v"]).expect("the node is ready"),
        Reply::Ok
    );
    for index in 1..3 {
        wipe(&mut cluster, index);
    }
    for node in &cluster.nodes[1..] {
        wait_for("the wiped node reports the problem", || {
            let mut client = Client::connect(node.port).ok()?;
            assert_eq!(
                client.call_error(&["GET", "k"]),
                "LOADING Redis is loading the dataset in memory"
            );
            let text = client.call_error(&["RAFT", "NODES"]);
            (text.starts_with("LOADING ") && text.contains("disk")).then_some(())
        });
    }
    // The node that kept its disk has no quorum and serves nothing, but still has its data.
    assert_ne!(cluster.nodes[0].info("raft_applied_index").as_deref(), Some("0"));
}

/// A node that has the cluster secret needs no operator after losing its disk.
#[test]
fn wiped_nodes_rejoin_under_their_ids() {
    let secret = tempfile::NamedTempFile::new().expect("create file");
    fs::write(secret.path(), "the secret of this test").expect("write file");
    let path = secret.path().to_str().expect("the path is text");
    let mut cluster = Cluster::start(&["--cluster-secret-file", path]);
    for index in 0..3 {
        let count = cluster.nodes[index].client().call(&["INCR", "count"]);
        assert_eq!(count.expect("the node is ready"), Reply::Int(index as i64 + 1));
        wipe(&mut cluster, index);
        let node = &cluster.nodes[index];
        drop(node.client());
        wait_for("the node votes again", || (node.info("raft_rejoining")? == "0").then_some(()));
    }
    let count = cluster.nodes[2].client().call(&["INCR", "count"]);
    assert_eq!(count.expect("the node is ready"), Reply::Int(4));
}

/// Restarts a node with an empty directory.
fn wipe(cluster: &mut Cluster, index: usize) {
    cluster.nodes[index].kill();
    for file in fs::read_dir(cluster.dirs[index].path()).expect("path exists") {
        fs::remove_file(file.expect("path exists").path()).expect("path is a file");
    }
    cluster.nodes[index].restart();
}

/// A member does not start from a copy of its directory unless `--adopt-copy` confirms that the
/// copy is complete.
#[test]
fn copied_directory_needs_adopt_copy() {
    let mut cluster = Cluster::start(&[]);
    cluster.nodes.iter().for_each(|node| drop(node.client()));
    cluster.nodes[0].kill();
    let dir = cluster.dirs[0].path();
    let disk = FileDisk::unlocked(&dir.to_string_lossy()).expect("path exists");
    let has_creation_time = disk.creation_id("meta").expect("path exists").is_some();
    for file in fs::read_dir(dir).expect("path exists") {
        let path = file.expect("path exists").path();
        let copy = path.with_extension("copy");
        fs::copy(&path, &copy).expect("write file");
        fs::rename(&copy, &path).expect("path is writable");
    }
    if has_creation_time {
        let stderr = cluster.nodes[0].restart_error();
        assert!(stderr.contains("origin") && stderr.contains("--adopt-copy"), "{stderr}");
        cluster.nodes[0].restart_once_with(&["--adopt-copy"]);
        drop(cluster.nodes[0].client());
        cluster.nodes[0].kill();
    }
    cluster.nodes[0].restart();
    drop(cluster.nodes[0].client());
}

/// The copies have the secret of the running cluster, and another password. The last one dials that cluster.
#[test]
fn plain_copies_beside_a_cluster_change_neither_its_addresses_nor_its_users() {
    let (cluster, dir) = (Cluster::start(&[]), TempDir::new());
    let describe = |node: &Node| {
        let users = query(&mut node.client(), "ACL LIST");
        let member = |id| node.info(&format!("raft_member_{id}")).expect("it has three members");
        let address = |member: String| member["peer=".len()..].split(',').next().map(str::to_owned);
        ([1, 2, 3].map(member).map(|it| address(it).expect("it has an address")), users)
    };
    let start_copy = |id: usize, name: &str, addresses: &[String; 3], expected: &str| {
        let [path, log] = ["data", "log"].map(|it| dir.path().join(format!("{name}{id}-{it}")));
        copy_dir(cluster.dirs[id - 1].path(), &path);
        let [first, second, third] = addresses;
        let (members, log) = (format!("1={first},2={second},3={third}"), log.display().to_string());
        let flags = format!(
            "--node-id {id} --cluster {members} --adopt-copy --requirepass copy --logfile {log}"
        );
        (Node::start(&path, &flags.split(' ').collect::<Vec<_>>()), log, expected.to_owned())
    };
    cluster.assert_equal();
    let before = describe(&cluster.nodes[1]);
    let [new, mut mixed] =
        [[(); 3].map(|()| format!("127.0.0.1:{}", free_port())), before.0.clone()];
    mixed[0] = format!("127.0.0.1:{}", free_port());
    let mut copies: Vec<_> =
        (1..=3).map(|id| start_copy(id, "all", &new, "Ready to accept")).collect();
    copies.push(start_copy(1, "one", &mixed, "`no-quorum`"));
    copies.iter().for_each(|(_, log, expected)| drop(wait_for_log(log, expected)));
    assert_eq!(query(&mut cluster.nodes[1].client(), "SET key 1"), "OK");
    assert!(cluster.nodes[1..].iter().all(|node| describe(node) == before));
}
