//! What snapshots need of the databases: that a state stays as it is while it is written, and comes back as it was.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Database, Keyspace};
use crate::hash::{hash_of, slot_of};
use crate::record::Record;
use crate::snapshot::{Frozen, Written};

impl Keyspace {
    /// From now on what changes is kept as it was, for a snapshot under way.
    pub(crate) fn freeze(&mut self) {
        self.thaw();
        self.is_frozen = true;
        for (number, database) in self.databases.iter_mut().enumerate() {
            let is_used = !database.slots.is_empty();
            database.frozen = is_used.then(|| Box::new(Frozen::new(number)));
        }
    }

    /// No snapshot is under way any more.
    pub(crate) fn thaw(&mut self) {
        self.is_frozen = false;
        self.flushed.drain(..).for_each(|database| self.reclaim.raze(database));
        self.databases.iter_mut().for_each(|database| database.thaw(&mut self.reclaim.grave));
    }

    /// The database that had this number when the keyspace was frozen, if something of it is still to be written.
    pub(crate) fn frozen(&self, number: usize) -> Option<&Database> {
        let mut all = self.databases.iter().chain(&self.flushed);
        all.find(|database| database.frozen.as_ref().is_some_and(|it| it.number == number))
    }

    /// The snapshot under way has come to this item: what stands before it need not be kept.
    pub(crate) fn passed(&mut self, number: usize, written: Written) {
        let grave = &mut self.reclaim.grave;
        for database in &mut self.databases {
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
