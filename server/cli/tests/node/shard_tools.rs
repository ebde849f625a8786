//! `steadfast shard`, and what the other tools do on a shard.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use steadfast_core::base::key_hash::slot_of;

use crate::harness::{Node, free_port, query, steadfast, wait_for};
use crate::shards::Shards;

/// Runs a tool against `node`, or without a node. Returns its exit code and both of its outputs.
fn run(node: Option<&Node>, line: &str) -> (i32, String) {
    let mut command = steadfast(&line.split(' ').collect::<Vec<_>>());
    command.args(node.iter().flat_map(|node| ["-p".to_owned(), node.port.to_string()]));
    let output = command.output().expect("run steadfast");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("the tool exits"), text)
}

#[track_caller]
fn check(node: Option<&Node>, line: &str, code: i32, expected: &str) -> String {
    let result = run(node, line);
    assert!(result.0 == code && result.1.contains(expected), "{line}: {result:?}");
    result.1
}

/// Returns the command line that creates these shards, once their nodes are ready.
fn create(shards: &[(&str, &Node)]) -> String {
    shards.iter().fold("shard create".to_owned(), |line, (name, node)| {
        drop(node.client());
        format!("{line} {name}=127.0.0.1:{}", node.port)
    })
}

/// Starts the only node of shard `b` in another directory.
fn start_b(shards: &Shards, dir: &str) -> Node {
    let (members, port) = (format!("1=127.0.0.1:{}", free_port()), free_port().to_string());
    let secret = vec![("STEADFAST_SHARD_SECRET", PathBuf::from(crate::shards::SECRET))];
    let flags = ["--shard", "b", "--node-id", "1", "--cluster", &members, "--cluster-port", &port];
    Node::start_with_env(secret, &shards.dir.path().join(dir), &flags)
}

#[test]
fn create_changes_nothing_until_its_checks_pass_and_waits_for_the_links() {
    let mut shards = Shards::start_without_slots(2, 1, &[]);
    let secret = shards.dir.path().join("secret");
    fs::write(&secret, "the secret of another deployment").expect("write file");
    shards.nodes[1][0].kill_and_restart_with(&["--shard-secret-file", &secret.to_string_lossy()]);
    let (a, b) = (&shards.nodes[0][0], &shards.nodes[1][0]);
    let both = create(&[("a", a), ("b", b)]);
    check(None, &create(&[("a", a), ("a", a)]), 1, "listed twice");
    check(None, &create(&[("a", b), ("b", a)]), 1, "is a node of shard b, not of shard a");
    assert_eq!(query(&mut b.client(), "ACL SETUSER ann"), "OK");
    check(None, &both, 1, "queue rules of shard b differ");
    assert_eq!(query(&mut b.client(), "ACL DELUSER ann"), "1");
    check(Some(a), "shard status", 2, "shard a has no slots");
    check(Some(b), "shard feed events EVENTS A", 1, "shard b has no slots");

    check(None, &format!("{both} --timeout 0"), 1, "the same shard secret");
    check(Some(a), "shard status", 1, "shard a: node 1: no link to node 1 of shard b");
    shards.nodes[1][0].kill_and_restart_with(&[]);
    let (a, b) = (&shards.nodes[0][0], &shards.nodes[1][0]);
    check(None, &create(&[("a", a), ("b", b)]), 0, "shard b owns slots 8192-16383");
    assert_eq!(query(&mut b.client(), "SET foo 1"), "OK");
    let json = check(Some(a), "shard status --json", 0, r#""slots":[[8192,16383]]"#);
    assert!(json.contains(r#""keys":0"#) && json.contains(r#""keys":1"#), "{json}");
    check(None, &create(&[("b", b), ("a", a)]), 1, "another layout: a 0-8191, b 8192-16383");
}

#[test]
fn a_lost_shard_can_be_recovered_but_not_replaced() {
    let mut shards = Shards::start(2, 1, &[]);
    assert_eq!(query(&mut shards.client(1), "SET foo kept"), "OK");
    let (a, dir) = (shards.nodes[0].remove(0), shards.dir.path().display().to_string());
    check(Some(&a), &format!("backup {dir}/a.rdb"), 0, "only shard a");
    shards.nodes[1][0].kill();
    wait_for("shard b is reported", || (run(Some(&a), "shard status").0 == 2).then_some(()));
    check(Some(&a), &format!("restore {dir}/a.rdb"), 1, "shard b is not available");

    let empty = start_b(&shards, "empty");
    check(None, &create(&[("a", &a), ("b", &empty)]), 1, "is not the Raft group");
    check(None, &format!("export {dir}/b.rdb --dir {dir}/b1"), 0, "only shard b");
    check(None, &format!("recover --dir {dir}/b1 --output {dir}/recovered"), 0, "--shard b");
    let b = start_b(&shards, "recovered");
    check(None, &create(&[("a", &a), ("b", &b)]), 0, "is connected");
    check(Some(&a), "shard status", 0, "health: healthy");
    check(None, &format!("cli -c -p {} GET foo", a.port), 0, "kept");
}

#[test]
fn cli_follows_the_redirect_of_a_subscription() {
    let shards = Shards::start(2, 1, &[]);
    let (port, mut owner) = (shards.nodes[0][0].port.to_string(), shards.client(1));
    let mut cli = steadfast(&["cli", "-c", "-p", &port, "SSUBSCRIBE", "foo"]);
    let mut cli = cli.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawn steadfast");
    wait_for("it has subscribed", || (query(&mut owner, "SPUBLISH foo hi") == "1").then_some(()));
    drop(shards);
    cli.wait().expect("the tool exits with its connection");
}

#[test]
fn tools_cover_one_shard_and_refuse_the_data_of_others() {
    let shards = Shards::start(2, 1, &[]);
    let (a, b) = (Some(&shards.nodes[0][0]), Some(&shards.nodes[1][0]));
    let (dir, mut client) = (shards.dir.path().display(), shards.client(1));
    let feeds = check(a, "shard feed events EVENTS $", 0, "events:{");
    let feeds: Vec<&str> = feeds.lines().collect();
    assert_eq!(feeds.iter().map(|key| slot_of(key.as_bytes())).collect::<Vec<_>>(), [0, 8192]);
    assert_eq!(query(&mut shards.client(0), "SET bar 1"), "OK");
    for line in ["SET foo 1", "SET x 1", "QUEUE SET jobs*", "FT.CREATE i SCHEMA n NUMERIC"] {
        assert_eq!(query(&mut client, line), "OK");
    }
    let describe = ["DBSIZE", "FEED LIST", "QUEUE LIST", &format!("XLEN {}", feeds[1]), "FT._LIST"];
    let state = || describe.map(|line| query(&mut shards.client(1), line));
    let before = state();
    assert_eq!((&*before[0], &*before[3]), ("3", "2"));

    check(b, &format!("backup {dir}/b.rdb"), 0, "only shard b");
    check(None, &format!("check {dir}/b.rdb"), 0, "only shard b");
    check(b, "cluster status", 0, "only shard b");
    check(b, "cluster finalize-upgrade", 0, "only shard b");
    check(None, &format!("cli --scan -p {}", shards.nodes[1][0].port), 0, "only shard b");
    check(None, &format!("history key bar --dir {dir}/b1"), 1, "belongs to shard a");

    // A cluster without shards can hold the data of all shards, but a shard cannot.
    let whole = Node::start(&shards.dir.path().join("whole"), &[]);
    let from = format!("import --from 127.0.0.1:{}", shards.nodes[0][0].port);
    check(Some(&whole), &from, 0, "all 2 primaries");
    assert_eq!(query(&mut whole.client(), "EXISTS foo bar x"), "3");
    check(Some(&whole), &format!("backup {dir}/whole.rdb"), 0, "5 keys");
    assert_eq!(query(&mut whole.client(), &format!("FEED DEL {}", feeds[0])), "1");
    check(Some(&whole), &format!("restore {dir}/b.rdb --empty-first"), 0, "only shard b");
    check(Some(&whole), &format!("backup {dir}/feeds.rdb"), 0, "3 keys");
    for (line, reason) in [
        (format!("restore {dir}/feeds.rdb"), "cannot load the feeds"),
        (format!("restore {dir}/whole.rdb"), "only the keys of slots 8192-16383"),
        (format!("restore --to latest --dir {dir}/a1 --other-cluster"), "comes from shard a"),
        (from, "can load only an RDB file"),
    ] {
        check(b, &format!("{line} --empty-first"), 1, reason);
        assert_eq!(state(), before, "{line}");
    }
    check(a, &format!("restore {dir}/b.rdb --empty-first"), 1, "comes from shard b");

    for line in [&*format!("FEED DEL {}", feeds[1]), "QUEUE DEL jobs*", "DEL foo"] {
        assert_eq!(query(&mut client, line), "1");
    }
    assert_eq!(query(&mut client, "FT.DROPINDEX i"), "OK");
    check(b, &format!("restore {dir}/b.rdb --empty-first"), 0, "only the keys of shard b");
    assert_eq!(state(), before);
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    let undo = format!("restore --to before-flush --dir {dir}/b1");
    check(b, &format!("{undo} --missing-only"), 0, "only the keys of shard b");
    check(b, &format!("{undo} --empty-first"), 0, "first deleted 3 keys");
    assert_eq!(query(&mut client, "GET foo"), "1");
}
