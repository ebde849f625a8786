//! The sorted tree behind large hashes, sets and sorted sets.
//!
//! The entry for a field or member starts with a *key prefix*: four bytes of its hash, then its
//! length, then the field or member itself. The length ensures that no key prefix is a prefix of
//! another. For a hash field, the value follows the key prefix. The four hash bytes also serve as
//! the scan cursor. The hash is unkeyed XXH3, which is safe because a collision in a tree costs
//! only a comparison.

use alloc::vec::Vec;

use super::btree::free_queue::FreeQueue;
use super::btree::{Iter, Tree};
use super::packed::{put_length, split_length};
use crate::base::xxh3::{xxh3_64, xxh3_128};

const HASH_BYTES: usize = 4;
/// The size of the hash and the length that precede a short member.
pub(super) const KEY_PREFIX_BYTES: usize = HASH_BYTES + 1;
/// The length up to which a copy of a member needs no memory budget.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// A tree of entries in byte order, with the sum of their digest terms.
#[derive(Clone, Debug, Default)]
pub(crate) struct SortedTree {
    entries: Tree,
    sum: u128,
}

fn hash_of(member: &[u8]) -> u32 {
    (xxh3_64(member) >> 32) as u32
}

/// Returns the key prefix of a field or member.
pub(super) fn key_prefix(member: &[u8]) -> Vec<u8> {
    key_prefix_with_capacity(member, 0)
}

/// Returns the key prefix of a field or member, with `extra` bytes of spare capacity.
pub(super) fn key_prefix_with_capacity(member: &[u8], extra: usize) -> Vec<u8> {
    let mut entry = Vec::with_capacity(HASH_BYTES + 5 + member.len() + extra);
    entry.extend_from_slice(&hash_of(member).to_be_bytes());
    put_length(&mut entry, member.len());
    entry.extend_from_slice(member);
    entry
}

/// Splits an entry into its field or member and the bytes that follow.
pub(crate) fn split_entry(entry: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = split_length(entry.get(HASH_BYTES..)?)?;
    rest.split_at_checked(length)
}

/// Returns the digest term of an entry.
pub(crate) fn term(entry: &[u8]) -> u128 {
    xxh3_128(entry)
}

impl SortedTree {
    /// Builds a tree from entries in any order.
    pub(super) fn from_entries(mut entries: Vec<Vec<u8>>) -> Self {
        entries.sort_unstable();
        let mut sorted = Self::default();
        entries.iter().for_each(|entry| sorted.insert(entry));
        sorted
    }

    /// Returns whether `bytes` is a valid entry. Bytes after the key prefix are allowed only if
    /// `has_value` is set.
    pub(crate) fn is_entry(bytes: &[u8], has_value: bool) -> bool {
        split_entry(bytes).is_some_and(|(member, rest)| {
            bytes.starts_with(&key_prefix(member)) && (has_value || rest.is_empty())
        })
    }

    /// Returns the bytes that follow a field or member in its entry.
    pub(crate) fn value_of(&self, member: &[u8]) -> Option<&[u8]> {
        self.search(&key_prefix(member)).1
    }

    pub(crate) const fn entries(&self) -> &Tree {
        &self.entries
    }

    /// For use by the undo journal only. Changes made through this reference do not update the
    /// digest.
    pub(crate) const fn entries_mut(&mut self) -> &mut Tree {
        &mut self.entries
    }

    pub(crate) fn into_entries(self) -> Tree {
        self.entries
    }

    /// See [`Tree::release_front`].
    pub(crate) fn release_front(&mut self, rank: usize, free_queue: &mut FreeQueue) {
        self.entries.release_front(rank, free_queue);
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.sum
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the rank of the entry that starts with `prefix` and the rest of that entry. If there
    /// is no such entry, returns the insertion rank and `None`.
    pub(super) fn search(&self, prefix: &[u8]) -> (usize, Option<&[u8]>) {
        let (rank, entry) = self.entries.seek(prefix);
        (rank, entry.and_then(|entry| entry.strip_prefix(prefix)))
    }

    /// Returns the rank and the rest of the entry that starts with `prefix`, if it exists.
    pub(super) fn find(&self, prefix: &[u8]) -> Option<(usize, &[u8])> {
        let (rank, rest) = self.search(prefix);
        rest.map(|rest| (rank, rest))
    }

    /// Inserts an entry at its sorted position. The entry must not already exist.
    pub(super) fn insert(&mut self, entry: &[u8]) {
        let (rank, _) = self.entries.seek(entry);
        self.insert_at(rank, entry);
    }

    /// Inserts an entry at `rank`, which must be its sorted position.
    pub(super) fn insert_at(&mut self, rank: usize, entry: &[u8]) {
        self.entries.insert(rank, entry);
        self.add_to_digest(rank, entry);
    }

    /// Adds the entry that is now at `rank` to the digest.
    #[inline]
    fn add_to_digest(&mut self, rank: usize, entry: &[u8]) {
        debug_assert!(self.is_in_order(rank, entry), "entries are sorted and unique");
        self.sum = self.sum.wrapping_add(term(entry));
    }

    fn is_in_order(&self, rank: usize, entry: &[u8]) -> bool {
        let previous = rank.checked_sub(1).and_then(|rank| self.entries.get(rank));
        previous.is_none_or(|previous| previous < entry)
            && self.entries.get(rank + 1).is_none_or(|next| entry < next)
    }

    /// Sets the value of a field. Returns true if the field is new.
    pub(super) fn put(&mut self, member: &[u8], value: &[u8]) -> bool {
        let mut entry = key_prefix_with_capacity(member, value.len());
        let (rank, old) = self.search(&entry);
        let is_new = old.is_none();
        entry.extend_from_slice(value);
        if is_new {
            // the key prefix is unique, so the value does not affect the rank
            self.insert_at(rank, &entry);
        } else {
            self.replace(rank, &entry);
        }
        is_new
    }

    /// Removes a field or member. Returns true if it existed.
    pub(super) fn remove_member(&mut self, member: &[u8]) -> bool {
        let rank = self.find(&key_prefix(member)).map(|(rank, _)| rank);
        rank.inspect(|rank| self.remove(*rank)).is_some()
    }

    /// Like [`Self::remove_member`], but does not copy a long member.
    pub(super) fn remove_member_without_copy(&mut self, member: &[u8]) -> bool {
        if member.len() <= COPIED_BYTES_MAX {
            return self.remove_member(member);
        }
        let mut prefix = hash_of(member).to_be_bytes().to_vec();
        put_length(&mut prefix, member.len());
        let (first, _) = self.entries.seek(&prefix);
        let mut candidates = self.entries.iter_from(first).take_while(|it| it.starts_with(&prefix));
        let found = candidates.position(|entry| entry[prefix.len()..].starts_with(member));
        found.inspect(|offset| self.remove(first + offset)).is_some()
    }

    /// Returns whether `entry` sorts after all existing entries.
    pub(super) fn sorts_last(&self, entry: &[u8]) -> bool {
        let last = self.entries.len().checked_sub(1).and_then(|last| self.entries.get(last));
        last.is_none_or(|last| last < entry)
    }

    /// Appends an entry from a snapshot. Returns false if it is out of order.
    pub(crate) fn push(&mut self, entry: &[u8]) -> bool {
        let fits = self.sorts_last(entry);
        if fits {
            self.insert_at(self.len(), entry);
        }
        fits
    }

    /// Appends an entry that is known to sort last, and seals full leaves. Use this for trees that
    /// mostly change at their ends.
    pub(super) fn append(&mut self, entry: &[u8]) {
        let rank = self.len();
        self.entries.insert_and_seal(rank, entry);
        self.add_to_digest(rank, entry);
    }

    /// Replaces the entry at `rank` with one that has the same sorted position.
    pub(super) fn replace(&mut self, rank: usize, entry: &[u8]) {
        self.entries.replace(rank, entry, &mut |old| self.sum = self.sum.wrapping_sub(term(old)));
        self.add_to_digest(rank, entry);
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
        debug_assert!(self.len() > 0 || self.sum == 0, "the digest of an empty tree is zero");
    }

    pub(super) fn iter(&self) -> Iter<'_> {
        self.entries.iter()
    }

    /// Visits about `count` entries from `cursor` onward. Returns the next cursor, or 0 at the end.
    /// Entries with the same four hash bytes are visited in the same step, so that a cursor stays
    /// valid across insertions and removals.
    pub(super) fn scan<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]),
    ) -> u64 {
        let Ok(start_hash) = u32::try_from(cursor) else { return 0 };
        let (rank, _) = self.entries.seek(&start_hash.to_be_bytes());
        let (mut seen, mut last) = (0, 0);
        for entry in self.entries.iter_from(rank) {
            let hash =
                u32::from_be_bytes(*entry.first_chunk().expect("an entry begins with a hash"));
            if seen >= count && hash != last {
                return u64::from(hash);
            }
            (seen, last) = (seen + 1, hash);
            let (member, rest) = split_entry(entry).expect("an entry holds a field or member");
            visit(member, rest);
        }
        0
    }

    /// Corrupts an entry without updating the digest, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        let rank = self.entries.len() / 2;
        let mut entry = self.entries.get(rank).expect("the tree is not empty").to_vec();
        if let Some(last) = entry.last_mut() {
            *last ^= 4;
        }
        self.entries.replace(rank, &entry, &mut |_| {});
    }

    /// Asserts that the digest is correct and the entries are sorted.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let sum = self.iter().map(term).fold(0, u128::wrapping_add);
        assert_eq!(sum, self.sum);
        assert!(self.iter().zip(self.iter().skip(1)).all(|(one, other)| one < other));
    }
}
