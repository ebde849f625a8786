//! Stores the keys of all databases. This module is independent of commands, revisions and undo.
//!
//! [`Keyspace`] owns the databases. Every change goes through its methods (`changes.rs`), which
//! keep the digest, the memory estimate, the expiry index and the copy-on-write data consistent
//! with the items.
//!
//! A database has 16,384 slots, which are allocated on first use. A slot keeps its items in
//! insertion order, and removes an item by swapping it with the last. That order is replicated. The
//! items of 256 adjacent slots share an arena (`arena.rs`), which also holds short strings and
//! small hashes, sets and sorted sets. Other values are stored outside the arena.
//!
//! Four things differ between replicas, and no result may depend on them: the layout of the arenas
//! and the heap (`defrag.rs`), each key's LRU word, the prefetch cache, and the copies for a
//! snapshot in progress (`cow.rs`).

mod arena;
pub(crate) mod changed_keys;
mod changes;
pub(crate) mod classes;
pub(crate) mod cow;
mod database;
mod databases;
mod defrag;
pub(crate) mod expiry_index;
mod freeze;
mod key_counts;
pub(crate) mod locks;
pub(crate) mod prefetch;
mod sampling;
pub(crate) mod slot;
pub(crate) mod slot_groups;
mod slot_tables;
mod sorted_chunks;
pub(crate) mod tombstones;

use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::iter::successors;

pub use arena::GARBAGE_DIVISOR;
pub(crate) use database::Database;
pub(crate) use databases::{Databases, STAGING_DB, is_charged};
pub(crate) use defrag::IndexPart;
pub(crate) use slot_tables::slot_table_bytes;

use changed_keys::ChangedKeys;
use classes::{ClassRules, ClassUsage, Stratum};
use database::MemoryUsage;
use defrag::Defragmenter;
use expiry_index::ExpiryEntry;
use locks::LockUsage;
use prefetch::PrefetchCache;
use slot::{EvictionData, SlotRef};

use crate::base::key_hash::hash_of;
use crate::base::prefetch::PREFETCHED_KEYS_MAX;
use crate::types::value::ItemRef;

/// The location of an item. It changes when another key of the slot is removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Location {
    pub(crate) db: usize,
    pub(crate) slot: u16,
    pub(crate) position: usize,
}

/// All databases.
#[derive(Debug, Default)]
pub(crate) struct Keyspace {
    databases: Databases,
    hash_key: [u64; 2],
    /// The sum of the databases' usage.
    usage: MemoryUsage,
    rules: ClassRules,
    /// Set if keys have moved to a database with other rules.
    has_stale_classes: bool,
    /// Whether a snapshot is in progress.
    is_frozen: bool,
    /// Databases that were flushed before the snapshot in progress could write them.
    flushed: Vec<Database>,
    /// A reusable buffer for computing digest terms.
    scratch: Vec<u8>,
    changed: ChangedKeys,
    defragmenter: Defragmenter,
    prefetched: RefCell<PrefetchCache>,
    /// An item that a lookup could not decode.
    unreadable: Cell<Option<Location>>,
}

impl Keyspace {
    pub(crate) const fn databases(&self) -> &Databases {
        &self.databases
    }

    pub(crate) fn db(&self, db: usize) -> &Database {
        &self.databases[db]
    }

    /// Returns the secret key for hashing key names.
    pub(crate) const fn hash_key(&self) -> [u64; 2] {
        self.hash_key
    }

    /// The hash of a key within its slot.
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        hash_of(self.hash_key, key)
    }

    /// Returns the number of keys in all databases, including expired keys that have not been
    /// deleted yet.
    pub(crate) fn key_count(&self) -> usize {
        self.databases.key_count()
    }

    /// Estimated bytes of all keys and values.
    pub(crate) const fn used_bytes(&self) -> u64 {
        self.usage.item_bytes
    }

    /// Returns the keys and bytes of each stratum.
    pub(crate) const fn usage_by_stratum(&self) -> &[ClassUsage; Stratum::COUNT] {
        &self.usage.strata
    }

    /// Returns the memory charged for the slot tables of the databases beyond the first 16.
    pub(crate) const fn table_bytes(&self) -> u64 {
        self.usage.table_bytes
    }

    /// Estimated bytes that deleting all keys would free.
    pub(crate) const fn charged_bytes(&self) -> u64 {
        self.usage.item_bytes + self.usage.table_bytes
    }

    /// The number of compressed strings in all databases, and the bytes that their compression saves.
    pub(crate) const fn compression(&self) -> ClassUsage {
        self.usage.compression
    }

    /// The memory of the lock-like keys of all databases.
    pub(crate) const fn locks(&self) -> &LockUsage {
        &self.usage.locks
    }

    /// Finds a key, even if it has expired.
    pub(crate) fn find(&self, db: usize, key: &[u8]) -> Option<Location> {
        self.find_or_slot(db, key).ok()
    }

    /// Like [`Self::find`], but returns the key's slot as the error if the key is missing.
    #[inline]
    pub(crate) fn find_or_slot(&self, db: usize, key: &[u8]) -> Result<Location, u16> {
        let (slot, hash) = self.slot_and_hash(key);
        let position = self.databases[db].slots.at(slot).find(hash, key).ok_or(slot)?;
        Ok(Location { db, slot, position })
    }

    /// Like [`Self::find`], but also returns the item.
    #[inline(always)]
    #[allow(clippy::inline_always)] // an item is large, and few callers use all of its fields
    pub(crate) fn find_item(&self, db: usize, key: &[u8]) -> Option<(Location, ItemRef<'_>)> {
        let (slot, hash) = self.slot_and_hash(key);
        let items = self.databases[db].slots.at(slot);
        // The first candidate is almost always the right key, so the item is usually decoded only
        // once.
        let mut position = items.first_candidate(hash)?;
        loop {
            let location = Location { db, slot, position };
            let item = self.read(items, location);
            if item.key == key {
                return Some((location, item));
            }
            position = items.find(hash, key)?;
        }
    }

    /// Finds a key that has not expired at `now`.
    pub(crate) fn live(&self, db: usize, key: &[u8], now: u64) -> Option<(Location, ItemRef<'_>)> {
        self.find_item(db, key).filter(|(_, item)| item.record.is_live(now))
    }

    /// Finds the key that an expiry index entry refers to.
    pub(crate) fn find_deadline(&self, db: usize, due: ExpiryEntry) -> Location {
        let items = self.databases[db].slots.at(due.slot);
        let position = items.find_deadline(self.hash_key, due.hash, due.at);
        Location {
            db,
            slot: due.slot,
            position: position.expect("every deadline in the index belongs to an existing key"),
        }
    }

    /// Returns the location of the key at `rank` in a database, in slot order.
    pub(crate) fn nth(&self, db: usize, rank: usize) -> Option<Location> {
        let (slot, position) = self.databases[db].locate_rank(rank)?;
        Some(Location { db, slot, position })
    }

    #[inline]
    pub(crate) fn item(&self, location: Location) -> ItemRef<'_> {
        self.read(self.databases[location.db].slots.at(location.slot), location)
    }

    /// The items of a slot, in order.
    pub(crate) fn items(
        &self,
        db: usize,
        slot: u16,
    ) -> impl ExactSizeIterator<Item = ItemRef<'_>> + Clone {
        let items = self.databases[db].slots.at(slot);
        (0..items.len()).map(move |position| self.read(items, Location { db, slot, position }))
    }

    /// Visits the items of a database, slot by slot, and prefetches those that follow.
    #[inline]
    pub(crate) fn for_each_item<'a>(&'a self, db: usize, mut visit: impl FnMut(ItemRef<'a>)) {
        const AHEAD: usize = PREFETCHED_KEYS_MAX / 2;
        let slots = &self.databases[db].slots;
        let occupied = successors(slots.next_occupied(0), |slot| slots.next_occupied(slot + 1));
        let occupied = occupied.map(|slot| (slot as u16, slots.at(slot as u16)));
        let (mut near, mut far) = (occupied.clone().skip(AHEAD), occupied.clone().skip(2 * AHEAD));
        for (slot, items) in occupied {
            far.next().inspect(|(_, later)| later.prefetch_addresses());
            if let Some((_, later)) = near.next() {
                (0..later.len().min(AHEAD)).for_each(|position| later.prefetch_position(position));
            }
            for position in 0..items.len() {
                items.prefetch_position(position + AHEAD);
                visit(self.read(items, Location { db, slot, position }));
            }
        }
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // see `find_item`
    fn read<'a>(&self, items: SlotRef<'a>, location: Location) -> ItemRef<'a> {
        match items.try_item(location.position) {
            Some(item) => item,
            None => self.panic_unreadable(location),
        }
    }

    #[cold]
    fn panic_unreadable(&self, location: Location) -> ! {
        self.unreadable.set(Some(location));
        panic!("{}: database {}, slot {}", slot::UNREADABLE, location.db, location.slot)
    }

    /// Returns the location of an item that a lookup failed to decode, if any. Such a lookup
    /// panics, and the node must stop even if the panic was caught.
    pub(crate) const fn unreadable(&self) -> Option<Location> {
        self.unreadable.get()
    }

    /// Stops the node if a lookup found an unreadable item and its panic was caught.
    #[inline]
    pub(crate) fn assert_readable(&self) {
        assert!(self.unreadable.get().is_none(), "{}", slot::UNREADABLE);
    }

    /// Asserts that the totals equal the sums over the databases, and that each database's counters
    /// are consistent.
    pub(crate) fn assert_totals(&self) {
        self.databases.iter().for_each(Database::assert_counters);
        let keys = self.databases.iter().map(Database::key_count).sum();
        let deadline = self.databases.iter().filter_map(|it| it.deadlines.earliest()).min();
        assert_eq!(
            (self.key_count(), self.databases.next_deadline()),
            (keys, deadline),
            "the summary covers all databases"
        );
        let sum = |part: fn(&MemoryUsage) -> u64| {
            self.databases.iter().map(|it| part(&it.usage)).sum::<u64>()
        };
        let parts: [fn(&MemoryUsage) -> u64; 3] =
            [|usage| usage.item_bytes, |usage| usage.table_bytes, |usage| usage.locks.bytes()];
        assert_eq!(
            parts.map(|part| part(&self.usage)),
            parts.map(sum),
            "the memory totals are the sums over the databases"
        );
    }

    /// Returns the stratum and the LRU word of a key.
    #[inline]
    pub(crate) fn eviction_data(&self, location: Location) -> &EvictionData {
        &self.databases[location.db].slots.at(location.slot).eviction_data()[location.position]
    }

    /// Gives all keys the same LRU word.
    pub(crate) fn reset_lru_words(&mut self, word: u32) {
        self.databases.iter_mut().for_each(|database| database.slots.reset_lru_words(word));
    }

    /// Lets a test corrupt an item.
    #[cfg(test)]
    pub(crate) fn slot_to_corrupt(&mut self, location: Location) -> slot::SlotMut<'_> {
        self.databases[location.db].slots.at_mut(location.slot)
    }
}
