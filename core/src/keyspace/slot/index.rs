//! Where the items of a slot stand in the heap, by position and by hash. What each lookup reads is here and nothing else, so that it stays
//! in the processor's cache while there are many slots.
//!
//! Positions come in eights: a word with one byte of each item's hash, and the eight places behind it. Up to 128 keys, which is what a slot
//! has of two million, are found by these bytes, eight at a time; more by a table.

use alloc::boxed::Box;
use alloc::vec::Vec;

use hashbrown::HashTable;

use crate::base::key_hash::equal_bytes;
use crate::base::prefetch::prefetch;

/// Keys up to this many need no table. One that exists stays until half as many are left.
const UNLISTED_MAX: usize = 128;
/// Words of eight items.
const EIGHT_WORDS: usize = 9;
const LISTED: &str = "every item has its position in the table";

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Index {
    words: Vec<u64>,
    /// Positions by hash, while there are many.
    table: Option<Box<HashTable<u32>>>,
}

/// Which word has the hashes' bytes of the eight that a position belongs to, and how far to the left its own is.
const fn tag_at(position: usize) -> (usize, usize) {
    (position / 8 * EIGHT_WORDS, position % 8 * 8)
}

const fn word_at(position: usize) -> usize {
    position / 8 * EIGHT_WORDS + 1 + position % 8
}

/// The byte of a hash that stands in front of the places: not one that the slot's number depends on, nor one that a table looks at first.
const fn tag_of(hash: u64) -> u64 {
    hash >> 24 & 0xFF
}

impl Index {
    pub(crate) const EMPTY: Self = Self { words: Vec::new(), table: None };

    /// How many items there are.
    pub(crate) const fn len(&self) -> usize {
        self.words.len() - self.words.len().div_ceil(EIGHT_WORDS)
    }

    /// Where an item stands.
    pub(crate) fn place(&self, position: usize) -> u64 {
        self.words[word_at(position)]
    }

    /// It stands elsewhere now.
    pub(crate) fn set_place(&mut self, position: usize, place: u64) {
        self.words[word_at(position)] = place;
    }

    /// Asks for what `find` reads first.
    pub(crate) fn prefetch(&self) {
        match &self.table {
            Some(table) => prefetch(&**table),
            None => prefetch(&*self.words),
        }
    }

    /// Asks for the place of the item with this hash, where a table leads to it.
    pub(crate) fn prefetch_listed(&self, hash: u64) {
        let position = self.table.as_ref().and_then(|table| table.find(hash, |_| true));
        position
            .and_then(|at| self.words.get(word_at(*at as usize)))
            .inspect(|word| prefetch(*word));
    }

    /// The position of the item with this hash for whose place `is_meant` holds.
    pub(crate) fn find(&self, hash: u64, is_meant: impl Fn(u64) -> bool) -> Option<usize> {
        if let Some(table) = &self.table {
            return table
                .find(hash, |&at| is_meant(self.place(at as usize)))
                .map(|&at| at as usize);
        }
        for (number, eight) in self.words.chunks(EIGHT_WORDS).enumerate() {
            let (tags, places) = eight.split_first()?;
            let mut equal = equal_bytes(*tags, tag_of(hash) as u8);
            while equal != 0 {
                let at = equal.trailing_zeros() as usize / 8;
                if places.get(at).is_some_and(|place| is_meant(*place)) {
                    return Some(number * 8 + at);
                }
                equal &= equal - 1;
            }
        }
        None
    }

    /// An item comes, which has the last position. `hash_at` answers the hash of what stands at a place.
    pub(crate) fn push(&mut self, hash: u64, place: u64, hash_at: impl Fn(u64) -> u64) {
        let position = self.len();
        let needed = word_at(position) + 1;
        if needed > self.words.capacity() {
            let room = allocation_size(8 * (needed + needed / 16)) / 8;
            self.words.reserve_exact(room - self.words.len());
        }
        self.words.resize(needed - 1, 0);
        self.words.push(place);
        self.set_tag(position, tag_of(hash));
        if self.table.is_some() {
            self.list(hash, position, hash_at);
        } else if position == UNLISTED_MAX {
            self.rehash(hash_at);
        }
    }

    /// An item goes, and the last one takes its position. `hash_at` as above, of both, which still stand there.
    pub(crate) fn swap_remove(&mut self, position: usize, hash_at: impl Fn(u64) -> u64) {
        let last = self.len() - 1;
        self.swap(position, last, &hash_at);
        if self.table.is_some() {
            self.unlist(hash_at(self.place(last)), last);
        }
        let is_first_of_eight = last.is_multiple_of(8);
        self.words.truncate(word_at(last) - usize::from(is_first_of_eight));
        if last == 0 {
            *self = Self::EMPTY;
        } else if last <= UNLISTED_MAX / 2 {
            self.table = None;
        }
    }

    /// Two items take each other's positions. `hash_at` as above.
    pub(crate) fn swap(&mut self, one: usize, other: usize, hash_at: impl Fn(u64) -> u64) {
        if one == other {
            return;
        }
        let pair =
            [(one, other), (other, one)].map(|(from, to)| (self.place(from), self.tag(from), to));
        if let Some(table) = &mut self.table {
            // In the entries that there are: to put one in may make the table ask for the hashes of all, while places are exchanged.
            let found = table
                .get_disjoint_mut(pair.map(|(place, ..)| hash_at(place)), |which, at| {
                    *at as usize == [one, other][which]
                });
            let [Some(first), Some(second)] = found else { panic!("{LISTED}") };
            core::mem::swap(first, second);
        }
        for (place, tag, to) in pair {
            self.set_place(to, place);
            self.set_tag(to, tag);
        }
    }

    /// Every item has another hash now.
    pub(crate) fn rehash(&mut self, hash_at: impl Fn(u64) -> u64) {
        self.table = (self.len() > UNLISTED_MAX).then(Box::default);
        for position in 0..self.len() {
            let hash = hash_at(self.place(position));
            self.set_tag(position, tag_of(hash));
            if self.table.is_some() {
                self.list(hash, position, &hash_at);
            }
        }
    }

    /// Of tests: whether positions are found by a table.
    #[cfg(test)]
    pub(super) const fn is_listed(&self) -> bool {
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

    fn list(&mut self, hash: u64, position: usize, hash_at: impl Fn(u64) -> u64) {
        let Self { words, table } = self;
        let position =
            u32::try_from(position).expect("memory ends long before 2^32 keys of one slot");
        if let Some(table) = table {
            table.insert_unique(hash, position, |&at| hash_at(words[word_at(at as usize)]));
        }
    }

    fn unlist(&mut self, hash: u64, position: usize) {
        if let Some(table) = &mut self.table {
            let found = table.find_entry(hash, |&at| at as usize == position);
            found.expect(LISTED).remove();
        }
    }
}

/// What the system's allocator gives for so many bytes: a multiple of 16, of which it needs 8. Asking for it whole wastes nothing.
pub(super) fn allocation_size(bytes: usize) -> usize {
    (bytes + 8).next_multiple_of(16).max(32) - 8
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Items come and go while there are enough of them for a table, which is then built anew now and then: each one is found after that.
    #[test]
    fn a_table_that_is_built_anew_finds_everything() {
        let hash_at = |place: u64| place.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        for seed in 0..300 {
            let (mut index, mut rng, mut places) = (Index::EMPTY, Rng::seeded(seed), Vec::new());
            for place in (seed << 32..).take(1500) {
                index.push(hash_at(place), place, hash_at);
                places.push(place);
                if places.len() <= 200 {
                    continue;
                }
                let position = rng.below(places.len() as u64) as usize;
                if rng.below(2) == 0 {
                    index.swap(position, places.len() - 1, hash_at);
                    places.swap(position, 200);
                }
                index.swap_remove(position, hash_at);
                places.swap_remove(position);
            }
            assert!(index.is_listed());
            for (position, place) in places.iter().enumerate() {
                assert_eq!(index.find(hash_at(*place), |own| own == *place), Some(position));
            }
        }
    }
}
