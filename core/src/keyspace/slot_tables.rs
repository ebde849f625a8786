//! Memory accounting for the slot tables of databases beyond the first 16.
//!
//! Such a database is charged for each slot group that contains a key, so the charge is the same on
//! every replica. Empty groups are freed, so slots in these databases cannot record their last
//! deletion.

use alloc::vec::Vec;

use super::key_counts::KeyCounts;
use super::slot::{GROUP_SLOTS, SlotGroup};
use super::{Database, Keyspace, Location, STAGING_DB, is_charged};
use crate::base::key_hash::SLOTS;

/// The size of a non-empty database, excluding its groups. The key counts account for most of it.
const BASE_BYTES: u64 = 36 << 10;
/// The size of a group, including the unused part of its arena and its copy-on-write table during a
/// snapshot.
const GROUP_BYTES: u64 = 44 << 10;

const _: () = assert!(size_of::<SlotGroup>() <= 25 << 10);

/// Returns the memory charged for this many non-empty databases and groups, in bytes.
pub(crate) const fn slot_table_bytes(databases: usize, groups: usize) -> u64 {
    BASE_BYTES * databases as u64 + GROUP_BYTES * groups as u64
}

impl Database {
    /// Returns the estimated bytes of the keys and values, plus the memory charged for the slot
    /// tables.
    pub(crate) const fn charged_bytes(&self) -> u64 {
        self.usage.item_bytes + self.usage.table_bytes
    }

    /// Returns the memory charged for the slot tables, divided by the number of keys.
    pub(crate) fn table_bytes_per_key(&self) -> u64 {
        self.usage.table_bytes / self.keys.max(1) as u64
    }

    fn keys_in_group(&self, group: usize) -> usize {
        self.counts.below((group + 1) * GROUP_SLOTS) - self.counts.below(group * GROUP_SLOTS)
    }
}

impl Keyspace {
    /// Updates the slot tables and their memory charge after a key was added or removed at
    /// `location`.
    #[inline]
    pub(super) fn update_tables(&mut self, location: Location) {
        if is_charged(location.db) {
            self.update_group(location.db, usize::from(location.slot) / GROUP_SLOTS);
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

    /// Recomputes the memory charged for a database's slot tables. The charge is 0 for the first 16
    /// databases, for empty databases, and for the one group of the staging database.
    pub(super) fn update_charge(&mut self, db: usize) {
        let database = &mut self.databases[db];
        let mut bytes = 0;
        if is_charged(db) && db != STAGING_DB {
            if database.keys == 0 {
                database.counts = KeyCounts::default();
            } else {
                let groups = (0..SLOTS / GROUP_SLOTS).filter(|it| database.keys_in_group(*it) > 0);
                bytes = slot_table_bytes(1, groups.count());
            }
        }
        self.usage.table_bytes = self.usage.table_bytes - database.usage.table_bytes + bytes;
        database.usage.table_bytes = bytes;
    }

    /// Records a deletion in the slot of `location`, except in databases beyond the first 16.
    /// Returns the slot's previous deletion revision.
    pub(crate) fn record_deletion(&mut self, location: Location, revision: u64) -> u64 {
        let database = &mut self.databases[location.db];
        if is_charged(location.db) {
            database.slots.at(location.slot).deleted_at
        } else {
            database.set_deleted_at(location.slot, revision)
        }
    }

    /// Frees the empty groups that a committed SWAPDB has moved into the databases `numbers`. The
    /// deletions recorded in those groups no longer matter, because the swap itself invalidates
    /// every earlier WATCH.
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
