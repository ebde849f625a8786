//! The settings of a data directory.

use std::time::Duration;

/// When an append is reported as complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fsync {
    /// After `fdatasync`. The append survives a power failure.
    Always,
    /// After `write`, with an `fdatasync` at least once a second. A power failure loses at most the
    /// last second, and a process crash loses nothing.
    EverySecond,
    /// After `write`. A power failure loses whatever the operating system has not yet flushed.
    No,
}

/// How to handle a data directory that is a copy, such as a restored backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyPolicy {
    /// Open the copy and mark it as the original.
    Adopt,
    /// Fail to open, because the copy may lack votes and acknowledgements that the node has sent.
    Reject,
}

/// How to handle a data directory whose log or snapshots are damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamagePolicy {
    /// Fail to open.
    Reject,
    /// Quarantine the files and recover the data from peers.
    Quarantine,
}

/// Log settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// The size of a segment file. A group that is larger than this gets a segment sized to fit it.
    pub segment_bytes: u64,
    /// When appends are synced.
    pub fsync: Fsync,
    /// Free space that must remain after a new segment or snapshot is written.
    pub reserve_bytes: u64,
    /// How to handle a copied directory.
    pub copies: CopyPolicy,
    /// How to handle a damaged directory.
    pub damage: DamagePolicy,
    /// Bytes of committed entries to keep in memory at startup. Earlier entries are read from disk
    /// when they are applied.
    pub cached_entry_bytes: u64,
    /// Whether recovery keeps the newest snapshot's state in memory. If not, recovery only verifies
    /// the state, and it is read from disk again for the restore.
    pub keep_snapshot_in_memory: bool,
    /// The pause between two scrub passes over the directory.
    pub scrub_interval: Duration,
    /// The limits of the retained history, until `LogRequest::TrimHistory` changes them.
    pub history: HistoryLimits,
    /// The space for the history together with the obsolete files that a backup may still read,
    /// unless the limit of the history is higher.
    pub backup_bytes: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            fsync: Fsync::Always,
            reserve_bytes: 32 << 20,
            copies: CopyPolicy::Adopt,
            damage: DamagePolicy::Reject,
            cached_entry_bytes: u64::MAX,
            keep_snapshot_in_memory: true,
            scrub_interval: Duration::from_secs(600),
            history: HistoryLimits::default(),
            backup_bytes: 128 << 20,
        }
    }
}

/// How much history a node keeps. If either limit is zero, the node keeps none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryLimits {
    /// How long a past state stays recoverable.
    pub retention: Duration,
    /// The maximum total size of the history files.
    pub bytes_max: u64,
    /// Set if `bytes_max` is a default and not the operator's choice. It then limits only the log,
    /// including the segments kept for lagging peers. The state before the last flush is kept even
    /// if it needs more.
    pub is_auto: bool,
}

impl HistoryLimits {
    /// Returns whether the node keeps any history.
    pub const fn is_enabled(self) -> bool {
        !self.retention.is_zero() && self.bytes_max > 0
    }
}
