//! The settings and the recovered state from which a node is created.

use std::collections::VecDeque;
use std::time::Duration;

use super::io::KnownVoters;
use crate::membership::Membership;
use crate::types::{Checkpoint, HardState, Hold, LogEntry, SnapshotMeta};

/// The settings of a Raft node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// This node's id.
    pub node_id: u64,
    /// The incarnation of this run.
    pub incarnation: u64,
    /// The `host:port` at which clients reach this node. Empty if none is announced.
    pub announced_address: String,
    /// The election timeout in ticks, at least 3. A node without a leader campaigns at random
    /// intervals between `election_ticks + 2` and `2 * election_ticks`. It is also the longest vote
    /// hold, so leases require the same value on all nodes.
    pub election_ticks: usize,
    /// How long a leader may be silent before this node tries to replace it.
    pub failover_timeout: Duration,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// The length of a tick. Ticks may be late but never early.
    pub tick: Duration,
    /// Whether a leader serves reads without a quorum round while its lease is valid.
    pub lease_reads: bool,
    /// See `ReplicationConfig::session_time`.
    pub session_time: Duration,
    /// Bytes of log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// See `ReplicationConfig::snapshot_log_grows`.
    pub snapshot_log_grows: bool,
    /// How many bytes of log to keep before the snapshot index, for slow followers.
    pub tail_bytes: u64,
    /// See `ReplicationConfig::held_bytes`.
    pub held_bytes: u64,
    /// The encoded settings to put in the first entry, if this node bootstraps the cluster.
    pub settings: Vec<u8>,
    /// The encoded ACL users to put in the first entry, if this node bootstraps the cluster.
    pub users: Vec<u8>,
    /// The highest semantics level that this release supports.
    pub level: u32,
    /// Set if the log was lost and the node must rejoin. Contains the voters that were stored
    /// separately from the log.
    pub rejoin: Option<KnownVoters>,
    /// Set if the node's state had diverged when it last stopped. Contains the checkpoint that won
    /// the comparison.
    pub winning_checkpoint: Option<Checkpoint>,
    /// Set if the node starts on hold, because it cannot apply a request.
    pub hold: Option<Hold>,
    /// The index of the last committed cancellation in the log, or 0 if there is none.
    pub cancelled_at: u64,
    /// The seed for election timeouts, the cluster id, the hash key and stamp seeds.
    pub seed: u64,
}

impl NodeConfig {
    /// Returns the failover timeout in ticks, rounded up.
    pub(super) fn failover_ticks(&self) -> u64 {
        self.failover_timeout.as_micros().div_ceil(self.tick.as_micros().max(1)) as u64
    }

    /// Returns the vote hold that this node asks for as the leader, in whole milliseconds.
    pub(super) fn vote_hold(&self) -> Duration {
        let hold = (self.failover_timeout / 3).min(self.vote_hold_max());
        Duration::from_millis(hold.as_millis() as u64)
    }

    /// Returns the longest vote hold that any leader asks for.
    pub(super) fn vote_hold_max(&self) -> Duration {
        self.tick * self.election_ticks as u32
    }
}

/// The recovered state from which a node starts.
#[derive(Debug)]
pub struct InitialState {
    /// Raft's hard state.
    pub hard_state: HardState,
    /// The membership in the snapshot, or the initial membership if there is no snapshot.
    pub membership: Membership,
    /// The newest snapshot. The state machine is restored from it before any entry is applied.
    pub snapshot: Option<SnapshotMeta>,
    /// Committed entries after the snapshot that are replayed directly into the state machine,
    /// bypassing Raft. None of them is a membership change.
    pub replayed: Option<ReplayedEntries>,
    /// The remaining entries.
    pub entries: Vec<LogEntry>,
}

/// A summary of the entries replayed at startup. Raft gets only their end position.
/// `Input::Restored` reports that they have been applied.
#[derive(Debug, Clone)]
pub struct ReplayedEntries {
    /// The index and term of the last entry.
    pub last: (u64, u64),
    /// `(first index, term)` for each term.
    pub terms: VecDeque<(u64, u64)>,
    /// The total size of the payloads.
    pub bytes: u64,
    /// The highest log time in the entries, in milliseconds.
    pub stamp_ms: u64,
}
