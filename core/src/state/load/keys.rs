//! Stores loaded keys. As after any other write, the leader evicts keys if they exceed the limit.

use alloc::borrow::Cow;
use alloc::rc::Rc;

use super::deadlines::POSTPONE_MS;
use super::removals::{Removals, is_refilled};
use super::{
    KeyHeader, KeyId, KeyUsage, KeyUses, LaterWrite, LoadMode, LoadOutcome, LoadRoom, PartKind,
    RecordedWrite, compare, later_writes, merge, remove_staged,
};
use crate::base::budget::{EDIT_BYTES, spare_bytes};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::base::key_hash::slot_of;
use crate::base::stamp::NEVER;
use crate::keyspace::prefetch::PrefetchIntent;
use crate::keyspace::{Location, STAGING_DB};
use crate::level_1;
use crate::rdb::RdbDecoder;
use crate::spec::Categories;
use crate::state::State;
use crate::state::notify::notify_loaded;
use crate::state::tables::load::{Load, put_load, retain_excess};
use crate::types::value::{ItemRef, KeyRole, Record, STRING_BYTES_MAX, TypeName, Value, ValueRef};

/// The keys of [`STAGING_DB`]: the decoded parts of a value, and the chunks of its next part.
const VALUE: &[u8] = b"{}v";
const CHUNKS: &[u8] = b"{}c";
/// A string up to this length is copied once it is whole, which frees its spare capacity. The spare
/// pages of a longer one are never touched.
const COPIED_STRING_BYTES_MAX: usize = 2 << 20;

/// The result of a step. The error is the reason why the key is not stored.
type Step<T> = Result<T, LoadOutcome>;

/// Deletes what has arrived of a large value.
pub(super) fn discard_parts(state: &mut State) {
    remove_staged(state, &[VALUE, CHUNKS]);
}

/// Stores the records of one command. If the request's budget is exceeded, the outcomes mean
/// nothing, because the request is rolled back.
pub(crate) struct KeyLoader<'a> {
    state: &'a mut State,
    load: Load,
    db: usize,
    room: LoadRoom,
}

impl<'a> KeyLoader<'a> {
    pub(crate) fn new(state: &'a mut State, mut load: Load, db: usize, room: LoadRoom) -> Self {
        let is_ignored = is_injected(Canary::LoadIgnoresLimit) && room != LoadRoom::Retain;
        let room = if is_ignored { LoadRoom::UNLIMITED } else { room };
        if !load.has_written(db) {
            load.record_write(db);
            put_load(state, &load);
        }
        Self { state, load, db, room }
    }

    /// Ends the command.
    pub(crate) fn finish(self) {
        if self.room == LoadRoom::Retain && self.state.exceeds_limit() {
            retain_excess(self.state);
        }
    }

    /// Returns whether `key` may be stored here, and not on another shard.
    pub(crate) fn owns(&self, key: &[u8]) -> bool {
        self.state.shard().is_none_or(|layout| layout.serves(slot_of(key)))
    }

    /// Hints that these keys are stored next.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.state.keyspace.prefetch(PrefetchIntent::Write, keys.map(|key| (self.db, key)));
    }

    /// Stores a key whose value is whole.
    pub(crate) fn store(&mut self, header: &KeyHeader<'_>, encoded: &[u8]) -> LoadOutcome {
        let admitted = self.admit(header).and_then(|()| self.add_removals(header));
        let value = admitted.and_then(|()| self.decode(encoded, false));
        let stored = value.and_then(|value| self.store_value(header, value));
        stored.unwrap_or_else(|outcome| outcome)
    }

    /// Stores the bytes of a large value that have the position `number`, counted from 0.
    pub(crate) fn store_part(
        &mut self,
        header: &KeyHeader<'_>,
        (number, kind): (u64, PartKind),
        encoded: &[u8],
    ) -> LoadOutcome {
        if number == 0 {
            discard_parts(self.state);
        }
        // Commands are pipelined, so the parts after a refused one still arrive.
        let admitted = match number {
            0 => self.admit(header),
            _ => (number == self.load.next_part).then_some(()).ok_or(LoadOutcome::Invalid),
        };
        let admitted = admitted.and_then(|()| self.add_removals(header));
        let stored = admitted.and_then(|()| self.add_part(header, kind, encoded));
        self.load.next_part = if stored.is_ok() && kind != PartKind::Last { number + 1 } else { 0 };
        if self.load.next_part == 0 {
            discard_parts(self.state);
        }
        put_load(self.state, &self.load);
        stored.unwrap_or_else(|outcome| outcome)
    }

    fn delay_ms(&self) -> u64 {
        self.load.postponed_from.map_or(0, |_| POSTPONE_MS)
    }

    fn deadline(&self, header: &KeyHeader<'_>) -> u64 {
        let expires_at = header.expires_at.filter(|_| !is_injected(Canary::RestoreDropsExpiry));
        expires_at.map_or(NEVER, |at| {
            let at = at.saturating_add(self.delay_ms()).min(i64::MAX as u64);
            self.state.stamp.wall_offset.to_log(at).0.min(NEVER - 1)
        })
    }

    /// Returns the deadline to store. A merged collection keeps the one that clients have set
    /// since.
    fn stored_deadline(&self, header: &KeyHeader<'_>, later: Option<&Value>) -> u64 {
        let existing = later.and_then(|_| self.existing(header.key));
        existing.map_or_else(|| self.deadline(header), |(_, it)| it.record.expires_at)
    }

    fn existing(&self, key: &[u8]) -> Option<(Location, ItemRef<'_>)> {
        self.state.keyspace.live(self.db, key, self.state.stamp.time.0)
    }

    fn check_deadline(&self, header: &KeyHeader<'_>) -> Step<()> {
        (self.deadline(header) > self.state.stamp.time.0).then_some(()).ok_or(LoadOutcome::Expired)
    }

    /// Returns whether an existing key gets the loaded elements or count.
    fn merges(&self, header: &KeyHeader<'_>) -> bool {
        header.mode == LoadMode::Merge
            || header.mode == LoadMode::MergeUnlessChanged
                && !level_1::records_declared_keys(self.state.level)
            || header.mode == LoadMode::Keep && self.is_restarted_counter(header)
    }

    /// A counter with a TTL has begun a new period.
    fn is_restarted_counter(&self, header: &KeyHeader<'_>) -> bool {
        let counts = |uses: KeyUses| uses.only_counts() && !uses.contains(KeyUses::CHANGES_TTL);
        header.expires_at.is_none() && counts(self.later_uses(header))
    }

    /// Checks that the key may be created or merged, given what clients have written during an undo.
    fn check_later_writes(&self, header: &KeyHeader<'_>) -> Step<()> {
        let effect = later_writes::of_key(self.state, self.db, header.key).map(|it| it.effect);
        let effect =
            effect.filter(|it| *it != LaterWrite::Read || header.is_lock() && !header.is_forced);
        match (effect, header.mode) {
            (Some(LaterWrite::Named), LoadMode::Keep) if self.merges(header) => Ok(()),
            (Some(LaterWrite::Deleted), _) | (Some(_), LoadMode::Keep) => Err(LoadOutcome::Kept),
            (_, LoadMode::CompareOnly) => Err(LoadOutcome::Unmerged),
            (None, _) => Ok(()),
            (_, LoadMode::MergeUnlessChanged)
                if self.later_uses(header).contains(KeyUses::CHANGES_TTL) =>
            {
                Err(LoadOutcome::Unmerged)
            }
            (Some(LaterWrite::Named), _) if self.merges(header) => Ok(()),
            (Some(_), _) if header.is_forced => Ok(()),
            (Some(_), _) => Err(LoadOutcome::Unmerged),
        }
    }

    fn later_uses(&self, header: &KeyHeader<'_>) -> KeyUses {
        let recorded = later_writes::of_key(self.state, self.db, header.key);
        header.uses | recorded.map_or_else(KeyUses::empty, |it| it.uses)
    }

    fn add_removals(&mut self, header: &KeyHeader<'_>) -> Step<()> {
        let key = || KeyId::new(self.db as u64, header.key);
        let is_added = header.removed.is_empty()
            || later_writes::record_earlier_removals(self.state, key(), header.removed);
        is_added.then_some(()).ok_or(LoadOutcome::NoRoom)
    }

    /// Returns the elements of the loaded `value` that clients have removed, if there can be any.
    fn find_removals(&self, header: &KeyHeader<'_>, value: &Value) -> Step<Option<Removals>> {
        let uses = if self.merges(header) { self.later_uses(header) } else { KeyUses::empty() };
        let has_any =
            uses.contains(KeyUses::HAS_REMOVALS) && !is_injected(Canary::UndoMissesRemoval);
        let find = || Removals::find(self.state, KeyId::new(self.db as u64, header.key), value);
        has_any.then(find).transpose()
    }

    /// Checks what can be decided without the loaded value.
    fn admit(&self, header: &KeyHeader<'_>) -> Step<()> {
        self.check_deadline(header)?;
        if header.digest == 0 || self.merges(header) {
            return Ok(());
        }
        let Some((_, ItemRef { record, .. })) = self.existing(header.key) else {
            return self.check_later_writes(header);
        };
        self.state.work().add_bytes(record.value.flat_bytes().len());
        if (record.expires_at, compare::digest(record.value))
            == (self.deadline(header), header.digest)
        {
            return Err(LoadOutcome::Equal);
        }
        (header.mode != LoadMode::Keep).then_some(()).ok_or(LoadOutcome::Kept)
    }

    /// Checks whether `value` is stored, given the existing key. Returns the collection to merge
    /// with, if any.
    fn check_existing(&self, header: &KeyHeader<'_>, value: &Value) -> Step<Option<Value>> {
        let Some((_, ItemRef { record, .. })) = self.existing(header.key) else {
            return self.check_later_writes(header).map(|()| None);
        };
        let (work, has_same_ttl) = (self.state.work(), record.expires_at == self.deadline(header));
        // The time that a stored hash remembers differs between replicas.
        let hash = record.value.as_ttl_hash().map(|_| {
            let mut hash = record.value.to_value();
            hash.set_now(self.state.stamp.time.0);
            hash
        });
        let is_lock = record.role.is_some_and(KeyRole::may_be_lock);
        hash.as_ref().map_or(record.value, ValueRef::External).with_value(|existing| {
            match header.mode {
                _ if is_injected(Canary::UndoOverwrites) => Ok(None),
                _ if self.merges(header) => {
                    self.check_later_writes(header)?;
                    let header = KeyHeader { uses: self.later_uses(header), ..*header };
                    let key = KeyId::new(self.db as u64, header.key);
                    let adds = header.uses.only_counts() && !header.is_forced;
                    if merge::is_doubtful(value, existing, &header, self.state)
                        || adds && is_refilled(self.state, key, value)
                    {
                        return Err(LoadOutcome::Unmerged);
                    }
                    merge::check(value, existing, header.uses, self.state)?;
                    Ok(Some(existing.clone()))
                }
                _ if has_same_ttl && compare::is_equal(value, existing, work) => {
                    Err(LoadOutcome::Equal)
                }
                LoadMode::Replace => Ok(None),
                LoadMode::ReplaceUnlessLock if !is_lock => Ok(None),
                LoadMode::MergeUnlessChanged | LoadMode::CompareOnly
                    if !compare::is_subset(value, existing, work) =>
                {
                    Err(LoadOutcome::Unmerged)
                }
                _ => Err(LoadOutcome::Kept),
            }
        })
    }

    /// Checks that the data can grow by `bytes`, apart from those that replacing `key` frees.
    fn check_room(&self, bytes: u64, key: Option<&[u8]>) -> Step<()> {
        let limit = match (self.state.memory_limit(), self.room) {
            (None, _) | (_, LoadRoom::Retain) => return Ok(()),
            (Some(limit), LoadRoom::Evict) => limit.saturating_add(self.state.candidate_bytes()),
            (Some(limit), LoadRoom::UpTo(excess)) => limit.saturating_add_signed(excess),
        };
        let shortfall = (self.state.used_bytes() + bytes).saturating_sub(limit);
        let freed = || key.and_then(|key| self.existing(key)).map_or(0, |(_, it)| it.used_bytes());
        (shortfall == 0 || shortfall <= freed()).then_some(()).ok_or(LoadOutcome::NoRoom)
    }

    fn decode(&self, encoded: &[u8], is_part: bool) -> Step<Value> {
        RdbDecoder::new(encoded, self.state.budget(), self.state.work())
            .for_load(is_part, self.delay_ms())
            .with_frames(self.state.level)
            .value(self.state.stamp.wall_offset)
            .ok_or(LoadOutcome::Invalid)
    }

    fn store_value(&mut self, header: &KeyHeader<'_>, mut value: Value) -> Step<LoadOutcome> {
        if let Some(removals) = self.find_removals(header, &value)? {
            removals.apply(&mut value);
        }
        let later = self.check_existing(header, &value)?;
        if let Some(later) = &later {
            merge::add_later(&mut value, later, self.later_uses(header));
        }
        let (key, record) =
            (header.key, Record::new(value, self.stored_deadline(header, later.as_ref()), 0));
        let bytes = ItemRef { key, record: record.as_ref() }.used_bytes();
        if self.check_room(bytes, Some(key)).is_err()
            && self.existing(key).is_none_or(|(_, it)| it.used_bytes() < bytes)
        {
            return Err(LoadOutcome::NoRoom);
        }
        let keys = self.state.key_count(self.db);
        self.state.set(self.db, key, record.value, record.expires_at);
        self.finish_key(header, keys, later.is_some())
    }

    /// Indexes and announces a key that was just stored in a database that had `keys` keys.
    fn finish_key(
        &mut self,
        header: &KeyHeader<'_>,
        keys: usize,
        merged: bool,
    ) -> Step<LoadOutcome> {
        // The size of a document in the indexes is known only once it has been added.
        let before = self.state.used_bytes();
        self.state.update_indexes_for_command(Categories::empty(), &[]);
        if self.state.used_bytes() > before
            && self.state.key_count(self.db) > keys
            && self.check_room(0, None).is_err()
            && !self.state.budget().is_exceeded()
        {
            self.state.remove(self.locate(self.db, header.key));
            return Err(LoadOutcome::NoRoom);
        }
        let popped = header.uses.contains(KeyUses::HAS_CONSUMERS).then_some(KeyRole::POPPED);
        if let Some(role) = KeyRole::from_byte(header.role).or(popped) {
            self.state.add_role(self.locate(self.db, header.key), role);
        }
        if let Some(mut usage) = header.usage.filter(|_| !merged) {
            // The idle times of a file refer to one moment, however long the load takes.
            if let KeyUsage::Idle(seconds) = &mut usage {
                let elapsed_ms = self.state.stamp.time.0.saturating_sub(self.load.started_at);
                *seconds = seconds.saturating_add(elapsed_ms / 1000);
            }
            self.state.set_restored_usage(self.db, header.key, usage);
        }
        let (db, key) = (self.db as u64, header.key);
        self.state.local.writes.push_for_replay(|| RecordedWrite::Loaded(KeyId::new(db, key)));
        notify_loaded(self.state, self.db, header.key);
        Ok(if merged { LoadOutcome::Merged } else { LoadOutcome::Stored })
    }

    fn locate(&self, db: usize, key: &[u8]) -> Location {
        self.state.keyspace.find(db, key).expect("the key was just stored")
    }

    fn add_part(
        &mut self,
        header: &KeyHeader<'_>,
        kind: PartKind,
        bytes: &[u8],
    ) -> Step<LoadOutcome> {
        if kind == PartKind::Chunk {
            self.append(CHUNKS, bytes)?;
            return self.check_room(0, None).map(|()| LoadOutcome::Stored);
        }
        self.check_deadline(header)?;
        let encoded = self.take_chunks(bytes)?;
        if let Some(location) = self.state.keyspace.find(STAGING_DB, VALUE) {
            if !is_injected(Canary::LoadDropsLastPart) || kind != PartKind::Last {
                self.extend(location, &encoded)?;
            }
        } else {
            let value = self.decode(&encoded, kind == PartKind::More)?;
            if kind == PartKind::Last {
                return self.store_value(header, value);
            }
            self.state.set(STAGING_DB, VALUE, value, NEVER);
        }
        self.check_room(0, None)?;
        if kind == PartKind::Last {
            return self.publish(header);
        }
        Ok(LoadOutcome::Stored)
    }

    fn reserve(&self, bytes: usize) -> Step<()> {
        self.state.budget().try_reserve(bytes).then_some(()).ok_or(LoadOutcome::NoRoom)
    }

    /// Appends to a string in the staging database.
    fn append(&mut self, name: &[u8], bytes: &[u8]) -> Step<()> {
        self.reserve(bytes.len())?;
        let Some((location, item)) = self.state.keyspace.find_item(STAGING_DB, name) else {
            self.state.set(STAGING_DB, name, Value::string(bytes), NEVER);
            return Ok(());
        };
        let length = item.record.value.flat_bytes().len();
        if length + bytes.len() > STRING_BYTES_MAX {
            return Err(LoadOutcome::Invalid);
        }
        self.state.budget().temporarily(|| self.reserve(spare_bytes(length)))?;
        self.state.overwrite(location, length, bytes);
        Ok(())
    }

    /// Returns the part that consists of the stored chunks and `last`.
    fn take_chunks<'b>(&mut self, last: &'b [u8]) -> Step<Cow<'b, [u8]>> {
        let Some((location, item)) = self.state.keyspace.find_item(STAGING_DB, CHUNKS) else {
            return Ok(Cow::Borrowed(last));
        };
        let chunks = item.record.value.flat_bytes();
        self.reserve(chunks.len() + last.len())?;
        let part = [chunks, last].concat();
        self.state.remove(location);
        Ok(Cow::Owned(part))
    }

    /// Adds the elements of a part to the partial value.
    fn extend(&mut self, location: Location, encoded: &[u8]) -> Step<()> {
        if self.state.keyspace.item(location).record.value.as_string().is_some() {
            let part = self.decode(encoded, true)?;
            return self.append(VALUE, part.as_string().ok_or(LoadOutcome::Invalid)?);
        }
        let (budget, work) = (Rc::clone(self.state.budget()), Work::default());
        let mut decoder = RdbDecoder::new(encoded, &budget, &work).for_load(true, self.delay_ms());
        let wall_offset = self.state.stamp.wall_offset;
        let copied = self.state.change(location, |value| {
            // Fields that expire during the load must still count as present.
            value.set_now(0);
            let (entries, bytes) = (value.entries(), value.used_bytes());
            let is_valid = decoder.extend(value, wall_offset).is_some();
            let edits = match value.type_name() {
                TypeName::List | TypeName::Stream => 0,
                _ => 2 * value.entries().saturating_sub(entries),
            };
            (is_valid.then_some((edits * EDIT_BYTES).min(bytes)), is_valid)
        });
        self.state.work().add_instructions(work.total_instructions());
        self.reserve(copied.ok_or(LoadOutcome::Invalid)?)
    }

    /// Moves the whole value from the staging database to its key.
    fn publish(&mut self, header: &KeyHeader<'_>) -> Step<LoadOutcome> {
        let location = self.locate(STAGING_DB, VALUE);
        let value = self.state.keyspace.item(location).record.value;
        if let Some(text) = value.as_string().filter(|it| it.len() <= COPIED_STRING_BYTES_MAX) {
            self.reserve(text.len())?;
            let copy = Value::string(text);
            self.state.remove(location);
            return self.store_value(header, copy);
        }
        if let Some(removals) = value.with_value(|value| self.find_removals(header, value))? {
            self.state.change(location, |value| (removals.apply(value), true));
        }
        let value = self.state.keyspace.item(location).record.value;
        let later = value.with_value(|value| self.check_existing(header, value))?;
        if let Some(later) = &later {
            let uses = self.later_uses(header);
            let merge = |value: &mut Value| merge::add_later(value, later, uses);
            self.state.change(location, |value| (merge(value), true));
        }
        let keys = self.state.key_count(self.db);
        self.state.set_deadline(location, self.stored_deadline(header, later.as_ref()));
        let name_bytes = header.key.len().saturating_sub(VALUE.len());
        self.check_room(name_bytes as u64, Some(header.key))?;
        self.state.rename(location, self.db, header.key);
        self.finish_key(header, keys, later.is_some())
    }
}
