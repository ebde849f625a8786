//! Read-only queries about the node. The driver publishes most of them.

use std::time::Duration;

use steadfast_base::stamp::WallOffset;

use super::dedup::GatewaySessions;
use super::rejoin::Rejoining;
use super::{Consensus, Node};
use crate::membership::Membership;
use crate::types::{Checkpoint, Progress, StateHealth};

impl Node {
    /// Returns the node's role, log and membership.
    pub const fn raft(&self) -> &Consensus {
        &self.raft
    }

    /// Returns the latest membership that would survive a crash of this node. A peer is notified of
    /// its removal only once the removal is durable, because a node that reverts to an earlier
    /// membership may need the peer again.
    pub fn durable_membership(&self) -> &Membership {
        self.writes.durable_membership(&self.raft)
    }

    /// Returns the last committed sequence number of the local gateway, or 0 if none is known.
    pub fn committed_sequence(&self) -> u64 {
        self.proposals.committed_sequence(self.raft.id(), self.raft.incarnation())
    }

    /// Returns (node, incarnation) for each gateway registered in the committed log.
    pub fn incarnations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.proposals.committed().into_iter().flat_map(GatewaySessions::incarnations)
    }

    /// Returns the semantics level of the committed log, or `None` until the state has been
    /// restored and the cluster has its first entry.
    pub fn level(&self) -> Option<u32> {
        self.proposals.committed().filter(|log| log.is_bootstrapped()).map(GatewaySessions::level)
    }

    /// Returns this node's estimate of log time, in microseconds.
    pub fn log_time_us(&self, now: Duration) -> u64 {
        self.time.log_clock().now_us(now)
    }

    /// Returns how far log time may be ahead of this node's estimate, if there is a bound.
    pub fn log_time_slack(&self, now: Duration) -> Option<Duration> {
        self.time.log_clock().sample(now)?.slack
    }

    /// Returns wall time minus log time, according to the committed log.
    pub fn wall_offset(&self) -> WallOffset {
        self.proposals.committed().map_or_default(|sessions| sessions.wall_offset)
    }

    /// Returns the time until which this leader may serve reads from its commit index without a
    /// quorum round.
    pub fn lease_until(&self) -> Option<Duration> {
        self.reads.lease_until().filter(|_| !self.raft.is_stopped())
    }

    /// Returns the bytes of log since the last snapshot.
    pub const fn log_bytes(&self) -> u64 {
        self.compaction.log_bytes()
    }

    /// Returns whether a local snapshot is in progress.
    pub const fn is_taking_snapshot(&self) -> bool {
        self.compaction.is_taking_snapshot()
    }

    /// Returns the progress of this node and its peers.
    pub fn progress(&self) -> Progress {
        self.progress.progress(&self.raft, &self.proposals, &self.writes)
    }

    /// Describes what the node waits for if it is on hold or rejoining, for an operator.
    pub fn wait_reason(&self) -> Option<String> {
        let hold = self.holds.status(&self.raft, &self.proposals, &self.repair);
        hold.or_else(|| self.raft.rejoining().map(Rejoining::status))
    }

    /// Returns the highest index at which this node's state was confirmed by the voters.
    pub const fn checked_index(&self) -> u64 {
        self.checkpoints.checked()
    }

    /// Returns the latest checkpoint that the voters have confirmed. A single node confirms its own
    /// checkpoints.
    pub fn confirmed_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoints.confirmed_checkpoint(&self.raft, &self.repair)
    }

    /// Returns whether this node's state may be served.
    pub fn state_health(&self) -> StateHealth {
        self.checkpoints.state_health(&self.raft, &self.repair)
    }

    /// Returns the checkpoint that won the comparison if this node has diverged, or `None` once the
    /// state has been replaced. The caller must persist it across restarts.
    pub const fn winning_checkpoint(&self) -> Option<Checkpoint> {
        self.repair.winning_checkpoint()
    }

    /// Returns the number of divergences and of completed repairs since startup.
    pub const fn divergences_and_repairs(&self) -> (u64, u64) {
        self.repair.divergences_and_repairs()
    }
}
