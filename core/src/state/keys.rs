//! The changes that commands make to whole keys and databases. Each one sets the revision, wakes blocked requests, records the key for
//! client-side caching and for LRU, and pushes its inverse onto the undo list.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::State;
use super::local::lazy_free;
use super::undo::{Kept, Undo};
use crate::base::stamp::NEVER;
use crate::keyspace::Place;
use crate::keyspace::slot::Removal;
use crate::keyspace::slot_groups::KEYS_PER_DATABASE;
use crate::types::value::{
    INLINE_STRING_MAX, Inline, Record, RecordRef, TtlClass, Value, ValueRef,
};

impl State {
    /// Creates or overwrites a key with a value that the command has built, and charges the work of building it.
    pub(crate) fn set(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        let (_, bytes) = value.content().tree_size();
        self.local.lazy_free.note(0, lazy_free::size(&value).nodes);
        self.work().build(value.entries());
        self.work().write(bytes);
        self.put(db, key, value, expires_at);
    }

    /// Like [`Self::set`], for the value of another key. It shares its trees, so its size costs nothing.
    pub(crate) fn put(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        self.mutate(|state| {
            let found = state.begin_to_put(db, key);
            state.put_at(db, key, found, Record::new(value, expires_at, state.revision));
        });
    }

    /// Like [`Self::set`], for a string. `lock_ttl` makes the key lock-like.
    pub(crate) fn set_string(
        &mut self,
        db: usize,
        key: &[u8],
        bytes: &[u8],
        (expires_at, lock_ttl): (u64, Option<TtlClass>),
    ) {
        self.work().build(1);
        self.mutate(|state| {
            let found = state.begin_to_put(db, key);
            let (changed, granted) = (state.revision, state.revision);
            let lock_ttl = match found {
                Ok(place) if expires_at != NEVER && lock_ttl.is_none() => {
                    state.renewed_lock(place, bytes)
                }
                _ => lock_ttl,
            };
            match found {
                Ok(place) if bytes.len() <= INLINE_STRING_MAX => {
                    let value = ValueRef::Inline(Inline::String(bytes));
                    let record = RecordRef { value, expires_at, changed, granted, lock_ttl };
                    let old = state.replicated.keyspace.replace_by_string(
                        place,
                        record,
                        &state.pending.work,
                    );
                    state.note_write(place);
                    state.keep_old(place, old, Kept::Whole);
                }
                _ => {
                    let value = Value::string(bytes);
                    let record = Record { value, expires_at, changed, granted, lock_ttl };
                    state.put_at(db, key, found, record);
                }
            }
        });
    }

    /// The TTL class of the key at `place`, if it is lock-like and has the value `token`. Clients extend a lock by setting its token again.
    #[inline]
    fn renewed_lock(&self, place: Place, token: &[u8]) -> Option<TtlClass> {
        let record = self.keyspace.item(place).record;
        record.lock_ttl.filter(|_| record.value.flat() == token)
    }

    /// Raises the revision and wakes the key's blocked requests. Returns the key's location, or its slot if it is missing.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    fn begin_to_put(&mut self, db: usize, key: &[u8]) -> Result<Place, u16> {
        self.touch();
        self.track_change(key);
        if self.waiters.await_key(db, key) {
            self.signal(db, key);
        }
        self.keyspace.find_or_slot(db, key)
    }

    fn put_at(&mut self, db: usize, key: &[u8], found: Result<Place, u16>, record: Record) {
        match found {
            Ok(place) => {
                let old = self.replace(place, record);
                self.keep_old(place, old, Kept::Whole);
            }
            Err(slot) => {
                self.local.lazy_free.note(1, 0);
                let place =
                    self.replicated.keyspace.insert(db, slot, key, record, &self.pending.work);
                self.note_write(place);
                self.pending.undo.push(Undo::Pushed(place));
            }
        }
    }

    /// Replaces the record of an item without an inverse, and returns the old one.
    #[inline]
    pub(super) fn replace(&mut self, place: Place, record: Record) -> Record {
        let old = self.replicated.keyspace.replace(place, record, &self.pending.work);
        self.note_write(place);
        old
    }

    /// Whether the running request or script has created a value. A rollback then needs only the value from before it.
    pub(super) fn is_intermediate<'k>(
        &self,
        db: usize,
        granted: u64,
        key: impl FnOnce() -> &'k [u8],
    ) -> bool {
        granted >= self.pending.first_revision && {
            let key = key();
            !self.pending.moved.has(db, key)
                && !self.pending.edited.contains(&self.keyspace.hash(key))
        }
    }

    /// Keeps the record that was just replaced at `place` if undo needs it, and frees it otherwise.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    pub(super) fn keep_old(&mut self, place: Place, old: Record, kept: Kept) {
        let key = || self.keyspace.item(place).key;
        if self.is_intermediate(place.db, old.granted, key) {
            if kept == Kept::Husk {
                self.forgive_husk(place, &old.value);
            }
            old.value.bury(self.local.lazy_free.queue());
            self.local.lazy_free.settle(); // a script may do so a million times
        } else {
            if !self.pending.moved.is_empty() {
                let key = key().into();
                self.list_renamed(place.db, key, false);
            }
            self.pending.undo.push(Undo::Replaced { place, old, kept });
        }
    }

    /// Deletes a key.
    pub(crate) fn remove(&mut self, place: Place) {
        self.mutate(|state| {
            let revision = state.touch();
            let mut item = state.replicated.keyspace.remove(place);
            state.track_change(&item.key);
            if state.is_intermediate(place.db, item.record.granted, || &item.key) {
                core::mem::take(&mut item.record.value).bury(state.local.lazy_free.queue());
                state.local.lazy_free.settle();
            }
            if !state.pending.moved.is_empty() {
                state.list_renamed(place.db, item.key.clone(), false);
            }
            state.signal_gone(place.db, &item.key);
            let deleted_at = state.replicated.keyspace.record_deletion(place, revision);
            let Place { db, slot, position } = place;
            state.pending.undo.push_removal(Removal { db, slot, position, deleted_at, item });
        });
    }

    /// Sets the deadline of a key. Its fencing token stays.
    pub(crate) fn set_deadline(&mut self, place: Place, expires_at: u64) {
        self.mutate(|state| {
            let revision = state.touch();
            state.track_change_at(place);
            let record = state.keyspace.item(place).record;
            let undo =
                Undo::Retimed { place, expires_at: record.expires_at, changed: record.changed };
            state.replicated.keyspace.set_deadline(
                place,
                expires_at,
                revision,
                &state.pending.work,
            );
            state.note_write(place);
            state.pending.undo.push(undo);
        });
    }

    /// Overwrites a string from `offset` on, after padding it with zeroes. Returns the new length.
    pub(crate) fn overwrite(&mut self, place: Place, offset: usize, bytes: &[u8]) -> usize {
        self.mutate(|state| {
            let revision = state.touch();
            state.track_change_at(place);
            let item = state.keyspace.item(place);
            let old = item.record.value.as_string().expect("the caller has checked the type");
            let (length, end) = (old.len(), offset + bytes.len());
            let revisions = (item.record.changed, item.record.granted);
            let (_, hash) = state.keyspace.address(item.key);
            let is_needed = !state.is_intermediate(place.db, item.record.granted, || item.key);
            let kept = is_needed.then(|| Box::from(&old[offset.min(length)..end.min(length)]));
            let (new_length, work) = (length.max(end), &state.pending.work);
            state.replicated.keyspace.edit_string(
                place,
                new_length,
                (offset, bytes),
                (revision, revision),
                work,
            );
            state.note_write(place);
            if let Some(bytes) = kept {
                let (is_first, offset) = (state.pending.edited.insert(hash), offset.min(length));
                state.pending.undo.push(Undo::Overwritten {
                    place,
                    revisions,
                    length,
                    offset,
                    bytes,
                    is_first,
                });
            }
            new_length
        })
    }

    /// Empties a database.
    pub(crate) fn flush(&mut self, db: usize) {
        self.track_all_changed();
        let keys = self.keyspace.db(db).key_count();
        if keys == 0 {
            return;
        }
        self.mutate(|state| {
            let revision = state.touch();
            state.local.stats.count_changes(keys as u64 - 1);
            let old = Box::new(state.replicated.keyspace.flush(db, revision));
            state.local.lazy_free.note(KEYS_PER_DATABASE, 0);
            let is_repeated = old.flushed_at() > state.pending.committed_revision;
            state.pending.undo.push(Undo::Flushed { db, old, is_repeated });
        });
        self.signal_all(db, &self.waiters.ending_in(db));
    }

    /// Empties all databases.
    pub(crate) fn flush_all(&mut self) {
        self.local.stats.count_flush();
        self.track_all_changed();
        let in_use: Vec<usize> = self.keyspace.databases().in_use().collect();
        in_use.into_iter().for_each(|db| self.flush(db));
    }

    /// Swaps two databases.
    pub(crate) fn swap(&mut self, one: usize, other: usize) {
        self.mutate(|state| {
            let revision = state.touch();
            state.track_all_changed();
            let swapped_at = state.replicated.keyspace.swap(one, other, (revision, revision));
            state.pending.moved.swap(one, other);
            state.pending.undo.push(Undo::Swapped { one, other, swapped_at });
        });
        for db in [one, other] {
            self.signal_all(db, &self.waiters.keys_of_db(db));
        }
    }

    fn signal_all(&mut self, db: usize, keys: &[Box<[u8]>]) {
        self.work().build(keys.len());
        keys.iter().for_each(|key| self.signal(db, key));
    }
}
