//! Durability of a single node: acknowledged writes survive `kill -9`, and the node restarts
//! without intervention.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, thread};

use steadfast_core::base::reply::Reply;

use crate::harness::{Node, TempDir, query, steadfast, wait_for};

const WRITERS: usize = 4;

/// Writes keys and increments a counter until the connection breaks. Returns the last acknowledged
/// number.
fn write_until_killed(node: &Node, writer: usize, from: u64, total: &AtomicU64) -> u64 {
    let mut client = node.client();
    let mut acknowledged = from;
    loop {
        let next = acknowledged + 1;
        let key = format!("w{writer}:{next}");
        let _ = client.send(&["SET", &key, &format!("value {next}")]);
        let _ = client.send(&["INCR", &format!("count{writer}")]);
        if !matches!(client.receive(), Ok(Reply::Ok)) || client.receive().is_err() {
            return acknowledged;
        }
        acknowledged = next;
        total.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn acknowledged_writes_survive_kill() {
    kill_node_under_load(5);
}

#[test]
#[ignore = "long"]
fn long_acknowledged_writes_survive_kill() {
    kill_node_under_load(50);
}

/// Kills the node repeatedly. After each kill, every acknowledged `SET` must be present, and each
/// counter must lie between the number of acknowledged increments and the number sent.
fn kill_node_under_load(rounds: u32) {
    let dir = TempDir::new();
    // Small segments and snapshots, so that some kills interrupt a segment roll or a compaction.
    let mut node =
        Node::start(dir.path(), &["--segment-bytes", "65536", "--snapshot-log-bytes", "262144"]);
    let mut acknowledged = [0_u64; WRITERS];
    for round in 0..rounds {
        let total = AtomicU64::new(0);
        let enough = 200 + u64::from(round) * 37 % 400;
        thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| {
                    let (node, total, from) = (&node, &total, acknowledged[writer]);
                    scope.spawn(move || write_until_killed(node, writer, from, total))
                })
                .collect();
            wait_for("enough writes are acknowledged", || {
                (total.load(Ordering::Relaxed) >= enough).then_some(())
            });
            node.signal("KILL");
            for (writer, thread) in writers.into_iter().enumerate() {
                acknowledged[writer] = thread.join().expect("the writer does not panic");
            }
        });
        node.kill();
        node.restart();
        let mut client = node.client();
        for (writer, count) in acknowledged.iter().enumerate() {
            for number in 1..=*count {
                let value = client
                    .call(&["GET", &format!("w{writer}:{number}")])
                    .expect("the node is ready");
                let expected = Reply::bulk_owned(format!("value {number}"));
                assert_eq!(value, expected, "round {round}: w{writer}:{number} is missing");
            }
            let Reply::Bulk(counter) =
                client.call(&["GET", &format!("count{writer}")]).expect("the node is ready")
            else {
                panic!("round {round}: counter {writer} is missing")
            };
            let counter: u64 = String::from_utf8_lossy(&counter).parse().expect("a number");
            let sent_at_most = count + u64::from(round) + 1;
            assert!(
                (*count..=sent_at_most).contains(&counter),
                "round {round}: counter is {counter}, with {count} acknowledged"
            );
        }
    }
}

/// SIGTERM and `SHUTDOWN` both finish the requests in flight, sync the log, and exit with code 0.
/// SIGHUP is ignored.
#[test]
fn graceful_shutdown_exits_with_zero() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "k", "v"]).expect("the node is ready"), Reply::Ok);
    node.signal("HUP");
    node.signal("TERM");
    assert_eq!(node.exit_code(), Some(0));
    node.restart();
    let mut client = node.client();
    assert_eq!(client.call(&["GET", "k"]).expect("the node is ready"), Reply::bulk(b"v"));
    client.send(&["SHUTDOWN"]).expect("the node is ready");
    assert_eq!(node.exit_code(), Some(0));
}

/// A node whose last segment was deleted refuses to start, both after a clean stop and after a
/// kill. The startup error and `steadfast check` report the missing entries, and show the command
/// for recovering the remaining data.
#[test]
fn lost_last_segment_is_detected() {
    for signal in ["TERM", "KILL"] {
        let dir = TempDir::new();
        let path = dir.path().display().to_string();
        let mut node = Node::start(dir.path(), &["--segment-bytes", "64kb"]);
        let (mut client, value) = (node.client(), "v".repeat(1600));
        for number in 0..100 {
            assert_eq!(query(&mut client, &format!("SET key:{number} {value}")), "OK");
        }
        node.signal(signal);
        node.exit_code();
        let files = fs::read_dir(dir.path()).expect("path exists").flatten();
        let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("log-"));
        let (last, _) = segments
            .map(|file| (file.path(), fs::read(file.path()).expect("path is a file")))
            .filter(|(_, bytes)| bytes.windows(4).any(|window| window == b"key:"))
            .max()
            .expect("the log holds the keys");
        fs::remove_file(&last).expect("path is writable");

        let check = steadfast(&["check", &path]).output().expect("run program");
        assert!(!check.status.success(), "{signal}: the loss was not detected");
        let command = format!("steadfast recover --dir {path} --output NEW_DIR");
        for text in [String::from_utf8_lossy(&check.stdout).into_owned(), node.restart_error()] {
            assert!(text.contains(" are missing") && text.contains(&command), "{signal}: {text}");
        }
    }
}

/// A second process on the same data directory fails with an error and modifies nothing.
#[test]
fn data_directory_is_locked() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    node.client();
    let path = dir.path().display().to_string();
    let port = crate::harness::free_port().to_string();
    let second =
        steadfast(&["server", "--dir", &path, "--port", &port]).output().expect("run program");
    let stderr = String::from_utf8_lossy(&second.stderr);
    assert!(!second.status.success() && stderr.contains("another process"), "{stderr}");
    assert_eq!(node.client().call(&["SET", "k", "v"]).expect("the node is ready"), Reply::Ok);
}
