//! The data directory, built on the `Disk` port. It holds the write-ahead log (`wal`), snapshot
//! files (`snapshot`), and the node's metadata and other small files (`dir`). `recovery` opens it,
//! using `recovery_scan` to read the log. `scrub` verifies it while the node runs, and `backup`
//! handles copied directories. `check`, `salvage` and `create` are used by the offline tools, and
//! `memory` is a disk for tests. `history` keeps obsolete files for point-in-time recovery.
//!
//! * Every write that `write_loop` has reported is as durable as the `Fsync` mode guarantees. A
//!   failed sync stops the node.
//! * `open` recovers all durable data, or fails with a file name and an offset. Damage is never
//!   mistaken for the end of the log.
//! * A member of a multi-node cluster does not start from a copy of its directory, because the copy
//!   lacks its later votes and acknowledgements.
//! * On a full disk, appends wait and reads continue. The file `reserve` lets a node start on a
//!   full disk.
//!
//! The file formats are described in `wal::record`, `snapshot` and `dir::meta`.

use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use steadfast_base::coverage::{self, Mark};

mod backup;
mod check;
mod create;
mod dir;
mod history;
#[cfg(feature = "test-util")]
pub mod memory;
mod recovery;
mod recovery_scan;
mod salvage;
mod scrub;
mod snapshot;
mod wal;

pub use backup::{Origin, origin};
pub use check::{CheckReport, check_directory, dry_run_recovery};
pub use create::create;
pub use dir::meta::{FenceReason, NodeMeta, RejoinState};
pub use history::{
    Archive, ArchiveError, ArchiveReport, HistoryLimits, HistoryPolicy, HistoryReader,
    HistorySnapshot, HistorySummary, LogRecord, remove_history,
};
pub use recovery::{Recovered, open, read_meta};
pub use salvage::{EntryId, Salvage};
pub use snapshot::receive::{IncomingChunk, IncomingSnapshot, ReceiveOutcome};
pub use snapshot::worker::{
    CHUNKS_MAX, SnapshotStream, SnapshotWorker, StateChunk, StorageWorkers, WorkerHandle,
};
pub use wal::log_end::{LogEnd, recorded_end};
pub use wal::reader::{EntryBatches, LogSpan};
pub use wal::segment::LogStore;
pub use wal::syncer::Syncer;
pub use wal::writer::{LogEvent, LogRequest, write_loop};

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

/// An error in the data directory or one of its files.
///
/// The messages state what happened, whether data was lost, and what to do. `Damaged` states only
/// what happened, because the consequences depend on the caller.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An I/O operation failed.
    #[error(fmt = describe_io_error)]
    Io {
        /// The operation and the file that it applied to.
        operation: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// Durable data is corrupted or missing.
    #[error("{file} is damaged at byte {offset}: {reason}")]
    Damaged {
        /// The path of the file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        reason: String,
    },
    /// The directory is a copy, and the policy rejects copies.
    #[error(
        "this data directory is a copy: {file} was created after the node originally wrote it. A \
         copy lacks the node's later votes and acknowledgements, so voting from it could lose \
         acknowledged writes. Nothing was changed. If the node was stopped when the copy was made \
         and has not run since (a move to another disk), or if you are restoring all nodes from \
         copies together, start the node once with --adopt-copy. Otherwise restore the most \
         recent directory, or replace this node with a new one that has an empty directory \
         (steadfast cluster replace)."
    )]
    Copied {
        /// The file whose creation time revealed the copy.
        file: String,
    },
    /// A backup was only partly unpacked into the directory.
    #[error(
        "a backup was only partly unpacked into this data directory: {file} does not match the \
         other files. No file was changed. Unpack the backup again, wait for `tar` to finish, \
         then start this node. If the node is part of a multi-node cluster, replace it with a new \
         one that has an empty directory (steadfast cluster replace)."
    )]
    PartialRestore {
        /// A file that does not match the others.
        file: String,
    },
    /// Another process replaced files of the log while the node was running.
    #[error(
        "files in {directory} were replaced while this node was running, probably by unpacking a \
         backup. The node has stopped, because it would lose newly acknowledged writes at its \
         next restart. The other nodes hold all acknowledged writes. Replace this node with a new \
         one that has an empty directory (steadfast cluster replace)."
    )]
    FilesReplaced {
        /// The path of the data directory.
        directory: String,
    },
}

/// Returns the command that salvages the readable part of a damaged data directory.
pub fn salvage_command(directory: &str) -> String {
    format!("steadfast recover --dir {directory} --output NEW_DIR")
}

impl StoreError {
    /// Returns the command that salvages the directory of a damaged file, or `None` for other
    /// errors.
    pub fn salvage_command(&self) -> Option<String> {
        let Self::Damaged { file, .. } = self else { return None };
        Some(salvage_command(Path::new(file).parent()?.to_str()?))
    }

    /// Describes the error without the advice that applies only to a running node.
    pub fn without_advice(&self) -> String {
        match self {
            Self::Io { operation, source } => format!("cannot {operation}: {source}"),
            other => other.to_string(),
        }
    }

    /// Returns whether the disk is full or a quota is exceeded.
    fn is_no_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_no_space(source))
    }

    fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Hides the I/O error kind so that callers do not retry. A failed sync is fatal even if the
    /// cause was a full disk.
    fn into_fatal(self) -> Self {
        match self {
            Self::Io { operation, source } => {
                Self::Io { operation, source: io::Error::other(source) }
            }
            other => other,
        }
    }

    fn damaged(file: String, offset: u64, reason: impl Into<String>) -> Self {
        coverage::reached(Mark::DamageFound);
        Self::Damaged { file, offset, reason: reason.into() }
    }
}

fn describe_io_error(
    operation: &str,
    source: &io::Error,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    if is_no_space(source) {
        write!(
            f,
            "the disk of the data directory is full: {operation}: {source}. No acknowledged \
             writes were lost. Free some space and restart this node (one megabyte is enough to \
             start and serve reads; writes need more). Do not delete files from the data \
             directory. Files whose names begin with `damaged-`, if any, may be moved to another \
             disk."
        )
    } else {
        write!(
            f,
            "cannot use the data directory: {operation}: {source}. No acknowledged writes were \
             lost. Check its permissions and the disk, or choose another --dir."
        )
    }
}

/// Attaches a description of the failed operation to an I/O error.
trait IoContext<T> {
    fn context(self, operation: impl FnOnce() -> String) -> Result<T, StoreError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: impl FnOnce() -> String) -> Result<T, StoreError> {
        self.map_err(|source| StoreError::Io { operation: operation(), source })
    }
}

/// Returns whether the disk is full or a quota is exceeded.
fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
