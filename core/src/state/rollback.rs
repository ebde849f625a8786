//! Rolls back a command, a script or a request. A request that runs again finds the state as it was.

use super::local::stats::Lookups;
use super::undo::{Kept, Undo};
use super::waiters::Waiter;
use super::{Keyspace, Place, WHOLE};
use crate::base::key_hash::hash_of;
use crate::keyspace::slot::Removal;
use crate::types::digest::rehashed_range;

/// The point to which a script or a request is rolled back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start {
    /// Of the undo list: what was changed since can be taken back by itself as well.
    pub(crate) mark: usize,
    copied: u64,
    denials: usize,
    lookups: Lookups,
    signals: usize,
}

impl Keyspace {
    /// Undoes everything since `mark`, exactly.
    pub(crate) fn roll_back(&mut self, mark: usize) {
        while self.undo.len() > mark {
            let Some(undo) = self.undo.pop() else { return };
            self.undo_one(undo);
        }
        self.telling.touches.roll_back(mark);
    }

    fn undo_one(&mut self, undo: Undo) {
        match undo {
            Undo::Revision(revision) => {
                self.revision = revision;
                (self.touched, self.first_revision) = (false, u64::MAX);
            }
            Undo::Pushed { db, slot } => {
                let position = self.databases[db].slots.at(slot).len() - 1;
                let item = self.take_out(Place { db, slot, position });
                item.record.value.bury(&mut self.reclaim.grave);
            }
            Undo::Replaced { place, mut old, kept } => {
                if kept == Kept::Husk {
                    self.restore_husk(place, &mut old.value);
                }
                let new = self.exchange(place, old);
                new.value.bury(&mut self.reclaim.grave);
            }
            Undo::Retimed { place, expires_at, changed } => {
                self.retime(place, expires_at, changed);
            }
            Undo::Removed(_) => {
                let Removal { db, slot, position, deleted_at, item: old } = self.undo.pop_removal();
                let place = Place { db, slot, position };
                let database = &mut self.databases[place.db];
                database.set_deleted_at(place.slot, deleted_at);
                database.freeze(place.slot, Some(place.position));
                let mut slot = database.slots.at_mut(place.slot);
                slot.swap_insert(self.hash_key, place.position, old);
                database.count(place.slot, true);
                self.join(place, WHOLE, 0);
                self.update_tables(place);
            }
            Undo::Overwritten { place, facts, length, offset, bytes, is_first } => {
                if is_first {
                    let hash = hash_of(self.hash_key, self.item(place).key);
                    self.edited.remove(&hash);
                }
                let edited = self.item(place).record.value.as_string().map_or(0, <[u8]>::len);
                let range = rehashed_range((length, edited), offset..offset + bytes.len());
                let left = self.leave(place, range);
                let expires_at = self.item(place).record.expires_at;
                let mut slot = self.slot_mut(place);
                slot.edit_string(place.position, length, offset, &bytes);
                slot.set_facts(place.position, (expires_at, facts.0, facts.1));
                self.join(place, range, left);
            }
            Undo::Moved { from, to } => self.hand_over(to, from),
            Undo::Renamed { db, key, was_listed } => drop(self.moved.set(db, &key, was_listed)),
            Undo::Flushed { db, old, .. } => {
                self.used_bytes += old.used_bytes;
                self.table_bytes += old.table_bytes;
                self.locks.count_all(&old.locks, true);
                self.databases[db] = *old;
            }
            Undo::Blocked(number) => self.waiters.take_back(number),
            Undo::Swapped { one, other, swapped_at } => {
                self.databases.swap(one, other);
                self.moved.swap(one, other);
                (self.databases[one].swapped_at, self.databases[other].swapped_at) = swapped_at;
                self.update_charge(one);
                self.update_charge(other);
            }
            Undo::Script(change) => self.scripts.undo(change),
            Undo::ScriptsFlushed(scripts) => self.scripts = *scripts,
            Undo::Library(change) => self.libraries.undo(change),
            Undo::Configured(old, exhausted_at) => drop(self.adopt(*old, exhausted_at)),
            Undo::PubSub(change) => self.pubsub.undo(change),
            Undo::User(change) => self.restore_user(change),
        }
    }

    /// Starts a script, which can be rolled back without the rest of its request. Pass the result to [`Self::end_script`].
    pub(crate) const fn begin_script(&mut self) -> u64 {
        core::mem::replace(&mut self.first_revision, u64::MAX)
    }

    /// Ends the script that [`Self::begin_script`] started.
    pub(crate) fn end_script(&mut self, first_revision: u64) {
        self.first_revision = self.first_revision.min(first_revision);
    }

    /// Blocks a request. A rollback removes it again.
    pub(crate) fn add_waiter(&mut self, waiter: Waiter) {
        self.undo.push(Undo::Blocked(self.waiters.next_number()));
        self.waiters.add(waiter);
    }

    #[inline]
    pub(crate) fn start(&self) -> Start {
        Start {
            mark: self.mark(),
            copied: self.undo.copied(),
            denials: self.acl.denials.len(),
            lookups: self.telling.lookups(),
            signals: self.ready.len(),
        }
    }

    /// Undoes the changes since `start`, and releases their charge.
    pub(crate) fn take_back(&mut self, start: Start) {
        self.roll_back(start.mark);
        self.undo.forget_copies(start.copied);
    }

    /// Goes back there.
    pub(crate) fn rewind(&mut self, start: Start) {
        self.take_back(start);
        self.acl.denials.truncate(start.denials);
        self.telling.forget_lookups(start.lookups);
        for key in self.ready.drain(start.signals.min(self.ready.len())..) {
            self.signalled.remove(&key);
        }
    }
}
