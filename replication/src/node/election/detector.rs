//! Decides when a follower suspects that its leader has failed. A wrong suspicion can cause an
//! unnecessary election, but never a stale read, because it does not shorten the vote hold.

use steadfast_base::canary::{Canary, is_injected};

use crate::node::NodeConfig;

/// The length of a period in election timeouts. A gap is remembered until the next period ends.
const PERIOD_TIMEOUTS: u64 = 20;

/// What a follower has observed of its most recent leader. All times are in ticks, so a follower
/// does not blame the leader for the time in which it was paused itself.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    leader: u64,
    silence: u64,
    is_link_down: bool,
    /// The last leader that was suspected because of its silence, and the length of that silence.
    suspect: Option<(u64, u64)>,
    /// The longest silence that a leader has ended in the current period and in the previous one.
    longest_gaps: (u64, u64),
    ticks: u64,
}

impl FailureDetector {
    /// Records that data has arrived from the current leader.
    pub(super) fn record_contact(&mut self, leader: u64, config: &NodeConfig) {
        if leader != self.leader {
            (self.leader, self.silence, self.is_link_down) = (leader, 0, false);
        }
        let gap = std::mem::take(&mut self.silence);
        self.record_gap(gap, config);
    }

    /// Records that this node has given up on the current leader.
    pub(super) fn record_suspicion(&mut self) {
        self.suspect = (!self.is_link_down).then_some((self.leader, self.silence));
    }

    /// Records that a peer is running. If it was suspected although it was not paused, the network
    /// was late, and later leaders get more time. A pause says nothing about other leaders.
    pub(super) fn record_alive(&mut self, peer: u64, was_paused: bool, config: &NodeConfig) {
        if let Some((_, gap)) = self.suspect.take_if(|(id, _)| *id == peer)
            && !was_paused
        {
            self.record_gap(gap, config);
        }
    }

    fn record_gap(&mut self, gap: u64, config: &NodeConfig) {
        // A longer gap is an outage, which says nothing about the usual delays.
        if gap < config.election_ticks as u64 {
            self.longest_gaps.0 = self.longest_gaps.0.max(gap);
        }
    }

    /// Records that the link to a peer has closed or has been established.
    pub(super) fn record_link(&mut self, peer: u64, is_up: bool) {
        if peer == self.leader {
            self.is_link_down = !is_up && !is_injected(Canary::ClosedLinkIgnored);
        }
    }

    pub(super) fn tick(&mut self, config: &NodeConfig) {
        self.silence += 1;
        self.suspect.iter_mut().for_each(|(_, silence)| *silence += 1);
        self.ticks += 1;
        if self.ticks.is_multiple_of(PERIOD_TIMEOUTS * config.election_ticks as u64) {
            self.longest_gaps = (0, self.longest_gaps.0);
        }
    }

    pub(super) fn suspects_leader(&self, config: &NodeConfig) -> bool {
        let timeout = config.failover_ticks();
        // The transport closes an idle link, which would cut a long failover timeout short.
        let trusts_link = timeout <= config.election_ticks as u64;
        self.is_link_down && trusts_link
            || self.silence > timeout.max(2 * self.longest_gaps.0.max(self.longest_gaps.1))
            || is_injected(Canary::LeaderSuspectedEarly)
    }
}
