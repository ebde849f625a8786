//! Membership changes, one at a time (Raft thesis, chapter 4).
//!
//! A new node starts as a learner. The leader promotes it once it completes a catch-up round within
//! an election timeout (section 4.2.1). A change that affects several members, such as replacing a
//! node, uses joint consensus. A change takes effect when its entry is committed, at the same index
//! on every node. Raft may fail to leave joint consensus automatically after a leader change, so
//! the current leader proposes the exit explicitly.
//!
//! The removal of a voter uses joint consensus too, because that tells the node in advance. It stops
//! handing out jobs, and can still write while its workers record those that they have.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use raft::eraftpb::{self, ConfChangeTransition, ConfChangeType};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::consensus::Consensus;
use super::dedup::GatewaySessions;
use super::error::NodeError;
use super::io::Output;
use super::peers::Peers;
use super::progress::ProgressTracker;
use super::proposals::Proposals;
use super::raft_log::is_change;
use super::{canaries, level};
use crate::membership::{
    self, ChangeError, LearnerGoal, MemberChange, MemberEntry, MemberList, Membership,
};
use crate::wire::{ConfChange, ConfChangeSingle};

type SingleChange = (ConfChangeType, u64);

/// A requested change that has not started yet.
struct PendingChange {
    ticket: u64,
    change: MemberChange,
    /// The tick at which the change was requested.
    since: u64,
}

/// The state of pending and running membership changes.
#[derive(Default)]
pub(super) struct ChangeTracker {
    /// Changes requested by operators, oldest first.
    pending: VecDeque<PendingChange>,
    /// If a committed entry removes this node while it is the leader, holds that entry and all
    /// later committed entries. The entries after a node's removal stay here.
    deferred_entries: Vec<eraftpb::Entry>,
    /// For each responsive learner: the commit index that it must reach, and the tick at which the
    /// round started.
    catch_up_rounds: BTreeMap<u64, (u64, u64)>,
    /// For how long this leader has kept joint consensus for a voter that is leaving.
    notice: Duration,
}

/// The result of an attempt to start a change.
#[derive(PartialEq, Eq)]
enum Start {
    /// The change was proposed, or is already in effect.
    Done,
    AwaitsResponses,
    AwaitsTransfer,
}

/// The maximum number of pending changes, and the number of election timeouts that each may wait.
const PENDING_CHANGES_MAX: usize = 16;
const PENDING_CHANGE_TIMEOUTS: u64 = 10;
/// The longest time for which a leaving voter stays a member. Later changes wait meanwhile.
const NOTICE_MAX: Duration = Duration::from_secs(4);

impl ChangeTracker {
    /// Clears the leader's state. Returns the entries that were deferred.
    pub(super) fn step_down(&mut self) -> Vec<eraftpb::Entry> {
        self.catch_up_rounds.clear();
        self.notice = Duration::ZERO;
        std::mem::take(&mut self.deferred_entries)
    }

    pub(super) const fn has_deferred_entries(&self) -> bool {
        !self.deferred_entries.is_empty()
    }

    /// Returns a committed entry if it may be applied now, and keeps it otherwise.
    pub(super) fn defer(
        &mut self,
        raft: &Consensus,
        entry: eraftpb::Entry,
    ) -> Option<eraftpb::Entry> {
        // The members may cancel later requests without asking a node that they have removed.
        let is_removed = raft.membership().member_list.is_removed(raft.id());
        if is_removed || self.has_deferred_entries() || removes_leader(raft, &entry) {
            self.deferred_entries.push(entry);
            return None;
        }
        Some(entry)
    }

    /// Queues an operator's change, to be started at a later tick.
    pub(super) fn request(&mut self, raft: &mut Consensus, ticket: u64, change: MemberChange) {
        if self.pending.len() >= PENDING_CHANGES_MAX {
            return raft.emit(Output::ChangeRejected { ticket, error: ChangeError::QueueFull });
        }
        let since = raft.ticks();
        self.pending.push_back(PendingChange { ticket, change, since });
    }

    /// Rejects changes that have timed out, or all pending changes if this node is not the leader.
    fn reject_stale_changes(&mut self, raft: &mut Consensus) {
        let is_leader = raft.is_leader();
        let oldest = raft.ticks().saturating_sub(raft.election_ticks() * PENDING_CHANGE_TIMEOUTS);
        while self.pending.front().is_some_and(|request| !is_leader || request.since < oldest) {
            let Some(stale) = self.pending.pop_front() else { return };
            let error = if is_leader { ChangeError::TimedOut } else { ChangeError::NotLeader };
            raft.emit(Output::ChangeRejected { ticket: stale.ticket, error });
        }
    }

    /// Leaves joint consensus, starts pending changes and promotes learners that have caught up.
    /// Runs at each tick. Returns true if this leader must first transfer its leadership.
    pub(super) fn tick(
        &mut self,
        raft: &mut Consensus,
        proposals: &mut Proposals,
        peers: &Peers,
        progress: &ProgressTracker,
    ) -> bool {
        self.reject_stale_changes(raft);
        if !raft.is_leader() || is_change_in_progress(raft, proposals) {
            return false;
        }
        if raft.membership().is_joint() {
            self.notice += raft.config().tick;
            let is_awaited = self.notice <= (raft.config().session_time / 20).min(NOTICE_MAX)
                && raft.membership().leaving().any(|id| peers.has_responded_recently(raft, id));
            if !is_awaited && propose_change(raft, &[], &[]).is_ok() {
                self.notice = Duration::ZERO;
                coverage::reached(Mark::JointConsensusEnded);
            }
            return false;
        }
        let mut removes_leader = false;
        if let Some(request) = self.pending.pop_front() {
            match start_change(raft, proposals, peers, &request) {
                Ok(Start::Done) => {}
                Ok(start) => {
                    // The request must be sent again to the new leader.
                    removes_leader = start == Start::AwaitsTransfer;
                    self.pending.push_front(request);
                }
                Err(error) => raft.emit(Output::ChangeRejected { ticket: request.ticket, error }),
            }
        }
        if is_change_in_progress(raft, proposals) {
            return false;
        }
        let caught_up = self.caught_up_learners(raft, peers);
        let (changes, replaces_leader) = due_changes(raft, progress, &caught_up);
        if !changes.is_empty() && propose_change(raft, &changes, &[]).is_ok() {
            coverage::reached(Mark::LearnerPromoted);
        }
        // The next leader removes this node.
        removes_leader || replaces_leader && changes.is_empty()
    }

    /// Returns the learners that completed their catch-up round in time. A learner that completed
    /// it too late starts a new round at the current commit index.
    fn caught_up_learners(&mut self, raft: &Consensus, peers: &Peers) -> BTreeSet<u64> {
        let (committed, now) = (raft.commit_index(), raft.ticks());
        let learners = &raft.membership().learners;
        self.catch_up_rounds.retain(|id, _| learners.contains(id));
        let mut caught_up = BTreeSet::new();
        for id in learners.iter().filter(|id| peers.last_response(**id).is_some()) {
            let (target, since) = self.catch_up_rounds.entry(*id).or_insert((committed, now));
            let matched = raft.tracker().get(*id).map_or(0, |progress| progress.matched);
            if matched >= *target && now <= *since + raft.election_ticks() {
                caught_up.insert(*id);
            } else if matched >= *target {
                (*target, *since) = (committed, now);
            }
        }
        caught_up
    }
}

/// Starts a change, unless it must wait.
fn start_change(
    raft: &mut Consensus,
    proposals: &mut Proposals,
    peers: &Peers,
    request: &PendingChange,
) -> Result<Start, ChangeError> {
    let Membership { voters, learners, member_list, .. } = raft.membership();
    // A new node must support the latest level in the log, committed or not.
    let level = proposals.admitted().map_or(0, GatewaySessions::level);
    match &request.change {
        MemberChange::Add { id, info } => match member_list.storage_of(*id) {
            Some(storage) if storage == info.storage_id => Ok(Start::Done),
            Some(_) => Err(ChangeError::IdInUse(*id)),
            None if member_list.is_removed(*id) => Err(ChangeError::IdRetired(*id)),
            None if peers.level_of(*id) < level => Err(ChangeError::OlderRelease(*id)),
            None if !member_list.has_capacity() => Err(ChangeError::TooManyIds),
            None => {
                let add_learner = (ConfChangeType::AddLearnerNode, *id);
                propose_change(raft, &[add_learner], &[(*id, info.clone())])?;
                Ok(Start::Done)
            }
        },
        MemberChange::Promote { id } if voters.contains(id) => Ok(Start::Done),
        MemberChange::Promote { id } => {
            match member_list.get(*id).filter(|_| learners.contains(id)) {
                None => Err(ChangeError::UnknownNode(*id)),
                Some(info) => {
                    let updated = MemberEntry { goal: LearnerGoal::Voter, ..info.clone() };
                    let add_learner = (ConfChangeType::AddLearnerNode, *id);
                    propose_change(raft, &[add_learner], &[(*id, updated)])?;
                    Ok(Start::Done)
                }
            }
        }
        MemberChange::Remove { id } if member_list.is_removed(*id) => Ok(Start::Done),
        MemberChange::Remove { id } => remove_member(raft, peers, *id, request.since),
        MemberChange::FinalizeUpgrade => level::raise(raft, proposals, peers).map(|()| Start::Done),
    }
}

/// Removes a member if a majority of the remaining voters have responded since the request. A
/// leader that is to be removed transfers its leadership first.
fn remove_member(
    raft: &mut Consensus,
    peers: &Peers,
    id: u64,
    since: u64,
) -> Result<Start, ChangeError> {
    if !raft.membership().ids().contains(&id) {
        return Err(ChangeError::UnknownNode(id));
    }
    let (own_id, probe_tick) = (raft.id(), since + raft.config().heartbeat_ticks as u64);
    let remaining: Vec<u64> =
        raft.membership().voters.iter().copied().filter(|other| *other != id).collect();
    // A rejoining node responds and appends entries, but does not vote, so it could not help
    // elect another leader.
    let is_responsive = |other: &&u64| {
        **other == own_id
            || peers.last_response(**other) > Some(probe_tick) && !peers.is_rejoining(raft, **other)
    };
    if remaining.is_empty() {
        return Err(ChangeError::LastVoter(id));
    }
    if remaining.iter().filter(is_responsive).count() * 2 <= remaining.len() {
        if raft.ticks() <= probe_tick + raft.election_ticks() {
            return Ok(Start::AwaitsResponses);
        }
        return Err(ChangeError::NoQuorumLeft(id));
    }
    if id == own_id {
        return Ok(Start::AwaitsTransfer);
    }
    propose_change(raft, &[(ConfChangeType::RemoveNode, id)], &[])?;
    Ok(Start::Done)
}

/// Returns the promotions and removals that are due, and a flag that is set if this leader is
/// being replaced. A leader cannot replace itself, so it must transfer leadership first. If it
/// is the sole voter, it promotes its replacement in order to have a transfer target.
fn due_changes(
    raft: &Consensus,
    progress: &ProgressTracker,
    caught_up: &BTreeSet<u64>,
) -> (Vec<SingleChange>, bool) {
    let Membership { voters, learners, member_list, .. } = raft.membership();
    let own_id = raft.id();
    let (mut changes, mut removed, mut replaces_leader) = (Vec::new(), Vec::new(), false);
    for (id, info) in member_list.iter() {
        let is_learner = learners.contains(&id);
        let waits = info.goal == LearnerGoal::Learner
            || !caught_up.contains(&id)
            || progress.is_peer_out_of_service(id);
        if is_learner && waits {
            continue;
        }
        let replaced = match info.goal {
            LearnerGoal::Replacement(other) => {
                Some(other).filter(|other| member_list.get(*other).is_some())
            }
            LearnerGoal::Voter | LearnerGoal::Learner => None,
        };
        if replaced == Some(own_id) && voters.len() > 1 {
            replaces_leader = true;
            continue;
        }
        if is_learner {
            changes.push((ConfChangeType::AddNode, id));
        }
        if let Some(other) = replaced.filter(|other| *other != own_id && !removed.contains(other)) {
            changes.push((ConfChangeType::RemoveNode, other));
            removed.push(other);
        }
    }
    (changes, replaces_leader)
}

/// Returns whether an unapplied change or a leadership transfer is in progress.
pub(super) fn is_change_in_progress(raft: &Consensus, proposals: &Proposals) -> bool {
    raft.raw().raft.has_pending_conf()
        || raft.is_transferring_leadership()
        || proposals.admitted().is_none()
}

/// Proposes a change. No other change may be in progress.
pub(super) fn propose_change(
    raft: &mut Consensus,
    changes: &[SingleChange],
    updates: &[(u64, MemberEntry)],
) -> Result<(), ChangeError> {
    // When several members change at once, the old and new majorities might not overlap, so
    // joint consensus is required.
    let transition = match changes {
        [(ConfChangeType::RemoveNode, id)] if raft.membership().voters.contains(id) => {
            ConfChangeTransition::Explicit
        }
        [] | [_] => ConfChangeTransition::Auto,
        _ => ConfChangeTransition::Explicit,
    };
    let context = membership::encode_updates(updates);
    let single =
        |(kind, id): &SingleChange| ConfChangeSingle { change_type: *kind as i32, node_id: *id };
    let change = ConfChange {
        transition: transition as i32,
        changes: changes.iter().map(single).collect(),
        context: context.into(),
    };
    let change = change.to_raft().expect("the change was built from raft's own types");
    raft.raw_mut().propose_conf_change(Vec::new(), change).map_err(ChangeError::Dropped)
}

/// Returns whether an entry removes this node while it is the leader. Raft does not handle that
/// case, and the other nodes must first learn that the change is committed. The entry and all
/// later ones are therefore deferred until this node steps down.
fn removes_leader(raft: &Consensus, entry: &eraftpb::Entry) -> bool {
    if !raft.is_leader() || !is_change(entry) || is_injected(Canary::RemovedLeaderStays) {
        return false;
    }
    let (own_id, membership) = (raft.id(), raft.membership());
    if membership.is_joint() {
        return !membership.voters.contains(&own_id); // This entry leaves joint consensus.
    }
    let removes = |single: &ConfChangeSingle| {
        single.node_id == own_id && single.change_type == ConfChangeType::RemoveNode as i32
    };
    let change = ConfChange::from_bytes(entry.data.clone());
    change.is_some_and(|change| !change.enters_joint() && change.changes.iter().any(removes))
}

/// Applies a committed membership change.
pub(super) fn apply_change(raft: &mut Consensus, entry: &eraftpb::Entry) -> Result<(), NodeError> {
    let undecodable = || NodeError::ChangeUnknown(entry.index);
    let change = ConfChange::from_bytes(entry.data.clone()).ok_or_else(undecodable)?;
    let updates = membership::decode_updates(&change.context).ok_or_else(undecodable)?;
    let change = change.to_raft().ok_or_else(undecodable)?;
    let conf = raft
        .raw_mut()
        .apply_conf_change(&change)
        .and_then(|conf| canaries::skip_joint(raft.raw_mut(), conf));
    let conf = conf.map_err(|source| NodeError::ChangeRejected { index: entry.index, source })?;
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    let mut membership = Membership {
        voters: sorted(&conf.voters),
        learners: sorted(&conf.learners),
        outgoing: sorted(&conf.voters_outgoing),
        learners_next: sorted(&conf.learners_next),
        member_list: MemberList::default(),
    };
    let ids = membership.ids();
    membership.member_list = raft.membership().member_list.with_change(entry.index, updates, &ids);
    tracing::info!(
        "entry {} changed the membership: voters {:?}, learners {:?}",
        entry.index,
        membership.voters,
        membership.learners
    );
    coverage::reached(Mark::MembershipChanged);
    raft.store_mut().set_membership(entry.index, membership);
    Ok(())
}
