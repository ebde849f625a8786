//! `steadfast shard`, and what the other tools do on a shard.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use steadfast_core::base::key_hash::slot_of;

use crate::harness::{Node, TempDir, free_port, query, steadfast, wait_for};
use crate::shards::Shards;

/// Runs a tool against `node`, or without a node. Returns its exit code and both of its outputs.
pub(crate) fn run(node: Option<&Node>, line: &str) -> (i32, String) {
    let mut command = steadfast(&line.split(' ').collect::<Vec<_>>());
    command.args(node.iter().flat_map(|node| ["-p".to_owned(), node.port.to_string()]));
    let output = command.output().expect("run steadfast");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("the tool exits"), text)
}

#[track_caller]
pub(crate) fn check(node: Option<&Node>, line: &str, code: i32, expected: &str) -> String {
    let result = run(node, line);
    assert!(result.0 == code && result.1.contains(expected), "{line}: {result:?}");
    result.1
}

/// Returns the command line that creates these shards, once their nodes are ready.
pub(crate) fn create(shards: &[(&str, &Node)]) -> String {
    shards.iter().fold("shard create".to_owned(), |line, (name, node)| {
        drop(node.client());
        format!("{line} {name}=127.0.0.1:{}", node.port)
    })
}

/// Starts the only node of a shard in another directory.
pub(crate) fn start_shard(shards: &Shards, name: &str, dir: &str) -> Node {
    start_shard_with(shards, name, dir, &[])
}

pub(crate) fn start_shard_with(shards: &Shards, name: &str, dir: &str, more: &[&str]) -> Node {
    let (members, port) = (format!("1=127.0.0.1:{}", free_port()), free_port().to_string());
    let secret = vec![("STEADFAST_SHARD_SECRET", PathBuf::from(crate::shards::SECRET))];
    let flags = ["--shard", name, "--node-id", "1", "--cluster", &members, "--cluster-port", &port];
    Node::start_with_env(secret, &shards.dir.path().join(dir), &[&flags[..], more].concat())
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
    check(None, &create(&[("b", b), ("a", a)]), 3, "another layout: a 0-8191, b 8192-16383");
}

#[test]
fn a_node_without_the_flag_cannot_join_a_shard() {
    let dir = TempDir::new();
    let file = dir.path().join("secret").display().to_string();
    fs::write(&file, "the secret of this one cluster").expect("write file");
    let secret = ["--cluster-secret-file", &file];
    let shards = Shards::start(1, 1, &secret);
    let member = format!("2=127.0.0.1:{}", free_port());
    let flags = [&["--node-id", "2", "--cluster", &member, "--join"][..], &secret].concat();
    let _new = Node::start_with_env(Vec::new(), &shards.dir.path().join("new"), &flags);
    check(Some(&shards.nodes[0][0]), &format!("cluster add {member}"), 1, "the same --shard");
    assert_eq!(query(&mut shards.client(0), "SET foo 1"), "OK");
}

#[test]
fn a_cluster_with_data_grows_and_shrinks() {
    let shards = Shards::start_without_slots(0, 1, &[]);
    let secret = shards.dir.path().join("secret");
    fs::write(&secret, crate::shards::SECRET).expect("write file");
    let (members, port) = (format!("1=127.0.0.1:{}", free_port()), free_port().to_string());
    let mut a =
        Node::start(&shards.dir.path().join("a"), &["--node-id", "1", "--cluster", &members]);
    assert_eq!(query(&mut a.client(), "MSET foo 1 bar 2"), "OK");
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    a.client().call(&["FUNCTION", "LOAD", library]).expect("a reply");
    let secret = secret.to_string_lossy();
    a.kill_and_restart_with(&[
        "--shard",
        "a",
        "--cluster-port",
        &port,
        "--shard-secret-file",
        &secret,
    ]);
    let b = start_shard(&shards, "b", "b");
    let (both, add) =
        (create(&[("a", &a), ("b", &b)]), format!("shard add b=127.0.0.1:{}", b.port));
    check(None, &both, 1, "shard a was founded without --shard");
    let (only, mut client) = (create(&[("a", &a)]), a.client());
    check(None, &format!("{only} --dry-run"), 0, "shard a would get slots 0-16383");
    assert_eq!(["SELECT 2", "SET other 1"].map(|line| query(&mut client, line)), ["OK"; 2]);
    check(None, &only, 1, "only database 0: 2.");
    assert_eq!(query(&mut client, "EXISTS foo bar"), "0");
    check(None, &only, 1, "a client sent EXISTS with keys in several slots");
    for line in ["WATCH foo", "MULTI", "DEL other", "EXEC"] {
        query(&mut client, line);
    }
    check(None, &only, 1, "a client sent EXEC with keys in several slots");
    check(None, &format!("{only} --force"), 0, "shard a owns slots 0-16383");
    let feed = check(Some(&a), "shard feed events EVENTS $", 0, "events:{");
    check(None, &both, 3, "steadfast shard add"); // the Helm chart looks for this exit code
    check(Some(&a), &add, 0, "shard b has joined");
    check(Some(&b), &add, 0, "shard b has joined");
    assert_eq!(query(&mut b.client(), "FCALL one 0"), "1");

    check(Some(&a), "shard move 0-9 --to b", 1, "slots 0 hold the feeds of shard a");
    check(Some(&a), "shard rebalance --dry-run", 0, "8192-16383");
    assert_eq!(query(&mut a.client(), "GET foo"), "1");
    check(Some(&b), "shard rebalance", 0, "shard b owns slots 8192-16383");
    assert_eq!(query(&mut b.client(), "GET foo"), "1");
    check(Some(&a), "shard move 5061,9000 --to b", 0, "shard b owns slots 5061,9000");
    assert_eq!(query(&mut b.client(), "GET bar"), "2");
    check(None, &both, 0, "shard b owns slots 5061,8192-16383");
    let feeds = check(Some(&a), "shard feed events EVENTS $", 0, &feed);
    assert_eq!(feeds.lines().map(|key| slot_of(key.as_bytes())).collect::<Vec<_>>(), [0, 8192]);

    check(Some(&b), "shard remove a", 1, "is the configuration shard");
    check(Some(&b), "shard remove b", 0, "shard a owns slots 0-16383");
    check(Some(&b), "shard remove b", 0, "shard b was removed");
    assert_eq!(["GET foo", "GET bar"].map(|line| query(&mut a.client(), line)), ["1", "2"]);
    check(Some(&a), &add, 1, "empty data directories");
}

#[test]
fn an_unused_cluster_keeps_serving_when_it_restarts_with_a_shard_name() {
    let (dir, members) = (TempDir::new(), format!("1=127.0.0.1:{}", free_port()));
    let secret = vec![("STEADFAST_SHARD_SECRET", PathBuf::from(crate::shards::SECRET))];
    let mut a =
        Node::start_with_env(secret, dir.path(), &["--node-id", "1", "--cluster", &members]);
    drop(a.client());
    a.kill_and_restart_with(&["--shard", "a", "--cluster-port", &free_port().to_string()]);
    assert_eq!(query(&mut a.client(), "MSET foo 1 bar 2"), "OK");
}

#[test]
fn a_slot_that_cannot_move_is_refused_before_any_other_moves() {
    let shards = Shards::start(2, 1, &["--memory-limit", "64mb"]);
    let (a, mut client) = (Some(&shards.nodes[0][0]), shards.client(1));
    let (large, small) = (shards.key(1, "large"), shards.key(1, "small"));
    assert_eq!(query(&mut client, &format!("SET {small} 1")), "OK");
    let element = "v".repeat(100_000);
    let mut push = |count| {
        (0..count).for_each(|_| drop(query(&mut client, &format!("RPUSH {large} {element}"))));
    };
    push(120);
    check(a, "shard remove b --dry-run", 1, &format!("`{large}` (11."));
    check(a, "shard remove b", 1, "The move was not started");
    check(a, "shard status --json", 0, r#""slots":[[8192,16383]]"#);
    // Each size that the plan accepts must move.
    while run(a, "shard remove b --dry-run").0 != 0 {
        assert_eq!(query(&mut client, &format!("LTRIM {large} 3 -1")), "OK");
    }
    check(a, "shard remove b", 0, "shard b was removed");
}

#[test]
fn a_move_that_does_not_fit_needs_eviction() {
    let shards = Shards::start(2, 1, &["--maxmemory", "1mb", "--maxmemory-policy", "noeviction"]);
    let (a, value) = (Some(&shards.nodes[0][0]), "v".repeat(10_000));
    for shard in 0..2 {
        let mut client = shards.client(shard);
        for number in 0..70 {
            let key = shards.key(shard, &number.to_string());
            assert_eq!(query(&mut client, &format!("SET {key} {value}")), "OK");
        }
    }
    check(a, "shard remove b --evict", 1, "more memory, or delete keys");
    assert_eq!(query(&mut shards.client(0), "CONFIG SET maxmemory-policy allkeys-lru"), "OK");
    check(a, "shard remove b", 1, "pass --evict");
    check(a, "shard status --json", 0, r#""slots":[[8192,16383]]"#);
    check(a, "shard remove b --evict", 0, "shard b was removed");
}

/// Starts `line`, and returns once the tool is waiting for an earlier move.
fn start_waiting(node: &Node, line: &str) -> impl FnOnce(Option<Signal>) -> (i32, String) + use<> {
    let mut command = steadfast(&line.split(' ').collect::<Vec<_>>());
    command.args(["-p", &node.port.to_string()]).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut tool = command.spawn().expect("spawn steadfast");
    let (mut errors, mut text) =
        (BufReader::new(tool.stderr.take().expect("a pipe")), String::new());
    errors.read_line(&mut text).expect("read from the pipe");
    assert!(text.contains("Waiting for that move"), "{text}");
    move |signal| {
        signal.into_iter().for_each(|it| kill_process(Pid::from_child(&tool), it).expect("signal"));
        errors.read_to_string(&mut text).expect("read from the pipe");
        (tool.wait().expect("wait").code().expect("the tool exits"), text)
    }
}

/// The tool can reach shard `b`, but shard `a` cannot, so a move does not end by itself.
#[test]
fn a_move_can_stall_be_stopped_and_outlast_the_node_of_its_tool() {
    let mut shards = Shards::start(2, 3, &[]);
    let secret = shards.dir.path().join("secret");
    fs::write(&secret, "the secret of another deployment").expect("write file");
    for node in &mut shards.nodes[1] {
        node.kill_and_restart_with(&["--shard-secret-file", &secret.to_string_lossy()]);
    }
    shards.nodes[1].iter().for_each(|node| drop(node.client()));
    let leader = shards.leader(0);
    let (a, line) = (&shards.nodes[0][leader], "shard move 0-99 --to b");
    check(Some(a), &format!("{line} --timeout 1"), 1, "has made no progress");
    check(Some(a), "shard status", 1, "has ended after 0 of 100 slots");

    assert_eq!(query(&mut a.client(), "CLUSTER MOVESLOTS b 0-49"), "OK");
    check(Some(a), "shard status", 1, "moving 50 slots to shard b");
    check(Some(a), &format!("{line} --dry-run"), 1, "shard a is moving slots");
    let (code, text) = start_waiting(a, line)(Some(Signal::INT));
    assert!(code == 1 && text.contains("the move was stopped"), "{text}");

    assert_eq!(query(&mut a.client(), "CLUSTER MOVESLOTS b 0-49"), "OK");
    let finish = start_waiting(a, line);
    shards.nodes[0][leader].kill();
    shards.nodes[1].iter_mut().for_each(|node| node.kill_and_restart_with(&[]));
    let (code, text) = finish(None);
    assert_eq!(code, 0, "{text}");
    assert_eq!(query(&mut shards.client(1), &format!("SET {} 1", shards.key(0, "k"))), "OK");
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
fn tools_can_cover_one_shard() {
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

    check(b, &format!("backup {dir}/b.rdb --one-shard"), 0, "only shard b");
    check(None, &format!("check {dir}/b.rdb"), 0, "only shard b");
    check(b, "cluster status", 0, "only shard b");
    check(b, "cluster finalize-upgrade", 0, "only shard b");
    check(None, &format!("cli --scan -p {}", shards.nodes[1][0].port), 0, "only shard b");
    check(None, &format!("history key bar --dir {dir}/b1"), 1, "belongs to shard a");

    // A cluster without shards can hold the data of all shards.
    let whole = Node::start(&shards.dir.path().join("whole"), &[]);
    drop(whole.client());
    let from = format!("import --from 127.0.0.1:{}", shards.nodes[0][0].port);
    check(Some(&whole), &from, 0, "all 2 primaries");
    assert_eq!(query(&mut whole.client(), "EXISTS foo bar x"), "3");
    check(Some(&whole), &format!("restore {dir}/b.rdb --empty-first"), 0, "only shard b");

    for line in [&*format!("FEED DEL {}", feeds[1]), "QUEUE DEL jobs*", "DEL foo"] {
        assert_eq!(query(&mut client, line), "1");
    }
    assert_eq!(query(&mut client, "FT.DROPINDEX i"), "OK");
    check(a, &format!("restore {dir}/b.rdb --empty-first"), 1, "covers only some shards");
    assert_eq!(query(&mut shards.client(1), "FLUSHALL"), "OK");
    check(a, &format!("restore {dir}/b.rdb"), 0, "only shard b");
    assert_eq!(query(&mut shards.client(0), "GET bar"), "1");
    assert_eq!(state(), before);
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    let undo = format!("restore --to before-flush --dir {dir}/b1");
    check(b, &format!("{undo} --missing-only"), 0, "only shard b");
    check(b, &format!("{undo} --empty-first"), 0, "restored 1 key, found 2 equal keys");
    assert_eq!(query(&mut client, "GET foo"), "1");
}
