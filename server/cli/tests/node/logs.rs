//! A node's logging: the format, the file, the level and the redaction of secrets. Also covers the
//! pid file.

use std::fs;

use crate::harness::{Client, Node, TempDir, query, startup_error, wait_for_log};
use crate::shard_tools::check;

/// After the log file is renamed, the node stops writing to it and creates a new file for the next
/// line. Lines use the same format as Redis.
#[test]
fn log_file_can_be_rotated() {
    let dir = TempDir::new();
    let (log, moved) = (dir.path().join("log"), dir.path().join("log.1"));
    let node = Node::start(&dir.path().join("data"), &["--logfile", &log.display().to_string()]);
    let first = wait_for_log(&log, "Ready to accept connections tcp\n");
    for line in first.lines() {
        let fields: Vec<&str> = line.splitn(7, ' ').collect();
        let [process, _day, month, _year, time, level, _message] = fields[..] else {
            panic!("{line}");
        };
        assert!(process.ends_with(":M") && month.len() == 3 && time.len() == 12, "{line}");
        assert!(["*", "#"].contains(&level), "{line}");
    }
    fs::rename(&log, &moved).expect("rename log file");
    let mut browser = Client::connect(node.port).expect("connect to node");
    browser.send_raw(b"POST / HTTP/1.1\r\n").expect("send request");
    wait_for_log(&log, "# possible security attack");
    assert_eq!(fs::read_to_string(&moved).expect("path exists"), first);
}

/// Every line is a JSON object. No password is logged at any level, whether it comes from
/// `requirepass`, a failed `AUTH` or an ignored Redis setting.
#[test]
fn json_log_contains_no_secrets() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let path = log.display().to_string();
    let args = ["--logfile", &path, "--log-format", "json", "--loglevel", "debug"];
    let secrets = ["--requirepass", "hunter2", "--masterauth", "hunter3"];
    let mut node = Node::start(&dir.path().join("data"), &[&args[..], &secrets].concat());
    wait_for_log(&log, "Ready to accept connections tcp");
    let mut client = Client::connect(node.port).expect("connect to node");
    assert!(query(&mut client, "AUTH hunter4").contains("WRONGPASS"));
    assert_eq!(query(&mut client, "AUTH hunter2"), "OK");
    assert_eq!(query(&mut client, "CONFIG SET requirepass hunter5"), "OK");
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    let text = wait_for_log(&log, "shutdown requested");
    for line in text.lines() {
        let record: serde_json::Value = serde_json::from_str(line).expect(line);
        for field in ["timestamp", "level", "message"] {
            assert!(record.get(field).is_some_and(serde_json::Value::is_string), "{field}: {line}");
        }
    }
    assert!(text.contains("masterauth (hidden) has no effect"), "{text}");
    assert!(!text.contains("hunter"), "{text}");
}

/// A new level takes effect immediately. The pid file exists while the node runs.
#[test]
fn log_level_changes_at_runtime() {
    let dir = TempDir::new();
    let (log, pid) = (dir.path().join("log"), dir.path().join("pid"));
    let (path, pid_path) = (log.display().to_string(), pid.display().to_string());
    let args = ["--logfile", &path, "--loglevel", "warning", "--pidfile", &pid_path];
    for (level, is_logged) in [("notice", true), ("nothing", false)] {
        let _ = fs::remove_file(&log);
        let mut node = Node::start(&dir.path().join("data"), &args);
        let mut client = node.client();
        let process = fs::read_to_string(&pid).expect("path exists").replace('\n', "\r\n");
        assert!(query(&mut client, "INFO server").contains(&format!("process_id:{process}")));
        assert_eq!(query(&mut client, &format!("CONFIG SET loglevel {level}")), "OK");
        node.signal("TERM");
        assert_eq!(node.exit_code(), Some(0));
        let text = fs::read_to_string(&log).unwrap_or_default();
        assert!(!text.contains("Ready to accept"), "{text}");
        assert_eq!(text.contains("shutdown requested"), is_logged, "{level}: {text}");
        assert!(!pid.exists(), "the pid file is removed on exit");
    }
}

/// A startup error goes to standard error even if a log file is configured, and is also logged.
#[test]
fn startup_error_is_printed_and_logged() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let path = log.display().to_string();
    let missing_path = dir.path().join("nowhere/log").display().to_string();
    let stderr = startup_error(&["server", "--logfile", &missing_path]);
    assert!(stderr.contains("--logfile") && stderr.contains(&missing_path), "{stderr}");
    let stderr = startup_error(&["server", "--logfile", &path, "--dir", "/dev/null"]);
    assert!(stderr.contains("cannot use the data directory"), "{stderr}");
    assert_eq!(wait_for_log(&log, "# cannot use the data directory").lines().count(), 1);
}

/// A database that is flushed all the time hides no other flush, and a replay repeats no line.
#[test]
fn flushes_are_logged_at_a_limited_rate() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let mut node =
        Node::start(&dir.path().join("data"), &["--logfile", &log.display().to_string()]);
    let mut client = node.client();
    let mut send = |lines: &str| lines.split(", ").for_each(|line| drop(query(&mut client, line)));
    send("CLIENT SETNAME cron, FLUSHALL, SET kept 1, SELECT 3");
    (0..30).for_each(|_| send("SET cached 1, FLUSHDB"));
    send("SET cached 1, EVAL redis.call('FLUSHALL') 0");
    let text = wait_for_log(&log, "flushed 2 keys from databases 0, 3 in entry ");
    let lines: Vec<_> = text.lines().filter(|line| line.contains(" flushed ")).collect();
    assert_eq!(lines.len(), 11, "{text}");
    assert!(lines[0].contains("* user default (node 1, client "), "{text}");
    assert!(
        lines[0].contains(" \"cron\" at 127.0.0.1:") && lines[0].ends_with(" --db 3`"),
        "{text}"
    );
    assert!(lines[9].contains("Further flushes"), "{text}");
    let undo = lines[10].split('`').nth(1).expect("the line has a command");
    let data = dir.path().join("data");
    let undo = format!("{} --dir {}", undo.trim_start_matches("steadfast "), data.display());
    check(Some(&node), &undo, 0, "restored 2 keys");

    node.kill_and_restart_with(&["--history-retention", "0"]);
    assert_eq!(query(&mut node.client(), "FLUSHDB"), "OK");
    let text = wait_for_log(&log, "This node keeps no history");
    assert_eq!(text.matches(" flushed ").count(), 12, "{text}");
}
