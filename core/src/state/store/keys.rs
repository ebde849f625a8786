//! The changes that commands make to whole keys and databases. Each change sets the revision, wakes
//! blocked requests, records the key for client-side caching and LRU, and pushes an inverse
//! operation onto the undo list.

use alloc::boxed::Box;

use super::State;
use crate::base::budget::NAME_COPIES;
use crate::base::canary::{Canary, is_injected};
use crate::base::compression::LENGTHS;
use crate::base::stamp::NEVER;
use crate::keyspace::Location;
use crate::keyspace::locks::TOKEN_BYTES_MAX;
use crate::keyspace::slot::Removal;
use crate::keyspace::slot_groups::DATABASE_FREE_COST;
use crate::level_1;
use crate::state::Replicated;
use crate::state::local::lazy_free;
use crate::state::local::lru::KeyUsage;
use crate::state::ready::{signal, signal_all, signal_deleted};
use crate::state::tables::queue_names::is_queue_name;
use crate::state::tables::set_aside::record_name;
use crate::state::undo::{OldValueKind, Undo};
use crate::types::value::{
    INLINE_STRING_MAX, InlineValue, Item, KeyRole, Record, RecordRef, Value, ValueRef,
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
        let is_queue = value.type_name().is_queue();
        let role = is_queue.then(|| self.role_of_new_collection(db, key)).flatten();
        self.mutate(|state| {
            let found = state.prepare_put(db, key);
            let record = Record { role, ..Record::new(value, expires_at, state.revision) };
            state.put_at(db, key, found, record);
        });
        record_name(self, db, key);
    }

    /// Returns the role of a collection that is about to be stored at `key`. Workers use a name,
    /// whichever value it has.
    pub(super) fn role_of_new_collection(&self, db: usize, key: &[u8]) -> Option<KeyRole> {
        if is_queue_name(self, key) {
            return Some(KeyRole::QUEUE);
        }
        let (_, replaced) = self.keyspace.live(db, key, self.stamp.time.0)?;
        replaced.record.role.filter(|it| it.is_queue() && !level_1::evicts_by_use(self.level))
    }

    /// Stores a key from another shard, which keeps its fencing token.
    pub(in crate::state) fn put_moved(&mut self, db: usize, key: &[u8], record: Record) {
        self.local.lazy_free.record_allocation(0, lazy_free::tree_stats(&record.value).nodes);
        self.work().insert(1 + record.value.entries());
        self.mutate(|state| {
            let found = state.prepare_put(db, key);
            state.put_at(db, key, found, Record { modified_revision: state.revision, ..record });
        });
        record_name(self, db, key);
    }

    /// Like [`Self::set`], but for a string. `role` makes the key lock-like.
    pub(crate) fn set_string(
        &mut self,
        db: usize,
        key: &[u8],
        bytes: &[u8],
        (expires_at, role): (u64, Option<KeyRole>),
    ) {
        self.work().insert(1);
        self.mutate(|state| {
            let found = state.prepare_put(db, key);
            let modified_revision = state.revision;
            let extended = match found {
                Ok(location) if expires_at != NEVER && role.is_none() => {
                    extended_lock(state, location, bytes, expires_at)
                }
                _ => None,
            };
            let (fencing_token, role) = extended.unwrap_or((modified_revision, role));
            match found {
                Ok(location) if bytes.len() <= INLINE_STRING_MAX => {
                    let value = ValueRef::Inline(InlineValue::String(bytes));
                    let record =
                        RecordRef { value, expires_at, modified_revision, fencing_token, role };
                    let old = state.replicated.keyspace.replace_with_string(
                        location,
                        record,
                        &state.pending.work,
                    );
                    state.record_write(location);
                    state.save_for_undo(location, old, OldValueKind::Independent);
                }
                _ => {
                    let value = state.string_value(bytes, role);
                    let record =
                        Record { value, expires_at, modified_revision, fencing_token, role };
                    state.put_at(db, key, found, record);
                }
            }
        });
    }

    /// Returns the value to store for a string. It is compressed if the request has logged it that way.
    #[inline]
    fn string_value(&self, bytes: &[u8], role: Option<KeyRole>) -> Value {
        let is_candidate = LENGTHS.contains(&bytes.len()) && role != Some(KeyRole::FAIR_LOCK);
        let expanded = self.request.expanded.as_ref().filter(|_| is_candidate);
        let frame = expanded.and_then(|(expanded, _)| {
            self.work().add_bytes(bytes.len() * (1 + expanded.frame_count().bit_width() as usize));
            expanded.frame_of(bytes)
        });
        frame.map_or_else(|| Value::string(bytes), |frame| Value::Compressed(frame.0.into()))
    }

    /// Increments the revision and wakes the key's blocked requests. Returns the key's location, or
    /// its slot if it is missing.
    #[inline(always)]
    // on the hot path of SET, where the call costs about as much as the body
    #[allow(clippy::inline_always)]
    fn prepare_put(&mut self, db: usize, key: &[u8]) -> Result<Location, u16> {
        self.touch();
        self.local.tracking.change(key, self.pending.undo.len());
        if self.waiters.is_blocked_on(db, key) {
            signal(self, db, key);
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
                self.local.lru.record_creation(&self.keyspace, location);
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
            state.local.tracking.change(&item.key, state.pending.undo.len());
            // The value was hashed for the digest, and a rollback hashes it again.
            state.work().add_bytes(item.record.as_ref().value.flat_bytes().len());
            if state.is_intermediate(location.db, item.record.fencing_token, || &item.key) {
                core::mem::take(&mut item.record.value).defer_free(state.local.lazy_free.queue());
                state.local.lazy_free.free_inline();
            }
            if !state.pending.moved.is_empty() {
                state.mark_renamed(location.db, item.key.clone(), false);
            }
            signal_deleted(state, location.db, &item.key);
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
            let role = started_lock(state, record.role, expires_at);
            state.replicated.keyspace.set_deadline(
                location,
                expires_at,
                revision,
                &state.pending.work,
            );
            state.record_write(location);
            state.pending.undo.push(undo);
            role.into_iter().for_each(|role| state.add_role(location, role));
        });
    }

    /// Gives a role to a key, unless it is already a queue or has the wrong type.
    pub(crate) fn add_role(&mut self, location: Location, role: KeyRole) {
        let RecordRef { value, role: old, .. } = self.keyspace.item(location).record;
        if old != Some(role) && old != Some(KeyRole::QUEUE) && role.suits(value.type_name()) {
            self.mutate(|Self { replicated, pending, .. }| {
                replicated.keyspace.set_role(location, Some(role), &pending.work);
                pending.undo.push(Undo::RoleChanged { location, old });
            });
        }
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

    /// Empties a database. `has_data` is set if it has keys or pending jobs that are worth
    /// restoring.
    pub(in crate::state) fn flush_keys(&mut self, db: usize, has_data: bool) {
        self.local.tracking.change_all(self.pending.undo.len());
        let keys = self.keyspace.db(db).key_count();
        if keys == 0 && !has_data {
            return;
        }
        self.mutate(|state| {
            let revision = state.touch();
            state.local.stats.count_changes(keys.saturating_sub(1) as u64);
            let old = Box::new(state.replicated.keyspace.flush(db, revision));
            state.local.stats.add_flushed(db, &old, has_data);
            state.local.lazy_free.record_allocation(DATABASE_FREE_COST, 0);
            let is_repeated = old.flushed_at() > state.pending.committed_revision;
            state.pending.undo.push(Undo::Flushed { db, old, is_repeated });
        });
        signal_all(self, db, &self.waiters.wake_on_delete_keys(db));
    }

    /// Swaps the keys of two databases.
    pub(in crate::state) fn swap_keys(&mut self, one: usize, other: usize) {
        self.mutate(|state| {
            let revision = state.touch();
            state.local.tracking.change_all(state.pending.undo.len());
            let swapped_at = state.replicated.keyspace.swap(one, other, (revision, revision));
            state.pending.moved.swap(one, other);
            state.pending.may_change_classes = true;
            state.pending.undo.push(Undo::Swapped { one, other, swapped_at });
        });
    }

    /// Removes an expired key and returns its name. The key was already logically absent, so the
    /// revision does not change. The revision of the key's last change is recorded as the slot's
    /// deletion revision. This aborts any transaction whose WATCH began before the key was created.
    pub(in crate::state) fn expire_key(&mut self, location: Location) -> Box<[u8]> {
        let Item { key, record } = self.replicated.keyspace.remove(location);
        if !is_injected(Canary::IndexMissesExpiry) {
            self.remove_from_indexes(location, &key, false);
        }
        self.charge_due_item(NAME_COPIES * key.len());
        self.work().add_bytes(record.as_ref().value.flat_bytes().len()); // hashed for the digest
        if !is_injected(Canary::NoInvalidationOnExpiry) {
            self.local.tracking.change(&key, self.pending.undo.len());
        }
        let deleted_at = self.keyspace.db(location.db).slots().at(location.slot).deleted_at;
        self.replicated
            .keyspace
            .record_deletion(location, deleted_at.max(record.modified_revision));
        let hash = self.keyspace.hash(&key);
        self.replicated.tombstones.push(location.db, hash, record.modified_revision);
        self.local.lazy_free.add_unfreed_bytes(record.value.used_bytes() as u64);
        record.value.defer_free(self.local.lazy_free.queue());
        if !is_injected(Canary::LockExpiryWakesNobody) {
            signal_deleted(self, location.db, &key);
        }
        key
    }

    /// Sets the word of a key from the IDLETIME or FREQ argument of RESTORE.
    pub(crate) fn set_restored_usage(&mut self, db: usize, key: &[u8], usage: KeyUsage) {
        if let (Some(word), Some(location)) =
            (self.local.lru.word_from_restore(usage), self.keyspace.find(db, key))
        {
            self.keyspace.eviction_data(location).set_lru_word(word);
        }
    }

    /// Counts a change of a key as a use.
    #[inline]
    pub(super) fn record_write(&mut self, location: Location) {
        self.local.lru.record_write(&self.keyspace, location);
    }

    /// Records for client-side caching that the key at `location` has changed.
    #[inline]
    pub(super) fn track_change_at(&mut self, location: Location) {
        if self.local.tracking.is_enabled() {
            let key = self.replicated.keyspace.item(location).key;
            self.local.tracking.change(key, self.pending.undo.len());
        }
    }
}

/// Returns the fencing token and the role of the key at `location`, if setting `value` with
/// a TTL extends a lock. A script can take a lock without `NX`, so any short string counts too.
#[inline]
fn extended_lock(
    state: &State,
    location: Location,
    value: &[u8],
    expires_at: u64,
) -> Option<(u64, Option<KeyRole>)> {
    let record = state.keyspace.item(location).record;
    let is_extended = (record.role.is_some() || value.len() <= TOKEN_BYTES_MAX)
        && record.value.is_string(value, state.work())
        && record.is_live(state.stamp.time.0);
    let role = || started_lock(state, record.role, expires_at).or(record.role);
    is_extended.then(|| (record.fencing_token, role()))
}

/// Returns the new role of a key that has `role` and gets a deadline, if that makes it a lock.
#[inline]
fn started_lock(state: &Replicated, role: Option<KeyRole>, expires_at: u64) -> Option<KeyRole> {
    let is_started = role == Some(KeyRole::UNTIMED)
        && expires_at != NEVER
        && !level_1::evicts_by_use(state.level);
    is_started.then(|| KeyRole::lock(expires_at.saturating_sub(state.stamp.time.0))).flatten()
}
