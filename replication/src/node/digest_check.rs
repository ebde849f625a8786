//! Compares this node's state with its peers' (`checkpoints`).

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};

use super::Node;
use super::checkpoints::Finding;
use super::io::Output;
use crate::types::{CHECKPOINT_EVERY_MS, Checkpoint, ReportKind, Role, StateHealth, StateReport};

/// Election timeouts after which a checkpoint is told again.
const TOLD_AGAIN_AFTER: u64 = 16;
/// Election timeouts for which a node still serves during a dispute. The digest of a diverged peer often arrives just before the one that
/// completes the majority, and that must not interrupt the healthy nodes.
const DISPUTE_GRACE_TIMEOUTS: u64 = 2;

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
