//! Errors that stop a running node. Each message states what failed, what data is safe, and what to
//! do.

use std::error::Error;
use std::io;

use crate::membership::bootstrap::{disk_replaced_message, removed_message};
use crate::node::{LostEntries, NodeError, RepeatedDivergence};
use crate::storage::{FenceReason, StoreError};

/// An error that stops the driver.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The port for peers cannot be bound.
    #[error(
        "cannot listen for peers on {host}:{port}: {source}. Nothing was changed. Another server may be running there: \
         stop it, or correct this node's entry in --cluster. If the host in that entry does not \
         resolve to a local address at startup, set --peer-bind to one."
    )]
    Listen {
        /// The value of `--peer-bind`, or else the host in this node's entry of `--cluster`.
        host: String,
        /// The port in this node's entry of `--cluster`.
        port: u16,
        /// The I/O error.
        source: io::Error,
    },
    /// The Raft node cannot start or continue.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The log writer has failed.
    #[error("the write-ahead log failed: {0}")]
    Log(#[source] StoreError),
    /// The log writer has stopped without reporting an error, for example after a panic.
    #[error(
        "the log writer stopped unexpectedly. Every acknowledged write is in the log; restart \
         this node."
    )]
    WriterStopped,
    /// The log writer's queue is full. The value is the queue's capacity in requests.
    #[error(
        "the log writer's queue is full ({0} requests). Every acknowledged write is in the log; \
         restart this node, and check its disk if this happens again."
    )]
    WriterQueueFull(usize),
    /// Recovered entries cannot be read back for replay.
    #[error(
        "failed to read the log for replay: {0}. Nothing was changed; check the disk and restart \
         this node."
    )]
    Replay(#[source] StoreError),
    /// The event loop cannot load a snapshot (`DriverRequest::RestoreFailed`).
    #[error(transparent)]
    Restore(Box<dyn Error + Send + Sync>),
    /// The log has lost entries. After a restart, the node fetches them from the other voters.
    #[error(
        "{0}: check the disk and restart this node. It will quarantine its files and recover its \
         data from the other nodes."
    )]
    MustRejoin(#[source] LostEntries),
    /// The log has lost entries, and the cluster has too few voters for this node to rejoin.
    #[error("{0}: replace this node with a new one (steadfast cluster replace).")]
    MustBeReplaced(#[source] LostEntries),
    /// The state has diverged too many times.
    #[error(transparent)]
    Diverged(RepeatedDivergence),
    /// The node must not take part in its cluster again.
    #[error(transparent)]
    Fenced(FencedError),
}

/// The reason why a data directory must not be used again. The node stops with this error, and
/// every restart fails with it.
#[derive(Debug, thiserror::Error)]
pub enum FencedError {
    /// The node with this id was removed from its cluster.
    #[error("{text}.", text = removed_message(*.0))]
    Removed(u64),
    /// The cluster has registered another disk for the node with this id.
    #[error("{text}.", text = disk_replaced_message(*.0))]
    DiskReplaced(u64),
    /// The node with this id has been running as a single-node cluster while its original cluster
    /// continued without it.
    #[error(
        "a peer lists node {0} as a member of a cluster that this data directory has no record \
         of. The directory was empty or is an old copy, and this node has served separately from \
         that cluster. The other nodes have the writes that they acknowledged, and this directory \
         has the writes that were made on this node since the split. To return to that cluster, \
         start a new node here with an empty directory, --join and an unused id, and add it with \
         `steadfast cluster replace {0}`. To keep this directory instead, for example because it \
         is the only intact one, start this node with --adopt-copy. Keep that option for as long \
         as the other nodes have their old directories."
    )]
    SplitBrain(u64),
}

impl FencedError {
    /// Creates the error for the reason stored in the node metadata.
    pub(crate) const fn new(node_id: u64, reason: FenceReason) -> Self {
        match reason {
            FenceReason::Removed => Self::Removed(node_id),
            FenceReason::DiskReplaced => Self::DiskReplaced(node_id),
            FenceReason::LeftBehind => Self::SplitBrain(node_id),
        }
    }
}
