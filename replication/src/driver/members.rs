//! Tracks membership from the log and from peers, keeps the links up to date, and contacts a new
//! node before it is added.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::{ReplicationConfig, RunningDriver};
use crate::api::{FatalError, FencedError, MemberInfo, MembershipChange};
use crate::membership::bootstrap::{ExclusionReason, PeerClaim, PeerStatus};
use crate::membership::voters::VoterSet;
use crate::membership::{ChangeError, LearnerGoal, Member, MemberChange, MemberEntry, MemberList};
use crate::node::LostEntries;
use crate::node::io::Input;
use crate::secret::ClusterSecret;
use crate::storage::{DamagePolicy, FenceReason, LogRequest, RejoinState};

/// How long to keep dialing a new node before giving up on adding it. The first lookup of its name
/// does not count.
const PENDING_MEMBER_TIMEOUT_TICKS: u32 = 200;

/// A node that is being added and has not yet reported its storage id.
pub(super) struct PendingMember {
    ticket: u64,
    member: Member,
    goal: LearnerGoal,
    required_bytes: u64,
    ticks_left: u32,
}

/// Interval between attempts to save the node metadata on a full disk.
const META_RETRY_TICKS: u32 = 20;

/// A voter's notice that this node has been removed.
#[derive(PartialEq)]
struct RemovalNotice {
    /// The voters according to the sender's log.
    voters: Vec<u64>,
    /// The addresses of those voters, if known to the sender.
    addresses: Vec<Member>,
}

/// The driver's membership state that is not in the log.
#[derive(Default)]
pub(super) struct MembershipState {
    /// The newest member list received from a peer. Nodes that appear only in this list are also
    /// accepted as peers.
    peer_list: MemberList,
    pending: Option<PendingMember>,
    /// The voters whose logs record this node's removal.
    removed_by: BTreeMap<u64, RemovalNotice>,
    /// The error to stop with once the node metadata is durable.
    stop_with: Option<FatalError>,
    /// Number of metadata saves in progress.
    pending_saves: u64,
    /// Ticks until a save that failed on a full disk is retried.
    retry_ticks: Option<u32>,
    /// The voters last published to the event loop.
    published_voters: Vec<u64>,
    /// Set if this node bootstrapped a single-node cluster during this run. If another cluster
    /// lists this node, that cluster may be the original one.
    bootstrapped_alone: bool,
    /// Whether the operator has chosen to keep this directory (`--adopt-copy`), regardless of what
    /// peers report.
    is_adopted: bool,
    /// The configured cluster secret; empty if there is none.
    configured_secret: ClusterSecret,
}

impl MembershipState {
    pub(super) fn new(config: &ReplicationConfig, is_new: bool) -> Self {
        let bootstrapped_alone = is_new && !config.joins && config.members.len() == 1;
        let configured_secret = config.secret.clone();
        Self {
            bootstrapped_alone,
            is_adopted: config.adopt_copy,
            configured_secret,
            ..Self::default()
        }
    }
}

/// Returns the member with its address replaced by the configured address, if there is one.
fn with_configured_address(reported: Member, members: &[Member]) -> Member {
    members.iter().find(|member| member.id == reported.id).cloned().unwrap_or(reported)
}

/// Returns the member with its configured address, or else with the address in the member list.
fn resolve_member(id: u64, listed: &MemberEntry, members: &[Member]) -> Member {
    with_configured_address(Member { id, host: listed.host.clone(), port: listed.port }, members)
}

/// Returns all other members whose address is known.
pub(super) fn peers(member_list: &MemberList, members: &[Member], local_id: u64) -> Vec<Member> {
    let others = member_list.iter().filter(|(id, _)| *id != local_id);
    let peers = others.map(|(id, listed)| resolve_member(id, listed, members));
    peers.filter(|peer| !peer.host.is_empty()).collect()
}

impl RunningDriver {
    /// Handles the cluster state that a peer reported in a handshake.
    pub(super) fn handle_peer_state(
        &mut self,
        peer: u64,
        peer_state: PeerStatus,
    ) -> Result<(), FatalError> {
        match peer_state {
            PeerStatus::OtherCluster
                if self.member_state.bootstrapped_alone && self.node.raft().commits_alone() =>
            {
                return self.fence_split_brain();
            }
            PeerStatus::OtherCluster => tracing::warn!(
                "node {peer} lists this node as a member of a different cluster; this node keeps \
                 running. If that cluster is no longer needed, stop it. If it is the one to keep, \
                 this node has served separately from it (docs/membership.md)"
            ),
            PeerStatus::Formed { member_list, .. } => {
                if member_list.is_newer_than(&self.member_list)
                    && member_list.is_newer_than(&self.member_state.peer_list)
                {
                    self.member_state.peer_list = member_list;
                    self.update_links();
                }
            }
            PeerStatus::Excluded { reason: ExclusionReason::Removed, voters, addresses } => {
                return self.handle_removal_notice(peer, voters, addresses);
            }
            // One notice is enough. The peer has seen this node's member list and has a newer one,
            // and a list has only disks whose registration is committed.
            PeerStatus::Excluded { reason: ExclusionReason::Replaced, .. } => {
                return self.fence(FenceReason::DiskReplaced);
            }
            PeerStatus::Excluded { reason: ExclusionReason::Unknown, .. } => {}
            PeerStatus::Forming(storage_id) => {
                if let Some(pending) =
                    self.member_state.pending.take_if(|new_member| new_member.member.id == peer)
                {
                    let PendingMember { ticket, member, goal, .. } = pending;
                    let (id, info) = (member.id, MemberEntry::new(member, storage_id, goal));
                    self.step(Input::Change { ticket, change: MemberChange::Add { id, info } });
                }
            }
        }
        Ok(())
    }

    /// Rejects the request to add `peer` if the data does not fit into its `capacity` bytes, or if it
    /// has another `shard`. Such a node would stop serving, possibly after it has become a voter.
    pub(super) fn check_new_member(&mut self, peer: u64, capacity: u64, shard: &str) {
        let pending = self.member_state.pending.as_ref().filter(|new| new.member.id == peer);
        let Some(&PendingMember { ticket, required_bytes: required, .. }) = pending else { return };
        let error = if shard != self.shard {
            ChangeError::OtherShard(peer)
        } else if (1..required).contains(&capacity) {
            ChangeError::TooSmall { id: peer, capacity, required }
        } else {
            return;
        };
        self.member_state.pending = None;
        self.reject_change(ticket, &error);
        self.update_links();
    }

    /// Returns whether the node may see a peer's rejoin request. A reply promises that this node
    /// rejects the peer's previous disk, even after a restart, so the new disk must be in the local
    /// log first. A node that is itself rejoining only takes note of the request.
    pub(super) fn may_handle_rejoin_request(&self, peer: u64) -> bool {
        let reported = &self.member_state.peer_list;
        let is_listed_by_peer_only = reported.is_newer_than(&self.member_list)
            && reported
                .storage_of(peer)
                .is_some_and(|id| self.member_list.has_other_disk(peer, id));
        !is_listed_by_peer_only || self.node.raft().is_rejoining()
    }

    /// Handles a peer that has not proven that it knows the cluster secret.
    pub(super) fn handle_claim(
        &mut self,
        peer: u64,
        claim: &PeerClaim,
        was_dialled: bool,
    ) -> Result<(), FatalError> {
        let is_new_node = |new: &mut PendingMember| was_dialled && new.member.id == peer;
        if let Some(new) = self.member_state.pending.take_if(is_new_node) {
            self.reject_change(new.ticket, &ChangeError::NoSecret { node: new.member });
            self.update_links();
            return Ok(());
        }
        if was_dialled && matches!(claim, PeerClaim::InCluster { .. }) {
            self.status.record_rejected_secret(peer);
        }
        // If this node lost its disk, it also lost the generated secret and cannot authenticate the
        // members of its old cluster. It must not keep running as a separate cluster.
        let may_have_lost_its_disk = self.member_state.bootstrapped_alone
            && self.member_state.configured_secret.is_empty()
            && self.member_list.version() == 0;
        if may_have_lost_its_disk && *claim == (PeerClaim::InCluster { lists_this_node: true }) {
            return self.fence_split_brain();
        }
        Ok(())
    }

    /// Replaces the stored secret with the configured secret. This is called only after a member
    /// has accepted the configured secret, so a wrong secret is never stored.
    pub(super) fn store_configured_secret(&mut self) -> Result<(), FatalError> {
        let configured = &self.member_state.configured_secret;
        if configured.is_empty() || *configured == self.meta.secret || self.log.is_closed() {
            return Ok(());
        }
        self.meta.secret = configured.clone();
        self.save_meta(false)
    }

    /// Handles a voter's notice that this node's removal is final in the voter's log.
    ///
    /// The node is fenced only after a majority of voters have sent a notice. Any future majority
    /// then includes a node whose log contains the removal, so this node's vote is no longer
    /// needed. If the notice lists voters that this node does not know yet, the node dials them.
    /// Otherwise, all the voters that it knows could leave before a majority has confirmed the
    /// removal.
    fn handle_removal_notice(
        &mut self,
        peer: u64,
        voters: Vec<u64>,
        voter_addresses: Vec<Member>,
    ) -> Result<(), FatalError> {
        if !voters.contains(&peer) {
            return Ok(());
        }
        let addresses =
            voter_addresses.into_iter().filter(|address| voters.contains(&address.id)).collect();
        let removal = RemovalNotice { voters, addresses };
        let changed = self.member_state.removed_by.get(&peer) != Some(&removal);
        self.member_state.removed_by.insert(peer, removal);
        let has_confirmed = |voter: &&u64| self.member_state.removed_by.contains_key(voter);
        let has_majority = |RemovalNotice { voters, .. }: &RemovalNotice| {
            voters.iter().filter(has_confirmed).count() * 2 > voters.len()
        };
        if self.member_state.removed_by.values().any(has_majority) {
            return self.fence(FenceReason::Removed);
        }
        if changed {
            self.update_links();
        }
        Ok(())
    }

    /// Stops the node permanently. The reason is persisted first, because after a restart there may
    /// be no peer left to report it again.
    pub(super) fn fence(&mut self, reason: FenceReason) -> Result<(), FatalError> {
        if self.meta.fenced.is_none() {
            if reason == FenceReason::Removed {
                coverage::reached(Mark::RemovedNodeNotified);
            }
            self.meta.fenced = Some(reason);
            return self.save_meta(true);
        }
        Ok(())
    }

    /// Fences this node because of a split brain, unless the operator has adopted the directory.
    fn fence_split_brain(&mut self) -> Result<(), FatalError> {
        if self.member_state.is_adopted { Ok(()) } else { self.fence(FenceReason::LeftBehind) }
    }

    /// Stops the node because its log lacks acknowledged entries. If the other voters can restore
    /// them, the log is quarantined at the next startup.
    pub(super) fn handle_lost_log(&mut self, lost: LostEntries) -> Result<(), FatalError> {
        if super::open::damage_policy(&self.meta) == DamagePolicy::Reject {
            return Err(FatalError::MustBeReplaced(lost));
        }
        self.meta.rejoin = RejoinState::Required;
        self.stop_after_saving_meta(FatalError::MustRejoin(lost))
    }

    /// Stops the node with `error` as soon as its metadata is durable.
    pub(super) fn stop_after_saving_meta(&mut self, error: FatalError) -> Result<(), FatalError> {
        self.member_state.stop_with = Some(error);
        self.save_meta(true)
    }

    /// Saves the node metadata. Set `must_sync` for changes that affect the next startup, so that a
    /// failed save is fatal.
    pub(super) fn save_meta(&mut self, must_sync: bool) -> Result<(), FatalError> {
        self.member_state.pending_saves += 1;
        self.log.submit(LogRequest::SaveMeta { meta: self.meta.clone(), must_sync })
    }

    pub(super) fn confirm_copy(&mut self) -> Result<(), FatalError> {
        if std::mem::take(&mut self.meta.is_unconfirmed_copy) {
            self.save_meta(false)
        } else {
            Ok(())
        }
    }

    /// Schedules a retry of an optional metadata save that failed because the disk was full. A
    /// rejoin relies on the metadata, so the stored copy must not stay stale for long.
    pub(super) fn meta_save_deferred(&mut self) {
        self.member_state.pending_saves = self.member_state.pending_saves.saturating_sub(1);
        self.member_state.retry_ticks = Some(META_RETRY_TICKS);
    }

    /// Advances the retry timer by one tick, and saves the metadata when the timer expires.
    pub(super) fn retry_meta_save(&mut self) -> Result<(), FatalError> {
        self.member_state.retry_ticks =
            self.member_state.retry_ticks.map(|ticks_left| ticks_left.saturating_sub(1));
        match self.member_state.retry_ticks.take_if(|ticks_left| *ticks_left == 0) {
            Some(_) => self.save_meta(false),
            None => Ok(()),
        }
    }

    /// Handles the completion of a metadata save.
    pub(super) fn meta_saved(&mut self) -> Result<(), FatalError> {
        self.member_state.pending_saves = self.member_state.pending_saves.saturating_sub(1);
        if self.member_state.pending_saves > 0 {
            return Ok(());
        }
        if let Some(error) = self.member_state.stop_with.take() {
            return Err(error);
        }
        if let Some(reason) = self.meta.fenced {
            return Err(FatalError::Fenced(FencedError::new(self.meta.node_id, reason)));
        }
        if self.meta.rejoin == RejoinState::NotNeeded {
            self.step(Input::RejoinPersisted);
        }
        Ok(())
    }

    /// Applies membership changes from the log to the metadata, the links and the status.
    pub(super) fn sync_members(&mut self) -> Result<(), FatalError> {
        if self.node.raft().is_rollback_revealed_by(&self.member_state.peer_list) {
            self.fence_split_brain()?;
        }
        let durable = self.node.durable_membership();
        let is_newer = durable.member_list.is_newer_than(&self.member_list);
        let is_same_version = durable.member_list.version() == self.member_list.version();
        let voters_changed = (is_newer || is_same_version) && !self.meta.voter_set.matches(durable);
        if voters_changed {
            self.meta.voter_set = VoterSet::from_membership(durable);
        }
        if is_newer {
            self.member_list = durable.member_list.clone();
            self.meta.member_list = self.member_list.encode();
            self.member_state
                .pending
                .take_if(|pending| self.member_list.get(pending.member.id).is_some());
            self.save_meta(false)?;
            self.update_links();
            self.publish_members();
            if self.member_list.has_other_disk(self.meta.node_id, self.meta.storage_id) {
                return self.fence(FenceReason::DiskReplaced);
            }
            if is_injected(Canary::ExitsBeforeRemovalConfirmed)
                && self.member_list.is_removed(self.meta.node_id)
            {
                return self.fence(FenceReason::Removed);
            }
            return Ok(());
        }
        // The local log has caught up with the member list received when this node joined.
        if self.member_state.published_voters != durable.voters {
            self.publish_members();
        }
        if voters_changed {
            self.save_meta(false)?;
        }
        Ok(())
    }

    fn update_links(&mut self) {
        let local_id = self.meta.node_id;
        let mut dialled = peers(&self.member_list, &self.members, local_id);
        let peer_list = peers(&self.member_state.peer_list, &self.members, local_id);
        let pending = self.member_state.pending.iter().map(|new_member| new_member.member.clone());
        let referred = self.member_state.removed_by.values().flat_map(|removal| &removal.addresses);
        let referred =
            referred.map(|reported| with_configured_address(reported.clone(), &self.members));
        for new in peer_list.into_iter().chain(pending).chain(referred) {
            let is_known = dialled.iter().any(|peer| peer.id == new.id);
            if !is_known && new.id != local_id && !self.member_list.is_removed(new.id) {
                dialled.push(new);
            }
        }
        let ids: BTreeSet<u64> = dialled.iter().map(|peer| peer.id).collect();
        self.status.retain_connected(&ids);
        self.links.dial(dialled);
    }

    /// Publishes the membership to the event loop and to the transport, which uses it in
    /// handshakes.
    pub(super) fn publish_members(&mut self) {
        let local_id = self.meta.node_id;
        let durable = self.node.durable_membership();
        let voters = &durable.voters;
        let known = self.member_list.iter().map(|(id, listed)| {
            let Member { id, host, port } = resolve_member(id, listed, &self.members);
            let is_voter = voters.contains(&id) || id == local_id && voters.is_empty();
            MemberInfo { id, host, port, is_voter }
        });
        self.status.set_members(known.collect(), self.member_list.former_ids().collect());
        self.status.set_leaving(durable.leaving().any(|id| id == local_id));
        // Report voters to peers only if they come from the local log, not from the list received
        // when joining.
        let is_same_version = durable.member_list.version() == self.member_list.version();
        let confirmed_voters = if is_same_version { voters.clone() } else { Vec::new() };
        self.links.set_member_list(self.member_list.clone(), confirmed_voters);
        self.member_state.published_voters.clone_from(voters);
    }

    /// Handles an operator's membership change. A new node is dialled first to learn its storage
    /// id.
    pub(super) fn handle_change(&mut self, ticket: u64, change: MembershipChange) {
        let change = match change {
            MembershipChange::Promote { id } => MemberChange::Promote { id },
            MembershipChange::Remove { id } => MemberChange::Remove { id },
            MembershipChange::FinalizeUpgrade => MemberChange::FinalizeUpgrade,
            // Do not dial a former member. `Node` rejects the change with the proper error.
            MembershipChange::Add { member, goal, .. }
                if self.member_list.is_removed(member.id) =>
            {
                MemberChange::Add { id: member.id, info: MemberEntry::new(member, 0, goal) }
            }
            MembershipChange::Add { member, goal, required_bytes } => {
                if let Some(earlier) = self.member_state.pending.take() {
                    self.reject_change(earlier.ticket, &ChangeError::Superseded);
                }
                self.member_state.pending = Some(PendingMember {
                    ticket,
                    member,
                    goal,
                    required_bytes,
                    ticks_left: PENDING_MEMBER_TIMEOUT_TICKS,
                });
                return self.update_links();
            }
        };
        self.step(Input::Change { ticket, change });
    }

    /// Advances the pending member's timer, and rejects the request to add it on timeout.
    pub(super) fn tick_pending_member(&mut self) {
        let Some(pending) = &mut self.member_state.pending else { return };
        pending.ticks_left -= u32::from(!self.links.is_resolving(pending.member.id));
        if let Some(pending) =
            self.member_state.pending.take_if(|new_member| new_member.ticks_left == 0)
        {
            self.reject_change(pending.ticket, &ChangeError::Unreachable { node: pending.member });
            self.update_links();
        }
    }

    /// Logs a rejected membership change and publishes the reason for the operator.
    pub(super) fn reject_change(&self, ticket: u64, error: &ChangeError) {
        let text = format!("{error}. Nothing was changed.");
        tracing::warn!("membership change rejected: {text}");
        self.status.reject_change(ticket, &text);
    }
}
