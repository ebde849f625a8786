//! Snapshots on demand (BGSAVE and LASTSAVE) and automatic snapshots, while the node serves
//! commands.

use std::fs;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, free_port, query, wait_for};
use crate::metrics::{status_and_body, value};
use crate::rdb_saves::{assert_replies, contains};

/// Writes the value to 5000 keys.
fn fill(client: &mut Client, value: &str) {
    for first in (0..5000).step_by(100) {
        let keys: Vec<String> =
            (first..first + 100).map(|number| format!("key:{number}")).collect();
        let pairs = keys.iter().flat_map(|key| [key.as_str(), value]);
        let args: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(client.call(&args).expect("the node is serving"), Reply::Ok);
    }
}

fn wait_until_saved(node: &Node) {
    wait_for("the save finishes", || {
        (node.info("rdb_bgsave_in_progress").as_deref() == Some("0")).then_some(())
    });
}

/// Changes made during a snapshot are only in the log. A restart recovers both the snapshot and
/// those changes.
#[test]
fn bgsave_runs_concurrently_with_writes() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(1000);
    for round in 1..=3 {
        let before = node.info("snapshot_index").expect("INFO has the field");
        fill(&mut client, &value);
        let started = client.call(&["BGSAVE"]).expect("the node is serving");
        assert_eq!(started, Reply::Status(b"Background saving started".as_slice().into()));
        let mut written = 0;
        wait_for("the save finishes", || {
            let key = format!("key:{}", written * 7 % 5000);
            assert_eq!(
                client
                    .call(&["SET", &key, &format!("round {round}")])
                    .expect("the node is serving"),
                Reply::Ok
            );
            written += 1;
            (node.info("rdb_bgsave_in_progress").as_deref() == Some("0")).then_some(())
        });
        assert_ne!(node.info("snapshot_index"), Some(before));
        let saved = node.info("rdb_last_save_time").expect("INFO has the field");
        let Reply::Int(last) = client.call(&["LASTSAVE"]).expect("the node is serving") else {
            panic!("LASTSAVE must return an integer")
        };
        assert_eq!(saved, last.to_string());
        node.kill();
        node.restart();
        client = node.client();
        for number in 0..5000 {
            let times = (0..written).filter(|at| at * 7 % 5000 == number).count();
            let found =
                client.call(&["GET", &format!("key:{number}")]).expect("the node is serving");
            if times > 0 {
                assert_eq!(found, Reply::bulk_owned(format!("round {round}")), "key:{number}");
            } else {
                let Reply::Bulk(bytes) = found else { panic!("key:{number} is missing") };
                assert!(*bytes == *value.as_bytes() || bytes.starts_with(b"round "));
            }
        }
    }
    let error = client.call_error(&["BGSAVE", "NOW"]);
    assert_eq!(error, "ERR syntax error");
    let scheduled = client.call(&["BGSAVE", "SCHEDULE"]).expect("the node is serving");
    assert_eq!(scheduled, Reply::Status(b"Background saving started".as_slice().into()));
}

/// Each `fill` logs as much as the state holds.
#[test]
fn save_stores_a_snapshot_only_after_a_long_log() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for (marker, is_log_long) in
        [("first", true), ("second", false), ("third", true), ("last", false)]
    {
        let before = index(&node, "snapshot_index");
        if is_log_long {
            fill(&mut client, &"v".repeat(1000));
        }
        assert_replies(&mut client, &[(&format!("SET marker {marker}"), "OK"), ("SAVE", "OK")]);
        assert!(contains(&dir.path().join("dump.rdb"), marker));
        assert_eq!(index(&node, "snapshot_index") > before, is_log_long, "{marker}");
    }
    assert_eq!(node.info("aof_last_bgrewrite_status").as_deref(), Some("ok"));
    assert_replies(&mut client, &[("SET marker unsaved", "OK")]);
    node.kill();
    node.restart();
    assert_replies(&mut node.client(), &[("GET marker", "unsaved"), ("DBSIZE", "5001")]);
}

/// The next start loads the log, not `dump.rdb`.
#[test]
fn save_without_a_snapshot_syncs_the_log() {
    let (dir, port) = (TempDir::new(), free_port());
    let node =
        Node::start(dir.path(), &["--appendfsync", "no", "--metrics-port", &port.to_string()]);
    let mut client = node.client();
    let syncs = || {
        let metrics = status_and_body(port, "/metrics").1;
        value(&metrics, "steadfast_fsync_duration_seconds_count").expect("the series exists")
    };
    fill(&mut client, &"v".repeat(1000));
    assert_replies(&mut client, &[("SAVE", "OK"), ("SET marker 1", "OK")]);
    let (snapshot_index, syncs_before) = (index(&node, "snapshot_index"), syncs());
    assert_replies(&mut client, &[("SAVE", "OK")]);
    assert!(index(&node, "snapshot_index") == snapshot_index && syncs() > syncs_before);
}

/// The state machine encodes one snapshot at a time.
#[test]
fn save_succeeds_although_snapshots_for_the_log_replace_its_own() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    fill(&mut client, &"v".repeat(4000));
    assert_replies(&mut client, &[("SAVE", "OK")]);
    let has_begun = || {
        fs::read_dir(dir.path())
            .unwrap()
            .any(|it| it.unwrap().path().extension() == Some("part".as_ref()))
    };
    for round in 0..5 {
        let marker = format!("round-{round}");
        assert_replies(&mut client, &[(&format!("SET marker {marker}"), "OK")]);
        query(&mut client, "BGSAVE");
        let is_saved = || node.info("rdb_bgsave_in_progress").as_deref() == Some("0");
        while !has_begun() && !is_saved() {}
        wait_for("the save finishes", || {
            query(&mut client, "BGREWRITEAOF");
            is_saved().then_some(())
        });
        assert_eq!(node.info("rdb_last_bgsave_status").as_deref(), Some("ok"));
        assert!(contains(&dir.path().join("dump.rdb"), &marker));
        wait_for("the snapshots end", || {
            (index(&node, "aof_rewrite_in_progress") == 0).then_some(())
        });
    }
}

/// Parts of a large value that a snapshot retained are freed afterwards, even without further
/// writes.
#[test]
fn memory_retained_by_snapshot_is_freed() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(1000);
    for first in (0..20_000).step_by(100) {
        let fields: Vec<String> = (first..first + 100).map(|number| number.to_string()).collect();
        let pairs = fields.iter().flat_map(|field| [field.as_str(), &value]);
        let args: Vec<&str> = ["HSET", "hash"].into_iter().chain(pairs).collect();
        assert_eq!(client.call(&args).expect("the node is serving"), Reply::Int(100));
    }
    wait_for("a snapshot has retained memory", || {
        // The snapshot of a BGSAVE would begin at the next timer tick, usually after the write.
        client.call(&["BGREWRITEAOF"]).expect("the node is serving");
        client.call(&["HSET", "hash", "0", "new"]).expect("the node is serving");
        wait_for("the snapshot ends", || {
            (index(&node, "aof_rewrite_in_progress") == 0).then_some(())
        });
        (node.info("rdb_last_cow_size").as_deref() != Some("0")).then_some(())
    });
    wait_for("the retained memory is freed", || {
        (node.info("lazyfree_pending_objects").as_deref() == Some("0")).then_some(())
    });
}

/// A node that receives SIGTERM while loading its state exits successfully and does not treat the
/// data as damaged.
#[test]
fn startup_can_be_interrupted() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(10_000);
    fill(&mut client, &value);
    client.call(&["BGSAVE"]).expect("the node is serving");
    wait_until_saved(&node);
    node.kill();
    let (mut stops, mut interrupted) = (0, 0);
    while stops < 5 || interrupted == 0 {
        assert!(stops < 100, "loading always finished before the signal");
        node.restart();
        let reply = wait_for("the node is listening", || {
            let mut client = Client::connect(node.port).ok()?;
            client.call(&["PING"]).ok()
        });
        interrupted += u32::from(matches!(reply, Reply::Error(_)));
        node.signal("TERM");
        assert_eq!(node.exit_code(), Some(0));
        stops += 1;
    }
    node.restart();
    assert_eq!(node.client().call(&["DBSIZE"]).expect("the node is serving"), Reply::Int(5000));
}

/// Runs a logged script whose estimated cost is about `seconds`. Each SCAN is charged as if it
/// visited all hash slots, but returns immediately because the database is empty.
fn run_expensive_script(client: &mut Client, seconds: u32) {
    let script =
        "redis.call('SELECT', 1) for i = 1, 12000 * ARGV[1] do redis.call('SCAN', 0) end return 1";
    let reply = client.call(&["EVAL", script, "0", &seconds.to_string()]);
    assert_eq!(reply.expect("the node is serving"), Reply::Int(1));
}

fn index(node: &Node, field: &str) -> u64 {
    node.info(field).and_then(|index| index.parse().ok()).expect("INFO reports the index")
}

/// A log of only a few hundred bytes triggers a snapshot if it is expensive to apply.
#[test]
fn expensive_log_triggers_snapshot() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    for _ in 0..2 {
        let before = index(&node, "raft_commit_index");
        run_expensive_script(&mut client, 3);
        wait_for("a snapshot covers the script", || {
            (index(&node, "snapshot_index") > before).then_some(())
        });
    }
}

/// A shutdown takes a snapshot only if that shortens the next startup.
#[test]
fn clean_restart_does_not_run_old_scripts() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(
        node.client().call(&["SET", "key", "value"]).expect("the node is serving"),
        Reply::Ok
    );
    for (seconds, has_snapshot) in [(0, false), (1, true)] {
        run_expensive_script(&mut node.client(), seconds);
        let script_index = index(&node, "raft_commit_index");
        assert_eq!(index(&node, "snapshot_index"), 0);
        node.signal("TERM");
        assert_eq!(node.exit_code(), Some(0));
        node.restart();
        assert_eq!(
            node.client().call(&["GET", "key"]).expect("the node is serving"),
            Reply::bulk(b"value")
        );
        assert_eq!(index(&node, "snapshot_index") >= script_index, has_snapshot);
    }
}
