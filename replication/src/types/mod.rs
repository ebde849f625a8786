//! Plain data and size limits that the node, the storage, the transport and the event loop share. Nothing here does I/O.

mod checkpoint;
mod log;
mod write_order;

use std::time::Duration;

pub(crate) use checkpoint::CHECKPOINT_EVERY_MS;
pub use checkpoint::{Checkpoint, ReportKind, StateHealth, StateReport, is_checkpoint};
pub(crate) use log::stamp_of;
pub use log::{Committed, EntryRange, HardState, LogEntry, SnapshotMeta};
pub(crate) use write_order::WriteOrder;

/// The size of the largest proposal. A larger batch is sent in parts, so that heartbeats never queue behind a huge value. Frames, entries
/// and Raft messages have the same limit: a link of 400 kB/s carries one of them within an election timeout.
pub const PARCEL_BYTES_MAX: usize = 256 << 10;
/// The most bytes of proposals that are sent to the leader before the first of them is applied. This paces the parts of a large request.
pub const PROPOSAL_WINDOW_BYTES: usize = 4 << 20;

/// Raft roles, as `INFO raft` names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// `follower`
    Follower = 0,
    /// `candidate` (also while pre-voting)
    Candidate = 1,
    /// `leader`
    Leader = 2,
    /// `learner`
    Learner = 3,
}

/// The log time that a peer's message carries. When the message left, log time was between `log_time_ms` and `log_time_ms + slack`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeSample {
    /// The sender's estimate of log time, in milliseconds.
    pub log_time_ms: u64,
    /// How far that estimate may be behind: zero if the sender leads, `None` if the sender knows no bound.
    pub slack: Option<Duration>,
    /// The receiver's own monotonic clock at some moment before the message left. `None`: the message may be of any age.
    pub left_after: Option<Duration>,
}

/// A peer's wall clock at the moment at which a message left it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// Milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The receiver's own monotonic clock at some moment before the message left. `None`: the message may be of any age.
    pub left_after: Option<Duration>,
}
