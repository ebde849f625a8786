//! A node that is the whole quorum.

use std::time::Duration;

use steadfast_core::entry::{self, Part};
use steadfast_replication::membership::{Change, Goal, Listed, Membership};
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{Node, NodeConfig, NodeStart};
use steadfast_replication::types::{HardState, SnapshotMeta};

use crate::world::{node_config, turn};

/// Entries that are applied while a snapshot is written do not make it one that was overtaken, also not where a node alone forgets its log
/// at once: otherwise it would take snapshot after snapshot under load.
#[test]
fn a_snapshot_counts_though_the_log_has_moved_on() {
    let taken = snapshots_taken(node_config(1), 0, u64::MAX, None);
    assert!((1..8).contains(&taken), "{taken} snapshots of 20,000 bytes of log");
}

/// Once an entry is durable nothing more has to be, before or behind its being applied: the commit index is a hint.
#[test]
fn a_write_waits_for_the_log_once() {
    let mut node = alone(node_config(1));
    let mut outputs = turn(&mut node, Input::Tick);
    while let Some(number) = awaited(&outputs) {
        outputs = turn(&mut node, Input::Persisted { number });
    }
    let op = entry::encode_parcel(1, 1, 1, Part::More, b"x").into();
    let outputs = turn(&mut node, Input::Parcel { sequence: 1, op });
    let number = awaited(&outputs).expect("it is written");
    let outputs = turn(&mut node, Input::Persisted { number });
    let [Output::Hint { hard_state, .. }, Output::Apply { .. }] = &outputs[..] else {
        panic!("{outputs:?}");
    };
    assert_eq!(hard_state.commit, node.last_index());
}

/// The last number that is to be reported.
fn awaited(outputs: &[Output]) -> Option<u64> {
    outputs.iter().rev().find_map(|output| match output {
        Output::Persist { number, .. } => Some(*number),
        _ => None,
    })
}

/// A large state is not written down again for every little bit of log, unless that is asked for, or the disk has no room for more.
#[test]
fn large_snapshots_are_taken_seldom() {
    let of_fixed = snapshots_taken(node_config(1), 15_000, u64::MAX, None);
    assert!(of_fixed > 5, "{of_fixed}");
    assert_eq!(snapshots_taken(growing(), 100, u64::MAX, None), of_fixed);
    assert_eq!(snapshots_taken(growing(), 15_000, u64::MAX, None), 2);
    assert_eq!(snapshots_taken(growing(), 15_000, 25_000, None), of_fixed);
}

/// A start holds all of the log behind a change of members in memory: so that is kept short, by one snapshot.
#[test]
fn a_log_does_not_grow_behind_a_change_of_members() {
    let taken = |joins_in| snapshots_taken(growing(), 1_000_000, u64::MAX, joins_in);
    assert_eq!((taken(None), taken(Some(15))), (1, 2));
}

fn alone(config: NodeConfig) -> Node {
    let start = NodeStart {
        hard_state: HardState::default(),
        membership: Membership::of_voters(&[1]),
        snapshot: None,
        replayed: None,
        entries: Vec::new(),
    };
    Node::new(config, start).expect("it is new")
}

fn growing() -> NodeConfig {
    NodeConfig { snapshot_log_grows: true, ..node_config(1) }
}

/// How many snapshots of so many bytes a node begins for some 20,000 bytes of log, on a disk that has so many free. In one of 40 rounds a
/// learner may join.
fn snapshots_taken(
    config: NodeConfig,
    bytes: u64,
    free_bytes: u64,
    joins_in: Option<u64>,
) -> usize {
    let mut node = alone(config);
    let (mut applied, mut asked, mut saved) = (0, 0, Vec::new());
    for round in 0..40 {
        if joins_in == Some(round) {
            let listed =
                Listed { storage_id: 2, host: "two".to_owned(), port: 2, goal: Goal::Learner };
            let now = Duration::from_secs(1);
            node.step(now, 0, Input::PeerLevel { peer: 2, incarnation: 1, level: 1 });
            node.step(now, 0, Input::Change { ticket: 1, change: Change::Add { id: 2, listed } });
            node.step(now, 0, Input::Tick);
        }
        let (number, op) = (round + 1, vec![b'x'; 500]);
        let parcel = entry::encode_parcel(1, 1, number, Part::More, &op);
        let mut outputs = turn(&mut node, Input::Parcel { sequence: number, op: parcel.into() });
        while !outputs.is_empty() {
            let mut next = Vec::new();
            for output in outputs {
                let input = match output {
                    Output::Persist { number, .. } => Input::Persisted { number },
                    Output::Apply { entries } => {
                        applied = entries.last().expect("there are some").index;
                        Input::Applied { index: applied, passed: number, registered: true }
                    }
                    Output::TakeSnapshot => {
                        asked += 1;
                        Input::SnapshotBegun { index: applied }
                    }
                    Output::SaveSnapshot { meta, .. } => {
                        saved.push((round, SnapshotMeta { bytes, ..meta }));
                        continue;
                    }
                    _ => continue,
                };
                next.extend(turn(&mut node, input));
            }
            outputs = next;
        }
        // It takes the disk some rounds.
        if let Some((_, meta)) = saved.pop_if(|(begun, _)| *begun + 3 < round) {
            let index = meta.index;
            assert!(index < applied);
            node.step(Duration::from_secs(1), 0, Input::FreeBytes(free_bytes));
            turn(&mut node, Input::SnapshotSaved { meta, compacted_to: index });
            assert_eq!(node.snapshot_index(), index);
        }
    }
    asked
}
