//! What a snapshot under way still has to write of a database as it was when the snapshot began: copy on write, key by key.
//!
//! Everything in front of `next` is written; behind it, a key that is about to change, or to move (as the last of a slot does when another
//! is removed), is kept here first. So the state moves on at once, and no more is copied than changes before it is written.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use super::slot::{GROUP_SLOTS, SlotRef};
use crate::base::coverage::{self, Mark};
use crate::base::key_hash::SLOTS;
use crate::types::Grave;
use crate::types::value::Item;

/// Estimated bytes of a kept item, beside its key and value.
const KEPT_ITEM_BYTES: usize = 160;

/// See the file's head.
#[derive(Debug)]
pub(crate) struct Frozen {
    /// Number that the database had: SWAPDB may give it another.
    pub(crate) number: usize,
    /// The first slot, and item of it, that is not written yet.
    next: (usize, usize),
    /// The slots by group. A group is empty until one of its slots changes, so that a small database needs little memory.
    groups: Vec<Vec<Option<Box<FrozenSlot>>>>,
    /// What its items take in memory, by the state's own count.
    bytes: u64,
    /// Bytes that may still be copied before the snapshot's next step. None once they did not suffice: the snapshot is then incomplete.
    copies_left: Option<u64>,
}

/// How far a database is written: everything in front of this item of this slot, and so many entries of its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    pub(crate) slot: usize,
    pub(crate) item: usize,
    pub(crate) entries: usize,
}

/// A slot that has changed since.
#[derive(Debug)]
struct FrozenSlot {
    count: usize,
    deleted_at: u64,
    /// By position. What is not here has not changed. Boxed, for most slots have one or two, and a node of the map has room for eleven.
    items: BTreeMap<usize, Box<Item>>,
}

impl FrozenSlot {
    fn bury(self, grave: &mut Grave) {
        self.items.into_values().for_each(|item| item.record.value.bury(grave));
    }
}

impl Frozen {
    pub(crate) const fn new(number: usize) -> Self {
        Self { number, next: (0, 0), groups: Vec::new(), bytes: 0, copies_left: Some(u64::MAX) }
    }

    /// Bytes that may still be copied. None if a key was not kept, so that the snapshot must be abandoned.
    pub(crate) const fn copies_left(&self) -> Option<u64> {
        self.copies_left
    }

    /// Sets the bytes that may be copied from now on.
    pub(crate) fn allow_copies(&mut self, bytes: u64) {
        self.copies_left = self.copies_left.map(|_| bytes);
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether an item would have to be kept if it changed.
    pub(crate) fn needs(&self, number: usize, position: usize) -> bool {
        (number, position) >= self.next
            && self.slot(number).is_none_or(|(count, _)| position < count)
            && self.item(number, position).is_none()
    }

    /// The slot is about to change, and so is the item at `position` if there is one.
    pub(crate) fn keep(&mut self, number: usize, slot: SlotRef<'_>, position: Option<usize>) {
        if number < self.next.0 || self.copies_left.is_none() {
            return;
        }
        let needed = position.filter(|at| *at < slot.len() && self.needs(number, *at));
        self.groups.resize_with(SLOTS / GROUP_SLOTS, Vec::new);
        let group = &mut self.groups[number / GROUP_SLOTS];
        group.resize_with(GROUP_SLOTS, || None);
        let kept = group[number % GROUP_SLOTS].get_or_insert_with(|| {
            Box::new(FrozenSlot {
                count: slot.len(),
                deleted_at: slot.deleted_at,
                items: BTreeMap::new(),
            })
        });
        if let Some(position) = needed {
            let item = slot.item(position);
            let copied = KEPT_ITEM_BYTES + item.key.len() + item.record.value.flat().len();
            self.copies_left = self.copies_left.and_then(|left| left.checked_sub(copied as u64));
            if self.copies_left.is_none() {
                return;
            }
            coverage::reached(Mark::SnapshotKeptKey);
            let mut item = item.to_item();
            item.record.value.drop_indexes(); // every later change would copy a part of them
            self.bytes += item.as_ref().used_bytes();
            kept.items.insert(position, Box::new(item));
        }
    }

    /// Lets go of what is written. Answers the slots that are written now and were not before.
    pub(crate) fn passed(
        &mut self,
        Written { slot, item, entries }: Written,
        grave: &mut Grave,
    ) -> Range<usize> {
        let written = self.next.0..slot;
        self.next = (slot, item);
        for number in written.clone() {
            let Some(kept) = entry(&mut self.groups, number).and_then(Option::take) else {
                continue;
            };
            self.bytes -=
                kept.items.values().map(|item| Item::as_ref(item).used_bytes()).sum::<u64>();
            kept.bury(grave);
        }
        if let Some(Some(kept)) = entry(&mut self.groups, slot) {
            while let Some(kept) = kept.items.first_entry().filter(|kept| *kept.key() < item) {
                let kept = *kept.remove();
                self.bytes -= kept.as_ref().used_bytes();
                kept.record.value.bury(grave);
            }
            if let Some(kept) = kept.items.get_mut(&item) {
                kept.record.value.drop_written(entries, grave);
            }
        }
        written
    }

    /// Nothing of it is needed any more.
    pub(crate) fn bury(self, grave: &mut Grave) {
        self.groups.into_iter().flatten().flatten().for_each(|kept| kept.bury(grave));
    }

    /// Count of items and last deletion, if the slot has changed.
    pub(crate) fn slot(&self, number: usize) -> Option<(usize, u64)> {
        self.kept(number).map(|kept| (kept.count, kept.deleted_at))
    }

    /// An item, if it has changed.
    pub(crate) fn item(&self, slot: usize, position: usize) -> Option<&Item> {
        self.kept(slot)?.items.get(&position).map(|item| &**item)
    }

    fn kept(&self, number: usize) -> Option<&FrozenSlot> {
        self.groups.get(number / GROUP_SLOTS)?.get(number % GROUP_SLOTS)?.as_deref()
    }
}

/// The entry of a slot, if a slot of its group has changed.
fn entry<T>(groups: &mut [Vec<T>], number: usize) -> Option<&mut T> {
    groups.get_mut(number / GROUP_SLOTS)?.get_mut(number % GROUP_SLOTS)
}
