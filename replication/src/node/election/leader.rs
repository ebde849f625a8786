//! A leader's timeouts: it steps down without a quorum, and aborts a transfer that takes too long.

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole};
use steadfast_base::coverage::{self, Mark};

use crate::node::NodeConfig;
use crate::node::consensus::Consensus;
use crate::node::raft_log::LogView;

/// The longest delay of a new leader's first quorum check, in election timeouts.
const FIRST_CHECK_DELAY_TIMEOUTS_MAX: u64 = 4;
/// A transfer's target may have to finish a sync, store the remaining entries and store its vote.
const COMMITS_PER_TRANSFER: u64 = 3;
/// The longest transfer, in election timeouts. The leader accepts no proposal during a transfer.
const TRANSFER_TIMEOUTS_MAX: u64 = 14;

/// The timers of one term as the leader. All times are in ticks since the election.
#[derive(Debug, Default)]
pub(super) struct LeaderTimers {
    now: u64,
    /// When the period of the next quorum check begins.
    quorum_period_start: u64,
    /// The target and the start of the transfer in progress.
    transfer: Option<(u64, u64)>,
    /// The index of the entry whose commit is being timed, and the start of that measurement.
    timed_entry: Option<(u64, u64)>,
    /// How long the last timed entry took to commit, or the current one if that is longer.
    commit_time: u64,
}

impl LeaderTimers {
    /// `vote_time` is how long the votes took to arrive. On a slow network, the first responses to
    /// the leader take as long.
    pub(super) fn new(vote_time: u64, config: &NodeConfig) -> Self {
        let delay_max = FIRST_CHECK_DELAY_TIMEOUTS_MAX * config.election_ticks as u64;
        Self { quorum_period_start: vote_time.min(delay_max), ..Self::default() }
    }

    pub(super) fn tick(&mut self, raft: &mut Consensus) {
        self.now += 1;
        let timeout = raft.election_ticks();
        let period = timeout.max(raft.config().failover_ticks());
        self.time_commits(raft.commit_index(), raft.last_index());
        let raft = &mut raft.raw_mut().raft;
        self.limit_transfer(raft, timeout);
        if raft.check_quorum && self.now >= self.quorum_period_start + period {
            self.quorum_period_start = self.now;
            let check = Message { msg_type: MessageType::MsgCheckQuorum, ..Message::default() };
            raft.step(check).expect("a leader accepts a quorum check");
            if raft.state != StateRole::Leader {
                coverage::reached(Mark::QuorumMissed);
            }
        }
    }

    fn time_commits(&mut self, committed: u64, last_index: u64) {
        match self.timed_entry {
            Some((index, since)) if index <= committed => {
                (self.commit_time, self.timed_entry) = (self.now - since, None);
            }
            Some((_, since)) => self.commit_time = self.commit_time.max(self.now - since),
            // During a transfer, the last entry is old, and would seem to commit quickly.
            None if self.transfer.is_some() => {}
            None => self.timed_entry = (last_index > committed).then_some((last_index, self.now)),
        }
    }

    fn limit_transfer(&mut self, raft: &mut Raft<LogView>, election_timeout: u64) {
        let ongoing = self.transfer.filter(|(target, _)| Some(*target) == raft.lead_transferee);
        self.transfer = ongoing.or_else(|| raft.lead_transferee.map(|target| (target, self.now)));
        let timeout = (election_timeout + COMMITS_PER_TRANSFER * self.commit_time)
            .min(TRANSFER_TIMEOUTS_MAX * election_timeout);
        if self.transfer.take_if(|(_, since)| self.now >= *since + timeout).is_some() {
            raft.abort_leader_transfer();
        }
    }
}
