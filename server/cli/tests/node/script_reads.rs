//! Read-only scripts served as reads, and how scripts interact with ACLs, statistics, monitors and
//! the server log.

use std::fs;

use steadfast_core::script::sha1_hex;

use crate::harness::{
    Client, Node, TempDir, format_reply, next_reply, query, wait_for, wait_for_log,
};
use crate::three_nodes::Cluster;

const GET: &str = "return redis.call('GET', 'key')";
const FLAGGED_GET: &str = "#!lua flags=no-writes\nreturn redis.call('GET', 'key')";
const READING_LIBRARY: &str = "#!lua name=lib\nredis.register_function{function_name = 'f', flags = {'no-writes'}, \
    callback = function() return redis.call('GET', 'key') end}";
const WRITING_LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('f', function() return redis.call('INCR', 'key') end)";

fn call(client: &mut Client, argv: &[&str]) -> String {
    format_reply(&client.call(argv).expect("the connection is open"))
}

fn sha(body: &str) -> String {
    String::from_utf8_lossy(&sha1_hex(body.as_bytes())).into_owned()
}

/// Sends commands in one write, and returns their replies.
fn pipeline(client: &mut Client, commands: &[&[&str]]) -> Vec<String> {
    let mut request = Vec::new();
    for argv in commands {
        request.push(format!("*{}\r\n", argv.len()));
        request
            .extend(argv.iter().map(|argument| format!("${}\r\n{argument}\r\n", argument.len())));
    }
    client.send_raw(request.concat().as_bytes()).expect("the connection is open");
    commands.iter().map(|_| next_reply(client)).collect()
}

/// Every node runs read-only scripts without a log entry, even while writes are paused. The scripts
/// see the last acknowledged write.
#[test]
fn read_only_scripts_do_not_enter_the_log() {
    let cluster = Cluster::start(&[]);
    let mut writer = cluster.nodes[cluster.leader()].client();
    assert_eq!(call(&mut writer, &["FUNCTION", "LOAD", READING_LIBRARY]), "lib");
    for (number, node) in cluster.nodes.iter().enumerate() {
        let mut client = node.client();
        assert_eq!(query(&mut writer, &format!("SET key {number}")), "OK");
        assert_eq!(call(&mut client, &["EVAL_RO", GET, "0"]), number.to_string());
        assert_eq!(query(&mut client, "CLIENT PAUSE 1000000 WRITE"), "OK");
        for (name, script) in [
            ("EVAL_RO", GET),
            ("EVALSHA_RO", &sha(GET)),
            ("EVAL", FLAGGED_GET),
            ("EVALSHA", &sha(FLAGGED_GET)),
            ("FCALL_RO", "f"),
            ("FCALL", "f"),
        ] {
            assert_eq!(call(&mut client, &[name, script, "0"]), number.to_string(), "{name}");
        }
        assert_eq!(query(&mut client, "CLIENT UNPAUSE"), "OK");
        // The node's internal requests, such as reporting its memory limit, may be applied at any
        // time.
        let applied = || node.info("total_requests_applied");
        wait_for("a script runs without a request in the log", || {
            let before = applied();
            call(&mut client, &["FCALL", "f", "0"]);
            (applied() == before).then_some(())
        });
    }
    cluster.assert_equal();
}

/// A script runs in order with the writes on its connection, even if its function is replaced by
/// one that writes while the call is queued.
#[test]
fn pipelines_keep_scripts_in_order() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(call(&mut client, &["EVAL_RO", GET, "0"]), "Nil");
    let by_sha: &[&str] = &["EVALSHA_RO", &sha(GET), "0"];
    let incr: &[&str] = &["INCR", "key"];
    assert_eq!(
        pipeline(&mut client, &[incr, by_sha, incr, by_sha, by_sha]),
        ["1", "1", "2", "2", "2"]
    );
    assert_eq!(pipeline(&mut client, &[&["MULTI"], incr, by_sha, &["EXEC"]])[3], "[3 3]");
    assert_eq!(pipeline(&mut client, &[&["SELECT", "1"], by_sha, &["SELECT", "0"]])[1], "Nil");

    assert_eq!(call(&mut client, &["FUNCTION", "LOAD", READING_LIBRARY]), "lib");
    let replace: &[&str] = &["FUNCTION", "LOAD", "REPLACE", WRITING_LIBRARY];
    let fcall: &[&str] = &["FCALL", "f", "0"];
    assert_eq!(pipeline(&mut client, &[replace, fcall, fcall, by_sha]), ["lib", "4", "5", "5"]);
    assert!(pipeline(&mut client, &[&["SCRIPT", "FLUSH"], by_sha])[1].starts_with("-NOSCRIPT"));

    assert_eq!(query(&mut client, "SET key 6 PX 20"), "OK");
    wait_for("the key expires", || {
        (call(&mut client, &["EVAL_RO", GET, "0"]) == "Nil").then_some(())
    });
}

/// ACL rules and renamed commands apply to the calls of a read-only script, and denials reach the
/// ACL log.
#[test]
fn script_reads_obey_acls_and_renamed_commands() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--rename-command", "STRLEN", "LENGTH"]);
    let (mut admin, mut client) = (node.client(), node.client());
    assert_eq!(query(&mut admin, "ACL SETUSER reader on nopass ~allowed +@all -@dangerous"), "OK");
    assert_eq!(query(&mut client, "AUTH reader any"), "OK");
    let mut run = |call: &str| {
        query(&mut client, &format!("EVAL_RO return(redis.call(unpack(ARGV))) 0 {call}"))
    };
    assert_eq!(run("LENGTH allowed"), "0");
    assert!(run("STRLEN allowed").contains("Unknown Redis command"));
    assert_eq!(run("WAIT 1 0"), "0");
    for denied in ["GET secret", "INFO", "LASTSAVE"] {
        assert!(run(denied).contains("ACL failure in script"), "{denied}");
    }
    let log = query(&mut admin, "ACL LOG");
    assert!(log.contains("context lua object secret username reader"), "{log}");
}

/// Commands called by logged scripts and by read-only scripts are counted once and shown to
/// monitors.
#[test]
fn script_calls_are_counted_and_monitored() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut monitor) = (node.client(), node.client());
    assert_eq!(query(&mut client, "SET key value"), "OK");
    assert_eq!(query(&mut monitor, "MONITOR"), "OK");
    let script = "redis.call('GET', 'key') redis.call('GET', 'none') redis.pcall('GET') redis.pcall('LLEN', 'key')";
    for name in ["EVAL_RO", "EVAL"] {
        assert_eq!(call(&mut client, &[name, script, "0"]), "Nil");
        assert!(next_reply(&mut monitor).contains(&format!("\"{name}\"")));
        assert!(next_reply(&mut monitor).ends_with("[0 lua] \"GET\" \"key\""));
        (0..3).for_each(|_| assert!(next_reply(&mut monitor).contains("[0 lua]")));
    }
    for (name, calls, rest) in [
        ("get", "calls=4,", "rejected_calls=2,failed_calls=0"),
        ("llen", "calls=2,", "rejected_calls=0,failed_calls=2"),
        ("eval_ro", "calls=1,", "rejected_calls=0,failed_calls=0"),
    ] {
        let stats = node.info(&format!("cmdstat_{name}")).expect("the command was called");
        assert!(stats.starts_with(calls) && stats.ends_with(rest), "{name}: {stats}");
    }
    assert_eq!(node.info("keyspace_hits").as_deref(), Some("4"));
    assert_eq!(node.info("keyspace_misses").as_deref(), Some("2"));
}

/// Replicas do not diverge if a script stores the replies of `INFO`, `LASTSAVE` and `WAIT`.
#[test]
fn server_commands_in_scripts_are_equal_on_all_replicas() {
    let cluster = Cluster::start(&[]);
    let mut client = cluster.nodes[cluster.leader()].client();
    assert_eq!(query(&mut client, "SET key value EX 1000"), "OK");
    let script = "redis.call('MSET', 'info', redis.call('INFO', 'everything'), 'saved', redis.call('LASTSAVE'), \
        'replicas', redis.call('WAIT', 2, 0)) return redis.call('INFO', 'replication', 'keyspace')";
    let info = call(&mut client, &["EVAL", script, "0"]);
    assert!(info.starts_with("# Replication\r\nrole:master\r\n"), "{info}");
    assert!(info.contains("\r\n\r\n# Keyspace\r\ndb0:keys=4,expires=1,avg_ttl="), "{info}");
    cluster.assert_equal();
}

/// `redis.log` writes each line once, on the client's node. It respects the log level, and its
/// output is limited.
#[test]
fn redis_log_writes_bounded_lines_once() {
    let dir = TempDir::new();
    let path = dir.path().join("log");
    let mut node =
        Node::start(&dir.path().join("data"), &["--logfile", &path.display().to_string()]);
    let mut client = node.client();
    for (name, script) in [
        (
            "EVAL",
            "redis.log(redis.LOG_WARNING, 'from', 'a logged\\nscript') redis.call('SET', 'key', 1)",
        ),
        (
            "EVAL_RO",
            "for i = 1, 500 do redis.log(redis.LOG_DEBUG, 'hidden') end redis.log(redis.LOG_NOTICE, 'from a read')",
        ),
        (
            "EVAL_RO",
            "for i = 1, 500 do redis.log(redis.LOG_NOTICE, 'flood' .. string.rep('x', 5000)) end",
        ),
    ] {
        assert_eq!(call(&mut client, &[name, script, "0"]), "Nil");
    }
    wait_for_log(&path, "dropped 400 more");
    node.kill();
    node.restart();
    assert_eq!(query(&mut node.client(), "GET key"), "1");
    let log = fs::read_to_string(&path).expect("the node has written its log");
    let lines =
        ["# from a logged script\n", "* from a read\n", "hidden", "* flood", "dropped 400 more"];
    assert_eq!(lines.map(|line| log.matches(line).count()), [1, 1, 0, 100, 1]);
    assert!(!log.contains(&"x".repeat(1024)));
    assert_ne!(node.info("used_memory_lua").expect("INFO has the field"), "0");
}
