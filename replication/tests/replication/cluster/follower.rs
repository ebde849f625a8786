//! Feeds one follower hand-written messages from a leader, and checks what it writes and when it
//! responds.

use std::time::Duration;

use bytes::Bytes;
use steadfast_base::entry;
use steadfast_base::stamp::{Stamp, UnixMillis};
use steadfast_replication::membership::Membership;
use steadfast_replication::node::Node;
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::types::SnapshotMeta;
use steadfast_replication::wire::{self, RaftMessage};

use super::{APPEND, TestCluster, VOTERS};
use crate::harness::step_and_flush;

/// The eraftpb message types `MsgAppendResponse`, `MsgSnapshot`, `MsgHeartbeat` and
/// `MsgHeartbeatResponse`.
const APPEND_RESPONSE: i32 = 4;
const SNAPSHOT: i32 = 7;
const HEARTBEAT: i32 = 8;
const HEARTBEAT_RESPONSE: i32 = 9;

/// Drains the outputs of a node. Returns the request numbers of the last install and the last
/// persist, and the indexes that the node acknowledges.
fn drain_outputs(node: &mut Node) -> (Option<u64>, Option<u64>, Vec<u64>) {
    let (mut installed, mut persisted, mut confirmed) = (None, None, Vec::new());
    while let Some(output) = node.poll() {
        match output {
            Output::Install { number, .. } => installed = Some(number),
            Output::Persist { number, .. } => persisted = Some(number),
            Output::Send { message, .. } if message.msg_type == APPEND_RESPONSE => {
                confirmed.push(message.index);
            }
            _ => {}
        }
    }
    (installed, persisted, confirmed)
}

/// Returns the number of the last persist or install request.
fn persist_number(outputs: &[Output]) -> u64 {
    let numbers = outputs.iter().filter_map(|output| match output {
        Output::Persist { number, .. } | Output::Install { number, .. } => Some(*number),
        _ => None,
    });
    numbers.last().expect("there should be a write request")
}

/// Returns a leader's snapshot message and the matching metadata.
fn snapshot_message(index: u64) -> (RaftMessage, SnapshotMeta) {
    let meta = SnapshotMeta {
        index,
        term: 4,
        membership: Membership::with_voters(&VOTERS),
        bytes: 0,
        checksum: 0,
    };
    let metadata = Some(wire::SnapshotMetadata::from_meta(&meta));
    let snapshot = Some(wire::RaftSnapshot { data: Bytes::new(), metadata });
    (RaftMessage { msg_type: SNAPSHOT, snapshot, ..leader_message() }, meta)
}

/// Returns a base message from node 2, the leader of term 5.
fn leader_message() -> RaftMessage {
    RaftMessage { from: 2, to: 1, term: 5, ..RaftMessage::default() }
}

/// Returns an append with a single term-5 entry. `log_term` is the term of the preceding entry.
fn append_input(index: u64, log_term: u64, data: &[u8]) -> Input {
    let data = Bytes::copy_from_slice(data);
    let entry = wire::RaftEntry { term: 5, index, data, ..wire::RaftEntry::default() };
    let (index, entries) = (index - 1, vec![entry]);
    let message = RaftMessage { msg_type: APPEND, log_term, index, entries, ..leader_message() };
    Input::Peer { message, time_sample: None }
}

/// A snapshot and the entries after it may arrive before one flush. The entries must not be
/// acknowledged when only the snapshot is durable.
#[test]
fn entries_after_snapshot_are_acknowledged_only_when_durable() {
    let mut cluster = TestCluster::new(1);
    let node = &mut cluster.processes.get_mut(&1).expect("node should be running").node;
    let now = Duration::from_secs(1);
    let (message, meta) = snapshot_message(100);
    node.step(now, 1000, Input::SnapshotReceived { message, meta, received: 1 });
    node.step(now, 1000, append_input(101, 4, b""));
    node.flush(now, 1000);
    let (installed, persisted, _) = drain_outputs(node);
    let (installed, persisted) = (
        installed.expect("the snapshot should be installed"),
        persisted.expect("the entries should be persisted"),
    );
    node.step(now, 1000, Input::Persisted { number: installed });
    node.flush(now, 1000);
    assert!(drain_outputs(node).2.iter().all(|index| *index <= 100));
    node.step(now, 1000, Input::Persisted { number: persisted });
    node.flush(now, 1000);
    assert!(drain_outputs(node).2.contains(&101));
}

#[test]
fn heartbeat_response_waits_only_for_first_term() {
    let mut cluster = TestCluster::new(1);
    let node = &mut cluster.processes.get_mut(&1).expect("node should be running").node;
    let responses = |outputs: &[Output]| {
        let answers = outputs.iter().filter(|output| {
            let Output::Send { message, .. } = output else { return false };
            message.msg_type == HEARTBEAT_RESPONSE
        });
        answers.count()
    };
    let heartbeat = || {
        let message = RaftMessage { msg_type: HEARTBEAT, ..leader_message() };
        Input::Peer { message, time_sample: None }
    };
    let outputs = step_and_flush(node, heartbeat());
    assert_eq!(responses(&outputs), 0, "the term is not durable");
    let number = persist_number(&outputs);
    assert_eq!(responses(&step_and_flush(node, heartbeat())), 0, "the term is still not durable");
    assert_eq!(responses(&step_and_flush(node, Input::Persisted { number })), 2);
    persist_number(&step_and_flush(node, append_input(1, 0, b"")));
    assert_eq!(
        responses(&step_and_flush(node, heartbeat())),
        1,
        "the term is durable, although the entry is not"
    );
    let message = RaftMessage { msg_type: HEARTBEAT, term: 99, ..leader_message() };
    assert_eq!(responses(&step_and_flush(node, Input::Peer { message, time_sample: None })), 1);
}

/// Two snapshots may arrive before one flush if the first was delayed. The one that Raft accepts is
/// installed, with its own state.
#[test]
fn newer_of_two_snapshots_is_installed() {
    for order in [[100, 120], [120, 100]] {
        let mut cluster = TestCluster::new(1);
        let node = &mut cluster.processes.get_mut(&1).expect("node should be running").node;
        let now = Duration::from_secs(1);
        for index in order {
            let (message, meta) = snapshot_message(index);
            let received = index + 1;
            node.step(now, 1000, Input::SnapshotReceived { message, meta, received });
        }
        node.flush(now, 1000);
        let installs = std::iter::from_fn(|| node.poll()).filter_map(|output| match output {
            Output::Install { meta, received, .. } => Some((meta.index, received)),
            _ => None,
        });
        assert_eq!(installs.collect::<Vec<_>>(), [(120, 121)]);
    }
}

/// A node may accept a newer snapshot from the leader while it is still writing a local one. The
/// local snapshot must not become the latest: the log no longer reaches back to it, so the node
/// would keep requesting snapshots of the old state.
#[test]
fn local_snapshot_does_not_replace_newer_installed_one() {
    let mut cluster = TestCluster::new(1);
    let node = &mut cluster.processes.get_mut(&1).expect("node should be running").node;
    let requests_snapshot =
        |outputs: &[Output]| outputs.iter().any(|output| matches!(output, Output::TakeSnapshot));
    let mut requested = false;
    for index in 1..=2 {
        let mut input = append_input(index, 5 * (index - 1), &[b'x'; 2000]);
        if let Input::Peer { message, .. } = &mut input {
            message.commit = index;
        }
        let outputs = step_and_flush(node, input);
        requested |= requests_snapshot(&outputs);
        step_and_flush(node, Input::Persisted { number: persist_number(&outputs) });
        step_and_flush(node, Input::Applied { index, applied_sequence: 0, registered: false });
    }
    assert!(requested, "the log should be long enough for a snapshot");
    let saved = step_and_flush(node, Input::SnapshotStarted { index: 1 });
    let local = saved.into_iter().find_map(|output| match output {
        Output::SaveSnapshot { meta, .. } => Some(meta),
        _ => None,
    });
    let (message, meta) = snapshot_message(100);
    step_and_flush(node, Input::SnapshotReceived { message, meta, received: 1 });
    step_and_flush(node, append_input(101, 4, &[b'x'; 4000]));
    let own = local.expect("the snapshot should be saved");
    let outputs = step_and_flush(node, Input::SnapshotSaved { meta: own, compacted_to: 0 });
    assert_eq!(node.raft().snapshot_index(), 100);
    assert!(!requests_snapshot(&outputs));
}

/// Regression test for swarm seed 1798699400012. The stamp of a discarded entry kept log time ahead
/// on one node, so its reads waited for keys to expire. As the leader, it would have ended locks.
#[test]
fn discarded_entries_do_not_advance_log_time() {
    let stamped = |ms| {
        let stamp = Stamp { time: UnixMillis(ms), ..Stamp::default() };
        entry::encode_entry(stamp, [&entry::encode_tick()[..]])
    };
    let log_time_ms_after = |replacement: Input| {
        let mut cluster = TestCluster::new(1);
        let node = &mut cluster.processes.get_mut(&1).expect("node should be running").node;
        step_and_flush(node, append_input(1, 0, &stamped(7_000)));
        step_and_flush(node, append_input(2, 5, &stamped(9_000_000)));
        assert_eq!(node.log_time_us(Duration::ZERO), 9_000_000_000);
        step_and_flush(node, replacement);
        node.log_time_us(Duration::ZERO) / 1000
    };
    let overwrite = |data: Vec<u8>| {
        let entry = wire::RaftEntry { term: 6, index: 2, data: data.into(), ..Default::default() };
        let message = RaftMessage { msg_type: APPEND, term: 6, ..leader_message() };
        let message = RaftMessage { log_term: 5, index: 1, entries: vec![entry], ..message };
        Input::Peer { message, time_sample: None }
    };
    assert_eq!(log_time_ms_after(overwrite(stamped(8_000))), 8_000);
    assert_eq!(log_time_ms_after(overwrite(Vec::new())), 7_000, "a new leader's first entry");
    let (message, meta) = snapshot_message(100);
    let snapshot = Input::SnapshotReceived { message, meta, received: 1 };
    assert_eq!(log_time_ms_after(snapshot), 0, "the snapshot's stamp is known once it is restored");
}
