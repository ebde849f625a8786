//! BGSAVE and LASTSAVE: a snapshot on demand, while commands go on.

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, wait_for};

/// Writes the value to 5000 keys.
fn fill(client: &mut Client, value: &str) {
    for first in (0..5000).step_by(100) {
        let keys: Vec<String> =
            (first..first + 100).map(|number| format!("key:{number}")).collect();
        let pairs = keys.iter().flat_map(|key| [key.as_str(), value]);
        let words: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(client.call(&words).expect("it serves"), Reply::Ok);
    }
}

fn wait_until_saved(node: &Node) {
    wait_for("it is saved", || {
        (node.info("rdb_bgsave_in_progress").as_deref() == Some("0")).then_some(())
    });
}

/// Changes made while a snapshot is written are in the log and not in it; what a start finds is both.
#[test]
fn a_snapshot_is_taken_on_demand_while_writes_go_on() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(1000);
    fill(&mut client, &value);
    for round in 1..=3 {
        let before = node.info("snapshot_index").expect("it is told");
        let started = client.call(&["BGSAVE"]).expect("it serves");
        assert_eq!(started, Reply::Status(b"Background saving started".as_slice().into()));
        let mut written = 0;
        wait_for("it is saved", || {
            let key = format!("key:{}", written * 7 % 5000);
            assert_eq!(
                client.call(&["SET", &key, &format!("round {round}")]).expect("it serves"),
                Reply::Ok
            );
            written += 1;
            (node.info("rdb_bgsave_in_progress").as_deref() == Some("0")).then_some(())
        });
        assert_ne!(node.info("snapshot_index"), Some(before));
        let saved = node.info("rdb_last_save_time").expect("it is told");
        let Reply::Int(last) = client.call(&["LASTSAVE"]).expect("it serves") else {
            panic!("LASTSAVE answers a number")
        };
        assert_eq!(saved, last.to_string());
        node.kill();
        node.restart();
        client = node.client();
        for number in 0..5000 {
            let times = (0..written).filter(|at| at * 7 % 5000 == number).count();
            let found = client.call(&["GET", &format!("key:{number}")]).expect("it serves");
            if times > 0 {
                assert_eq!(found, Reply::bulk_owned(format!("round {round}")), "key:{number}");
            } else {
                let Reply::Bulk(bytes) = found else { panic!("key:{number} is missing") };
                assert!(*bytes == *value.as_bytes() || bytes.starts_with(b"round "));
            }
        }
    }
    let refused = client.refused(&["BGSAVE", "NOW"]);
    assert_eq!(refused, "ERR syntax error");
    let scheduled = client.call(&["BGSAVE", "SCHEDULE"]).expect("it serves");
    assert_eq!(scheduled, Reply::Status(b"Background saving started".as_slice().into()));
}

/// What a snapshot has kept of a large value is freed behind it, also where nobody writes any more.
#[test]
fn what_a_snapshot_kept_is_freed() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(1000);
    for first in (0..20_000).step_by(100) {
        let fields: Vec<String> = (first..first + 100).map(|number| number.to_string()).collect();
        let pairs = fields.iter().flat_map(|field| [field.as_str(), &value]);
        let words: Vec<&str> = ["HSET", "hash"].into_iter().chain(pairs).collect();
        assert_eq!(client.call(&words).expect("it serves"), Reply::Int(100));
    }
    wait_for("a snapshot has kept something", || {
        client.call(&["BGSAVE"]).expect("it serves");
        client.call(&["HSET", "hash", "0", "new"]).expect("it serves");
        wait_until_saved(&node);
        (node.info("rdb_last_cow_size").as_deref() != Some("0")).then_some(())
    });
    wait_for("it is freed", || {
        (node.info("lazyfree_pending_objects").as_deref() == Some("0")).then_some(())
    });
}

/// A node that is told to end while it reads its state ends well: nothing is wrong with what it reads.
#[test]
fn a_start_can_be_broken_off() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut client = node.client();
    let value = "v".repeat(10_000);
    fill(&mut client, &value);
    client.call(&["BGSAVE"]).expect("it serves");
    wait_until_saved(&node);
    node.kill();
    let (mut ends, mut broken_off) = (0, 0);
    while ends < 5 || broken_off == 0 {
        assert!(ends < 100, "it has always read all");
        node.restart();
        let answer = wait_for("it listens", || {
            let mut client = Client::connect(node.port).ok()?;
            client.call(&["PING"]).ok()
        });
        broken_off += u32::from(matches!(answer, Reply::Error(_)));
        node.signal("TERM");
        assert_eq!(node.exit_code(), Some(0));
        ends += 1;
    }
    node.restart();
    assert_eq!(node.client().call(&["DBSIZE"]).expect("it serves"), Reply::Int(5000));
}

/// Runs a logged script that costs about `seconds` by the work count. SCAN is charged for all hash slots, but it returns at once here.
fn run_expensive_script(client: &mut Client, seconds: u32) {
    let script =
        "redis.call('SELECT', 1) for i = 1, 12000 * ARGV[1] do redis.call('SCAN', 0) end return 1";
    let reply = client.call(&["EVAL", script, "0", &seconds.to_string()]);
    assert_eq!(reply.expect("the node serves"), Reply::Int(1));
}

fn index(node: &Node, field: &str) -> u64 {
    node.info(field).and_then(|index| index.parse().ok()).expect("INFO reports the index")
}

/// A log of a few hundred bytes gets a snapshot if it is expensive to apply.
#[test]
fn an_expensive_log_makes_a_snapshot_due() {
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

/// A shutdown takes a snapshot if that shortens the next start, and otherwise does not.
#[test]
fn clean_restart_does_not_run_old_scripts() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    assert_eq!(node.client().call(&["SET", "key", "value"]).expect("the node serves"), Reply::Ok);
    for (seconds, has_snapshot) in [(0, false), (1, true)] {
        run_expensive_script(&mut node.client(), seconds);
        let script_index = index(&node, "raft_commit_index");
        assert_eq!(index(&node, "snapshot_index"), 0);
        node.signal("TERM");
        assert_eq!(node.exit_code(), Some(0));
        node.restart();
        assert_eq!(
            node.client().call(&["GET", "key"]).expect("the node serves"),
            Reply::bulk(b"value")
        );
        assert_eq!(index(&node, "snapshot_index") >= script_index, has_snapshot);
    }
}
