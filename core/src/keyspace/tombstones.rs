//! The latest deletions, key by key. WATCH on a missing key must know whether the key was there in between. A slot remembers when a key
//! of it was deleted last, whichever that was: alone, it would stop transactions for keys that are none of their business, and who takes
//! that for a conflict drops what it was about to do (arq drops the job).

use alloc::collections::VecDeque;

/// So many are remembered: in a busy state those of the last second. Who has watched for longer may meet his slot's last deletion instead.
const KEPT: usize = 8192;

/// See the file's head. Part of the state: every replica must say the same.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// For each, oldest first: what names the key, and the revision of its last change.
    latest: VecDeque<(u64, u64)>,
    /// Of keys that changed after this revision, no deletion is forgotten.
    known_from: u64,
}

/// A key by its hash, and its database's number.
const fn name(db: usize, hash: u64) -> u64 {
    hash ^ (db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Deletions {
    /// Records a committed deletion, and forgets the oldest one if there are too many.
    pub(crate) fn push(&mut self, db: usize, hash: u64, changed: u64) {
        if self.latest.len() >= KEPT
            && let Some((_, forgotten)) = self.latest.pop_front()
        {
            self.known_from = self.known_from.max(forgotten);
        }
        self.latest.push_back((name(db, hash), changed));
    }

    /// Forgets all: from now on keys have other hashes.
    pub(crate) fn forget(&mut self, revision: u64) {
        *self = Self { latest: VecDeque::new(), known_from: revision };
    }

    /// Whether a key that changed after `revision` was deleted; none if that is forgotten.
    pub(crate) fn has(&self, db: usize, hash: u64, revision: u64) -> Option<bool> {
        let name = name(db, hash);
        let is_it = |(one, changed): &(u64, u64)| *one == name && *changed > revision;
        (revision >= self.known_from).then(|| self.latest.iter().any(is_it))
    }

    /// All of it as numbers, for a snapshot.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        let latest = self.latest.iter().flat_map(|(name, changed)| [*name, *changed]);
        core::iter::once(self.known_from).chain(latest)
    }

    /// What [`Self::numbers`] has told.
    pub(crate) const fn restored(known_from: u64, latest: VecDeque<(u64, u64)>) -> Self {
        Self { latest, known_from }
    }
}
