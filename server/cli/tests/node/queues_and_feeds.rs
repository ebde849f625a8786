//! `QUEUE` and `FEED` on real nodes: closed connections, killed nodes, permissions and backups.

use std::process::Command;

use crate::blocking::blocked_client;
use crate::harness::{Node, TempDir, next_reply, query, steadfast};
use crate::once::expect;
use crate::pops::wait_for_field;
use crate::three_nodes::Cluster;

#[test]
fn a_job_returns_when_its_connection_closes_or_its_node_restarts() {
    let mut cluster = Cluster::start(&[]);
    let mut first = cluster.nodes[0].client();
    expect(&mut first, &[("QUEUE SET q", "OK"), ("LPUSH q job", "1"), ("BRPOP q 0", "[q job]")]);
    let mut second = blocked_client(&cluster.nodes[1], "BRPOP q 0", 1);
    drop(first);
    assert_eq!(next_reply(&mut second), "[q job]");
    let mut third = blocked_client(&cluster.nodes[2], "BRPOP q 0", 1);
    wait_for_field(&cluster.nodes[1], "queue_unconfirmed_pops", "0");
    cluster.nodes[1].kill_and_restart_with(&[]);
    assert_eq!(next_reply(&mut third), "[q job]");
    expect(&mut third, &[("QUEUE PENDING q", "deliveries 3"), ("QUEUE ACK", "1")]);
    assert_eq!(cluster.nodes[2].info("queue_pending_jobs").as_deref(), Some("0"));
}

#[test]
fn only_administrators_define_queues_and_feeds() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    expect(
        &mut node.client(),
        &[
            ("QUEUE HELP", "PENDING key"),
            ("FEED HELP", "CHANNELS pattern"),
            ("COMMAND DOCS feed|set queue|set once bsetnx", "fencing token"),
            ("ACL SETUSER app on nopass ~app:* +@read +@write +@list +@stream", "OK"),
            ("AUTH app x", "OK"),
            ("QUEUE SET app:*", "NOPERM"),
            ("QUEUE LIST", "NOPERM"),
            ("FEED SET app:feed EVENTS A", "NOPERM"),
            ("FEED LIST", "NOPERM"),
            ("QUEUE PENDING other", "NOPERM"),
            ("BSETNX other a 1000 0", "NOPERM"),
            ("QUEUE PENDING app:jobs", "[]"),
            ("QUEUE ACK", "0"),
        ],
    );
}

#[test]
fn a_backup_and_an_export_keep_rules_feeds_and_pending_jobs() {
    let dir = TempDir::new();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let run = |args: &[&str]| {
        let output = steadfast(args).output().expect("the tool runs");
        assert!(output.status.success(), "{output:?}");
    };
    let mut source = Node::start(&dir.path().join("source"), &[]);
    let mut client = source.client();
    expect(&mut client, &[("SELECT 2", "OK"), ("QUEUE SET q\"\n* RETRIES 7 DEADLETTER d", "OK")]);
    expect(&mut client, &[("QUEUE SET q TIMEOUT 600000", "OK"), ("FEED SET f EVENTS An", "OK")]);
    expect(&mut client, &[("LPUSH q a b", "2"), ("BRPOP q 0", "[q a]")]);
    let lines = ["QUEUE LIST", "FEED LIST", "XRANGE f - +"];
    let expected = lines.map(|line| query(&mut client, line));
    run(&["backup", &path("backup"), "--port", &source.port.to_string()]);
    source.kill();
    run(&["export", &path("export"), "--dir", &path("source")]);
    for file in ["backup", "export"] {
        let target = Node::start(&dir.path().join(format!("from-{file}")), &[]);
        let mut client = target.client();
        run(&["restore", &path(file), "--port", &target.port.to_string()]);
        expect(&mut client, &[("SELECT 2", "OK"), ("LRANGE q 0 -1", "[b a]")]);
        assert_eq!(lines.map(|line| query(&mut client, line)), expected, "{file}");
    }
}

#[test]
fn ending_all_workers_at_once_costs_a_job_one_delivery() {
    let endings: [fn(&mut Node); 3] = [
        |node| drop(query(&mut node.client(), "CLIENT KILL TYPE normal")),
        |node| node.kill_and_restart_with(&[]),
        |node| {
            node.signal("TERM");
            node.exit_code();
            node.restart();
        },
    ];
    for end in endings {
        let dir = TempDir::new();
        let mut node = Node::start(dir.path(), &[]);
        let mut busy = node.client();
        let pop = format!("FENCED lock {} BRPOP q 0", query(&mut busy, "BSETNX lock me 600000 0"));
        expect(&mut busy, &[("QUEUE SET q", "OK"), ("LPUSH q job", "1"), (&pop, "[q job]")]);
        let _idle: Vec<_> = (1..8).map(|count| blocked_client(&node, "BRPOP q 0", count)).collect();
        wait_for_field(&node, "queue_unconfirmed_pops", "0");
        end(&mut node);
        expect(
            &mut node.client(),
            &[("BRPOP q 0", "[q job]"), ("QUEUE PENDING q", "deliveries 2")],
        );
    }
}

#[test]
fn stopping_all_nodes_at_once_costs_a_job_one_delivery() {
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    let mut busy = cluster.nodes[leader].client();
    expect(&mut busy, &[("QUEUE SET q", "OK"), ("LPUSH q job", "1"), ("BRPOP q 0", "[q job]")]);
    let _idle: Vec<_> = cluster.nodes.iter().map(|it| blocked_client(it, "BRPOP q 0", 1)).collect();
    let process_ids = (leader..leader + 3).map(|it| cluster.nodes[it % 3].process_id().to_string());
    let script = format!("kill {}", process_ids.collect::<Vec<_>>().join(" "));
    assert!(Command::new("sh").args(["-c", &script]).status().expect("run sh").success());
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.exit_code(), Some(0)));
    cluster.nodes.iter_mut().for_each(Node::restart);
    let mut worker = cluster.nodes[0].client();
    expect(&mut worker, &[("BRPOP q 0", "[q job]"), ("QUEUE PENDING q", "deliveries 2")]);
}

/// Celery records a job only after it has received the job, and on another connection.
#[test]
fn a_stopping_node_disconnects_its_workers_before_other_clients() {
    let dir = TempDir::new();
    let mut node = Node::start(dir.path(), &["--request-timeout", "86400000"]);
    let (mut idle, mut busy, mut other) =
        (blocked_client(&node, "BRPOP none 0", 1), node.client(), node.client());
    expect(&mut other, &[("LPUSH q first second", "2")]);
    expect(&mut busy, &[("BRPOP q 0", "[q first]")]);
    node.signal("TERM");
    assert!(idle.receive().is_err());
    expect(&mut other, &[("HSET unacked 1 first", "1")]);
    assert!(busy.call(&["BRPOP", "q", "0"]).is_err());
    assert_eq!(node.exit_code(), Some(0));
    node.restart();
    expect(&mut node.client(), &[("HGET unacked 1", "first"), ("LRANGE q 0 -1", "[second]")]);
}

#[test]
fn a_push_directly_after_client_kill_stays_in_its_list() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    let (_worker, mut client) = (blocked_client(&node, "BRPOP q 0", 1), node.client());
    client
        .send_raw(b"CLIENT KILL TYPE normal\r\nLPUSH q job\r\nLPOP q\r\n")
        .expect("send requests");
    assert_eq!([(); 3].map(|()| next_reply(&mut client))[2], "job");
}
