//! The retained history: snapshots and segments that the log no longer needs, and from which the
//! tools can rebuild an earlier state. Compaction renames such a file to `history-NAME` instead of
//! deleting it. Recovery never depends on these files.
//!
//! `retention` decides which files to keep, and `store` applies its decisions to the directory.
//! `reader` and `stream` read the history together with the current files, even while a node is
//! running. `archive` copies it to another directory. `files` finds a file under any of its names.

mod archive;
mod files;
mod reader;
mod retention;
mod store;
mod stream;

use std::time::Duration;

use super::snapshot;
use super::wal::segment::segment_of;

pub(super) use archive::is_archive;
pub use archive::{Archive, ArchiveError, ArchiveReport};
pub(super) use files::provenance;
pub use reader::{HistoryReader, HistorySnapshot};
pub(super) use retention::RetainedFiles;
pub use store::remove_history;
pub use stream::LogRecord;

const PREFIX: &str = "history-";

/// How much history a node keeps. If either limit is zero, the node keeps none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryLimits {
    /// How long a past state stays recoverable.
    pub retention: Duration,
    /// The maximum total size of the history files.
    pub bytes_max: u64,
    /// Set if `bytes_max` is a default and not the operator's choice. The state before the last
    /// flush is then kept even if it is larger, and the segments kept for lagging peers count as
    /// history.
    pub is_auto: bool,
}

impl HistoryLimits {
    pub(super) const fn is_enabled(self) -> bool {
        !self.retention.is_zero() && self.bytes_max > 0
    }
}

/// What the log writer needs to know to trim the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistoryPolicy {
    /// The configured limits.
    pub limits: HistoryLimits,
    /// The current Unix time in milliseconds.
    pub now_ms: u64,
    /// An estimate of the size of the next snapshot, or 0 if there is none.
    pub state_bytes: u64,
}

/// The size and extent of a node's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistorySummary {
    /// The total size of the history files.
    pub bytes: u64,
    /// The Unix time in milliseconds of the oldest recoverable state, or 0 if there is none.
    pub oldest_ms: u64,
    /// Whether the disk would lack space for the next files even without the history.
    pub is_space_low: bool,
}

/// Returns whether this is the original name of a segment or a snapshot.
fn is_log_file(name: &str) -> bool {
    segment_of(name).is_some() || snapshot::index_of(name).is_some()
}

/// Returns the name that a segment or snapshot has once it is part of the history.
pub(super) fn history_name(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Returns the name that a history file had before, or `None` for any other file.
pub(super) fn original_name(name: &str) -> Option<&str> {
    name.strip_prefix(PREFIX).filter(|name| is_log_file(name))
}
