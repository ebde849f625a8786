//! What is kept in step with every change of an item: the digest, the estimate of memory, the deadlines, and what a snapshot needs.
//! Leaves nothing in the undo list: changes and their inverses both come through here.

use alloc::vec::Vec;

use super::eviction::{LockLike, LockUsage};
use super::{Keyspace, Place, WHOLE};
use crate::base::key_hash::hash_of;
use crate::keyspace::expiry_index::Deadline;
use crate::types::digest::{chunk_terms, facts_term};
use crate::types::value::{Item, ItemRef, NEVER, Record, RecordRef};

/// What an item adds to the sums of its database.
struct Share {
    /// To the digest.
    terms: u128,
    used_bytes: u64,
    /// What it took to find out, as scripts pay for it.
    hashed_bytes: usize,
}

impl Share {
    /// With the terms of the bytes `from..to` alone, if its value is long.
    #[inline(always)]
    #[allow(clippy::inline_always)] // an item is large, and is cheaper to read in place than to pass
    fn of(scratch: &mut Vec<u8>, item: &ItemRef<'_>, (from, to): (usize, usize)) -> Self {
        let value = item.record.value.flat();
        Self {
            terms: facts_term(scratch, *item).wrapping_add(chunk_terms(item.key, value, from, to)),
            used_bytes: item.used_bytes(),
            hashed_bytes: value.len().min(to).saturating_sub(from),
        }
    }
}

/// Adds an item to the counts of lock-like keys, or removes it, if it is one.
#[inline(always)]
#[allow(clippy::inline_always)] // as `Share::of`
fn count_lock(counts: [&mut LockUsage; 2], item: &ItemRef<'_>, is_added: bool) {
    if let Some(lock) = LockLike::of(item) {
        counts.into_iter().for_each(|usage| usage.count(lock, is_added));
    }
}

impl Keyspace {
    /// Gives an item other contents; answers those that it had.
    pub(super) fn exchange(&mut self, place: Place, record: Record) -> Record {
        let terms = self.account(place, record.as_ref());
        let old = self.slot_mut(place).replace(place.position, record);
        self.settle(place, terms);
        old
    }

    /// An item's value was changed where it is, and the item gets these revisions, `changed` and `granted`. Its deadline has stayed.
    pub(super) fn revise(&mut self, place: Place, old: &Record, (changed, granted): (u64, u64)) {
        let database = &mut self.databases[place.db];
        database
            .slots
            .at_mut(place.slot)
            .set_facts(place.position, (old.expires_at, changed, granted));
        let new = database.slots.at(place.slot).item(place.position);
        let old = ItemRef { key: new.key, record: old.as_ref() };
        let before = Share::of(&mut self.scratch, &old, WHOLE);
        let after = Share::of(&mut self.scratch, &new, WHOLE);
        self.work.touch(after.hashed_bytes);
        database.used_bytes = database.used_bytes - before.used_bytes + after.used_bytes;
        self.used_bytes = self.used_bytes - before.used_bytes + after.used_bytes;
        database.deadlines.exchange_fields(&old, &new);
        self.settle(place, after.terms.wrapping_sub(before.terms));
    }

    /// An item is about to get these contents: as `leave` and `join` around the change, but what stays is left alone. Answers by how much
    /// the digest changes, for `settle`.
    #[inline]
    #[must_use]
    pub(super) fn account(&mut self, place: Place, record: RecordRef<'_>) -> u128 {
        let database = &mut self.databases[place.db];
        database.freeze(place.slot, Some(place.position));
        let slot = database.slots.at(place.slot);
        let old = slot.item(place.position);
        let new = ItemRef { key: old.key, record };
        let (before, after) =
            (Share::of(&mut self.scratch, &old, WHOLE), Share::of(&mut self.scratch, &new, WHOLE));
        self.work.touch(after.hashed_bytes);
        database.used_bytes = database.used_bytes - before.used_bytes + after.used_bytes;
        self.used_bytes = self.used_bytes - before.used_bytes + after.used_bytes;
        if old.record.expires_at != record.expires_at {
            let hash = hash_of(self.hash_key, old.key);
            let twin = slot.has_deadline_twin(self.hash_key, hash, place.position);
            let deadline = |at| Deadline { at, slot: place.slot, hash };
            database.deadlines.remove(deadline(old.record.expires_at), twin);
            database.deadlines.add(deadline(record.expires_at));
        }
        count_lock([&mut database.locks, &mut self.locks], &old, false);
        count_lock([&mut database.locks, &mut self.locks], &new, true);
        database.deadlines.exchange_fields(&old, &new);
        after.terms.wrapping_sub(before.terms)
    }

    /// Takes an item's share out of deadlines and memory, before it changes in the bytes `from..to`. Answers its terms of the digest, which
    /// are still in there.
    #[must_use]
    pub(super) fn leave(&mut self, place: Place, (from, to): (usize, usize)) -> u128 {
        let database = &mut self.databases[place.db];
        database.freeze(place.slot, Some(place.position));
        let slot = database.slots.at(place.slot);
        let item = slot.item(place.position);
        let share = Share::of(&mut self.scratch, &item, (from, to));
        database.used_bytes -= share.used_bytes;
        self.used_bytes -= share.used_bytes;
        count_lock([&mut database.locks, &mut self.locks], &item, false);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            let twin = slot.has_deadline_twin(self.hash_key, hash, place.position);
            database.deadlines.remove(Deadline { at, slot: place.slot, hash }, twin);
        }
        database.deadlines.count_fields(item, false);
        share.terms
    }

    /// Puts its share back in, after the change, and its new terms in the place of those that it had.
    pub(super) fn join(&mut self, place: Place, (from, to): (usize, usize), left: u128) {
        let database = &mut self.databases[place.db];
        let item = database.slots.at(place.slot).item(place.position);
        let share = Share::of(&mut self.scratch, &item, (from, to));
        self.work.touch(share.hashed_bytes);
        database.used_bytes += share.used_bytes;
        self.used_bytes += share.used_bytes;
        count_lock([&mut database.locks, &mut self.locks], &item, true);
        let at = item.record.expires_at;
        if at != NEVER {
            let hash = hash_of(self.hash_key, item.key);
            database.deadlines.add(Deadline { at, slot: place.slot, hash });
        }
        database.deadlines.count_fields(item, true);
        self.settle(place, share.terms.wrapping_sub(left));
    }

    /// An item has changed, and the digest does by so much.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    pub(super) fn settle(&mut self, place: Place, terms: u128) {
        let database = &mut self.databases[place.db];
        database.add_terms(place.slot, terms);
        database.slots.close_up(place.slot, self.hash_key);
        self.note_change(place);
    }

    pub(super) fn take_out(&mut self, place: Place) -> Item {
        let left = self.leave(place, WHOLE);
        let database = &mut self.databases[place.db];
        database.add_terms(place.slot, left.wrapping_neg());
        database.count(place.slot, false);
        let last = database.slots.at(place.slot).len() - 1;
        database.freeze(place.slot, Some(last)); // it moves to where the other was
        let item = database.slots.at_mut(place.slot).swap_remove(self.hash_key, place.position);
        database.slots.close_up(place.slot, self.hash_key);
        self.update_tables(place);
        item
    }
}
