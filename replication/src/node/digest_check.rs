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
use std::time::Duration;

use steadfast_base::coverage::{self, Mark};

use super::Node;
use super::io::Output;
use crate::types::{CHECKPOINT_EVERY_MS, Checkpoint, ReportKind, Role, StateHealth, StateReport};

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
pub(super) enum Comparison {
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
pub(super) struct Dispute {
    /// The first index at which the digests were seen to differ.
    pub(super) index: u64,
    /// The tick at which the mismatch was detected.
    pub(super) since: u64,
    /// The voters that disagree with this node.
    pub(super) voters: BTreeSet<u64>,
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

    /// Returns the open dispute, if any.
    pub(super) const fn dispute(&self) -> Option<&Dispute> {
        self.dispute.as_ref()
    }

    /// Records that `voters` disagree with this node at `index`.
    pub(super) fn add_dispute(&mut self, index: u64, voters: &[u64], tick: u64) {
        let new = || Dispute { index, since: tick, voters: BTreeSet::new() };
        self.dispute.get_or_insert_with(new).voters.extend(voters);
    }

    /// Records that this node's digest has won at `index`.
    pub(super) fn confirm(&mut self, index: u64) {
        self.checked = self.checked.max(index);
        self.peer_digests.remove(&index);
        self.dispute.take_if(|dispute| dispute.index <= index);
    }

    /// Drops the digests of a peer that has diverged, and removes the peer from the open dispute.
    pub(super) fn withdraw(&mut self, peer: u64) {
        self.forget_peer(peer);
        self.dispute.take_if(|dispute| dispute.voters.remove(&peer) && dispute.voters.is_empty());
    }

    /// Drops this node's digests. Called when its state is being replaced.
    pub(super) fn clear_local(&mut self) {
        self.local.clear();
        self.dispute = None;
    }

    /// Returns this node's digest at `index`, if it is still stored.
    pub(super) fn local_at(&self, index: u64) -> Option<Checkpoint> {
        self.local.get(&index).map(|digest| Checkpoint { index, digest: *digest })
    }

    /// Returns this node's latest checkpoint.
    pub(super) fn newest(&self) -> Option<Checkpoint> {
        self.local
            .last_key_value()
            .map(|(index, digest)| Checkpoint { index: *index, digest: *digest })
    }

    /// Records this node's digest at an index.
    pub(super) fn record_local(&mut self, local: Checkpoint) {
        self.local.insert(local.index, local.digest);
        if self.local.len() > CHECKPOINTS_MAX {
            self.local.pop_first();
        }
    }

    /// Records a peer's digest. Returns the local checkpoint to reply with if the digests differ
    /// and the report is not a repeat.
    pub(super) fn record_peer(&mut self, peer: u64, reported: Checkpoint) -> Option<Checkpoint> {
        let before =
            self.peer_digests.entry(reported.index).or_default().insert(peer, reported.digest);
        if self.peer_digests.len() > CHECKPOINTS_MAX {
            self.peer_digests.pop_first();
        }
        let local = *self.local.get(&reported.index)?;
        let differs = local != reported.digest && before != Some(reported.digest);
        differs.then_some(Checkpoint { index: reported.index, digest: local })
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
    pub(super) fn compare(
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
}

impl Node {
    /// Returns the highest index at which this node's state was confirmed by the voters.
    pub fn checked_index(&self) -> u64 {
        self.checkpoints.checked()
    }

    /// Returns the latest checkpoint that the voters have confirmed. A single node confirms its own
    /// checkpoints.
    pub fn confirmed_checkpoint(&self) -> Option<Checkpoint> {
        if self.repair.is_diverged() {
            None
        } else if self.has_states_to_compare() {
            self.checkpoints.local_at(self.checkpoints.checked())
        } else {
            self.checkpoints.newest()
        }
    }

    /// Returns the index up to which the state machine has applied the log.
    pub const fn applied_index(&self) -> u64 {
        self.applied
    }

    /// Returns whether this node's state may be served.
    pub fn state_health(&self) -> StateHealth {
        let grace = DISPUTE_GRACE_TIMEOUTS * self.config.election_ticks as u64;
        if self.repair.is_diverged() {
            StateHealth::Diverged
        } else if self.checkpoints.dispute().is_some_and(|it| self.ticks >= it.since + grace) {
            StateHealth::Disputed
        } else {
            StateHealth::Healthy
        }
    }

    /// Runs at each tick. An idle leader proposes an entry to force a checkpoint, so that replicas
    /// are compared even when there are few writes. An unconfirmed checkpoint is resent, because
    /// there may be no later one.
    pub(super) fn tick_digest_check(&mut self, now: Duration) {
        self.tick_repair();
        if self.is_single_node() && self.checkpoints.dispute().is_none() {
            return;
        }
        let newest = self.checkpoints.newest();
        let is_compared =
            self.repair.is_diverged() || newest.is_some_and(|local| local.index >= self.applied);
        let is_idle =
            self.applied == self.last_index() && self.clock.idle_ms(now) >= CHECKPOINT_EVERY_MS;
        self.tick_requested |= self.admitted.is_some() && is_idle && !is_compared;

        let is_urgent = self.checkpoints.dispute().is_some() || self.repair.has_diverged_peers();
        let timeouts = if is_urgent { 1 } else { RESEND_TIMEOUTS };
        let is_due = self.ticks.is_multiple_of(timeouts * self.config.election_ticks as u64);
        if is_due && !self.repair.is_diverged() {
            self.query_peers();
        }
    }

    /// A single node has nothing to compare, but must still resolve an earlier dispute.
    fn has_states_to_compare(&self) -> bool {
        !self.repair.is_diverged()
            && (!self.is_single_node() || self.checkpoints.dispute().is_some())
    }

    /// Requests the peers' digests if the newest checkpoint is unconfirmed. Also repeats the
    /// comparison, because a new leader or voter set may settle the outcome without any new
    /// reports.
    pub(super) fn query_peers(&mut self) {
        let checked = self.checkpoints.checked();
        if let Some(local) = self.checkpoints.newest().filter(|it| it.index > checked) {
            self.broadcast_report(local, ReportKind::Query);
            self.compare(local.index);
        }
    }

    /// Records, broadcasts and compares a new local checkpoint.
    pub(super) fn on_checkpoint(&mut self, local: Checkpoint) {
        if self.repair.has_wrong_state() {
            return;
        }
        self.checkpoints.record_local(local);
        if !self.repair.is_diverged() {
            self.broadcast_report(local, ReportKind::Digest);
            self.compare(local.index);
        }
    }

    pub(super) fn broadcast_report(&mut self, checkpoint: Checkpoint, kind: ReportKind) {
        let own_id = self.config.node_id;
        let peers = self.raw.raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != own_id);
        let mut peers: Vec<u64> = peers.collect();
        peers.sort_unstable(); // Raft's order is not deterministic.
        peers.into_iter().for_each(|to| self.send_report(to, checkpoint, kind));
    }

    pub(super) fn send_report(&mut self, to: u64, checkpoint: Checkpoint, kind: ReportKind) {
        self.outputs
            .push_back(Output::SendStateReport { to, report: StateReport { checkpoint, kind } });
    }

    /// Handles a peer's report about its state.
    pub(super) fn on_state_report(
        &mut self,
        from: u64,
        StateReport { checkpoint, kind }: StateReport,
    ) {
        if let ReportKind::Diverged { snapshot_from } = kind {
            self.on_peer_diverged(from, checkpoint);
            return self.offer_snapshot(from, checkpoint.index, snapshot_from);
        }
        self.repair.forget_peer(from);
        let differing = self.checkpoints.record_peer(from, checkpoint);
        if self.repair.is_diverged() {
            return;
        }
        if self.membership().voters.contains(&from) {
            self.holds.observe_checkpoint(checkpoint);
        }
        let is_query = kind == ReportKind::Query;
        let reply = if is_query { self.checkpoints.local_at(checkpoint.index) } else { differing };
        reply.into_iter().for_each(|local| self.send_report(from, local, ReportKind::Digest));
        let term = self.term();
        if is_query
            && self.role() == Role::Leader
            && let Some(winner) = self.checkpoints.local_at(self.checkpoints.checked())
        {
            self.send_report(from, winner, ReportKind::Decision { term });
        }
        // Only the current leader's decision counts. If two leaders accepted each other's decision,
        // both would discard their state, leaving no state to copy.
        if kind == (ReportKind::Decision { term }) && from == self.raw.raft.leader_id {
            self.apply_decision(checkpoint);
        }
        self.compare(checkpoint.index);
    }

    /// Handles a peer whose digest lost to `winner`. If this node has the winning digest, its state
    /// is confirmed.
    fn on_peer_diverged(&mut self, peer: u64, winner: Checkpoint) {
        self.repair.record_diverged_peer(peer, self.ticks);
        self.checkpoints.withdraw(peer);
        if self.checkpoints.local_at(winner.index) == Some(winner) {
            self.checkpoints.confirm(winner.index);
        }
        self.checkpoints.newest().into_iter().for_each(|local| self.compare(local.index));
    }

    fn apply_decision(&mut self, winner: Checkpoint) {
        match self.checkpoints.local_at(winner.index) {
            Some(local) if local == winner => self.checkpoints.confirm(winner.index),
            Some(_) if winner.index >= self.checkpoints.checked() => self.diverge(winner),
            _ => {}
        }
    }

    /// Returns the sorted ids of the voters that are not known to have diverged. This node may be
    /// one of them.
    pub(super) fn undiverged_voters(&self) -> Vec<u64> {
        let (own_id, ids) = (self.config.node_id, self.raw.raft.prs().conf().voters().ids());
        let counts = |id: &u64| {
            if *id == own_id { !self.repair.is_diverged() } else { !self.repair.has_diverged(*id) }
        };
        let mut voters: Vec<u64> = ids.iter().filter(counts).collect();
        voters.sort_unstable(); // Raft's order is not deterministic.
        voters
    }

    fn compare(&mut self, index: u64) {
        if self.is_stopped || !self.has_states_to_compare() {
            return;
        }
        let own_id = self.config.node_id;
        let is_quorum = |nodes: &[u64]| self.is_quorum(nodes);
        match self.checkpoints.compare(own_id, index, &self.undiverged_voters(), is_quorum) {
            Comparison::Pending => {}
            Comparison::Agreed => {
                coverage::reached(Mark::StatesCompared);
                self.checkpoints.confirm(index);
            }
            Comparison::Diverged(digest) => self.diverge(Checkpoint { index, digest }),
            Comparison::NoMajority(dissenters) if self.role() == Role::Leader => {
                self.decide(index, &dissenters);
            }
            Comparison::NoMajority(dissenters) | Comparison::Disputed(dissenters) => {
                if !dissenters.is_empty() {
                    self.checkpoints.add_dispute(index, &dissenters, self.ticks);
                }
            }
        }
    }

    /// Declares this leader's digest the winner at an index where no digest has a majority.
    fn decide(&mut self, index: u64, dissenters: &[u64]) {
        if !dissenters.is_empty() {
            coverage::reached(Mark::LeaderStateChosen);
            tracing::error!(
                "the voters' states differ at entry {index} and no state has a majority: this \
                 leader's state wins, and nodes {dissenters:?} will replace theirs. Possible \
                 causes are a nondeterministic script or a bug"
            );
        }
        self.checkpoints.confirm(index);
        let kind = ReportKind::Decision { term: self.term() };
        self.checkpoints
            .local_at(index)
            .into_iter()
            .for_each(|local| self.broadcast_report(local, kind));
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
        assert!(checkpoints.dispute().is_some());
        checkpoints.withdraw(2);
        assert!(checkpoints.dispute().is_none());
        checkpoints.add_dispute(64, &[2], 0);
        checkpoints.confirm(128);
        assert!(checkpoints.dispute().is_none());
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
