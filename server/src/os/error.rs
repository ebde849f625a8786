//! The errors of a process that opens its data directory and its log, or moves to the background.
#![allow(missing_docs)] // the messages document the variants

use std::io;

use thiserror::Error;
use tracing_subscriber::util::TryInitError;

/// Why a data directory cannot be opened.
#[derive(Debug, Error)]
pub enum DirectoryError {
    #[error(
        "cannot use the data directory {dir}: {source}. Nothing was changed. Check its permissions and the disk, or choose another --dir."
    )]
    Unwritable { dir: String, source: io::Error },
    #[error("cannot read the data directory {dir}: {source}.")]
    Unreadable { dir: String, source: io::Error },
    #[error(
        "the data directory {0} is held by another process. Nothing was changed. Stop that process, or use another directory."
    )]
    Locked(String),
}

/// Why logging cannot start.
#[derive(Debug, Error)]
pub enum LoggingError {
    #[error(
        "cannot write the log into {path}: {source}. Nothing was changed. Check its folder's permissions, or choose another --logfile"
    )]
    File { path: String, source: io::Error },
    #[error("cannot begin to log: {0}")]
    AlreadyStarted(#[from] TryInitError),
}

/// Why the server does not run in the background.
#[derive(Debug, Error)]
pub enum DaemonError {
    #[error("cannot start in the background: {0}")]
    Spawn(#[from] io::Error),
    #[error("the background process ended during its start: see `logfile`")]
    Exited,
    /// The error message that the background process has sent.
    #[error("{0}")]
    Reported(String),
}
