//! Keys that are about to be looked up, prefetched together: what stands in no cache is waited for once, and not for each key and each step
//! on the way to it (group prefetching: Chen and others, "Improving hash join performance through prefetching", 2004). Their slots and
//! hashes are kept, and found again by the keys' bytes: so a wrong guess costs time, and nothing of the state depends on any.

use alloc::vec::Vec;
use core::ops::Range;

use super::Keyspace;
use super::slot::SlotRef;
use crate::base::key_hash::{hash_of, slot_of};
use crate::base::prefetch::PREFETCHED_KEYS_MAX;

/// What is longer is rather a script than a key, and would take long to hash.
const KEY_BYTES_MAX: usize = 256;

/// What keys are looked up for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Intent {
    Read,
    Write,
}

/// The keys that were prefetched last.
#[derive(Debug, Default)]
pub(super) struct Prefetched {
    /// All of them, one behind the other.
    bytes: Vec<u8>,
    keys: Vec<Hashed>,
    /// The one that was asked for last: those before it have had their turn.
    current: usize,
}

#[derive(Debug)]
struct Hashed {
    bytes: Range<usize>,
    tail: u32,
    slot: u16,
    hash: u64,
}

impl Hashed {
    #[inline]
    fn is_of(&self, key: &[u8], bytes: &[u8]) -> bool {
        self.tail == tail_of(key) && bytes[self.bytes.clone()] == *key
    }
}

/// The last bytes of a key, by which most are told apart.
fn tail_of(key: &[u8]) -> u32 {
    key.last_chunk().map_or(0, |tail| u32::from_le_bytes(*tail))
}

impl Keyspace {
    /// Prefetches what it takes to look up the first of these keys, each in its database.
    pub(crate) fn prefetch<'k>(
        &self,
        intent: Intent,
        wanted: impl Iterator<Item = (usize, &'k [u8])>,
    ) {
        let Prefetched { bytes, keys, current } = &mut *self.prefetched.borrow_mut();
        bytes.clear();
        keys.clear();
        *current = 0;
        // Each step for all of them before the next: what one of them waits for does not hold up the others.
        let mut slots = [SlotRef::EMPTY; PREFETCHED_KEYS_MAX];
        for (db, key) in wanted.take(PREFETCHED_KEYS_MAX) {
            if key.len() > KEY_BYTES_MAX {
                continue;
            }
            if keys.last().is_some_and(|last| last.is_of(key, bytes)) {
                continue; // a queue, say
            }
            let slot = slot_of(key);
            slots[keys.len()] = self.databases[db].slots.at(slot);
            slots[keys.len()].prefetch_index();
            keys.push(Hashed {
                bytes: bytes.len()..bytes.len() + key.len(),
                tail: tail_of(key),
                slot,
                hash: 0,
            });
            bytes.extend_from_slice(key);
        }
        for (slot, key) in slots.iter().zip(&mut *keys) {
            slot.prefetch_places();
            if intent == Intent::Write {
                slot.prefetch_digest();
            }
            key.hash = hash_of(self.hash_key, &bytes[key.bytes.clone()]);
        }
        for (slot, key) in slots.iter().zip(&*keys) {
            slot.prefetch_listed(key.hash);
        }
        for (slot, key) in slots.iter().zip(&*keys) {
            slot.prefetch_item(key.hash);
        }
    }

    /// The slot of a key, and its hash there.
    #[inline]
    pub(crate) fn address(&self, key: &[u8]) -> (u16, u64) {
        let Prefetched { bytes, keys, current } = &mut *self.prefetched.borrow_mut();
        for (passed, known) in keys[*current..].iter().enumerate() {
            if known.is_of(key, bytes) {
                *current += passed;
                return (known.slot, known.hash);
            }
        }
        (slot_of(key), hash_of(self.hash_key, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Whatever was guessed, in whatever order keys come then, and also behind a new hash key: each is looked for where it is.
    #[test]
    fn no_guess_moves_a_key() {
        let keys =
            [&b""[..], b"a", b"b", b"one:tail", b"two:tail", b"{a}tail", &[7; KEY_BYTES_MAX + 1]];
        let (mut keyspace, mut rng) = (Keyspace::default(), Rng::seeded(1));
        let mut draw = || keys[rng.below(keys.len() as u64) as usize];
        for round in 0..200 {
            keyspace.prefetch(Intent::Write, (0..round % 20).map(|at| (2 * at, draw())));
            if round % 3 == 0 {
                keyspace.set_hash_key([round as u64, 1]);
            }
            for key in core::iter::repeat_with(&mut draw).take(20) {
                assert_eq!(keyspace.address(key), (slot_of(key), hash_of(keyspace.hash_key, key)));
            }
        }
    }
}
