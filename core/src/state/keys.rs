//! The changes that commands make to whole keys and databases. Each change sets the revision, wakes
//! blocked requests, records the key for client-side caching and LRU, and pushes an inverse
//! operation onto the undo list.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::State;
use super::local::lazy_free;
use super::undo::{OldValueKind, Undo};
use crate::base::stamp::NEVER;
use crate::keyspace::Location;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::locks::TOKEN_BYTES_MAX;
use crate::keyspace::slot::Removal;
use crate::keyspace::slot_groups::DATABASE_FREE_COST;
use crate::types::value::{
    INLINE_STRING_MAX, InlineValue, Record, RecordRef, TtlClass, Value, ValueRef,
};

impl State {
    /// Creates or overwrites a key with a value that the command has built, and charges the work of
    /// building it.
    pub(crate) fn set(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        let (_, bytes) = value.content().tree_size();
        self.local.lazy_free.record_allocation(0, lazy_free::tree_stats(&value).nodes);
        self.work().insert(value.entries());
        self.work().write(bytes);
        self.put(db, key, value, expires_at);
    }

    /// Like [`Self::set`], but for a copy of another key's value. The copy shares the original's
    /// trees, so the cost does not depend on its size.
    pub(crate) fn put(&mut self, db: usize, key: &[u8], value: Value, expires_at: u64) {
        self.mutate(|state| {
            let found = state.prepare_put(db, key);
            state.put_at(db, key, found, Record::new(value, expires_at, state.revision));
        });
    }

    /// Like [`Self::set`], but for a string. `lock_ttl` makes the key lock-like.
    pub(crate) fn set_string(
        &mut self,
        db: usize,
        key: &[u8],
        bytes: &[u8],
        (expires_at, lock_ttl): (u64, Option<TtlClass>),
    ) {
        self.work().insert(1);
        self.mutate(|state| {
            let found = state.prepare_put(db, key);
            let modified_revision = state.revision;
            let extended = match found {
                Ok(location) if expires_at != NEVER && lock_ttl.is_none() => {
                    state.extended_lock(location, bytes)
                }
                _ => None,
            };
            let (fencing_token, lock_ttl) = extended.unwrap_or((modified_revision, lock_ttl));
            match found {
                Ok(location) if bytes.len() <= INLINE_STRING_MAX => {
                    let value = ValueRef::Inline(InlineValue::String(bytes));
                    let record =
                        RecordRef { value, expires_at, modified_revision, fencing_token, lock_ttl };
                    let old = state.replicated.keyspace.replace_with_string(
                        location,
                        record,
                        &state.pending.work,
                    );
                    state.record_write(location);
                    state.save_for_undo(location, old, OldValueKind::Independent);
                }
                _ => {
                    let value = Value::string(bytes);
                    let record =
                        Record { value, expires_at, modified_revision, fencing_token, lock_ttl };
                    state.put_at(db, key, found, record);
                }
            }
        });
    }

    /// Returns the fencing token and the TTL class of the key at `location`, if setting `value` with
    /// a TTL extends a lock. A lock from SETNX is not lock-like, so any short string counts too.
    #[inline]
    fn extended_lock(&self, location: Location, value: &[u8]) -> Option<(u64, Option<TtlClass>)> {
        let record = self.keyspace.item(location).record;
        let is_extended = (record.lock_ttl.is_some() || value.len() <= TOKEN_BYTES_MAX)
            && record.value.as_string() == Some(value)
            && record.is_live(self.stamp.time.0);
        is_extended.then_some((record.fencing_token, record.lock_ttl))
    }

    /// Increments the revision and wakes the key's blocked requests. Returns the key's location, or
    /// its slot if it is missing.
    #[inline(always)]
    // on the hot path of SET, where the call costs about as much as the body
    #[allow(clippy::inline_always)]
    fn prepare_put(&mut self, db: usize, key: &[u8]) -> Result<Location, u16> {
        self.touch();
        self.track_change(key);
        if self.waiters.is_blocked_on(db, key) {
            self.signal(db, key);
        }
        self.keyspace.find_or_slot(db, key)
    }

    fn put_at(&mut self, db: usize, key: &[u8], found: Result<Location, u16>, record: Record) {
        match found {
            Ok(location) => {
                let old = self.replace(location, record);
                self.save_for_undo(location, old, OldValueKind::Independent);
            }
            Err(slot) => {
                self.local.lazy_free.record_allocation(1, 0);
                let location =
                    self.replicated.keyspace.insert(db, slot, key, record, &self.pending.work);
                self.record_write(location);
                self.pending.undo.push(Undo::Pushed(location));
            }
        }
    }

    /// Replaces the record of an item without recording an inverse, and returns the old record.
    #[inline]
    pub(super) fn replace(&mut self, location: Location, record: Record) -> Record {
        let old = self.replicated.keyspace.replace(location, record, &self.pending.work);
        self.record_write(location);
        old
    }

    /// Returns whether a value was created by the running request or script. Rollback does not need
    /// such a value, because it restores the original one.
    pub(super) fn is_intermediate<'k>(
        &self,
        db: usize,
        fencing_token: u64,
        key: impl FnOnce() -> &'k [u8],
    ) -> bool {
        fencing_token >= self.pending.first_revision && {
            let key = key();
            !self.pending.moved.has(db, key)
                && !self.pending.edited.contains(&self.keyspace.hash(key))
        }
    }

    /// Keeps the record that was just replaced at `location` if undo needs it, and frees it
    /// otherwise.
    #[inline(always)]
    // on the hot path of SET, where the call costs about as much as the body
    #[allow(clippy::inline_always)]
    pub(super) fn save_for_undo(
        &mut self,
        location: Location,
        old: Record,
        old_kind: OldValueKind,
    ) {
        let key = || self.keyspace.item(location).key;
        if self.is_intermediate(location.db, old.fencing_token, key) {
            if old_kind == OldValueKind::Placeholder {
                self.discard_placeholder(location, &old.value);
            }
            old.value.defer_free(self.local.lazy_free.queue());
            self.local.lazy_free.free_inline(); // a script may overwrite a key millions of times
        } else {
            if !self.pending.moved.is_empty() {
                let key = key().into();
                self.mark_renamed(location.db, key, false);
            }
            self.pending.undo.push(Undo::Replaced { location, old, kept: old_kind });
        }
    }

    /// Deletes a key.
    pub(crate) fn remove(&mut self, location: Location) {
        self.mutate(|state| {
            let revision = state.touch();
            let mut item = state.replicated.keyspace.remove(location);
            state.remove_from_indexes(location, &item.key, true);
            state.track_change(&item.key);
            // The value was hashed for the digest, and a rollback hashes it again.
            state.work().add_bytes(item.record.as_ref().value.flat_bytes().len());
            if state.is_intermediate(location.db, item.record.fencing_token, || &item.key) {
                core::mem::take(&mut item.record.value).defer_free(state.local.lazy_free.queue());
                state.local.lazy_free.free_inline();
            }
            if !state.pending.moved.is_empty() {
                state.mark_renamed(location.db, item.key.clone(), false);
            }
            state.signal_deleted(location.db, &item.key);
            let deleted_at = state.replicated.keyspace.record_deletion(location, revision);
            let Location { db, slot, position } = location;
            state.pending.undo.push_removal(Removal { db, slot, position, deleted_at, item });
        });
    }

    /// Sets the deadline of a key without changing its fencing token.
    pub(crate) fn set_deadline(&mut self, location: Location, expires_at: u64) {
        self.mutate(|state| {
            let revision = state.touch();
            state.track_change_at(location);
            let record = state.keyspace.item(location).record;
            let undo = Undo::DeadlineChanged {
                location,
                expires_at: record.expires_at,
                modified_revision: record.modified_revision,
            };
            state.replicated.keyspace.set_deadline(
                location,
                expires_at,
                revision,
                &state.pending.work,
            );
            state.record_write(location);
            state.pending.undo.push(undo);
        });
    }

    /// Writes `bytes` into a string at `offset`, padding with zeros if necessary. Returns the new
    /// length.
    pub(crate) fn overwrite(&mut self, location: Location, offset: usize, bytes: &[u8]) -> usize {
        self.mutate(|state| {
            let revision = state.touch();
            state.track_change_at(location);
            let item = state.keyspace.item(location);
            let old = item.record.value.as_string().expect("the caller has checked the type");
            let (length, end) = (old.len(), offset + bytes.len());
            let revisions = (item.record.modified_revision, item.record.fencing_token);
            let (_, hash) = state.keyspace.slot_and_hash(item.key);
            let is_needed =
                !state.is_intermediate(location.db, item.record.fencing_token, || item.key);
            let old_bytes = is_needed.then(|| Box::from(&old[offset.min(length)..end.min(length)]));
            let (new_length, work) = (length.max(end), &state.pending.work);
            state.replicated.keyspace.edit_string(
                location,
                new_length,
                (offset, bytes),
                (revision, revision),
                work,
            );
            state.record_write(location);
            if let Some(bytes) = old_bytes {
                let (is_first, offset) = (state.pending.edited.insert(hash), offset.min(length));
                state.pending.undo.push(Undo::Overwritten {
                    location,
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

    /// Empties a database, and drops its pending jobs and its search indexes.
    pub(crate) fn flush(&mut self, db: usize) {
        if db == INDEXED_DB {
            self.drop_indexes();
        }
        self.flush_keys(db);
        self.drop_jobs(Some(db));
        self.feed_marker(Some(db), "flush");
    }

    fn flush_keys(&mut self, db: usize) {
        self.track_all_changed();
        let keys = self.keyspace.db(db).key_count();
        if keys == 0 {
            return;
        }
        self.mutate(|state| {
            let revision = state.touch();
            state.local.stats.count_changes(keys as u64 - 1);
            let old = Box::new(state.replicated.keyspace.flush(db, revision));
            state.local.stats.add_flushed(db, &old);
            state.local.lazy_free.record_allocation(DATABASE_FREE_COST, 0);
            let is_repeated = old.flushed_at() > state.pending.committed_revision;
            state.pending.undo.push(Undo::Flushed { db, old, is_repeated });
        });
        self.signal_all(db, &self.waiters.wake_on_delete_keys(db));
    }

    /// Empties all databases, and drops all pending jobs and search indexes.
    pub(crate) fn flush_all(&mut self) {
        self.drop_indexes();
        self.local.stats.count_flush();
        self.track_all_changed();
        let in_use: Vec<usize> = self.keyspace.databases().in_use().collect();
        in_use.into_iter().for_each(|db| self.flush_keys(db));
        self.drop_jobs(None);
        self.feed_marker(None, "flush");
    }

    /// Swaps two databases.
    pub(crate) fn swap(&mut self, one: usize, other: usize) {
        if (one == INDEXED_DB) != (other == INDEXED_DB) {
            self.restart_indexes();
        }
        self.mutate(|state| {
            let revision = state.touch();
            state.track_all_changed();
            let swapped_at = state.replicated.keyspace.swap(one, other, (revision, revision));
            state.pending.moved.swap(one, other);
            state.pending.undo.push(Undo::Swapped { one, other, swapped_at });
        });
        for db in [one, other] {
            self.signal_all(db, &self.waiters.keys_of_db(db));
            self.feed_marker(Some(db), "swapdb");
        }
    }
}
