//! A job that a blocking pop has taken reaches one worker, or stays on the server.

use crate::blocking::blocked_client;
use crate::harness::{Client, Node, TempDir, next_reply, query, wait_for};
use crate::three_nodes::Cluster;

/// Larger than the buffers of a socket, so that a worker must read before its reply is complete.
const LARGE_JOB_BYTES: usize = 24 << 20;

/// Waits until the node serves, because `INFO` has the values of an earlier state during a replay.
pub(crate) fn wait_for_field(node: &Node, field: &str, value: &str) {
    drop(node.client());
    wait_for(&format!("{field} is {value}"), || (node.info(field)? == value).then_some(()));
}

/// Returns a worker that has popped a job, and reads nothing.
fn stalled_worker(node: &Node) -> Client {
    let worker = blocked_client(node, "BRPOP q 0", 1);
    node.client().call(&["LPUSH", "q", &"x".repeat(LARGE_JOB_BYTES)]).expect("push the job");
    assert_eq!(node.info("queue_unconfirmed_pops").as_deref(), Some("1"));
    worker
}

#[test]
fn job_for_a_worker_that_has_left_a_paused_follower_returns() {
    let cluster = Cluster::start(&[]);
    let (leader, follower) =
        (&cluster.nodes[cluster.leader()], &cluster.nodes[(cluster.leader() + 1) % 3]);
    let worker = blocked_client(follower, "BRPOP q 0", 1);
    let mut next = blocked_client(leader, "BRPOP q 0", 1);
    let mut producer = leader.client();
    follower.pause();
    drop(worker);
    assert_eq!(query(&mut producer, "LPUSH q job"), "1");
    follower.signal("CONT");
    assert_eq!(next_reply(&mut next), "[q job]");
    wait_for_field(leader, "queue_unconfirmed_pops", "0");
    assert_eq!(query(&mut producer, "KEYS *"), "[]");
}

/// Celery records a job after the pop, on another connection, and drops the job if that fails.
#[test]
fn worker_can_record_its_job_on_a_node_that_is_being_removed() {
    let mut cluster = Cluster::start(&["--request-timeout", "40s"]);
    let (leader, at) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let mut worker = blocked_client(&cluster.nodes[at], "BRPOP q 0", 1);
    let mut operator = cluster.nodes[leader].client();
    query(&mut operator, &format!("RAFT REMOVE {}", at + 1));
    worker.assert_closed();
    let mut recorder = cluster.nodes[at].client();
    assert_eq!(query(&mut recorder, "HSET unacked tag job"), "1");
    recorder.assert_closed_by(&["BRPOP", "q", "0"]);
    assert_eq!(cluster.nodes[at].exit_code(), Some(3));
    assert_eq!(query(&mut operator, "HGET unacked tag"), "job");
}

#[test]
fn job_returns_if_its_reply_stays_incomplete() {
    let endings: [fn(&mut Node, Client); 3] = [
        |_, worker| drop(worker),
        |node, _worker| drop(query(&mut node.client(), "CLIENT KILL TYPE normal")),
        |node, _worker| {
            node.signal("TERM");
            assert_eq!(node.exit_code(), Some(0));
            node.restart();
        },
    ];
    for end in endings {
        let dir = TempDir::new();
        let mut node = Node::start(dir.path(), &[]);
        let worker = stalled_worker(&node);
        end(&mut node, worker);
        wait_for_field(&node, "queue_unconfirmed_pops", "0");
        assert_eq!(query(&mut node.client(), "KEYS *"), "[q]");
    }
}

#[test]
fn job_that_was_being_written_at_a_crash_is_set_aside_and_reported() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let _worker = stalled_worker(&node);
    node.kill_and_restart_with(&[]);
    wait_for_field(&node, "queue_set_aside_jobs", "1");
    let mut operator = node.client();
    assert_eq!(query(&mut operator, "KEYS *"), "[q:steadfast:unconfirmed]");
    assert!(query(&mut operator, "INFO health").contains("jobs-set-aside"));
    // The warning must not hold up a rolling restart.
    crate::shard_tools::check(Some(&node), "cluster status", 0, "may or may not");
    crate::shard_tools::check(Some(&node), "status", 1, "may or may not");
    query(&mut operator, "LMOVE q:steadfast:unconfirmed q RIGHT RIGHT");
    assert!(!query(&mut operator, "INFO health").contains("jobs-set-aside"));
}

#[test]
fn job_that_was_sent_just_before_a_crash_is_not_queued_again() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &[]);
    let mut worker = node.client();
    query(&mut worker, "LPUSH q sent waiting");
    assert_eq!(query(&mut worker, "BRPOP q 0"), "[q sent]");
    query(&mut worker, "PING"); // the node has recorded the write of the reply
    node.kill_and_restart_with(&[]);
    wait_for_field(&node, "queue_unconfirmed_pops", "0");
    let mut client = node.client();
    assert_eq!([query(&mut client, "KEYS *"), query(&mut client, "LLEN q")], ["[q]", "1"]);
}

/// The first job leaves during the script, so the record of sent replies must not cover its whole entry.
#[test]
fn job_behind_a_script_that_was_running_at_a_crash_is_kept() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--busy-reply-threshold", "10"]);
    let mut first = blocked_client(&node, "BRPOP first 0", 1);
    let mut second = blocked_client(&node, "BRPOP second 0", 2);
    let mut producer = node.client();
    let requests = b"LPUSH first a\r\nEVAL 'redis.call([[INCR]], [[n]]) for i = 1, 4e7 do end' 0\r\nLPUSH second b\r\nINCR pushed\r\n";
    producer.send_raw(requests).expect("send requests");
    assert_eq!(next_reply(&mut first), "[first a]");
    node.kill_and_restart_with(&[]);
    wait_for_field(&node, "queue_unconfirmed_pops", "0");
    let lines = ["EXISTS pushed", "EXISTS second second:steadfast:unconfirmed"];
    let [pushed, kept] = lines.map(|line| query(&mut node.client(), line));
    assert!(kept >= pushed || second.receive().is_ok(), "the second job is lost");
}
