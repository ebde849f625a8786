//! Keeps the databases as they were at the start of a snapshot, while the snapshot is written in steps. `cow.rs` holds the copies.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use super::cow::{Frozen, Written};
use super::{Database, Keyspace, Place};
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::types::Grave;

impl Database {
    /// Must be called before a slot changes, with the position of the item that changes, if there is one.
    #[inline]
    pub(super) fn copy_for_snapshot(&mut self, slot: u16, position: Option<usize>) {
        let number = usize::from(slot);
        if let (Some(frozen), Some(slot)) = (&mut self.frozen, self.slots.get(number)) {
            frozen.keep(number, slot, position);
        }
    }

    /// Frees the copies that the snapshot has written. Returns the slots that it has finished since the last call.
    fn release_written(
        &mut self,
        number: usize,
        written: Written,
        grave: &mut Grave,
    ) -> Range<usize> {
        match &mut self.frozen {
            Some(frozen) if frozen.number < number => self.thaw(grave),
            Some(frozen) if frozen.number == number => return frozen.passed(written, grave),
            _ => {}
        }
        0..0
    }

    pub(super) fn thaw(&mut self, grave: &mut Grave) {
        if let Some(frozen) = self.frozen.take() {
            frozen.bury(grave);
        }
    }
}

impl Keyspace {
    /// Starts a snapshot: from now on, items are copied before they change.
    pub(crate) fn freeze(&mut self) {
        assert!(!self.is_frozen, "one snapshot is in progress at a time");
        self.is_frozen = true;
        for (number, database) in self.databases.numbered_mut() {
            let is_used = !database.slots.is_empty();
            database.frozen = is_used.then(|| Box::new(Frozen::new(number)));
        }
    }

    /// Ends the snapshot in progress, if there is one. Returns the flushed databases that it still needed.
    pub(crate) fn thaw(&mut self, grave: &mut Grave) -> Vec<Database> {
        self.is_frozen = false;
        self.databases.iter_mut().for_each(|database| database.thaw(grave));
        core::mem::take(&mut self.flushed)
    }

    /// Whether a snapshot is in progress.
    pub(crate) const fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Keeps a flushed database if the snapshot in progress needs it. Otherwise returns it.
    pub(crate) fn keep_for_snapshot(&mut self, flushed: Database) -> Option<Database> {
        if !self.is_frozen || flushed.frozen.is_none() || is_planted(Canary::SnapshotLosesFlushed) {
            return Some(flushed);
        }
        coverage::reached(Mark::SnapshotKeptDatabase);
        self.flushed.push(flushed);
        None
    }

    /// Whether the snapshot in progress would have to copy an item if it changed.
    pub(crate) fn is_needed_by_snapshot(&self, place: Place) -> bool {
        let frozen = self.databases[place.db].frozen();
        frozen.is_some_and(|frozen| frozen.needs(usize::from(place.slot), place.position))
    }

    /// Estimated bytes of the old values that the snapshot in progress has yet to write.
    pub(crate) fn frozen_bytes(&self) -> u64 {
        let flushed = self.flushed.iter().map(Database::charged_bytes);
        self.frozen_parts().map(Frozen::bytes).chain(flushed).sum()
    }

    fn frozen_parts(&self) -> impl Iterator<Item = &Frozen> {
        self.databases.iter().chain(&self.flushed).filter_map(Database::frozen)
    }

    /// Lets the snapshot in progress copy `bytes` from now on, in equal shares for its databases.
    pub(crate) fn allow_snapshot_copies(&mut self, bytes: u64) {
        let share = bytes / self.frozen_parts().count().max(1) as u64;
        let frozen = self.databases.iter_mut().filter_map(|database| database.frozen.as_mut());
        frozen.for_each(|frozen| frozen.allow_copies(share));
    }

    /// Bytes that the snapshot in progress may still copy.
    pub(crate) fn snapshot_copies_left(&self) -> u64 {
        let live = self.databases.iter().filter_map(Database::frozen);
        live.filter_map(Frozen::copies_left).fold(0, u64::saturating_add)
    }

    /// Whether the snapshot in progress had no memory to keep a key that changed.
    pub(crate) fn has_snapshot_overflowed(&self) -> bool {
        self.frozen_parts().any(|frozen| frozen.copies_left().is_none())
    }

    /// The database that had this number at the start of the snapshot, unless the snapshot has written all of it.
    pub(crate) fn frozen(&self, number: usize) -> Option<&Database> {
        let others = self.databases.iter().chain(&self.flushed);
        let mut all = core::iter::once(&self.databases[number]).chain(others);
        all.find(|database| database.frozen().is_some_and(|it| it.number == number))
    }

    /// Frees the copies before position `written` of database `number`. Returns the flushed databases that are now written.
    pub(crate) fn release_written(
        &mut self,
        number: usize,
        written: Written,
        grave: &mut Grave,
    ) -> Vec<Database> {
        for database in self.databases.iter_mut() {
            database.release_written(number, written, grave);
        }
        for database in &mut self.flushed {
            for slot in database.release_written(number, written, grave) {
                database.slots.bury(slot, grave);
            }
        }
        self.flushed.extract_if(.., |database| database.frozen.is_none()).collect()
    }
}
