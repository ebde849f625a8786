//! Maps the positions and hashes of a slot's items to arena addresses. The index holds only the
//! data that every lookup reads, so that it stays in the CPU cache even with many slots.
//!
//! Positions are stored in blocks of eight. Each block is one word that holds a tag byte from each
//! item's hash, followed by eight addresses. A slot with up to 128 keys is searched by scanning the
//! tags, eight at a time. This covers a database of about two million keys. Larger slots use a hash
//! table.

use alloc::boxed::Box;
use alloc::vec::Vec;

use hashbrown::HashTable;

use crate::base::key_hash::equal_bytes;
use crate::base::prefetch::prefetch;
use crate::keyspace::arena::moved;

/// The maximum number of keys that a slot can hold without needing a hash table. The table is
/// dropped when the slot shrinks to half this size.
const LINEAR_SCAN_MAX: usize = 128;
/// Words per block: one for the tags, and eight addresses.
const BLOCK_WORDS: usize = 9;
const IN_TABLE: &str = "the table contains the position of every item";

/// The arena addresses of a slot's items, searchable by position and by hash.
#[derive(Debug, Default)]
pub(crate) struct SlotIndex {
    words: Vec<u64>,
    /// Maps hashes to positions. Only large slots have a table.
    table: Option<Box<HashTable<u32>>>,
}

/// Returns the word index and the bit offset of a position's tag.
const fn tag_at(position: usize) -> (usize, usize) {
    (position / 8 * BLOCK_WORDS, position % 8 * 8)
}

const fn word_at(position: usize) -> usize {
    position / 8 * BLOCK_WORDS + 1 + position % 8
}

/// Returns the tag byte of a hash. It is independent of the slot number and of the bits that the
/// hash table examines first.
const fn tag_of(hash: u64) -> u64 {
    hash >> 24 & 0xFF
}

impl SlotIndex {
    pub(crate) const EMPTY: Self = Self { words: Vec::new(), table: None };

    pub(crate) const fn len(&self) -> usize {
        self.words.len() - self.words.len().div_ceil(BLOCK_WORDS)
    }

    /// Returns the arena address of the item at `position`.
    pub(crate) fn address(&self, position: usize) -> u64 {
        self.words[word_at(position)]
    }

    pub(crate) fn set_address(&mut self, position: usize, address: u64) {
        self.words[word_at(position)] = address;
    }

    /// Moves a small index to a new allocation, and returns the old one. Leaves a large index alone.
    pub(super) fn reallocate(&mut self) -> Option<Self> {
        let words = self.table.is_none().then(|| moved(&mut self.words))?;
        Some(core::mem::replace(self, Self { words, table: None }))
    }

    /// Prefetches the memory that `find` reads first.
    pub(crate) fn prefetch(&self) {
        match &self.table {
            Some(table) => prefetch(&**table),
            None => prefetch(&*self.words),
        }
    }

    /// If the slot has a table, prefetches the address of the item with this hash.
    pub(crate) fn prefetch_table_entry(&self, hash: u64) {
        let position = self.table.as_ref().and_then(|table| table.find(hash, |_| true));
        position
            .and_then(|at| self.words.get(word_at(*at as usize)))
            .inspect(|word| prefetch(*word));
    }

    /// Returns the position of the item that has this hash and an address that satisfies
    /// `is_match`.
    pub(crate) fn find(&self, hash: u64, is_match: impl Fn(u64) -> bool) -> Option<usize> {
        if let Some(table) = &self.table {
            return table
                .find(hash, |&at| is_match(self.address(at as usize)))
                .map(|&at| at as usize);
        }
        for (number, block) in self.words.chunks(BLOCK_WORDS).enumerate() {
            let (tags, addresses) = block.split_first()?;
            let mut equal = equal_bytes(*tags, tag_of(hash) as u8);
            while equal != 0 {
                let at = equal.trailing_zeros() as usize / 8;
                if addresses.get(at).is_some_and(|address| is_match(*address)) {
                    return Some(number * 8 + at);
                }
                equal &= equal - 1;
            }
        }
        None
    }

    /// Appends an item. `hash_at` returns the hash of the item at an address.
    pub(crate) fn push(&mut self, hash: u64, address: u64, hash_at: impl Fn(u64) -> u64) {
        let position = self.len();
        let needed = word_at(position) + 1;
        fit_capacity(&mut self.words, needed);
        self.words.resize(needed - 1, 0);
        self.words.push(address);
        self.set_tag(position, tag_of(hash));
        match &self.table {
            Some(table) if table.len() < table.capacity() => {
                self.add_to_table(hash, position, hash_at);
            }
            None if position < LINEAR_SCAN_MAX => {}
            // The table would double by itself even if it were only full of removed entries.
            _ => self.rehash(hash_at),
        }
    }

    /// Removes an item and moves the last item to its position. Both must still be readable by
    /// `hash_at`.
    pub(crate) fn swap_remove(&mut self, position: usize, hash_at: impl Fn(u64) -> u64) {
        let last = self.len() - 1;
        self.swap(position, last, &hash_at);
        if self.table.is_some() {
            self.remove_from_table(hash_at(self.address(last)), last);
        }
        let is_first_of_block = last.is_multiple_of(8);
        self.words.truncate(word_at(last) - usize::from(is_first_of_block));
        release_capacity(&mut self.words);
        if last <= LINEAR_SCAN_MAX / 2 {
            self.table = None;
        } else if self.table.as_ref().is_some_and(|table| last < table.capacity() / 4) {
            self.rehash(hash_at);
        }
    }

    /// Swaps the positions of two items.
    pub(crate) fn swap(&mut self, one: usize, other: usize, hash_at: impl Fn(u64) -> u64) {
        if one == other {
            return;
        }
        let pair =
            [(one, other), (other, one)].map(|(from, to)| (self.address(from), self.tag(from), to));
        if let Some(table) = &mut self.table {
            // Update the existing entries. An insertion could rehash the table while the addresses
            // are inconsistent.
            let found = table
                .get_disjoint_mut(pair.map(|(address, ..)| hash_at(address)), |which, at| {
                    *at as usize == [one, other][which]
                });
            let [Some(first), Some(second)] = found else { panic!("{IN_TABLE}") };
            core::mem::swap(first, second);
        }
        for (address, tag, to) in pair {
            self.set_address(to, address);
            self.set_tag(to, tag);
        }
    }

    /// Rebuilds the tags and the table from the hashes that `hash_at` returns.
    pub(crate) fn rehash(&mut self, hash_at: impl Fn(u64) -> u64) {
        let capacity = self.len() + self.len() / 8;
        self.table = None; // frees the old table first
        self.table =
            (self.len() > LINEAR_SCAN_MAX).then(|| Box::new(HashTable::with_capacity(capacity)));
        for position in 0..self.len() {
            let hash = hash_at(self.address(position));
            self.set_tag(position, tag_of(hash));
            if self.table.is_some() {
                self.add_to_table(hash, position, &hash_at);
            }
        }
    }

    #[cfg(test)]
    pub(super) const fn has_table(&self) -> bool {
        self.table.is_some()
    }

    fn tag(&self, position: usize) -> u64 {
        let (word, bits) = tag_at(position);
        self.words[word] >> bits & 0xFF
    }

    fn set_tag(&mut self, position: usize, tag: u64) {
        let (word, bits) = tag_at(position);
        let word = &mut self.words[word];
        *word = *word & !(0xFF << bits) | tag << bits;
    }

    fn add_to_table(&mut self, hash: u64, position: usize, hash_at: impl Fn(u64) -> u64) {
        let Self { words, table } = self;
        let position = u32::try_from(position).expect("a slot has fewer than 2^32 keys");
        if let Some(table) = table {
            table.insert_unique(hash, position, |&at| hash_at(words[word_at(at as usize)]));
        }
    }

    fn remove_from_table(&mut self, hash: u64, position: usize) {
        if let Some(table) = &mut self.table {
            let found = table.find_entry(hash, |&at| at as usize == position);
            found.expect(IN_TABLE).remove();
        }
    }
}

/// Returns the capacity for a vector of a slot that needs `length` elements: a sixteenth more,
/// rounded up to the usable size of the block that the system allocator returns.
const fn capacity_for<T>(length: usize) -> usize {
    let bytes = (size_of::<T>() * (length + length / 16) + 8).next_multiple_of(16);
    (if bytes < 32 { 24 } else { bytes - 8 }) / size_of::<T>()
}

/// Reserves capacity for `length` elements in a vector of a slot.
#[inline]
pub(super) fn fit_capacity<T>(vector: &mut Vec<T>, length: usize) {
    if length > vector.capacity() {
        vector.reserve_exact(capacity_for::<T>(length) - vector.len());
    }
}

/// Shrinks a vector of a slot if much of it is unused. The number of keys in a slot fluctuates, so
/// each vector would otherwise end up with the largest size that it ever needed.
#[inline]
pub(super) fn release_capacity<T>(vector: &mut Vec<T>) {
    let length = vector.len();
    if length == 0 {
        *vector = Vec::new();
    } else if vector.capacity() > length + length / 4 + 64 / size_of::<T>() {
        vector.shrink_to(capacity_for::<T>(length));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn table_finds_all_items_after_rebuilds() {
        let hash_at = |address: u64| address.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        for seed in 0..300 {
            let (mut index, mut rng, mut addresses) =
                (SlotIndex::EMPTY, Rng::seeded(seed), Vec::new());
            for address in (seed << 32..).take(1500) {
                index.push(hash_at(address), address, hash_at);
                addresses.push(address);
                if addresses.len() <= 200 {
                    continue;
                }
                let position = rng.below(addresses.len() as u64) as usize;
                if rng.below(2) == 0 {
                    index.swap(position, addresses.len() - 1, hash_at);
                    addresses.swap(position, 200);
                }
                index.swap_remove(position, hash_at);
                addresses.swap_remove(position);
            }
            assert!(index.has_table());
            for (position, address) in addresses.iter().enumerate() {
                assert_eq!(
                    index.find(hash_at(*address), |candidate| candidate == *address),
                    Some(position)
                );
            }
        }
    }
}
