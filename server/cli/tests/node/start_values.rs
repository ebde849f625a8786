//! How startup applies the replicated settings from flags and files (docs/security.md), on a single
//! node and on a cluster.

use std::fs;

use crate::harness::{Client, Node, TempDir, free_port, query, steadfast, wait_for, wait_for_log};
use crate::logins::{accepts_login, assert_logins, log_in, run};
use crate::status::wait_for_status;
use crate::three_nodes::Cluster;

/// Runs a test on a single node and on a three-node cluster, both started without extra flags.
fn on_one_and_three(test: impl Fn(&mut [Node])) {
    let (dir, mut cluster) = (TempDir::new(), Cluster::start(&[]));
    for nodes in [&mut [Node::start(dir.path(), &[])][..], &mut cluster.nodes] {
        assert_logins(nodes, &[""], &[]);
        test(nodes);
    }
}

/// Restarts the first node with these flags, and waits until it has started.
fn restart_first(nodes: &mut [Node], flags: &[&str]) {
    nodes[0].kill_and_restart_with(flags);
    accepts_login(&nodes[0], "");
}

fn assert_setting(nodes: &[Node], name: &str, value: &str) {
    for node in nodes {
        let reply = query(&mut log_in(node, ""), &format!("CONFIG GET {name}"));
        assert_eq!(reply, format!("[{name} {value}]"));
    }
}

/// A changed flag applies to all nodes, and removing a flag restores the default only on a single
/// node. A setting that was never given as a flag keeps its value.
#[test]
fn removed_flag_takes_effect_only_on_a_single_node() {
    on_one_and_three(|nodes| {
        restart_first(nodes, &["--maxmemory", "16000000", "--maxmemory-policy", "allkeys-lru"]);
        assert_setting(nodes, "maxmemory-policy", "allkeys-lru");
        run(&mut log_in(&nodes[0], ""), "CONFIG SET lfu-log-factor 3");
        restart_first(nodes, &["--maxmemory", "512000000", "--notify-keyspace-events", "Ex"]);
        assert_setting(nodes, "maxmemory", "512000000");
        assert_setting(
            nodes,
            "maxmemory-policy",
            if nodes.len() == 1 { "noeviction" } else { "allkeys-lru" },
        );
        assert_setting(nodes, "notify-keyspace-events", "xE");
        assert_setting(nodes, "lfu-log-factor", "3");
    });
}

/// After a restart, an unchanged flag overrides CONFIG SET on a single node. In a cluster it does
/// so only with `--reapply-config`.
#[test]
fn an_unchanged_flag_wins_only_on_a_single_node() {
    on_one_and_three(|nodes| {
        let flags = ["--maxmemory", "16000000"];
        restart_first(nodes, &flags);
        run(&mut log_in(&nodes[0], ""), "CONFIG SET maxmemory 32000000");
        // the next startup reads the recorded flags from a snapshot
        assert_eq!(query(&mut log_in(&nodes[0], ""), "SAVE"), "OK");
        restart_first(nodes, &flags);
        assert_setting(nodes, "maxmemory", if nodes.len() == 1 { "16000000" } else { "32000000" });
        restart_first(nodes, &[flags[0], flags[1], "--reapply-config"]);
        assert_setting(nodes, "maxmemory", "16000000");
    });
}

/// Adding an ACL file protects a server that had no password. Editing the file revokes every user
/// and password that it no longer lists, including those added by ACL SAVE.
#[test]
fn acl_file_takes_effect_after_restart() {
    on_one_and_three(|nodes| {
        let dir = TempDir::new();
        let file = dir.path().join("users.acl").display().to_string();
        let restart_with = |nodes: &mut [Node], users: &str| {
            fs::write(&file, format!("user default off\n{users}"))
                .expect("the directory is writable");
            restart_first(nodes, &["--aclfile", &file]);
        };
        restart_with(nodes, "user app on >leaked ~* +@all\nuser former on >x ~* +@all\n");
        assert_logins(nodes, &["app leaked", "former x"], &[""]);
        let fresh = "user app on >fresh ~* +@all\n";
        restart_with(nodes, fresh);
        assert_logins(nodes, &["app fresh"], &["", "app leaked", "former x"]);

        let mut client = log_in(&nodes[0], "app fresh");
        for line in ["ACL SETUSER saved on >y ~* +@all", "ACL SAVE", "SET committed 1"] {
            run(&mut client, line);
        }
        restart_with(nodes, fresh);
        assert_logins(nodes, &["app fresh"], &["saved y"]);
    });
}

/// A changed password replaces the old one, and adding a user does not affect it. In a cluster, removing
/// the flags never removes the password.
#[test]
fn requirepass_follows_the_flags() {
    on_one_and_three(|nodes| {
        restart_first(nodes, &["--requirepass", "old"]);
        assert_logins(nodes, &["old"], &[""]);
        restart_first(nodes, &["--requirepass", "new", "--user", "bob", "on", ">b", "~*", "+@all"]);
        assert_logins(nodes, &["new", "bob b"], &["", "old"]);
        restart_first(nodes, &[]);
        if nodes.len() > 1 {
            assert_logins(nodes, &["new", "bob b"], &[""]);
            wait_for_status(
                &nodes[1],
                &["-a", "new"],
                0,
                "note: node 1: the flags and files lack the ACL users",
            );
            restart_first(nodes, &["--reapply-config"]);
            assert_logins(nodes, &["new", "bob b"], &[""]);
        } else {
            assert_logins(nodes, &[""], &["bob b"]);
        }
    });
}

#[test]
fn changed_flag_applies_only_while_the_cluster_has_the_previous_one() {
    let mut cluster = Cluster::start(&["--requirepass", "first", "--maxmemory", "16000000"]);
    assert_logins(&cluster.nodes, &["first"], &[]);
    run(
        &mut log_in(&cluster.nodes[1], "first"),
        "CONFIG SET requirepass current maxmemory 32000000",
    );
    cluster.nodes[0].kill();
    cluster.nodes[0].restart_once_with(&["--requirepass", "leaked"]);
    assert_eq!(cluster.nodes[0].exit_code(), Some(1));
    cluster.nodes[0].restart_once_with(&["--requirepass", "current", "--maxmemory", "8000000"]);
    assert_logins(&cluster.nodes, &["current"], &["first", "leaked"]);
    let reply = query(&mut log_in(&cluster.nodes[0], "current"), "CONFIG GET maxmemory");
    assert_eq!(reply, "[maxmemory 32000000]");
    wait_for_status(&cluster.nodes[1], &["-a", "current"], 0, "not `8000000` as in the flags");
}

#[test]
fn node_that_grows_into_a_cluster_keeps_its_password() {
    let dir = TempDir::new();
    let mut nodes = [Node::start(dir.path(), &[])];
    restart_first(&mut nodes, &["--requirepass", "secret"]);
    assert_logins(&nodes, &["secret"], &[""]);
    restart_first(
        &mut nodes,
        &["--node-id", "1", "--cluster", &format!("1=127.0.0.1:{}", free_port())],
    );
    assert_logins(&nodes, &["secret"], &[""]);
    restart_first(&mut nodes, &[]);
    assert_logins(&nodes, &["secret"], &[""]);
}

#[test]
fn password_that_is_not_in_effect_is_reported() {
    let (dir, member) = (TempDir::new(), format!("1=127.0.0.1:{}", free_port()));
    let node = Node::start(
        dir.path(),
        &["--node-id", "1", "--cluster", &member, "--requirepass", "secret"],
    );
    run(&mut log_in(&node, "secret"), "CONFIG SET requirepass ");
    wait_for_status(&node, &[], 1, "the cluster requires none");
}

/// An operator can regain access from the command line, whatever the state of the `default` user.
/// Other users are kept.
#[test]
fn reapply_config_ends_a_lockout() {
    on_one_and_three(|nodes| {
        let mut client = log_in(&nodes[0], "");
        run(&mut client, "ACL SETUSER app on >a ~* +@all");
        run(&mut client, "ACL SETUSER default reset");
        restart_first(nodes, &[]);
        assert_logins(nodes, &["app a"], &[""]);
        restart_first(nodes, &["--requirepass", "known", "--reapply-config"]);
        assert_logins(nodes, &["known", "app a"], &[""]);
    });
}

/// The next startup does not treat the output of CONFIG REWRITE as a change, but does apply a later
/// edit of `requirepass` in that file, once the cluster has the rewritten password again.
#[test]
fn a_rewritten_file_can_be_edited() {
    let (dir, ports) = (TempDir::new(), [free_port(), free_port(), free_port()]);
    let members =
        format!("1=127.0.0.1:{},2=127.0.0.1:{},3=127.0.0.1:{}", ports[0], ports[1], ports[2]);
    let file = dir.path().join("redis.conf");
    fs::write(&file, "requirepass first\n").expect("the directory is writable");
    let mut nodes = ["1", "2", "3"].map(|id| {
        let flags = ["--node-id", id, "--cluster", &members];
        Node::start_with_file((id == "1").then_some(&file), &dir.path().join(id), &flags)
    });
    let mut client = log_in(&nodes[0], "first");
    for line in ["CONFIG SET requirepass second", "CONFIG REWRITE", "CONFIG SET requirepass third"]
    {
        run(&mut client, line);
    }
    restart_first(&mut nodes, &[]);
    assert_logins(&nodes, &["third"], &["first", "second"]);
    run(&mut log_in(&nodes[0], "third"), "CONFIG SET requirepass second");
    let text = fs::read_to_string(&file).expect("the file was rewritten");
    fs::write(&file, text.replace("second", "fourth")).expect("the directory is writable");
    restart_first(&mut nodes, &[]);
    assert_logins(&nodes, &["fourth"], &["second", "third"]);
}

/// If a member's config file is reset to its original contents after CONFIG REWRITE, as happens in
/// Kubernetes, the cluster keeps its password.
#[test]
fn the_original_file_keeps_a_password_that_was_only_rewritten() {
    for (original, restarts) in [("", 0), ("first", 0), ("first", 1)] {
        check_reset_file(original, restarts);
    }
}

/// `original` is the password in the original file, if any. The node restarts `restarts` times before
/// its file is reset.
fn check_reset_file(original: &str, restarts: usize) {
    let text = if original.is_empty() { String::new() } else { format!("requirepass {original}") };
    let (dir, ports) = (TempDir::new(), [free_port(), free_port(), free_port()]);
    let members =
        format!("1=127.0.0.1:{},2=127.0.0.1:{},3=127.0.0.1:{}", ports[0], ports[1], ports[2]);
    let file = dir.path().join("redis.conf");
    fs::write(&file, &text).expect("the directory is writable");
    let mut nodes = ["1", "2", "3"].map(|id| {
        let flags = ["--node-id", id, "--cluster", &members];
        Node::start_with_file((id == "1").then_some(&file), &dir.path().join(id), &flags)
    });
    assert_logins(&nodes, &[original], &[]);
    let mut client = log_in(&nodes[0], original);
    for line in ["CONFIG SET requirepass secret", "CONFIG REWRITE", "SET committed 1"] {
        run(&mut client, line);
    }
    (0..restarts).for_each(|_| restart_first(&mut nodes, &[]));
    fs::write(&file, &text).expect("the directory is writable");
    for _ in 0..2 {
        restart_first(&mut nodes, &[]);
        assert_logins(&nodes, &["secret"], &[original]);
    }
}

/// Without a majority, a member serves no clients and does not record its changed flags. It applies
/// the change once a majority is available, even if it restarts again in the meantime.
#[test]
fn a_change_waits_for_a_majority() {
    let mut cluster = Cluster::start(&["--requirepass", "old"]);
    assert_logins(&cluster.nodes, &["old"], &[]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    let port = cluster.nodes[0].port;
    let restart = |node: &mut Node| {
        node.kill_and_restart_with(&["--requirepass", "new"]);
        let mut early = wait_for("the node is listening", || Client::connect(port).ok());
        for (line, expected) in [
            ("AUTH old", "-LOADING"),
            ("HELLO 3 AUTH default old", "-LOADING"),
            ("RESET", "RESET"),
            ("INFO", "-NOAUTH"),
            ("HELLO 3", "-NOAUTH"),
        ] {
            let reply = query(&mut early, line);
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
        early
    };
    // The commands after a rejected MULTI must not run once the node serves.
    let mut transaction = restart(&mut cluster.nodes[0]);
    assert!(query(&mut transaction, "MULTI").starts_with("-NOAUTH"));
    let _ = transaction.send(&["PING"]); // the connection may be closed already
    assert!(transaction.receive().is_err());
    let mut early = restart(&mut cluster.nodes[0]);
    cluster.nodes[1..].iter_mut().for_each(Node::restart);
    assert_logins(&cluster.nodes, &["new"], &["", "old"]);
    assert!(query(&mut early, "GET key").starts_with("-NOAUTH"));
}

/// A joining node adopts the cluster's values and logs a warning. Later changes to its flags apply
/// like those of any member.
#[test]
fn a_joining_node_adopts_the_values_of_the_cluster() {
    let dir = TempDir::new();
    let secret = dir.path().join("secret").display().to_string();
    fs::write(&secret, "the secret of this cluster").expect("the directory is writable");
    let cluster = Cluster::start(&["--requirepass", "shared", "--cluster-secret-file", &secret]);
    assert_logins(&cluster.nodes, &["shared"], &[]);
    let (log, member) = (dir.path().join("log"), format!("4=127.0.0.1:{}", free_port()));
    let node_flags = [
        "--cluster-secret-file",
        &secret,
        "--requirepass",
        "hunter2",
        "--maxmemory",
        "7000000",
        "--logfile",
        &log.display().to_string(),
    ];
    let flags = [&["--node-id", "4", "--cluster", &member, "--join"], &node_flags[..]].concat();
    let mut joined = [Node::start(&dir.path().join("data"), &flags)];
    let port = cluster.nodes[0].port.to_string();
    let added = steadfast(&["cluster", "add", &member, "--port", &port, "-a", "shared"]).output();
    let added = added.expect("the tool runs");
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    assert_eq!(query(&mut Client::connect(joined[0].port).unwrap(), "AUTH shared"), "OK");
    assert_logins(&joined, &["shared"], &["", "hunter2"]);
    wait_for_log(&log, "# maxmemory is `0` in this cluster, not `7000000`");
    assert!(!wait_for_log(&log, "(requirepass)").contains("hunter2"));

    restart_first(&mut joined, &["--lfu-log-factor", "3"]);
    let reply = query(&mut log_in(&cluster.nodes[0], "shared"), "CONFIG GET lfu-log-factor");
    assert_eq!(reply, "[lfu-log-factor 3]");
}
