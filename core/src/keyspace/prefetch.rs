//! Prefetches a group of keys that are about to be looked up, so that their cache misses overlap
//! (Chen et al., "Improving hash join performance through prefetching", 2004).
//!
//! The slots and hashes of the keys are cached, and are retrieved by comparing key bytes. A wrong
//! prediction therefore only costs time and cannot affect the state.

use alloc::vec::Vec;
use core::ops::Range;

use super::Keyspace;
use super::slot::SlotRef;
use crate::base::key_hash::{hash_of, slot_of};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;

/// Longer arguments are more likely to be scripts than keys, and are expensive to hash.
const KEY_BYTES_MAX: usize = 256;

/// Whether the prefetched keys will be read or written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PrefetchIntent {
    Read,
    Write,
}

/// The most recently prefetched keys.
#[derive(Debug, Default)]
pub(super) struct PrefetchCache {
    /// The concatenated keys.
    bytes: Vec<u8>,
    keys: Vec<PrefetchedKey>,
    /// The index of the most recently looked-up key. Earlier keys are no longer searched.
    current: usize,
}

#[derive(Debug)]
struct PrefetchedKey {
    bytes: Range<usize>,
    tail: u64,
    slot: u16,
    hash: u64,
}

impl PrefetchedKey {
    /// Compares eight bytes at a time, because a call of `memcmp` costs more for a key of usual length.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs for every lookup
    fn matches(&self, key: &[u8], bytes: &[u8]) -> bool {
        self.tail == tail_of(key) && {
            let own = &bytes[self.bytes.clone()];
            // The tail covers the bytes after these words.
            let words = key[..key.len().saturating_sub(1)].as_chunks::<8>().0;
            own.len() == key.len() && words.iter().zip(own.as_chunks().0).all(|(a, b)| a == b)
        }
    }
}

/// Returns the last eight bytes of a key, or all of a shorter one. They distinguish most keys.
#[inline]
fn tail_of(key: &[u8]) -> u64 {
    match key.last_chunk() {
        Some(tail) => u64::from_le_bytes(*tail),
        None => key.iter().fold(0, |tail, byte| tail << 8 | u64::from(*byte)),
    }
}

impl Keyspace {
    /// Prefetches the memory needed to look up the first `PREFETCHED_KEYS_MAX` of the given
    /// (database, key) pairs.
    pub(crate) fn prefetch<'k>(
        &self,
        intent: PrefetchIntent,
        lookups: impl Iterator<Item = (usize, &'k [u8])>,
    ) {
        let PrefetchCache { bytes, keys, current } = &mut *self.prefetched.borrow_mut();
        bytes.clear();
        keys.clear();
        *current = 0;
        // Run each stage for all keys before the next stage, so that a cache miss on one key does
        // not delay the others.
        let mut slots = [SlotRef::EMPTY; PREFETCHED_KEYS_MAX];
        for (db, key) in lookups.take(PREFETCHED_KEYS_MAX) {
            if key.len() > KEY_BYTES_MAX {
                continue;
            }
            if keys.last().is_some_and(|last| last.matches(key, bytes)) {
                continue; // same key as the previous one, as is common with queues
            }
            let slot = slot_of(key);
            slots[keys.len()] = self.databases[db].slots.at(slot);
            slots[keys.len()].prefetch_index();
            keys.push(PrefetchedKey {
                bytes: bytes.len()..bytes.len() + key.len(),
                tail: tail_of(key),
                slot,
                hash: 0,
            });
            bytes.extend_from_slice(key);
        }
        for (slot, key) in slots.iter().zip(&mut *keys) {
            slot.prefetch_addresses();
            if intent == PrefetchIntent::Write {
                slot.prefetch_digest();
            }
            key.hash = hash_of(self.hash_key, &bytes[key.bytes.clone()]);
        }
        for (slot, key) in slots.iter().zip(&*keys) {
            slot.prefetch_table_entry(key.hash);
        }
        for (slot, key) in slots.iter().zip(&*keys) {
            slot.prefetch_item(key.hash);
        }
    }

    /// Returns the slot of a key, from the prefetch cache if possible.
    #[inline(always)]
    #[allow(clippy::inline_always)] // a call would cost much of what the cache saves
    pub(crate) fn slot_of(&self, key: &[u8]) -> u16 {
        let PrefetchCache { bytes, keys, current } = &*self.prefetched.borrow();
        // Before its lookup, a key is the one that was last looked up or the next one.
        let is_key = |cached: &&PrefetchedKey| cached.matches(key, bytes);
        let cached =
            keys.get(*current + 1).filter(is_key).or_else(|| keys.get(*current).filter(is_key));
        cached.map_or_else(|| slot_of(key), |cached| cached.slot)
    }

    /// Returns the slot and the hash of a key, from the prefetch cache if possible.
    #[inline]
    pub(crate) fn slot_and_hash(&self, key: &[u8]) -> (u16, u64) {
        let PrefetchCache { bytes, keys, current } = &mut *self.prefetched.borrow_mut();
        for (skipped, cached) in keys[*current..].iter().enumerate() {
            if cached.matches(key, bytes) {
                *current += skipped;
                return (cached.slot, cached.hash);
            }
        }
        (slot_of(key), hash_of(self.hash_key, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn cached_key_matches_only_the_same_bytes() {
        let zeros = [0; 26];
        for length in 0..zeros.len() {
            let (bytes, tail) = (0..length, tail_of(&zeros[..length]));
            let cached = PrefetchedKey { bytes, tail, slot: 0, hash: 0 };
            for other in 0..zeros.len() {
                assert_eq!(cached.matches(&zeros[..other], &zeros), other == length);
            }
            for at in 0..length {
                let mut key = zeros;
                key[at] = 1;
                assert!(!cached.matches(&key[..length], &zeros), "byte {at} of {length}");
            }
        }
    }

    /// Covers wrong predictions, any lookup order, and a change of the hash key.
    #[test]
    fn prefetching_does_not_change_slot_or_hash() {
        let keys =
            [&b""[..], b"a", b"b", b"one:tail", b"two:tail", b"{a}tail", &[7; KEY_BYTES_MAX + 1]];
        let (mut keyspace, mut rng) = (Keyspace::default(), Rng::seeded(1));
        let mut random_key = || keys[rng.below(keys.len() as u64) as usize];
        for round in 0..200 {
            keyspace
                .prefetch(PrefetchIntent::Write, (0..round % 20).map(|at| (2 * at, random_key())));
            if round % 3 == 0 {
                keyspace.set_hash_key([round as u64, 1]);
            }
            for key in core::iter::repeat_with(&mut random_key).take(20) {
                assert_eq!(
                    keyspace.slot_and_hash(key),
                    (slot_of(key), hash_of(keyspace.hash_key, key))
                );
            }
        }
    }
}
