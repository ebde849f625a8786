//! The errors that prevent a node from starting.

use std::io;

use steadfast_replication::storage::StoreError;
use steadfast_server::os::logging::format_date;
use steadfast_server::redis_format::FilesError;
use thiserror::Error;

use super::MARKER_FILE;
use crate::import::ImportError;

/// Startup errors that no other module reports.
#[derive(Debug, Error)]
pub(super) enum StartError {
    #[error("the environment variable {0} is not UTF-8. Set it to a text value")]
    Environment(String),
    #[error(
        "a Redis server is still running on {0}. Nothing was changed. Stop it first, or copy its \
         data while it runs with `steadfast import`, into a node with another directory"
    )]
    #[cfg(target_os = "linux")]
    RedisIsRunning(String),
    #[error(
        "other machines can reach this node's peer port on {0}, so a new member needs the cluster's \
         secret. Nothing was changed. Give all nodes the same one with --cluster-secret-file or \
         STEADFAST_CLUSTER_SECRET, or use --tls-cluster yes. `openssl rand -hex 32` makes a secret, \
         and `steadfast cluster secret DIR` prints that of an existing cluster"
    )]
    OpenPeerPort(String),
    #[error("cannot start: {0}")]
    System(#[source] io::Error),
}

/// A problem with the Redis files in the data directory that prevents the node from starting.
#[derive(Debug, Error)]
pub(super) enum FirstStartError {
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
    #[error("cannot rename the backup {path}: {source}. Move it out of the directory")]
    SetAside { path: String, source: io::Error },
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
         import{advice}",
        advice = if .0.is_out_of_memory() {
            ". To evict what does not fit, including queues, start once with --maxmemory-policy \
             allkeys-lru --evict-protect no"
        } else {
            ""
        }
    )]
    Copy(#[source] ImportError),
    #[error(
        "this node cannot start, because the Redis files in its directory contain unsupported \
         data: {0}. The Redis files are unchanged, so the previous container image can still load \
         them. If the list has commands, run BGREWRITEAOF there, which stores their results instead. \
         Otherwise, start this node with --import-redis supported to import everything else"
    )]
    Unsupported(String),
}
