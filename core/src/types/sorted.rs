//! A tree in the order of its entries' bytes, with the sum of their digest terms: what large hashes, sets and sorted sets are made of.
//!
//! The entry of a field or member begins with four bytes of its hash (XXH3, not keyed: in a tree equal hashes cost nothing but a
//! comparison) and its length, so that no entry's beginning is that of another one; a hash's value stands behind it. A cursor is those
//! four bytes.

use alloc::vec::Vec;

use super::btree::free_queue::Grave;
use super::btree::{Iter, Tree};
use super::packed::{length_and_rest, put_length};
use crate::base::xxh3::{xxh3_64, xxh3_128};

const HASH_BYTES: usize = 4;

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sorted {
    entries: Tree,
    sum: u128,
}

fn hash_of(word: &[u8]) -> u32 {
    (xxh3_64(word) >> 32) as u32
}

/// What the entry of a word begins with.
pub(super) fn beginning_of(word: &[u8]) -> Vec<u8> {
    beginning_with_room(word, 0)
}

/// The same, with room for what is to stand behind it.
pub(super) fn beginning_with_room(word: &[u8], room: usize) -> Vec<u8> {
    let mut entry = Vec::with_capacity(HASH_BYTES + 5 + word.len() + room);
    entry.extend_from_slice(&hash_of(word).to_be_bytes());
    put_length(&mut entry, word.len());
    entry.extend_from_slice(word);
    entry
}

/// The word of an entry, and what stands behind it.
pub(super) fn word_and_rest(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = length_and_rest(entry.get(HASH_BYTES..)?)?;
    rest.split_at_checked(length)
}

/// The digest term of an entry.
pub(crate) fn term(entry: &[u8]) -> u128 {
    xxh3_128(entry)
}

impl Sorted {
    /// All of these entries.
    pub(super) fn of(mut entries: Vec<Vec<u8>>) -> Self {
        entries.sort_unstable();
        let mut sorted = Self::default();
        entries.iter().for_each(|entry| sorted.insert(entry));
        sorted
    }

    /// Whether these bytes are the entry of a word, with or without a value behind it.
    pub(crate) fn is_entry(bytes: &[u8], has_value: bool) -> bool {
        word_and_rest(bytes).is_some_and(|(word, rest)| {
            bytes.starts_with(&beginning_of(word)) && (has_value || rest.is_empty())
        })
    }

    /// Splits an entry into its field or member and the bytes that follow.
    pub(crate) fn split(entry: &[u8]) -> Option<(&[u8], &[u8])> {
        word_and_rest(entry)
    }

    /// The bytes that follow a field or member in its entry.
    pub(crate) fn value_of(&self, word: &[u8]) -> Option<&[u8]> {
        self.find(&beginning_of(word)).map(|(_, rest)| rest)
    }

    pub(crate) const fn entries(&self) -> &Tree {
        &self.entries
    }

    /// For the journal alone: the sum does not follow.
    pub(crate) const fn entries_mut(&mut self) -> &mut Tree {
        &mut self.entries
    }

    pub(crate) fn into_entries(self) -> Tree {
        self.entries
    }

    /// See [`Tree::forget_front`].
    pub(crate) fn forget_front(&mut self, rank: usize, grave: &mut Grave) {
        self.entries.forget_front(rank, grave);
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.sum
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Where the entry is that begins like this, or would be, and what stands behind that beginning if there is one.
    pub(super) fn place(&self, beginning: &[u8]) -> (usize, Option<&[u8]>) {
        let (rank, entry) = self.entries.seek(beginning);
        (rank, entry.and_then(|entry| entry.strip_prefix(beginning)))
    }

    /// The same of an entry that there is.
    pub(super) fn find(&self, beginning: &[u8]) -> Option<(usize, &[u8])> {
        let (rank, rest) = self.place(beginning);
        rest.map(|rest| (rank, rest))
    }

    /// Puts an entry in its place; it is not there yet.
    pub(super) fn insert(&mut self, entry: &[u8]) {
        let (rank, _) = self.entries.seek(entry);
        self.insert_at(rank, entry);
    }

    /// The same if it is known that its place is in front of the one at `rank`.
    pub(super) fn insert_at(&mut self, rank: usize, entry: &[u8]) {
        self.entries.insert(rank, entry);
        self.note_added(rank, entry);
    }

    /// Adds the entry that is now at `rank` to the digest.
    #[inline]
    fn note_added(&mut self, rank: usize, entry: &[u8]) {
        debug_assert!(self.is_in_order(rank, entry), "entries are sorted and unique");
        self.sum = self.sum.wrapping_add(term(entry));
    }

    fn is_in_order(&self, rank: usize, entry: &[u8]) -> bool {
        let previous = rank.checked_sub(1).and_then(|rank| self.entries.get(rank));
        previous.is_none_or(|previous| previous < entry)
            && self.entries.get(rank + 1).is_none_or(|next| entry < next)
    }

    /// Gives a word a value; whether it is new.
    pub(super) fn put(&mut self, word: &[u8], value: &[u8]) -> bool {
        let mut entry = beginning_with_room(word, value.len());
        let (rank, old) = self.place(&entry);
        let is_new = old.is_none();
        entry.extend_from_slice(value);
        if is_new {
            self.insert_at(rank, &entry); // no other entry begins like it, so none belongs between
        } else {
            self.replace(rank, &entry);
        }
        is_new
    }

    /// Takes a word out; whether it was there.
    pub(super) fn take(&mut self, word: &[u8]) -> bool {
        let rank = self.find(&beginning_of(word)).map(|(rank, _)| rank);
        rank.inspect(|rank| self.remove(*rank)).is_some()
    }

    /// Whether an entry belongs behind all others.
    pub(super) fn is_next(&self, entry: &[u8]) -> bool {
        let last = self.entries.len().checked_sub(1).and_then(|last| self.entries.get(last));
        last.is_none_or(|last| last < entry)
    }

    /// Puts an entry behind all others, as a snapshot has it; whether it belongs there.
    pub(crate) fn push(&mut self, entry: &[u8]) -> bool {
        let fits = self.is_next(entry);
        if fits {
            self.insert_at(self.len(), entry);
        }
        fits
    }

    /// Puts an entry behind all others, where it belongs, in a tree in which most come and go at the ends.
    pub(super) fn append(&mut self, entry: &[u8]) {
        let rank = self.len();
        self.entries.insert_and_seal(rank, entry);
        self.note_added(rank, entry);
    }

    /// Replaces the entry at `rank` by one that belongs in the same place.
    pub(super) fn replace(&mut self, rank: usize, entry: &[u8]) {
        self.entries.replace(rank, entry, &mut |old| self.sum = self.sum.wrapping_sub(term(old)));
        self.note_added(rank, entry);
    }

    pub(super) fn remove(&mut self, rank: usize) {
        assert!(rank < self.len(), "the entry to remove exists");
        self.remove_range(rank, rank + 1, &mut |_| {});
    }

    pub(super) fn remove_range(&mut self, from: usize, to: usize, visit: &mut dyn FnMut(&[u8])) {
        let sum = &mut self.sum;
        self.entries.remove_range(from, to, &mut |entry| {
            *sum = sum.wrapping_sub(term(entry));
            visit(entry);
        });
        debug_assert!(self.len() > 0 || self.sum == 0, "the digest of no entries is zero");
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        self.entries.iter()
    }

    /// One step of a scan: visits about `count` entries from `cursor` on; answers the next cursor, 0 at the end. Entries whose hashes begin
    /// alike come together, so that a cursor stands between two entries whatever happens to either of them.
    pub(super) fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
    ) -> u64 {
        let Ok(front) = u32::try_from(cursor) else { return 0 };
        let (rank, _) = self.entries.seek(&front.to_be_bytes());
        let (mut seen, mut last) = (0, 0);
        for entry in self.entries.iter_from(rank) {
            let hash =
                u32::from_be_bytes(*entry.first_chunk().expect("an entry begins with a hash"));
            if seen >= count && hash != last {
                return u64::from(hash);
            }
            (seen, last) = (seen + 1, hash);
            let (word, rest) = word_and_rest(entry).expect("an entry holds a field or member");
            visit(word, rest);
        }
        0
    }

    /// Of tests: an entry changes by itself.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        let rank = self.entries.len() / 2;
        let mut entry = self.entries.get(rank).expect("the tree is not empty").to_vec();
        if let Some(last) = entry.last_mut() {
            *last ^= 4;
        }
        self.entries.replace(rank, &entry, &mut |_| {});
    }

    /// Of tests: the sum of what is there.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let sum = self.iter().map(term).fold(0, u128::wrapping_add);
        assert_eq!(sum, self.sum);
        assert!(self.iter().zip(self.iter().skip(1)).all(|(one, other)| one < other));
    }
}
