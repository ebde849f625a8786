//! Recovers from a request that kills the nodes that apply it. docs/decisions/crash-loops.md has
//! the safety argument.
//!
//! A node that has died twice in a request starts *on hold*. It takes part in Raft as usual, but its
//! state machine skips that request and all later ones. Such a state must not leave the process, so
//! the node does not register, take snapshots or report digests. A hold ends in one of three ways:
//!
//! * All members are on hold, and none has shown a client the request's result. The leader logs a
//!   cancellation, which makes the state without the skipped requests the correct one.
//! * Another voter has got past the request. Its snapshot replaces the state (`repair.rs`).
//! * Neither happens in time. The node stops, and its next process tries the request again.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};
use steadfast_base::entry::cancel::{RequestPosition, cancelled_from, encode_cancel};

use super::consensus::Consensus;
use super::dedup::GatewaySessions;
use super::error::NodeError;
use super::io::Output;
use super::proposals::Proposals;
use super::repair::Repair;
use crate::membership::Membership;
use crate::types::{Checkpoint, Hold, HoldReport};

/// The interval between a node's reports, in ticks.
const REPORT_TICKS: u64 = 4;
/// A member whose last report is this many ticks old no longer counts as on hold.
const REPORT_EXPIRY_TICKS: u64 = 10 * REPORT_TICKS;
/// The timeouts of successive holds. The request may be harmless, so the first is short. The last
/// lets another member restart twice, even if Kubernetes delays each restart by five minutes.
const WAIT_SECONDS: [u64; 4] = [10, 60, 300, 900];

/// Why the requests cannot be cancelled.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("node {0} is down or is not on hold")]
    NotOnHold(u64),
    #[error("node {0} cannot tell whether a client has seen the result")]
    MaybeSeen(u64),
    #[error("node {0} has already applied it while serving clients")]
    Seen(u64),
    #[error("the membership has changed since it was logged")]
    MembershipChanged,
    #[error("a cancellation already follows it in the log")]
    AlreadyCancelled,
}

/// The holds of this node and of its peers.
#[derive(Default)]
pub(super) struct Holds {
    own: Option<Hold>,
    /// The latest report of each member on hold, including this node, with the tick of its arrival.
    reports: BTreeMap<u64, (HoldReport, u64)>,
    /// The checkpoint of a voter that has got past this node's hold.
    peer_checkpoint: Option<Checkpoint>,
    /// The time for which this node has waited without a leader that could repair it.
    waited: Duration,
    wait_max: Duration,
    /// The index of the last committed cancellation, or 0.
    cancelled_at: u64,
}

impl Holds {
    pub(super) fn new(own: Option<Hold>, earlier_holds: u64, cancelled_at: u64) -> Self {
        let seconds = WAIT_SECONDS[earlier_holds.min(WAIT_SECONDS.len() as u64 - 1) as usize];
        Self { own, wait_max: Duration::from_secs(seconds), cancelled_at, ..Self::default() }
    }

    /// Returns whether this node may register, which lets it serve clients.
    pub(super) fn allows_registration(&self) -> bool {
        self.own.is_none() || is_injected(Canary::NodeOnHoldRegisters)
    }

    /// Returns whether a snapshot may be taken at the index `applied`. None is taken among cancelled
    /// requests, so a snapshot that is found there is known to include them.
    pub(super) const fn allows_snapshot(&self, applied: u64) -> bool {
        self.own.is_none() && applied >= self.cancelled_at
    }

    /// Returns the index of the last committed cancellation, or 0.
    pub(super) const fn cancelled_at(&self) -> u64 {
        self.cancelled_at
    }

    /// Records a committed entry.
    pub(super) fn observe_entry(&mut self, index: u64, payload: &[u8]) {
        if cancelled_from(payload).is_some() {
            self.cancelled_at = self.cancelled_at.max(index);
        }
    }

    /// Records the checkpoint of another voter. A node has no checkpoints after its hold.
    pub(super) fn observe_checkpoint(&mut self, checkpoint: Checkpoint) {
        if self.own.is_some_and(|own| own.from.index <= checkpoint.index) {
            self.peer_checkpoint.get_or_insert(checkpoint);
        }
    }

    /// Ends this node's hold.
    pub(super) const fn end(&mut self) {
        (self.own, self.peer_checkpoint) = (None, None);
    }

    /// Returns the request from which a log with these members and sessions may be cancelled.
    fn decide(
        &self,
        membership: &Membership,
        sessions: &GatewaySessions,
    ) -> Result<RequestPosition, Obstacle> {
        let mut holds = Vec::new();
        for id in self.required_members(membership) {
            let (report, _) = self.reports.get(&id).ok_or(Obstacle::NotOnHold(id))?;
            // A process that has registered since the report may be serving clients.
            let is_outdated =
                sessions.incarnation_of(id).is_some_and(|it| it >= report.incarnation);
            if is_outdated && !is_injected(Canary::OldHoldReportCounts) {
                return Err(Obstacle::NotOnHold(id));
            }
            holds.push((id, report.hold));
        }
        // Some voter must continue from its own state, because only a voter can repair the others.
        let of_voters = holds.iter().filter(|(id, _)| membership.voters.contains(id));
        let from = of_voters.map(|(_, hold)| hold.from).max();
        let from =
            from.filter(|from| from.index > self.cancelled_at).ok_or(Obstacle::AlreadyCancelled)?;
        if from.index <= membership.member_list.version() {
            return Err(Obstacle::MembershipChanged);
        }
        for (id, hold) in holds {
            if from < hold.unseen_from.ok_or(Obstacle::MaybeSeen(id))? {
                return Err(Obstacle::Seen(id));
            }
        }
        Ok(from)
    }

    /// Returns the members that must be on hold. Learners count, because they serve clients too.
    fn required_members(&self, membership: &Membership) -> Vec<u64> {
        let all = membership.ids();
        if is_injected(Canary::MajorityCancels) && self.reports.len() * 2 > all.len() {
            self.reports.keys().copied().collect()
        } else if is_injected(Canary::CancellationIgnoresLearners) {
            membership.voters.clone()
        } else {
            all
        }
    }

    /// Describes this node's hold for an operator, or returns `None` if it is not on hold.
    pub(super) fn status(
        &self,
        raft: &Consensus,
        proposals: &Proposals,
        repair: &Repair,
    ) -> Option<String> {
        let from = self.own?.from;
        let detail = match self.obstacle(raft, proposals) {
            _ if repair.is_diverged() => "It waits for another node's snapshot".to_owned(),
            None | Some(Obstacle::AlreadyCancelled) => {
                "It waits for the request to be cancelled".to_owned()
            }
            Some(obstacle @ Obstacle::NotOnHold(_)) => format!(
                "The request cannot be cancelled yet, because {obstacle}. Make sure that all members are running"
            ),
            Some(obstacle) => format!(
                "The request cannot be cancelled, because {obstacle}. Restart the nodes with more memory \
                 (docs/disaster-recovery.md)"
            ),
        };
        Some(format!("this node is on hold, because it cannot apply request {from}. {detail}"))
    }

    fn obstacle(&self, raft: &Consensus, proposals: &Proposals) -> Option<Obstacle> {
        let sessions = proposals.committed().filter(|_| !self.reports.is_empty())?;
        self.decide(raft.membership(), sessions).err()
    }

    pub(super) fn record_report(&mut self, raft: &Consensus, peer: u64, report: HoldReport) {
        self.reports.insert(peer, (report, raft.ticks()));
    }

    /// Takes the next step of this node's hold. Runs at each tick.
    pub(super) fn tick(
        &mut self,
        raft: &mut Consensus,
        proposals: &mut Proposals,
        repair: &mut Repair,
    ) {
        let now = raft.ticks();
        if !is_injected(Canary::OldHoldReportCounts) {
            self.reports.retain(|_, (_, tick)| now < *tick + REPORT_EXPIRY_TICKS);
        }
        // The sessions are unknown until the replay at startup has ended.
        let Some(hold) = self.own.filter(|_| proposals.committed().is_some()) else { return };
        let report = HoldReport { incarnation: raft.incarnation(), hold };
        self.reports.insert(raft.id(), (report, now));
        if now.is_multiple_of(REPORT_TICKS) {
            raft.emit(Output::SendHoldReport(report));
        }
        self.propose_cancellation(raft, proposals);

        // A cancellation before the checkpoint would have ended the hold by now.
        let passed = self.peer_checkpoint.take_if(|it| it.index <= raft.applied_index());
        passed.into_iter().for_each(|checkpoint| repair.begin(checkpoint));

        let leader = raft.leader_id();
        let expects_repair = leader != 0 && !self.reports.contains_key(&leader);
        let is_waiting = !expects_repair && raft.applied_index() == raft.delivered();
        if is_waiting {
            self.waited += raft.config().tick;
        }
        if self.waited > self.wait_max {
            raft.fatal(NodeError::HoldTimedOut(hold.from));
        }
    }

    /// On the leader, logs a cancellation if that is safe.
    fn propose_cancellation(&self, raft: &Consensus, proposals: &mut Proposals) {
        // Otherwise the log could contain a cancellation or a membership change that the decision
        // does not see.
        let is_settled = raft.delivered() == raft.last_index() && !proposals.has_pending_ops();
        let Some(sessions) = proposals.admitted().filter(|_| is_settled) else { return };
        if let Ok(from) = self.decide(raft.membership(), sessions)
            && from.index <= raft.delivered()
        {
            coverage::reached(Mark::CancellationProposed);
            proposals.admit(raft, raft.id(), encode_cancel(from).into());
        }
    }
}
