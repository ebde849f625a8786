//! All mutations of items and databases. Each mutation updates the digest, the memory estimate, the
//! expiry index and the copy-on-write data of any snapshot in progress. Undo uses the same methods
//! as commands. The bytes that are hashed are charged to `work`.

use alloc::vec::Vec;

use super::changed_keys::KeyChange;
use super::classes::{ClassRules, ClassUsage, Stratum};
use super::database::MemoryUsage;
use super::defrag::size_class;
use super::expiry_index::{ExpiryEntry, ExpiryIndex};
use super::slot::{Removal, SlotMut};
use super::{Database, Keyspace, Location};
use crate::base::cost::Work;
use crate::base::key_hash::{SLOTS, hash_of, slot_of};
use crate::base::stamp::NEVER;
use crate::types::digest::{chunk_terms, key_term, rehashed_range};
use crate::types::value::{Item, ItemRef, KeyRole, Record, RecordRef, Value};

/// A range that covers a whole value.
const WHOLE: (usize, usize) = (0, usize::MAX);
/// The maximum size of the digest buffer that is retained between requests.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// An item's contribution to the totals of its database.
struct Contribution {
    digest: u128,
    used_bytes: u64,
    size_class: usize,
    hashed_bytes: usize,
    /// The bytes that compression saves.
    saved_bytes: usize,
}

impl Contribution {
    /// For a long value, the digest covers only the chunks that overlap `from..to`.
    #[inline(always)]
    #[allow(clippy::inline_always)] // avoids copying the large item struct
    fn of(scratch: &mut Vec<u8>, item: &ItemRef<'_>, (from, to): (usize, usize)) -> Self {
        let (value, frame) = (item.record.value.flat_bytes(), item.record.value.as_frame());
        Self {
            digest: key_term(scratch, *item).wrapping_add(chunk_terms(item.key, value, from, to)),
            used_bytes: item.used_bytes(),
            size_class: size_class(item.record.value.content()),
            hashed_bytes: value.len().min(to).saturating_sub(from),
            saved_bytes: frame.map_or(0, |it| it.length().saturating_sub(value.len())),
        }
    }

    #[inline]
    fn account(&self, mut usages: [&mut MemoryUsage; 2], stratum: Stratum, is_added: bool) {
        if self.saved_bytes > 0 {
            let saved = ClassUsage { keys: 1, bytes: self.saved_bytes as u64 };
            usages.iter_mut().for_each(|usage| usage.account_compression(saved, is_added));
        }
        MemoryUsage::account_item(usages, (stratum, self.size_class), self.used_bytes, is_added);
    }
}

impl Keyspace {
    /// Appends a new key to its slot. The key must not exist.
    pub(crate) fn insert(
        &mut self,
        db: usize,
        slot: u16,
        key: &[u8],
        record: Record,
        work: &Work,
    ) -> Location {
        debug_assert_eq!(slot, slot_of(key), "a key is stored in its own slot");
        let database = &mut self.databases[db];
        database.allocate_slots();
        database.copy_for_snapshot(slot, None);
        let mut items = database.slots.at_mut(slot);
        let location = Location { db, slot, position: items.len() };
        items.push(self.hash_key, key, record);
        self.add_contribution(location, WHOLE, 0, work);
        self.update_tables(location);
        self.note_change(location, KeyChange::Value);
        location
    }

    /// Removes an item. The last item of the slot takes its position.
    pub(crate) fn remove(&mut self, location: Location) -> Item {
        self.note_old_value(location);
        let digest = self.subtract_contribution(location, WHOLE);
        let database = &mut self.databases[location.db];
        database.add_to_digest(location.slot, digest.wrapping_neg());
        database.change_stratum(location, database.stratum_at(location), Stratum::NONE);
        let last = database.slots.at(location.slot).len() - 1;
        database.copy_for_snapshot(location.slot, Some(last));
        let item =
            database.slots.at_mut(location.slot).swap_remove(self.hash_key, location.position);
        database.slots.compact(location.slot, self.hash_key);
        if database.keys == 0 {
            database.assert_counters();
        }
        self.update_tables(location);
        self.note_removal(location, last);
        item
    }

    /// The exact inverse of [`Self::remove`] and [`Self::record_deletion`].
    pub(crate) fn undo_remove(&mut self, removal: Removal, work: &Work) -> Location {
        let Removal { db, slot, position, deleted_at, item } = removal;
        let database = &mut self.databases[db];
        database.set_deleted_at(slot, deleted_at);
        database.copy_for_snapshot(slot, Some(position));
        database.slots.at_mut(slot).swap_insert(self.hash_key, position, item);
        let location = Location { db, slot, position };
        self.add_contribution(location, WHOLE, 0, work);
        self.update_tables(location);
        location
    }

    /// Replaces the record of an item, and returns the old one.
    pub(crate) fn replace(&mut self, location: Location, record: Record, work: &Work) -> Record {
        let digest = self.replace_contribution(location, record.as_ref(), work);
        let old = self.slot_mut(location).replace(location.position, record);
        self.finish_change(location, digest);
        self.note_replacement(location, &old);
        old
    }

    /// Like [`Self::replace`], but copies a short string directly into the arena.
    #[inline(always)]
    // on the hot path of SET, where the call costs about as much as the body
    #[allow(clippy::inline_always)]
    pub(crate) fn replace_with_string(
        &mut self,
        location: Location,
        record: RecordRef<'_>,
        work: &Work,
    ) -> Record {
        let digest = self.replace_contribution(location, record, work);
        let old = self.slot_mut(location).replace_with_string(location.position, record);
        self.finish_change(location, digest);
        self.note_replacement(location, &old);
        old
    }

    /// Sets an item's deadline and modification revision. The cost does not depend on the size of
    /// the value.
    pub(crate) fn set_deadline(
        &mut self,
        location: Location,
        expires_at: u64,
        changed: u64,
        work: &Work,
    ) {
        let digest = self.subtract_contribution(location, (0, 0));
        let fencing_token = self.item(location).record.fencing_token;
        self.slot_mut(location)
            .set_metadata(location.position, (expires_at, changed, fencing_token));
        self.add_contribution(location, (0, 0), digest, work);
        self.note_change(location, KeyChange::Deadline);
    }

    /// Sets an item's role. The cost does not depend on the size of the value.
    pub(crate) fn set_role(&mut self, location: Location, role: Option<KeyRole>, work: &Work) {
        let digest = self.subtract_contribution(location, (0, 0));
        self.slot_mut(location).set_role(location.position, role);
        self.add_contribution(location, (0, 0), digest, work);
    }

    /// Sets the rules for the classes of keys. If that can change any class, this visits all keys.
    /// A rollback does not restore the rules, so call it between requests.
    pub(crate) fn set_class_rules(&mut self, rules: ClassRules, work: &Work) {
        if !core::mem::take(&mut self.has_stale_classes) && rules == self.rules {
            return;
        }
        let old_rules = core::mem::replace(&mut self.rules, rules);
        for (db, database) in self.databases.numbered_mut().filter(|(_, it)| it.keys > 0) {
            work.scan_slots(SLOTS);
            work.search(database.keys);
            for slot in 0..SLOTS as u16 {
                for position in 0..database.slots.at(slot).len() {
                    let (location, item) =
                        (Location { db, slot, position }, database.slots.at(slot).item(position));
                    let key = ClassUsage { keys: 1, bytes: item.used_bytes() };
                    let old = database.stratum_at(location);
                    let new = self.rules.class_of(db, &item, work).stratum(key.bytes);
                    for usage in [&mut database.usage, &mut self.usage] {
                        usage.account(old, key, false);
                        usage.account(new, key, true);
                    }
                    for (rules, is_added) in [(&old_rules, false), (&self.rules, true)] {
                        let usages = [&mut database.usage, &mut self.usage];
                        MemoryUsage::account_lock(usages, rules.lock_like(&item), is_added);
                    }
                    database.change_stratum(location, old, new);
                }
            }
        }
    }

    /// Truncates or zero-pads a string to `length`, writes `bytes` at `offset`, and sets the
    /// revision and the fencing token.
    pub(crate) fn edit_string(
        &mut self,
        location: Location,
        length: usize,
        (offset, bytes): (usize, &[u8]),
        (changed, fencing_token): (u64, u64),
        work: &Work,
    ) {
        let RecordRef { value, expires_at, .. } = self.item(location).record;
        let old_length = value.as_string().expect("only strings are edited partially").len();
        let lengths = (length.min(old_length), length.max(old_length));
        let range = rehashed_range(lengths, offset..offset + bytes.len());
        let digest = self.subtract_contribution(location, range);
        let mut items = self.slot_mut(location);
        items.edit_string(location.position, length, offset, bytes);
        items.set_metadata(location.position, (expires_at, changed, fencing_token));
        self.add_contribution(location, range, digest, work);
    }

    /// Returns the value of an item, unless it is stored in the arena. A caller that modifies it
    /// must then call [`Self::finish_edit`].
    pub(crate) fn value_mut(&mut self, location: Location) -> Option<&mut Value> {
        self.note_old_value(location);
        self.slot_mut(location).into_external(location.position)
    }

    /// Updates the accounting after a change made through [`Self::value_mut`], and sets the
    /// revisions. `old` holds the sizes and hash sums from before the change.
    pub(crate) fn finish_edit(
        &mut self,
        location: Location,
        old: &Record,
        (changed, fencing_token): (u64, u64),
        work: &Work,
    ) {
        debug_assert!(
            !self.is_needed_by_snapshot(location),
            "an item that a snapshot needs must not be edited in place"
        );
        let database = &mut self.databases[location.db];
        database
            .slots
            .at_mut(location.slot)
            .set_metadata(location.position, (old.expires_at, changed, fencing_token));
        let new = database.slots.at(location.slot).item(location.position);
        let old = ItemRef { key: new.key, record: old.as_ref() };
        let before = Contribution::of(&mut self.scratch, &old, WHOLE);
        let after = Contribution::of(&mut self.scratch, &new, WHOLE);
        work.add_bytes(after.hashed_bytes);
        let old_stratum = database.stratum_at(location);
        let stratum = self.rules.class_of(location.db, &new, work).stratum(after.used_bytes);
        before.account([&mut database.usage, &mut self.usage], old_stratum, false);
        after.account([&mut database.usage, &mut self.usage], stratum, true);
        database.deadlines.update_fields(&old, &new);
        database.change_stratum(location, old_stratum, stratum);
        self.finish_change(location, after.digest.wrapping_sub(before.digest));
        self.note_change(location, KeyChange::Value);
    }

    /// Empties a database at `revision`, and returns its contents.
    pub(crate) fn flush(&mut self, db: usize, revision: u64) -> Database {
        let swapped_at = self.databases[db].swapped_at;
        let empty = Database { flushed_at: revision, swapped_at, ..Database::default() };
        let old = core::mem::replace(&mut self.databases[db], empty);
        self.usage.account_database(&old.usage, false);
        old
    }

    /// The exact inverse of [`Self::flush`].
    pub(crate) fn undo_flush(&mut self, db: usize, old: Database) {
        assert_eq!(
            self.databases[db].keys, 0,
            "changes made after a flush must be undone before the flush"
        );
        self.usage.account_database(&old.usage, true);
        self.databases[db] = old;
    }

    /// Swaps two databases and sets their `swapped_at` revisions. Returns the previous revisions.
    /// Passing those to a second call undoes the swap.
    pub(crate) fn swap(&mut self, one: usize, other: usize, swapped_at: (u64, u64)) -> (u64, u64) {
        let before = (self.databases[one].swapped_at, self.databases[other].swapped_at);
        self.databases.swap(one, other);
        (self.databases[one].swapped_at, self.databases[other].swapped_at) = swapped_at;
        self.has_stale_classes |= self.rules.depend_on_database();
        self.update_charge(one);
        self.update_charge(other);
        before
    }

    /// Moves all databases out, so that they can be freed incrementally.
    pub(crate) fn take_databases(&mut self) -> impl Iterator<Item = Database> {
        self.usage = MemoryUsage::default();
        self.databases.take_all()
    }

    /// Sets the key of the hash function, and rehashes all existing keys.
    pub(crate) fn set_hash_key(&mut self, hash_key: [u64; 2]) {
        self.hash_key = hash_key;
        self.prefetched.take();
        for database in self.databases.iter_mut() {
            database.deadlines = ExpiryIndex::default();
            database.slots.rehash(hash_key);
            for (number, slot) in (0..SLOTS).map_while(|it| Some((it, database.slots.get(it)?))) {
                for item in slot.items() {
                    let (at, hash) = (item.record.expires_at, hash_of(hash_key, item.key));
                    database.deadlines.add(ExpiryEntry { at, slot: number as u16, hash });
                    database.deadlines.index_fields(item, true);
                }
            }
        }
    }

    /// Frees the digest buffer if a very long key has made it large.
    #[inline]
    pub(crate) fn shrink_scratch(&mut self) {
        if self.scratch.len() > SCRATCH_BYTES_MAX {
            self.scratch = Vec::new();
        }
    }

    /// Adds an item from a snapshot. Returns false if the key exists or belongs to another slot.
    pub(crate) fn restore_item(
        &mut self,
        db: usize,
        slot: u16,
        key: &[u8],
        record: Record,
        lru_word: u32,
    ) -> bool {
        let is_new = self.find_or_slot(db, key) == Err(slot);
        if is_new {
            let location = self.insert(db, slot, key, record, &Work::default());
            self.eviction_data(location).set_lru_word(lru_word);
        }
        is_new
    }

    /// Restores the revision of a slot's last deletion from a snapshot.
    pub(crate) fn restore_deletion(&mut self, db: usize, slot: u16, revision: u64) {
        self.databases[db].allocate_slots();
        self.databases[db].set_deleted_at(slot, revision);
    }

    /// Restores the revisions of a database's last swap and last flush from a snapshot.
    pub(crate) fn restore_database(&mut self, db: usize, swapped_at: u64, flushed_at: u64) {
        let database = &mut self.databases[db];
        (database.swapped_at, database.flushed_at) = (swapped_at, flushed_at);
    }

    fn slot_mut(&mut self, location: Location) -> SlotMut<'_> {
        self.databases[location.db].slots.at_mut(location.slot)
    }

    /// Combines `subtract_contribution` and `add_contribution` for an item whose record is about to
    /// be replaced. Returns the digest delta.
    #[inline]
    #[must_use]
    fn replace_contribution(
        &mut self,
        location: Location,
        record: RecordRef<'_>,
        work: &Work,
    ) -> u128 {
        let database = &mut self.databases[location.db];
        database.copy_for_snapshot(location.slot, Some(location.position));
        let slot = database.slots.at(location.slot);
        let old = slot.item(location.position);
        let new = ItemRef { key: old.key, record };
        let before = Contribution::of(&mut self.scratch, &old, WHOLE);
        let after = Contribution::of(&mut self.scratch, &new, WHOLE);
        work.add_bytes(after.hashed_bytes);
        let old_stratum = database.stratum_at(location);
        let stratum = self.rules.class_of(location.db, &new, work).stratum(after.used_bytes);
        before.account([&mut database.usage, &mut self.usage], old_stratum, false);
        after.account([&mut database.usage, &mut self.usage], stratum, true);
        if old.record.expires_at != record.expires_at {
            let hash = hash_of(self.hash_key, old.key);
            let is_shared = slot.shares_expiry_entry(self.hash_key, hash, location.position);
            let deadline = |at| ExpiryEntry { at, slot: location.slot, hash };
            database.deadlines.remove(deadline(old.record.expires_at), is_shared);
            database.deadlines.add(deadline(record.expires_at));
        }
        let (old_lock, lock) = (self.rules.lock_like(&old), self.rules.lock_like(&new));
        MemoryUsage::account_lock([&mut database.usage, &mut self.usage], old_lock, false);
        MemoryUsage::account_lock([&mut database.usage, &mut self.usage], lock, true);
        database.deadlines.update_fields(&old, &new);
        database.change_stratum(location, old_stratum, stratum);
        after.digest.wrapping_sub(before.digest)
    }

    /// Removes an item from the memory estimate and the expiry index. Call this before changing the
    /// bytes in `range`. Returns the item's digest contribution, which the caller must subtract.
    #[must_use]
    fn subtract_contribution(&mut self, location: Location, range: (usize, usize)) -> u128 {
        let database = &mut self.databases[location.db];
        database.copy_for_snapshot(location.slot, Some(location.position));
        let slot = database.slots.at(location.slot);
        let item = slot.item(location.position);
        let contribution = Contribution::of(&mut self.scratch, &item, range);
        let (stratum, lock) = (database.stratum_at(location), self.rules.lock_like(&item));
        contribution.account([&mut database.usage, &mut self.usage], stratum, false);
        MemoryUsage::account_lock([&mut database.usage, &mut self.usage], lock, false);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            let is_shared = slot.shares_expiry_entry(self.hash_key, hash, location.position);
            database.deadlines.remove(ExpiryEntry { at, slot: location.slot, hash }, is_shared);
        }
        database.deadlines.index_fields(item, false);
        contribution.digest
    }

    /// The inverse of `subtract_contribution`, called after the change. The item's new digest
    /// contribution replaces `old_digest`.
    fn add_contribution(
        &mut self,
        location: Location,
        range: (usize, usize),
        old_digest: u128,
        work: &Work,
    ) {
        let database = &mut self.databases[location.db];
        let item = database.slots.at(location.slot).item(location.position);
        let contribution = Contribution::of(&mut self.scratch, &item, range);
        work.add_bytes(contribution.hashed_bytes);
        let class = self.rules.class_of(location.db, &item, work);
        let (stratum, lock) = (class.stratum(contribution.used_bytes), self.rules.lock_like(&item));
        contribution.account([&mut database.usage, &mut self.usage], stratum, true);
        MemoryUsage::account_lock([&mut database.usage, &mut self.usage], lock, true);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            database.deadlines.add(ExpiryEntry { at, slot: location.slot, hash });
        }
        database.deadlines.index_fields(item, true);
        database.change_stratum(location, database.stratum_at(location), stratum);
        self.finish_change(location, contribution.digest.wrapping_sub(old_digest));
    }

    /// Adds `digest` to the digests, and compacts the arena if the change has left too many gaps.
    #[inline(always)]
    // on the hot path of SET, where the call costs about as much as the body
    #[allow(clippy::inline_always)]
    fn finish_change(&mut self, location: Location, digest: u128) {
        let database = &mut self.databases[location.db];
        database.add_to_digest(location.slot, digest);
        database.slots.compact(location.slot, self.hash_key);
    }
}
