//! What snapshots need of the databases: that a state stays as it is while it is written, and comes back as it was.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Database, Keyspace};
use crate::base::key_hash::{hash_of, slot_of};
use crate::keyspace::cow::{Frozen, Written};
use crate::types::value::Record;

impl Keyspace {
    /// From now on what changes is kept as it was, for a snapshot under way.
    pub(crate) fn freeze(&mut self) {
        self.thaw();
        self.is_frozen = true;
        for (number, database) in self.databases.numbered_mut() {
            let is_used = !database.slots.is_empty();
            database.frozen = is_used.then(|| Box::new(Frozen::new(number)));
        }
    }

    /// No snapshot is under way any more.
    pub(crate) fn thaw(&mut self) {
        self.is_frozen = false;
        self.reclaim.note_unfreed(self.frozen_bytes());
        self.flushed.drain(..).for_each(|database| self.reclaim.raze(database));
        self.databases.iter_mut().for_each(|database| database.thaw(&mut self.reclaim.grave));
    }

    /// Whether this replica holds memory that the others may not: for a snapshot in progress, or of deleted values.
    #[inline]
    pub(crate) const fn holds_local_memory(&self) -> bool {
        self.is_frozen || self.reclaim.unfreed_bytes() > 0
    }

    /// An upper bound of the bytes of deleted values that are not freed yet.
    pub(crate) const fn unfreed_bytes(&self) -> u64 {
        self.reclaim.unfreed_bytes()
    }

    fn frozen_parts(&self) -> impl Iterator<Item = &Frozen> {
        self.databases.iter().chain(&self.flushed).filter_map(|database| database.frozen.as_deref())
    }

    /// Lets the snapshot in progress copy `bytes` from now on, in equal shares for its databases.
    pub(crate) fn allow_snapshot_copies(&mut self, bytes: u64) {
        let share = bytes / self.frozen_parts().count().max(1) as u64;
        let frozen = self.databases.iter_mut().filter_map(|database| database.frozen.as_mut());
        frozen.for_each(|frozen| frozen.allow_copies(share));
    }

    /// Bytes that the snapshot in progress may still copy.
    pub(crate) fn snapshot_copies_left(&self) -> u64 {
        let live = self.databases.iter().filter_map(|database| database.frozen.as_ref());
        live.filter_map(|frozen| frozen.copies_left()).fold(0, u64::saturating_add)
    }

    /// Whether the snapshot in progress had no memory to keep a key that changed.
    pub(crate) fn has_snapshot_overflowed(&self) -> bool {
        self.frozen_parts().any(|frozen| frozen.copies_left().is_none())
    }

    /// The database that had this number when the keyspace was frozen, if something of it is still to be written.
    pub(crate) fn frozen(&self, number: usize) -> Option<&Database> {
        let others = self.databases.iter().chain(&self.flushed);
        let mut all = core::iter::once(&self.databases[number]).chain(others);
        all.find(|database| database.frozen.as_ref().is_some_and(|it| it.number == number))
    }

    /// The snapshot under way has come to this item: what stands before it need not be kept.
    pub(crate) fn passed(&mut self, number: usize, written: Written) {
        let grave = &mut self.reclaim.grave;
        for database in self.databases.iter_mut() {
            database.passed(number, written, grave);
        }
        for database in &mut self.flushed {
            for slot in database.passed(number, written, grave) {
                database.slots.bury(slot, grave); // so it is freed piece by piece
            }
        }
        let (kept, done) =
            self.flushed.drain(..).partition(|database: &Database| database.frozen.is_some());
        self.flushed = kept;
        let done: Vec<Database> = done;
        done.into_iter().for_each(|database| self.reclaim.raze(database));
    }

    /// Puts an item back as a snapshot has it.
    pub(crate) fn restore_item(
        &mut self,
        db: usize,
        slot: u16,
        key: &[u8],
        record: Record,
    ) -> bool {
        let hash = hash_of(self.hash_key, key);
        if slot_of(key) != slot || self.find_hashed(db, slot, hash, key).is_some() {
            return false;
        }
        self.insert(db, slot, key, record);
        true
    }

    /// Puts a slot's last deletion back as a snapshot has it.
    pub(crate) fn restore_deletion(&mut self, db: usize, slot: u16, revision: u64) {
        self.databases[db].make_slots();
        self.databases[db].set_deleted_at(slot, revision);
    }
}
