//! The Unix socket: its file, its permissions, and how it appears in INFO and CLIENT LIST.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::busy;
use crate::harness::{Node, TempDir, startup_error, wait_for};

/// Sends an inline command. Returns the contents of a bulk reply, or the first line of any other
/// reply.
fn query_socket(path: &Path, line: &str) -> Option<String> {
    let mut stream = BufReader::new(UnixStream::connect(path).ok()?);
    stream.get_mut().write_all(format!("{line}\r\n").as_bytes()).ok()?;
    let mut first_line = String::new();
    stream.read_line(&mut first_line).ok()?;
    let Some(length) = first_line.trim_end().strip_prefix('$') else { return Some(first_line) };
    let mut text = vec![0; length.parse().ok()?];
    stream.read_exact(&mut text).ok()?;
    String::from_utf8(text).ok()
}

/// The socket has the configured permissions. It replaces a stale socket left by a crashed server,
/// but never the socket of a running server.
#[test]
fn socket_file_is_created_and_removed() {
    let dir = TempDir::new();
    let (data, path) = (dir.path().join("data"), dir.path().join("redis.sock"));
    let text = path.display().to_string();
    let flags = ["--port", "0", "--unixsocket", &text, "--unixsocketperm", "770"];
    let mut node = Node::start(&data, &flags);
    let wait_until_serving = || {
        wait_for("the node is serving", || {
            (query_socket(&path, "PING")? == "+PONG\r\n").then_some(())
        });
    };
    wait_until_serving();
    let mode = || fs::metadata(&path).expect("the socket exists").permissions().mode() & 0o7777;
    assert_eq!(mode(), 0o770, "the mode must not depend on the umask");
    let client = query_socket(&path, "CLIENT LIST").expect("the node is serving");
    let addresses = format!(" addr={text}:0 laddr={text}:0 ");
    assert!(client.contains(&addresses) && client.contains(" flags=U "), "{client}");
    let info = query_socket(&path, "INFO server").expect("the node is serving");
    assert!(info.contains("tcp_port:0\r\n") && !info.contains("listener0"), "{info}");
    assert!(info.contains(&format!("listener1:name=unix,bind={text}\r\n")), "{info}");

    let other_dir = dir.path().join("elsewhere").display().to_string();
    let error = startup_error(&["--port", "0", "--dir", &other_dir, "--unixsocket", &text]);
    assert!(
        error.contains("another server is listening there") && error.contains("--unixsocket"),
        "{error}"
    );
    wait_until_serving();

    node.kill();
    assert!(
        fs::symlink_metadata(&path)
            .expect("the socket remains after a crash")
            .file_type()
            .is_socket()
    );
    node.restart();
    wait_until_serving();
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    assert!(!path.exists(), "the socket is removed at shutdown");
}

/// A file that is not a socket is never removed.
#[test]
fn other_files_are_left_alone() {
    let dir = TempDir::new();
    let (data, path) = (dir.path().join("data"), dir.path().join("notes"));
    fs::write(&path, "mine").expect("the directory is writable");
    let (data, path) = (data.display().to_string(), path.display().to_string());
    let text = startup_error(&["--port", "0", "--dir", &data, "--unixsocket", &path]);
    assert!(text.contains("it was not changed"), "{text}");
    assert_eq!(fs::read_to_string(&path).expect("the file exists"), "mine");
}

/// A client of the Unix socket can connect while a script runs, and kill it.
#[test]
fn a_unix_client_can_kill_a_busy_script() {
    let dir = TempDir::new();
    let path = dir.path().join("redis.sock");
    let text = path.display().to_string();
    let node = Node::start(
        &dir.path().join("data"),
        &[&busy::FLAGS[..], &["--unixsocket", &text]].concat(),
    );
    let (mut runner, _) = busy::start_endless_script(&node, &["EVAL_RO", busy::ENDLESS, "0"]);
    assert_eq!(query_socket(&path, "PING"), Some(format!("{}\r\n", busy::BUSY)));
    assert_eq!(query_socket(&path, "SCRIPT KILL").as_deref(), Some("+OK\r\n"));
    busy::assert_killed(&mut runner);
}
