//! The memory of the slot tables of the databases beyond the first 16.
//!
//! Such a database is charged for each group of slots that contains a key, so the charge is the same on every replica. Its other groups
//! are freed. For that reason its slots do not remember their last deletion. See `docs/decisions/2026-12-26-number-of-databases.md`.

use alloc::vec::Vec;

use super::slot::{GROUP_SLOTS, Group};
use super::{Database, Keyspace, Place, is_charged};
use crate::base::key_hash::SLOTS;

/// Bytes of a database that has keys, without its groups. Most of them are the key counts.
const BASE_BYTES: u64 = 72 << 10;
/// Bytes of a group, of the unused part of its heap, and of the table that a snapshot in progress keeps for it.
const GROUP_BYTES: u64 = 44 << 10;

const _: () = assert!(size_of::<Group>() <= 25 << 10);

impl Database {
    /// Estimated bytes of its keys and values, and the charge for its slot tables.
    pub(crate) const fn charged_bytes(&self) -> u64 {
        self.usage.item_bytes + self.usage.table_bytes
    }

    /// The charge for its slot tables, divided among its keys.
    pub(crate) fn table_bytes_per_key(&self) -> u64 {
        self.usage.table_bytes / self.keys.max(1) as u64
    }

    /// The number of keys in the slots below `end`.
    pub(super) fn keys_below(&self, mut end: usize) -> u32 {
        let mut keys = 0;
        while end > 0 {
            keys += self.counts.get(end).copied().unwrap_or(0);
            end &= end - 1;
        }
        keys
    }

    fn keys_in_group(&self, group: usize) -> u32 {
        self.keys_below((group + 1) * GROUP_SLOTS) - self.keys_below(group * GROUP_SLOTS)
    }
}

impl Keyspace {
    /// Updates the tables and their charge after a key was added at `place` or removed from there.
    #[inline]
    pub(super) fn update_tables(&mut self, place: Place) {
        if is_charged(place.db) {
            self.update_group(place.db, usize::from(place.slot) / GROUP_SLOTS);
        }
    }

    #[cold]
    fn update_group(&mut self, db: usize, group: usize) {
        let database = &mut self.databases[db];
        let keys = database.keys_in_group(group);
        if keys == 0 {
            database.slots.free_if_unused(group);
        }
        if keys <= 1 {
            self.update_charge(db);
        }
    }

    /// Computes the charge of a database again. It is 0 for the first 16 databases and for empty ones.
    pub(super) fn update_charge(&mut self, db: usize) {
        let database = &mut self.databases[db];
        let mut bytes = 0;
        if is_charged(db) {
            if database.keys == 0 {
                database.counts = Vec::new();
            } else {
                let groups = (0..SLOTS / GROUP_SLOTS).filter(|it| database.keys_in_group(*it) > 0);
                bytes = BASE_BYTES + GROUP_BYTES * groups.count() as u64;
            }
        }
        self.usage.table_bytes = self.usage.table_bytes - database.usage.table_bytes + bytes;
        database.usage.table_bytes = bytes;
    }

    /// Records a deletion in the slot of `place`, unless its database is charged. Returns the revision that the slot had before.
    pub(crate) fn record_deletion(&mut self, place: Place, revision: u64) -> u64 {
        let database = &mut self.databases[place.db];
        if is_charged(place.db) {
            database.slots.at(place.slot).deleted_at
        } else {
            database.set_deleted_at(place.slot, revision)
        }
    }

    /// Frees the groups without keys that a committed SWAPDB has moved into these databases. Their deletions no longer matter, because
    /// the swap itself fails every earlier WATCH.
    #[cold]
    pub(crate) fn trim_swapped(&mut self, mut numbers: Vec<usize>) {
        numbers.sort_unstable();
        numbers.dedup();
        for db in numbers.into_iter().filter(|db| is_charged(*db)) {
            let database = &mut self.databases[db];
            if database.slots.is_empty() {
                continue;
            }
            for slot in 0..SLOTS as u16 {
                if database.slots.at(slot).deleted_at != 0 {
                    database.set_deleted_at(slot, 0);
                }
            }
            (0..SLOTS / GROUP_SLOTS).for_each(|group| database.slots.free_if_unused(group));
        }
    }
}
