//! One database: its slots, and the counters and indexes derived from their items.

use alloc::boxed::Box;

use super::Location;
use super::classes::{ClassUsage, Strata, Stratum};
use super::cow::FrozenDatabase;
use super::defrag::SIZE_CLASSES;
use super::expiry_index::ExpiryIndex;
use super::key_counts::KeyCounts;
use super::locks::{LockLike, LockUsage};
use super::slot_groups::Slots;
use crate::types::FreeQueue;
use crate::types::digest::deletion_term;

/// The estimated memory usage of one database, or of all databases together.
#[derive(Debug, Default)]
pub(super) struct MemoryUsage {
    /// Keys and values.
    pub(super) item_bytes: u64,
    pub(super) strata: [ClassUsage; Stratum::COUNT],
    /// The part of `item_bytes` that belongs to each size class.
    bytes_by_size: [u64; SIZE_CLASSES],
    /// The memory charged for slot tables (`slot_tables.rs`).
    pub(super) table_bytes: u64,
    pub(super) locks: LockUsage,
    /// The number of compressed strings, and the bytes that their compression saves.
    pub(super) compression: ClassUsage,
}

impl MemoryUsage {
    pub(super) const fn bytes_by_size(&self) -> &[u64; SIZE_CLASSES] {
        &self.bytes_by_size
    }

    /// Adds the bytes of an item of the given stratum and size class, or subtracts them. `usages`
    /// holds the database's usage and the total usage, and both are updated.
    #[inline]
    pub(super) fn account_item(
        usages: [&mut Self; 2],
        (stratum, size): (Stratum, usize),
        bytes: u64,
        is_added: bool,
    ) {
        for usage in usages {
            usage.account(stratum, ClassUsage { keys: 1, bytes }, is_added);
            usage.account_size(size, bytes, is_added);
        }
    }

    #[inline]
    const fn account_size(&mut self, size: usize, bytes: u64, is_added: bool) {
        let of_size = &mut self.bytes_by_size[size];
        *of_size = if is_added { *of_size + bytes } else { *of_size - bytes };
    }

    #[inline]
    pub(super) fn account(&mut self, stratum: Stratum, change: ClassUsage, is_added: bool) {
        let ClassUsage { keys, bytes } = &mut self.strata[stratum.index()];
        if is_added {
            (*keys, *bytes) = (*keys + change.keys, *bytes + change.bytes);
            self.item_bytes += change.bytes;
        } else {
            *bytes = bytes.checked_sub(change.bytes).expect("the estimate includes every item");
            *keys -= change.keys;
            self.item_bytes -= change.bytes;
        }
    }

    pub(super) const fn account_compression(&mut self, change: ClassUsage, is_added: bool) {
        let ClassUsage { keys, bytes } = self.compression;
        self.compression = if is_added {
            ClassUsage { keys: keys + change.keys, bytes: bytes + change.bytes }
        } else {
            ClassUsage { keys: keys - change.keys, bytes: bytes - change.bytes }
        };
    }

    /// Adds or subtracts a whole database.
    pub(super) fn account_database(&mut self, database: &Self, is_added: bool) {
        self.account_compression(database.compression, is_added);
        for stratum in Strata::ALL.iter() {
            self.account(stratum, database.strata[stratum.index()], is_added);
        }
        for (size, bytes) in database.bytes_by_size.into_iter().enumerate() {
            self.account_size(size, bytes, is_added);
        }
        if is_added {
            self.table_bytes += database.table_bytes;
        } else {
            self.table_bytes -= database.table_bytes;
        }
        self.locks.count_all(&database.locks, is_added);
    }

    /// Adds a lock-like item to the lock counts, or subtracts it. `usages` holds the database's
    /// usage and the total usage, and both are updated. Does nothing for other items.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and usually does nothing
    pub(super) fn account_lock(usages: [&mut Self; 2], lock: Option<LockLike>, is_added: bool) {
        if let Some(lock) = lock {
            usages.into_iter().for_each(|usage| usage.locks.count(lock, is_added));
        }
    }
}

/// One database. Only [`super::Keyspace`] changes it.
#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(super) slots: Slots,
    pub(super) counts: KeyCounts,
    pub(super) keys: usize,
    pub(super) usage: MemoryUsage,
    pub(super) deadlines: ExpiryIndex,
    pub(super) digest: u128,
    pub(super) swapped_at: u64,
    pub(super) flushed_at: u64,
    pub(super) frozen: Option<Box<FrozenDatabase>>,
}

impl Database {
    pub(crate) const fn slots(&self) -> &Slots {
        &self.slots
    }

    /// The expiry index.
    pub(crate) const fn deadlines(&self) -> &ExpiryIndex {
        &self.deadlines
    }

    /// Returns the old items that the snapshot in progress still needs, or `None` once the snapshot
    /// has written this database.
    pub(crate) fn frozen(&self) -> Option<&FrozenDatabase> {
        self.frozen.as_deref()
    }

    /// The revision of the last SWAPDB.
    pub(crate) const fn swapped_at(&self) -> u64 {
        self.swapped_at
    }

    /// The revision of the last flush, which counts as a deletion in every slot.
    pub(crate) const fn flushed_at(&self) -> u64 {
        self.flushed_at
    }

    pub(crate) const fn key_count(&self) -> usize {
        self.keys
    }

    /// Estimated bytes of the keys and values.
    pub(crate) const fn used_bytes(&self) -> u64 {
        self.usage.item_bytes
    }

    /// The sum of the slots' digests.
    pub(crate) const fn digest(&self) -> u128 {
        self.digest
    }

    /// Frees about `items` items of a deleted database, and subtracts the cost from `items`.
    /// Returns true when everything is freed.
    pub(crate) fn free_step(&mut self, items: &mut usize, free_queue: &mut FreeQueue) -> bool {
        self.thaw(free_queue);
        while *items > 0 && self.deadlines.free_step() {
            *items -= 1;
        }
        self.slots.free_step(items, free_queue) && self.deadlines.first().is_none()
    }

    pub(super) fn allocate_slots(&mut self) {
        if self.slots.is_empty() {
            self.slots.allocate();
        }
    }

    #[inline]
    pub(super) fn stratum_at(&self, location: Location) -> Stratum {
        self.slots.at(location.slot).eviction_data()[location.position].stratum()
    }

    /// Moves the key at `location` from the stratum `old` to `new`. A key that was just added comes
    /// from [`Stratum::NONE`], and one that is about to be removed goes there. The caller accounts
    /// for its memory.
    #[inline]
    pub(super) fn change_stratum(&mut self, location: Location, old: Stratum, new: Stratum) {
        if old != new {
            self.recount(location, old, new);
        }
    }

    fn recount(&mut self, location: Location, old: Stratum, new: Stratum) {
        if old == Stratum::NONE {
            self.keys += 1;
            self.slots.set_occupied(location.slot, true);
        } else {
            self.counts.count(location.slot, old, false);
        }
        if new == Stratum::NONE {
            self.keys -= 1;
            self.slots.set_occupied(location.slot, self.slots.at(location.slot).len() > 1);
        } else {
            self.counts.count(location.slot, new, true);
            self.slots.at_mut(location.slot).set_stratum(location.position, new);
        }
    }

    /// Returns the slot and position of the key at `rank`, in slot order.
    pub(super) fn locate_rank(&self, rank: usize) -> Option<(u16, usize)> {
        let bucket = self.counts.find(Strata::ALL, rank)?;
        let (mut slot, mut position) = (bucket.first_slot, bucket.rank);
        while let Some(rest) = position.checked_sub(self.slots.get(slot)?.len()) {
            (slot, position) = (slot + 1, rest);
        }
        Some((slot as u16, position))
    }

    /// Sets the revision of a slot's last deletion, and returns the previous one.
    pub(super) fn set_deleted_at(&mut self, slot: u16, revision: u64) -> u64 {
        self.copy_for_snapshot(slot, None);
        let old = core::mem::replace(&mut self.slots.at_mut(slot).deleted_at, revision);
        self.add_to_digest(
            slot,
            deletion_term(slot, revision).wrapping_sub(deletion_term(slot, old)),
        );
        old
    }

    /// Adds `terms` to both the slot's digest and the database's digest.
    pub(super) fn add_to_digest(&mut self, slot: u16, terms: u128) {
        let mut slot = self.slots.at_mut(slot);
        slot.digest = slot.digest.wrapping_add(terms);
        self.digest = self.digest.wrapping_add(terms);
    }

    /// Asserts that the counters are consistent, without reading any item.
    pub(super) fn assert_counters(&self) {
        let deadlines = (self.deadlines.count() as usize).max(self.deadlines.field_count());
        assert_eq!(self.counts.total(Strata::ALL), self.keys, "the slots' key counts add up");
        assert_eq!(
            self.keys == 0,
            self.usage.item_bytes == 0,
            "item memory is zero exactly when there are no keys"
        );
        assert!(deadlines <= self.keys, "the expiry index lists only keys that exist");
    }
}
