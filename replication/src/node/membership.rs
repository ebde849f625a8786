//! Membership changes, one at a time (Raft thesis, chapter 4).
//!
//! A new node starts as a learner. The leader promotes it once it completes a catch-up round within
//! an election timeout (section 4.2.1). A change that affects several members, such as replacing a
//! node, uses joint consensus. A change takes effect when its entry is committed, at the same index
//! on every node. Raft may fail to leave joint consensus automatically after a leader change, so
//! the current leader proposes the exit explicitly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::StateRole;
use raft::eraftpb::{self, ConfChangeTransition, ConfChangeType};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::io::Output;
use super::ready::is_change;
use super::{Node, NodeError};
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
    /// The tick at which each peer last responded to this leader in its current term.
    pub(super) last_response: BTreeMap<u64, u64>,
    /// The last leader that this node followed, as `(id, tick of its last message)`. There is no
    /// tick once this node suspects that the leader has failed.
    pub(super) last_leader: (u64, Option<u64>),
    /// If a committed entry removes this node while it is the leader, holds that entry and all
    /// later committed entries. The entries after a node's removal stay here.
    pub(super) deferred_entries: Vec<eraftpb::Entry>,
    /// For each responsive learner: the commit index that it must reach, and the tick at which the
    /// round started.
    catch_up_rounds: BTreeMap<u64, (u64, u64)>,
    /// For each member that has answered this leader with an empty disk: the disk's storage id and
    /// the tick of the last answer.
    pub(super) empty_disks: BTreeMap<u64, (u128, u64)>,
    /// The target of the last leadership transfer that this node attempted in order to step down.
    transfer_target: u64,
    next_transfer_at: u64,
}

impl ChangeTracker {
    pub(super) fn clear_leader_state(&mut self) {
        self.last_response.clear();
        self.catch_up_rounds.clear();
        self.empty_disks.clear();
    }
}

/// The maximum number of pending changes, and the number of election timeouts that each may wait.
const PENDING_CHANGES_MAX: usize = 16;
const PENDING_CHANGE_TIMEOUTS: u64 = 10;

impl Node {
    /// Returns whether these nodes are a majority of the voters. During joint consensus, they must
    /// also be a majority of the outgoing voters.
    pub(super) fn is_quorum(&self, ids: &[u64]) -> bool {
        self.raw.raft.prs().has_quorum(&ids.iter().copied().collect())
    }

    /// Returns the membership according to the committed log.
    pub fn membership(&self) -> &Membership {
        self.raw.store().membership()
    }

    /// Returns the latest membership that would survive a crash of this node. A peer is notified of
    /// its removal only once the removal is durable, because a node that reverts to an earlier
    /// membership may need the peer again.
    pub fn durable_membership(&self) -> &Membership {
        let durable_index = if is_injected(Canary::RemovalSentEarly) {
            u64::MAX
        } else {
            self.durable_change_index
        };
        self.raw.store().membership_at(durable_index)
    }

    pub(super) fn is_single_node(&self) -> bool {
        self.membership().is_sole_member(self.config.node_id) && !self.is_rejoining()
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        let membership = self.membership();
        membership.voters == [self.config.node_id] && !membership.is_joint()
    }

    /// Queues an operator's change, to be started at a later tick.
    pub(super) fn request_change(&mut self, ticket: u64, change: MemberChange) {
        if self.changes.pending.len() >= PENDING_CHANGES_MAX {
            return self.reject_change(ticket, ChangeError::QueueFull);
        }
        let since = self.ticks;
        self.changes.pending.push_back(PendingChange { ticket, change, since });
    }

    fn reject_change(&mut self, ticket: u64, error: ChangeError) {
        self.outputs.push_back(Output::ChangeRejected { ticket, error });
    }

    /// Rejects changes that have timed out, or all pending changes if this node is not the leader.
    fn reject_stale_changes(&mut self, is_leader: bool) {
        let oldest =
            self.ticks.saturating_sub(self.config.election_ticks as u64 * PENDING_CHANGE_TIMEOUTS);
        while self
            .changes
            .pending
            .front()
            .is_some_and(|request| !is_leader || request.since < oldest)
        {
            let Some(stale) = self.changes.pending.pop_front() else { return };
            let error = if is_leader { ChangeError::TimedOut } else { ChangeError::NotLeader };
            self.reject_change(stale.ticket, error);
        }
    }

    /// Starts the oldest pending change, unless it must wait.
    fn start_oldest_change(&mut self) {
        let Some(request) = self.changes.pending.pop_front() else { return };
        match self.start_change(&request) {
            Ok(true) => {}
            Ok(false) => self.changes.pending.push_front(request),
            Err(error) => self.reject_change(request.ticket, error),
        }
    }

    /// Starts a change. Returns true if it was proposed or is already in effect, and false if it
    /// must wait.
    fn start_change(&mut self, request: &PendingChange) -> Result<bool, ChangeError> {
        let Membership { voters, learners, member_list, .. } = self.membership();
        match &request.change {
            MemberChange::Add { id, info } => match member_list.storage_of(*id) {
                Some(storage) if storage == info.storage_id => Ok(true),
                Some(_) => Err(ChangeError::IdInUse(*id)),
                None if member_list.is_removed(*id) => Err(ChangeError::IdRetired(*id)),
                None if !self.supports_level(*id) => Err(ChangeError::OlderRelease(*id)),
                None if !member_list.has_capacity() => Err(ChangeError::TooManyIds),
                None => {
                    let add_learner = (ConfChangeType::AddLearnerNode, *id);
                    self.propose_change(&[add_learner], &[(*id, info.clone())])?;
                    Ok(true)
                }
            },
            MemberChange::Promote { id } if voters.contains(id) => Ok(true),
            MemberChange::Promote { id } => {
                match member_list.get(*id).filter(|_| learners.contains(id)) {
                    None => Err(ChangeError::UnknownNode(*id)),
                    Some(info) => {
                        let updated = MemberEntry { goal: LearnerGoal::Voter, ..info.clone() };
                        let add_learner = (ConfChangeType::AddLearnerNode, *id);
                        self.propose_change(&[add_learner], &[(*id, updated)])?;
                        Ok(true)
                    }
                }
            }
            MemberChange::Remove { id } if member_list.is_removed(*id) => Ok(true),
            MemberChange::Remove { id } => self.remove_member(*id, request.since),
        }
    }

    /// Removes a member if a majority of the remaining voters have responded since the request. A
    /// leader that is to be removed transfers its leadership first.
    fn remove_member(&mut self, id: u64, since: u64) -> Result<bool, ChangeError> {
        if !self.membership().ids().contains(&id) {
            return Err(ChangeError::UnknownNode(id));
        }
        let (own_id, probe_tick) =
            (self.config.node_id, since + self.config.heartbeat_ticks as u64);
        let remaining: Vec<u64> =
            self.membership().voters.iter().copied().filter(|other| *other != id).collect();
        // A rejoining node responds and appends entries, but does not vote, so it could not help
        // elect another leader.
        let is_responsive = |other: &&u64| {
            **other == own_id
                || self.changes.last_response.get(other).is_some_and(|at| *at > probe_tick)
                    && !self.is_peer_rejoining(**other)
        };
        if remaining.is_empty() {
            return Err(ChangeError::LastVoter(id));
        }
        if remaining.iter().filter(is_responsive).count() * 2 <= remaining.len() {
            if self.ticks <= probe_tick + self.config.election_ticks as u64 {
                return Ok(false);
            }
            return Err(ChangeError::NoQuorumLeft(id));
        }
        if id == own_id {
            self.transfer_to_successor(); // The request must be sent again to the new leader.
            return Ok(false);
        }
        self.propose_change(&[(ConfChangeType::RemoveNode, id)], &[])?;
        Ok(true)
    }

    /// Leaves joint consensus, starts pending changes and promotes learners that have caught up.
    /// Runs at each tick.
    pub(super) fn tick_membership(&mut self) {
        let is_leader = self.raw.raft.state == StateRole::Leader;
        self.reject_stale_changes(is_leader);
        if !is_leader || self.is_change_in_progress() {
            return;
        }
        if self.membership().is_joint() {
            if self.propose_change(&[], &[]).is_ok() {
                coverage::reached(Mark::JointConsensusEnded);
            }
            return;
        }
        self.start_oldest_change();
        if self.is_change_in_progress() {
            return;
        }
        let caught_up = self.caught_up_learners();
        let (changes, replaces_leader) = self.due_changes(&caught_up);
        if !changes.is_empty() {
            if self.propose_change(&changes, &[]).is_ok() {
                coverage::reached(Mark::LearnerPromoted);
            }
        } else if replaces_leader {
            self.transfer_to_successor(); // The next leader removes this node.
        }
    }

    /// Returns the learners that completed their catch-up round in time. A learner that completed
    /// it too late starts a new round at the current commit index.
    fn caught_up_learners(&mut self) -> BTreeSet<u64> {
        let (committed, now) = (self.commit_index(), self.ticks);
        let learners = &self.raw.store().membership().learners;
        let changes = &mut self.changes;
        changes.catch_up_rounds.retain(|id, _| learners.contains(id));
        let mut caught_up = BTreeSet::new();
        for id in learners.iter().filter(|id| changes.last_response.contains_key(id)) {
            let (target, since) = changes.catch_up_rounds.entry(*id).or_insert((committed, now));
            let matched = self.raw.raft.prs().get(*id).map_or(0, |progress| progress.matched);
            if matched >= *target && now <= *since + self.config.election_ticks as u64 {
                caught_up.insert(*id);
            } else if matched >= *target {
                (*target, *since) = (committed, now);
            }
        }
        caught_up
    }

    /// Returns the promotions and removals that are due, and a flag that is set if this leader is
    /// being replaced. A leader cannot replace itself, so it must transfer leadership first. If it
    /// is the sole voter, it promotes its replacement in order to have a transfer target.
    fn due_changes(&self, caught_up: &BTreeSet<u64>) -> (Vec<SingleChange>, bool) {
        let Membership { voters, learners, member_list, .. } = self.membership();
        let own_id = self.config.node_id;
        let (mut changes, mut removed, mut replaces_leader) = (Vec::new(), Vec::new(), false);
        for (id, info) in member_list.iter() {
            let is_learner = learners.contains(&id);
            let waits = info.goal == LearnerGoal::Learner
                || !caught_up.contains(&id)
                || self.progress.is_peer_out_of_service(id);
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
            if let Some(other) =
                replaced.filter(|other| *other != own_id && !removed.contains(other))
            {
                changes.push((ConfChangeType::RemoveNode, other));
                removed.push(other);
            }
        }
        (changes, replaces_leader)
    }

    /// Transfers leadership, preferably to a node that is not being replaced. After a failed
    /// transfer, backs off and then prefers a different target. The backoff is needed because each
    /// attempt blocks writes, and a target that is restoring a snapshot may be unable to become
    /// leader.
    pub(super) fn transfer_to_successor(&mut self) {
        if self.ticks < self.changes.next_transfer_at || self.raw.raft.lead_transferee.is_some() {
            return;
        }
        let replaced = |id: &u64| {
            let member_list = &self.membership().member_list;
            member_list.iter().any(|(_, info)| info.goal == LearnerGoal::Replacement(*id))
        };
        let last = self.changes.transfer_target;
        let to = self.successor(|id| (!replaced(&id), id != last));
        if let Some(id) = to {
            self.changes.transfer_target = id;
            self.changes.next_transfer_at = self.ticks + 2 * self.config.election_ticks as u64;
            self.transfer_leadership(Some(id));
        }
    }

    /// Returns whether an unapplied change or a leadership transfer is in progress.
    pub(super) fn is_change_in_progress(&self) -> bool {
        let raft = &self.raw.raft;
        raft.has_pending_conf() || raft.lead_transferee.is_some() || self.admitted.is_none()
    }

    /// Proposes a change. No other change may be in progress.
    pub(super) fn propose_change(
        &mut self,
        changes: &[SingleChange],
        updates: &[(u64, MemberEntry)],
    ) -> Result<(), ChangeError> {
        // When several members change at once, the old and new majorities might not overlap, so
        // joint consensus is required.
        let transition = match changes.len() {
            0 | 1 => ConfChangeTransition::Auto,
            _ => ConfChangeTransition::Explicit,
        };
        let context = membership::encode_updates(updates);
        let single = |(kind, id): &SingleChange| ConfChangeSingle {
            change_type: *kind as i32,
            node_id: *id,
        };
        let change = ConfChange {
            transition: transition as i32,
            changes: changes.iter().map(single).collect(),
            context: context.into(),
        };
        let change = change.to_raft().expect("the change was built from raft's own types");
        self.raw.propose_conf_change(Vec::new(), change).map_err(ChangeError::Dropped)
    }

    /// Returns whether an entry removes this node while it is the leader. Raft does not handle that
    /// case, and the other nodes must first learn that the change is committed. The entry and all
    /// later ones are therefore deferred until this node steps down.
    pub(super) fn removes_leader(&self, entry: &eraftpb::Entry) -> bool {
        if self.raw.raft.state != StateRole::Leader
            || !is_change(entry)
            || is_injected(Canary::RemovedLeaderStays)
        {
            return false;
        }
        let (own_id, membership) = (self.config.node_id, self.membership());
        if membership.is_joint() {
            return !membership.voters.contains(&own_id); // This entry leaves joint consensus.
        }
        let removes = |single: &ConfChangeSingle| {
            single.node_id == own_id && single.change_type == ConfChangeType::RemoveNode as i32
        };
        let change = ConfChange::from_bytes(entry.data.clone());
        change.is_some_and(|change| change.changes.len() == 1 && change.changes.iter().any(removes))
    }

    /// Applies a committed membership change.
    pub(super) fn apply_change(&mut self, entry: &eraftpb::Entry) -> Result<(), NodeError> {
        let undecodable = || NodeError::ChangeUnknown(entry.index);
        let change = ConfChange::from_bytes(entry.data.clone()).ok_or_else(undecodable)?;
        let updates = membership::decode_updates(&change.context).ok_or_else(undecodable)?;
        let change = change.to_raft().ok_or_else(undecodable)?;
        let conf =
            self.raw.apply_conf_change(&change).and_then(|conf| self.inject_joint_skip(conf));
        let conf =
            conf.map_err(|source| NodeError::ChangeRejected { index: entry.index, source })?;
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
        membership.member_list =
            self.membership().member_list.with_change(entry.index, updates, &ids);
        tracing::info!(
            "entry {} changed the membership: voters {:?}, learners {:?}",
            entry.index,
            membership.voters,
            membership.learners
        );
        coverage::reached(Mark::MembershipChanged);
        self.raw.mut_store().set_membership(entry.index, membership);
        Ok(())
    }
}
