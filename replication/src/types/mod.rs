//! Plain data and size limits that the node, the storage, the transport and the event loop share.
//! Nothing here does I/O.

mod checkpoint;
mod crashes;
mod digests;
mod flushes;
mod log;
mod progress;
mod write_order;

use std::time::Duration;

pub(crate) use checkpoint::CHECKPOINT_EVERY_MS;
pub use checkpoint::{
    Checkpoint, RecordedDigest, RecordedDigests, ReportKind, StateHealth, StateReport,
    is_checkpoint,
};
pub use crashes::{EarlierRuns, Hold, HoldReport, LogTimeReading};
pub use digests::{DigestError, LogDigests};
pub(crate) use flushes::LastFlush;
pub use flushes::{DatabaseSet, LastFlushes};
pub(crate) use log::stamp_of;
pub use log::{CommittedEntry, EntryKind, EntryRange, HardState, LogEntry, SnapshotMeta};
pub use progress::{Progress, UNAVAILABLE_AFTER, Unavailability};
pub(crate) use write_order::WriteOrder;

/// The maximum size of a proposal. A larger batch is sent in parts, so that heartbeats never queue
/// behind a huge value. Frames, entries and Raft messages have the same limit. A 400 kB/s link can
/// transfer this much within an election timeout.
pub const PROPOSAL_BYTES_MAX: usize = 256 << 10;
/// The maximum total size of the proposals that have been sent to the leader but not yet applied.
/// This paces the parts of a large request.
pub const PROPOSAL_WINDOW_BYTES: usize = 4 << 20;

/// Raft roles, as reported by `INFO raft`.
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

/// The log time that a peer's message carries. When the message was sent, log time was between
/// `log_time_ms` and `log_time_ms + slack`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeSample {
    /// The sender's estimate of log time, in milliseconds.
    pub log_time_ms: u64,
    /// How far the estimate may lag behind log time. Zero if the sender is the leader, and `None`
    /// if the sender has no upper bound.
    pub slack: Option<Duration>,
    /// A reading of the receiver's monotonic clock from before the message was sent. `None` if the
    /// message's age is unknown.
    pub sent_after: Option<Duration>,
}

/// A peer's wall clock at the time it sent a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// Milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// A reading of the receiver's monotonic clock from before the message was sent. `None` if the
    /// message's age is unknown.
    pub sent_after: Option<Duration>,
}
