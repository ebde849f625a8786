//! Why a running node stops. Each message says what failed, what was not lost, and what to do.

use std::error::Error;
use std::io;

use crate::membership::bootstrap::removed;
use crate::node::{LostEntries, NodeError, RepeatedDivergence};
use crate::storage::{Barred, StoreError};

/// Why the driver has stopped.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The port for peers cannot be bound.
    #[error(
        "cannot listen for peers on {host}:{port}: {source}. Nothing was changed. Another server may be running there: \
         stop it, or correct this node's entry in --cluster."
    )]
    Listen {
        /// The host in this node's entry of `--cluster`.
        host: String,
        /// The port in that entry.
        port: u16,
        /// The system's error.
        source: io::Error,
    },
    /// The Raft node cannot start or continue.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The log writer has failed.
    #[error("the log can't go on: {0}")]
    Log(#[source] StoreError),
    /// The log writer has ended without an error, for example by a panic.
    #[error(
        "the log writer ended unexpectedly. Every acknowledged write is in the log; start this node again."
    )]
    WriterEnded,
    /// The log writer's queue, which holds this many requests, is full.
    #[error(
        "the log writer is {0} requests behind, more than can be under way. Every acknowledged write is in the log; start this node \
         again, and look at its disk if it comes back."
    )]
    WriterBehind(usize),
    /// Entries that recovery has found cannot be read when they are to be applied.
    #[error(
        "the log can't be read again: {0}. Nothing was changed; look at the disk, and start this node again."
    )]
    Replay(#[source] StoreError),
    /// The event loop cannot load a snapshot (`Intake::RestoreFailed`).
    #[error(transparent)]
    Restore(Box<dyn Error + Send + Sync>),
    /// The log has lost entries, which the next start fetches from the other voters.
    #[error(
        "{0}: look at its disk, and start this node again. It will set aside what it has, and get its data back from them."
    )]
    MustRejoin(#[source] LostEntries),
    /// The log has lost entries, and the cluster has too few voters for this node to rejoin.
    #[error("{0}: replace this node by a new one (steadfast cluster replace).")]
    MustBeReplaced(#[source] LostEntries),
    /// The state has diverged too often.
    #[error(transparent)]
    Diverged(RepeatedDivergence),
    /// The node must not take part in its cluster again.
    #[error(transparent)]
    Fenced(FencedError),
}

/// Why a data directory must not be used again. The node stops with this error, and so does every later start.
#[derive(Debug, thiserror::Error)]
pub enum FencedError {
    /// The node with this id was removed from its cluster.
    #[error("{text}.", text = removed(*.0))]
    Removed(u64),
    /// The node with this id has served alone while its cluster continued without it.
    #[error(
        "another node belongs to a cluster in which this node {0} is a member, and of which this directory knows nothing: \
         it is empty, or an old copy, and has served beside that cluster. The other nodes hold what they acknowledged, this \
         directory what was written here since. To be a member again: start a new node here with an empty directory, --join and \
         an id that was never used, and add it with `steadfast cluster replace {0}`. If this directory is the one to keep, \
         or the only whole one that is left, start this node with --adopt-copy for as long as the others have their old \
         directories."
    )]
    Outgrown(u64),
}

impl FencedError {
    /// The error for the reason that is stored in a node's identity.
    pub(crate) const fn new(node_id: u64, reason: Barred) -> Self {
        match reason {
            Barred::Removed => Self::Removed(node_id),
            Barred::Outgrown => Self::Outgrown(node_id),
        }
    }
}
