//! One of a database's 16,384 tables: its keys in insertion order, with removal by swapping with the last. The order is part of the state;
//! the hash table beside it only finds positions, and where in memory an item stands is nobody's business.
//!
//! There may be a hundred million keys, so an item has no allocation of its own: it stands in a heap that neighbouring slots share
//! (`keyspace/arena.rs`), and so does its value if that is a short string, or a small hash or sorted set. Other values are held beside it.

mod index;
mod parts;
mod removed;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::{Deref, DerefMut};

pub(crate) use parts::size_and_key;
pub(crate) use removed::{Removal, Removals};

use index::{Index, allocation_size};
use parts::Parts;

use super::arena::Heap;
use crate::base::budget::grow;
use crate::base::key_hash::hash_of;
use crate::base::prefetch::{prefetch, prefetch_front};
use crate::types::Grave;
use crate::types::value::{Inline, Item, ItemRef, Record, RecordRef, Value, ValueRef};

/// Slots of a group: enough that memory which is begun and not full yet is little. A byte tells them apart.
pub(crate) const GROUP_SLOTS: usize = 256;

/// The message of the panic for an item that cannot be decoded.
pub(crate) const UNREADABLE: &str = "an item in memory is corrupt, because the memory of this machine has failed or because of a bug";

/// How long an item is taken to be before it is read.
const ITEM_BYTES_PREFETCHED: usize = 112;
/// As many as the processor can wait for.
const FIRST_ITEMS_PREFETCHED: usize = 16;

/// What a slot has beside its index.
#[derive(Debug, Default)]
#[repr(align(64))] // one cache line
pub(crate) struct Slot {
    held: Option<Box<Held>>,
    /// How items were used, one word each; the last ones may be missing.
    words: Vec<Cell<u32>>,
    /// Revision of the last deletion: a watched missing key holds only if there was none since.
    pub(crate) deleted_at: u64,
    /// Sum of the digest terms of this slot.
    pub(crate) digest: u128,
}

/// Neighbouring slots, and the heap in which their items stand.
#[derive(Debug)]
pub(crate) struct Group {
    /// Of each slot, beside each other: these are what each lookup reads.
    indexes: [Index; GROUP_SLOTS],
    slots: [Slot; GROUP_SLOTS],
    pub(crate) heap: Heap,
    /// Slots that are not freed yet, where nobody needs them any more: these come first.
    left: usize,
}

/// A slot of a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotRef<'a> {
    group: &'a Group,
    number: u8,
}

/// The same, to be changed.
#[derive(Debug)]
pub(crate) struct SlotMut<'a> {
    group: &'a mut Group,
    number: u8,
}

impl Default for Group {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl Group {
    pub(crate) const EMPTY: Self = Self {
        indexes: [const { Index::EMPTY }; GROUP_SLOTS],
        slots: [const { Slot::EMPTY }; GROUP_SLOTS],
        heap: Heap::EMPTY,
        left: GROUP_SLOTS,
    };

    /// The slot with this number, whose last eight bits say which of the group it is.
    pub(crate) const fn at(&self, number: u16) -> SlotRef<'_> {
        SlotRef { group: self, number: number as u8 }
    }

    /// The same, to be changed.
    pub(crate) const fn at_mut(&mut self, number: u16) -> SlotMut<'_> {
        SlotMut { group: self, number: number as u8 }
    }

    /// The sum of all slots' digests.
    pub(crate) fn digest(&self) -> u128 {
        self.slots.iter().map(|slot| slot.digest).fold(0, u128::wrapping_add)
    }

    /// Whether no slot has a key or remembers a deletion.
    pub(crate) fn is_unused(&self) -> bool {
        self.indexes.iter().all(|index| index.len() == 0)
            && self.slots.iter().all(|slot| slot.deleted_at == 0)
    }

    /// Buries what takes long to free of a slot that nobody needs any more, nor those before it.
    pub(crate) fn bury(&mut self, number: u16, grave: &mut Grave) {
        let SlotMut { group, number } = self.at_mut(number);
        let place = usize::from(number);
        group.indexes[place] = Index::EMPTY;
        let mut slot = core::mem::take(&mut group.slots[place]);
        core::iter::from_fn(|| slot.pop_held()).for_each(|value| value.bury(grave));
        if place == GROUP_SLOTS - 1 {
            group.heap = Heap::EMPTY; // it was the last of them
        }
    }

    /// Frees a piece of a group that nobody needs any more; answers how many items that was. None if nothing is left but the group itself.
    pub(crate) fn free_piece(&mut self, grave: &mut Grave) -> Option<usize> {
        let Some(last) = self.left.checked_sub(1) else {
            return self.heap.free_piece().then_some(1);
        };
        if let Some(value) = self.slots[last].pop_held() {
            value.bury(grave);
            return Some(1);
        }
        let items = self.indexes[last].len();
        (self.indexes[last], self.slots[last], self.left) = (Index::EMPTY, Slot::EMPTY, last);
        Some(items)
    }
}

impl Deref for SlotRef<'_> {
    type Target = Slot;

    fn deref(&self) -> &Slot {
        &self.group.slots[usize::from(self.number)]
    }
}

impl Deref for SlotMut<'_> {
    type Target = Slot;

    fn deref(&self) -> &Slot {
        &self.group.slots[usize::from(self.number)]
    }
}

impl DerefMut for SlotMut<'_> {
    fn deref_mut(&mut self) -> &mut Slot {
        &mut self.group.slots[usize::from(self.number)]
    }
}

/// Values that are not in the heap.
#[derive(Debug, Default)]
struct Held {
    values: Vec<Value>,
    free: Vec<u32>,
}

impl Held {
    fn put(&mut self, value: Value) -> u32 {
        if let Some(number) = self.free.pop() {
            self.values[number as usize] = value;
            return number;
        }
        self.values.push(value);
        self.values.len() as u32 - 1
    }

    fn take(&mut self, number: u32) -> Option<Value> {
        if number as usize + 1 == self.values.len() {
            return self.values.pop();
        }
        self.free.push(number);
        self.values.get_mut(number as usize).map(core::mem::take)
    }
}

impl Slot {
    pub(crate) const EMPTY: Self = Self { held: None, words: Vec::new(), deleted_at: 0, digest: 0 };

    fn held(&self, number: u32) -> Option<&Value> {
        self.held.as_ref()?.values.get(number as usize)
    }

    /// Takes out one of the values that take long to free, of a slot that nobody needs any more; the rest goes with the slot.
    pub(crate) fn pop_held(&mut self) -> Option<Value> {
        self.held.as_mut()?.values.pop()
    }

    /// Notes how an item is used.
    pub(crate) fn set_word(&mut self, position: usize, word: u32) {
        if self.words.len() <= position {
            let room = allocation_size(4 * (position + position / 16 + 1)) / 4;
            self.words.reserve_exact(room - self.words.len());
            self.words.resize(position + 1, Cell::new(0));
        }
        self.words[position].set(word);
    }
}

impl<'a> SlotRef<'a> {
    /// One that was never written to.
    pub(crate) const EMPTY: SlotRef<'static> = SlotRef { group: &Group::EMPTY, number: 0 };

    fn index(self) -> &'a Index {
        &self.group.indexes[usize::from(self.number)]
    }

    pub(crate) fn len(self) -> usize {
        self.index().len()
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Parts::read`
    fn parts_at(self, place: u64) -> Parts<'a> {
        Parts::read(self.group.heap.at(place)).expect(UNREADABLE)
    }

    #[inline]
    fn parts(self, position: usize) -> Parts<'a> {
        self.parts_at(self.index().place(position))
    }

    /// The LRU word of an item.
    pub(super) fn word(self, position: usize) -> Option<&'a Cell<u32>> {
        self.group.slots[usize::from(self.number)].words.get(position)
    }

    /// The first step of prefetching; each needs what the one before has asked for.
    pub(crate) fn prefetch_index(self) {
        prefetch(self.index());
    }

    /// The second one.
    pub(crate) fn prefetch_places(self) {
        self.index().prefetch();
    }

    /// The third one, which only a slot with many keys needs.
    pub(crate) fn prefetch_listed(self, hash: u64) {
        self.index().prefetch_listed(hash);
    }

    /// The last one: the item with this hash, or another one with a part of it.
    pub(crate) fn prefetch_item(self, hash: u64) {
        self.index().find(hash, |place| {
            prefetch_front(self.group.heap.at(place), ITEM_BYTES_PREFETCHED);
            true
        });
    }

    /// Or, for who reads all of them, the first items.
    pub(crate) fn prefetch_first_items(self) {
        for position in 0..self.len().min(FIRST_ITEMS_PREFETCHED) {
            prefetch_front(self.group.heap.at(self.index().place(position)), ITEM_BYTES_PREFETCHED);
        }
    }

    /// What a change needs beside that.
    pub(crate) fn prefetch_digest(self) {
        prefetch::<Slot>(&self);
    }

    /// Whether an item with this hash stands at this place of the heap.
    pub(crate) fn has_at(self, hash: u64, place: u64) -> bool {
        self.index().find(hash, |own| own == place).is_some()
    }

    /// The item at a position, or `None` if it is corrupt.
    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Parts::read`
    pub(crate) fn try_item(self, position: usize) -> Option<ItemRef<'a>> {
        let parts = Parts::read(self.group.heap.at(self.index().place(position)))?;
        let value = match parts.value {
            Ok(inline) => ValueRef::Inline(inline),
            Err(number) => ValueRef::Held(self.group.slots[usize::from(self.number)].held(number)?),
        };
        let Parts { key, expires_at, changed, granted, lock_ttl, .. } = parts;
        Some(ItemRef { key, record: RecordRef { value, expires_at, changed, granted, lock_ttl } })
    }

    /// Only for changes, in which a panic stops the node. Lookups go through `Keyspace::item`, which records a corrupt item.
    #[inline(always)]
    #[allow(clippy::inline_always)] // as `Parts::read`
    pub(super) fn item(self, position: usize) -> ItemRef<'a> {
        self.try_item(position).expect(UNREADABLE)
    }

    pub(super) fn items(self) -> impl ExactSizeIterator<Item = ItemRef<'a>> + Clone {
        (0..self.len()).map(move |position| self.item(position))
    }

    /// The position of a key. A corrupt item that may be the key counts as found, so that the key never seems to be missing.
    pub(crate) fn find(self, hash: u64, key: &[u8]) -> Option<usize> {
        let may_be_key =
            |place| Parts::read(self.group.heap.at(place)).is_none_or(|it| it.key == key);
        self.index().find(hash, may_be_key)
    }

    /// The position of the first item that has a part of this hash.
    #[inline]
    pub(super) fn first_candidate(self, hash: u64) -> Option<usize> {
        self.index().find(hash, |_| true)
    }

    /// The position of a key with this hash and this deadline.
    pub(crate) fn find_deadline(
        self,
        hash_key: [u64; 2],
        hash: u64,
        expires_at: u64,
    ) -> Option<usize> {
        self.index().find(hash, |place| {
            let parts = self.parts_at(place);
            parts.expires_at == expires_at && hash_of(hash_key, parts.key) == hash
        })
    }

    /// Whether another key has the hash and the deadline of the item at `position`, whose hash this is.
    pub(crate) fn has_deadline_twin(self, hash_key: [u64; 2], hash: u64, position: usize) -> bool {
        let own_place = self.index().place(position);
        let twin = self.index().find(hash, |place| {
            place != own_place && {
                let other = self.parts_at(place);
                other.expires_at == self.parts_at(own_place).expires_at
                    && hash_of(hash_key, other.key) == hash
            }
        });
        twin.is_some()
    }
}

/// The hash of what stands at a place.
fn hash_at(heap: &Heap, hash_key: [u64; 2]) -> impl Fn(u64) -> u64 {
    move |place| hash_of(hash_key, size_and_key(heap.at(place)).expect(UNREADABLE).1)
}

impl<'a> SlotMut<'a> {
    pub(crate) const fn as_ref(&self) -> SlotRef<'_> {
        SlotRef { group: self.group, number: self.number }
    }

    /// What is changed together.
    fn split(&mut self) -> (&mut Index, &mut Slot, &mut Heap) {
        let (group, number) = (&mut *self.group, usize::from(self.number));
        (&mut group.indexes[number], &mut group.slots[number], &mut group.heap)
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    #[inline]
    fn parts(&self, position: usize) -> Parts<'_> {
        self.as_ref().parts(position)
    }

    /// Appends an item whose key is not there.
    pub(crate) fn push(&mut self, hash_key: [u64; 2], key: &[u8], mut record: Record) {
        let (index, slot, heap) = self.split();
        let mut bytes = heap.lend();
        Parts { key, ..Parts::of(&mut record, &mut slot.held) }.write(&mut bytes);
        let place = heap.put(&bytes);
        heap.take_back(bytes);
        index.push(hash_of(hash_key, key), place, hash_at(heap, hash_key));
    }

    /// Takes an item out; the last one takes its place.
    pub(crate) fn swap_remove(&mut self, hash_key: [u64; 2], position: usize) -> Item {
        self.forget_word(position);
        let (index, slot, heap) = self.split();
        let place = index.place(position);
        index.swap_remove(position, hash_at(heap, hash_key));
        let parts = Parts::read(heap.at(place)).expect(UNREADABLE);
        let (key, size, record) = (parts.key.into(), parts.size, parts.take(&mut slot.held));
        heap.forget(place, size);
        if index.len() == 0 {
            (slot.held, slot.words) = Default::default();
        }
        Item { key, record }
    }

    /// The exact inverse of [`Self::swap_remove`].
    pub(crate) fn swap_insert(&mut self, hash_key: [u64; 2], position: usize, item: Item) {
        let last = self.len();
        self.push(hash_key, &item.key, item.record);
        if position == last {
            return;
        }
        let (index, _, heap) = self.split();
        index.swap(position, last, hash_at(heap, hash_key));
        if self.words.len() == last {
            let moved = self.words.get(position).cloned().unwrap_or_default();
            self.words.push(moved);
        }
    }

    /// An item goes, and the last one takes its place.
    fn forget_word(&mut self, position: usize) {
        let last = self.len() - 1;
        let moved = self.words.get(last).map_or(0, Cell::get);
        if let Some(word) = self.words.get(position) {
            word.set(moved);
        }
        self.words.truncate(last);
    }

    /// Gives all items the same word.
    pub(crate) fn reset_words(&mut self, word: u32) {
        self.words.iter().for_each(|own| own.set(word));
    }

    /// Gives an item other contents; answers those that it had.
    pub(crate) fn replace(&mut self, position: usize, mut record: Record) -> Record {
        let record = &mut record;
        self.replace_by(position, move |held| Parts::of(record, held))
    }

    /// The same with a string that is short enough to stand in the heap.
    pub(crate) fn replace_by_string(&mut self, position: usize, record: RecordRef<'_>) -> Record {
        let RecordRef { value, expires_at, changed, granted, lock_ttl } = record;
        let value = Ok(Inline::String(value.flat()));
        self.replace_by(position, |_| Parts {
            key: &[],
            expires_at,
            changed,
            granted,
            lock_ttl,
            value,
            size: 0,
        })
    }

    /// The new contents are made when the old ones are out of what is held: so they get the same number there.
    fn replace_by<'v>(
        &mut self,
        position: usize,
        make: impl FnOnce(&mut Option<Box<Held>>) -> Parts<'v>,
    ) -> Record {
        let (index, slot, heap) = self.split();
        let place = index.place(position);
        let before = Parts::read(heap.at(place)).expect(UNREADABLE);
        let (old, layout) = (before.take(&mut slot.held), before.layout());
        let new = make(&mut slot.held);
        if new.fits(layout) {
            new.write_over(layout, heap.at_mut(place));
        } else {
            let mut bytes = heap.lend();
            let (size, key) = size_and_key(heap.at(place)).expect(UNREADABLE);
            Parts { key, ..new }.write(&mut bytes);
            self.settle(position, size, bytes);
        }
        old
    }

    /// The same for all but the value.
    pub(crate) fn set_facts(&mut self, position: usize, facts: (u64, u64, u64)) {
        let (expires_at, changed, granted) = facts;
        let place = self.as_ref().index().place(position);
        let before = self.as_ref().parts_at(place);
        let layout = before.layout();
        if (Parts { expires_at, changed, granted, ..before }).fits(layout) {
            layout.write_facts(facts, self.group.heap.at_mut(place));
            return;
        }
        let mut bytes = self.group.heap.lend();
        let before = self.parts(position);
        let size = before.size;
        Parts { expires_at, changed, granted, ..before }.write(&mut bytes);
        self.settle(position, size, bytes);
    }

    /// Makes a string `length` bytes long, zeroes at the end, and puts `bytes` into it from `offset` on. Other facts stay.
    pub(crate) fn edit_string(
        &mut self,
        position: usize,
        length: usize,
        offset: usize,
        bytes: &[u8],
    ) {
        let Parts { expires_at, changed, granted, lock_ttl, value, .. } = self.parts(position);
        let mut string = match value.map(|inline| inline.bytes().to_vec()) {
            Ok(string) => string,
            Err(number) => {
                let held = self.held.as_mut().and_then(|it| it.values.get_mut(number as usize));
                let string = held.expect(UNREADABLE).growing();
                grow(string, length.saturating_sub(string.len()));
                if length < string.len() {
                    string.truncate(length); // an edit is undone
                    string.shrink_to(length + length / 8);
                }
                string.resize(length, 0);
                string[offset..offset + bytes.len()].copy_from_slice(bytes);
                return;
            }
        };
        string.resize(length, 0);
        string[offset..offset + bytes.len()].copy_from_slice(bytes);
        let value = Value::Growing(Box::new(string));
        self.replace(position, Record { value, expires_at, changed, granted, lock_ttl });
    }

    /// Gives every key a new hash.
    pub(crate) fn rehash(&mut self, hash_key: [u64; 2]) {
        let (index, _, heap) = self.split();
        index.rehash(hash_at(heap, hash_key));
    }

    /// Puts the bytes of the item that stood `from` there elsewhere. If there is none, it has died.
    pub(crate) fn relocate(&mut self, hash: u64, from: u64, bytes: &[u8]) {
        let (index, _, heap) = self.split();
        if let Some(position) = index.find(hash, |place| place == from) {
            index.set_place(position, heap.put(bytes));
        }
    }

    /// Puts an item's new bytes where the old ones are, or elsewhere if they are not as many.
    fn settle(&mut self, position: usize, size: usize, bytes: Vec<u8>) {
        let (index, _, heap) = self.split();
        let place = index.place(position);
        if bytes.len() == size {
            heap.overwrite(place, &bytes);
        } else {
            index.set_place(position, heap.put(&bytes));
            heap.forget(place, size);
        }
        heap.take_back(bytes);
    }

    /// Of tests: a bit of an item's bytes, or of its held value, changes by itself.
    #[cfg(test)]
    pub(crate) fn damage(&mut self, position: usize, byte: usize, bit: u8) {
        let (place, size) = (self.as_ref().index().place(position), self.parts(position).size);
        let heap = &mut self.group.heap;
        let mut bytes = heap.at(place)[..size].to_vec();
        bytes[byte % size] ^= 1 << (bit % 8);
        heap.overwrite(place, &bytes);
    }

    /// An item's value, if it is held beside the heap.
    pub(super) fn into_held(self, position: usize) -> Option<&'a mut Value> {
        let number = self.parts(position).value.err()?;
        self.group.slots[usize::from(self.number)].held.as_mut()?.values.get_mut(number as usize)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::base::rng::Rng;
    use crate::base::stamp::NEVER;
    use crate::types::value::{TtlClass, tag};
    use crate::types::{Hash, List, Zset};

    const HASH_KEY: [u64; 2] = [3, 4];

    fn record(rng: &mut Rng, round: u64) -> Record {
        let length = [0, 3, 22, 23, 100, 256, 257, 4000][rng.below(8) as usize];
        let value = match rng.below(9) {
            0 => Value::List(List::default()),
            1 => {
                let mut hash = Hash::default();
                for field in 0..rng.below(90) {
                    hash.set(&[field as u8], b"value");
                }
                Value::Hash(hash)
            }
            2 => {
                let mut zset = Zset::default();
                for rank in 0..rng.below(90) {
                    zset.set(&[rank as u8], rank as f64);
                }
                Value::Zset(zset)
            }
            _ => Value::string(&vec![round as u8; length]),
        };
        let expires_at = if rng.below(2) == 0 { NEVER } else { round };
        let granted = if rng.below(2) == 0 { round } else { rng.next() };
        let lock_ttl = TtlClass::of(round).filter(|_| rng.below(4) == 0);
        Record { value, expires_at, changed: round, granted, lock_ttl }
    }

    /// Key, tag, bytes and facts.
    type Words = (Vec<u8>, u8, Vec<u8>, [u64; 3]);

    fn words(item: &ItemRef<'_>) -> Words {
        let ItemRef { key, record } = *item;
        let facts = [record.expires_at, record.changed, record.granted];
        (key.to_vec(), record.tag(), record.value.flat().to_vec(), facts)
    }

    /// Every change leaves what it leaves in a vector; every removal is undone exactly.
    #[test]
    fn changes_are_those_of_a_vector() {
        let (mut group, mut rng) = (Group::EMPTY, Rng::seeded(7));
        let mut slot = group.at_mut(3);
        let mut forms = [0, 0];
        let mut model: Vec<Words> = Vec::new();
        for round in 0..6000_u64 {
            let position = rng.below(model.len() as u64 + 1) as usize;
            match rng.below(8) {
                0..2 if position < model.len() => {
                    let before: Vec<_> = slot.as_ref().items().map(|item| words(&item)).collect();
                    let taken = slot.swap_remove(HASH_KEY, position);
                    assert_eq!(slot.as_ref().find(hash_of(HASH_KEY, &taken.key), &taken.key), None);
                    slot.swap_insert(HASH_KEY, position, taken);
                    assert!(slot.as_ref().items().map(|item| words(&item)).eq(before));
                    slot.swap_remove(HASH_KEY, position);
                    model.swap_remove(position);
                }
                2 if position < model.len() => {
                    let old = slot.replace(position, record(&mut rng, round));
                    let (_, tag, bytes, _) = &model[position];
                    assert_eq!(
                        (old.value.tag(), ValueRef::Held(&old.value).flat()),
                        (*tag & !tag::LOCK, &**bytes)
                    );
                    model[position] = words(&slot.as_ref().item(position));
                }
                3 if position < model.len() => {
                    slot.set_facts(position, (round, round + 1, rng.below(3)));
                    let expected = &mut model[position];
                    expected.3 = [round, round + 1, slot.as_ref().item(position).record.granted];
                }
                4 if position < model.len() && model[position].1 & !tag::LOCK == tag::STRING => {
                    let string = &mut model[position].2;
                    let length = string.len() + rng.below(40) as usize;
                    let offset = rng.below(length as u64 + 1) as usize;
                    let bytes = vec![1; (length - offset).min(5)];
                    slot.edit_string(position, length, offset, &bytes);
                    string.resize(length, 0);
                    string[offset..offset + bytes.len()].copy_from_slice(&bytes);
                }
                _ => {
                    slot.push(HASH_KEY, &round.to_le_bytes(), record(&mut rng, round));
                    model.push(words(&slot.as_ref().item(model.len())));
                }
            }
            forms[usize::from(slot.as_ref().index().is_listed())] += 1;
            if round % 64 == 0 {
                assert!(slot.as_ref().items().map(|item| words(&item)).eq(model.iter().cloned()));
                for (position, (key, ..)) in model.iter().enumerate() {
                    assert_eq!(slot.as_ref().find(hash_of(HASH_KEY, key), key), Some(position));
                }
                let live: usize = (0..slot.len()).map(|at| slot.parts(at).size).sum();
                let (used, dead) = slot.group.heap.figures();
                assert_eq!(live + dead, used);
            }
            if round % 1500 == 1499 {
                while slot.len() > 40 {
                    slot.swap_remove(HASH_KEY, 3);
                    model.swap_remove(3);
                }
            }
        }
        assert!(forms.iter().all(|rounds| *rounds > 500), "with and without a table: {forms:?}");
    }

    /// Two keys of one slot with equal hash and deadline are told apart from others.
    #[test]
    fn deadlines_are_found() {
        let mut group = Group::EMPTY;
        let mut slot = group.at_mut(3);
        for (key, expires_at) in [(b"a", 50), (b"b", 60), (b"c", 50), (b"d", NEVER)] {
            let value = Value::string(b"x");
            slot.push(HASH_KEY, key, Record::new(value, expires_at, 1));
        }
        let hash = hash_of(HASH_KEY, b"c");
        assert_eq!(slot.as_ref().find_deadline(HASH_KEY, hash, 50), Some(2));
        assert_eq!(slot.as_ref().find_deadline(HASH_KEY, hash, 60), None);
        for (position, item) in slot.as_ref().items().enumerate() {
            assert!(!slot.as_ref().has_deadline_twin(
                HASH_KEY,
                hash_of(HASH_KEY, item.key),
                position
            ));
        }
        slot.rehash([9, 9]);
        assert_eq!(slot.as_ref().find(hash_of([9, 9], b"b"), b"b"), Some(1));
    }

    /// A bit that flips in an item's bytes makes no reader leave the heap.
    #[test]
    fn failed_memory_is_read_without_a_panic() {
        let mut group = Group::EMPTY;
        let mut slot = group.at_mut(3);
        let value = Value::string(&[7; 40]);
        let record = Record { granted: 2, ..Record::new(value, 5, 300) };
        slot.push(HASH_KEY, b"key", record);
        let size = slot.parts(0).size;
        for byte in 0..size {
            for bit in 0..8_u8 {
                let before = words(&slot.as_ref().item(0));
                let whole = slot.group.heap.at(slot.as_ref().index().place(0))[..size].to_vec();
                slot.damage(0, byte, bit);
                let found = slot.as_ref().try_item(0).map(|item| words(&item));
                assert_ne!(found, Some(before), "{byte} {bit}");
                let place = slot.as_ref().index().place(0);
                slot.group.heap.overwrite(place, &whole);
            }
        }
    }
}
