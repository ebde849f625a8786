//! Connections that have not logged in cannot take memory, connection slots or space in the server
//! log from others.

use std::io::{Read, Write};
use std::net::TcpStream;

use steadfast_replication::transport::auth::Challenge;
use steadfast_replication::transport::frame;

use crate::harness::{Client, Node, TempDir, free_port, next_reply, query, wait_for};
use crate::logins::log_in;
use crate::metrics::status_and_body;

fn connect(port: u16) -> Client {
    Client::connect(port).expect("the node is listening")
}

#[test]
fn unfinished_requests_leave_memory_for_logins_and_writes() {
    let dir = TempDir::new();
    let flags = ["--requirepass", "pw", "--memory-limit", "32mb", "--request-timeout", "60m"];
    let node = Node::start(dir.path(), &flags);
    log_in(&node, "pw");
    let unfinished =
        format!("*10\r\n{}", format!("$15000\r\n{}\r\n", "x".repeat(15_000)).repeat(4));
    let mut others = [(); 120].map(|()| connect(node.port));
    for other in &mut others {
        let _ = other.send_raw(unfinished.as_bytes()); // the node may have closed the connection
    }
    for mut client in [(); 20].map(|()| connect(node.port)) {
        let value = "v".repeat(300_000);
        let pipeline = format!("AUTH pw\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n{value}\r\n");
        client.send_raw(pipeline.as_bytes()).expect("the connection is open");
        assert_eq!([next_reply(&mut client), next_reply(&mut client)], ["OK", "OK"]);
    }
    let mut admin = log_in(&node, "pw");
    wait_for("the remaining buffers fit into 2 MiB", || {
        (query(&mut admin, "CLIENT LIST").lines().count() < 40).then_some(())
    });
}

#[test]
fn new_client_displaces_the_oldest_unauthenticated_connection() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "pw", "--maxclients", "10"]);
    let mut first = log_in(&node, "pw");
    let mut idle = [(); 30].map(|()| {
        let mut client = connect(node.port);
        assert!(query(&mut client, "PING").starts_with("-NOAUTH"));
        client
    });
    assert_eq!(query(&mut connect(node.port), "AUTH pw"), "OK");
    assert_eq!(next_reply(&mut idle[0]), "-ERR max number of clients reached");
    assert_eq!(query(&mut idle[29], "AUTH pw"), "OK");
    assert_eq!(query(&mut first, "SET k v"), "OK");
}

#[test]
fn large_http_headers_are_rejected() {
    let (dir, port) = (TempDir::new(), free_port());
    let _node = Node::start(dir.path(), &["--metrics-port", &port.to_string()]);
    status_and_body(port, "/metrics");
    for (bytes, is_served) in [(20_000, true), (100_000, false)] {
        let mut client = connect(port);
        let request = format!("GET /metrics HTTP/1.1\r\nCookie: {}\r\n\r\n", "c".repeat(bytes));
        let response = client.send_raw(request.as_bytes()).and_then(|()| client.receive_raw(12));
        assert_eq!(response.is_ok_and(|line| line == b"HTTP/1.1 200"), is_served);
    }
}

#[test]
fn peers_cannot_flood_the_server_log() {
    let (dir, port) = (TempDir::new(), free_port());
    let (log, member) =
        (dir.path().join("log").display().to_string(), format!("1=127.0.0.1:{port}"));
    let flags = ["--node-id", "1", "--cluster", &member, "--join", "--logfile", &log];
    let _node = Node::start(&dir.path().join("data"), &flags);
    for from in 2..300 {
        let mut stream =
            wait_for("the node listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        let mut frames = Vec::new();
        let challenge = Challenge { from, to: 1, in_cluster: true, ..Challenge::default() };
        frame::encode(&mut frames, &challenge.to_bytes());
        frame::encode(&mut frames, &[]);
        stream.write_all(&frames).expect("the connection is open");
        stream.read_to_end(&mut frames).expect("the node responds");
    }
    let lines = std::fs::read_to_string(log).expect("the node has logged").lines().count();
    assert!((30..150).contains(&lines), "{lines}");
}
