//! One of a database's 16,384 slots. It stores keys in insertion order, and removes a key by
//! swapping it with the last. The order is replicated state. The hash index and the memory
//! addresses of the items are not.
//!
//! There may be a hundred million keys, so items are not allocated individually. They are stored in
//! an arena that adjacent slots share (`keyspace/arena.rs`). Short strings and small hashes, sets
//! and sorted sets are stored inline with the key. Other values are *external*: the slot holds them
//! outside the arena.

mod encoding;
mod index;
mod removed;

use alloc::boxed::Box;
use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cell::Cell;
use core::cmp::Reverse;
use core::ops::{Deref, DerefMut};

pub(crate) use encoding::size_and_key;
pub(crate) use removed::{Removal, Removals};

use encoding::EncodedItem;
use index::{SlotIndex, fit_capacity, release_capacity};

use super::arena::{Arena, moved};
use super::classes::Stratum;
use crate::base::budget::grow;
use crate::base::key_hash::hash_of;
use crate::base::prefetch::{prefetch, prefetch_prefix};
use crate::types::FreeQueue;
use crate::types::value::{
    InlineValue, Item, ItemRef, KeyRole, Record, RecordRef, Value, ValueRef,
};

/// Slots per group. Large enough that partly filled segments waste little memory, and small enough
/// for a one-byte index.
pub(crate) const GROUP_SLOTS: usize = 256;

/// The panic message for an item that cannot be decoded.
pub(crate) const UNREADABLE: &str =
    "an item in memory is corrupt, because of a hardware fault or a bug";

/// The item size that prefetching assumes.
const ITEM_BYTES_PREFETCHED: usize = 112;

/// What eviction needs to know about a key. It is stored apart from the item, so that sampling reads
/// little memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct EvictionData {
    /// An array of bytes needs no padding.
    lru_word: Cell<[u8; 4]>,
    stratum: Stratum,
}

impl EvictionData {
    /// Returns the key's LRU or LFU data, which is local to this node.
    pub(crate) const fn lru_word(&self) -> u32 {
        u32::from_le_bytes(self.lru_word.get())
    }

    pub(crate) fn set_lru_word(&self, word: u32) {
        self.lru_word.set(word.to_le_bytes());
    }

    pub(crate) const fn stratum(&self) -> Stratum {
        self.stratum
    }
}

/// The data of a slot other than its index.
#[derive(Debug, Default)]
#[repr(align(64))] // one cache line
pub(crate) struct Slot {
    external: Option<Box<ExternalValues>>,
    /// One element for each item, by position.
    eviction_data: Vec<EvictionData>,
    /// The revision of the last deletion. WATCH on a missing key compares against it.
    pub(crate) deleted_at: u64,
    /// Sum of the digest terms of this slot.
    pub(crate) digest: u128,
}

/// Adjacent slots and the arena that stores their items.
#[derive(Debug)]
pub(crate) struct SlotGroup {
    /// Stored contiguously and separately from `slots`, because every lookup reads them.
    indexes: [SlotIndex; GROUP_SLOTS],
    slots: [Slot; GROUP_SLOTS],
    pub(crate) arena: Arena,
    /// One bit for each slot that has keys.
    pub(super) occupied: [u64; GROUP_SLOTS / 64],
    /// The number of leading slots that have yet to be freed while the group is being discarded.
    unfreed_slots: usize,
}

/// The allocations that [`SlotGroup::reallocate`] has replaced. Dropping this frees them.
#[derive(Debug, Default)]
pub(super) struct OldAllocations {
    slots: Vec<(SlotIndex, Slot)>,
    segments: Vec<Vec<u8>>,
}

/// A shared reference to a slot in its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlotRef<'a> {
    group: &'a SlotGroup,
    number: u8,
}

/// A mutable reference to a slot in its group.
#[derive(Debug)]
pub(crate) struct SlotMut<'a> {
    group: &'a mut SlotGroup,
    number: u8,
}

impl Default for SlotGroup {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl SlotGroup {
    pub(crate) const EMPTY: Self = Self {
        indexes: [const { SlotIndex::EMPTY }; GROUP_SLOTS],
        slots: [const { Slot::EMPTY }; GROUP_SLOTS],
        arena: Arena::EMPTY,
        occupied: [0; GROUP_SLOTS / 64],
        unfreed_slots: GROUP_SLOTS,
    };

    /// Returns the slot selected by the low eight bits of `number`.
    pub(crate) const fn at(&self, number: u16) -> SlotRef<'_> {
        SlotRef { group: self, number: number as u8 }
    }

    /// Like [`Self::at`], but mutable.
    pub(crate) const fn at_mut(&mut self, number: u16) -> SlotMut<'_> {
        SlotMut { group: self, number: number as u8 }
    }

    /// The sum of all slots' digests.
    pub(crate) fn digest(&self) -> u128 {
        self.slots.iter().map(|slot| slot.digest).fold(0, u128::wrapping_add)
    }

    /// Returns whether no slot has a key or a recorded deletion.
    pub(crate) fn is_unused(&self) -> bool {
        self.indexes.iter().all(|index| index.len() == 0)
            && self.slots.iter().all(|slot| slot.deleted_at == 0)
    }

    /// Returns a slot's external value with this number, which is empty if the number is unused.
    pub(super) fn external_mut(&mut self, slot: u16, number: u32) -> Option<&mut Value> {
        self.slots[usize::from(slot as u8)].external_mut(number)
    }

    /// Moves a slot's vectors and its share of the arena to new allocations, and adds the old ones
    /// to `old`. Returns the bytes that were moved in the arena.
    pub(super) fn reallocate(&mut self, slot: u16, old: &mut OldAllocations) -> usize {
        let number = usize::from(slot as u8);
        let (index, slot) = (&mut self.indexes[number], &mut self.slots[number]);
        if let Some(old_index) = index.reallocate() {
            let external = slot.external.as_mut().map(|it| {
                Box::new(ExternalValues { values: moved(&mut it.values), free: it.free.clone() })
            });
            let new = Slot { external, eviction_data: moved(&mut slot.eviction_data), ..*slot };
            old.slots.push((old_index, core::mem::replace(slot, new)));
        }
        self.arena.reallocate(number, GROUP_SLOTS, &mut old.segments)
    }

    /// Discards a slot, and moves its external values to the free queue. All earlier slots must
    /// already be discarded.
    pub(crate) fn defer_free(&mut self, number: u16, free_queue: &mut FreeQueue) {
        let SlotMut { group, number } = self.at_mut(number);
        let slot_index = usize::from(number);
        group.indexes[slot_index] = SlotIndex::EMPTY;
        let mut slot = core::mem::take(&mut group.slots[slot_index]);
        core::iter::from_fn(|| slot.pop_external()).for_each(|value| value.defer_free(free_queue));
        if slot_index == GROUP_SLOTS - 1 {
            group.arena = Arena::EMPTY; // no slot uses the arena any more
        }
    }

    /// Frees part of a discarded group, and returns the number of items freed. Returns `None` if
    /// only the group itself is left.
    pub(crate) fn free_step(&mut self, free_queue: &mut FreeQueue) -> Option<usize> {
        let Some(last) = self.unfreed_slots.checked_sub(1) else {
            return self.arena.free_step().then_some(1);
        };
        if let Some(value) = self.slots[last].pop_external() {
            value.defer_free(free_queue);
            return Some(1);
        }
        let items = self.indexes[last].len();
        (self.indexes[last], self.slots[last], self.unfreed_slots) =
            (SlotIndex::EMPTY, Slot::EMPTY, last);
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

/// The values of a slot that are stored outside the arena.
#[derive(Debug, Default)]
struct ExternalValues {
    /// An unused position holds an empty string, which is never stored here otherwise.
    values: Vec<Value>,
    /// The unused positions, and possibly positions beyond the end. The lowest is reused first, so
    /// that `values` can shrink.
    free: BinaryHeap<Reverse<u32>>,
}

impl ExternalValues {
    fn put(&mut self, value: Value) -> u32 {
        let length = self.values.len();
        match self.free.pop() {
            Some(Reverse(number)) if (number as usize) < length => {
                self.values[number as usize] = value;
                return number;
            }
            Some(_) => self.free = BinaryHeap::new(),
            None => {}
        }
        fit_capacity(&mut self.values, length + 1);
        self.values.push(value);
        length as u32
    }

    fn take(&mut self, number: u32) -> Option<Value> {
        if number as usize + 1 != self.values.len() {
            self.free.push(Reverse(number));
            return self.values.get_mut(number as usize).map(core::mem::take);
        }
        let value = self.values.pop();
        while self.values.pop_if(|it| matches!(it, Value::Short { .. })).is_some() {}
        release_capacity(&mut self.values);
        value
    }
}

impl Slot {
    pub(crate) const EMPTY: Self =
        Self { external: None, eviction_data: Vec::new(), deleted_at: 0, digest: 0 };

    fn external(&self, number: u32) -> Option<&Value> {
        self.external.as_ref()?.values.get(number as usize)
    }

    fn external_mut(&mut self, number: u32) -> Option<&mut Value> {
        self.external.as_mut()?.values.get_mut(number as usize)
    }

    /// Removes one external value from a discarded slot, so that it can be freed incrementally.
    pub(crate) fn pop_external(&mut self) -> Option<Value> {
        self.external.as_mut()?.values.pop()
    }

    pub(super) fn set_stratum(&mut self, position: usize, stratum: Stratum) {
        self.eviction_data[position].stratum = stratum;
    }
}

impl<'a> SlotRef<'a> {
    /// A slot that was never written to.
    pub(crate) const EMPTY: SlotRef<'static> = SlotRef { group: &SlotGroup::EMPTY, number: 0 };

    fn index(self) -> &'a SlotIndex {
        &self.group.indexes[usize::from(self.number)]
    }

    pub(crate) fn len(self) -> usize {
        self.index().len()
    }

    #[inline(always)]
    #[allow(clippy::inline_always)] // see `EncodedItem::read`
    fn encoded_at(self, address: u64) -> EncodedItem<'a> {
        EncodedItem::read(self.group.arena.at(address)).expect(UNREADABLE)
    }

    #[inline]
    fn encoded(self, position: usize) -> EncodedItem<'a> {
        self.encoded_at(self.index().address(position))
    }

    /// Returns the eviction data of the items, by position.
    pub(super) fn eviction_data(self) -> &'a [EvictionData] {
        &self.group.slots[usize::from(self.number)].eviction_data
    }

    /// Prefetch stage 1: the index. Each stage reads the memory that the previous one prefetched.
    pub(crate) fn prefetch_index(self) {
        prefetch(self.index());
    }

    /// Prefetch stage 2: the tags and addresses, or the hash table.
    pub(crate) fn prefetch_addresses(self) {
        self.index().prefetch();
    }

    /// Prefetch stage 3, only for slots with a hash table: the item's address.
    pub(crate) fn prefetch_table_entry(self, hash: u64) {
        self.index().prefetch_table_entry(hash);
    }

    /// Prefetch stage 4: the first item whose tag matches `hash`.
    pub(crate) fn prefetch_item(self, hash: u64) {
        self.index().find(hash, |address| {
            prefetch_prefix(self.group.arena.at(address), ITEM_BYTES_PREFETCHED);
            true
        });
    }

    /// Prefetches the item at `position`, if there is one.
    #[inline]
    pub(crate) fn prefetch_position(self, position: usize) {
        if position < self.len() {
            let bytes = self.group.arena.at(self.index().address(position));
            prefetch_prefix(bytes, ITEM_BYTES_PREFETCHED);
        }
    }

    /// Prefetches the slot's digest and metadata, which writes also need.
    pub(crate) fn prefetch_digest(self) {
        prefetch::<Slot>(&self);
    }

    /// Returns the position of the item with this hash at this arena address, if it is live.
    pub(crate) fn position_at(self, hash: u64, address: u64) -> Option<usize> {
        self.index().find(hash, |candidate| candidate == address)
    }

    /// Returns the item at a position, or `None` if it is corrupt.
    #[inline(always)]
    #[allow(clippy::inline_always)] // see `EncodedItem::read`
    pub(crate) fn try_item(self, position: usize) -> Option<ItemRef<'a>> {
        let encoded = EncodedItem::read(self.group.arena.at(self.index().address(position)))?;
        let value = match encoded.value {
            Ok(inline) => ValueRef::Inline(inline),
            Err(number) => {
                ValueRef::External(self.group.slots[usize::from(self.number)].external(number)?)
            }
        };
        let EncodedItem { key, expires_at, modified_revision, fencing_token, role, .. } = encoded;
        Some(ItemRef {
            key,
            record: RecordRef { value, expires_at, modified_revision, fencing_token, role },
        })
    }

    /// Panics if the item is corrupt. Use only in mutations, where a panic stops the node. Lookups
    /// go through `Keyspace::item`, which records the corruption.
    #[inline(always)]
    #[allow(clippy::inline_always)] // see `EncodedItem::read`
    pub(super) fn item(self, position: usize) -> ItemRef<'a> {
        self.try_item(position).expect(UNREADABLE)
    }

    pub(super) fn items(self) -> impl ExactSizeIterator<Item = ItemRef<'a>> + Clone {
        (0..self.len()).map(move |position| self.item(position))
    }

    /// Returns the position of a key. A corrupt candidate item counts as a match, so that
    /// corruption is never mistaken for a missing key.
    pub(crate) fn find(self, hash: u64, key: &[u8]) -> Option<usize> {
        let may_be_key = |address| {
            EncodedItem::read(self.group.arena.at(address)).is_none_or(|it| it.key == key)
        };
        self.index().find(hash, may_be_key)
    }

    /// Returns the position of the first item whose tag matches `hash`.
    #[inline]
    pub(super) fn first_candidate(self, hash: u64) -> Option<usize> {
        self.index().find(hash, |_| true)
    }

    /// Returns the position of a key with the given hash and deadline.
    pub(crate) fn find_deadline(
        self,
        hash_key: [u64; 2],
        hash: u64,
        expires_at: u64,
    ) -> Option<usize> {
        self.index().find(hash, |address| {
            let encoded = self.encoded_at(address);
            encoded.expires_at == expires_at
                && hash_at(&self.group.arena, hash_key)(address) == hash
        })
    }

    /// Returns whether another key has the same hash and deadline as the item at `position`. `hash`
    /// is that item's hash.
    pub(crate) fn shares_expiry_entry(
        self,
        hash_key: [u64; 2],
        hash: u64,
        position: usize,
    ) -> bool {
        let own_address = self.index().address(position);
        let duplicate = self.index().find(hash, |address| {
            address != own_address && {
                let other = self.encoded_at(address);
                other.expires_at == self.encoded_at(own_address).expires_at
                    && hash_at(&self.group.arena, hash_key)(address) == hash
            }
        });
        duplicate.is_some()
    }
}

/// Returns a function that hashes the key of the item at an arena address.
fn hash_at(arena: &Arena, hash_key: [u64; 2]) -> impl Fn(u64) -> u64 {
    move |address| {
        let (_, key) = size_and_key(arena.at(address)).expect(UNREADABLE);
        arena.key_hash(address, key, |key| hash_of(hash_key, key))
    }
}

impl<'a> SlotMut<'a> {
    pub(crate) const fn as_ref(&self) -> SlotRef<'_> {
        SlotRef { group: self.group, number: self.number }
    }

    /// Borrows the index, the slot and the arena at the same time.
    fn split(&mut self) -> (&mut SlotIndex, &mut Slot, &mut Arena) {
        let (group, number) = (&mut *self.group, usize::from(self.number));
        (&mut group.indexes[number], &mut group.slots[number], &mut group.arena)
    }

    pub(crate) fn len(&self) -> usize {
        self.as_ref().len()
    }

    #[inline]
    fn encoded(&self, position: usize) -> EncodedItem<'_> {
        self.as_ref().encoded(position)
    }

    /// Appends an item. The key must not exist.
    pub(crate) fn push(&mut self, hash_key: [u64; 2], key: &[u8], mut record: Record) {
        let (index, slot, arena) = self.split();
        let mut bytes = arena.take_buffer();
        EncodedItem { key, ..EncodedItem::of(&mut record, &mut slot.external) }.write(&mut bytes);
        let address = arena.put(&bytes);
        arena.return_buffer(bytes);
        index.push(hash_of(hash_key, key), address, hash_at(arena, hash_key));
        fit_capacity(&mut slot.eviction_data, index.len());
        slot.eviction_data.push(EvictionData::default());
    }

    /// Removes an item and moves the last item to its position.
    pub(crate) fn swap_remove(&mut self, hash_key: [u64; 2], position: usize) -> Item {
        let (index, slot, arena) = self.split();
        slot.eviction_data.swap_remove(position);
        release_capacity(&mut slot.eviction_data);
        let address = index.address(position);
        index.swap_remove(position, hash_at(arena, hash_key));
        let encoded = EncodedItem::read(arena.at(address)).expect(UNREADABLE);
        let (key, size, record) =
            (encoded.key.into(), encoded.size, encoded.take_record(&mut slot.external));
        arena.release(address, size);
        if index.len() == 0 {
            slot.external = None;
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
        let (index, _, arena) = self.split();
        index.swap(position, last, hash_at(arena, hash_key));
        self.eviction_data.swap(position, last);
    }

    /// Sets the LRU word of every item to `word`.
    pub(crate) fn reset_lru_words(&mut self, word: u32) {
        self.eviction_data.iter().for_each(|data| data.set_lru_word(word));
    }

    /// Replaces the record of an item, and returns the old one.
    pub(crate) fn replace(&mut self, position: usize, mut record: Record) -> Record {
        let record = &mut record;
        self.replace_with(position, move |external| EncodedItem::of(record, external))
    }

    /// Like [`Self::replace`], for a string that is short enough to be stored inline.
    pub(crate) fn replace_with_string(&mut self, position: usize, record: RecordRef<'_>) -> Record {
        let RecordRef { value, expires_at, modified_revision, fencing_token, role } = record;
        let value = Ok(InlineValue::String(value.flat_bytes()));
        self.replace_with(position, |_| EncodedItem {
            key: &[],
            expires_at,
            modified_revision,
            fencing_token,
            role,
            value,
            size: 0,
        })
    }

    /// Calls `make` after the old external value is removed, so that the new value can reuse its
    /// index.
    fn replace_with<'v>(
        &mut self,
        position: usize,
        make: impl FnOnce(&mut Option<Box<ExternalValues>>) -> EncodedItem<'v>,
    ) -> Record {
        let (index, slot, arena) = self.split();
        let address = index.address(position);
        let before = EncodedItem::read(arena.at(address)).expect(UNREADABLE);
        let (old, layout) = (before.take_record(&mut slot.external), before.layout());
        let new = make(&mut slot.external);
        if new.fits(layout) {
            new.overwrite(layout, arena.at_mut(address));
        } else {
            let mut bytes = arena.take_buffer();
            let (size, key) = size_and_key(arena.at(address)).expect(UNREADABLE);
            EncodedItem { key, ..new }.write(&mut bytes);
            self.store_encoded(position, size, bytes);
        }
        old
    }

    /// Sets the deadline, the revision and the fencing token of an item.
    pub(crate) fn set_metadata(&mut self, position: usize, metadata: (u64, u64, u64)) {
        let (expires_at, modified_revision, fencing_token) = metadata;
        let address = self.as_ref().index().address(position);
        let before = self.as_ref().encoded_at(address);
        let layout = before.layout();
        if (EncodedItem { expires_at, modified_revision, fencing_token, ..before }).fits(layout) {
            layout.write_metadata(metadata, self.group.arena.at_mut(address));
            return;
        }
        let mut bytes = self.group.arena.take_buffer();
        let before = self.encoded(position);
        let size = before.size;
        EncodedItem { expires_at, modified_revision, fencing_token, ..before }.write(&mut bytes);
        self.store_encoded(position, size, bytes);
    }

    /// Sets the role of an item.
    pub(super) fn set_role(&mut self, position: usize, role: Option<KeyRole>) {
        let mut bytes = self.group.arena.take_buffer();
        let before = self.encoded(position);
        let size = before.size;
        EncodedItem { role, ..before }.write(&mut bytes);
        self.store_encoded(position, size, bytes);
    }

    /// Truncates or zero-pads a string to `length`, and writes `bytes` at `offset`. The metadata is
    /// unchanged.
    pub(crate) fn edit_string(
        &mut self,
        position: usize,
        length: usize,
        offset: usize,
        bytes: &[u8],
    ) {
        let EncodedItem { expires_at, modified_revision, fencing_token, role, value, .. } =
            self.encoded(position);
        let mut string = match value.map(|inline| inline.bytes().to_vec()) {
            Ok(string) => string,
            Err(number) => {
                let string = self.external_mut(number).expect(UNREADABLE).make_growable();
                grow(string, length.saturating_sub(string.len()));
                if length < string.len() {
                    string.truncate(length); // only when undoing an edit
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
        self.replace(
            position,
            Record { value, expires_at, modified_revision, fencing_token, role },
        );
    }

    /// Rebuilds the index with a new hash key.
    pub(crate) fn rehash(&mut self, hash_key: [u64; 2]) {
        let (index, _, arena) = self.split();
        index.rehash(hash_at(arena, hash_key));
    }

    /// Moves the item at `position`, whose encoding is `bytes`, to a new address.
    pub(crate) fn relocate(&mut self, position: usize, bytes: &[u8]) {
        let (index, _, arena) = self.split();
        index.set_address(position, arena.put(bytes));
    }

    /// Stores an item's new encoding. The item is overwritten in place if its length is still
    /// `size`, and moved to a new address otherwise.
    fn store_encoded(&mut self, position: usize, size: usize, bytes: Vec<u8>) {
        let (index, _, arena) = self.split();
        let address = index.address(position);
        if bytes.len() == size {
            arena.overwrite(address, &bytes);
        } else {
            index.set_address(position, arena.put(&bytes));
            arena.release(address, size);
        }
        arena.return_buffer(bytes);
    }

    /// Flips one bit of an item's encoding.
    #[cfg(test)]
    pub(crate) fn corrupt(&mut self, position: usize, byte: usize, bit: u8) {
        let (address, size) =
            (self.as_ref().index().address(position), self.encoded(position).size);
        let arena = &mut self.group.arena;
        let mut bytes = arena.at(address)[..size].to_vec();
        bytes[byte % size] ^= 1 << (bit % 8);
        arena.overwrite(address, &bytes);
    }

    /// Returns an item's value if it is stored outside the arena.
    pub(super) fn into_external(self, position: usize) -> Option<&'a mut Value> {
        let number = self.encoded(position).value.err()?;
        self.group.slots[usize::from(self.number)].external_mut(number)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::base::rng::Rng;
    use crate::base::stamp::NEVER;
    use crate::types::value::tag;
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
        let fencing_token = if rng.below(2) == 0 { round } else { rng.next() };
        let role = KeyRole::lock(round).filter(|_| rng.below(4) == 0);
        Record { value, expires_at, modified_revision: round, fencing_token, role }
    }

    /// Key, type tag, value bytes and metadata.
    type ItemSummary = (Vec<u8>, u8, Vec<u8>, [u64; 3]);

    fn summarize(item: &ItemRef<'_>) -> ItemSummary {
        let ItemRef { key, record } = *item;
        let metadata = [record.expires_at, record.modified_revision, record.fencing_token];
        (key.to_vec(), record.tag(), record.value.flat_bytes().to_vec(), metadata)
    }

    /// Also checks that every removal can be undone exactly.
    #[test]
    fn slot_matches_vec_model() {
        let (mut group, mut rng) = (SlotGroup::EMPTY, Rng::seeded(7));
        let mut slot = group.at_mut(3);
        let mut rounds_by_layout = [0, 0];
        let mut model: Vec<ItemSummary> = Vec::new();
        for round in 0..6000_u64 {
            let position = rng.below(model.len() as u64 + 1) as usize;
            match rng.below(8) {
                0..2 if position < model.len() => {
                    let before: Vec<_> =
                        slot.as_ref().items().map(|item| summarize(&item)).collect();
                    let taken = slot.swap_remove(HASH_KEY, position);
                    assert_eq!(slot.as_ref().find(hash_of(HASH_KEY, &taken.key), &taken.key), None);
                    slot.swap_insert(HASH_KEY, position, taken);
                    assert!(slot.as_ref().items().map(|item| summarize(&item)).eq(before));
                    slot.swap_remove(HASH_KEY, position);
                    model.swap_remove(position);
                }
                2 if position < model.len() => {
                    let old = slot.replace(position, record(&mut rng, round));
                    let (_, tag, bytes, _) = &model[position];
                    assert_eq!(
                        (old.value.tag(), ValueRef::External(&old.value).flat_bytes()),
                        (*tag & !tag::HAS_ROLE, &**bytes)
                    );
                    model[position] = summarize(&slot.as_ref().item(position));
                }
                3 if position < model.len() => {
                    slot.set_metadata(position, (round, round + 1, rng.below(3)));
                    let expected = &mut model[position];
                    expected.3 =
                        [round, round + 1, slot.as_ref().item(position).record.fencing_token];
                }
                4 if position < model.len()
                    && model[position].1 & !tag::HAS_ROLE == tag::STRING =>
                {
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
                    model.push(summarize(&slot.as_ref().item(model.len())));
                }
            }
            rounds_by_layout[usize::from(slot.as_ref().index().has_table())] += 1;
            if round % 64 == 0 {
                let items = slot.as_ref().items().map(|item| summarize(&item));
                assert!(items.eq(model.iter().cloned()));
                for (position, (key, ..)) in model.iter().enumerate() {
                    assert_eq!(slot.as_ref().find(hash_of(HASH_KEY, key), key), Some(position));
                }
                let live: usize = (0..slot.len()).map(|at| slot.encoded(at).size).sum();
                let (used, dead) = slot.group.arena.byte_counts();
                assert_eq!(live + dead, used);
            }
            if round % 1500 == 1499 {
                while slot.len() > 40 {
                    slot.swap_remove(HASH_KEY, 3);
                    model.swap_remove(3);
                }
            }
        }
        assert!(
            rounds_by_layout.iter().all(|rounds| *rounds > 500),
            "with and without a table: {rounds_by_layout:?}"
        );
    }

    #[test]
    fn keys_are_found_by_hash_and_deadline() {
        let mut group = SlotGroup::EMPTY;
        let mut slot = group.at_mut(3);
        for (key, expires_at) in [(b"a", 50), (b"b", 60), (b"c", 50), (b"d", NEVER)] {
            let value = Value::string(b"x");
            slot.push(HASH_KEY, key, Record::new(value, expires_at, 1));
        }
        let hash = hash_of(HASH_KEY, b"c");
        assert_eq!(slot.as_ref().find_deadline(HASH_KEY, hash, 50), Some(2));
        assert_eq!(slot.as_ref().find_deadline(HASH_KEY, hash, 60), None);
        for (position, item) in slot.as_ref().items().enumerate() {
            assert!(!slot.as_ref().shares_expiry_entry(
                HASH_KEY,
                hash_of(HASH_KEY, item.key),
                position
            ));
        }
        slot.rehash([9, 9]);
        assert_eq!(slot.as_ref().find(hash_of([9, 9], b"b"), b"b"), Some(1));
    }

    #[test]
    fn reading_corrupt_item_does_not_panic() {
        let mut group = SlotGroup::EMPTY;
        let mut slot = group.at_mut(3);
        let value = Value::string(&[7; 40]);
        let record = Record { fencing_token: 2, ..Record::new(value, 5, 300) };
        slot.push(HASH_KEY, b"key", record);
        let size = slot.encoded(0).size;
        for byte in 0..size {
            for bit in 0..8_u8 {
                let before = summarize(&slot.as_ref().item(0));
                let whole = slot.group.arena.at(slot.as_ref().index().address(0))[..size].to_vec();
                slot.corrupt(0, byte, bit);
                let found = slot.as_ref().try_item(0).map(|item| summarize(&item));
                assert_ne!(found, Some(before), "{byte} {bit}");
                let address = slot.as_ref().index().address(0);
                slot.group.arena.overwrite(address, &whole);
            }
        }
    }
}
