//! Tests of the `databases` setting on real nodes.

use crate::harness::{Client, Node, TempDir, query, steadfast};
use crate::three_nodes::Cluster;

const OUT_OF_RANGE: &str = "-ERR DB index is out of range";

fn expect(client: &mut Client, steps: &[(&str, &str)]) {
    for (command, reply) in steps {
        assert_eq!(query(client, command), *reply, "{command}");
    }
}

/// High-numbered databases are replicated, and survive a restart from the log and from a snapshot.
#[test]
fn three_nodes_have_1024_databases() {
    let mut cluster = Cluster::start(&["--databases", "1024"]);
    let steps = [("SELECT 1024", OUT_OF_RANGE), ("SELECT 1023", "OK"), ("SET k high", "OK")];
    expect(&mut cluster.nodes[0].client(), &steps);
    expect(
        &mut cluster.nodes[1].client(),
        &[("SELECT 256", "OK"), ("SET k v", "OK"), ("SAVE", "OK")],
    );
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::restart);
    for node in &cluster.nodes {
        let mut client = node.client();
        expect(&mut client, &[("DBSIZE", "0"), ("SELECT 1023", "OK"), ("GET k", "high")]);
        assert!(query(&mut client, "INFO keyspace").contains("\r\ndb256:keys=1,"));
    }
    assert_eq!(query(&mut cluster.nodes[0].client(), "CONFIG SET databases 16"), "OK");
    cluster.assert_equal();
    assert_eq!(query(&mut cluster.nodes[2].client(), "CONFIG GET databases"), "[databases 1024]");
}

/// Restarting with fewer databases, or without the flag, does not make any key inaccessible.
#[test]
fn restart_with_fewer_databases_hides_no_key() {
    let dir = TempDir::new();
    let first = Node::start(dir.path(), &["--databases", "64"]);
    expect(&mut first.client(), &[("SELECT 30", "OK"), ("SET k v", "OK")]);
    drop(first);
    for flags in [&["--databases", "2"][..], &[]] {
        let node = Node::start(dir.path(), flags);
        expect(&mut node.client(), &[("SELECT 30", "OK"), ("GET k", "v")]);
    }
}

/// In a transaction, the reply to `SELECT` matches the database in which the following commands
/// ran.
#[test]
fn select_in_a_transaction_agrees_with_its_writes() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--databases", "2"]);
    let mut client = node.client();
    for command in ["MULTI", "CONFIG SET databases 9", "SELECT 8", "SET k v"] {
        query(&mut client, command);
    }
    assert_eq!(query(&mut client, "EXEC"), format!("[OK {OUT_OF_RANGE} OK]"));
    expect(&mut client, &[("GET k", "v"), ("SELECT 8", "OK"), ("GET k", "Nil")]);
}

/// With `--with-settings`, a restore raises the number of databases to that of the backup.
#[test]
fn a_backup_restores_high_databases() {
    let (from, to, files) = (TempDir::new(), TempDir::new(), TempDir::new());
    let source = Node::start(from.path(), &["--databases", "1024"]);
    let target = Node::start(to.path(), &["--databases", "4"]);
    expect(&mut source.client(), &[("SELECT 1000", "OK"), ("SET k v", "OK")]);
    drop(target.client());
    let file = files.path().join("backup.rdb").display().to_string();
    for (action, node, succeeds) in [
        ("backup", &source, true),
        ("restore", &target, false),
        ("restore --with-settings", &target, true),
    ] {
        let output = steadfast(&[])
            .args(action.split(' '))
            .args([&file, "--port", &node.port.to_string()])
            .output();
        let output = output.expect("run steadfast");
        assert_eq!(output.status.success(), succeeds, "{output:?}");
    }
    expect(&mut target.client(), &[("SELECT 1000", "OK"), ("GET k", "v")]);
}
