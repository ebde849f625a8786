//! Compares a replay of the log with the digests that the node recorded when it first applied it.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use steadfast_base::entry::DIGEST_VERSION;
use steadfast_base::entry::cancel::Cancellations;

use super::checkpoint::{RecordedDigest, RecordedDigests};

/// The reason why a replay cannot be confirmed. Holds the index of the entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DigestError {
    /// An entry up to this one was altered, or this release applies it differently.
    #[error(
        "digest mismatch at entry {0}: the replayed state differs from the state that the node had"
    )]
    Mismatch(u64),
    /// The digest says nothing about the replay.
    #[error(
        "the digest at entry {0} was recorded by a release with another digest algorithm, so the \
         replay cannot be checked"
    )]
    OtherVersion(u64),
}

/// The digests in a log, by the index of their entry.
#[derive(Debug, Clone, Default)]
pub struct LogDigests {
    state: BTreeMap<u64, RecordedDigest>,
    flush: BTreeMap<u64, RecordedDigest>,
    snapshot: BTreeMap<u64, u128>,
}

impl LogDigests {
    /// Adds the digests of the next record. If an entry was applied again after a restart, its
    /// first digest is the original and is kept.
    pub fn add(&mut self, &RecordedDigests { state, flush, .. }: &RecordedDigests) {
        for (digests, recorded) in [(&mut self.state, state), (&mut self.flush, flush)] {
            if let Some(recorded) = recorded {
                digests.entry(recorded.index).or_insert(recorded);
            }
        }
    }

    /// Adds the digest of the snapshot at `index`. A replay must match it as well as the log's.
    pub fn add_snapshot(&mut self, index: u64, digest: u128) {
        self.snapshot.insert(index, digest);
        self.state.entry(index).or_insert(RecordedDigest {
            index,
            digest,
            version: DIGEST_VERSION,
        });
    }

    /// Removes the digests of cancelled entries. A process that never served may have run their
    /// requests before they were cancelled.
    pub fn remove_cancelled(&mut self, cancellations: &Cancellations) {
        for digests in [&mut self.state, &mut self.flush] {
            digests.retain(|index, _| cancellations.covering(*index).is_none());
        }
    }

    /// Returns the indexes in `range` that have a digest of the state, in order.
    pub fn states_in(&self, range: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = u64> {
        indexes_in(&self.state, range)
    }

    /// Returns the indexes in `range` that have a digest of flushed keys, in order.
    pub fn flushes_in(&self, range: RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = u64> {
        indexes_in(&self.flush, range)
    }

    /// Returns the digest of the keys that the entry at `index` has flushed, if it is recorded and
    /// this release can compare it.
    pub fn flushed_at(&self, index: u64) -> Option<u128> {
        self.flush.get(&index).filter(|it| it.version == DIGEST_VERSION).map(|it| it.digest)
    }

    /// Compares the result of the entry at `index` with its digests. `flushed` is the digest of the
    /// keys that it has flushed, and `state` computes that of the state. Returns whether the entry
    /// has a digest.
    ///
    /// # Errors
    /// A digest differs, or has another version.
    pub fn check(
        &self,
        index: u64,
        flushed: u128,
        state: impl Fn() -> u128,
    ) -> Result<bool, DigestError> {
        let state = LazyCell::new(state);
        if self.snapshot.get(&index).is_some_and(|digest| *digest != *state) {
            return Err(DigestError::Mismatch(index));
        }
        let flush = self.flush.get(&index).map(|recorded| (recorded, flushed));
        let state = self.state.get(&index).map(|recorded| (recorded, *state));
        for (recorded, digest) in flush.into_iter().chain(state) {
            if recorded.version != DIGEST_VERSION {
                return Err(DigestError::OtherVersion(index));
            }
            if recorded.digest != digest {
                return Err(DigestError::Mismatch(index));
            }
        }
        Ok(flush.or(state).is_some())
    }
}

fn indexes_in(
    digests: &BTreeMap<u64, RecordedDigest>,
    range: RangeInclusive<u64>,
) -> impl DoubleEndedIterator<Item = u64> {
    let found = (!range.is_empty()).then(|| digests.range(range));
    found.into_iter().flatten().map(|(index, _)| *index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_in_the_log_does_not_hide_that_of_a_snapshot() {
        let state = Some(RecordedDigest { index: 7, digest: 1, version: DIGEST_VERSION });
        let mut digests = LogDigests::default();
        digests.add(&RecordedDigests { state, ..RecordedDigests::default() });
        digests.add_snapshot(7, 2);
        assert_eq!(digests.check(7, 0, || 1), Err(DigestError::Mismatch(7)));
    }
}
