//! An exact index of the deadlines in one database. The index never deletes keys: `machine` does
//! that, based on the entry's stamp. If replicas expired keys independently, their TTL replies
//! would differ.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::sorted_chunks::SortedChunks;
use crate::base::stamp::NEVER;
use crate::types::TtlHash;
use crate::types::value::ItemRef;

/// A key's deadline. The slot and the hash identify the key, so the index does not need a copy of
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[repr(C, packed(2))] // saves six bytes per key
pub(crate) struct ExpiryEntry {
    pub(crate) at: u64,
    pub(crate) slot: u16,
    pub(crate) hash: u64,
}

/// Deadlines in time order. Keys with the same slot, hash and deadline share one entry.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndex {
    order: SortedChunks<ExpiryEntry>,
    count: u64,
    sum: u128,
    /// `(earliest field deadline, key)` for each hash that has expiring fields. Such hashes are
    /// rare.
    fields: BTreeSet<(u64, Box<[u8]>)>,
}

fn next_field_deadline(item: &ItemRef<'_>) -> Option<u64> {
    item.record.value.as_ttl_hash().and_then(TtlHash::earliest_deadline)
}

impl ExpiryIndex {
    pub(super) fn add(&mut self, deadline: ExpiryEntry) {
        if deadline.at != NEVER {
            self.order.insert(deadline);
            self.count += 1;
            self.sum += u128::from(deadline.at);
        }
    }

    /// Removes a deadline. `shared` is true if another key still has the same deadline, slot and
    /// hash.
    pub(super) fn remove(&mut self, deadline: ExpiryEntry, shared: bool) {
        if deadline.at != NEVER {
            let was_listed = shared || self.order.remove(deadline);
            assert!(was_listed, "the expiry index lists every key that has a deadline");
            self.count -= 1;
            self.sum -= u128::from(deadline.at);
        }
    }

    pub(crate) fn first(&self) -> Option<ExpiryEntry> {
        self.order.first()
    }

    /// Returns the earliest deadline of a key or a hash field.
    #[inline]
    pub(super) fn earliest(&self) -> Option<u64> {
        let key = self.first().map(|due| due.at);
        key.into_iter().chain(self.first_field().map(|(at, _)| at)).min()
    }

    /// Returns the earliest deadline that is not before `at`.
    pub(crate) fn first_from(&self, at: u64) -> Option<ExpiryEntry> {
        self.order.first_from(ExpiryEntry { at, ..ExpiryEntry::default() })
    }

    /// Frees a few entries of a discarded database. Returns false if there are no entries left.
    pub(super) fn free_step(&mut self) -> bool {
        self.order.free_step() || self.fields.pop_first().is_some()
    }

    /// Adds or removes the earliest field deadline of `item`, if it has one.
    pub(super) fn index_fields(&mut self, item: ItemRef<'_>, is_added: bool) {
        if let Some(at) = next_field_deadline(&item) {
            let entry = (at, item.key.into());
            let has_changed =
                if is_added { self.fields.insert(entry) } else { self.fields.remove(&entry) };
            assert!(has_changed, "the expiry index lists each hash with field deadlines once");
        }
    }

    /// Updates the field index when `old` is replaced by `new`.
    #[inline]
    pub(super) fn update_fields(&mut self, old: &ItemRef<'_>, new: &ItemRef<'_>) {
        if next_field_deadline(old) != next_field_deadline(new) {
            self.index_fields(*old, false);
            self.index_fields(*new, true);
        }
    }

    /// Returns the earliest field deadline and the key of its hash.
    pub(crate) fn first_field(&self) -> Option<(u64, &[u8])> {
        self.fields.first().map(|(at, key)| (*at, &**key))
    }

    /// Like [`Self::first_field`], among the hashes that have no field deadline before `at`.
    pub(crate) fn first_field_from(&self, at: u64) -> Option<(u64, &[u8])> {
        self.fields.range((at, Box::default())..).next().map(|(at, key)| (*at, &**key))
    }

    /// Returns the number of hashes that have expiring fields.
    pub(crate) fn field_count(&self) -> usize {
        self.fields.len()
    }

    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the mean remaining TTL at `now`, in milliseconds.
    pub(crate) fn mean_ttl(&self, now: u64) -> u64 {
        let mean = self.sum.checked_div(u128::from(self.count)).unwrap_or(0);
        u64::try_from(mean).unwrap_or(u64::MAX).saturating_sub(now)
    }
}
