//! The slots of a database, in groups of adjacent slots that share an arena. A group is allocated
//! on the first write to one of its slots.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::arena::DetachedSegment;
use super::slot::{GROUP_SLOTS, SlotGroup, SlotMut, SlotRef, size_and_key};
use crate::base::key_hash::{SLOTS, hash_of, slot_of};
use crate::types::FreeQueue;

/// The cost of freeing an empty group, as an equivalent number of keys.
const GROUP_FREE_COST: usize = 8;
/// The cost of freeing an empty database, as an equivalent number of keys.
pub(crate) const DATABASE_FREE_COST: usize = SLOTS / GROUP_SLOTS * GROUP_FREE_COST;

/// All slots of one database.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// Empty until the first write to the database.
    groups: Vec<Option<Box<SlotGroup>>>,
}

impl Slots {
    /// Whether the database was never written to.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Allocates the table of groups, but not the groups themselves.
    pub(crate) fn allocate(&mut self) {
        self.groups.resize_with(SLOTS / GROUP_SLOTS, || None);
    }

    /// Returns a slot, or `None` if `number` is out of range or the database was never written to.
    pub(crate) fn get(&self, number: usize) -> Option<SlotRef<'_>> {
        let group = self.groups.get(number / GROUP_SLOTS)?;
        Some(group.as_ref().map_or(SlotRef::EMPTY, |group| group.at(number as u16)))
    }

    /// Returns a slot. An unallocated slot reads as empty.
    pub(crate) fn at(&self, number: u16) -> SlotRef<'_> {
        self.get(usize::from(number)).unwrap_or(SlotRef::EMPTY)
    }

    /// Returns a slot for modification, allocating its group if necessary.
    pub(crate) fn at_mut(&mut self, number: u16) -> SlotMut<'_> {
        let group = &mut self.groups[usize::from(number) / GROUP_SLOTS];
        group.get_or_insert_default().at_mut(number)
    }

    /// Records whether a slot has keys.
    pub(super) fn set_occupied(&mut self, number: u16, is_occupied: bool) {
        let group = self.group_mut(number).expect("the slot has a key");
        let (word, bit) =
            (&mut group.occupied[usize::from(number) % GROUP_SLOTS / 64], number % 64);
        *word = *word & !(1 << bit) | u64::from(is_occupied) << bit;
    }

    /// Returns the first slot from `first` on that has keys.
    #[inline]
    pub(crate) fn next_occupied(&self, mut first: usize) -> Option<usize> {
        loop {
            let group = self.groups.get(first / GROUP_SLOTS)?.as_ref();
            match group.map_or(0, |it| it.occupied[first % GROUP_SLOTS / 64] >> (first % 64)) {
                0 => first = (first + 1).next_multiple_of(64),
                bits => return Some(first + bits.trailing_zeros() as usize),
            }
        }
    }

    /// Returns the group of a slot, if it is allocated.
    pub(super) fn group_mut(&mut self, number: u16) -> Option<&mut SlotGroup> {
        self.groups.get_mut(usize::from(number) / GROUP_SLOTS)?.as_deref_mut()
    }

    /// Frees a group if none of its slots has a key or a recorded deletion.
    pub(crate) fn free_if_unused(&mut self, group: usize) {
        if let Some(group) = self.groups.get_mut(group) {
            group.take_if(|group| group.is_unused());
        }
    }

    /// The sum of all slots' digests.
    pub(crate) fn digest(&self) -> u128 {
        self.groups.iter().flatten().map(|group| group.digest()).fold(0, u128::wrapping_add)
    }

    /// Rebuilds all indexes with a new hash key.
    pub(crate) fn rehash(&mut self, hash_key: [u64; 2]) {
        self.groups.iter_mut().flatten().for_each(|group| group.arena.clear_key_hashes());
        self.for_each(|mut slot| slot.rehash(hash_key));
    }

    /// Sets the LRU word of every key to `word`.
    pub(crate) fn reset_lru_words(&mut self, word: u32) {
        self.for_each(|mut slot| slot.reset_lru_words(word));
    }

    fn for_each(&mut self, change: impl Fn(SlotMut<'_>)) {
        for group in self.groups.iter_mut().flatten() {
            (0..GROUP_SLOTS as u16).for_each(|number| change(group.at_mut(number)));
        }
    }

    /// Compacts one segment of a slot's arena if enough of the arena is dead space. This takes at
    /// most tens of microseconds.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and usually only tests a flag
    pub(crate) fn compact(&mut self, number: u16, hash_key: [u64; 2]) {
        let group = self.groups.get_mut(usize::from(number) / GROUP_SLOTS).and_then(Option::as_mut);
        let Some(group) = group else { return };
        if let Some(segment) = group.arena.begin_compaction() {
            Self::move_live_items(group, segment, hash_key);
        }
    }

    #[inline(never)]
    fn move_live_items(group: &mut SlotGroup, segment: DetachedSegment, hash_key: [u64; 2]) {
        // The scan must decode dead items too, in order to find the next item. A corrupt dead item
        // could make it miss live items, so verify the live total first.
        let find = |(offset, size, key): (usize, usize, &[u8])| {
            let (slot, hash) = (slot_of(key), hash_of(hash_key, key));
            let position = group.at(slot).position_at(hash, segment.address(offset))?;
            Some((slot, position, offset..offset + size))
        };
        let live: Vec<_> = items(&segment.bytes).filter_map(find).collect();
        if live.iter().map(|(.., range)| range.len()).sum::<usize>() != segment.live_bytes() {
            return group.arena.abort_compaction(segment);
        }
        for (slot, position, range) in live {
            group.at_mut(slot).relocate(position, &segment.bytes[range]);
        }
        group.arena.finish_compaction(segment);
    }

    /// Discards a slot, and moves its external values to the free queue. All earlier slots must
    /// already be discarded.
    pub(crate) fn defer_free(&mut self, number: usize, free_queue: &mut FreeQueue) {
        if let Some(Some(group)) = self.groups.get_mut(number / GROUP_SLOTS) {
            group.defer_free(number as u16, free_queue);
        }
    }

    /// Frees about `items` items, starting from the last group, and subtracts the cost from
    /// `items`. Returns true when everything is freed.
    pub(crate) fn free_step(&mut self, items: &mut usize, free_queue: &mut FreeQueue) -> bool {
        while *items > 0
            && let Some(group) = self.groups.last_mut()
        {
            let freed = group.as_mut().and_then(|group| group.free_step(free_queue));
            *items = items.saturating_sub(freed.unwrap_or(GROUP_FREE_COST));
            if freed.is_none() {
                self.groups.pop();
            }
        }
        self.is_empty()
    }
}

/// Iterates over the offset, size and key of each item in a segment.
fn items(bytes: &[u8]) -> impl Iterator<Item = (usize, usize, &[u8])> {
    let mut offset = 0;
    core::iter::from_fn(move || {
        let (size, key) = size_and_key(bytes.get(offset..)?)?;
        offset += size;
        Some((offset - size, size, key))
    })
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;
    use crate::base::rng::Rng;
    use crate::base::stamp::NEVER;
    use crate::keyspace::GARBAGE_DIVISOR;
    use crate::types::value::{Record, Value};

    const HASH_KEY: [u64; 2] = [5, 6];

    #[test]
    fn corrupt_dead_item_does_not_lose_live_items() {
        for bit in 0..8 {
            let mut slots = Slots::default();
            slots.allocate();
            let key = |number: u32| alloc::format!("{number:04}{{t}}").into_bytes();
            let (slot, count) = (slot_of(b"{t}"), 2000);
            let record = || Record::new(Value::string(&[7; 40]), NEVER, 1);
            (0..count).for_each(|number| slots.at_mut(slot).push(HASH_KEY, &key(number), record()));
            let find = |slots: &Slots, number: u32| {
                slots.at(slot).find(hash_of(HASH_KEY, &key(number)), &key(number))
            };
            let first = find(&slots, 0).expect("the key was inserted");
            slots.at_mut(slot).swap_remove(HASH_KEY, first);
            let arena = &mut slots.groups[usize::from(slot) / GROUP_SLOTS].as_mut().unwrap().arena;
            let length = arena.at(0)[1];
            arena.overwrite(1, &[length ^ 1 << bit]);
            for number in (1..count).filter(|number| number % 3 != 0) {
                let at = find(&slots, number).expect("the key was not deleted");
                slots.at_mut(slot).swap_remove(HASH_KEY, at);
                slots.compact(slot, HASH_KEY);
            }
            let mut kept = (1..count).filter(|number| number % 3 == 0);
            assert!(kept.all(|number| find(&slots, number).is_some()), "bit {bit}");
        }
    }

    /// Covers slots with and without a hash table.
    #[test]
    fn compaction_preserves_values_and_bounds_waste() {
        let (mut slots, mut rng) = (Slots::default(), Rng::seeded(4));
        assert!(slots.get(3).is_none());
        slots.allocate();
        let mut model = BTreeMap::<Vec<u8>, u64>::new();
        for round in 0..60_000_u64 {
            let number = rng.below(3000);
            let mut key = number.to_string().into_bytes();
            if number % 2 == 0 {
                key.extend_from_slice(b"{one slot}");
            }
            let (slot, hash) = (slot_of(&key), hash_of(HASH_KEY, &key));
            let position = slots.at(slot).find(hash, &key);
            assert_eq!(position.is_some(), model.contains_key(&key));
            let value = Value::string(&vec![round as u8; 3 + (round * 7 % 300) as usize]);
            let record = Record::new(value, NEVER, round);
            match position {
                Some(at) if rng.below(3) == 0 => {
                    slots.at_mut(slot).swap_remove(HASH_KEY, at);
                    model.remove(&key);
                }
                Some(at) => {
                    slots.at_mut(slot).replace(at, record);
                    model.insert(key, round);
                }
                None => {
                    slots.at_mut(slot).push(HASH_KEY, &key, record);
                    model.insert(key, round);
                }
            }
            slots.compact(slot, HASH_KEY);
            if round % 4000 == 0 {
                for (key, round) in &model {
                    let slot = slots.at(slot_of(key));
                    let at = slot.find(hash_of(HASH_KEY, key), key).expect("the key was inserted");
                    let record = slot.item(at).record;
                    assert_eq!(
                        (record.modified_revision, record.value.flat_bytes()[0]),
                        (*round, *round as u8)
                    );
                }
                for group in slots.groups.iter().flatten() {
                    let (used, dead) = group.arena.byte_counts();
                    assert!(dead <= 20_000 + used / GARBAGE_DIVISOR, "{dead} of {used}");
                }
            }
        }
        let mut steps = 1;
        while !slots.free_step(&mut 100, &mut FreeQueue::default()) {
            steps += 1;
        }
        assert!(steps > 10 && slots.is_empty());
    }
}
