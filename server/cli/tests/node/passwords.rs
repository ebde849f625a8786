//! Tests of setting, rotating and revoking the password that all nodes share (docs/security.md).

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use steadfast_core::acl::{hash_password, hex};

use crate::harness::{Client, Node, TempDir, format_reply, query, steadfast};
use crate::logins::{assert_logins, log_in, run};
use crate::three_nodes::Cluster;

/// CONFIG SET on one node protects all nodes. Only that node can show the password; the others show
/// a placeholder. Setting the password to that placeholder is a no-op.
#[test]
fn config_set_requirepass_applies_to_all_nodes() {
    let cluster = Cluster::start(&[]);
    let mut clients: Vec<Client> = cluster.nodes.iter().map(|node| log_in(node, "")).collect();
    run(&mut clients[0], "CONFIG SET requirepass secret");
    assert_logins(&cluster.nodes, &["secret"], &[""]);
    clients.iter_mut().for_each(|client| run(client, "SET connection stays"));
    assert_eq!(query(&mut clients[0], "CONFIG GET requirepass"), "[requirepass secret]");
    assert_eq!(query(&mut clients[1], "CONFIG GET requirepass"), "[requirepass (redacted)]");
    run(&mut clients[1], "CONFIG SET requirepass (redacted)");
    assert_logins(&cluster.nodes, &["secret"], &["", "(redacted)"]);
    run(&mut clients[2], "CONFIG SET requirepass ");
    assert_logins(&cluster.nodes, &[""], &[]);
    assert_eq!(query(&mut clients[0], "CONFIG GET requirepass"), "[requirepass ]");
}

/// Every command that revokes a password in Redis also revokes a password that was given as a flag,
/// on all nodes. The client that sent the command stays connected.
#[test]
fn every_revocation_applies_to_all_nodes() {
    let cluster = Cluster::start(&["--requirepass", "old"]);
    run(&mut log_in(&cluster.nodes[0], "old"), "ACL SETUSER admin on >a ~* +@all");
    let hash = String::from_utf8(hex(&hash_password(b"old"))).expect("hex digits are ASCII");
    let by_hash = format!("ACL SETUSER default !{hash}");
    let revocations = [
        "CONFIG SET requirepass new",
        "ACL SETUSER default resetpass",
        "ACL SETUSER default <old",
        &by_hash,
        "ACL SETUSER default off",
        "ACL SETUSER default reset on >new ~* +@all",
    ];
    for (line, node) in revocations.into_iter().zip(cluster.nodes.iter().cycle()) {
        let mut client = log_in(node, "old");
        run(&mut client, line);
        assert_logins(&cluster.nodes, &["admin a"], &["", "old"]);
        run(&mut client, "ACL SETUSER default on resetpass >old");
    }
}

/// CLIENT KILL USER closes the user's connections on all nodes, except for the connection that sent
/// the command.
#[test]
fn client_kill_user_reaches_all_nodes() {
    let cluster = Cluster::start(&["--user", "bob", "on", ">b", "~*", "+@all"]);
    let mut killed: Vec<Client> = cluster.nodes.iter().map(|node| log_in(node, "bob b")).collect();
    let (mut killer, mut other) =
        (log_in(&cluster.nodes[0], "bob b"), log_in(&cluster.nodes[1], ""));
    assert_eq!(query(&mut killer, "CLIENT KILL USER bob"), "1");
    killed.iter_mut().for_each(|client| assert!(client.call(&["GET", "key"]).is_err()));
    run(&mut killer, "SET key 1");
    run(&mut other, "SET key 2");
}

/// ACL LOAD on a node that never saw the plaintext password does not disable authentication.
#[test]
fn acl_load_keeps_a_password_that_was_set_elsewhere() {
    let dir = TempDir::new();
    let file = dir.path().join("users.acl").display().to_string();
    fs::write(&file, "user bob on >b ~* +@all\n").expect("the directory is writable");
    let cluster = Cluster::start(&["--aclfile", &file]);
    run(&mut log_in(&cluster.nodes[0], ""), "CONFIG SET requirepass new");
    assert_logins(&cluster.nodes, &["new"], &[""]);
    run(&mut log_in(&cluster.nodes[1], "new"), "ACL LOAD");
    assert_logins(&cluster.nodes, &["new", "bob b"], &[""]);
}

/// The password on the command line lets an operator back in, even if a `user` line sets a
/// different password for `default`.
#[test]
fn reapply_config_forces_the_password_of_the_flag() {
    let dir = TempDir::new();
    let user = ["--user", "default", "on", ">forgotten", "~*", "+@all"];
    let forced = ["--reapply-config", "--requirepass", "new"];
    let node = Node::start(dir.path(), &[&user[..], &forced].concat());
    assert_logins(&[node], &["new"], &["", "forgotten"]);
}

/// A password that is not UTF-8 prevents startup instead of leaving the server unprotected.
#[test]
fn a_binary_password_in_the_environment_is_refused() {
    let dir = TempDir::new();
    let mut server = Command::new(env!("CARGO_BIN_EXE_steadfast"));
    // Make the directory impossible to create, so that the server exits even if it ignores the
    // password.
    fs::write(dir.path().join("file"), "").expect("the directory is writable");
    server.args(["server", "--dir"]).arg(dir.path().join("file/data"));
    let output = server
        .env("REDIS_PASSWORD", OsStr::from_bytes(b"caf\xe9"))
        .output()
        .expect("the binary runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("REDIS_PASSWORD is not UTF-8"), "{text}");
}

/// ACL LOAD of a file without a `default` user neither removes the current `requirepass` nor
/// restores the password from this node's flags.
#[test]
fn acl_load_leaves_requirepass_alone() {
    let dir = TempDir::new();
    let file = dir.path().join("users.acl").display().to_string();
    fs::write(&file, "user bob on >b ~* +@all\n").expect("the directory is writable");
    let cluster = Cluster::start(&["--aclfile", &file, "--requirepass", "old"]);
    assert_logins(&cluster.nodes, &["old", "bob b"], &[""]);
    run(&mut log_in(&cluster.nodes[0], "old"), "CONFIG SET requirepass new");
    fs::write(&file, "").expect("the directory is writable");
    run(&mut log_in(&cluster.nodes[1], "new"), "ACL LOAD");
    assert_logins(&cluster.nodes, &["new"], &["", "old", "bob b"]);
}

/// A node that has missed a revocation may accept the old password, but the client cannot read or
/// write and is disconnected.
#[test]
fn a_lagging_node_does_not_serve_a_revoked_password() {
    let cluster =
        Cluster::start(&["--requirepass", "old", "--user", "weak", "on", ">w", "~*", "+set"]);
    let mut admin = log_in(&cluster.nodes[0], "old");
    run(&mut admin, "SET key confidential");
    assert_logins(&cluster.nodes, &["old"], &[]);
    revoke_without_third_node(&cluster, &mut admin, "CONFIG SET requirepass new");
    let mut late = Client::connect(cluster.nodes[2].port).expect("the node is listening");
    run(&mut late, "AUTH old");
    late.send(&["SET", "forbidden", "1"]).expect("the request is sent");
    // A read is checked against the user that was logged in when it was sent, regardless of later
    // commands in the pipeline.
    let readers = [
        "GET key\r\n",
        "GET key\r\nRESET\r\n",
        "GET key\r\nEXEC\r\n",
        "GET key\r\nAUTH weak w\r\n",
        "GET key\r\nAUTH weak w\r\nSET other 1\r\n",
        "MULTI\r\nGET key\r\nAUTH weak w\r\nEXEC\r\n",
    ]
    .map(|pipeline| {
        let mut reader = Client::connect(cluster.nodes[2].port).expect("the node is listening");
        reader.send_raw(format!("AUTH old\r\n{pipeline}").as_bytes()).expect("the request is sent");
        assert_eq!(format_reply(&reader.receive().expect("AUTH needs no majority")), "OK");
        (pipeline, reader)
    });
    // Likewise, MONITOR and tracking are checked against the user that was logged in when they
    // started.
    let observers = ["MONITOR", "CLIENT TRACKING ON BCAST"].map(|command| {
        let mut observer = Client::connect(cluster.nodes[2].port).expect("the node is listening");
        run(&mut observer, "AUTH old");
        run(&mut observer, command);
        assert!(logs_in_as_weak(&mut observer), "{command}");
        (command, observer)
    });
    cluster.nodes[..2].iter().for_each(|node| node.signal("CONT"));
    for (pipeline, mut reader) in readers {
        for reply in pipeline.lines().map_while(|_| reader.receive().ok()) {
            assert!(!format_reply(&reply).contains("confidential"), "{pipeline}");
        }
    }
    let reply = late.receive().map(|reply| format_reply(&reply));
    assert!(!reply.as_ref().is_ok_and(|reply| reply == "OK"), "{reply:?}");
    let mut client = log_in(&cluster.nodes[2], "new");
    run(&mut client, "SET later 1");
    assert_eq!(query(&mut client, "EXISTS forbidden"), "0");
    assert!(late.call(&["GET", "later"]).is_err());
    for (command, mut observer) in observers {
        assert!(!logs_in_as_weak(&mut observer), "still connected after {command}");
    }
}

/// A lagging node disconnects a client that started MONITOR or tracking after losing the
/// permission. A client that started earlier stays connected, as in Redis.
#[test]
fn lagging_node_closes_monitor_started_without_permission() {
    let cluster =
        Cluster::start(&["--requirepass", "old", "--user", "weak", "on", ">w", "~*", "+set"]);
    let mut admin = log_in(&cluster.nodes[0], "old");
    run(&mut admin, "ACL SETUSER bob on >b ~* +@all");
    let mut observers = ["MONITOR", "CLIENT TRACKING ON BCAST"].map(|command| {
        let (mut early, late) =
            (log_in(&cluster.nodes[2], "bob b"), log_in(&cluster.nodes[2], "bob b"));
        run(&mut early, command);
        (command, early, late)
    });
    // If the node catches up from a snapshot, it assumes that the revocation happened right after
    // its last applied entry.
    run(&mut log_in(&cluster.nodes[2], "old"), "SET earlier 1");
    revoke_without_third_node(&cluster, &mut admin, "ACL SETUSER bob -monitor -client|tracking");
    for (command, _, late) in &mut observers {
        run(late, command);
    }
    cluster.nodes[..2].iter().for_each(|node| node.signal("CONT"));
    // the node has now applied the revocation
    run(&mut log_in(&cluster.nodes[2], "old"), "SET later 1");
    for (command, mut early, mut late) in observers {
        assert!(logs_in_as_weak(&mut early), "closed after a permitted {command}");
        assert!(!logs_in_as_weak(&mut late), "still connected after {command}");
    }
}

/// Commits `revocation` while the third node is paused. Then pauses the other nodes and resumes the
/// third, which cannot catch up.
fn revoke_without_third_node(cluster: &Cluster, admin: &mut Client, revocation: &str) {
    cluster.nodes[2].pause();
    // This overflows the socket buffers, so the paused node has not received the revocation when
    // the other nodes are paused.
    let filler = format!("SET filler {}", "v".repeat(1 << 20));
    (0..16).for_each(|_| run(admin, &filler));
    run(admin, revocation);
    run(admin, &filler);
    cluster.nodes[..2].iter().for_each(Node::pause);
    cluster.nodes[2].signal("CONT");
}

/// Returns whether the connection is open and `AUTH` succeeds. Skips any MONITOR output.
fn logs_in_as_weak(client: &mut Client) -> bool {
    client.send(&["AUTH", "weak", "w"]).is_ok()
        && std::iter::from_fn(|| client.receive().ok()).any(|reply| format_reply(&reply) == "OK")
}

/// Follows the documented rotation procedure. After each step, both the password that clients
/// currently use and the health check work on every node.
#[test]
fn a_password_is_rotated_without_downtime() {
    let mut cluster = Cluster::start(&["--requirepass", "old"]);
    let check = |nodes: &[Node], accepted: &[&str], rejected: &[&str]| {
        assert_logins(nodes, accepted, rejected);
        let mut ping = steadfast(&["cli", "-p", &nodes[0].port.to_string(), "-e", "ping"]);
        let output = ping.env("REDIS_PASSWORD", "old").env("REDISCLI_AUTH", accepted[0]).output();
        assert_eq!(output.expect("the tool runs").stdout, b"PONG\n");
    };
    check(&cluster.nodes, &["old"], &["new"]);
    let mut pooled = log_in(&cluster.nodes[2], "old");
    run(&mut pooled, "ACL SETUSER default >new");
    cluster.nodes[0].kill_and_restart_with(&[]);
    check(&cluster.nodes, &["new", "old"], &[""]);
    run(&mut pooled, "ACL SETUSER default <old");
    cluster.nodes[0].kill_and_restart_with(&[]);
    check(&cluster.nodes, &["new"], &["", "old"]);
    for at in 0..2 {
        cluster.nodes[at].kill_and_restart_with(&["--requirepass", "new"]);
        check(&cluster.nodes, &["new"], &["", "old"]);
        run(&mut pooled, "SET connection stays");
    }
}
