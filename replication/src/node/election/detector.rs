//! Decides when a follower suspects that its leader has failed. A wrong suspicion can cause a
//! unnecessary election, but never a stale read, because it does not shorten the vote hold.

use steadfast_base::canary::{Canary, is_injected};

use crate::node::NodeConfig;

/// The number of election timeouts for which a gap between the leader's messages is remembered.
const GAP_MEMORY_TIMEOUTS: u64 = 40;

/// What a follower has observed of its most recent leader. All times are in ticks, so a follower
/// does not blame the leader for the time in which it was paused itself.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    leader: u64,
    silence: u64,
    is_link_down: bool,
    /// The longest recent silence that the leader has ended, and the time since then.
    longest_gap: u64,
    gap_age: u64,
}

impl FailureDetector {
    /// Records that data has arrived from the current leader.
    pub(super) fn record_contact(&mut self, leader: u64, config: &NodeConfig) {
        if leader != self.leader {
            *self = Self { leader, ..Self::default() };
        }
        let (gap, timeout) = (std::mem::take(&mut self.silence), config.election_ticks as u64);
        let replaces = gap >= self.longest_gap || self.gap_age > GAP_MEMORY_TIMEOUTS * timeout;
        // A longer gap is an outage, which says nothing about the usual delays.
        if replaces && gap < timeout {
            (self.longest_gap, self.gap_age) = (gap, 0);
        }
    }

    /// Records that the link to a peer has closed or has been established.
    pub(super) fn record_link(&mut self, peer: u64, is_up: bool) {
        if peer == self.leader {
            self.is_link_down = !is_up && !is_injected(Canary::ClosedLinkIgnored);
        }
    }

    pub(super) fn tick(&mut self) {
        self.silence += 1;
        self.gap_age += 1;
    }

    pub(super) fn suspects_leader(&self, config: &NodeConfig) -> bool {
        let timeout = config.failover_ticks();
        // The transport closes an idle link, which would cut a long failover timeout short.
        let trusts_link = timeout <= config.election_ticks as u64;
        self.is_link_down && trusts_link
            || self.silence > timeout.max(2 * self.longest_gap)
            || is_injected(Canary::LeaderSuspectedEarly)
    }
}
