//! Checkpoints: the entries at which replicas compare the digests of their states, and the reports that they exchange.

use steadfast_core::base::stamp::UnixMillis;

/// The most entries between two checkpoints.
const CHECKPOINT_EVERY: u64 = 64;
/// The first entry in each such period of log time is also a checkpoint. After an idle period of this length, the leader proposes an entry
/// if the last entries have not been compared.
pub(crate) const CHECKPOINT_EVERY_MS: u64 = 10_000;

/// The digest of the state at an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The applied index.
    pub index: u64,
    /// `StateMachine::digest` at that index.
    pub digest: u128,
}

/// Whether the entry at `index` is a checkpoint. `before` and `after` are the log times of the state before and after the entry. The result
/// depends only on the log, so it is the same on every node.
pub const fn is_checkpoint(index: u64, before: UnixMillis, after: UnixMillis) -> bool {
    index.is_multiple_of(CHECKPOINT_EVERY)
        || before.0 / CHECKPOINT_EVERY_MS != after.0 / CHECKPOINT_EVERY_MS
}

/// A message about the state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateReport {
    /// The sender's digest at an index, except in a report of the kind `Diverged`.
    pub checkpoint: Checkpoint,
    /// Why the report was sent.
    pub kind: ReportKind,
}

/// Why a node sends a `StateReport`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    /// The sender has reached the checkpoint, or answers another report.
    Digest,
    /// The sender has no verdict on the checkpoint yet, and asks for the receiver's digest.
    Query,
    /// The sender leads, and its digest has won at the checkpoint.
    Decision {
        /// The sender's term.
        term: u64,
    },
    /// The sender has diverged and withdraws its digests. The checkpoint holds the digest that won against it.
    Diverged {
        /// The lowest index of a snapshot that can replace the sender's state; 0 if the sender needs none at the moment.
        snapshot_from: u64,
    },
}

/// Whether the state of a node may be served to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum StateHealth {
    /// Nothing speaks against the state.
    Healthy = 0,
    /// A voter has a different state, and too few voters have reported to tell which one is right. The node does not serve.
    Disputed = 1,
    /// Another state has won. The node does not serve until its state is replaced.
    Diverged = 2,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries that come slowly are compared at the first of each period, whatever their number.
    #[test]
    fn log_time_makes_checkpoints() {
        let is = |index, before, after| is_checkpoint(index, UnixMillis(before), UnixMillis(after));
        assert!(is(64, 5, 5) && !is(65, 5, 5) && !is(65, 5, 9_999));
        assert!(is(65, 9_999, 10_000) && is(66, 10_000, 75_000) && !is(67, 75_000, 79_999));
    }
}
