//! Hashes with field deadlines. The fields are stored as in a large hash, and two more trees index
//! the deadlines by field and by time.
//!
//! This type does not remove expired fields on its own. `keyspace` removes them incrementally,
//! based on the stamp of the log entry being applied. Until then, reads and writes supply the
//! current time and skip expired fields.

use alloc::vec::Vec;

use super::btree::free_queue::FreeQueue;
use super::btree::{EntryVisitor, Iter, Tree};
use super::sorted::{SortedTree, key_prefix_with_capacity, split_entry};
use super::{SMALL_HASH_FIELDS_MAX, is_small_element};
use crate::base::stamp::NEVER;

/// The size of the fields and values after which [`TtlHash::remove_expired`] stops.
const EXPIRED_BYTES_MAX: usize = 4 << 20;

/// A hash whose fields can have deadlines.
#[derive(Clone, Debug, Default)]
pub(crate) struct TtlHash {
    fields: SortedTree,
    /// Maps each field that has a deadline to that deadline, as 8 big-endian bytes.
    deadlines: SortedTree,
    /// The deadlines and their fields in time order. This index is not stored in snapshots.
    by_deadline: Tree,
    /// The earliest deadline. It is cached because every key lookup reads it, and because an undo
    /// placeholder has no tree nodes to read it from.
    earliest_deadline: Option<u64>,
    /// Whether the hash has always stayed within Redis's listpack limits.
    is_small: bool,
    /// The current time, which changes use to decide whether a field has expired. Every command
    /// resets it, so it is not part of the replicated state.
    now: u64,
}

fn split_deadline(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (time, rest) = bytes.split_first_chunk()?;
    Some((u64::from_be_bytes(*time), rest))
}

/// Decodes a stored deadline, or returns `NEVER` if there is none.
fn deadline_of(encoded: Option<&[u8]>) -> u64 {
    encoded.map_or(NEVER, |encoded| split_deadline(encoded).expect("a deadline has 8 bytes").0)
}

fn index_entry(at: u64, field: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(size_of::<u64>() + field.len());
    entry.extend_from_slice(&at.to_be_bytes());
    entry.extend_from_slice(field);
    entry
}

impl TtlHash {
    /// Creates a hash from fields that have no deadlines yet.
    pub(crate) fn new(fields: SortedTree, is_small: bool) -> Self {
        Self { fields, is_small, ..Self::default() }
    }

    pub(crate) const fn fields(&self) -> &SortedTree {
        &self.fields
    }

    pub(crate) const fn deadlines(&self) -> &SortedTree {
        &self.deadlines
    }

    pub(super) const fn trees(&self) -> [&Tree; 3] {
        [self.fields.entries(), self.deadlines.entries(), &self.by_deadline]
    }

    pub(crate) const fn trees_mut(&mut self) -> [&mut Tree; 3] {
        [self.fields.entries_mut(), self.deadlines.entries_mut(), &mut self.by_deadline]
    }

    pub(crate) fn into_trees(self) -> [Tree; 3] {
        [self.fields.into_entries(), self.deadlines.into_entries(), self.by_deadline]
    }

    pub(crate) const fn is_small(&self) -> bool {
        self.is_small
    }

    /// Records that the hash is about to exceed the listpack limits.
    pub(super) const fn mark_large(&mut self) {
        self.is_small = false;
    }

    /// Sets the current time, which later changes use to decide whether a field has expired.
    pub(super) const fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    pub(super) const fn now(&self) -> u64 {
        self.now
    }

    /// See [`Tree::release_front`].
    pub(crate) fn release_front(&mut self, rank: usize, free_queue: &mut FreeQueue) {
        self.fields.release_front(rank, free_queue);
    }

    /// Frees the time index, which snapshots do not store.
    pub(crate) fn drop_index(&mut self) {
        (self.by_deadline, self.earliest_deadline) = (Tree::default(), None);
    }

    /// Checks the time index against `entry`, an entry of `deadlines`. Returns true if the index
    /// contains the entry, both trees have the same length, and the cached earliest deadline is
    /// correct.
    pub(crate) fn index_agrees(&self, entry: &[u8]) -> bool {
        let expected = split_entry(entry)
            .and_then(|(field, rest)| split_deadline(rest).map(|(at, _)| index_entry(at, field)));
        expected.is_some_and(|expected| self.by_deadline.seek(&expected).1 == Some(&expected[..]))
            && self.by_deadline.len() == self.deadlines.len()
            && self.earliest_deadline == self.deadline_at(0)
    }

    /// Returns the number of stored fields that have expired by `now`.
    pub(super) fn expired_count(&self, now: u64) -> usize {
        if self.has_expired_fields(now) {
            self.by_deadline.seek(&now.saturating_add(1).to_be_bytes()).0
        } else {
            0
        }
    }

    fn deadline_at(&self, rank: usize) -> Option<u64> {
        split_deadline(self.by_deadline.get(rank)?).map(|(at, _)| at)
    }

    /// Returns the earliest deadline that is not before `at`, and its field.
    pub(crate) fn first_deadline_from(&self, at: u64) -> Option<(u64, &[u8])> {
        split_deadline(self.by_deadline.seek(&at.to_be_bytes()).1?)
    }

    pub(crate) const fn earliest_deadline(&self) -> Option<u64> {
        self.earliest_deadline
    }

    /// Returns the latest deadline in the range `(after, by]`.
    pub(crate) fn last_deadline_between(&self, after: u64, by: u64) -> Option<u64> {
        let last = self.deadline_at(self.expired_count(by).checked_sub(1)?)?;
        (last > after).then_some(last)
    }

    /// Returns whether any stored field has expired by `now`.
    pub(crate) fn has_expired_fields(&self, now: u64) -> bool {
        self.earliest_deadline().is_some_and(|at| at <= now)
    }

    /// Returns whether all fields have expired by `now`.
    pub(crate) fn is_fully_expired(&self, now: u64) -> bool {
        self.has_expired_fields(now) && self.expired_count(now) == self.fields.len()
    }

    /// Returns a field's deadline, or [`NEVER`].
    pub(super) fn deadline(&self, field: &[u8]) -> u64 {
        deadline_of(self.deadlines.value_of(field))
    }

    /// Returns whether a stored field has expired by `now`.
    pub(super) fn has_expired(&self, field: &[u8], now: u64) -> bool {
        self.has_expired_fields(now) && self.deadline(field) <= now
    }

    /// Returns the fields that have not expired by `now`, with their values.
    pub(super) fn iter(&self, now: u64) -> UnexpiredFields<'_> {
        UnexpiredFields { fields: self.fields.iter(), hash: self, now }
    }

    /// Sets a field's value and deadline. Returns true if the field is new or had expired.
    pub(super) fn set(&mut self, field: &[u8], value: &[u8], at: u64) -> bool {
        let old = self.update_deadline(field, at, |_, _| true);
        let is_new = self.fields.put(field, value) || old <= self.now;
        self.is_small &= is_small_element(field) && is_small_element(value);
        self.is_small &= self.fields.len() <= SMALL_HASH_FIELDS_MAX;
        is_new
    }

    /// Returns whether `field` exists and has not expired by `now`. `deadline` is the field's
    /// deadline. A field with a deadline always exists, so the lookup is skipped in that case.
    pub(super) fn is_live(&self, field: &[u8], deadline: u64, now: u64) -> bool {
        if deadline == NEVER { self.fields.value_of(field).is_some() } else { deadline > now }
    }

    /// Sets or clears a field's deadline if `condition` returns true for the current deadline.
    /// Returns the result of `condition`, or `None` if the field does not exist.
    pub(super) fn set_deadline_if(
        &mut self,
        field: &[u8],
        at: u64,
        condition: impl FnOnce(u64) -> bool,
    ) -> Option<bool> {
        let mut is_allowed = None;
        self.update_deadline(field, at, |hash, old| {
            is_allowed = hash.is_live(field, old, hash.now).then(|| condition(old));
            is_allowed == Some(true)
        });
        is_allowed
    }

    /// Sets or clears a deadline if `condition` returns true for the current deadline. Does not
    /// check that the field exists. Returns the old deadline.
    fn update_deadline(
        &mut self,
        field: &[u8],
        at: u64,
        condition: impl FnOnce(&Self, u64) -> bool,
    ) -> u64 {
        let mut entry = key_prefix_with_capacity(field, size_of::<u64>());
        let (rank, encoded) = self.deadlines.search(&entry);
        let old = deadline_of(encoded);
        if !condition(self, old) || old == at {
            return old;
        }
        entry.extend_from_slice(&at.to_be_bytes());
        match (old, at) {
            (NEVER, _) => self.deadlines.insert_at(rank, &entry),
            (_, NEVER) => self.deadlines.remove(rank),
            _ => self.deadlines.replace(rank, &entry),
        }
        if old != NEVER {
            let by_deadline = index_entry(old, field);
            let (rank, found) = self.by_deadline.seek(&by_deadline);
            assert!(found == Some(&by_deadline[..]), "every deadline is indexed by time");
            self.remove_from_index(rank, rank + 1, &mut |_| {});
        }
        if at != NEVER {
            self.add_to_index(at, field);
        }
        assert_eq!(
            self.by_deadline.len(),
            self.deadlines.len(),
            "both indexes hold the same deadlines"
        );
        debug_assert_eq!(
            self.earliest_deadline,
            self.deadline_at(0),
            "the cached deadline is the earliest"
        );
        old
    }

    fn add_to_index(&mut self, at: u64, field: &[u8]) {
        let entry = index_entry(at, field);
        let (rank, _) = self.by_deadline.seek(&entry);
        self.by_deadline.insert(rank, &entry);
        if rank == 0 {
            self.earliest_deadline = Some(at);
        }
    }

    fn remove_from_index(&mut self, from: usize, to: usize, visit: EntryVisitor<'_>) {
        self.by_deadline.remove_range(from, to, visit);
        if from == 0 {
            self.earliest_deadline = self.deadline_at(0);
        }
    }

    /// Removes a field. Returns true if it existed and had not expired.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        self.update_deadline(field, NEVER, |hash, old| old > hash.now) > self.now
            && self.fields.remove_member(field)
    }

    /// Removes up to `max` fields that have expired by `now`, earliest first, but stops early if they
    /// are large. Returns the number removed.
    pub(crate) fn remove_expired(&mut self, now: u64, max: usize) -> usize {
        let (mut count, bytes) = (0, self.fields.entries().bytes());
        for entry in self.by_deadline.iter().take(self.expired_count(now).min(max)) {
            let field = &entry[size_of::<u64>()..];
            for tree in [&mut self.deadlines, &mut self.fields] {
                let existed = tree.remove_member_without_copy(field);
                assert!(existed, "every deadline belongs to a field");
            }
            count += 1;
            if bytes - self.fields.entries().bytes() > EXPIRED_BYTES_MAX {
                break;
            }
        }
        self.remove_from_index(0, count, &mut |_| {});
        count
    }

    /// Appends a snapshot entry, which is either a field or a deadline. All fields must come before
    /// the first deadline. Returns false if the entry is invalid or out of order.
    pub(crate) fn push(&mut self, entry: &[u8], is_deadline: bool) -> bool {
        if !is_deadline {
            return SortedTree::is_entry(entry, true) && self.fields.push(entry);
        }
        let Some((field, rest)) = split_entry(entry) else { return false };
        let Some((at, [])) = split_deadline(rest) else { return false };
        let field_exists = self.fields.value_of(field).is_some();
        let fits = at != NEVER
            && field_exists
            && SortedTree::is_entry(entry, true)
            && self.deadlines.push(entry);
        if fits {
            self.add_to_index(at, field);
        }
        fits
    }

    /// Corrupts a field without updating the digest, for tests.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self) {
        self.fields.corrupt();
    }
}

/// An iterator over unexpired fields and their values.
#[derive(Clone, Debug)]
pub(crate) struct UnexpiredFields<'a> {
    fields: Iter<'a>,
    hash: &'a TtlHash,
    now: u64,
}

impl<'a> Iterator for UnexpiredFields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let mut fields = self.fields.by_ref().filter_map(split_entry);
        fields.find(|(field, _)| !self.hash.has_expired(field, self.now))
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use super::super::{Hash, HashRepr};
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn changes_and_expiry_match_map_model() {
        let mut rng = Rng::seeded(12);
        for fields in [9, 3000] {
            let (mut hash, mut model) = (Hash::default(), BTreeMap::new());
            hash.set(b"first", b"");
            hash.set_deadline(b"first", 5);
            model.insert(b"first".to_vec(), (5, Vec::new()));
            for now in 1..6000 {
                let field = rng.below(fields).to_le_bytes()[..3].to_vec();
                let value = alloc::vec![rng.next() as u8; rng.below(9) as usize];
                let at = if rng.below(4) == 0 { NEVER } else { now + 1 + rng.below(900) };
                let old = model.get(&field).map(|(at, _)| *at).filter(|at| *at > now);
                hash.set_now(now);
                match rng.below(5) {
                    0 => {
                        assert_eq!(hash.remove(&field), old.is_some());
                        old.and_then(|_| model.remove(&field));
                    }
                    1 => {
                        hash.set_deadline(&field, at);
                        if old.is_some() {
                            model.entry(field).and_modify(|existing| existing.0 = at);
                        }
                    }
                    2 => {
                        assert_eq!(hash.set_keep_ttl(&field, &value), old.is_none());
                        model.insert(field, (old.unwrap_or(NEVER), value));
                    }
                    _ => {
                        assert_eq!(hash.set(&field, &value), old.is_none());
                        model.insert(field, (NEVER, value));
                    }
                }
                let expired = model.values().filter(|(at, _)| *at <= now).count();
                assert_eq!(hash.len(), model.len() - expired);
                let HashRepr::WithTtl(ttl_hash) = hash.repr_mut() else {
                    panic!("expected a hash with field deadlines")
                };
                assert_eq!(ttl_hash.expired_count(now), expired);
                if rng.below(20) == 0 {
                    let mut unexpired: Vec<_> = ttl_hash.iter(now).collect();
                    unexpired.sort_unstable();
                    let expected = model.iter().filter(|(_, (at, _))| *at > now);
                    let expected = expected.map(|(field, (_, value))| (&**field, &**value));
                    assert!(unexpired.into_iter().eq(expected));
                    assert_eq!(ttl_hash.remove_expired(now, usize::MAX), expired);
                    model.retain(|_, (at, _)| *at > now);
                    assert!(
                        ttl_hash
                            .deadlines()
                            .entries()
                            .iter()
                            .all(|entry| ttl_hash.index_agrees(entry))
                    );
                }
            }
        }
    }
}
