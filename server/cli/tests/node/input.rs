//! Tests of invalid input. Each kind gets one clear error, loses no data, and never causes a panic.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, free_port, startup_error, wait_for};

/// Each case uses a new connection and expects the error text of Redis 7.
#[test]
fn protocol_error_closes_only_its_connection() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut bystander = node.client();
    let endless = vec![b'x'; 70_000];
    let cases: [(&[u8], &str); 7] = [
        (b"*1\r\n+PING\r\n", "ERR Protocol error: expected '$', got '+'"),
        (b"*x\r\n", "ERR Protocol error: invalid multibulk length"),
        (b"*2147483648\r\n", "ERR Protocol error: invalid multibulk length"),
        (b"*1\r\n$-5\r\n", "ERR Protocol error: invalid bulk length"),
        (b"*1\r\n$9999999999\r\n", "ERR Protocol error: invalid bulk length"),
        (b"SET \"k\r\n", "ERR Protocol error: unbalanced quotes in request"),
        (&endless, "ERR Protocol error: too big inline request"),
    ];
    for (bytes, expected) in cases {
        let mut client = Client::connect(node.port).expect("the node is ready");
        client.send_raw(bytes).expect("send request");
        let reply = client.receive().expect("the error arrives before the connection closes");
        assert_eq!(reply, Reply::Error(steadfast_core::base::error::ReplyError::new(expected)));
        assert!(client.receive().is_err(), "the connection is closed");
    }
    assert_eq!(bystander.call(&["SET", "k", "v"]).expect("the node is ready"), Reply::Ok);
}

/// A web page can make a browser send an HTTP request whose body contains commands. The node closes
/// the connection without running them or replying.
#[test]
fn http_request_closes_the_connection() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    for request in [
        "POST / HTTP/1.1\r\nSET k 1\r\n",
        "get / HTTP/1.1\r\nhost: localhost\r\n\r\nSET k 1\r\n",
        "*1\r\n$4\r\npost\r\nSET k 1\r\n",
    ] {
        let mut client = node.client();
        client.send_raw(request.as_bytes()).expect("send request");
        assert!(client.receive().is_err(), "{request}");
        assert_eq!(node.client().call(&["EXISTS", "k"]).expect("the node is ready"), Reply::Int(0));
    }
}

/// If a password is set, requests have small size limits until the client authenticates, even
/// within one pipeline. As in Redis, a protocol line ends one byte after its CR.
#[test]
fn unauthenticated_requests_have_small_limits() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--requirepass", "secret"]);
    let large = "x".repeat(16_385);
    let ping = format!("*2\r\n$4\r\nPING\r\n$16385\r\n{large}\r\n");
    let mut client = wait_for("the node is ready", || {
        let mut client = Client::connect(node.port).ok()?;
        let is_ready = client.call(&["AUTH", "secret"]).ok()? == Reply::Ok
            && client.call(&["PING"]).ok()? == Reply::status("PONG");
        is_ready.then(|| Client::connect(node.port).expect("the node is ready"))
    });
    client.send_raw(b"*1\rX$4\rXPING\r\n").expect("send request");
    assert!(
        matches!(client.receive(), Ok(Reply::Error(_))),
        "NOAUTH is returned and the connection stays open"
    );
    client
        .send_raw(format!("AUTH secret\r\n{ping}RESET\r\n{ping}").as_bytes())
        .expect("send request");
    assert_eq!(client.receive().expect("receive reply"), Reply::Ok);
    assert_eq!(client.receive().expect("receive reply"), Reply::bulk(large.as_bytes()));
    assert_eq!(client.receive().expect("receive reply"), Reply::status("RESET"));
    let assert_protocol_error = |client: &mut Client, text: &str| {
        let reply = client.receive().expect("the error arrives before the connection closes");
        assert_eq!(reply, Reply::Error(steadfast_core::base::error::ReplyError::new(text)));
        assert!(client.receive().is_err(), "the connection is closed");
    };
    assert_protocol_error(&mut client, "ERR Protocol error: unauthenticated bulk length");
    let mut client = Client::connect(node.port).expect("the node is ready");
    client.send_raw(b"*11\r\n").expect("send request");
    assert_protocol_error(&mut client, "ERR Protocol error: unauthenticated multibulk length");
}

#[test]
fn changed_limits_apply_to_open_connections() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (mut client, mut other) = (node.client(), node.client());
    let large = "x".repeat((1 << 20) + 1);
    assert_eq!(client.call(&["SET", "k", &large]).expect("the node is ready"), Reply::Ok);
    let lower = ["CONFIG", "SET", "proto-max-bulk-len", "1mb"];
    assert_eq!(other.call(&lower).expect("the node is ready"), Reply::Ok);
    // the node may reject the request before it is fully sent
    let _ = client.send(&["SET", "k", &large.replace('x', "y")]);
    if let Ok(reply) = client.receive() {
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    assert_eq!(
        other.call(&["GETRANGE", "k", "0", "0"]).expect("the node is ready"),
        Reply::bulk(b"x")
    );
}

/// Covers unknown commands, wrong arity and unknown options.
#[test]
fn command_errors_match_redis() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let cases: [(&[&str], &str); 6] = [
        (&["NOPE", "a", "b"], "ERR unknown command 'NOPE', with args beginning with: 'a' 'b' "),
        (&["GET"], "ERR wrong number of arguments for 'get' command"),
        (&["SET", "k", "v", "NOPE"], "ERR syntax error"),
        (&["SET", "k", "v", "EX", "0"], "ERR invalid expire time in 'set' command"),
        (&["EXEC"], "ERR EXEC without MULTI"),
        (&["SELECT", "16"], "ERR DB index is out of range"),
    ];
    for (argv, expected) in cases {
        assert_eq!(client.call_error(argv), expected);
    }
    assert_eq!(client.call(&["SET", "n", "x"]).expect("the node is ready"), Reply::Ok);
    assert_eq!(client.call_error(&["INCR", "n"]), "ERR value is not an integer or out of range");
}

/// A request above the size limit is rejected before it gets a sequence number.
#[test]
fn oversized_requests_are_refused() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--max-request", "1048576"]);
    let mut client = node.client();
    let big = "x".repeat(1_500_000);
    let _ = client.send(&["SET", "k", &big]);
    if let Ok(reply) = client.receive() {
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    assert_eq!(node.client().call(&["GET", "k"]).expect("the node is ready"), Reply::Nil);
}

/// The request size limit applies to a transaction as a whole. If the transaction exceeds it,
/// `EXEC` fails and nothing is applied.
#[test]
fn oversized_transactions_are_refused() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &["--max-request", "1048576"]);
    let mut client = node.client();
    let big = "x".repeat(400_000);
    assert_eq!(client.call(&["MULTI"]).expect("the node is ready"), Reply::Ok);
    for key in ["a", "b"] {
        assert_eq!(
            client.call(&["SET", key, &big]).expect("the node is ready"),
            Reply::status("QUEUED")
        );
    }
    assert!(client.call_error(&["SET", "c", &big]).contains("--max-request"));
    assert!(client.call_error(&["EXEC"]).starts_with("EXECABORT "));
    assert_eq!(client.call(&["EXISTS", "a", "b", "c"]).expect("the node is ready"), Reply::Int(0));
    // Watched keys count toward the limit, even if no command is queued.
    let watched = ["x", "y", "z"].map(|start| start.repeat(400_000));
    assert_eq!(
        client.call(&["WATCH", &watched[0], &watched[1]]).expect("the node is ready"),
        Reply::Ok
    );
    assert!(client.call_error(&["WATCH", &watched[2]]).contains("--max-request"));
    // The transaction must not run without the WATCH, and a pool may pass the connection on.
    client.assert_closed();
}

/// A value larger than a log entry is logged in parts, and is intact after a kill.
#[test]
fn values_larger_than_an_entry_are_split() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let big = "0123456789abcdef".repeat(400_000);
    assert_eq!(node.client().call(&["SET", "big", &big]).expect("the node is ready"), Reply::Ok);
    node.kill();
    node.restart();
    let reply = node.client().call(&["GET", "big"]).expect("the node is ready");
    assert!(reply == Reply::bulk(big.as_bytes()), "the value came back changed");
}

/// Covers contradictory flags, a port in use, and a directory that is unusable or belongs to
/// another node.
#[test]
fn startup_errors_name_the_problem() {
    let dir = TempDir::new();
    let path = dir.path().display().to_string();
    let three = "1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103";
    let stderr = startup_error(&["server", "--dir", &path, "--cluster", three]);
    assert!(stderr.contains("--node-id"), "{stderr}");
    let stderr = startup_error(&["server", "--dir", &path, "--node-id", "9", "--cluster", three]);
    assert!(stderr.contains('9'), "{stderr}");

    let mut node = Node::start(dir.path(), &[]);
    node.client();
    let other = TempDir::new();
    let (port, other_path) = (node.port.to_string(), other.path().display().to_string());
    let stderr = startup_error(&["server", "--port", &port, "--dir", &other_path]);
    assert!(stderr.contains(&port), "{stderr}");
    node.kill();

    let stderr = startup_error(&["server", "--dir", &path, "--node-id", "2", "--cluster", three]);
    assert!(stderr.contains("node"), "a directory of another node: {stderr}");

    fs::set_permissions(other.path(), fs::Permissions::from_mode(0o555)).expect("path is writable");
    let read_only = other.path().join("data").display().to_string();
    // root ignores permissions, so use a path below a file instead
    let is_root = fs::create_dir(&read_only).is_ok();
    let unusable = if is_root { format!("{path}/meta/below") } else { read_only };
    let stderr = startup_error(&["server", "--port", &free_port().to_string(), "--dir", &unusable]);
    assert!(stderr.contains(&unusable), "{stderr}");
    fs::set_permissions(other.path(), fs::Permissions::from_mode(0o755)).expect("path is writable");
}

/// After a bit flip in the middle of the log, the node reports the damaged file and refuses to
/// start, rather than dropping acknowledged writes.
#[test]
fn corrupted_log_is_reported_and_prevents_startup() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for at in 0..200 {
        let reply = client.call(&["SET", &format!("k{at}"), "value"]).expect("the node is ready");
        assert_eq!(reply, Reply::Ok);
    }
    node.kill();
    let segment = fs::read_dir(dir.path())
        .expect("path exists")
        .map(|file| file.expect("path exists").path())
        .filter(|path| {
            path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("log-"))
        })
        .min()
        .expect("there is a segment");
    let mut bytes = fs::read(&segment).expect("path exists");
    let needle = b"k100";
    let at =
        bytes.windows(needle.len()).position(|w| w == needle).expect("the log contains the key");
    bytes[at] ^= 1;
    fs::write(&segment, &bytes).expect("path is writable");
    let path = dir.path().display().to_string();
    let stderr = startup_error(&["server", "--port", &free_port().to_string(), "--dir", &path]);
    let name =
        segment.file_name().expect("the segment has a file name").to_string_lossy().into_owned();
    assert!(stderr.contains(&name), "{stderr}");

    bytes[at] ^= 1;
    fs::write(&segment, &bytes).expect("path is writable");
    node.restart();
    let value = node.client().call(&["GET", "k199"]).expect("the node is ready");
    assert_eq!(value, Reply::bulk(b"value"), "the failed startup changed nothing");
}
