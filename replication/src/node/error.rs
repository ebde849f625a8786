//! Errors that prevent the Raft node from starting or continuing.

use steadfast_base::entry::cancel::RequestPosition;

use super::repair::DIVERGENCES_MAX;

/// A fatal error, after which the node stops immediately.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// `NodeConfig::election_ticks` is too small.
    #[error("the election timeout must be at least 3 ticks. Nothing was changed.")]
    ElectionTimeoutTooShort,
    /// Raft rejected the recovered log or the settings.
    #[error("Raft failed to start from this log: {0}. Nothing was changed.")]
    Start(#[source] raft::Error),
    /// The only voter cannot elect itself.
    #[error("the only voter failed to elect itself: {0}")]
    Campaign(#[source] raft::Error),
    /// Raft accepted the snapshot at this index, but its data has not arrived.
    #[error("Raft accepted a snapshot at entry {0} whose data was never received")]
    SnapshotMissing(u64),
    /// The committed membership change at this index cannot be decoded.
    #[error(
        "entry {0} is a membership change that this release does not support. Nothing was lost: \
         start this node with the same release as the other nodes."
    )]
    ChangeUnknown(u64),
    /// Raft rejected a committed membership change.
    #[error(
        "Raft rejected the committed membership change in entry {index}: {source}. Nothing was \
         lost; please report this as a bug."
    )]
    ChangeRejected {
        /// The index of the change.
        index: u64,
        /// Raft's error.
        source: raft::Error,
    },
    /// The entry at this index could not be read while repairing a diverged state.
    #[error(
        "failed to read log entry {0} while replacing the diverged state of this node. The other nodes hold every acknowledged write: \
         check the disk, and start this node again."
    )]
    RepairRead(u64),
    /// The node was on hold at this request for too long.
    #[error(
        "request {0} was not cancelled, and no other node has sent a snapshot that includes it. Nothing was lost. \
         When this node restarts, it will try the request again. Give it more memory if possible."
    )]
    HoldTimedOut(RequestPosition),
}

/// The log is missing entries that this node has acknowledged to the leader.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node's log ends at entry {last}, but it had confirmed entry {acknowledged} to node \
     {leader}. Its disk has lost synced writes. The other nodes hold the data"
)]
pub struct LostEntries {
    pub(super) last: u64,
    pub(super) acknowledged: u64,
    pub(super) leader: u64,
}

/// The state has diverged so many times that another repair is unlikely to help.
#[derive(Debug, thiserror::Error)]
#[error(
    "the state of node {node_id} has diverged from the cluster's {DIVERGENCES_MAX} times within \
     an hour, last at entry {index}, so the node has stopped. The other nodes hold every \
     acknowledged write. If only this node diverges, run a memory test on its machine and check \
     that it runs the same build as the others. If several do, look for a script whose result \
     depends on the node. Then start this node again. It will replace its state before it serves \
     requests."
)]
pub struct RepeatedDivergence {
    pub(super) node_id: u64,
    pub(super) index: u64,
}
