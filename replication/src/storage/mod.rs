//! The data directory, on the `Disk` port: the write-ahead log (`wal`), snapshot files (`snapshot`), and the node's identity and other
//! small files (`dir`). `recovery` opens it, `scrub` rereads it while the node runs, and `backup` handles directories that were copied.
//! `check`, `salvage` and `create` serve the offline tools, and `memory` is a disk for tests.
//!
//! * What `write_loop` has reported is durable as far as the `Fsync` mode promises. A failed sync stops the node.
//! * `open` finds everything that was durable, or fails with the file and the offset. Damage is never taken for the end of the log.
//! * A member of several nodes does not start from a copy of its directory, which lacks what the node has promised since.
//! * On a full disk, appends wait and reads continue. The file `reserve` lets a node start on it.
//!
//! The file formats are described in `wal::record`, `snapshot`, `dir::meta` and docs/decisions/2026-11-22-log-format.md.

use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};

mod backup;
mod check;
mod create;
mod dir;
pub mod memory;
mod recovery;
mod salvage;
mod scrub;
mod snapshot;
mod wal;

pub use backup::{Origin, origin};
pub use check::{Examined, examine, recovered};
pub use create::create;
pub use dir::meta::{Barred, NodeMeta, Rejoin};
pub use recovery::{Recovered, example, identity, open, recover_from_bytes};
pub use salvage::{Position, Salvage};
pub use snapshot::receive::{Arrival, Part, Verdict};
pub use snapshot::worker::{PIECES_MAX, Piece, Reading, SnapshotWorker, WorkerLink, Workers};
pub use wal::log_end::{LogEnd, recorded_end};
pub use wal::reader::{Entries, Span};
pub use wal::segment::LogStore;
pub use wal::syncer::Syncer;
pub use wal::writer::{LogDone, LogRequest, write_loop};

/// When an append is reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fsync {
    /// After `fdatasync`: survives power loss.
    Always,
    /// After `write`, with an `fdatasync` a second: power loss takes at most the last second, a killed process nothing.
    EverySecond,
    /// After `write`: power loss takes what the system had not yet written.
    No,
}

/// What is done with a data directory that is a copy of the one that was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copies {
    /// It is opened, and is an original from then on.
    Taken,
    /// It is not opened: it may lack what its node has promised to others.
    Refused,
}

/// What is done with a data directory whose log or snapshots are damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// It is not opened.
    Refused,
    /// What is in it is set aside, and the node gets its data back from its peers.
    SetAside,
}

/// Settings of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogConfig {
    /// Size of a segment file. A larger group gets a segment of its own size.
    pub segment_bytes: u64,
    /// Durability.
    pub fsync: Fsync,
    /// Free space that must remain besides what is about to be written.
    pub reserve_bytes: u64,
    /// Whether a copy is opened.
    pub copies: Copies,
    /// Whether a damaged one is.
    pub damage: Damage,
    /// Bytes of committed entries that are kept in memory at a start. Those before them are read when they are applied.
    pub held_bytes: u64,
    /// Whether a start keeps the newest snapshot's state in memory. Otherwise it is looked at, and read again when its turn has come.
    pub holds_state: bool,
    /// Pause between two rounds in which all that lies on the disk is read again.
    pub scrub_pause: Duration,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            fsync: Fsync::Always,
            reserve_bytes: 32 << 20,
            copies: Copies::Taken,
            damage: Damage::Refused,
            held_bytes: u64::MAX,
            holds_state: true,
            scrub_pause: Duration::from_secs(600),
        }
    }
}

/// Why the data directory, or a file in it, can't be used. Displayed as what happened, what was not lost, and what to do; of damage only
/// the first: what follows from it is for whoever met it to say.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The system refused.
    #[error(fmt = describe_io_error)]
    Io {
        /// What was being done, and to which file.
        doing: String,
        /// The system's reason.
        source: io::Error,
    },
    /// Bytes that were durable are not what they were.
    #[error("{file} is damaged at byte {offset}: {why}")]
    Damaged {
        /// The file.
        file: String,
        /// Where in it.
        offset: u64,
        /// What is wrong there.
        why: String,
    },
    /// The directory is a copy, and copies are refused.
    #[error(
        "this data directory is a copy: {file} was made after the node had written it. A copy lacks what the node has \
         promised to the other nodes since; if it voted with less, acknowledged writes could be lost. Nothing was \
         changed. If the node was stopped when the copy was made and has not run since (a move to another disk), or if \
         all nodes go back to copies together, start it once with --adopt-copy. Otherwise bring the newest directory \
         back, or replace this node by a new one with an empty directory (steadfast cluster replace)."
    )]
    Copied {
        /// The file that tells.
        file: String,
    },
    /// A copy was unpacked here, and not to its end.
    #[error(
        "a backup was unpacked into this data directory, and not to its end: {file} does not belong to the files beside it. No \
         file was changed. Unpack the backup again, wait until `tar` has ended, and start this node then. If it is one of \
         several nodes, replace it by a new one with an empty directory (steadfast cluster replace)."
    )]
    Mixed {
        /// A file that does not belong to the others.
        file: String,
    },
    /// Others have put files in the place of the log's while it was written.
    #[error(
        "other files were put into {directory} while this node ran on it, as by unpacking a backup. What it confirms to the other \
         nodes would not be found at its next start, so it has ended. The others hold all that was acknowledged: replace this node \
         by a new one with an empty directory (steadfast cluster replace)."
    )]
    Displaced {
        /// The directory.
        directory: String,
    },
}

/// The command that salvages the readable part of a damaged data directory.
pub fn salvage_command(directory: &str) -> String {
    format!("steadfast recover --dir {directory} --output NEW_DIR")
}

impl StoreError {
    /// The command that salvages the directory of a damaged file; `None` for other errors.
    pub fn salvage_command(&self) -> Option<String> {
        let Self::Damaged { file, .. } = self else { return None };
        Some(salvage_command(Path::new(file).parent()?.to_str()?))
    }

    /// Whether there was no room.
    fn is_no_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_no_space(source))
    }

    /// An error that must not be taken for one that passes, as that of a sync, whatever its reason was.
    fn made_final(self) -> Self {
        match self {
            Self::Io { doing, source } => Self::Io { doing, source: io::Error::other(source) },
            other => other,
        }
    }

    fn damaged(file: String, offset: u64, why: impl Into<String>) -> Self {
        coverage::reached(Mark::DamageFound);
        Self::Damaged { file, offset, why: why.into() }
    }
}

fn describe_io_error(doing: &str, source: &io::Error, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if is_no_space(source) {
        write!(
            f,
            "the disk of the data directory is full: {doing}: {source}. Nothing acknowledged was lost. Make room on it (a \
             megabyte is enough for a start, and reads; writes need more) and start this node again. Remove no file of the \
             data directory; those whose names begin with `damaged-`, if there are any, may be moved to another disk."
        )
    } else {
        write!(
            f,
            "cannot use the data directory: {doing}: {source}. Nothing acknowledged was lost. \
             Check its permissions and the disk, or choose another --dir."
        )
    }
}

/// Adds what was being done to an error of the system.
trait Doing<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, StoreError>;
}

impl<T> Doing<T> for io::Result<T> {
    fn doing(self, what: impl FnOnce() -> String) -> Result<T, StoreError> {
        self.map_err(|source| StoreError::Io { doing: what(), source })
    }
}

/// Whether an error means that there is no room.
fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
