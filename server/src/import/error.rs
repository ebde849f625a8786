//! The errors of an import.
#![allow(missing_docs)] // the messages document the variants

use std::error::Error;
use std::io;
use std::path::PathBuf;

use steadfast_replication::storage::StoreError;
use thiserror::Error;

use super::UNDER_WAY;
use crate::os::logging::date;
use crate::redis_format::{FilesError, ReadError};

/// Why data could not be read from their source, or written to the target node.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("{} is no file. Nothing was changed", .0.display())]
    NotAFile(PathBuf),
    #[error("{}: {source}", .path.display())]
    Read { path: PathBuf, source: ReadError },
    #[error(
        "{}: commands follow its end, at byte {at}. If this is an append-only file, import it under a name that does not end in .rdb",
        .path.display()
    )]
    CommandsAfterRdb { path: PathBuf, at: u64 },
    /// The trial read before the import has failed.
    #[error("{0}. Nothing was changed")]
    Verification(#[source] Box<Self>),
    /// The source is a running server.
    #[error("cannot copy from {address}: {source}")]
    Primary { address: String, source: Box<dyn Error + Send + Sync> },
    #[error("cannot start a thread: {0}. Nothing was changed")]
    Thread(#[source] io::Error),
    #[error("the connection to the node that is written to was lost: {0}")]
    ConnectionLost(#[source] io::Error),
    #[error("the node that is written to answers something that is no reply")]
    Protocol,
    #[error("the node that is written to refused {command}: {error}")]
    Refused { command: String, error: String },
    #[error(
        "the node that is written to holds {0} keys, and nothing was changed. If they are what an earlier import has left, or are not \
         needed, say --empty-first: all of them are deleted first"
    )]
    NotEmpty(i64),
    #[error(
        "the memory of the node that is written to is full, and {0} keys were evicted while commands came in that count on them. Raise \
         `maxmemory` there until everything has come (CONFIG SET maxmemory), or give more to the node that has least"
    )]
    Evicted(u64),
    #[error("the node that is written to does not say what it evicts (INFO)")]
    NoEvictionCount,
    #[error("the node that is written to does not say how many keys it has: {0}")]
    NoKeyCount(String),
    #[error("the node that is written to does not tell its keys")]
    NoKeyList,
}

/// Why the files of Redis in the data directory keep a node from starting.
#[derive(Debug, Error)]
pub enum FirstStartError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Prepare(#[from] ImportError),
    #[error("cannot read {UNDER_WAY} in {dir}: {source}. Nothing was changed")]
    ReadMarker { dir: String, source: io::Error },
    #[error("cannot write to {dir}: {source}. Nothing was changed")]
    WriteMarker { dir: String, source: io::Error },
    #[error("cannot write to {dir}: {source}")]
    Finish { dir: String, source: io::Error },
    #[error(
        "this node was stopped while it imported what Redis had left in {0}, and holds only a part of it. It does not start without the \
         rest: start it as it was started then, with Redis's files in their place. For a node without data, empty the directory"
    )]
    CannotResume(String),
    #[error(
        "a backup was unpacked into {0}, and not to its end: {UNDER_WAY} is of it, the data are not. Nothing was changed. Unpack the \
         backup again, wait until `tar` has ended, and start this node then"
    )]
    PartialBackup(String),
    #[error(
        "this node does not start, because it can't tell which data count that Redis has left: it is told `appendonly no`, and a Redis \
         with that does not read {aof}, which was last written at {}; but {other}. Nothing was changed. If Redis ran with `appendonly \
         yes` lately, start this node so, too. If not, move {aof} away",
        date(*.written_at)
    )]
    AppendOnlyIsOff { aof: String, written_at: u64, other: String },
    #[error("this node does not start, because {conflict}. Nothing was changed. {advice}")]
    Conflict { conflict: String, advice: &'static str },
    #[error(
        "this node does not start, because what Redis has left in its directory could not be imported: {0}. Redis's files are as they \
         were. Mend what is wrong and start this node again: it begins anew"
    )]
    Copy(#[source] ImportError),
    #[error(
        "this node does not start, because something would be missing that Redis has left in its directory, and there is no such thing \
         here: {0}. Redis's files are as they were, and the old image starts with them. To go on without what is missing, start this \
         one with --import-redis supported"
    )]
    Unsupported(String),
    #[error("the thread that imports has ended unexpectedly")]
    ThreadEnded,
}
