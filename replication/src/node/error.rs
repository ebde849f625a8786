//! Why the Raft node cannot start or continue.

use super::repair::DIVERGENCES_MAX;

/// A failure after which the node stops at once.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// `NodeConfig::election_ticks` is too small.
    #[error("an election timeout has 3 ticks at the least. Nothing was changed.")]
    ElectionTimeoutTooShort,
    /// Raft rejects the recovered log or the settings.
    #[error("raft can't start from this log: {0}. Nothing was changed.")]
    Start(#[source] raft::Error),
    /// The only voter cannot elect itself.
    #[error("raft can't lead alone: {0}")]
    Campaign(#[source] raft::Error),
    /// Raft wants to install the snapshot of this index, but its state has not arrived.
    #[error("raft took on a snapshot of entry {0} that never came")]
    SnapshotMissing(u64),
    /// The committed membership change at this index cannot be decoded.
    #[error(
        "entry {0} changes the members in a way that this release does not know. Nothing was lost: start this node with the release that \
         the others run."
    )]
    ChangeUnknown(u64),
    /// Raft rejects a committed membership change.
    #[error(
        "raft refuses the committed change of members in entry {index}: {source}. Nothing was lost; please report it."
    )]
    ChangeRejected {
        /// The index of the change.
        index: u64,
        /// Raft's error.
        source: raft::Error,
    },
    /// The entry at this index cannot be read for the repair of a diverged state.
    #[error(
        "failed to read log entry {0} while replacing the diverged state of this node. The other nodes hold every acknowledged write: \
         check the disk, and start this node again."
    )]
    RepairRead(u64),
}

/// The log lacks entries that this node has acknowledged to the leader.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node's log ends at entry {last}, but it had confirmed entry {acknowledged} to node {leader}. Its disk has lost what it \
     promised to keep. The other nodes hold the data"
)]
pub struct LostEntries {
    pub(super) last: u64,
    pub(super) acknowledged: u64,
    pub(super) leader: u64,
}

/// The state has diverged so often that another repair is unlikely to help.
#[derive(Debug, thiserror::Error)]
#[error(
    "the state of node {node_id} has diverged from the cluster's {DIVERGENCES_MAX} times within an hour, last at entry {index}, so \
     the node has stopped. The other nodes hold every acknowledged write. If only this node diverges, test the memory of its \
     machine and check that it runs the same build as the others. If several do, look for a script whose result depends on the \
     node. Then start this node again: it replaces its state before it serves."
)]
pub struct RepeatedDivergence {
    pub(super) node_id: u64,
    pub(super) index: u64,
}
