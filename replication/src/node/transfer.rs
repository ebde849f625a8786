//! Leadership transfer (Ongaro's dissertation, section 3.10): when a leader gives up its role, and to whom. It does so when an operator
//! asks, when its disk is full, and when its disk stays slower than a follower's.

use raft::StateRole;
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};

use super::Node;

/// For how many election timeouts in a row a leader's disk may lag. A shorter stall, such as the sync of a snapshot, causes no transfer.
const LAGGING_TIMEOUTS_MAX: u32 = 6;

/// Detects that a leader's disk stays slower than a follower's. If all disks are slow, it detects nothing: a transfer would not help.
#[derive(Debug, Default)]
pub(super) struct DiskLag {
    /// The end of the log at the last sample.
    sampled_index: u64,
    /// The consecutive samples that a follower persisted within an election timeout, and this node did not.
    late_samples: u32,
}

impl DiskLag {
    /// Evaluates the last sample and takes the next. The caller does this once per election timeout.
    fn sample(&mut self, last_index: u64, own_persisted: u64, follower_persisted: u64) {
        let is_late = (own_persisted + 1..=follower_persisted).contains(&self.sampled_index);
        self.late_samples = if is_late { self.late_samples.saturating_add(1) } else { 0 };
        self.sampled_index = last_index;
    }

    const fn is_lasting(&self) -> bool {
        self.late_samples >= LAGGING_TIMEOUTS_MAX
    }
}

impl Node {
    /// Records whether the disk is full. A leader that cannot append transfers its leadership.
    pub(super) fn set_disk_full(&mut self, is_full: bool) {
        self.no_space = is_full;
        if is_full {
            self.hand_over(None);
        }
    }

    /// Transfers the leadership if the disk is full or lags. Runs at each tick.
    pub(super) fn transfer_if_disk_fails(&mut self) {
        let timeout = self.config.election_ticks as u64;
        // With a full disk the leader tries again and again: another node may have room by now.
        let waited = self.unpersisted.front().map_or(0, |first| self.ticks - first.since);
        if self.no_space && waited >= timeout {
            self.hand_over(None);
        }
        if self.raw.raft.state != StateRole::Leader {
            self.disk_lag = DiskLag::default();
            return;
        }
        if self.ticks.is_multiple_of(timeout) {
            let (log, own) = (&self.raw.raft.raft_log, self.config.node_id);
            let tracker = self.raw.raft.prs();
            let voters = tracker.conf().voters();
            let followers = tracker.iter().filter(|(id, _)| **id != own && voters.contains(**id));
            let matched = followers.map(|(_, progress)| progress.matched).max().unwrap_or(0);
            self.disk_lag.sample(log.last_index(), log.persisted, matched);
        }
        let is_due = self.disk_lag.is_lasting() && !is_planted(Canary::SlowLeaderStays);
        if is_due && self.do_followers_form_majority() && self.hand_over(None) {
            let lag = self.config.tick * timeout as u32 * LAGGING_TIMEOUTS_MAX;
            tracing::warn!(
                "this node transfers its leadership, because its disk has been slower than a follower's for {lag:.1?}. Check the disk"
            );
            // Raft refuses proposals during a transfer, so one that fails must not be repeated at once.
            self.disk_lag = DiskLag::default();
        }
    }

    /// Whether the followers that answer could commit entries without this node's disk.
    fn do_followers_form_majority(&self) -> bool {
        let timeout = self.config.election_ticks as u64;
        let answered = self.changes.answered.iter().filter(|(_, at)| **at + timeout >= self.ticks);
        self.is_quorum(&answered.map(|(id, _)| *id).collect::<Vec<_>>())
    }

    /// Starts a transfer to the given peer, or to the active voter with the longest log. Returns whether there is such a peer and this
    /// node leads.
    pub(super) fn hand_over(&mut self, to: Option<u64>) -> bool {
        if self.raw.raft.state != StateRole::Leader {
            return false;
        }
        let best = self.successor(|id| to.is_none_or(|to| id == to));
        let Some(id) = best.filter(|id| to.is_none_or(|to| *id == to)) else { return false };
        self.raw.transfer_leader(id);
        coverage::reached(Mark::LeadershipOffered);
        true
    }

    /// The active voter that should lead next: the one with the highest `preference`, and then the longest log.
    pub(super) fn successor<T: Ord>(&self, preference: impl Fn(u64) -> T) -> Option<u64> {
        let (own, tracker) = (self.config.node_id, self.raw.raft.prs());
        let can_lead = |id| {
            let is_fit = !self.has_peer_lost_its_log(id) && !self.repair.has_diverged(id);
            id != own && tracker.conf().voters().contains(id) && is_fit
        };
        let peers =
            tracker.iter().filter(|(id, progress)| can_lead(**id) && progress.recent_active);
        let best = peers
            .max_by_key(|(id, progress)| (preference(**id), progress.matched, u64::MAX - **id));
        best.map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes samples of a log that grows by 100 entries between them, while each disk is this many entries behind.
    fn is_lasting_after(samples: u64, behind: impl Fn(u64) -> (u64, u64)) -> bool {
        let mut lag = DiskLag::default();
        for sample in 0..samples {
            let (last_index, (own, follower)) = (1000 + 100 * sample, behind(sample));
            lag.sample(last_index, last_index - own, last_index - follower);
        }
        lag.is_lasting()
    }

    #[test]
    fn only_a_lasting_lag_behind_a_fast_follower_counts() {
        assert!(is_lasting_after(7, |_| (101, 100)));
        assert!(!is_lasting_after(6, |_| (101, 100)), "too short");
        assert!(!is_lasting_after(50, |_| (100, 0)), "the leader keeps up");
        assert!(!is_lasting_after(50, |_| (900, 101)), "the follower is slow too");
        assert!(!is_lasting_after(50, |sample| (if sample % 5 == 0 { 0 } else { 300 }, 0)));
    }
}
