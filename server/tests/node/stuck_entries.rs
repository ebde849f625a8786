//! A log entry that does not finish is named in the log, while it runs and after the node has died in it.

use std::fs;
use std::path::Path;

use crate::harness::{Node, TempDir, said, wait_for};

/// Waits for a line of the log file that contains `text`, and returns that line.
fn logged(log: &Path, text: &str) -> String {
    wait_for(text, || {
        let whole = fs::read_to_string(log).ok()?;
        whole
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

/// The entry is logged with its command and user while it runs, SIGTERM ends the process, and after a death during the replay the next
/// start prints the command that skips exactly that request.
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
        assert_eq!(said(&mut client, line), "OK");
    }
    // One write to the socket, so that the three requests share an entry.
    client
        .send_raw(b"SET a 1\r\nINCR a\r\neval 'while true do end' 0\r\n")
        .expect("the node reads");
    let slow = logged(&log, "still applying log entry ");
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
    logged(&log, &format!("asked to stop while applying {position}"));

    node.restart();
    kill_while_replaying_script(&mut node, &data);
    node.restart();
    let died = logged(&log, "the previous start ended");
    assert!(died.contains(&position) && died.contains(&command), "{died}");
}

/// After a kill during a healthy replay, the next start says that the entry was fine, and the start after that says nothing.
#[test]
fn a_healthy_replay_withdraws_the_warning() {
    let dir = TempDir::new();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut node = Node::start(&data, &["--logfile", &log.display().to_string()]);
    assert_eq!(said(&mut node.client(), "SET key value"), "OK");
    node.kill();
    // The record of a process that was killed in entry 1, before the first request.
    fs::write(data.join("replay-position"), [&[1][..], &[0; 111]].concat())
        .expect("the directory is writable");
    node.restart();
    assert_eq!(said(&mut node.client(), "GET key"), "value");
    let died = logged(&log, "the previous start ended while replaying log entry 1. ");
    assert!(died.contains("nothing is wrong") && died.contains("--skip 1 --accept-loss"), "{died}");
    logged(&log, "the replay got past log entry 1 this time");

    node.kill();
    fs::remove_file(&log).expect("the log file exists");
    node.restart();
    logged(&log, "Ready to accept connections");
    assert!(!fs::read_to_string(&log).expect("the log file exists").contains("previous start"));
}
