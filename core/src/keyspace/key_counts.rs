//! Counts the keys of a database by slot and stratum, so that a key can be found by its rank.

use alloc::vec;
use alloc::vec::Vec;

use super::classes::{Strata, Stratum};
use crate::base::key_hash::SLOTS;

/// The number of adjacent slots that share their counts.
pub(super) const BUCKET_SLOTS: usize = 16;
const BUCKETS: usize = SLOTS / BUCKET_SLOTS;

/// A Fenwick tree over buckets of slots for each stratum that has had a key.
#[derive(Debug, Default)]
pub(super) struct KeyCounts {
    trees: Vec<Vec<u32>>,
    /// The strata that have keys.
    used: Strata,
}

/// The bucket that holds the key with some rank.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    pub(super) first_slot: usize,
    /// The number of keys in the bucket that are in the selected strata.
    pub(super) keys: usize,
    /// The rank of the key among them.
    pub(super) rank: usize,
}

impl KeyCounts {
    /// Counts a key that was added to a slot, or removed from it.
    pub(super) fn count(&mut self, slot: u16, stratum: Stratum, is_added: bool) {
        if !self.used.contains(stratum) {
            self.start_using(stratum);
        }
        let tree = &mut self.trees[stratum.index()];
        let mut at = usize::from(slot) / BUCKET_SLOTS + 1;
        while let Some(count) = tree.get_mut(at) {
            *count = if is_added { *count + 1 } else { *count - 1 };
            at += at.isolate_lowest_one();
        }
        if !is_added && tree[BUCKETS] == 0 {
            self.used = self.used.iter().filter(|it| *it != stratum).collect();
        }
    }

    #[cold]
    fn start_using(&mut self, stratum: Stratum) {
        self.used = self.used.union(stratum.into());
        self.trees.resize(Stratum::COUNT, Vec::new());
        if self.trees[stratum.index()].is_empty() {
            self.trees[stratum.index()] = vec![0; BUCKETS + 1];
        }
    }

    #[inline]
    fn node(&self, at: usize, strata: Strata) -> usize {
        self.used.intersection(strata).iter().map(|it| self.trees[it.index()][at] as usize).sum()
    }

    /// Returns the number of keys in `strata`.
    pub(super) fn total(&self, strata: Strata) -> usize {
        self.node(BUCKETS, strata)
    }

    /// Returns the number of keys in the slots below `end`, a multiple of [`BUCKET_SLOTS`].
    pub(super) fn below(&self, end: usize) -> usize {
        let (mut at, mut keys) = (end / BUCKET_SLOTS, 0);
        while at > 0 {
            keys += self.node(at, Strata::ALL);
            at &= at - 1;
        }
        keys
    }

    /// Finds the key at `rank` among those in `strata`, in slot order.
    pub(super) fn find(&self, strata: Strata, mut rank: usize) -> Option<Bucket> {
        let (mut at, mut keys, mut step) = (0, self.total(strata), BUCKETS / 2);
        while step > 0 {
            let first_half = self.node(at + step, strata);
            if first_half <= rank {
                (at, rank, keys) = (at + step, rank - first_half, keys - first_half);
            } else {
                keys = first_half;
            }
            step /= 2;
        }
        (rank < keys).then_some(Bucket { first_slot: at * BUCKET_SLOTS, keys, rank })
    }
}
