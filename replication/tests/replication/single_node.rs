//! Tests of a node that is the only voter.

use std::time::Duration;

use steadfast_base::entry::{self, BatchPart};
use steadfast_replication::membership::{LearnerGoal, MemberChange, MemberEntry};
use steadfast_replication::node::NodeConfig;
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::types::SnapshotMeta;

use crate::harness::{new_voter, node_config, step_and_flush};

/// Entries applied while a snapshot is being written do not make it obsolete, even on a single node
/// that compacts its log immediately. Otherwise the node would take snapshots continuously under
/// load.
#[test]
fn snapshot_counts_despite_later_entries() {
    let taken = snapshots_taken(node_config(1), 0, u64::MAX, &[]);
    assert!((1..10).contains(&taken), "{taken} snapshots for 20,000 bytes of payloads");
}

/// Once an entry is durable, no further sync is needed before or after it is applied, because the
/// commit index is only a hint.
#[test]
fn write_needs_only_one_persist() {
    let mut node = new_voter(node_config(1), &[1]);
    let mut outputs = step_and_flush(&mut node, Input::Tick);
    while let Some(number) = last_persist_number(&outputs) {
        outputs = step_and_flush(&mut node, Input::Persisted { number });
    }
    let op = entry::encode_proposal(1, 1, 1, BatchPart::More, b"x").into();
    let outputs = step_and_flush(&mut node, Input::Proposal { sequence: 1, op });
    let number = last_persist_number(&outputs).expect("the entry should be persisted");
    let outputs = step_and_flush(&mut node, Input::Persisted { number });
    let [Output::CommitHint { hard_state, .. }, Output::Apply { .. }] = &outputs[..] else {
        panic!("{outputs:?}");
    };
    assert_eq!(hard_state.commit, node.raft().last_index());
}

/// Returns the number of the last persist request in `outputs`.
fn last_persist_number(outputs: &[Output]) -> Option<u64> {
    outputs.iter().rev().find_map(|output| match output {
        Output::Persist { number, .. } => Some(*number),
        _ => None,
    })
}

/// A node with a large state lets the log grow longer between snapshots, unless the snapshot
/// threshold is fixed or the disk is low on space.
#[test]
fn large_snapshots_are_taken_less_often() {
    let fixed_count = snapshots_taken(node_config(1), 15_000, u64::MAX, &[]);
    assert!(fixed_count > 5, "{fixed_count}");
    assert_eq!(snapshots_taken(growing_log_config(), 100, u64::MAX, &[]), fixed_count);
    assert_eq!(snapshots_taken(growing_log_config(), 15_000, u64::MAX, &[]), 2);
    assert_eq!(snapshots_taken(growing_log_config(), 15_000, 25_000, &[]), fixed_count);
}

/// At startup, a node keeps every entry that follows a membership change in memory. It therefore
/// takes an extra snapshot after the change to keep that part of the log short.
#[test]
fn membership_change_limits_log_growth() {
    let taken = |events| snapshots_taken(growing_log_config(), 1_000_000, u64::MAX, events);
    assert_eq!((taken(&[]), taken(&[(15, Event::LearnerJoins)])), (1, 2));
}

/// A snapshot that leaves the disk full delays the next one, but only while the disk stays full.
#[test]
fn snapshots_resume_when_the_disk_has_space_again() {
    let taken = |events| snapshots_taken(node_config(1), 100, u64::MAX, events);
    assert_eq!(taken(&[(2, Event::DiskFull(true))]), 1);
    assert!(taken(&[(2, Event::DiskFull(true)), (10, Event::DiskFull(false))]) > 4);
}

#[derive(PartialEq)]
enum Event {
    LearnerJoins,
    DiskFull(bool),
}

fn growing_log_config() -> NodeConfig {
    NodeConfig { snapshot_log_grows: true, ..node_config(1) }
}

/// Writes about 20,000 bytes of log in 40 rounds and returns the number of snapshots that the node
/// starts. Each snapshot is `bytes` long, and the disk has `free_bytes` free. Each of `events`
/// happens at the start of its round.
fn snapshots_taken(
    config: NodeConfig,
    bytes: u64,
    free_bytes: u64,
    events: &[(u64, Event)],
) -> usize {
    let mut node = new_voter(config, &[1]);
    let (mut applied, mut started, mut saved) = (0, 0, Vec::new());
    for round in 0..40 {
        let event = events.iter().find(|it| it.0 == round).map(|it| &it.1);
        if let Some(Event::DiskFull(is_full)) = event {
            node.step(Duration::from_secs(1), 0, Input::NoSpace(*is_full));
        }
        if event == Some(&Event::LearnerJoins) {
            let info = MemberEntry {
                storage_id: 2,
                host: "two".to_owned(),
                port: 2,
                goal: LearnerGoal::Learner,
                first_run: 0,
            };
            let now = Duration::from_secs(1);
            node.step(now, 0, Input::PeerLevel { peer: 2, incarnation: 1, level: 1 });
            node.step(
                now,
                0,
                Input::Change { ticket: 1, change: MemberChange::Add { id: 2, info } },
            );
            node.step(now, 0, Input::Tick);
        }
        let (number, op) = (round + 1, vec![b'x'; 500]);
        let proposal = entry::encode_proposal(1, 1, number, BatchPart::More, &op);
        let mut outputs =
            step_and_flush(&mut node, Input::Proposal { sequence: number, op: proposal.into() });
        while !outputs.is_empty() {
            let mut next = Vec::new();
            for output in outputs {
                let input = match output {
                    Output::Persist { number, .. } => Input::Persisted { number },
                    Output::Apply { entries } => {
                        applied = entries.last().expect("entries should not be empty").index;
                        Input::Applied {
                            index: applied,
                            applied_sequence: number,
                            registered: true,
                        }
                    }
                    Output::TakeSnapshot => {
                        started += 1;
                        Input::SnapshotStarted { index: applied }
                    }
                    Output::SaveSnapshot { meta, .. } => {
                        saved.push((round, SnapshotMeta { bytes, ..meta }));
                        continue;
                    }
                    _ => continue,
                };
                next.extend(step_and_flush(&mut node, input));
            }
            outputs = next;
        }
        // Saving a snapshot takes several rounds.
        if let Some((_, meta)) = saved.pop_if(|(start_round, _)| *start_round + 3 < round) {
            let index = meta.index;
            assert!(index < applied);
            node.step(Duration::from_secs(1), 0, Input::FreeBytes(free_bytes));
            step_and_flush(&mut node, Input::SnapshotSaved { meta, compacted_to: index });
            assert_eq!(node.raft().snapshot_index(), index);
        }
    }
    started
}
