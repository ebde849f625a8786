//! `BUSY`, `SCRIPT KILL` and `FUNCTION KILL` while a script runs past `busy-reply-threshold`.

use std::time::{Duration, Instant};

use steadfast_core::script::sha1_hex;

use crate::harness::{
    Client, Node, TempDir, format_reply, next_reply, query, steadfast, wait_for, wait_for_log,
};
use crate::three_nodes::Cluster;

pub(crate) const FLAGS: [&str; 2] = ["--lua-time-limit", "1"];
pub(crate) const HUGE_BUDGET: &str = "CONFIG SET script-instructions-max 50000000000";
pub(crate) const ENDLESS: &str = "while true do end";
pub(crate) const BUSY: &str =
    "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
pub(crate) const KILLED: &str = "-ERR Script killed by user with SCRIPT KILL...";

/// Starts an endless script and waits for `BUSY`. Returns the client that runs the script, and a
/// second client that connected before the script started.
pub(crate) fn start_endless_script(node: &Node, script: &[&str]) -> (Client, Client) {
    let (mut runner, mut other) = (node.client(), node.client());
    assert_eq!(query(&mut runner, HUGE_BUDGET), "OK");
    runner.send(script).expect("send request");
    wait_for_reply(&mut other, "PING", "-BUSY ");
    (runner, other)
}

pub(crate) fn assert_killed(runner: &mut Client) {
    let reply = next_reply(runner);
    assert!(reply.starts_with(KILLED), "{reply}");
}

fn wait_for_reply(client: &mut Client, command: &str, prefix: &str) {
    wait_for(prefix, || query(client, command).starts_with(prefix).then_some(()));
}

/// Sends the commands as one pipeline, and checks the beginning of each reply.
#[track_caller]
fn check(client: &mut Client, steps: &[(&str, &str)]) {
    let commands: Vec<&str> = steps.iter().flat_map(|(command, _)| [command, "\r\n"]).collect();
    client.send_raw(commands.concat().as_bytes()).expect("send request");
    for (command, prefix) in steps {
        let reply = next_reply(client);
        assert!(reply.starts_with(prefix), "{command}: {reply}");
    }
}

fn connect(node: &Node) -> Client {
    Client::connect(node.port).expect("connect to node")
}

/// Existing and new connections get `BUSY`, the rejected commands are not applied, and all
/// connections work after the kill.
#[test]
fn a_read_only_script_is_killed() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &FLAGS);
    let script = "while true do pcall(function() while true do end end) end";
    let (mut runner, mut old) = start_endless_script(&node, &["EVAL_RO", script, "0"]);
    runner.send(&["INCR", "behind"]).expect("send request");
    let mut new = connect(&node);
    for client in [&mut old, &mut new] {
        let large = "x".repeat(200_000);
        assert_eq!(
            format_reply(&client.call(&["SET", "key", &large]).expect("connection is open")),
            BUSY
        );
        check(
            client,
            &[
                ("SET key value", BUSY),
                ("NOSUCH", "-ERR unknown command"),
                ("HELLO 2 SETNAME early", "[server redis"),
                ("FUNCTION KILL", BUSY),
                ("FUNCTION STATS", BUSY),
                ("SHUTDOWN", BUSY),
            ],
        );
    }
    // The first half of a request arrives during the script, and the second half after it.
    old.send_raw(b"UNWATCH\r\n*2\r\n$4\r\nECHO\r\n$4\r\nha").expect("send request");
    assert_eq!(next_reply(&mut old), "OK");
    check(&mut new, &[("SCRIPT KILL", "OK"), ("EXISTS key", "0"), ("CLIENT GETNAME", "early")]);
    assert_killed(&mut runner);
    assert_eq!(next_reply(&mut runner), "1");
    check(&mut old, &[("lf", "half"), ("SCRIPT KILL", "-NOTBUSY ")]);
    assert_eq!(query(&mut old, "CLIENT LIST").matches("name=early").count(), 2);
    assert!(node.info("cmdstat_set").is_some_and(|stats| stats.contains("rejected_calls=4")));
}

/// A function is shown by `FUNCTION STATS`, and only `FUNCTION KILL` stops it.
#[test]
fn a_read_only_function_is_shown_and_killed() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &FLAGS);
    let library = "#!lua name=lib\nredis.register_function{function_name='spin', \
                   callback=function() while true do end end, flags={'no-writes'}}";
    assert_eq!(
        format_reply(
            &node.client().call(&["FUNCTION", "LOAD", library]).expect("connection is open")
        ),
        "lib"
    );
    let (mut runner, mut other) = start_endless_script(&node, &["FCALL", "spin", "0", "x"]);
    check(
        &mut other,
        &[
            ("SCRIPT KILL", &BUSY.replace("SCRIPT KILL", "FUNCTION KILL")),
            ("FUNCTION STATS", "[running_script [name spin command [FCALL spin 0 x] duration_ms "),
            ("FUNCTION KILL", "OK"),
        ],
    );
    assert_killed(&mut runner);
}

/// A transaction is aborted if one of its commands was rejected with `BUSY`.
#[test]
fn busy_aborts_transactions() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &FLAGS);
    let [mut queuer, mut executor, mut watcher] = [(); 3].map(|()| node.client());
    for client in [&mut queuer, &mut executor] {
        check(client, &[("MULTI", "OK"), ("INCR n", "QUEUED")]);
    }
    // a former subscriber is an ordinary client
    check(&mut watcher, &[("SUBSCRIBE c", "[subscribe"), ("UNSUBSCRIBE", "[unsubscribe")]);
    let (mut runner, mut other) = start_endless_script(&node, &["EVAL_RO", ENDLESS, "0"]);
    check(&mut queuer, &[("INCR n", BUSY)]);
    check(&mut executor, &[("EXEC", "-EXECABORT Transaction discarded because of: BUSY ")]);
    check(&mut watcher, &[("WATCH n", "OK"), ("MULTI", "OK")]);
    check(&mut watcher, &[("WATCH n", "-ERR WATCH inside MULTI")]);
    check(&mut other, &[("MULTI", "OK"), ("DISCARD", "OK"), ("MULTI", "OK"), ("RESET", "RESET")]);
    check(&mut other, &[("SCRIPT KILL", "OK")]);
    assert_killed(&mut runner);
    check(&mut queuer, &[("EXEC", "-EXECABORT ")]);
    check(&mut executor, &[("EXEC", "-ERR EXEC without MULTI")]);
    check(&mut watcher, &[("INCR n", "QUEUED"), ("EXEC", "[1]")]);
}

/// A `WATCH` during a script sees the script's changes, and those of the next request if the script is
/// rolled back.
#[test]
fn watch_during_a_logged_script_guards_its_transaction() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &FLAGS);
    let (mut other, mut rounds) = (node.client(), 0);
    check(&mut other, &[("MSET changed 1 untouched 1", "OK")]);
    // Repeat the round if the script ends too early.
    let mut watchers = wait_for("the keys are watched during the script", || {
        rounds += 1;
        let mut watchers = ["changed", "untouched"].map(|key| (key, node.client()));
        let mut runner = node.client();
        let script = format!("EVAL 'redis.call(\"INCR\", \"a\") {ENDLESS}' 0\r\nINCR rounds\r\n");
        runner.send_raw(script.as_bytes()).expect("send request");
        wait_for("the script runs or ends", || {
            let reply = query(&mut other, "GET rounds");
            (reply.starts_with("-BUSY ") || reply == rounds.to_string()).then_some(())
        });
        for (key, watcher) in &mut watchers {
            check(watcher, &[(&format!("WATCH {key}"), "OK")]);
        }
        let is_busy = query(&mut other, "PING").starts_with("-BUSY ");
        assert!(next_reply(&mut runner).starts_with(STOPPED));
        assert_eq!(next_reply(&mut runner), rounds.to_string());
        is_busy.then_some(watchers)
    });
    check(&mut other, &[("SET changed 2", "OK")]);
    for ((_, watcher), reply) in watchers.iter_mut().zip(["NilArray", "[1]"]) {
        check(watcher, &[("MULTI", "OK"), ("INCR n", "QUEUED")]);
        assert_eq!(query(watcher, "EXEC"), reply);
    }
}

/// Only an authenticated client with the required permission can kill a script or stop the node. A
/// renamed command works only under its new name.
#[test]
fn killing_needs_permission() {
    let dir = TempDir::new();
    let renames = ["--rename-command", "SCRIPT", "HIDDEN"];
    let node = Node::start(dir.path(), &[&FLAGS[..], &renames].concat());
    let mut runner = node.client();
    check(
        &mut runner,
        &[
            (HUGE_BUDGET, "OK"),
            ("ACL SETUSER reader on >pw +ping", "OK"),
            ("ACL SETUSER default >secret", "OK"),
        ],
    );
    runner.send(&["EVAL_RO", ENDLESS, "0"]).expect("send request");
    let mut reader = connect(&node);
    check(&mut reader, &[("AUTH reader pw", "OK")]);
    wait_for_reply(&mut reader, "PING", BUSY);
    check(&mut reader, &[("HIDDEN KILL", "-NOPERM "), ("SHUTDOWN NOSAVE", "-NOPERM ")]);
    let mut new = connect(&node);
    check(
        &mut new,
        &[
            ("HIDDEN KILL", "-NOAUTH "),
            ("SHUTDOWN NOSAVE", "-NOAUTH "),
            ("AUTH wrong", "-WRONGPASS "),
            ("HELLO 2", "-NOAUTH "),
            ("AUTH secret", "OK"),
            ("RESET", "RESET"),
            ("HIDDEN KILL", "-NOAUTH "),
            ("HELLO 2 AUTH default secret", "[server redis"),
            ("SCRIPT KILL", "-ERR unknown command"),
            ("PING", BUSY),
            ("HIDDEN KILL", "OK"),
        ],
    );
    assert_killed(&mut runner);
    let log = query(&mut new, "ACL LOG");
    assert!(log.contains("reason auth") && log.contains("object script|kill"), "{log}");
}

/// `maxclients` is enforced during a script, and closed connections do not count.
#[test]
fn closed_connections_do_not_lock_out_the_killer() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&FLAGS[..], &["--maxclients", "8"]].concat());
    let (mut runner, _other) = start_endless_script(&node, &["EVAL_RO", ENDLESS, "0"]);
    for _ in 0..20 {
        let mut client = connect(&node);
        check(&mut client, &[("PING", BUSY)]);
        client.shutdown_write().expect("connection is open");
        assert!(client.receive().is_err(), "the node closes the connection");
    }
    let mut clients = [(); 7].map(|()| connect(&node));
    assert_eq!(next_reply(&mut clients[6]), "-ERR max number of clients reached");
    check(&mut clients[0], &[("SCRIPT KILL", "OK")]);
    assert_killed(&mut runner);
}

/// A script that reads an expired key is normally retried after the next tick, but not if it was
/// killed.
#[test]
fn a_killed_script_is_not_retried() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &FLAGS);
    let (mut runner, mut other) = (node.client(), node.client());
    check(&mut runner, &[(HUGE_BUDGET, "OK"), ("SET key value PX 300", "OK")]);
    let expired = Instant::now() + Duration::from_millis(350);
    // The first script keeps the node from deleting the key before the second one reads it.
    let scripts =
        format!("EVAL_RO '{ENDLESS}' 0\r\nEVAL_RO 'redis.call(\"GET\", \"key\") {ENDLESS}' 0\r\n");
    runner.send_raw(scripts.as_bytes()).expect("send request");
    wait_for("the key expires", || (Instant::now() > expired).then_some(()));
    for _ in 0..2 {
        wait_for_reply(&mut other, "SCRIPT KILL", "OK");
    }
    assert_killed(&mut runner);
    assert_killed(&mut runner);
}

/// Neither SIGTERM nor `SHUTDOWN NOSAVE` waits for a read-only script.
#[test]
fn a_read_only_script_does_not_block_shutdown() {
    for by_signal in [true, false] {
        let dir = TempDir::new();
        let mut node = Node::start(dir.path(), &FLAGS);
        let (_runner, mut other) = start_endless_script(&node, &["EVAL_RO", ENDLESS, "0"]);
        if by_signal {
            node.signal("TERM");
        } else {
            assert!(other.call(&["SHUTDOWN", "NOSAVE"]).is_err(), "the connection closes");
        }
        assert_eq!(node.exit_code(), Some(0));
    }
}

/// A script that is in the log cannot be killed. An earlier write is still acknowledged while the
/// script runs. Clients get `LOADING` while the script is replayed after a restart.
#[test]
fn a_logged_script_is_unkillable() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let path = log.display().to_string();
    let mut node =
        Node::start(&dir.path().join("data"), &[&FLAGS[..], &["--logfile", &path]].concat());
    let (mut runner, mut other) = (node.client(), node.client());
    check(&mut runner, &[(HUGE_BUDGET, "OK")]);
    runner.send_raw(format!("INCR n\r\nEVAL '{ENDLESS}' 0\r\n").as_bytes()).expect("send request");
    assert_eq!(next_reply(&mut runner), "1");
    wait_for_reply(&mut other, "PING", "-BUSY ");
    assert!(!query(&mut other, "PING").contains("KILL"));
    check(
        &mut other,
        &[("SCRIPT KILL", "-UNKILLABLE "), ("FUNCTION KILL", "-UNKILLABLE "), ("PING", "-BUSY ")],
    );

    node.kill();
    std::fs::remove_file(&log).expect("the log file exists");
    node.restart();
    wait_for_log(&log, "Slow script detected");
    check(&mut connect(&node), &[("GET n", "-LOADING "), ("SCRIPT KILL", "-LOADING ")]);
}

/// A follower also returns `BUSY`, and can kill a read-only script that it runs. A script in the
/// log is stopped by its instruction budget and leaves the same state on all nodes.
#[test]
fn a_follower_is_busy_without_diverging() {
    let cluster = Cluster::start(&FLAGS);
    let leader = cluster.leader();
    let (mut writer, follower) = (cluster.nodes[leader].client(), &cluster.nodes[(leader + 1) % 3]);
    let (mut runner, mut other) = start_endless_script(follower, &["EVAL_RO", ENDLESS, "0"]);
    check(&mut writer, &[("SET during read", "OK")]);
    check(&mut other, &[("SCRIPT KILL", "OK"), ("GET during", "read")]);
    assert_killed(&mut runner);

    check(&mut writer, &[("CONFIG SET script-instructions-max 30000000", "OK")]);
    let mut rounds = 0;
    // Repeat the round if the script ends before the follower's client observes it.
    wait_for("UNKILLABLE", || {
        rounds += 1;
        let mut writer = cluster.nodes[leader].client();
        let script =
            format!("EVAL 'redis.call(\"INCR\", \"undone\") {ENDLESS}' 0\r\nINCR rounds\r\n");
        writer.send_raw(script.as_bytes()).expect("send request");
        let has_seen = wait_for("the script runs or ends", || {
            let has_seen = query(&mut other, "SCRIPT KILL").starts_with("-UNKILLABLE ");
            (has_seen || query(&mut other, "GET rounds") == rounds.to_string()).then_some(has_seen)
        });
        let stopped = next_reply(&mut writer);
        assert!(stopped.contains("budget of instructions"), "{stopped}");
        assert_eq!(next_reply(&mut writer), rounds.to_string(), "a proposed write never gets BUSY");
        has_seen.then_some(())
    });
    wait_for_reply(&mut other, "EXISTS undone rounds", "1");
    cluster.assert_equal();
}

/// A read that waits for a quorum gets `BUSY`, so that its connection can kill the script.
#[test]
fn a_waiting_read_gets_busy() {
    let mut cluster = Cluster::start(&[&FLAGS[..], &["--request-timeout", "1000s"]].concat());
    let survivor = cluster.nodes.remove(cluster.leader());
    let (mut runner, mut reader) = (survivor.client(), survivor.client());
    check(&mut runner, &[(HUGE_BUDGET, "OK"), ("CLIENT CONSISTENCY STALE", "OK")]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    survivor.wait_for_lease_expiry();
    reader.send_raw(b"UNWATCH\r\nGET key\r\n").expect("send request");
    assert_eq!(next_reply(&mut reader), "OK");
    runner.send(&["EVAL_RO", ENDLESS, "0"]).expect("send request");
    assert_eq!(next_reply(&mut reader), BUSY);
    check(&mut reader, &[("SCRIPT KILL", "OK")]);
    assert_killed(&mut runner);
}

const STOPPED: &str = "-ERR the script was stopped";
const NOT_RUN: &str = "-ERR the script was not run";

#[test]
fn a_pipeline_exhausts_the_script_limit_once_and_its_connection_closes() {
    let cluster = Cluster::start(&["--script-instructions-max", "100000"]);
    let (endless, read_only) = (format!("EVAL '{ENDLESS}' 0"), format!("EVAL_RO '{ENDLESS}' 0"));
    for node in &cluster.nodes {
        let check_and_close = |steps: &[(&str, &str)]| {
            let mut client = node.client();
            check(&mut client, steps);
            client.assert_closed();
        };
        let (mut steps, write) = (vec![(&*endless, STOPPED)], ("SET k v", "OK"));
        steps.extend(std::iter::repeat_n((&*endless, NOT_RUN), 20));
        steps.extend([write, (&read_only, NOT_RUN)]);
        check_and_close(&steps);
        check(&mut node.client(), &[("EVAL_RO 'return 1' 0", "1"), ("EVAL 'return 2' 0", "2")]);

        // Only the client's node has this script, and the writes take its calls into the log.
        let body = "repeat until false";
        check_and_close(&[(&format!("EVAL_RO '{body}' 0"), STOPPED)]);
        let call = format!("EVALSHA_RO {} 0", sha1_hex(body.as_bytes()).escape_ascii());
        check_and_close(&[write, (&call, STOPPED), (&call, NOT_RUN), write]);
    }
    cluster.assert_equal();
}

/// redis-py would send the whole pipeline again if the connection closed in the middle of it. `BLPOP`
/// keeps the rest from running before the node knows about the script.
#[test]
fn the_pipeline_of_a_stopped_script_gets_all_its_replies() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--script-instructions-max", "100000"]);
    for command in ["EVAL", "EVAL_RO"] {
        let (mut client, endless) = (node.client(), format!("{command} '{ENDLESS}' 0"));
        let mut steps = vec![(&*endless, STOPPED), ("BLPOP q 0.1", "")];
        steps.extend(std::iter::repeat_n(("SET k v", "OK"), 3000));
        check(&mut client, &steps);
        client.assert_closed();
    }
}

/// The client has more to send than the socket buffers hold, and the node has one more reply for it.
#[test]
fn a_client_that_goes_on_sending_gets_its_outstanding_replies() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--script-instructions-max", "100000"]);
    let mut client = node.client();
    let pipeline = format!("EVAL '{ENDLESS}' 0\r\nBLPOP q 0.2\r\n");
    client.send_raw(pipeline.as_bytes()).expect("send request");
    assert!(next_reply(&mut client).starts_with(STOPPED));
    client.send_raw("INCR n\r\n".repeat(2 << 20).as_bytes()).expect("send request");
    client.receive().expect("BLPOP gets its reply");
    let end = client.receive().expect_err("the node sends no further reply");
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
    check(&mut node.client(), &[("EXISTS n", "0")]);
}

#[test]
fn a_closed_connection_leaves_no_suspension_behind() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--script-instructions-max", "100000"]);
    let (mut open, mut writer) = (node.client(), node.client());
    node.client().send(&["EVAL", ENDLESS, "0"]).expect("send request");
    check(&mut open, &[(&format!("EVAL '{ENDLESS}' 0"), STOPPED)]);
    wait_for("the node has closed both connections", || {
        query(&mut writer, "INFO clients").contains("connected_clients:1\r").then_some(())
    });
    // The node proposes a departure before it has answered the second of two writes.
    for count in ["1", "2", "3"] {
        check(&mut writer, &[("INCR n", count)]);
    }
    node.kill();
    let mut inspect = steadfast(&["inspect", "log", "--from", "1"]);
    let log = inspect.arg(dir.path()).output().expect("run steadfast").stdout;
    assert_eq!(String::from_utf8_lossy(&log).matches("unblock client").count(), 2);
}
