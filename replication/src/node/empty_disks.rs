//! Readmits a member that has lost its disk, under the same id.
//!
//! 1. The empty node proves that it knows the cluster secret when the leader dials the member's
//!    address.
//! 2. The leader proposes a membership change that leaves the voters as they are. The change
//!    registers the new disk, and a run number above all that the member has used. The empty node
//!    takes no part in Raft yet, so the change commits only if a majority of the voters is intact.
//! 3. The node finds its disk in a peer's member list, adopts the run number, and recovers like a
//!    node whose log was damaged (`rejoin`). It votes again only when that is complete.
//!
//! Once a node has applied the change, it rejects the previous disk.

use raft::StateRole;
use raft::eraftpb::ConfChangeType;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::Node;
use crate::membership::MemberEntry;

/// The number of runs that are skipped between two disks. The previous disk is accepted until the
/// change is applied, so it may still register a run that the leader does not know yet.
const RUNS_SKIPPED: u32 = 1 << 16;

impl Node {
    /// Handles an answer from a member with an empty disk. The leader proposes the disk if a
    /// majority has responded since the member's previous answer. A proposal without a majority
    /// would stay in the log, and would exclude the original disk if an operator put it back.
    pub(super) fn on_empty_disk(&mut self, peer: u64, storage_id: u128) {
        if self.raw.raft.state != StateRole::Leader {
            return;
        }
        let previous = self.changes.empty_disks.insert(peer, (storage_id, self.ticks));
        let Some((_, since)) = previous.filter(|(id, _)| *id == storage_id) else { return };
        let responses = self.changes.last_response.iter();
        let responsive = responses.filter(|(id, at)| **id != peer && **at > since);
        let responsive: Vec<u64> =
            responsive.map(|(id, _)| *id).chain([self.config.node_id]).collect();
        let has_majority =
            self.is_quorum(&responsive) || is_injected(Canary::NewDiskWithoutMajority);
        if has_majority && !self.is_change_in_progress() && !self.membership().is_joint() {
            self.propose_disk(peer, storage_id);
        }
    }

    fn propose_disk(&mut self, peer: u64, storage_id: u128) {
        let membership = self.membership();
        let listed = membership.member_list.get(peer).filter(|it| it.storage_id != storage_id);
        let (Some(listed), Some(sessions)) = (listed, &self.admitted) else { return };
        let registered = sessions.incarnations().find(|(id, _)| *id == peer);
        let last_run = registered.map_or(0, |(_, incarnation)| (incarnation >> 32) as u32);
        let Some(first_run) = last_run.max(listed.first_run).checked_add(RUNS_SKIPPED) else {
            return tracing::error!(
                "node {peer} has lost its disk too often to rejoin under its id: replace it with a \
                 node that has a new id (steadfast cluster replace)"
            );
        };
        let entry = MemberEntry { storage_id, first_run, ..listed.clone() };
        let same_role = if membership.voters.contains(&peer) {
            ConfChangeType::AddNode
        } else {
            ConfChangeType::AddLearnerNode
        };
        // If Raft drops the proposal, the member's next answer repeats it.
        if self.propose_change(&[(same_role, peer)], &[(peer, entry)]).is_ok() {
            coverage::reached(Mark::NewDiskProposed);
            tracing::warn!("node {peer} has lost its disk: registering its new disk");
        }
    }
}
