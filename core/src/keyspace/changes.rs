//! All changes of items and databases. Each keeps the digest, the memory estimate, the expiry index and the copies for a snapshot in
//! progress consistent with the items. Undo uses the same methods as commands. `work` is charged for the bytes that are hashed.

use alloc::vec::Vec;

use super::database::Usage;
use super::expiry_index::{Deadline, Deadlines};
use super::slot::{Removal, SlotMut};
use super::{Database, Keyspace, Place};
use crate::base::cost::Work;
use crate::base::key_hash::{SLOTS, hash_of, slot_of};
use crate::base::stamp::NEVER;
use crate::types::digest::{chunk_terms, facts_term, rehashed_range};
use crate::types::value::{Item, ItemRef, Record, RecordRef, Value};

/// The range of all bytes of a value.
const WHOLE: (usize, usize) = (0, usize::MAX);
/// Bytes of the buffer for digest terms that are kept between requests.
const SCRATCH_BYTES_KEPT: usize = 64 << 10;

/// What an item adds to the sums of its database.
struct Share {
    digest: u128,
    used_bytes: u64,
    hashed_bytes: usize,
}

impl Share {
    /// Of a long value, only the chunks with the bytes `from..to` count for the digest.
    #[inline(always)]
    #[allow(clippy::inline_always)] // an item is large, and is cheaper to read in place than to pass
    fn of(scratch: &mut Vec<u8>, item: &ItemRef<'_>, (from, to): (usize, usize)) -> Self {
        let value = item.record.value.flat();
        Self {
            digest: facts_term(scratch, *item).wrapping_add(chunk_terms(item.key, value, from, to)),
            used_bytes: item.used_bytes(),
            hashed_bytes: value.len().min(to).saturating_sub(from),
        }
    }
}

impl Keyspace {
    /// Adds a key that does not exist at the end of its slot.
    pub(crate) fn insert(
        &mut self,
        db: usize,
        slot: u16,
        key: &[u8],
        record: Record,
        work: &Work,
    ) -> Place {
        debug_assert_eq!(slot, slot_of(key), "a key is stored in its own slot");
        let database = &mut self.databases[db];
        database.make_slots();
        database.copy_for_snapshot(slot, None);
        let mut items = database.slots.at_mut(slot);
        let place = Place { db, slot, position: items.len() };
        items.push(self.hash_key, key, record);
        database.count(slot, true);
        self.add_share(place, WHOLE, 0, work);
        self.update_tables(place);
        place
    }

    /// Removes an item. The last item of the slot takes its position.
    pub(crate) fn remove(&mut self, place: Place) -> Item {
        let digest = self.subtract_share(place, WHOLE);
        let database = &mut self.databases[place.db];
        database.add_terms(place.slot, digest.wrapping_neg());
        database.count(place.slot, false);
        let last = database.slots.at(place.slot).len() - 1;
        database.copy_for_snapshot(place.slot, Some(last));
        let item = database.slots.at_mut(place.slot).swap_remove(self.hash_key, place.position);
        database.slots.close_up(place.slot, self.hash_key);
        if database.keys == 0 {
            database.assert_counters();
        }
        self.update_tables(place);
        item
    }

    /// The exact inverse of [`Self::remove`] and [`Self::record_deletion`].
    pub(crate) fn put_back(&mut self, removal: Removal, work: &Work) -> Place {
        let Removal { db, slot, position, deleted_at, item } = removal;
        let database = &mut self.databases[db];
        database.set_deleted_at(slot, deleted_at);
        database.copy_for_snapshot(slot, Some(position));
        database.slots.at_mut(slot).swap_insert(self.hash_key, position, item);
        database.count(slot, true);
        let place = Place { db, slot, position };
        self.add_share(place, WHOLE, 0, work);
        self.update_tables(place);
        place
    }

    /// Replaces the record of an item, and returns the old one.
    pub(crate) fn replace(&mut self, place: Place, record: Record, work: &Work) -> Record {
        let digest = self.exchange_shares(place, record.as_ref(), work);
        let old = self.slot_mut(place).replace(place.position, record);
        self.finish_change(place, digest);
        old
    }

    /// Like [`Self::replace`], for a string that is short enough for the arena. It is copied straight there.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    pub(crate) fn replace_by_string(
        &mut self,
        place: Place,
        record: RecordRef<'_>,
        work: &Work,
    ) -> Record {
        let digest = self.exchange_shares(place, record, work);
        let old = self.slot_mut(place).replace_by_string(place.position, record);
        self.finish_change(place, digest);
        old
    }

    /// Sets the deadline of an item and the revision of its last change. The cost does not depend on the size of the value.
    pub(crate) fn set_deadline(
        &mut self,
        place: Place,
        expires_at: u64,
        changed: u64,
        work: &Work,
    ) {
        let digest = self.subtract_share(place, (0, 0));
        let granted = self.item(place).record.granted;
        self.slot_mut(place).set_facts(place.position, (expires_at, changed, granted));
        self.add_share(place, (0, 0), digest, work);
    }

    /// Cuts or zero-pads a string to `length`, writes `bytes` at `offset`, and sets the revisions `changed` and `granted`.
    pub(crate) fn edit_string(
        &mut self,
        place: Place,
        length: usize,
        (offset, bytes): (usize, &[u8]),
        (changed, granted): (u64, u64),
        work: &Work,
    ) {
        let RecordRef { value, expires_at, .. } = self.item(place).record;
        let old_length = value.as_string().expect("only a string is edited in part").len();
        let lengths = (length.min(old_length), length.max(old_length));
        let range = rehashed_range(lengths, offset..offset + bytes.len());
        let digest = self.subtract_share(place, range);
        let mut items = self.slot_mut(place);
        items.edit_string(place.position, length, offset, bytes);
        items.set_facts(place.position, (expires_at, changed, granted));
        self.add_share(place, range, digest, work);
    }

    /// The value of an item, unless it is stored in the arena. If the caller changes its content, [`Self::finish_edit`] must follow.
    pub(crate) fn value_mut(&mut self, place: Place) -> Option<&mut Value> {
        self.slot_mut(place).into_held(place.position)
    }

    /// Accounts for a change through [`Self::value_mut`], and sets the revisions. `old` has the sizes and sums from before the change.
    pub(crate) fn finish_edit(
        &mut self,
        place: Place,
        old: &Record,
        (changed, granted): (u64, u64),
        work: &Work,
    ) {
        debug_assert!(
            !self.is_needed_by_snapshot(place),
            "an item that a snapshot needs is changed as a copy"
        );
        let database = &mut self.databases[place.db];
        database
            .slots
            .at_mut(place.slot)
            .set_facts(place.position, (old.expires_at, changed, granted));
        let new = database.slots.at(place.slot).item(place.position);
        let old = ItemRef { key: new.key, record: old.as_ref() };
        let before = Share::of(&mut self.scratch, &old, WHOLE);
        let after = Share::of(&mut self.scratch, &new, WHOLE);
        work.touch(after.hashed_bytes);
        database.usage.resize_item(before.used_bytes, after.used_bytes);
        self.usage.resize_item(before.used_bytes, after.used_bytes);
        database.deadlines.exchange_fields(&old, &new);
        self.finish_change(place, after.digest.wrapping_sub(before.digest));
    }

    /// Empties a database at `revision`, and returns its contents.
    pub(crate) fn flush(&mut self, db: usize, revision: u64) -> Database {
        let swapped_at = self.databases[db].swapped_at;
        let empty = Database { flushed_at: revision, swapped_at, ..Database::default() };
        let old = core::mem::replace(&mut self.databases[db], empty);
        self.usage.count_database(&old.usage, false);
        old
    }

    /// The exact inverse of [`Self::flush`].
    pub(crate) fn unflush(&mut self, db: usize, old: Database) {
        assert_eq!(self.databases[db].keys, 0, "the changes after a flush are undone before it");
        self.usage.count_database(&old.usage, true);
        self.databases[db] = old;
    }

    /// Swaps two databases, and sets the revisions of their last swaps. Returns the revisions that undo the swap in a second call.
    pub(crate) fn swap(&mut self, one: usize, other: usize, swapped_at: (u64, u64)) -> (u64, u64) {
        let before = (self.databases[one].swapped_at, self.databases[other].swapped_at);
        self.databases.swap(one, other);
        (self.databases[one].swapped_at, self.databases[other].swapped_at) = swapped_at;
        self.update_charge(one);
        self.update_charge(other);
        before
    }

    /// Takes all databases, so that they can be freed in steps.
    pub(crate) fn take_databases(&mut self) -> impl Iterator<Item = Database> {
        self.usage = Usage::default();
        self.databases.iter_mut().map(core::mem::take)
    }

    /// Sets the key of the hash function, and rehashes the keys that exist.
    pub(crate) fn set_hash_key(&mut self, hash_key: [u64; 2]) {
        self.hash_key = hash_key;
        self.prefetched.take();
        for database in self.databases.iter_mut() {
            database.deadlines = Deadlines::default();
            database.slots.rehash(hash_key);
            for (number, slot) in (0..SLOTS).map_while(|it| Some((it, database.slots.get(it)?))) {
                for item in slot.items() {
                    let (at, hash) = (item.record.expires_at, hash_of(hash_key, item.key));
                    database.deadlines.add(Deadline { at, slot: number as u16, hash });
                    database.deadlines.count_fields(item, true);
                }
            }
        }
    }

    /// Frees the buffer that a request with a very long key has left behind.
    #[inline]
    pub(crate) fn shrink_scratch(&mut self) {
        if self.scratch.len() > SCRATCH_BYTES_KEPT {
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
            let place = self.insert(db, slot, key, record, &Work::default());
            self.set_lru_word(place, lru_word);
        }
        is_new
    }

    /// Sets the revision of a slot's last deletion from a snapshot.
    pub(crate) fn restore_deletion(&mut self, db: usize, slot: u16, revision: u64) {
        self.databases[db].make_slots();
        self.databases[db].set_deleted_at(slot, revision);
    }

    /// Sets the revisions of a database's last swap and last flush from a snapshot.
    pub(crate) fn restore_database(&mut self, db: usize, swapped_at: u64, flushed_at: u64) {
        let database = &mut self.databases[db];
        (database.swapped_at, database.flushed_at) = (swapped_at, flushed_at);
    }

    fn slot_mut(&mut self, place: Place) -> SlotMut<'_> {
        self.databases[place.db].slots.at_mut(place.slot)
    }

    /// Does the work of `subtract_share` and `add_share` at once, before an item gets `record`. Returns the change of the digest.
    #[inline]
    #[must_use]
    fn exchange_shares(&mut self, place: Place, record: RecordRef<'_>, work: &Work) -> u128 {
        let database = &mut self.databases[place.db];
        database.copy_for_snapshot(place.slot, Some(place.position));
        let slot = database.slots.at(place.slot);
        let old = slot.item(place.position);
        let new = ItemRef { key: old.key, record };
        let before = Share::of(&mut self.scratch, &old, WHOLE);
        let after = Share::of(&mut self.scratch, &new, WHOLE);
        work.touch(after.hashed_bytes);
        database.usage.resize_item(before.used_bytes, after.used_bytes);
        self.usage.resize_item(before.used_bytes, after.used_bytes);
        if old.record.expires_at != record.expires_at {
            let hash = hash_of(self.hash_key, old.key);
            let twin = slot.has_deadline_twin(self.hash_key, hash, place.position);
            let deadline = |at| Deadline { at, slot: place.slot, hash };
            database.deadlines.remove(deadline(old.record.expires_at), twin);
            database.deadlines.add(deadline(record.expires_at));
        }
        Usage::count_lock([&mut database.usage, &mut self.usage], &old, false);
        Usage::count_lock([&mut database.usage, &mut self.usage], &new, true);
        database.deadlines.exchange_fields(&old, &new);
        after.digest.wrapping_sub(before.digest)
    }

    /// Takes an item out of the memory estimate and the expiry index, before the bytes in `range` change. Returns its share of the
    /// digest, which the caller must subtract.
    #[must_use]
    fn subtract_share(&mut self, place: Place, range: (usize, usize)) -> u128 {
        let database = &mut self.databases[place.db];
        database.copy_for_snapshot(place.slot, Some(place.position));
        let slot = database.slots.at(place.slot);
        let item = slot.item(place.position);
        let share = Share::of(&mut self.scratch, &item, range);
        database.usage.resize_item(share.used_bytes, 0);
        self.usage.resize_item(share.used_bytes, 0);
        Usage::count_lock([&mut database.usage, &mut self.usage], &item, false);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            let twin = slot.has_deadline_twin(self.hash_key, hash, place.position);
            database.deadlines.remove(Deadline { at, slot: place.slot, hash }, twin);
        }
        database.deadlines.count_fields(item, false);
        share.digest
    }

    /// The inverse of `subtract_share`, after the change. The item's share of the digest replaces `old_digest`.
    fn add_share(&mut self, place: Place, range: (usize, usize), old_digest: u128, work: &Work) {
        let database = &mut self.databases[place.db];
        let item = database.slots.at(place.slot).item(place.position);
        let share = Share::of(&mut self.scratch, &item, range);
        work.touch(share.hashed_bytes);
        database.usage.resize_item(0, share.used_bytes);
        self.usage.resize_item(0, share.used_bytes);
        Usage::count_lock([&mut database.usage, &mut self.usage], &item, true);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            database.deadlines.add(Deadline { at, slot: place.slot, hash });
        }
        database.deadlines.count_fields(item, true);
        self.finish_change(place, share.digest.wrapping_sub(old_digest));
    }

    /// Adds `digest` to the digests, and compacts the arena if the change has left too many gaps.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    fn finish_change(&mut self, place: Place, digest: u128) {
        let database = &mut self.databases[place.db];
        database.add_terms(place.slot, digest);
        database.slots.close_up(place.slot, self.hash_key);
    }
}
