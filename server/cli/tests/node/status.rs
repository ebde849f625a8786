//! `steadfast status`, and the mistakes that it reports before they cause an outage.

use std::fs;

use crate::certificates::{Identity, authority};
use crate::harness::{Node, TempDir, free_port, query, steadfast, wait_for, wait_for_log};
use crate::logins::assert_logins;
use crate::three_nodes::Cluster;

/// Runs `steadfast status` until it exits with `code` and prints `text`.
pub(crate) fn wait_for_status(node: &Node, flags: &[&str], code: i32, text: &str) {
    wait_for(&format!("the status is {code} and says `{text}`"), || {
        let output = steadfast(&["status", "-p", &node.port.to_string()])
            .args(flags)
            .output()
            .expect("the tool runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        (output.status.code() == Some(code) && printed.contains(text)).then_some(())
    });
}

fn wait_until_healthy(node: &Node) {
    wait_for_status(node, &[], 0, "health: healthy");
}

/// Waits until the node reports a problem, and checks that it stays ready.
fn wait_for_warning(node: &Node, text: &str) {
    wait_for_status(node, &[], 1, text);
    assert_eq!(node.info("health_ready").as_deref(), Some("1"));
}

fn download(node: &Node, dir: &TempDir) {
    drop(node.client());
    let mut cli = steadfast(&["cli", "-p", &node.port.to_string(), "--rdb"]);
    assert!(cli.arg(dir.path().join("dump.rdb")).output().expect("the tool runs").status.success());
}

#[test]
fn file_that_would_stop_a_restart_is_reported_until_it_is_repaired() {
    let dir = TempDir::new();
    let config =
        format!("aclfile {0}/users\ncluster-secret-file {0}/secret\n", dir.path().display());
    let files = [
        ("redis.conf", &*config, "maxmemroy 1", "Did you mean `maxmemory`"),
        ("redis.conf", &*config, "unixsocket /nowhere/socket", "cannot create /nowhere/socket"),
        ("users", "", "user bob +nonsense", "Unknown command"),
        ("secret", "the current secret", "another secret", "would reject the new cluster secret"),
    ];
    files.iter().for_each(|(name, good, ..)| fs::write(dir.path().join(name), good).unwrap());
    let flags = ["--node-id", "1", "--cluster", &format!("1=127.0.0.1:{}", free_port())];
    let node = Node::start_with_file(
        Some(&dir.path().join("redis.conf")),
        &dir.path().join("data"),
        &flags,
    );
    wait_until_healthy(&node);
    for (name, good, bad, text) in files {
        fs::write(dir.path().join(name), bad).unwrap();
        wait_for_warning(&node, text);
        fs::write(dir.path().join(name), good).unwrap();
        wait_until_healthy(&node);
    }
    fs::remove_file(dir.path().join("data/log-0000000000000001")).unwrap();
    wait_for_warning(&node, "has been deleted");
}

#[test]
fn own_backup_is_set_aside_and_a_foreign_one_is_refused() {
    let (dir, other_dir) = (TempDir::new(), TempDir::new());
    let (mut node, other) = (Node::start(dir.path(), &[]), Node::start(other_dir.path(), &[]));
    for count in ["1", "2"] {
        download(&node, &dir);
        query(&mut node.client(), "INCR later");
        node.kill_and_restart_with(&[]);
        assert_eq!(query(&mut node.client(), "GET later"), count);
    }
    for name in ["dump.rdb.not-loaded-1", "dump.rdb.not-loaded-2"] {
        wait_for_warning(&node, &format!("steadfast restore {}", dir.path().display()));
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    wait_until_healthy(&node);
    download(&other, &dir);
    wait_for_warning(&node, "would not survive a restart");
    node.kill();
    assert!(node.restart_error().contains("--import-redis"));
}

#[test]
fn bad_renewal_is_rejected_and_the_ca_can_be_changed() {
    let (old, new, dir) = (authority(), authority(), TempDir::new());
    let (identity, log) = (Identity::new("127.0.0.1", &old, &old), dir.path().join("log"));
    let flags = ["--tls-cluster", "yes", "--logfile", log.to_str().unwrap()];
    let mut cluster = Cluster::start(&[&flags[..], &identity.flags()].concat());
    let trust = |pem: String| fs::write(&identity.settings.ca_file, pem).unwrap();
    wait_until_healthy(&cluster.nodes[0]);
    identity.renew("another-host", &old);
    wait_for_warning(&cluster.nodes[0], "not valid for name");
    // The certificate and the CA fit each other, but not the other nodes.
    identity.renew("127.0.0.1", &new);
    trust(new.pem());
    wait_for_warning(&cluster.nodes[0], "UnknownIssuer");

    identity.renew("127.0.0.1", &old);
    let wait_for_reloads = |number: usize| {
        wait_for("all nodes have reloaded", || {
            (wait_for_log(&log, "").matches("reloaded the TLS").count() >= 3 * number).then_some(())
        });
    };
    trust(old.pem() + &new.pem());
    wait_for_reloads(1);
    identity.renew("127.0.0.1", &new);
    wait_for_reloads(2);
    trust(new.pem());
    wait_for_reloads(3);
    cluster.nodes[2].kill_and_restart_with(&[]);
    wait_until_healthy(&cluster.nodes[2]);
}

#[test]
fn certificate_from_a_ca_that_the_peers_lack_is_reported() {
    let (old, new) = (authority(), authority());
    let [shared, own] = [(); 2].map(|()| Identity::new("127.0.0.1", &old, &old));
    let mut cluster = Cluster::start(&[&["--tls-cluster", "yes"][..], &shared.flags()].concat());
    wait_until_healthy(&cluster.nodes[0]);
    cluster.nodes[0].kill_and_restart_with(&own.flags());
    wait_until_healthy(&cluster.nodes[0]);
    fs::write(&own.settings.ca_file, old.pem() + &new.pem()).unwrap();
    own.renew("127.0.0.1", &new);
    wait_for_warning(&cluster.nodes[0], "node 1: node 2 does not trust the certificate");
    fs::write(&shared.settings.ca_file, old.pem() + &new.pem()).unwrap();
    wait_until_healthy(&cluster.nodes[0]);
}

#[test]
fn running_archiver_counts_as_a_backup() {
    let (dir, archive) = (TempDir::new(), TempDir::new());
    let node = Node::start(dir.path(), &[]);
    wait_for_status(&node, &[], 0, "last backup: none known");
    let mut command = steadfast(&["archive", "--dir"]);
    let mut archiver = command.arg(dir.path()).arg("--to").arg(archive.path()).spawn().unwrap();
    wait_for_status(&node, &[], 0, "last backup: 2");
    archiver.kill().unwrap();
    archiver.wait().unwrap();
}

#[test]
fn member_that_restarts_alone_is_critical() {
    let mut cluster = Cluster::start(&["--requirepass", "secret"]);
    assert_logins(&cluster.nodes, &["secret"], &[]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].restart();
    wait_for_status(&cluster.nodes[0], &["-a", "secret"], 2, "Start the nodes that are down");
}

#[test]
fn flags_for_one_start_are_noted() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--reapply-config", "--import-redis", "newer"]);
    for flag in ["--reapply-config", "--import-redis newer"] {
        wait_for_status(&node, &[], 0, &format!("{flag} turns off a safety check"));
    }
}

#[test]
fn incomplete_growth_is_noted() {
    let dir = TempDir::new();
    let secret = dir.path().join("secret").display().to_string();
    fs::write(&secret, "the secret of this cluster").unwrap();
    let [first, second] = [1, 2].map(|id| format!("{id}=127.0.0.1:{}", free_port()));
    let start = |id: &str, flags: &[&str]| {
        let common = ["--node-id", id, "--cluster-secret-file", &secret];
        Node::start(&dir.path().join(id), &[&common, flags].concat())
    };
    let nodes = [start("1", &["--cluster", &first]), start("2", &["--cluster", &second, "--join"])];
    wait_until_healthy(&nodes[0]);
    let added = steadfast(&["cluster", "add", &second, "-p", &nodes[0].port.to_string()]).output();
    assert!(added.unwrap().status.success());
    for note in ["--cluster does not list all members", "a cluster with two voters"] {
        wait_for_status(&nodes[0], &[], 0, note);
    }
}

/// `redis-cli --rdb - > dump.rdb` leaves such a file if it fails.
#[test]
fn empty_dump_does_not_stop_a_restart() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    query(&mut node.client(), "SET key kept");
    fs::write(dir.path().join("dump.rdb"), "").unwrap();
    node.kill_and_restart_with(&[]);
    assert_eq!(query(&mut node.client(), "GET key"), "kept");
    wait_until_healthy(&node);
}
