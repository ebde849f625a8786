//! The errors of a data directory.

use std::path::Path;
use std::{fmt, io};

use steadfast_base::coverage::{self, Mark};
use steadfast_base::format::FORMAT;

use crate::shell::shell_word;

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
    /// An intact file has a format that this release does not read.
    #[error("{file} has format {format}, and this version reads format {FORMAT}. The file is intact, \
             and nothing was changed. {}", advice_for_format(.file, *.format))]
    OtherFormat {
        /// The path of the file.
        file: String,
        /// The file's format number.
        format: u8,
    },
    /// The directory is a copy, and the policy rejects copies.
    #[error(
        "this data directory is a copy: {file} was created after the node originally wrote it. A \
         copy lacks the node's later votes and acknowledgements, so voting from it could lose \
         acknowledged writes. Nothing was changed. If the node was stopped when the copy was made \
         and has not run since (a move to another disk), or if you are restoring all nodes from \
         copies together and accept the loss of all later writes, start the node once with \
         --adopt-copy. Otherwise restore the most \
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
    format!("steadfast recover --dir {} --output NEW_DIR", shell_word(directory))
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
    pub(crate) fn is_no_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_no_space(source))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Hides the I/O error kind so that callers do not retry. A failed sync is fatal even if the
    /// cause was a full disk.
    pub(crate) fn into_fatal(self) -> Self {
        match self {
            Self::Io { operation, source } => {
                Self::Io { operation, source: io::Error::other(source) }
            }
            other => other,
        }
    }

    pub(crate) fn damaged(file: String, offset: u64, reason: impl Into<String>) -> Self {
        coverage::reached(Mark::DamageFound);
        Self::Damaged { file, offset, reason: reason.into() }
    }
}

fn advice_for_format(file: &str, format: u8) -> String {
    if format > FORMAT {
        return "It was written by a newer release, so use that release. To restore an older \
                backup instead, empty the directory first"
            .to_owned();
    }
    let directory = shell_word(file.rsplit_once('/').map_or(".", |(directory, _)| directory));
    format!(
        "It is from before version 0.2.0. Convert it with the program that wrote it: `steadfast \
         migrate --dir {directory} --old-binary OLD_BINARY --output NEW_DIR`. For a cluster, stop \
         all nodes, and give a --dir for each. See docs/upgrades.md"
    )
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
             writes were lost. Free some space or inodes (one megabyte is enough to start and serve \
             reads; writes need more). Do not delete files from the data \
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
pub(crate) trait IoContext<T> {
    fn context(self, operation: impl FnOnce() -> String) -> Result<T, StoreError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: impl FnOnce() -> String) -> Result<T, StoreError> {
        self.map_err(|source| StoreError::Io { operation: operation(), source })
    }
}

/// Returns whether the disk is full or a quota is exceeded.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns the error for a worker that panicked or failed to start.
pub(crate) fn worker_exited_error() -> io::Error {
    io::Error::other("the worker thread exited unexpectedly")
}
