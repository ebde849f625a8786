//! Pipelining: every command gets a reply, in order, regardless of reply sizes and of how the
//! connection ends.

use std::process::{Command, Stdio};

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, free_port, query, wait_for};

/// Sends commands in one write.
fn send(client: &mut Client, commands: &[&str]) {
    let lines: Vec<String> = commands.iter().map(|command| format!("{command}\r\n")).collect();
    client.send_raw(lines.concat().as_bytes()).expect("the request is sent");
}

/// Sends commands in one write and returns their replies.
fn call(client: &mut Client, commands: &[&str]) -> Vec<Reply<'static>> {
    send(client, commands);
    commands.iter().map(|command| client.receive().expect(command)).collect()
}

/// Commands queued after large replies run once those replies are sent, without further input from
/// the client.
#[test]
fn large_replies_do_not_stall_later_commands() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let large = "0123456789".repeat(200_000);
    assert_eq!(client.call(&["SET", "large", &large]).expect("the node is serving"), Reply::Ok);
    let mut commands = vec!["GET large"; 20];
    commands.push("PING");
    let replies = call(&mut client, &commands);
    assert!(replies.iter().take(20).all(|reply| *reply == Reply::bulk(large.as_bytes())));
    assert_eq!(replies.last(), Some(&Reply::status("PONG")));
}

/// Commands sent before a QUIT, a protocol error or a half-close get their replies before the
/// connection closes.
#[test]
fn pending_replies_are_sent_before_close() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    drop(node.client());
    let mut client = Client::connect(node.port).expect("the node is serving");
    assert_eq!(call(&mut client, &["SET k v", "QUIT"]), [Reply::Ok, Reply::Ok]);
    assert!(client.receive().is_err(), "the connection is closed");

    let mut client = Client::connect(node.port).expect("the node is serving");
    send(&mut client, &["SET k w", "GET k", "*1\r\n+x"]);
    assert_eq!(client.receive().expect("the write gets a reply"), Reply::Ok);
    assert_eq!(client.receive().expect("the read gets a reply"), Reply::bulk(b"w"));
    assert!(matches!(client.receive(), Ok(Reply::Error(_))));
    assert!(client.receive().is_err(), "the connection is closed");

    let mut client = Client::connect(node.port).expect("the node is serving");
    send(&mut client, &["SET k x", "GET k"]);
    client.shutdown_write().expect("the connection is open");
    assert_eq!(client.receive().expect("the write gets a reply"), Reply::Ok);
    assert_eq!(client.receive().expect("the read gets a reply"), Reply::bulk(b"x"));
    assert!(client.receive().is_err(), "the connection is closed");
}

/// A transaction without SELECT does not undo a SELECT that follows it in the pipeline.
#[test]
fn transaction_preserves_selected_database() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let replies = call(&mut client, &["MULTI", "SET a 1", "EXEC", "SELECT 5"]);
    assert_eq!(replies.last(), Some(&Reply::Ok));
    assert_eq!(call(&mut client, &["SET b 2", "SELECT 0", "EXISTS b"])[2], Reply::Int(0));
    assert_eq!(call(&mut client, &["SELECT 5", "GET b"])[1], Reply::bulk(b"2"));
    let replies =
        call(&mut client, &["MULTI", "SELECT 3", "SET c 1", "EXEC", "GET c", "RESET", "GET c"]);
    assert_eq!(
        replies[4],
        Reply::bulk(b"1"),
        "a SELECT inside a transaction applies to later commands"
    );
    assert_eq!(replies[6], Reply::Nil);
}

/// A single node starts such a transaction without a log entry, and so without a work limit.
#[test]
fn transaction_that_only_reads_has_a_work_limit() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(query(&mut client, "SETRANGE bits 8000000 x"), "8000001");
    let commands = [vec!["MULTI"], vec!["BITCOUNT bits"; 3000], vec!["EXEC"]].concat();
    let Some(Reply::Array(replies)) = call(&mut client, &commands).pop() else {
        panic!("EXEC should return an array");
    };
    let hits = replies.iter().filter(|it| **it == Reply::Int(4)).count();
    let counted: usize =
        node.info("keyspace_hits").and_then(|it| it.parse().ok()).expect("a count");
    assert!((hits.max(1)..=hits + 1).contains(&counted), "{hits} reads counted as {counted}");
    assert!(matches!(replies.last(), Some(Reply::Error(_))), "{:?}", replies.last());
}

/// All listeners together stay within the open file limit, so the log can still open new segments.
#[test]
fn connections_cannot_exhaust_file_descriptors() {
    let dir = TempDir::new();
    let [port, http_port, peer_port] = [(); 3].map(|()| free_port());
    let (port_text, path) = (port.to_string(), dir.path().display().to_string());
    let mut child = Command::new("sh")
        .args([
            "-c",
            "ulimit -n 128 && exec \"$@\"",
            "sh",
            env!("CARGO_BIN_EXE_steadfast"),
            "server",
        ])
        .args(["--port", &port_text, "--dir", &path, "--segment-bytes", "65536"])
        .args(["--metrics-port", &http_port.to_string(), "--node-id", "1"])
        .args(["--cluster", &format!("1=127.0.0.1:{peer_port}")])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .expect("every POSIX system has sh");
    let mut client = wait_for("the node is serving", || {
        let mut client = Client::connect(port).ok()?;
        (client.call(&["PING"]).ok()? == Reply::status("PONG")).then_some(client)
    });
    assert!(client.call_error(&["CONFIG", "SET", "maxclients", "200"]).contains("try with 24"));
    let mut clients: Vec<Client> = (0..150).filter_map(|_| Client::connect(port).ok()).collect();
    let replies = clients.iter_mut().skip(100).filter_map(|client| client.call(&["PING"]).ok());
    assert!(replies.into_iter().any(|reply| matches!(reply, Reply::Error(_))));
    for port in [http_port, peer_port] {
        clients.extend((0..100).map(|_| Client::connect(port).expect("the node is listening")));
    }
    assert_eq!(crate::metrics::status_and_body(http_port, "/metrics").0, 200);
    let value = "x".repeat(20_000);
    for _ in 0..30 {
        assert_eq!(client.call(&["SET", "k", &value]).expect("the node is running"), Reply::Ok);
    }
    child.kill().expect("the child is running");
    child.wait().expect("the child exits");
}

/// Node-local commands in a transaction run in order with the other commands, or not at all if a
/// watched key has changed. Later commands in the pipeline see the result.
#[test]
fn local_commands_run_with_their_transaction() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut other) = (node.client(), node.client());
    let limit = |name: &'static str| {
        Reply::Array(vec![Reply::bulk(b"maxclients"), Reply::bulk(name.as_bytes())])
    };
    assert_eq!(call(&mut client, &["CONFIG SET maxclients 500"]), [Reply::Ok]);
    let transaction = [
        "MULTI",
        "CLIENT SETNAME renamed",
        "CONFIG SET maxclients 77",
        "CLIENT GETNAME",
        "SELECT 3",
        "SET k v",
        "EXEC",
        "CLIENT GETNAME",
        "CONFIG GET maxclients",
        "GET k",
        "SELECT 0",
    ];
    let from_exec = |replies: Vec<Reply<'static>>| replies[6..10].to_vec();

    assert_eq!(call(&mut client, &["WATCH watched"]), [Reply::Ok]);
    assert_eq!(call(&mut other, &["SET watched changed"]), [Reply::Ok]);
    let aborted = from_exec(call(&mut client, &transaction));
    assert_eq!(aborted, [Reply::NilArray, Reply::Nil, limit("500"), Reply::Nil]);

    let exec =
        Reply::Array(vec![Reply::Ok, Reply::Ok, Reply::bulk(b"renamed"), Reply::Ok, Reply::Ok]);
    let executed = from_exec(call(&mut client, &transaction));
    assert_eq!(executed, [exec, Reply::bulk(b"renamed"), limit("77"), Reply::bulk(b"v")]);
    assert_eq!(
        call(&mut client, &["EXISTS k"]),
        [Reply::Int(0)],
        "the key was written to database 3"
    );
}

/// A SET NX on a held lock or a pop from an empty list adds nothing to the log, but is counted in
/// the statistics. It still waits for earlier writes on the same connection.
#[test]
fn no_op_writes_skip_the_log_and_stay_in_order() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(call(&mut client, &["SET lock mine NX"]), [Reply::Ok]);
    let mut calls = 1;
    wait_for("the node has no internal request in flight", || {
        let applied = node.info("total_requests_applied");
        let replies = call(&mut client, &["SET lock yours NX PX 5000", "RPOP queue", "DEL queue"]);
        assert_eq!(replies, [Reply::Nil, Reply::Nil, Reply::Int(0)]);
        calls += 1;
        (node.info("total_requests_applied") == applied).then_some(())
    });
    assert!(
        query(&mut client, "INFO commandstats").contains(&format!("cmdstat_set:calls={calls},"))
    );

    let replies =
        call(&mut client, &["LPUSH queue job", "RPOP queue", "DEL lock", "SETNX lock yours"]);
    assert_eq!(replies, [Reply::Int(1), Reply::bulk(b"job"), Reply::Int(1), Reply::Int(1)]);
}
