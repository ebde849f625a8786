//! Checkpoints: at every so many entries, and every so often by log time, each node tells its peers the digest of its state, and compares
//! theirs with its own.
//!
//! Equal applied index means equal state, on every replica. A node whose digest differs from that of a majority of the voters has diverged
//! (`node/repair.rs`). If every voter has reported and no digest has a majority, the leader's wins. Until then the index is disputed.
//!
//! Nothing is promised by a checkpoint: those that get lost are made up for by the next ones, and the last is told again. Who is told of an
//! index at which its own state is another answers with its own, so that a node that is behind hears of it, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};

use super::Node;
use super::io::Output;
use crate::types::{CHECKPOINT_EVERY_MS, Checkpoint, ReportKind, Role, StateHealth, StateReport};

/// Indexes that are remembered, of the own state and of what peers said.
const KEPT: usize = 1024;
/// Election timeouts after which a checkpoint is told again.
const TOLD_AGAIN_AFTER: u64 = 16;
/// Election timeouts for which a node still serves during a dispute. The digest of a diverged peer often arrives just before the one that
/// completes the majority, and that must not interrupt the healthy nodes.
const DISPUTE_GRACE_TIMEOUTS: u64 = 2;

/// The result of comparing the digests at an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Finding {
    /// Too few voters have reported, and none of them contradicts this node.
    Open,
    /// A majority of the voters has this node's digest.
    Agreed,
    /// A majority of the voters has this other digest.
    Diverged(u128),
    /// These voters contradict this node, and other voters have not reported yet.
    Disputed(Vec<u64>),
    /// Every voter has reported and no digest has a majority. These voters contradict this node.
    NoMajority(Vec<u64>),
}

/// A difference between this node and some voters that has no verdict yet.
#[derive(Debug)]
pub(super) struct Dispute {
    /// The first index at which the digests were seen to differ.
    pub(super) index: u64,
    /// The tick at which that was seen.
    pub(super) since: u64,
    /// The voters that contradict this node.
    pub(super) voters: BTreeSet<u64>,
}

/// The recent digests of this node and of its peers.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    own: BTreeMap<u64, u128>,
    /// What peers said of an index that is not checked yet.
    told: BTreeMap<u64, BTreeMap<u64, u128>>,
    /// The highest index at which this node's digest won.
    checked: u64,
    /// Outlasts a broken link: otherwise a partition would let both sides serve again.
    dispute: Option<Dispute>,
}

impl Checkpoints {
    /// The highest index at which this node's digest won; 0 if there was none since its start.
    pub(super) const fn checked(&self) -> u64 {
        self.checked
    }

    /// The open dispute, if there is one.
    pub(super) const fn dispute(&self) -> Option<&Dispute> {
        self.dispute.as_ref()
    }

    /// Records that these voters contradict this node at `index`.
    pub(super) fn add_dispute(&mut self, index: u64, voters: &[u64], tick: u64) {
        let new = || Dispute { index, since: tick, voters: BTreeSet::new() };
        self.dispute.get_or_insert_with(new).voters.extend(voters);
    }

    /// Records that this node's digest has won at `index`.
    pub(super) fn confirm(&mut self, index: u64) {
        self.checked = self.checked.max(index);
        self.told.remove(&index);
        self.dispute.take_if(|dispute| dispute.index <= index);
    }

    /// Drops the digests of a peer that has diverged. It no longer contradicts this node.
    pub(super) fn withdraw(&mut self, peer: u64) {
        self.forget(peer);
        self.dispute.take_if(|dispute| dispute.voters.remove(&peer) && dispute.voters.is_empty());
    }

    /// Drops the digests of this node, whose state is being replaced.
    pub(super) fn withdraw_own(&mut self) {
        self.own.clear();
        self.dispute = None;
    }

    /// This node's digest at `index`, if it is still remembered.
    pub(super) fn own_at(&self, index: u64) -> Option<Checkpoint> {
        self.own.get(&index).map(|digest| Checkpoint { index, digest: *digest })
    }

    /// The own state at the last index at which it was to be compared.
    pub(super) fn newest(&self) -> Option<Checkpoint> {
        self.own
            .last_key_value()
            .map(|(index, digest)| Checkpoint { index: *index, digest: *digest })
    }

    /// The own state at an index.
    pub(super) fn reach(&mut self, own: Checkpoint) {
        self.own.insert(own.index, own.digest);
        if self.own.len() > KEPT {
            self.own.pop_first();
        }
    }

    /// What a peer says. Answers what to tell it: the own state at that index, if that is another one and the peer has not said so before.
    pub(super) fn hear(&mut self, peer: u64, said: Checkpoint) -> Option<Checkpoint> {
        let before = self.told.entry(said.index).or_default().insert(peer, said.digest);
        if self.told.len() > KEPT {
            self.told.pop_first();
        }
        let own = *self.own.get(&said.index)?;
        let differs = own != said.digest && before != Some(said.digest);
        differs.then_some(Checkpoint { index: said.index, digest: own })
    }

    /// A peer has gone: what it said is not what its next start may come to.
    pub(super) fn forget(&mut self, peer: u64) {
        self.told.values_mut().for_each(|told| told.retain(|other, _| *other != peer));
    }

    /// Compares the digests at `index`. `voters` are those whose report is expected; `is_quorum` says whether some nodes are a majority.
    /// An index that is not above the checked one says nothing about the present state.
    pub(super) fn judge(
        &self,
        own_id: u64,
        index: u64,
        voters: &[u64],
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> Finding {
        let Some(own) = self.own.get(&index).filter(|_| index > self.checked) else {
            return Finding::Open;
        };
        let digest_of =
            |id: &u64| if *id == own_id { Some(own) } else { self.told.get(&index)?.get(id) };
        let has_majority = |digest: &&u128| {
            let holders = voters.iter().filter(|id| digest_of(id) == Some(*digest));
            is_quorum(&holders.copied().collect::<Vec<_>>())
        };
        if let Some(winner) = voters.iter().filter_map(digest_of).find(has_majority) {
            return if winner == own { Finding::Agreed } else { Finding::Diverged(*winner) };
        }
        let differs = |id: &u64| digest_of(id).is_some_and(|digest| digest != own);
        let opponents: Vec<u64> = voters.iter().copied().filter(differs).collect();
        if voters.iter().all(|id| digest_of(id).is_some()) {
            Finding::NoMajority(opponents)
        } else if opponents.is_empty() {
            Finding::Open
        } else {
            Finding::Disputed(opponents)
        }
    }
}

impl Node {
    /// The highest index at which this node and most voters had the same state.
    pub fn checked_index(&self) -> u64 {
        self.checkpoints.checked()
    }

    /// Whether this node's state may be served.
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

    /// At each tick. A leader ends a rest with an entry at which all compare what came before it: a cluster with few writes would compare
    /// nothing for long. What most voters have not confirmed is told again, for no later checkpoint may come to make up for it.
    pub(super) fn compare_at_rest(&mut self, now: Duration) {
        self.tick_repair();
        if self.is_alone() && self.checkpoints.dispute().is_none() {
            return;
        }
        let newest = self.checkpoints.newest();
        let is_compared =
            self.repair.is_diverged() || newest.is_some_and(|own| own.index >= self.applied);
        let rests =
            self.applied == self.last_index() && self.clock.rest_ms(now) >= CHECKPOINT_EVERY_MS;
        self.tick_wanted |= self.admitted.is_some() && rests && !is_compared;

        let is_urgent = self.checkpoints.dispute().is_some() || self.repair.has_diverged_peers();
        let timeouts = if is_urgent { 1 } else { TOLD_AGAIN_AFTER };
        let is_due = self.ticks.is_multiple_of(timeouts * self.config.election_ticks as u64);
        if is_due && !self.repair.is_diverged() {
            self.query_peers();
        }
    }

    /// A node that is alone has nothing to compare, but a dispute from before must still get its verdict.
    fn has_states_to_compare(&self) -> bool {
        !self.repair.is_diverged() && (!self.is_alone() || self.checkpoints.dispute().is_some())
    }

    /// Asks for the peers' digests if the newest checkpoint has no verdict. A new leader or other voters may decide it without them.
    pub(super) fn query_peers(&mut self) {
        let checked = self.checkpoints.checked();
        if let Some(own) = self.checkpoints.newest().filter(|own| own.index > checked) {
            self.tell_peers(own, ReportKind::Query);
            self.judge(own.index);
        }
    }

    /// The own state has come to an index at which all compare theirs.
    pub(super) fn reach_checkpoint(&mut self, own: Checkpoint) {
        if self.repair.has_wrong_state() {
            return;
        }
        self.checkpoints.reach(own);
        if !self.repair.is_diverged() {
            self.tell_peers(own, ReportKind::Digest);
            self.judge(own.index);
        }
    }

    pub(super) fn tell_peers(&mut self, checkpoint: Checkpoint, kind: ReportKind) {
        let own_id = self.config.node_id;
        let peers = self.raw.raft.prs().iter().map(|(id, _)| *id).filter(|id| *id != own_id);
        let mut peers: Vec<u64> = peers.collect();
        peers.sort_unstable(); // raft keeps them in no order
        peers.into_iter().for_each(|to| self.tell(to, checkpoint, kind));
    }

    fn tell(&mut self, to: u64, checkpoint: Checkpoint, kind: ReportKind) {
        self.outputs.push_back(Output::Tell { to, report: StateReport { checkpoint, kind } });
    }

    /// Handles a peer's report about its state.
    pub(super) fn hear_report(&mut self, from: u64, StateReport { checkpoint, kind }: StateReport) {
        if let ReportKind::Diverged { snapshot_from } = kind {
            self.hear_divergence(from, checkpoint);
            return self.offer_snapshot(from, checkpoint.index, snapshot_from);
        }
        self.repair.forget_peer(from);
        let differing = self.checkpoints.hear(from, checkpoint);
        if self.repair.is_diverged() {
            return;
        }
        let is_query = kind == ReportKind::Query;
        let answer = if is_query { self.checkpoints.own_at(checkpoint.index) } else { differing };
        answer.into_iter().for_each(|own| self.tell(from, own, ReportKind::Digest));
        let term = self.term();
        if is_query
            && self.role() == Role::Leader
            && let Some(winner) = self.checkpoints.own_at(self.checkpoints.checked())
        {
            self.tell(from, winner, ReportKind::Decision { term });
        }
        // Only the current leader decides: two leaders that accepted each other's decision would leave no state to copy.
        if kind == (ReportKind::Decision { term }) && from == self.raw.raft.leader_id {
            self.follow_decision(checkpoint);
        }
        self.judge(checkpoint.index);
    }

    /// A peer has lost to `winner`. That is also a verdict for this node if it has the winning digest.
    fn hear_divergence(&mut self, peer: u64, winner: Checkpoint) {
        self.repair.note_diverged_peer(peer, self.ticks);
        self.checkpoints.withdraw(peer);
        if self.checkpoints.own_at(winner.index) == Some(winner) {
            self.checkpoints.confirm(winner.index);
        }
        self.checkpoints.newest().into_iter().for_each(|own| self.judge(own.index));
    }

    fn follow_decision(&mut self, winner: Checkpoint) {
        match self.checkpoints.own_at(winner.index) {
            Some(own) if own == winner => self.checkpoints.confirm(winner.index),
            Some(_) if winner.index >= self.checkpoints.checked() => self.diverge(winner),
            _ => {}
        }
    }

    /// The voters that are not known to have diverged, this node included, in the order of their ids.
    pub(super) fn undiverged_voters(&self) -> Vec<u64> {
        let (own_id, ids) = (self.config.node_id, self.raw.raft.prs().conf().voters().ids());
        let counts = |id: &u64| {
            if *id == own_id { !self.repair.is_diverged() } else { !self.repair.has_diverged(*id) }
        };
        let mut voters: Vec<u64> = ids.iter().filter(counts).collect();
        voters.sort_unstable(); // raft keeps them in no order
        voters
    }

    fn judge(&mut self, index: u64) {
        if self.ended || !self.has_states_to_compare() {
            return;
        }
        let own_id = self.config.node_id;
        let is_quorum = |nodes: &[u64]| self.is_quorum(nodes);
        match self.checkpoints.judge(own_id, index, &self.undiverged_voters(), is_quorum) {
            Finding::Open => {}
            Finding::Agreed => {
                coverage::reached(Mark::StatesCompared);
                self.checkpoints.confirm(index);
            }
            Finding::Diverged(digest) => self.diverge(Checkpoint { index, digest }),
            Finding::NoMajority(opponents) if self.role() == Role::Leader => {
                self.decide(index, &opponents);
            }
            Finding::NoMajority(opponents) | Finding::Disputed(opponents) => {
                if !opponents.is_empty() {
                    self.checkpoints.add_dispute(index, &opponents, self.ticks);
                }
            }
        }
    }

    /// Makes this leader's digest win at an index where no digest has a majority.
    fn decide(&mut self, index: u64, opponents: &[u64]) {
        if !opponents.is_empty() {
            coverage::reached(Mark::LeaderStateChosen);
            tracing::error!(
                "the states of the voters differ at entry {index} and none has a majority: the state of this leader wins, and nodes \
                 {opponents:?} replace theirs. A script whose result depends on the node, or a bug, can cause this"
            );
        }
        self.checkpoints.confirm(index);
        let kind = ReportKind::Decision { term: self.term() };
        self.checkpoints.own_at(index).into_iter().for_each(|own| self.tell_peers(own, kind));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, digest: u128) -> Checkpoint {
        Checkpoint { index, digest }
    }

    const VOTERS: [u64; 3] = [1, 2, 3];

    /// Two of the voters 1 to 3; node 4 learns.
    fn is_most(nodes: &[u64]) -> bool {
        nodes.iter().filter(|id| **id <= 3).count() >= 2
    }

    /// Node 1 with its state at an index, told these of it; what it finds after each.
    fn findings(own: u128, told: &[(u64, u128)]) -> Vec<Finding> {
        let mut checkpoints = Checkpoints::default();
        checkpoints.reach(at(64, own));
        let findings = told.iter().map(|(peer, digest)| {
            checkpoints.hear(*peer, at(64, *digest));
            checkpoints.judge(1, 64, &VOTERS, is_most)
        });
        findings.collect()
    }

    #[test]
    fn most_decide() {
        use Finding::{Agreed, Disputed, Diverged, NoMajority, Open};
        assert_eq!(findings(7, &[(2, 7)]), [Agreed]);
        assert_eq!(findings(7, &[(2, 8), (3, 8)]), [Disputed(vec![2]), Diverged(8)]);
        assert_eq!(findings(7, &[(2, 8), (3, 7)]), [Disputed(vec![2]), Agreed]);
        assert_eq!(findings(7, &[(2, 8), (3, 9)]), [Disputed(vec![2]), NoMajority(vec![2, 3])]);
        assert_eq!(findings(7, &[(4, 7)]), [Open], "who learns is no voter");
        assert_eq!(findings(7, &[(4, 8), (2, 8)]), [Open, Disputed(vec![2])]);
    }

    /// A dispute ends with a verdict or when all opponents have withdrawn, not when a link breaks.
    #[test]
    fn a_dispute_outlasts_a_broken_link() {
        let mut checkpoints = Checkpoints::default();
        checkpoints.add_dispute(64, &[2, 3], 0);
        checkpoints.forget(2);
        checkpoints.confirm(63);
        checkpoints.withdraw(3);
        assert!(checkpoints.dispute().is_some());
        checkpoints.withdraw(2);
        assert!(checkpoints.dispute().is_none());
        checkpoints.add_dispute(64, &[2], 0);
        checkpoints.confirm(128);
        assert!(checkpoints.dispute().is_none());
    }

    /// What was said of an index counts when this node comes to it, however late.
    #[test]
    fn who_is_behind_is_judged_later() {
        let mut checkpoints = Checkpoints::default();
        assert_eq!(checkpoints.hear(2, at(64, 8)), None);
        assert_eq!(checkpoints.hear(3, at(64, 8)), None);
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Open);
        checkpoints.reach(at(64, 7));
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Diverged(8));
    }

    /// Who differs hears of it, once: answers are not answered for ever.
    #[test]
    fn who_differs_is_told_once() {
        let (mut one, mut other) = (Checkpoints::default(), Checkpoints::default());
        one.reach(at(64, 7));
        other.reach(at(64, 8));
        let mut said = Some(at(64, 7));
        let mut messages = 0;
        while let Some(checkpoint) = said {
            messages += 1;
            let to_other = messages % 2 == 1;
            said = if to_other { other.hear(1, checkpoint) } else { one.hear(2, checkpoint) };
        }
        assert_eq!(messages, 3, "each has told the other, and one twice");
        assert_eq!(one.hear(3, at(64, 7)), None);
    }

    /// A peer whose memory had failed starts again, and comes to the state of the others.
    #[test]
    fn what_a_peer_said_before_its_start_is_forgotten() {
        let mut checkpoints = Checkpoints::default();
        for peer in [2, 3] {
            checkpoints.hear(peer, at(64, 8));
        }
        checkpoints.forget(3);
        checkpoints.reach(at(64, 7));
        assert_eq!(checkpoints.judge(1, 64, &VOTERS, is_most), Finding::Disputed(vec![2]));
    }

    /// However much is said, only so much is remembered.
    #[test]
    fn memory_is_bounded() {
        let mut checkpoints = Checkpoints::default();
        for index in 0..5000 {
            checkpoints.reach(at(index, 1));
            checkpoints.hear(2, at(index, 2));
        }
        assert_eq!((checkpoints.own.len(), checkpoints.told.len()), (KEPT, KEPT));
    }
}
