//! Leadership transfer (Raft thesis, section 3.10). A leader transfers leadership at an operator's
//! request, when its disk is full, or when its disk is persistently slower than a follower's.

use raft::StateRole;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::Node;

/// The number of consecutive election timeouts for which a leader's disk may lag. A shorter stall,
/// such as one caused by syncing a snapshot, does not trigger a transfer.
const LAGGING_TIMEOUTS_MAX: u32 = 6;

/// Detects when a leader's disk is persistently slower than a follower's. It does not trigger if
/// all disks are slow, because a transfer would not help.
#[derive(Debug, Default)]
pub(super) struct DiskLag {
    /// The last index of the log when the previous sample was taken.
    sampled_index: u64,
    /// The number of consecutive samples in which a follower persisted the sampled index within an
    /// election timeout but this node did not.
    late_samples: u32,
}

impl DiskLag {
    /// Evaluates the previous sample and takes a new one. Must be called once per election timeout.
    fn sample(&mut self, last_index: u64, own_persisted: u64, follower_persisted: u64) {
        let is_late = (own_persisted + 1..=follower_persisted).contains(&self.sampled_index);
        self.late_samples = if is_late { self.late_samples.saturating_add(1) } else { 0 };
        self.sampled_index = last_index;
    }

    const fn is_persistent(&self) -> bool {
        self.late_samples >= LAGGING_TIMEOUTS_MAX
    }
}

impl Node {
    /// Records whether the disk is full. A leader that cannot append transfers leadership.
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        self.no_space = is_full;
        if is_full {
            self.transfer_leadership(None);
        }
    }

    /// Transfers leadership if the disk is full or lagging. Runs at each tick.
    pub(super) fn transfer_if_disk_fails(&mut self) {
        let timeout = self.config.election_ticks as u64;
        // With a full disk the leader keeps retrying, because another node may have free space by
        // now.
        let waited = self.unpersisted.front().map_or(0, |first| self.ticks - first.since);
        if self.no_space && waited >= timeout {
            self.transfer_leadership(None);
        }
        if self.raw.raft.state != StateRole::Leader {
            self.disk_lag = DiskLag::default();
            return;
        }
        if self.ticks.is_multiple_of(timeout) {
            let (log, own_id) = (&self.raw.raft.raft_log, self.config.node_id);
            let tracker = self.raw.raft.prs();
            let voters = tracker.conf().voters();
            let followers =
                tracker.iter().filter(|(id, _)| **id != own_id && voters.contains(**id));
            let matched = followers.map(|(_, progress)| progress.matched).max().unwrap_or(0);
            self.disk_lag.sample(log.last_index(), log.persisted, matched);
        }
        let is_due = self.disk_lag.is_persistent() && !is_injected(Canary::SlowLeaderStays);
        if is_due && self.do_followers_form_majority() && self.transfer_leadership(None) {
            let lag = self.config.tick * timeout as u32 * LAGGING_TIMEOUTS_MAX;
            tracing::warn!(
                "this node transfers its leadership, because its disk has been slower than a follower's for {lag:.1?}. Check the disk"
            );
            // Raft rejects proposals during a transfer, so a failed transfer must not be retried
            // immediately.
            self.disk_lag = DiskLag::default();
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
    /// `preference`, with ties broken by the longest log.
    pub(super) fn successor<T: Ord>(&self, preference: impl Fn(u64) -> T) -> Option<u64> {
        let (own_id, tracker) = (self.config.node_id, self.raw.raft.prs());
        let can_lead = |id| {
            let is_fit = !self.is_peer_rejoining(id) && !self.repair.has_diverged(id);
            id != own_id && tracker.conf().voters().contains(id) && is_fit
        };
        // Raft clears `recent_active` once per election timeout, so a healthy peer lacks the flag
        // until its next response.
        let peers = tracker.iter().filter(|(id, progress)| {
            can_lead(**id) && (progress.recent_active || self.has_responded_recently(**id))
        });
        let best = peers.max_by_key(|(id, progress)| {
            (preference(**id), progress.recent_active, progress.matched, u64::MAX - **id)
        });
        best.map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a log that grows by 100 entries per sample. `behind` returns how many entries the
    /// leader's and the follower's disks are behind at each sample.
    fn is_persistent_after(samples: u64, behind: impl Fn(u64) -> (u64, u64)) -> bool {
        let mut lag = DiskLag::default();
        for sample in 0..samples {
            let (last_index, (leader, follower)) = (1000 + 100 * sample, behind(sample));
            lag.sample(last_index, last_index - leader, last_index - follower);
        }
        lag.is_persistent()
    }

    #[test]
    fn only_persistent_lag_behind_fast_follower_is_detected() {
        assert!(is_persistent_after(7, |_| (101, 100)));
        assert!(!is_persistent_after(6, |_| (101, 100)), "too short");
        assert!(!is_persistent_after(50, |_| (100, 0)), "the leader keeps up");
        assert!(!is_persistent_after(50, |_| (900, 101)), "the follower is slow too");
        assert!(!is_persistent_after(50, |sample| (if sample % 5 == 0 { 0 } else { 300 }, 0)));
    }
}
