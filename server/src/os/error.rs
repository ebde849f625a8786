//! Errors from opening the data directory, changing the user, starting logging and daemonizing.
#![allow(missing_docs)] // the messages document the variants

use std::io;

use thiserror::Error;
use tracing_subscriber::util::TryInitError;

/// An error while opening a data directory.
#[derive(Debug, Error)]
pub enum DirectoryError {
    #[error(
        "cannot use the data directory {dir}: {source}. Nothing was changed. Check its permissions and the disk, or choose another --dir."
    )]
    Unwritable { dir: String, source: io::Error },
    #[error("cannot read the data directory {dir}: {source}.")]
    Unreadable { dir: String, source: io::Error },
    #[error(
        "the data directory {0} is held by another process. Nothing was changed. Stop that process, or use another directory. \
         A server for tests needs none with --appendonly no --save \"\"."
    )]
    Locked(String),
}

/// The process could not give up the rights of root.
#[derive(Debug, Error)]
#[error(
    "cannot switch from root to the user redis: {0}. The server does not run as root. Set \
     `user: \"999:1000\"` in the Compose file, or add the capabilities SETUID and SETGID"
)]
pub struct DropRootError(#[from] nix::Error);

/// An error while starting logging.
#[derive(Debug, Error)]
pub enum LoggingError {
    #[error(
        "cannot write the log file {path}: {source}. Nothing was changed. Check the permissions \
         of its directory, or choose another --logfile"
    )]
    File { path: String, source: io::Error },
    #[error("cannot start the thread for logging: {0}. Raise the limit on processes or memory")]
    Thread(#[source] io::Error),
    #[error("cannot start logging: {0}")]
    AlreadyStarted(#[from] TryInitError),
}

/// An error while starting the server in the background.
#[derive(Debug, Error)]
pub enum DaemonError {
    #[error("cannot start in the background: {0}")]
    Spawn(#[from] io::Error),
    #[error("the background process exited during startup: see `logfile`")]
    Exited,
    /// The error message that the background process has sent.
    #[error("{0}")]
    Reported(String),
}
