//! A leader's timeouts: it steps down without a quorum or if it cannot replicate, and aborts a transfer
//! that takes too long.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole};
use steadfast_base::coverage::{self, Mark};

use crate::node::NodeConfig;
use crate::node::consensus::Consensus;
use crate::node::peers::Peers;
use crate::node::raft_log::LogView;

/// The longest delay of a new leader's first quorum check, in election timeouts.
const FIRST_CHECK_DELAY_TIMEOUTS_MAX: u64 = 4;
/// A transfer's target may have to finish a sync, store the remaining entries and store its vote.
const COMMITS_PER_TRANSFER: u64 = 3;
/// The longest transfer, in election timeouts. The leader accepts no proposal during a transfer.
const TRANSFER_TIMEOUTS_MAX: u64 = 14;

/// A link that closes this often while one entry waits for its commit does not carry that entry.
const LINK_FAILURES_MAX: u64 = 2;
/// The shortest wait for a commit after which a leader gives up, in election timeouts.
const COMMIT_TIMEOUTS_MIN: u64 = 4;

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
    /// The commit index, and the last time at which it advanced or no entry was waiting.
    last_commit: (u64, u64),
    /// How often the link to each peer has closed since then.
    link_failures: BTreeMap<u64, u64>,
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

    pub(super) fn record_link_failure(&mut self, peer: u64) {
        *self.link_failures.entry(peer).or_default() += 1;
    }

    /// Returns whether nothing commits because links keep closing, and the peers could elect another
    /// leader. Heartbeats may still pass on each new connection. Slow disks and networks close no link.
    pub(super) fn cannot_replicate(&self, raft: &Consensus, peers: &Peers) -> bool {
        if self.now < self.last_commit.1 + COMMIT_TIMEOUTS_MIN * raft.election_ticks() {
            return false;
        }
        let has_failed = |(id, count): (&u64, &u64)| (*count >= LINK_FAILURES_MAX).then_some(*id);
        let failing: Vec<u64> = self.link_failures.iter().filter_map(has_failed).collect();
        let working: Vec<u64> = peers.connected().filter(|id| !failing.contains(id)).collect();
        !raft.is_quorum(&[&working[..], &[raft.id()]].concat())
            && raft.is_quorum(&[working, failing].concat())
    }

    fn time_commits(&mut self, committed: u64, last_index: u64) {
        if committed > self.last_commit.0 || committed == last_index {
            self.last_commit = (committed, self.now);
            self.link_failures.clear();
        }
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
