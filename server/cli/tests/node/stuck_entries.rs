//! The server log identifies a Raft entry that never finishes applying, both while it runs and
//! after the node is killed in the middle of it.

use std::fs;
use std::path::Path;

use crate::harness::{Node, TempDir, query, wait_for};

/// Waits for a line of the log file that contains `text`, and returns that line.
fn wait_for_log_line(log: &Path, text: &str) -> String {
    wait_for(text, || {
        let contents = fs::read_to_string(log).ok()?;
        contents
            .split_inclusive('\n')
            .find(|line| line.contains(text) && line.ends_with('\n'))
            .map(str::to_owned)
    })
}

/// Waits until the node is replaying an EVAL, and kills it.
fn kill_while_replaying_script(node: &mut Node, data: &Path) {
    wait_for("the script is replayed", || {
        let record = fs::read(data.join("replay-position")).ok()?;
        record.windows(4).any(|name| name == b"eval").then_some(())
    });
    node.kill();
}

/// While the entry runs, the node logs it with its command and user, and SIGTERM still stops the
/// process. After a kill during replay, the next startup prints the command that skips exactly that
/// request.
#[test]
fn an_endless_entry_is_named_and_does_not_block_sigterm() {
    let dir = TempDir::new();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut node = Node::start(&data, &["--logfile", &log.display().to_string()]);
    let mut client = node.client();
    assert!(!data.join("replay-position").exists(), "the replay has ended");
    for line in [
        "CONFIG SET script-instructions-max 50000000000",
        "ACL SETUSER alice on nopass ~* +@all",
        "AUTH alice any",
    ] {
        assert_eq!(query(&mut client, line), "OK");
    }
    // One write to the socket, so that the three requests share an entry.
    client
        .send_raw(b"SET a 1\r\nINCR a\r\neval 'while true do end' 0\r\n")
        .expect("the request is sent");
    let slow = wait_for_log_line(&log, "still applying log entry ");
    let index = slow
        .split("log entry ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next())
        .expect("the line has an index");
    let position = format!("log entry {index} (request 3, command EVAL, user alice)");
    let command = format!(
        "`steadfast recover --dir {} --output NEW_DIR --skip {index}:3 --accept-loss`",
        data.display()
    );
    assert!(slow.contains(&position) && slow.contains(&command), "{slow}");

    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(1));
    wait_for_log_line(&log, &format!("asked to stop while applying {position}"));

    node.restart();
    kill_while_replaying_script(&mut node, &data);
    node.restart();
    let warning = wait_for_log_line(&log, "the previous start ended");
    assert!(warning.contains(&position) && warning.contains(&command), "{warning}");
}

/// If the node was killed during a healthy replay, the next startup warns about the entry and then
/// reports that it was fine. Later startups do not mention it.
#[test]
fn a_healthy_replay_withdraws_the_warning() {
    let dir = TempDir::new();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut node = Node::start(&data, &["--logfile", &log.display().to_string()]);
    assert_eq!(query(&mut node.client(), "SET key value"), "OK");
    node.kill();
    // Simulate a process that was killed while replaying entry 1, before its first request.
    fs::write(data.join("replay-position"), [&[1][..], &[0; 111]].concat())
        .expect("the directory is writable");
    node.restart();
    assert_eq!(query(&mut node.client(), "GET key"), "value");
    let warning = wait_for_log_line(&log, "the previous start ended while replaying log entry 1. ");
    assert!(
        warning.contains("nothing is wrong") && warning.contains("--skip 1 --accept-loss"),
        "{warning}"
    );
    wait_for_log_line(&log, "the replay got past log entry 1 this time");

    node.kill();
    fs::remove_file(&log).expect("the log file exists");
    node.restart();
    wait_for_log_line(&log, "Ready to accept connections");
    assert!(!fs::read_to_string(&log).expect("the log file exists").contains("previous start"));
}
