//! Leadership transfer (Raft thesis, section 3.10). A leader transfers leadership at an operator's
//! request, or when its disk is full or stalled (`progress.rs`).

use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::Node;
use crate::membership::LearnerGoal;

/// The last transfer that this node attempted in order to step down.
#[derive(Default)]
pub(super) struct TransferBackoff {
    target: u64,
    /// The earliest tick for the next attempt.
    next_at: u64,
}

impl Node {
    /// Records whether the disk is full. A leader that cannot append transfers leadership.
    pub(super) fn set_disk_full(&mut self, now: Duration, is_full: bool) {
        self.writes.set_disk_full(is_full);
        // Until the next tick, writes could use up the space that is left for deletes.
        self.progress.tick(&mut self.raft, &self.proposals, &self.writes, now);
        if is_full {
            self.transfer_leadership(None);
        }
    }

    /// Transfers leadership if the disk is full or stalled. Runs at each tick.
    pub(super) fn transfer_if_disk_fails(&mut self) {
        // With a full disk the leader keeps retrying, because another node may have free space by
        // now.
        let waited = self.writes.waited_ticks(&self.raft);
        if self.writes.is_disk_full() && waited >= self.raft.election_ticks() {
            self.transfer_leadership(None);
        }
        if self.raft.is_leader()
            && !is_injected(Canary::SlowLeaderStays)
            && self.do_followers_form_majority()
            && self.progress.take_transfer_attempt()
        {
            self.transfer_leadership(None);
        }
    }

    /// Returns whether the responsive followers could commit entries without this node's disk.
    fn do_followers_form_majority(&self) -> bool {
        let mut peers = self.raft.peer_ids();
        peers.retain(|id| self.peers.has_responded_recently(&self.raft, *id));
        self.raft.is_quorum(&peers)
    }

    /// Transfers leadership, preferably to a node that is not being replaced. After a failed
    /// transfer, backs off and then prefers a different target. The backoff is needed because each
    /// attempt blocks writes, and a target that is restoring a snapshot may be unable to become
    /// leader.
    pub(super) fn transfer_to_successor(&mut self) {
        if !self.raft.is_leader()
            || self.raft.ticks() < self.transfer.next_at
            || self.raft.is_transferring_leadership()
        {
            return;
        }
        let replaced = |id: &u64| {
            let member_list = &self.raft.membership().member_list;
            member_list.iter().any(|(_, info)| info.goal == LearnerGoal::Replacement(*id))
        };
        let last = self.transfer.target;
        let to = self.successor(|id| (!replaced(&id), id != last));
        if let Some(id) = to {
            self.transfer.target = id;
            self.transfer.next_at = self.raft.ticks() + 2 * self.raft.election_ticks();
            self.transfer_leadership(Some(id));
        }
    }

    /// Starts a transfer to the given peer, or to the active voter with the longest log. Does
    /// nothing if there is no such peer or this node is not the leader.
    pub(super) fn transfer_leadership(&mut self, to: Option<u64>) {
        if !self.raft.is_leader() {
            return;
        }
        let best = self.successor(|id| to.is_none_or(|to| id == to));
        let Some(id) = best.filter(|id| to.is_none_or(|to| *id == to)) else { return };
        self.raft.raw_mut().transfer_leader(id);
        coverage::reached(Mark::TransferStarted);
    }

    /// Returns the best active voter to transfer leadership to: the one with the highest
    /// `preference`. Among equals, it prefers one that serves clients, and then the longest log.
    fn successor<T: Ord>(&self, preference: impl Fn(u64) -> T) -> Option<u64> {
        let (own_id, tracker) = (self.raft.id(), self.raft.tracker());
        let can_lead = |id| {
            let is_fit = !self.peers.is_rejoining(&self.raft, id)
                && !self.repair.has_diverged(id)
                && !self.progress.is_peer_unavailable(id);
            id != own_id && tracker.conf().voters().contains(id) && is_fit
        };
        // Raft clears `recent_active` once per election timeout, so a healthy peer lacks the flag
        // until its next response.
        let peers = tracker.iter().filter(|(id, progress)| {
            can_lead(**id)
                && (progress.recent_active || self.peers.has_responded_recently(&self.raft, **id))
        });
        let best = peers.max_by_key(|(id, progress)| {
            let is_serving = !self.progress.is_peer_out_of_service(**id);
            (preference(**id), is_serving, progress.recent_active, progress.matched, !**id)
        });
        best.map(|(id, _)| *id)
    }
}
