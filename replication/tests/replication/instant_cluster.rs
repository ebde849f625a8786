//! Tests on three in-memory nodes with zero disk and network latency. They cover how healthy
//! members behave while another member rejoins or runs an older release, and how a node behaves
//! after a fatal error.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_base::entry::{self, Op};
use steadfast_replication::membership::{MemberChange, MemberEntry};
use steadfast_replication::node::io::{Input, Output};
use steadfast_replication::node::{Node, NodeConfig};
use steadfast_replication::types::Role;
use steadfast_replication::wire::{RaftEntry, RaftMessage};

use crate::harness::{new_voter, node_config};

const VOTERS: [u64; 3] = [1, 2, 3];
/// A semantics level that all three nodes support.
const NEWER_LEVEL: u32 = 3;

struct InstantCluster {
    nodes: BTreeMap<u64, Node>,
    now: Duration,
    /// The ticket and error of each rejected membership change.
    rejected: Vec<(u64, String)>,
    /// Outputs that `input` does not handle itself.
    other_outputs: Vec<Output>,
    /// The semantics levels activated in the log of node 1.
    levels: Vec<u32>,
    /// The reachability changes in the log of node 1, as `(node, incarnation, is_unreachable)`.
    reachability_changes: Vec<(u64, u64, bool)>,
}

impl InstantCluster {
    /// Starts three nodes and elects a leader. Returns the cluster and the leader's id.
    fn new() -> (Self, u64) {
        Self::start(None)
    }

    /// Starts a new cluster, or one that an earlier release has left at `earlier_level`.
    fn start(earlier_level: Option<u32>) -> (Self, u64) {
        let start = |id| {
            let config = NodeConfig { seed: id, level: NEWER_LEVEL, ..node_config(id) };
            let mut node = new_voter(config, &VOTERS);
            if let Some(level) = earlier_level {
                let (stamp, gateways) = (steadfast_base::stamp::Stamp::default(), Vec::new());
                node.step(
                    Duration::ZERO,
                    1000,
                    Input::Restored { index: 0, stamp, level, gateways },
                );
            }
            (id, node)
        };
        let nodes = VOTERS.into_iter().map(start).collect();
        let (rejected, other_outputs, levels, reachability_changes) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut cluster = Self {
            nodes,
            now: Duration::ZERO,
            rejected,
            other_outputs,
            levels,
            reachability_changes,
        };
        cluster.tick(100);
        let is_leader = |(_, node): &(&u64, &Node)| node.raft().role() == Role::Leader;
        let leader = cluster.nodes.iter().find(is_leader).map(|(id, _)| *id);
        (cluster, leader.expect("there should be a leader"))
    }

    fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.now += Duration::from_millis(30);
            for id in VOTERS {
                self.input(id, Input::Tick);
            }
        }
    }

    /// Delivers an input, and then every input that results from it.
    fn input(&mut self, to: u64, input: Input) {
        let (now, mut inputs) = (self.now, vec![(to, input)]);
        while let Some((id, input)) = inputs.pop() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            node.step(now, 1000, input);
            node.flush(now, 1000);
            let mut follow_ups = Vec::new();
            while let Some(output) = node.poll() {
                match output {
                    Output::Persist { number, .. } => {
                        follow_ups.push((id, Input::Persisted { number }));
                    }
                    Output::Send { message, time_sample } => {
                        follow_ups.push((message.to, Input::Peer { message, time_sample }));
                    }
                    Output::SendProgressReport(report) => {
                        let peers = (1..=3).filter(|peer| *peer != id);
                        follow_ups
                            .extend(peers.map(|to| (to, Input::PeerProgress(id, report.clone()))));
                    }
                    Output::Apply { entries } => {
                        let payloads = entries.iter().filter(|entry| !entry.payload.is_empty());
                        let decoded = payloads.filter_map(|e| entry::decode_entry(&e.payload).ok());
                        let ops = decoded.filter(|_| id == 1).flat_map(|(_, ops)| ops.flatten());
                        for op in ops {
                            match op {
                                Op::Level(level) => self.levels.push(level),
                                Op::Unreachable { node, incarnation, is_unreachable } => {
                                    self.reachability_changes.push((
                                        node,
                                        incarnation,
                                        is_unreachable,
                                    ));
                                }
                                _ => {}
                            }
                        }
                        let index = entries.last().expect("entries should not be empty").index;
                        follow_ups.push((
                            id,
                            Input::Applied { index, applied_sequence: 0, registered: false },
                        ));
                    }
                    Output::ChangeRejected { ticket, error } => {
                        self.rejected.push((ticket, error.to_string()));
                    }
                    other => self.other_outputs.push(other),
                }
            }
            follow_ups.sort_by_key(|(to, _)| *to != id); // a disk is faster than the network
            inputs.extend(follow_ups.into_iter().rev());
        }
    }

    fn node(&self, id: u64) -> &Node {
        self.nodes.get(&id).expect("node should exist")
    }

    fn others(leader: u64) -> [u64; 2] {
        let mut others = VOTERS.into_iter().filter(|id| *id != leader);
        [(); 2].map(|()| others.next().expect("there should be two other nodes"))
    }
}

/// Leadership is not transferred to a node that lost its log. That node would not accept it, and
/// the leader would give up its lease for nothing.
#[test]
fn leadership_is_not_transferred_to_rejoining_node() {
    for rejoining_count in [1, 2] {
        let (mut cluster, leader) = InstantCluster::new();
        for from in InstantCluster::others(leader).into_iter().take(rejoining_count) {
            cluster.input(leader, Input::RejoinRequest { from, incarnation: 7 });
        }
        let [first, second] = InstantCluster::others(leader);
        cluster.input(leader, Input::TransferLeadership { to: None });
        cluster.tick(20);
        let is_leader = |id| cluster.node(id).raft().role() == Role::Leader;
        assert!(!is_leader(first));
        assert_eq!(
            (is_leader(leader), is_leader(second)),
            if rejoining_count == 1 { (false, true) } else { (true, false) }
        );
    }
}

#[test]
fn only_members_that_wait_learn_the_commit_index_before_the_heartbeat() {
    let (mut cluster, leader) = InstantCluster::new();
    let [passive, waiting] = InstantCluster::others(leader);
    cluster.input(passive, Input::Passive(true));
    let ends =
        [None, Some((leader, Input::AnnounceCommit)), Some((passive, Input::Passive(false)))];
    for end in ends {
        cluster.input(leader, Input::TickRequested);
        let commits =
            |it: &InstantCluster| [passive, waiting].map(|id| it.node(id).raft().commit_index());
        let committed = cluster.node(leader).raft().commit_index();
        assert_eq!(commits(&cluster), [committed - 1, committed]);
        let name = format!("{end:?}");
        match end {
            Some((to, input)) => cluster.input(to, input),
            None => cluster.tick(2),
        }
        assert!(commits(&cluster)[0] >= committed, "{name}");
    }
}

#[test]
fn appends_for_the_member_that_no_commit_needs_wait_until_it_matters() {
    for end in ["heartbeat", "stall", "wait", "failure", "client"] {
        let (mut cluster, leader) = InstantCluster::new();
        let followers = InstantCluster::others(leader);
        followers.into_iter().for_each(|id| cluster.input(id, Input::Passive(true)));
        (0..4).for_each(|_| cluster.input(leader, Input::TickRequested));
        let last = cluster.node(leader).raft().commit_index();
        let lags = |it: &InstantCluster, id| it.node(id).raft().last_index() < last;
        let (lagging, stored): (Vec<u64>, _) =
            followers.iter().partition(|id| lags(&cluster, **id));
        let ([third], [partner]) = (&lagging[..], &stored[..]) else { panic!("{lagging:?} lag") };
        match end {
            "heartbeat" => cluster.tick(2),
            "stall" => {
                assert_eq!(cluster.node(leader).flush_due_at(), None);
                cluster.nodes.remove(partner);
                cluster.input(leader, Input::TickRequested);
                cluster.now = cluster.node(leader).flush_due_at().expect("appends are waiting");
                cluster.input(leader, Input::FreeBytes(u64::MAX));
                assert_eq!(cluster.node(leader).raft().commit_index(), last + 1);
            }
            "wait" => cluster.input(leader, Input::ReplicasAwaited),
            "failure" => cluster.input(leader, Input::Unreachable { peer: *partner }),
            _ => cluster.input(*third, Input::Passive(false)),
        }
        assert!(!lags(&cluster, *third), "{end}");
    }
}

/// The removal would leave two voters, one of which has lost its log, so the cluster could not
/// elect a new leader.
#[test]
fn voter_is_not_removed_while_another_rejoins() {
    let (mut cluster, leader) = InstantCluster::new();
    let [rejoining, removed] = InstantCluster::others(leader);
    cluster
        .input(leader, Input::Change { ticket: 1, change: MemberChange::Remove { id: removed } });
    for _ in 0..30 {
        cluster.input(leader, Input::RejoinRequest { from: rejoining, incarnation: 7 });
        cluster.tick(1);
    }
    assert!(
        matches!(&cluster.rejected[..], [(1, reason)] if reason.contains("no majority")),
        "{:?}",
        cluster.rejected
    );
    cluster.tick(30); // the rejoin requests have stopped
    cluster
        .input(leader, Input::Change { ticket: 2, change: MemberChange::Remove { id: removed } });
    cluster.tick(30);
    assert_eq!(
        (
            cluster.rejected.len(),
            cluster.node(leader).raft().membership().voters.contains(&removed)
        ),
        (1, false)
    );
}

/// Once a node has found its log or state to be wrong, any further output could be based on invalid
/// data.
#[test]
fn node_emits_nothing_after_fatal_error() {
    let (mut cluster, leader) = InstantCluster::new();
    let [follower, peer] = InstantCluster::others(leader);
    let (term, commit) =
        (cluster.node(leader).raft().term(), cluster.node(leader).raft().commit_index());
    let heartbeat = RaftMessage {
        msg_type: raft::eraftpb::MessageType::MsgHeartbeat as i32,
        from: leader,
        to: follower,
        term,
        commit: commit + 5,
        ..RaftMessage::default()
    };
    cluster.input(follower, Input::Peer { message: heartbeat, time_sample: None });
    assert!(matches!(cluster.other_outputs.pop(), Some(Output::LogLost(_))));
    cluster.other_outputs.clear();
    cluster.input(follower, Input::RejoinRequest { from: peer, incarnation: 7 });
    assert!(cluster.other_outputs.is_empty(), "{:?}", cluster.other_outputs);
}

/// An append with an index gap or an invalid term is dropped, and the node keeps running.
#[test]
fn a_malformed_append_is_dropped() {
    let (mut cluster, leader) = InstantCluster::new();
    let [follower, _] = InstantCluster::others(leader);
    let (term, last) =
        (cluster.node(leader).raft().term(), cluster.node(leader).raft().last_index());
    let mut append = |entries: [(u64, u64); 2]| {
        let message = RaftMessage {
            msg_type: raft::eraftpb::MessageType::MsgAppend as i32,
            from: leader,
            to: follower,
            term,
            index: last,
            log_term: term,
            entries: entries
                .map(|(index, term)| RaftEntry { index, term, ..RaftEntry::default() })
                .into(),
            ..RaftMessage::default()
        };
        let node = cluster.nodes.get_mut(&follower).expect("node should exist");
        crate::harness::step_and_flush(node, Input::Peer { message, time_sample: None });
        node.raft().last_index()
    };
    for second in [(last + 3, term), (last + 2, term - 1), (last + 2, term + 1)] {
        assert_eq!(append([(last + 1, term), second]), last, "{second:?}");
    }
    assert_eq!(append([(last + 1, term), (last + 2, term)]), last + 2);
}

#[test]
fn new_cluster_starts_at_the_level_of_its_release() {
    assert_eq!(InstantCluster::new().0.levels, [NEWER_LEVEL]);
}

#[test]
fn level_is_raised_only_on_request_and_if_all_members_support_it() {
    let (mut cluster, leader) = InstantCluster::start(Some(1));
    let [first, second] = InstantCluster::others(leader);
    let finalize = |cluster: &mut InstantCluster| {
        cluster.input(leader, Input::Change { ticket: 9, change: MemberChange::FinalizeUpgrade });
        cluster.tick(3);
        cluster.rejected.pop().map(|(_, reason)| reason)
    };
    let handshake = |peer, incarnation, level| Input::PeerLevel { peer, incarnation, level };
    for (input, blocking) in [
        (handshake(first, 5, NEWER_LEVEL), second),
        (handshake(second, 5, NEWER_LEVEL - 1), second),
        (handshake(second, 4, NEWER_LEVEL), second), // from an older incarnation
        (Input::Unreachable { peer: first }, first),
        (handshake(second, 6, NEWER_LEVEL + 1), first),
    ] {
        cluster.input(leader, input);
        let reason = finalize(&mut cluster).expect("the request should be rejected");
        assert!(reason.starts_with(&format!("node {blocking} ")), "{reason}");
    }
    cluster.input(leader, handshake(first, 5, NEWER_LEVEL));
    cluster.tick(30);
    assert!(cluster.levels.is_empty(), "a rollback is possible until the operator decides");
    assert_eq!([(); 2].map(|()| finalize(&mut cluster)), [None, None]);
    assert_eq!(cluster.levels, [NEWER_LEVEL]);
    assert_eq!(cluster.node(second).level(), Some(NEWER_LEVEL));
    let info = MemberEntry {
        storage_id: 44,
        host: "node-4".to_owned(),
        port: 4,
        ..MemberEntry::default()
    };
    cluster.input(leader, Input::PeerLevel { peer: 4, incarnation: 5, level: 2 });
    cluster.input(leader, Input::Change { ticket: 1, change: MemberChange::Add { id: 4, info } });
    cluster.tick(1);
    assert!(matches!(&cluster.rejected[..], [(1, reason)] if reason.contains("older release")));
}

/// A response marks only the connected incarnation as reachable, and a broken link is recorded in
/// the log immediately. After a leadership transfer, no node counts as unreachable, even if it has
/// not responded to the new leader yet.
#[test]
fn reachability_is_tracked_per_incarnation() {
    let (mut cluster, leader) = InstantCluster::new();
    let [first, second] = InstantCluster::others(leader);
    let handshake = |target: &mut InstantCluster, to, peer, incarnation| {
        target.input(to, Input::PeerLevel { peer, incarnation, level: 1 });
    };
    let register = |target: &mut InstantCluster, to, from, incarnation| {
        let ops = vec![entry::encode_register(from, incarnation, "").into()];
        target.input(to, Input::Forwarded { from, ops });
    };
    for (to, peer) in VOTERS.into_iter().flat_map(|to| VOTERS.map(|peer| (to, peer))) {
        handshake(&mut cluster, to, peer, 1);
    }
    VOTERS.into_iter().for_each(|from| register(&mut cluster, leader, from, 1));
    cluster.tick(20);
    assert_eq!(cluster.reachability_changes, []);
    handshake(&mut cluster, leader, first, 2);
    cluster.tick(3);
    assert_eq!(
        cluster.reachability_changes,
        [(first, 1, true)],
        "the second incarnation responds but has not registered yet"
    );
    register(&mut cluster, leader, first, 2);
    cluster.input(leader, Input::Unreachable { peer: second });
    assert_eq!(cluster.reachability_changes.split_off(1), [(second, 1, true)], "the link is down");
    handshake(&mut cluster, leader, second, 1);
    cluster.tick(3);
    assert_eq!(cluster.reachability_changes.split_off(1), [(second, 1, false)]);
    handshake(&mut cluster, second, first, 2);
    cluster.input(leader, Input::TransferLeadership { to: Some(second) });
    cluster.tick(20);
    assert_eq!(cluster.node(second).raft().role(), Role::Leader);
    assert_eq!(cluster.reachability_changes.split_off(1), []);
}

/// The raft crate clears its own activity flags once per election timeout. A transfer that is
/// requested right after that must still find its target.
#[test]
fn transfer_succeeds_at_every_tick_of_an_election_timeout() {
    for delay in 0..node_config(1).election_ticks {
        let (mut cluster, leader) = InstantCluster::new();
        cluster.tick(delay);
        // One more tick, whose heartbeats have not been answered yet.
        let node = cluster.nodes.get_mut(&leader).expect("node should exist");
        node.step(cluster.now, 1000, Input::Tick);
        let [target, _] = InstantCluster::others(leader);
        cluster.input(leader, Input::TransferLeadership { to: Some(target) });
        assert_eq!(cluster.node(target).raft().role(), Role::Leader, "after {delay} ticks");
    }
}

/// A leader that has missed an acknowledgement repeats its append, and must then get a response.
#[test]
fn follower_acknowledges_an_empty_append_unless_it_advances_the_commit_index() {
    let (mut cluster, leader) = InstantCluster::new();
    let [follower, _] = InstantCluster::others(leader);
    let (term, last) =
        (cluster.node(leader).raft().term(), cluster.node(leader).raft().last_index());
    let node = cluster.nodes.get_mut(&follower).expect("node should exist");
    let mut responses_to = |index, commit, entries: &[RaftEntry]| {
        let message = RaftMessage {
            msg_type: raft::eraftpb::MessageType::MsgAppend as i32,
            from: leader,
            to: follower,
            term,
            index,
            log_term: term,
            commit,
            entries: entries.to_vec(),
            ..RaftMessage::default()
        };
        let (mut input, mut responses) = (Some(Input::Peer { message, time_sample: None }), vec![]);
        while let Some(next) = input.take() {
            node.step(cluster.now, 1000, next);
            node.flush(cluster.now, 1000);
            while let Some(output) = node.poll() {
                match output {
                    Output::Persist { number, .. } => input = Some(Input::Persisted { number }),
                    Output::Send { message, .. } => responses.push((message.index, message.reject)),
                    _ => {}
                }
            }
        }
        responses
    };
    let next = last + 1;
    let entry = RaftEntry { index: next, term, ..RaftEntry::default() };
    assert_eq!(responses_to(last, last, &[entry]), [(next, false)]);
    assert_eq!(responses_to(next, next, &[]), [], "only the commit index is new");
    assert_eq!(responses_to(next, next, &[]), [(next, false)], "the leader repeats the append");
    assert_eq!(responses_to(next + 1, next + 1, &[]), [(next + 1, true)], "an entry is missing");
    assert_eq!(node.raft().commit_index(), next);
}
