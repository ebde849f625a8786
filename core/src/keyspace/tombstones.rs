//! Records the most recently deleted keys. If a client watches a missing key, EXEC must detect
//! whether the key has since been created and deleted again.
//!
//! A slot records only its last deletion, without the key. Relying on that alone would abort
//! transactions because of unrelated keys, and some clients treat an abort as a real conflict (arq
//! drops the job).

use alloc::collections::VecDeque;

/// The number of deletions retained, about one second's worth under load. An older WATCH falls back
/// to the last deletion in its slot.
const TOMBSTONES_MAX: usize = 8192;

/// The most recently deleted keys. This is replicated state, because it affects the result of EXEC.
#[derive(Debug, Default)]
pub(crate) struct Tombstones {
    /// The id of each deleted key and the revision of its last change, oldest first.
    latest: VecDeque<(u64, u64)>,
    /// The list includes every deleted key whose last change came after this revision.
    complete_after: u64,
}

/// Combines a key's hash and its database number into one id.
const fn key_id(db: usize, hash: u64) -> u64 {
    hash ^ (db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Tombstones {
    /// Records a committed deletion, and evicts the oldest one if the list is full.
    pub(crate) fn push(&mut self, db: usize, hash: u64, changed: u64) {
        if self.latest.len() >= TOMBSTONES_MAX
            && let Some((_, evicted)) = self.latest.pop_front()
        {
            self.complete_after = self.complete_after.max(evicted);
        }
        self.latest.push_back((key_id(db, hash), changed));
    }

    /// Discards all tombstones. Must be called when the hash key changes.
    pub(crate) fn reset(&mut self, revision: u64) {
        *self = Self { latest: VecDeque::new(), complete_after: revision };
    }

    /// Returns whether the key was modified after `revision` and then deleted. Returns `None` if
    /// the tombstones do not go back that far.
    pub(crate) fn was_deleted_since(&self, db: usize, hash: u64, revision: u64) -> Option<bool> {
        let wanted_id = key_id(db, hash);
        let is_match = |(id, changed): &(u64, u64)| *id == wanted_id && *changed > revision;
        (revision >= self.complete_after).then(|| self.latest.iter().any(is_match))
    }

    /// Returns the revision after which the list is complete, and the list, for a snapshot.
    pub(crate) const fn to_snapshot(&self) -> (u64, &VecDeque<(u64, u64)>) {
        (self.complete_after, &self.latest)
    }

    /// Rebuilds the tombstones from the output of [`Self::to_snapshot`].
    pub(crate) const fn from_snapshot(complete_after: u64, latest: VecDeque<(u64, u64)>) -> Self {
        Self { latest, complete_after }
    }
}
