//! Preserves a point-in-time view of the databases while a snapshot is written incrementally.
//! `cow.rs` holds the copies.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use super::cow::{FrozenDatabase, WriteProgress};
use super::{Database, Keyspace, Location};
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::types::FreeQueue;

impl Database {
    /// Must be called before a slot changes. `position` is the item that is about to change, if
    /// any.
    #[inline]
    pub(super) fn copy_for_snapshot(&mut self, slot: u16, position: Option<usize>) {
        let number = usize::from(slot);
        if let (Some(frozen), Some(slot)) = (&mut self.frozen, self.slots.get(number)) {
            frozen.preserve(number, slot, position);
        }
    }

    /// Frees the copies that the snapshot has already written. Returns the slots that the snapshot
    /// has finished since the last call.
    fn release_written(
        &mut self,
        number: usize,
        written: WriteProgress,
        free_queue: &mut FreeQueue,
    ) -> Range<usize> {
        match &mut self.frozen {
            Some(frozen) if frozen.number < number => self.thaw(free_queue),
            Some(frozen) if frozen.number == number => {
                return frozen.release_written(written, free_queue);
            }
            _ => {}
        }
        0..0
    }

    pub(super) fn thaw(&mut self, free_queue: &mut FreeQueue) {
        if let Some(frozen) = self.frozen.take() {
            frozen.defer_free(free_queue);
        }
    }
}

impl Keyspace {
    /// Starts a snapshot: from now on, items are copied before they change.
    pub(crate) fn freeze(&mut self) {
        assert!(!self.is_frozen, "only one snapshot is in progress at a time");
        self.is_frozen = true;
        for (number, database) in self.databases.numbered_mut() {
            let is_used = !database.slots.is_empty();
            database.frozen = is_used.then(|| Box::new(FrozenDatabase::new(number)));
        }
    }

    /// Ends the snapshot in progress, if there is one. Returns the flushed databases that were
    /// being retained for it.
    pub(crate) fn thaw(&mut self, free_queue: &mut FreeQueue) -> Vec<Database> {
        self.is_frozen = false;
        self.databases.iter_mut().for_each(|database| database.thaw(free_queue));
        core::mem::take(&mut self.flushed)
    }

    /// Whether a snapshot is in progress.
    pub(crate) const fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Keeps a flushed database if the snapshot in progress needs it. Otherwise returns the
    /// database to the caller.
    pub(crate) fn keep_for_snapshot(&mut self, flushed: Database) -> Option<Database> {
        if !self.is_frozen || flushed.frozen.is_none() || is_injected(Canary::SnapshotLosesFlushed)
        {
            return Some(flushed);
        }
        coverage::reached(Mark::SnapshotKeptDatabase);
        self.flushed.push(flushed);
        None
    }

    /// Returns whether an item must be copied for the snapshot in progress before it changes.
    pub(crate) fn is_needed_by_snapshot(&self, location: Location) -> bool {
        let frozen = self.databases[location.db].frozen();
        frozen.is_some_and(|frozen| frozen.needs(usize::from(location.slot), location.position))
    }

    /// Estimated bytes of the old values that the snapshot in progress has yet to write.
    pub(crate) fn frozen_bytes(&self) -> u64 {
        let flushed = self.flushed.iter().map(Database::charged_bytes);
        self.frozen_databases().map(FrozenDatabase::bytes).chain(flushed).sum()
    }

    fn frozen_databases(&self) -> impl Iterator<Item = &FrozenDatabase> {
        self.live_frozen_databases().chain(self.flushed.iter().filter_map(Database::frozen))
    }

    /// Visits no database unless a snapshot is in progress.
    fn live_frozen_databases(&self) -> impl Iterator<Item = &FrozenDatabase> {
        self.databases.iter().take_while(|_| self.is_frozen).filter_map(Database::frozen)
    }

    /// Sets the copy budget of the snapshot in progress to `bytes`, divided equally among its
    /// databases.
    pub(crate) fn set_snapshot_copy_budget(&mut self, bytes: u64) {
        let share = bytes / self.frozen_databases().count().max(1) as u64;
        let frozen = self.databases.iter_mut().filter_map(|database| database.frozen.as_mut());
        frozen.for_each(|frozen| frozen.set_copy_budget(share));
    }

    /// Bytes that the snapshot in progress may still copy.
    pub(crate) fn snapshot_copy_budget(&self) -> u64 {
        let budgets = self.live_frozen_databases().filter_map(FrozenDatabase::copy_budget);
        budgets.fold(0, u64::saturating_add)
    }

    /// Returns whether the snapshot in progress has exceeded its copy budget.
    pub(crate) fn has_snapshot_overflowed(&self) -> bool {
        self.frozen_databases().any(|frozen| frozen.copy_budget().is_none())
    }

    /// Returns the database that had this number when the snapshot began, or `None` if it has been
    /// fully written.
    pub(crate) fn frozen(&self, number: usize) -> Option<&Database> {
        let others = self.databases.iter().chain(&self.flushed);
        let mut all = core::iter::once(&self.databases[number]).chain(others);
        all.find(|database| database.frozen().is_some_and(|it| it.number == number))
    }

    /// Frees the copies before position `written` of database `number`. Returns the flushed
    /// databases that are now completely written.
    pub(crate) fn release_written(
        &mut self,
        number: usize,
        written: WriteProgress,
        free_queue: &mut FreeQueue,
    ) -> Vec<Database> {
        for database in self.databases.iter_mut() {
            database.release_written(number, written, free_queue);
        }
        for database in &mut self.flushed {
            for slot in database.release_written(number, written, free_queue) {
                database.slots.defer_free(slot, free_queue);
            }
        }
        self.flushed.extract_if(.., |database| database.frozen.is_none()).collect()
    }
}
