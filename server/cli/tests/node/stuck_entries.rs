//! The server log identifies a Raft entry that never finishes applying, both while it runs and
//! after the node is killed in the middle of it. After two such kills, its request is cancelled.

use std::fs;
use std::path::Path;
use std::process::Command;

use steadfast_server::os::read_repeated_death;

use crate::harness::{Node, TempDir, query, wait_for_log};

/// Waits for a line of the log file that contains `text`, and returns that line.
fn wait_for_log_line(log: &Path, text: &str) -> String {
    let contents = wait_for_log(log, text);
    contents.lines().find(|line| line.contains(text)).expect("the text has one line").to_owned()
}

/// Starts a stopped node with a new log file, and kills it when it is stuck again.
fn kill_when_stuck_again(node: &mut Node, log: &Path) {
    fs::remove_file(log).expect("the log file exists");
    node.restart();
    wait_for_log_line(log, "still applying log entry ");
    node.kill();
}

/// While the entry runs, the node logs it with its command and user, and SIGTERM still stops the
/// process. The second restart cancels that request and the later ones, also for later replays.
#[test]
fn an_endless_request_is_named_and_cancelled_after_two_restarts() {
    let dir = TempDir::new();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let mut node = Node::start(&data, &["--logfile", &log.display().to_string()]);
    let mut client = node.client();
    for line in [
        "CONFIG SET script-instructions-max 50000000000",
        "ACL SETUSER alice on nopass ~* +@all",
        "AUTH alice any",
    ] {
        assert_eq!(query(&mut client, line), "OK");
    }
    // One write to the socket, so that the requests share an entry.
    client
        .send_raw(b"SET a 1\r\nINCR a\r\neval 'while true do end' 0\r\nINCR a\r\n")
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

    kill_when_stuck_again(&mut node, &log);
    let warning = wait_for_log_line(&log, "the previous process ended");
    assert!(warning.contains(&position) && warning.contains(&command), "{warning}");

    let death = read_repeated_death(&data).expect("the node has died twice");
    assert_eq!((&*death.index.to_string(), death.number), (index, 3));

    node.restart();
    assert!(wait_for_log_line(&log, "cancelled 2 request(s)").contains(&position));
    assert_eq!(query(&mut node.client(), "INCRBYFLOAT a 10"), "12");
    assert!(query(&mut node.client(), "INFO stats").contains("cancelled_requests:2"));
    node.kill();

    // This replay starts before the cancelled requests, and ends before their cancellation.
    let recovered = dir.path().join("recovered");
    let mut recover = Command::new(env!("CARGO_BIN_EXE_steadfast"));
    recover.args(["recover", "--accept-loss", "--to", index, "--dir"]).arg(&data);
    let output = recover.arg("--output").arg(&recovered).output().expect("the tool runs");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(query(&mut Node::start(&recovered, &[]).client(), "GET a"), "2");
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
    let mut record = fs::read(data.join("apply-position")).expect("the file exists");
    record[..16].copy_from_slice(&1_u128.to_le_bytes());
    fs::write(data.join("apply-position"), record).expect("the directory is writable");
    node.restart();
    assert_eq!(query(&mut node.client(), "GET key"), "value");
    let warning =
        wait_for_log_line(&log, "the previous process ended while applying log entry 1. ");
    assert!(
        warning.contains("nothing is wrong") && warning.contains("--to 0 --accept-loss"),
        "{warning}"
    );
    wait_for_log_line(&log, "the node got past log entry 1 this time");

    node.kill();
    fs::remove_file(&log).expect("the log file exists");
    node.restart();
    wait_for_log_line(&log, "Ready to accept connections");
    assert!(!fs::read_to_string(&log).expect("the log file exists").contains("previous process"));
}
