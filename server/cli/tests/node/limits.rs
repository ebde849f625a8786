//! Limits on the memory that clients can use: almost none before authentication, and the configured
//! amounts afterwards.

use crate::harness::{Client, Node, TempDir, query, wait_for};

/// Returns a numeric field from the `CLIENT LIST` line of client `id`.
fn client_list_field(admin: &mut Client, id: &str, name: &str) -> Option<u64> {
    let lines = query(admin, "CLIENT LIST");
    let line = lines.lines().find(|line| line.starts_with(&format!("id={id} ")))?;
    let value = line.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    value.parse().ok()
}

fn info_field(node: &mut Client, name: &str) -> String {
    let all = query(node, "INFO everything");
    let line = all.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.expect("INFO has the field").trim_end().to_owned()
}

/// Waits until a password-protected node is ready, and returns an authenticated client.
fn admin_client(node: &Node) -> Client {
    wait_for("the node is ready", || {
        let mut client = Client::connect(node.port).ok()?;
        (query(&mut client, "AUTH secret") == "OK" && query(&mut client, "PING") == "PONG")
            .then_some(client)
    })
}

/// If an unauthenticated client keeps sending and never reads, the node buffers only about a
/// kilobyte of output for it instead of a megabyte.
#[test]
fn unauthenticated_output_buffer_is_small() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    let mut admin = admin_client(&node);
    let mut unauthenticated = Client::connect(node.port).expect("connect to node");
    assert!(query(&mut unauthenticated, "PING").contains("NOAUTH"));
    let lines = query(&mut admin, "CLIENT LIST");
    let last = lines.lines().last().and_then(|line| line.strip_prefix("id="));
    let id = last.and_then(|line| line.split(' ').next()).expect("the client is listed").to_owned();
    unauthenticated.set_nonblocking(true);
    let requests = b"PING\r\n".repeat(1000);
    let unsent = wait_for("the node stops running the client's commands", || {
        while unauthenticated.send_raw(&requests).is_ok() {}
        // Complete commands stay in the input buffer only when the output limit is reached.
        (client_list_field(&mut admin, &id, "qbuf")? > 0).then_some(())?;
        client_list_field(&mut admin, &id, "obl").filter(|unsent| *unsent >= 1024)
    });
    assert!((1024..2048).contains(&unsent), "{unsent}");
}

#[test]
fn unauthenticated_commands_are_rejected_during_pause() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    let mut admin = admin_client(&node);
    assert_eq!(query(&mut admin, "CLIENT PAUSE 1000000"), "OK");
    let mut unauthenticated = Client::connect(node.port).expect("connect to node");
    assert!(query(&mut unauthenticated, "GET a").contains("NOAUTH"));
}

/// A client whose pending input exceeds the limit is disconnected, whether the input is one command
/// or a transaction. Other clients are not affected.
#[test]
fn input_is_bounded() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--client-query-buffer-limit", "1mb"]);
    let mut admin = node.client();
    let mut one = node.client();
    let _ = one.send_raw(b"*2\r\n$4\r\nECHO\r\n$4000000\r\n");
    // the node may close the connection before the whole request is sent
    let _ = one.send_raw(&vec![b'x'; 3_000_000]);
    assert!(one.receive().is_err());
    let mut other = node.client();
    assert_eq!(query(&mut other, "MULTI"), "OK");
    let value = "x".repeat(600_000);
    assert_eq!(query(&mut other, &format!("SET a {value}")), "QUEUED");
    let _ = other.send(&["SET", "b", &value]);
    assert!(other.receive().is_err());
    wait_for("both disconnections are counted", || {
        (info_field(&mut admin, "client_query_buffer_limit_disconnections") == "2").then_some(())
    });
    assert_eq!(query(&mut admin, &format!("SET a {value}")), "OK");
}

/// When all clients together exceed `maxmemory-clients`, the largest one without `NO-EVICT` is
/// disconnected.
#[test]
fn the_largest_clients_are_evicted() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--maxmemory-clients", "24mb"]);
    let (mut small, mut exempt, mut large) = (node.client(), node.client(), node.client());
    assert_eq!(query(&mut exempt, "CLIENT NO-EVICT ON"), "OK");
    let start_upload = |client: &mut Client, bytes: usize, sent: usize| {
        let header = format!("*2\r\n$4\r\nECHO\r\n${bytes}\r\n");
        let _ = client.send_raw(header.as_bytes());
        // the node may close the connection before the whole request is sent
        let _ = client.send_raw(&vec![b'x'; sent]);
    };
    start_upload(&mut small, 100_000, 50_000);
    start_upload(&mut exempt, 8_000_000, 7_999_999);
    start_upload(&mut large, 100_000_000, 50_000_000);
    assert!(large.receive().is_err());
    assert_eq!(info_field(&mut node.client(), "evicted_clients"), "1");
    for (client, remaining) in [(&mut small, 50_000), (&mut exempt, 1)] {
        client.send_raw(&vec![b'x'; remaining]).expect("connection is open");
        client.send_raw(b"\r\n").expect("connection is open");
        assert!(client.receive().is_ok());
    }
}
