//! Compares replicas at checkpoints. At fixed intervals of entries and of log time, each node sends
//! the digest of its state to its peers and compares their digests with its own.
//!
//! Replicas with the same applied index must have the same state. A node whose digest differs from
//! that of a majority of the voters has diverged (`node/repair.rs`). If every voter has reported
//! and no digest has a majority, the leader's digest wins. An index with conflicting digests is
//! *disputed* until one of them wins.
//!
//! Reports are best effort: a later checkpoint supersedes a lost one, and the latest checkpoint is
//! resent. A node that receives a mismatching digest replies with its own, so that a lagging node
//! also detects the mismatch.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_base::coverage::{self, Mark};

use super::consensus::Consensus;
use super::proposals::Proposals;
use super::repair::Repair;
use crate::types::{CHECKPOINT_EVERY_MS, Checkpoint, ReportKind, StateHealth, StateReport};

/// The number of indexes for which local and peer digests are kept.
const CHECKPOINTS_MAX: usize = 1024;
/// The interval at which an unconfirmed checkpoint is resent, in election timeouts.
const RESEND_TIMEOUTS: u64 = 16;
/// How long a node keeps serving during a dispute, in election timeouts. A diverged peer's digest
/// often arrives just before the digest that completes the majority, and that short gap must not
/// make healthy nodes stop serving.
const DISPUTE_GRACE_TIMEOUTS: u64 = 2;

/// The result of comparing the digests at an index.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Comparison {
    /// Too few voters have reported, and none of them disagrees with this node.
    Pending,
    /// A majority of the voters has this node's digest.
    Agreed,
    /// A majority of the voters has a different digest. Contains that digest.
    Diverged(u128),
    /// The listed voters disagree with this node, and other voters have not reported yet.
    Disputed(Vec<u64>),
    /// Every voter has reported and no digest has a majority. The listed voters disagree with this
    /// node.
    NoMajority(Vec<u64>),
}

/// An unresolved mismatch between this node and some voters.
#[derive(Debug)]
struct Dispute {
    /// The first index at which the digests were seen to differ.
    index: u64,
    /// The tick at which the mismatch was detected.
    since: u64,
    /// The voters that disagree with this node.
    voters: BTreeSet<u64>,
}

/// The recent digests of this node and of its peers.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    local: BTreeMap<u64, u128>,
    /// The peers' digests for unconfirmed indexes, by index and peer.
    peer_digests: BTreeMap<u64, BTreeMap<u64, u128>>,
    /// The highest index at which this node's digest won.
    checked: u64,
    /// The open dispute. It survives disconnects, because otherwise a partition would let both
    /// sides resume serving.
    dispute: Option<Dispute>,
}

impl Checkpoints {
    /// Returns the highest index at which this node's digest won, or 0 if there has been none since
    /// startup.
    pub(super) const fn checked(&self) -> u64 {
        self.checked
    }

    /// Records that `voters` disagree with this node at `index`.
    fn add_dispute(&mut self, index: u64, voters: &[u64], tick: u64) {
        let new = || Dispute { index, since: tick, voters: BTreeSet::new() };
        self.dispute.get_or_insert_with(new).voters.extend(voters);
    }

    /// Records that this node's digest has won at `index`.
    fn confirm(&mut self, index: u64) {
        self.checked = self.checked.max(index);
        self.peer_digests.remove(&index);
        self.dispute.take_if(|dispute| dispute.index <= index);
    }

    /// Drops the digests of a peer that has diverged, and removes the peer from the open dispute.
    fn withdraw(&mut self, peer: u64) {
        self.forget_peer(peer);
        self.dispute.take_if(|dispute| dispute.voters.remove(&peer) && dispute.voters.is_empty());
    }

    /// Drops this node's digests. Called when its state is being replaced.
    fn clear_local(&mut self) {
        self.local.clear();
        self.dispute = None;
    }

    /// Returns this node's digest at `index`, if it is still stored.
    fn local_at(&self, index: u64) -> Option<Checkpoint> {
        self.local.get(&index).map(|digest| Checkpoint { index, digest: *digest })
    }

    /// Returns this node's latest checkpoint.
    pub(super) fn newest(&self) -> Option<Checkpoint> {
        self.local
            .last_key_value()
            .map(|(index, digest)| Checkpoint { index: *index, digest: *digest })
    }

    /// Records this node's digest at an index.
    fn record_local(&mut self, local: Checkpoint) {
        self.local.insert(local.index, local.digest);
        if self.local.len() > CHECKPOINTS_MAX {
            self.local.pop_first();
        }
    }

    /// Records a peer's digest. Returns the local checkpoint to reply with if the digests differ
    /// and the report is not a repeat.
    fn record_peer(&mut self, peer: u64, reported: Checkpoint) -> Option<Checkpoint> {
        let before =
            self.peer_digests.entry(reported.index).or_default().insert(peer, reported.digest);
        if self.peer_digests.len() > CHECKPOINTS_MAX {
            self.peer_digests.pop_first();
        }
        let local = self.local_at(reported.index)?;
        (local != reported && before != Some(reported.digest)).then_some(local)
    }

    /// Drops the digests of a disconnected peer, which may reach a different state after a restart.
    pub(super) fn forget_peer(&mut self, peer: u64) {
        self.peer_digests
            .values_mut()
            .for_each(|peer_digests| peer_digests.retain(|other, _| *other != peer));
    }

    /// Compares the digests at `index`. `voters` are the nodes that are expected to report, and
    /// `is_quorum` tests whether nodes form a majority. Indexes up to the last confirmed one are
    /// ignored, because they do not reflect the current state.
    fn compare(
        &self,
        own_id: u64,
        index: u64,
        voters: &[u64],
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> Comparison {
        let Some(local) = self.local.get(&index).filter(|_| index > self.checked) else {
            return Comparison::Pending;
        };
        let digest_of = |id: &u64| {
            if *id == own_id { Some(local) } else { self.peer_digests.get(&index)?.get(id) }
        };
        let has_majority = |digest: &&u128| {
            let matching = voters.iter().filter(|id| digest_of(id) == Some(*digest));
            is_quorum(&matching.copied().collect::<Vec<_>>())
        };
        if let Some(winner) = voters.iter().filter_map(digest_of).find(has_majority) {
            return if winner == local {
                Comparison::Agreed
            } else {
                Comparison::Diverged(*winner)
            };
        }
        let differs = |id: &u64| digest_of(id).is_some_and(|digest| digest != local);
        let dissenters: Vec<u64> = voters.iter().copied().filter(differs).collect();
        if voters.iter().all(|id| digest_of(id).is_some()) {
            Comparison::NoMajority(dissenters)
        } else if dissenters.is_empty() {
            Comparison::Pending
        } else {
            Comparison::Disputed(dissenters)
        }
    }

    pub(super) fn confirmed_checkpoint(
        &self,
        raft: &Consensus,
        repair: &Repair,
    ) -> Option<Checkpoint> {
        if repair.is_diverged() {
            None
        } else if self.has_states_to_compare(raft, repair) {
            self.local_at(self.checked)
        } else {
            self.newest()
        }
    }

    pub(super) fn state_health(&self, raft: &Consensus, repair: &Repair) -> StateHealth {
        let grace = DISPUTE_GRACE_TIMEOUTS * raft.election_ticks();
        if repair.is_diverged() {
            StateHealth::Diverged
        } else if self.dispute.as_ref().is_some_and(|it| raft.ticks() >= it.since + grace) {
            StateHealth::Disputed
        } else {
            StateHealth::Healthy
        }
    }

    /// Runs at each tick. An idle leader proposes an entry to force a checkpoint, so that replicas
    /// are compared even when there are few writes. An unconfirmed checkpoint is resent, because
    /// there may be no later one.
    pub(super) fn tick(
        &mut self,
        raft: &mut Consensus,
        repair: &mut Repair,
        proposals: &mut Proposals,
        idle_ms: u64,
    ) {
        if repair.tick(raft, proposals) {
            self.clear_local();
        }
        if raft.is_single_node() && self.dispute.is_none() {
            return;
        }
        let newest = self.newest();
        let is_compared =
            repair.is_diverged() || newest.is_some_and(|local| local.index >= raft.applied_index());
        let is_idle = raft.applied_index() == raft.last_index() && idle_ms >= CHECKPOINT_EVERY_MS;
        if proposals.admitted().is_some() && is_idle && !is_compared {
            proposals.request_tick();
        }

        let is_urgent = self.dispute.is_some() || repair.has_diverged_peers();
        let timeouts = if is_urgent { 1 } else { RESEND_TIMEOUTS };
        let is_due = raft.ticks().is_multiple_of(timeouts * raft.election_ticks());
        if is_due && !repair.is_diverged() {
            self.query_peers(raft, repair);
        }
    }

    /// A single node has nothing to compare, but must still resolve an earlier dispute.
    fn has_states_to_compare(&self, raft: &Consensus, repair: &Repair) -> bool {
        !repair.is_diverged() && (!raft.is_single_node() || self.dispute.is_some())
    }

    /// Requests the peers' digests if the newest checkpoint is unconfirmed. Also repeats the
    /// comparison, because a new leader or voter set may settle the outcome without any new
    /// reports.
    fn query_peers(&mut self, raft: &mut Consensus, repair: &mut Repair) {
        let checked = self.checked;
        if let Some(local) = self.newest().filter(|it| it.index > checked) {
            raft.broadcast_report(local, ReportKind::Query);
            self.settle(raft, repair, local.index);
        }
    }

    /// Records, broadcasts and compares a new local checkpoint.
    pub(super) fn on_checkpoint(
        &mut self,
        raft: &mut Consensus,
        repair: &mut Repair,
        local: Checkpoint,
    ) {
        if repair.has_wrong_state() {
            return;
        }
        self.record_local(local);
        if !repair.is_diverged() {
            raft.broadcast_report(local, ReportKind::Digest);
            self.settle(raft, repair, local.index);
        }
    }

    /// Handles a state that was loaded from the snapshot at `index`, or that has finished a replay.
    pub(super) fn on_restored(&mut self, raft: &mut Consensus, repair: &mut Repair, index: u64) {
        let had_wrong_state = repair.has_wrong_state();
        if repair.on_restored(index) {
            self.query_peers(raft, repair);
        } else if had_wrong_state && !repair.has_wrong_state() {
            self.clear_local();
        }
    }

    /// Handles a peer's report about its state. Returns true if the peer has diverged and needs a
    /// newer snapshot than this node has.
    pub(super) fn on_state_report(
        &mut self,
        raft: &mut Consensus,
        repair: &mut Repair,
        from: u64,
        StateReport { checkpoint, kind }: StateReport,
    ) -> bool {
        if let ReportKind::Diverged { snapshot_from } = kind {
            self.on_peer_diverged(raft, repair, from, checkpoint);
            let is_confirmed = self.dispute.is_none() && self.checked >= checkpoint.index;
            return is_confirmed && repair.offer_snapshot(raft, from, snapshot_from);
        }
        repair.forget_peer(from);
        let differing = self.record_peer(from, checkpoint);
        if repair.is_diverged() {
            return false;
        }
        let is_query = kind == ReportKind::Query;
        let reply = if is_query { self.local_at(checkpoint.index) } else { differing };
        reply.into_iter().for_each(|local| raft.send_report(from, local, ReportKind::Digest));
        let term = raft.term();
        if is_query
            && raft.is_leader()
            && let Some(winner) = self.local_at(self.checked)
        {
            raft.send_report(from, winner, ReportKind::Decision { term });
        }
        // Only the current leader's decision counts. If two leaders accepted each other's decision,
        // both would discard their state, leaving no state to copy.
        if kind == (ReportKind::Decision { term }) && from == raft.leader_id() {
            self.apply_decision(raft, repair, checkpoint);
        }
        self.settle(raft, repair, checkpoint.index);
        false
    }

    /// Handles a peer whose digest lost to `winner`. If this node has the winning digest, its state
    /// is confirmed.
    fn on_peer_diverged(
        &mut self,
        raft: &mut Consensus,
        repair: &mut Repair,
        peer: u64,
        winner: Checkpoint,
    ) {
        repair.record_diverged_peer(peer, raft.ticks());
        self.withdraw(peer);
        if self.local_at(winner.index) == Some(winner) {
            self.confirm(winner.index);
        }
        self.newest().into_iter().for_each(|local| self.settle(raft, repair, local.index));
    }

    fn apply_decision(&mut self, raft: &mut Consensus, repair: &mut Repair, winner: Checkpoint) {
        match self.local_at(winner.index) {
            Some(local) if local == winner => self.confirm(winner.index),
            Some(_) if winner.index >= self.checked => self.diverge(raft, repair, winner),
            _ => {}
        }
    }

    fn diverge(&mut self, raft: &mut Consensus, repair: &mut Repair, winner: Checkpoint) {
        self.clear_local();
        repair.diverge(raft, winner);
    }

    /// Compares the digests at `index`, and acts on the result.
    fn settle(&mut self, raft: &mut Consensus, repair: &mut Repair, index: u64) {
        if raft.is_stopped() || !self.has_states_to_compare(raft, repair) {
            return;
        }
        let own_id = raft.id();
        let is_quorum = |nodes: &[u64]| raft.is_quorum(nodes);
        match self.compare(own_id, index, &repair.undiverged_voters(raft), is_quorum) {
            Comparison::Pending => {}
            Comparison::Agreed => {
                coverage::reached(Mark::StatesCompared);
                self.confirm(index);
            }
            Comparison::Diverged(digest) => {
                self.diverge(raft, repair, Checkpoint { index, digest });
            }
            Comparison::NoMajority(dissenters) if raft.is_leader() => {
                self.decide(raft, index, &dissenters);
            }
            Comparison::NoMajority(dissenters) | Comparison::Disputed(dissenters) => {
                if !dissenters.is_empty() {
                    self.add_dispute(index, &dissenters, raft.ticks());
                }
            }
        }
    }

    /// Declares this leader's digest the winner at an index where no digest has a majority.
    fn decide(&mut self, raft: &mut Consensus, index: u64, dissenters: &[u64]) {
        if !dissenters.is_empty() {
            coverage::reached(Mark::LeaderStateChosen);
            tracing::error!(
                "the voters' states differ at entry {index} and no state has a majority: this \
                 leader's state wins, and nodes {dissenters:?} will replace theirs. Possible \
                 causes are a nondeterministic script or a bug"
            );
        }
        self.confirm(index);
        let kind = ReportKind::Decision { term: raft.term() };
        self.local_at(index).into_iter().for_each(|local| raft.broadcast_report(local, kind));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, digest: u128) -> Checkpoint {
        Checkpoint { index, digest }
    }

    const VOTERS: [u64; 3] = [1, 2, 3];

    /// Nodes 1 to 3 are voters, and node 4 is a learner.
    fn is_majority(nodes: &[u64]) -> bool {
        nodes.iter().filter(|id| **id <= 3).count() >= 2
    }

    /// Returns the comparison result on node 1 after each of the peer reports.
    fn comparisons(local: u128, reports: &[(u64, u128)]) -> Vec<Comparison> {
        let mut checkpoints = Checkpoints::default();
        checkpoints.record_local(at(64, local));
        let comparisons = reports.iter().map(|(peer, digest)| {
            checkpoints.record_peer(*peer, at(64, *digest));
            checkpoints.compare(1, 64, &VOTERS, is_majority)
        });
        comparisons.collect()
    }

    #[test]
    fn majority_digest_wins() {
        use Comparison::{Agreed, Disputed, Diverged, NoMajority, Pending};
        assert_eq!(comparisons(7, &[(2, 7)]), [Agreed]);
        assert_eq!(comparisons(7, &[(2, 8), (3, 8)]), [Disputed(vec![2]), Diverged(8)]);
        assert_eq!(comparisons(7, &[(2, 8), (3, 7)]), [Disputed(vec![2]), Agreed]);
        assert_eq!(comparisons(7, &[(2, 8), (3, 9)]), [Disputed(vec![2]), NoMajority(vec![2, 3])]);
        assert_eq!(comparisons(7, &[(4, 7)]), [Pending], "a learner does not count");
        assert_eq!(comparisons(7, &[(4, 8), (2, 8)]), [Pending, Disputed(vec![2])]);
    }

    /// A dispute ends only when a digest wins or all disagreeing voters are known to have diverged.
    #[test]
    fn dispute_survives_disconnect() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.add_dispute(64, &[2, 3], 0);
        checkpoints.forget_peer(2);
        checkpoints.confirm(63);
        checkpoints.withdraw(3);
        assert!(checkpoints.dispute.as_ref().is_some());
        checkpoints.withdraw(2);
        assert!(checkpoints.dispute.as_ref().is_none());
        checkpoints.add_dispute(64, &[2], 0);
        checkpoints.confirm(128);
        assert!(checkpoints.dispute.as_ref().is_none());
    }

    #[test]
    fn lagging_node_compares_when_it_reaches_index() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.record_peer(2, at(64, 8)), None);
        assert_eq!(checkpoints.record_peer(3, at(64, 8)), None);
        assert_eq!(checkpoints.compare(1, 64, &VOTERS, is_majority), Comparison::Pending);
        checkpoints.record_local(at(64, 7));
        assert_eq!(checkpoints.compare(1, 64, &VOTERS, is_majority), Comparison::Diverged(8));
    }

    /// Replies must not trigger further replies indefinitely.
    #[test]
    fn mismatch_is_reported_once() {
        let (mut one, mut other) = (Checkpoints::default(), Checkpoints::default());
        one.record_local(at(64, 7));
        other.record_local(at(64, 8));
        let mut reported = Some(at(64, 7));
        let mut messages = 0;
        while let Some(checkpoint) = reported {
            messages += 1;
            let to_other = messages % 2 == 1;
            reported = if to_other {
                other.record_peer(1, checkpoint)
            } else {
                one.record_peer(2, checkpoint)
            };
        }
        assert_eq!(messages, 3, "one report and one reply from each node");
        assert_eq!(one.record_peer(3, at(64, 7)), None);
    }

    /// A peer with corrupted memory reaches the correct state after a restart.
    #[test]
    fn peer_digests_are_dropped_on_restart() {
        let mut checkpoints = Checkpoints::default();
        for peer in [2, 3] {
            checkpoints.record_peer(peer, at(64, 8));
        }
        checkpoints.forget_peer(3);
        checkpoints.record_local(at(64, 7));
        assert_eq!(checkpoints.compare(1, 64, &VOTERS, is_majority), Comparison::Disputed(vec![2]));
    }

    #[test]
    fn memory_is_bounded() {
        let mut checkpoints = Checkpoints::default();
        for index in 0..5000 {
            checkpoints.record_local(at(index, 1));
            checkpoints.record_peer(2, at(index, 2));
        }
        assert_eq!(
            (checkpoints.local.len(), checkpoints.peer_digests.len()),
            (CHECKPOINTS_MAX, CHECKPOINTS_MAX)
        );
    }
}
