//! Checkpoints: the entries at which replicas compare the digests of their states, and the reports
//! that they exchange.

use steadfast_base::entry::DIGEST_VERSION;
use steadfast_base::stamp::UnixMillis;

use super::flushes::LastFlushes;

/// The maximum number of entries between two checkpoints.
const CHECKPOINT_EVERY: u64 = 64;
/// Log time is divided into periods of this length, and the first entry in each period is also a
/// checkpoint. After being idle for this long, the leader proposes an entry if the latest state has
/// not been compared yet.
pub(crate) const CHECKPOINT_EVERY_MS: u64 = 10_000;

/// The digest of the state at an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// The applied index.
    pub index: u64,
    /// `StateMachine::digest` at that index.
    pub digest: u128,
}

/// A digest that a node has stored in its log, so that a later replay can be verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordedDigest {
    /// The index of the entry after which the digest was computed.
    pub index: u64,
    /// The digest.
    pub digest: u128,
    /// The `DIGEST_VERSION` of the release that computed the digest.
    pub version: u32,
}

impl From<Checkpoint> for RecordedDigest {
    fn from(Checkpoint { index, digest }: Checkpoint) -> Self {
        Self { index, digest, version: DIGEST_VERSION }
    }
}

/// The digests in one record of the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordedDigests {
    /// The digest of the state at a checkpoint that the voters have confirmed.
    pub state: Option<RecordedDigest>,
    /// The digest of the keys that the last flush removed. No later state digest covers them.
    pub flush: Option<RecordedDigest>,
    /// The last flush of each database.
    pub last_flushes: Option<LastFlushes>,
}

/// Returns whether the entry at `index` is a checkpoint. `before` and `after` are the log times of
/// the state before and after the entry. The result depends only on the log, so it is the same on
/// every node.
pub const fn is_checkpoint(index: u64, before: UnixMillis, after: UnixMillis) -> bool {
    index.is_multiple_of(CHECKPOINT_EVERY)
        || before.0 / CHECKPOINT_EVERY_MS != after.0 / CHECKPOINT_EVERY_MS
}

/// A message about the state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateReport {
    /// The sender's digest at an index, unless `kind` is `Diverged`.
    pub checkpoint: Checkpoint,
    /// Why the report was sent.
    pub kind: ReportKind,
}

/// Why a node sends a `StateReport`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    /// The sender has reached the checkpoint, or is replying to another report.
    Digest,
    /// The sender has not confirmed the checkpoint yet, and requests the receiver's digest.
    Query,
    /// The sender is the leader, and its digest has won at the checkpoint.
    Decision {
        /// The sender's term.
        term: u64,
    },
    /// The sender has diverged and withdraws its digests. The report's checkpoint holds the winning
    /// digest.
    Diverged {
        /// The lowest index of a snapshot that can replace the sender's state, or 0 if the sender
        /// does not currently need a snapshot.
        snapshot_from: u64,
    },
}

/// Whether the state of a node may be served to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum StateHealth {
    /// No mismatch is known.
    Healthy = 0,
    /// A voter has a different state, and too few voters have reported to determine which state is
    /// correct. The node does not serve clients.
    Disputed = 1,
    /// A different state has won the comparison. The node does not serve clients until its state is
    /// replaced.
    Diverged = 2,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_entry_of_each_period_is_checkpoint() {
        let is = |index, before, after| is_checkpoint(index, UnixMillis(before), UnixMillis(after));
        assert!(is(64, 5, 5) && !is(65, 5, 5) && !is(65, 5, 9_999));
        assert!(is(65, 9_999, 10_000) && is(66, 10_000, 75_000) && !is(67, 75_000, 79_999));
    }
}
