//! The server log identifies a Raft entry that never finishes applying, both while it runs and
//! after the node is killed in the middle of it. After two such kills, its request is cancelled.

use std::fs;
use std::path::Path;
use std::process::Command;

use steadfast_server::apply_tracker::ApplyRecord;

use crate::harness::{Node, TempDir, query, wait_for_log};
use crate::three_nodes::Cluster;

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

/// Leaves the record of a node that has died twice in this request.
fn record_two_deaths(dir: &Path, (index, request): (u64, u64)) {
    let mut record = [0; size_of::<ApplyRecord>() / 8];
    for word in [0, record.len() - 14] {
        record[word..word + 2].copy_from_slice(&[index, request]);
    }
    let bytes = record.map(u64::to_le_bytes);
    fs::write(dir.join("apply-position"), bytes.as_flattened()).expect("the directory is writable");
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

/// Nothing can cancel the request while a member is down, so the others restart by themselves and run it.
#[test]
fn hold_without_a_member_ends_in_a_new_attempt() {
    let mut cluster = Cluster::start(&[]);
    assert_eq!(query(&mut cluster.nodes[2].client(), "SET key 1"), "OK");
    cluster.nodes[2].kill();
    let majority = &mut cluster.nodes[..2];
    assert_eq!(query(&mut majority[0].client(), "INCR key"), "2");
    let index = majority[0].info("raft_applied_index").unwrap().parse().unwrap();
    majority.iter_mut().for_each(Node::kill);
    let dir = TempDir::new();
    let log = dir.path().join("log");
    for (node, data) in majority.iter_mut().zip(&cluster.dirs) {
        record_two_deaths(data.path(), (index, 1 << 32 | 1)); // with a mark
        node.restart_once_with(&["--logfile", log.to_str().unwrap()]);
    }
    wait_for_log(&log, "this node restarts now");
    assert_eq!(query(&mut majority[0].client(), "GET key"), "2");
}

/// Returns the upper half of the word for the running request, which is 0 without a mark.
#[cfg(target_os = "linux")]
fn stored_mark(data: &Path) -> Option<u32> {
    let record = fs::read(data.join("apply-position")).ok()?;
    let word = u64::from_le_bytes(*record.get(8..)?.first_chunk()?);
    (word > 0).then_some((word >> 32) as u32)
}

/// Linux delivers a signal to the main thread, which runs the event loop.
#[cfg(target_os = "linux")]
#[test]
fn fatal_signal_marks_the_running_request() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--script-instructions-max", "50000000000"]);
    let mut client = node.client();
    client.send(&["EVAL", "while true do end", "0"]).expect("the request is sent");
    crate::harness::wait_for("the script runs", || stored_mark(dir.path()));
    node.signal("ABRT");
    assert_eq!(node.exit_code(), None);
    assert!(stored_mark(dir.path()) > Some(0));
}

/// Its next write to the mapping raises SIGBUS, as on a full Btrfs.
#[test]
fn node_survives_the_truncation_of_its_apply_record() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    fs::write(dir.path().join("apply-position"), "").expect("the directory is writable");
    assert_eq!(query(&mut client, "INCR key"), "1");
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
