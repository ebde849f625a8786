//! The slots of a database, in groups of neighbours that share the memory in which their items stand. A group comes into being when
//! one of its slots is written to first.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::arena::Emptied;
use super::slot::{GROUP_SLOTS, Group, SlotMut, SlotRef, size_and_key};
use crate::base::key_hash::{SLOTS, hash_of, slot_of};
use crate::types::Grave;

/// To free a group without keys costs as much as so many.
const KEYS_PER_GROUP: usize = 8;
/// To free a database without keys costs as much as so many.
pub(crate) const KEYS_PER_DATABASE: usize = SLOTS / GROUP_SLOTS * KEYS_PER_GROUP;

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Slots {
    /// None at all while the database was never written to.
    groups: Vec<Option<Box<Group>>>,
}

impl Slots {
    /// Whether the database was never written to.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Makes room for all slots.
    pub(crate) fn make(&mut self) {
        self.groups.resize_with(SLOTS / GROUP_SLOTS, || None);
    }

    /// A slot, if there are any.
    pub(crate) fn get(&self, number: usize) -> Option<SlotRef<'_>> {
        let group = self.groups.get(number / GROUP_SLOTS)?;
        Some(group.as_ref().map_or(SlotRef::EMPTY, |group| group.at(number as u16)))
    }

    /// A slot that there is.
    pub(crate) fn at(&self, number: u16) -> SlotRef<'_> {
        self.get(usize::from(number)).unwrap_or(SlotRef::EMPTY)
    }

    /// The same, to be changed.
    pub(crate) fn at_mut(&mut self, number: u16) -> SlotMut<'_> {
        let group = &mut self.groups[usize::from(number) / GROUP_SLOTS];
        group.get_or_insert_default().at_mut(number)
    }

    /// Frees the group with this number if none of its slots has a key or remembers a deletion.
    pub(crate) fn free_if_unused(&mut self, group: usize) {
        if let Some(group) = self.groups.get_mut(group) {
            group.take_if(|group| group.is_unused());
        }
    }

    /// The sum of all slots' digests.
    pub(crate) fn digest(&self) -> u128 {
        self.groups.iter().flatten().map(|group| group.digest()).fold(0, u128::wrapping_add)
    }

    /// Gives every key a new hash.
    pub(crate) fn rehash(&mut self, hash_key: [u64; 2]) {
        self.for_each(|mut slot| slot.rehash(hash_key));
    }

    /// Gives all keys the same record of their use.
    pub(crate) fn reset_words(&mut self, word: u32) {
        self.for_each(|mut slot| slot.reset_words(word));
    }

    fn for_each(&mut self, change: impl Fn(SlotMut<'_>)) {
        for group in self.groups.iter_mut().flatten() {
            (0..GROUP_SLOTS as u16).for_each(|number| change(group.at_mut(number)));
        }
    }

    /// The neighbours of a slot have changed: closes a gap in their memory, if there is much of that. Costs some ten microseconds at the
    /// most, and no more than a part of what left the gaps.
    #[inline]
    pub(crate) fn close_up(&mut self, number: u16, hash_key: [u64; 2]) {
        let group = self.groups.get_mut(usize::from(number) / GROUP_SLOTS).and_then(Option::as_mut);
        let Some(group) = group else { return };
        if let Some(emptied) = group.heap.begin_to_empty() {
            Self::move_live_items(group, emptied, hash_key);
        }
    }

    #[inline(never)]
    fn move_live_items(group: &mut Group, emptied: Emptied, hash_key: [u64; 2]) {
        // Dead items are read as well, to find what stands behind them: if one of them has decayed, live ones might be missed.
        let lives = |(offset, _, key): &(usize, usize, &[u8])| {
            let slot = group.at(slot_of(key));
            slot.has_at(hash_of(hash_key, key), emptied.place(*offset))
        };
        let live: usize = items(&emptied.bytes).filter(lives).map(|(_, size, _)| size).sum();
        if live != emptied.live() {
            return group.heap.put_back(emptied);
        }
        for (offset, size, key) in items(&emptied.bytes) {
            let item = &emptied.bytes[offset..offset + size];
            let mut slot = group.at_mut(slot_of(key));
            slot.relocate(hash_of(hash_key, key), emptied.place(offset), item);
        }
        group.heap.end_to_empty(emptied);
    }

    /// Buries what takes long to free of a slot that nobody needs any more, nor those before it.
    pub(crate) fn bury(&mut self, number: usize, grave: &mut Grave) {
        if let Some(Some(group)) = self.groups.get_mut(number / GROUP_SLOTS) {
            group.bury(number as u16, grave);
        }
    }

    /// Frees about so many `items` from the end on, and takes off what that has cost; whether nothing is left.
    pub(crate) fn free_piece(&mut self, items: &mut usize, grave: &mut Grave) -> bool {
        while *items > 0
            && let Some(group) = self.groups.last_mut()
        {
            let freed = group.as_mut().and_then(|group| group.free_piece(grave));
            *items = items.saturating_sub(freed.unwrap_or(KEYS_PER_GROUP));
            if freed.is_none() {
                self.groups.pop();
            }
        }
        self.is_empty()
    }
}

/// The items that stand in these bytes, one behind the other: where each begins, its size and its key.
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
    use crate::types::value::{Record, Value};

    const HASH_KEY: [u64; 2] = [5, 6];

    /// A bit of what nobody needs any more has flipped: nothing that lives is lost for it.
    #[test]
    fn decayed_gaps_take_nothing_along() {
        for bit in 0..8 {
            let mut slots = Slots::default();
            slots.make();
            let key = |number: u32| alloc::format!("{number:04}{{t}}").into_bytes();
            let (slot, count) = (slot_of(b"{t}"), 2000);
            let record = || Record::new(Value::string(&[7; 40]), NEVER, 1);
            (0..count).for_each(|number| slots.at_mut(slot).push(HASH_KEY, &key(number), record()));
            let find = |slots: &Slots, number: u32| {
                slots.at(slot).find(hash_of(HASH_KEY, &key(number)), &key(number))
            };
            let first = find(&slots, 0).expect("it was put there");
            slots.at_mut(slot).swap_remove(HASH_KEY, first);
            let heap = &mut slots.groups[usize::from(slot) / GROUP_SLOTS].as_mut().unwrap().heap;
            let length = heap.at(0)[1];
            heap.overwrite(1, &[length ^ 1 << bit]);
            for number in (1..count).filter(|number| number % 3 != 0) {
                let at = find(&slots, number).expect("nobody has deleted it");
                slots.at_mut(slot).swap_remove(HASH_KEY, at);
                slots.close_up(slot, HASH_KEY);
            }
            let mut kept = (1..count).filter(|number| number % 3 == 0);
            assert!(kept.all(|number| find(&slots, number).is_some()), "bit {bit}");
        }
    }

    /// Keys keep what they hold while gaps are closed, in slots with and without a table, and memory stays close to what lives.
    #[test]
    fn values_stay_while_gaps_are_closed() {
        let (mut slots, mut rng) = (Slots::default(), Rng::seeded(4));
        assert!(slots.get(3).is_none());
        slots.make();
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
            slots.close_up(slot, HASH_KEY);
            if round % 4000 == 0 {
                for (key, round) in &model {
                    let slot = slots.at(slot_of(key));
                    let at = slot.find(hash_of(HASH_KEY, key), key).expect("it was put there");
                    let record = slot.item(at).record;
                    assert_eq!((record.changed, record.value.flat()[0]), (*round, *round as u8));
                }
                for group in slots.groups.iter().flatten() {
                    let (used, dead) = group.heap.figures();
                    assert!(dead <= 20_000 + used / 4, "{dead} of {used}");
                }
            }
        }
        let mut steps = 1;
        while !slots.free_piece(&mut 100, &mut Grave::default()) {
            steps += 1;
        }
        assert!(steps > 10 && slots.is_empty());
    }
}
