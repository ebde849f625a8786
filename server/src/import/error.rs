//! Import errors.
#![allow(missing_docs)] // the messages document the variants

use std::error::Error;
use std::io;
use std::path::PathBuf;

use steadfast_replication::storage::StoreError;
use thiserror::Error;

use super::MARKER_FILE;
use crate::os::logging::format_date;
use crate::redis_format::{FilesError, ReadError};

/// An error reading from the source or writing to the target node.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("{} is not a regular file. Nothing was changed", .0.display())]
    NotAFile(PathBuf),
    #[error("{}: {source}", .path.display())]
    Read { path: PathBuf, source: ReadError },
    #[error(
        "{}: found commands after the end of the RDB data, at byte {at}. If this is an \
         append-only file, import it under a name that does not end in .rdb",
        .path.display()
    )]
    CommandsAfterRdb { path: PathBuf, at: u64 },
    /// The verification pass before the import failed.
    #[error("{0}. Nothing was changed")]
    Verification(#[source] Box<Self>),
    /// Copying from a running server failed.
    #[error("cannot copy from {address}: {source}")]
    Primary { address: String, source: Box<dyn Error + Send + Sync> },
    #[error("cannot start a thread: {0}. Nothing was changed")]
    Thread(#[source] io::Error),
    #[error("lost the connection to the target node: {0}")]
    ConnectionLost(#[source] io::Error),
    #[error("the target node sent an invalid reply")]
    Protocol,
    #[error(
        "the target node requires a password (NOAUTH). Nothing was changed. Pass it with -a, or \
         set REDIS_PASSWORD"
    )]
    NoPassword,
    #[error("the target node refused {command}: {error}")]
    Refused { command: String, error: String },
    #[error(
        "the target node holds {0} keys, and nothing was changed. If they are left over from an \
         earlier import or are not needed, use --empty-first to delete them all first"
    )]
    NotEmpty(i64),
    #[error(
        "the target node ran out of memory, and {0} keys were evicted that later commands may \
         depend on. Raise `maxmemory` on the target until the import is complete (CONFIG SET \
         maxmemory), or add memory to the smallest node"
    )]
    Evicted(u64),
    #[error("the target node does not report evicted_keys in INFO")]
    NoEvictionCount,
    #[error("the target node did not return its number of keys: {0}")]
    NoKeyCount(String),
    #[error("failed to list the keys of the target node")]
    NoKeyList,
}

/// A problem with the Redis files in the data directory that prevents the node from starting.
#[derive(Debug, Error)]
pub enum FirstStartError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Prepare(#[from] ImportError),
    #[error("cannot read {MARKER_FILE} in {dir}: {source}. Nothing was changed")]
    ReadMarker { dir: String, source: io::Error },
    #[error("cannot write to {dir}: {source}. Nothing was changed")]
    WriteMarker { dir: String, source: io::Error },
    #[error("cannot write to {dir}: {source}")]
    Finish { dir: String, source: io::Error },
    #[error(
        "this node was stopped while importing the Redis files in {0}, and holds only part of the \
         data. To complete the import, put the Redis files back and start the node with the same \
         options. To start without data, empty the directory"
    )]
    CannotResume(String),
    #[error(
        "a backup was only partly unpacked into {0}: {MARKER_FILE} comes from the backup, but the \
         data does not. Nothing was changed. Unpack the backup again, wait for `tar` to finish, \
         and then start this node"
    )]
    PartialBackup(String),
    #[error(
        "this node cannot start, because it is unclear which Redis file has the current data. \
         With `appendonly no`, Redis does not read {aof}, which was last written at {}, but \
         {other}. Nothing was changed. If Redis last ran with `appendonly yes`, start this node \
         with that setting. Otherwise, move {aof} out of the directory",
        format_date(*.written_at)
    )]
    AppendOnlyIsOff { aof: String, written_at: u64, other: String },
    #[error("this node cannot start, because {conflict}. Nothing was changed. {advice}")]
    Conflict { conflict: String, advice: &'static str },
    #[error(
        "this node cannot start, because the Redis files in its directory could not be imported: \
         {0}. The Redis files are unchanged. Fix the problem and restart this node to repeat the \
         import"
    )]
    Copy(#[source] ImportError),
    #[error(
        "this node cannot start, because the Redis files in its directory contain unsupported \
         data: {0}. The Redis files are unchanged, so the previous container image can still load \
         them. To import everything else, start this node with --import-redis supported"
    )]
    Unsupported(String),
    #[error("the import thread ended unexpectedly")]
    ThreadEnded,
}
