//! The Unix socket: its file, who may use it, and what clients are told.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::busy;
use crate::harness::{Node, TempDir, refusal, wait_for};

/// What a line is answered: one line, or a text.
fn ask(path: &Path, line: &str) -> Option<String> {
    let mut stream = BufReader::new(UnixStream::connect(path).ok()?);
    stream.get_mut().write_all(format!("{line}\r\n").as_bytes()).ok()?;
    let mut head = String::new();
    stream.read_line(&mut head).ok()?;
    let Some(length) = head.trim_end().strip_prefix('$') else { return Some(head) };
    let mut text = vec![0; length.parse().ok()?];
    stream.read_exact(&mut text).ok()?;
    String::from_utf8(text).ok()
}

/// It is as private as it was asked for, takes the place of one that a dead server has left, and never that of one that lives.
#[test]
fn the_file_comes_and_goes() {
    let dir = TempDir::new();
    let (data, path) = (dir.path().join("data"), dir.path().join("redis.sock"));
    let text = path.display().to_string();
    let flags = ["--port", "0", "--unixsocket", &text, "--unixsocketperm", "770"];
    let mut node = Node::start(&data, &flags);
    let serves = || {
        wait_for("it serves", || (ask(&path, "PING")? == "+PONG\r\n").then_some(()));
    };
    serves();
    let mode = || fs::metadata(&path).expect("it is there").permissions().mode() & 0o7777;
    assert_eq!(mode(), 0o770, "whatever the umask says");
    let client = ask(&path, "CLIENT LIST").expect("it serves");
    let ends = format!(" addr={text}:0 laddr={text}:0 ");
    assert!(client.contains(&ends) && client.contains(" flags=U "), "{client}");
    let info = ask(&path, "INFO server").expect("it serves");
    assert!(info.contains("tcp_port:0\r\n") && !info.contains("listener0"), "{info}");
    assert!(info.contains(&format!("listener1:name=unix,bind={text}\r\n")), "{info}");

    let elsewhere = dir.path().join("elsewhere").display().to_string();
    let other = refusal(&["--port", "0", "--dir", &elsewhere, "--unixsocket", &text]);
    assert!(other.contains("a server answers there") && other.contains("--unixsocket"), "{other}");
    serves();

    node.kill();
    assert!(fs::symlink_metadata(&path).expect("it is left").file_type().is_socket());
    node.restart();
    serves();
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    assert!(!path.exists(), "it goes with the server");
}

/// What is no socket is nobody's to remove.
#[test]
fn other_files_are_left_alone() {
    let dir = TempDir::new();
    let (data, path) = (dir.path().join("data"), dir.path().join("notes"));
    fs::write(&path, "mine").expect("it is ours");
    let (data, path) = (data.display().to_string(), path.display().to_string());
    let text = refusal(&["--port", "0", "--dir", &data, "--unixsocket", &path]);
    assert!(text.contains("it is left alone"), "{text}");
    assert_eq!(fs::read_to_string(&path).expect("it is there"), "mine");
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
    let (mut runner, _) = busy::start(&node, &["EVAL_RO", busy::ENDLESS, "0"]);
    assert_eq!(ask(&path, "PING"), Some(format!("{}\r\n", busy::BUSY)));
    assert_eq!(ask(&path, "SCRIPT KILL").as_deref(), Some("+OK\r\n"));
    busy::assert_killed(&mut runner);
}
