//! `ONCE` on real nodes: parsing, transactions, permissions, and retries after a node is killed.

use crate::blocking::blocked_client;
use crate::harness::{Client, Node, TempDir, next_reply, query};
use crate::three_nodes::Cluster;

/// Sends each command, and checks that its reply contains the expected text.
#[track_caller]
pub(crate) fn expect(client: &mut Client, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        let reply = query(client, line);
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

#[test]
fn a_retry_works_on_any_node_after_the_first_one_is_killed() {
    let mut cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[0].client();
    expect(&mut client, &[("ONCE a 1 INCRBY n 7", "7"), ("ONCE b 1 DEL missing", "0")]);
    expect(&mut client, &[("MULTI", "OK"), ("INCR m", "QUEUED"), ("GET n", "QUEUED")]);
    assert_eq!(query(&mut client, "ONCE c 1 EXEC"), "[1 7]");
    let _waiting = blocked_client(&cluster.nodes[0], "ONCE d 1 BLPOP q 0", 1);
    assert_eq!(query(&mut client, "ONCE d 1 BLOCKED"), "1");
    expect(&mut client, &[("ONCE d 2 BLOCKED", "0"), ("ONCE a 1 BLOCKED", "0")]);
    cluster.nodes[0].kill();
    let mut waiting = blocked_client(&cluster.nodes[1], "ONCE d 1 BLPOP q 0", 1);
    let mut client = cluster.nodes[2].client();
    expect(&mut client, &[("SET missing 1", "OK"), ("ONCE b 1 DEL missing", "0")]);
    expect(&mut client, &[("ONCE a 1 INCRBY n 7", "7"), ("RPUSH q a b", "2")]);
    assert_eq!(query(&mut client, "ONCE c 1"), "[1 7]");
    assert_eq!(next_reply(&mut waiting), "[q a]");
    assert_eq!(query(&mut client, "MGET n m missing"), "[7 1 1]");
    assert_eq!(query(&mut client, "LRANGE q 0 -1"), "[b]");
}

#[test]
fn a_reply_survives_a_restart_and_follows_the_protocol_of_the_retry() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(query(&mut node.client(), "ONCE s 1 ZINCRBY scores 1.5 a"), "1.5");
    node.kill_and_restart_with(&[]);
    let mut client = node.client();
    expect(&mut client, &[("CONFIG SET maxmemory 1", "OK"), ("HELLO 3", "Map")]);
    client.send(&["ONCE", "s", "1", "ZINCRBY", "scores", "1.5", "a"]).expect("send request");
    assert_eq!(client.receive_raw(6).expect("receive reply"), b",1.5\r\n");
    expect(&mut client, &[("ONCE s 2 INCR n", "OOM")]);
    assert_eq!(node.info("once_sessions").as_deref(), Some("1"));
}

#[test]
fn invalid_calls_are_rejected_and_reads_ignore_the_id() {
    let dir = TempDir::new();
    let flags = ["--rename-command", "DECR", "LESS", "--slowlog-log-slower-than", "0"];
    let node = Node::start(dir.path(), &flags);
    let mut client = node.client();
    expect(
        &mut client,
        &[
            ("ONCE s", "wrong number of arguments"),
            ("ONCE s -1 INCR n", "non-negative integer"),
            (&format!("ONCE {} 1 INCR n", "s".repeat(65)), "1 to 64 bytes"),
            ("ONCE s 1 ONCE t 1 INCR n", "cannot be nested"),
            ("ONCE s 1 NONE", "unknown command"),
            ("ONCE s 1 DECR n", "unknown command"),
            ("ONCE s 1 GET n", "Nil"),
            ("ONCE s 1 SELECT 0", "OK"),
            ("ONCE s 1 LESS n", "-1"),
            ("ONCE s 1 GET n", "-1"),
            ("MULTI", "OK"),
            ("ONCE s 2 INCR n", "not allowed inside a transaction"),
            ("ONCE s 2 EXEC", "EXECABORT"),
            ("ONCE s 2", "CANCELLED"),
            ("ONCE s 3 AUTH secret", "ERR"),
            ("ONCE s x AUTH secret", "ERR"),
            ("GET n", "-1"),
        ],
    );
    assert!(!query(&mut client, "SLOWLOG GET -1").contains("secret"));
}

#[test]
fn a_user_needs_permission_for_once_and_for_the_command() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    expect(
        &mut node.client(),
        &[
            ("ACL SETUSER plain on nopass ~* +incr +get", "OK"),
            ("ACL SETUSER writer on nopass ~app:* +@write", "OK"),
            ("ONCE s 1 ACL SETUSER deleted", "OK"),
            ("ACL DELUSER deleted", "1"),
            ("ONCE s 1 ACL SETUSER deleted", "OK"),
            ("ACL USERS", "[default plain writer]"),
            ("AUTH plain x", "OK"),
            ("ONCE s 1 INCR n", "NOPERM"),
            ("ONCE s 1", "NOPERM"),
            ("ONCE s 1 GET n", "Nil"),
            ("AUTH writer x", "OK"),
            ("ONCE s 1 INCR n", "NOPERM"),
            ("ONCE s 1 INCR app:n", "1"),
        ],
    );
}

/// The function is still read-only when the node receives the call.
#[test]
fn a_function_that_is_replaced_by_a_write_runs_once() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let library = |body, flags| {
        let options = format!("function_name='f',callback=function() {body} end,flags={{{flags}}}");
        format!("#!lua name=l\\nredis.register_function{{{options}}}")
    };
    let (read, write) =
        (library("return 0", "'no-writes'"), library("return redis.call('INCR','n')", ""));
    client.send_raw(format!("FUNCTION LOAD \"{read}\"\r\n").as_bytes()).expect("send request");
    assert_eq!(next_reply(&mut client), "l");
    let pipeline = format!("FUNCTION LOAD REPLACE \"{write}\"\r\nONCE s 1 FCALL f 0\r\n");
    client.send_raw(pipeline.as_bytes()).expect("send request");
    assert_eq!([next_reply(&mut client), next_reply(&mut client)], ["l", "1"]);
    assert_eq!(query(&mut client, "ONCE s 1 FCALL f 0"), "1");
}

#[test]
fn a_retry_that_is_no_longer_permitted_learns_that_it_has_run() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut admin, mut app) = (node.client(), node.client());
    expect(&mut admin, &[("ACL SETUSER app on >pw ~n +@all", "OK")]);
    expect(&mut app, &[("AUTH app pw", "OK"), ("ONCE a 1 INCR n", "1")]);
    expect(&mut app, &[("MULTI", "OK"), ("INCR n", "QUEUED"), ("ONCE b 1 EXEC", "[2]")]);
    expect(&mut admin, &[("ACL SETUSER app resetkeys", "OK")]);
    let erased = "-NOREPLY the ONCE request"; // the Python client looks for this text
    expect(&mut app, &[("ONCE a 1 INCR n", erased), ("ONCE a 2 INCR n", "-NOPERM")]);
    expect(&mut app, &[("MULTI", "OK"), ("INCR n", "-NOPERM"), ("ONCE b 1 EXEC", erased)]);
}
