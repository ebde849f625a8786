//! Leadership transfer (Raft thesis, section 3.10). A leader transfers leadership at an operator's
//! request, or when its disk is full or stalled (`progress.rs`).

use raft::StateRole;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::Node;

impl Node {
    /// Records whether the disk is full. A leader that cannot append transfers leadership.
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        self.no_space = is_full;
        if is_full {
            self.transfer_leadership(None);
        }
    }

    /// Returns whether this node is the leader and is waiting for a successor to take over.
    pub fn is_transferring_leadership(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Transfers leadership if the disk is full or stalled. Runs at each tick.
    pub(super) fn transfer_if_disk_fails(&mut self) {
        let timeout = self.config.election_ticks as u64;
        // With a full disk the leader keeps retrying, because another node may have free space by
        // now.
        let waited = self.unpersisted.front().map_or(0, |first| self.ticks - first.since);
        if self.no_space && waited >= timeout {
            self.transfer_leadership(None);
        }
        if self.raw.raft.state == StateRole::Leader
            && !is_injected(Canary::SlowLeaderStays)
            && self.do_followers_form_majority()
            && self.progress.take_transfer_attempt()
        {
            self.transfer_leadership(None);
        }
    }

    /// Returns whether the responsive followers could commit entries without this node's disk.
    fn do_followers_form_majority(&self) -> bool {
        let peers = self.changes.last_response.keys().copied();
        self.is_quorum(&peers.filter(|id| self.has_responded_recently(*id)).collect::<Vec<_>>())
    }

    /// Returns whether the peer has responded to this leader within an election timeout.
    fn has_responded_recently(&self, peer: u64) -> bool {
        let timeout = self.config.election_ticks as u64;
        self.changes.last_response.get(&peer).is_some_and(|at| at + timeout >= self.ticks)
    }

    /// Starts a transfer to the given peer, or to the active voter with the longest log. Returns
    /// false if there is no such peer or this node is not the leader.
    pub(super) fn transfer_leadership(&mut self, to: Option<u64>) -> bool {
        if self.raw.raft.state != StateRole::Leader {
            return false;
        }
        let best = self.successor(|id| to.is_none_or(|to| id == to));
        let Some(id) = best.filter(|id| to.is_none_or(|to| *id == to)) else { return false };
        self.raw.transfer_leader(id);
        coverage::reached(Mark::TransferStarted);
        true
    }

    /// Returns the best active voter to transfer leadership to: the one with the highest
    /// `preference`. Among equals, it prefers one that serves clients, and then the longest log.
    pub(super) fn successor<T: Ord>(&self, preference: impl Fn(u64) -> T) -> Option<u64> {
        let (own_id, tracker) = (self.config.node_id, self.raw.raft.prs());
        let can_lead = |id| {
            let is_fit = !self.is_peer_rejoining(id)
                && !self.repair.has_diverged(id)
                && !self.progress.is_peer_unavailable(id);
            id != own_id && tracker.conf().voters().contains(id) && is_fit
        };
        // Raft clears `recent_active` once per election timeout, so a healthy peer lacks the flag
        // until its next response.
        let peers = tracker.iter().filter(|(id, progress)| {
            can_lead(**id) && (progress.recent_active || self.has_responded_recently(**id))
        });
        let best = peers.max_by_key(|(id, progress)| {
            let is_serving = !self.progress.is_peer_out_of_service(**id);
            (preference(**id), is_serving, progress.recent_active, progress.matched, !**id)
        });
        best.map(|(id, _)| *id)
    }
}
