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

use std::collections::BTreeMap;

use raft::eraftpb::ConfChangeType;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::consensus::Consensus;
use super::membership::{is_change_in_progress, propose_change};
use super::peers::Peers;
use super::proposals::Proposals;
use crate::membership::MemberEntry;

/// The number of runs that are skipped between two disks. The previous disk is accepted until the
/// change is applied, so it may still register a run that the leader does not know yet.
const RUNS_SKIPPED: u32 = 1 << 16;

/// The members that have answered this leader with an empty disk.
#[derive(Default)]
pub(super) struct EmptyDisks {
    /// For each member: the disk's storage id, and the tick of the last answer.
    answers: BTreeMap<u64, (u128, u64)>,
}

impl EmptyDisks {
    /// Handles an answer from a member with an empty disk. The leader proposes the disk if a
    /// majority has responded since the member's previous answer. A proposal without a majority
    /// would stay in the log, and would exclude the original disk if an operator put it back.
    pub(super) fn on_answer(
        &mut self,
        raft: &mut Consensus,
        proposals: &Proposals,
        peers: &Peers,
        peer: u64,
        storage_id: u128,
    ) {
        if !raft.is_leader() {
            return;
        }
        let previous = self.answers.insert(peer, (storage_id, raft.ticks()));
        let Some((_, since)) = previous.filter(|(id, _)| *id == storage_id) else { return };
        let mut responsive = raft.peer_ids();
        responsive.retain(|id| *id != peer && peers.last_response(*id) > Some(since));
        responsive.push(raft.id());
        let has_majority =
            raft.is_quorum(&responsive) || is_injected(Canary::NewDiskWithoutMajority);
        if has_majority && !is_change_in_progress(raft, proposals) && !raft.membership().is_joint()
        {
            propose_disk(raft, proposals, peer, storage_id);
        }
    }
}

fn propose_disk(raft: &mut Consensus, proposals: &Proposals, peer: u64, storage_id: u128) {
    let membership = raft.membership();
    let listed = membership.member_list.get(peer).filter(|it| it.storage_id != storage_id);
    let (Some(listed), Some(sessions)) = (listed, proposals.admitted()) else { return };
    let last_run = sessions.incarnation_of(peer).map_or(0, |it| (it >> 32) as u32);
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
    if propose_change(raft, &[(same_role, peer)], &[(peer, entry)]).is_ok() {
        coverage::reached(Mark::NewDiskProposed);
        tracing::warn!("node {peer} has lost its disk: registering its new disk");
    }
}
