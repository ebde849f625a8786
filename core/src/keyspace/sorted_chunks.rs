//! A sorted set of small values that needs little more memory than the values themselves.
//!
//! The nodes of a `BTreeSet` stay half empty if values are inserted in ascending order, as
//! deadlines are. This set is a B+ tree whose leaves are vectors of almost the exact size.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// A chunk with more values is split.
const CHUNK_VALUES_MAX: usize = 64;
/// A chunk with fewer values is merged into its predecessor.
const CHUNK_VALUES_MIN: usize = CHUNK_VALUES_MAX / 4;
/// How many values a chunk grows by.
const GROWTH_VALUES: usize = 8;

/// A sorted set. `T::default()` must be the smallest value.
#[derive(Debug, Default)]
pub(super) struct SortedChunks<T> {
    /// Each key is a lower bound for its chunk, and above all earlier chunks. No chunk is empty.
    chunks: BTreeMap<T, Vec<T>>,
}

impl<T: Copy + Default + Ord> SortedChunks<T> {
    pub(super) fn insert(&mut self, value: T) {
        let Some((_, chunk)) = self.chunks.range_mut(..=value).next_back() else {
            self.chunks.insert(T::default(), alloc::vec![value]);
            return;
        };
        let Err(position) = chunk.binary_search(&value) else { return };
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH_VALUES);
        }
        chunk.insert(position, value);
        if let Some(upper) = split_if_large(chunk) {
            self.chunks.insert(upper[0], upper);
        }
    }

    /// Removes a value. Returns whether it was present.
    pub(super) fn remove(&mut self, value: T) -> bool {
        let mut earlier = self.chunks.range_mut(..=value);
        let Some((&bound, chunk)) = earlier.next_back() else { return false };
        let Ok(position) = chunk.binary_search(&value) else { return false };
        chunk.remove(position);
        if chunk.len() < CHUNK_VALUES_MIN
            && let Some((_, previous)) = earlier.next_back()
        {
            previous.reserve_exact(chunk.len());
            previous.append(chunk);
            let upper = split_if_large(previous);
            self.chunks.remove(&bound);
            self.chunks.extend(upper.map(|upper| (upper[0], upper)));
        } else if chunk.is_empty() {
            self.chunks.remove(&bound);
        } else if chunk.capacity() - chunk.len() >= 2 * GROWTH_VALUES {
            chunk.shrink_to_fit();
        }
        true
    }

    pub(super) fn first(&self) -> Option<T> {
        self.chunks.first_key_value().map(|(_, chunk)| chunk[0])
    }

    /// Returns the first value that is not below `from`.
    pub(super) fn first_from(&self, from: T) -> Option<T> {
        let mut chunks =
            self.chunks.range(..from).next_back().into_iter().chain(self.chunks.range(from..));
        chunks.find_map(|(_, it)| it.get(it.partition_point(|it| *it < from)).copied())
    }

    /// Iterates over the values in ascending order.
    #[cfg(test)]
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = T> {
        self.chunks.values().flatten().copied()
    }

    /// Removes a few values. Returns false if the set was empty.
    pub(super) fn free_step(&mut self) -> bool {
        self.chunks.pop_first().is_some()
    }
}

/// Takes the upper half of a chunk that is too large.
fn split_if_large<T>(chunk: &mut Vec<T>) -> Option<Vec<T>> {
    (chunk.len() > CHUNK_VALUES_MAX).then(|| {
        let upper = chunk.split_off(chunk.len() / 2);
        chunk.shrink_to_fit();
        upper
    })
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn behaves_like_a_btree_set_and_stays_dense() {
        for slope in [-1, 0, 1] {
            let (mut set, mut model) = (SortedChunks::default(), BTreeSet::new());
            let mut rng = Rng::seeded(1);
            for step in 0..60_000_i64 {
                let value = (100_000 + slope * step / 4).unsigned_abs() + rng.below(5000);
                // The set grows and shrinks in turn.
                if rng.below(10) < [8, 1][(step / 10_000 % 2) as usize] {
                    set.insert(value);
                    model.insert(value);
                } else {
                    assert_eq!(set.remove(value), model.remove(&value));
                }
                assert_eq!(set.first(), model.first().copied());
            }
            assert!(set.iter().eq(model.iter().copied()));
            let capacity: usize = set.chunks.values().map(Vec::capacity).sum();
            assert!(capacity < model.len() * 3 / 2, "{capacity} for {}", model.len());
            assert!(set.chunks.len() <= model.len() / CHUNK_VALUES_MIN + 1);
            assert!(model.iter().all(|value| set.remove(*value)) && !set.free_step());
        }
    }
}
