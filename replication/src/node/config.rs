//! The settings and the recovered state from which a node is created.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::membership::Membership;
use crate::membership::voters::VoterSet;
use crate::types::{Checkpoint, HardState, Hold, LogEntry, LogTimeReading, SnapshotMeta};

/// The maximum amount of log kept in memory when the snapshot interval grows with the state, in
/// multiples of `snapshot_log_bytes`.
const CACHED_INTERVALS: u64 = 2;
const COMMITTED_BYTES_MAX: u64 = 16 << 20;

/// The settings of a Raft node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// This node's id; 1 for a standalone node.
    pub node_id: u64,
    /// The `host:port` at which clients reach this node. Empty if none is announced. It is
    /// replicated to all nodes.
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
    /// How long a node may be silent before the leader expires its session, which cancels its
    /// clients' blocking commands and subscriptions.
    pub session_time: Duration,
    /// Bytes of log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// Whether `snapshot_log_bytes` grows to the size of the last snapshot, provided that the disk
    /// has enough free space.
    pub snapshot_log_grows: bool,
    /// How many bytes of log to keep before the snapshot index, for slow followers.
    pub tail_bytes: u64,
    /// Maximum bytes of applied entries that a member of a multi-node cluster keeps in memory for
    /// lagging followers. Older entries are read from disk. With `snapshot_log_grows`, a separate
    /// limit applies.
    pub held_bytes: u64,
    /// The encoded settings to put in the first entry, if this node bootstraps the cluster.
    pub settings: Vec<u8>,
    /// The encoded ACL users to put in the first entry, if this node bootstraps the cluster.
    pub users: Vec<u8>,
    /// The highest semantics level that this release supports.
    pub level: u32,
    /// The seed for all pseudo-random choices, such as election timeouts, the cluster id, the hash
    /// key and stamp seeds.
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

    /// Returns the size limit in bytes for applied entries in memory. When the snapshot interval
    /// grows with the state, the additional log is kept only on disk.
    pub(super) fn cache_bytes_max(&self) -> u64 {
        let Self { held_bytes, snapshot_log_bytes, snapshot_log_grows, .. } = *self;
        let cached_bytes = snapshot_log_bytes.saturating_mul(CACHED_INTERVALS);
        if snapshot_log_grows { held_bytes.min(cached_bytes) } else { held_bytes }
    }

    /// Returns the size limit in bytes for one batch of committed entries.
    pub(super) fn apply_bytes_max(&self) -> u64 {
        COMMITTED_BYTES_MAX.min(self.held_bytes / 8)
    }
}

/// The voters that a node stores separately from its log, so that it still has them if the log is
/// lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownVoters {
    /// The voter set of the last durable membership change.
    pub voter_set: VoterSet,
    /// The current and prospective voters. Prospective voters are included because the node may
    /// have acknowledged the change that promotes them.
    pub prospective: BTreeSet<u64>,
}

/// The recovered state from which a node starts.
#[derive(Debug, Default)]
pub struct InitialState {
    /// The incarnation of this run.
    pub incarnation: u64,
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
    /// Set if the log was lost and the node must rejoin. Contains the voters that were stored
    /// separately from the log.
    pub rejoin: Option<KnownVoters>,
    /// Set if the node's state had diverged when it last stopped. Contains the checkpoint that won
    /// the comparison.
    pub winning_checkpoint: Option<Checkpoint>,
    /// Set if the node starts on hold, because it cannot apply a request.
    pub hold: Option<Hold>,
    /// The number of earlier holds since the node last served.
    pub earlier_holds: u64,
    /// The index of the last committed cancellation in the log, or 0 if there is none.
    pub cancelled_at: u64,
    /// An earlier process's last reading of log time, unless the machine has restarted since then.
    pub earlier_log_time: Option<LogTimeReading>,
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

/// Hashes a number with the SplitMix64 finalizer.
pub(super) fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
