//! Per-key copy-on-write, which gives a snapshot a point-in-time view of a database.
//!
//! Items before `next` have already been written. Any later item is copied here before it changes
//! or moves (the last item of a slot moves when another item is removed). Writes therefore never
//! wait for the snapshot, and an item is copied only if it changes before the snapshot reaches it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use super::slot::{GROUP_SLOTS, SlotRef};
use crate::base::coverage::{self, Mark};
use crate::base::key_hash::SLOTS;
use crate::types::FreeQueue;
use crate::types::value::Item;

/// Estimated overhead of a copied item, excluding its key and value.
const COPY_OVERHEAD_BYTES: usize = 160;

/// The original versions of a database's items that changed before the snapshot had written them.
#[derive(Debug)]
pub(crate) struct FrozenDatabase {
    /// The database's number when the snapshot started. SWAPDB may have changed the number since
    /// then.
    pub(crate) number: usize,
    /// The slot and position of the first item that has not been written yet.
    next: (usize, usize),
    /// The slots by group. A group is empty until one of its slots changes, so that a small
    /// database needs little memory.
    groups: Vec<Vec<Option<Box<FrozenSlot>>>>,
    /// The estimated memory of the copied items, in bytes.
    bytes: u64,
    /// Bytes that may still be copied before the snapshot's next step. `None` once the budget has
    /// been exceeded, in which case the snapshot cannot be completed.
    copy_budget: Option<u64>,
}

/// A snapshot's progress in a database. Everything before item `item` of slot `slot` has been
/// written, as have the first `entries` entries of that item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteProgress {
    pub(crate) slot: usize,
    pub(crate) item: usize,
    pub(crate) entries: usize,
}

/// The original state of a slot that has changed since the snapshot began.
#[derive(Debug)]
struct FrozenSlot {
    count: usize,
    deleted_at: u64,
    /// The original versions of changed items, by position. They are boxed because most slots have
    /// only one or two, while a map node reserves space for eleven.
    items: BTreeMap<usize, Box<Item>>,
}

impl FrozenSlot {
    fn defer_free(self, free_queue: &mut FreeQueue) {
        self.items.into_values().for_each(|item| item.record.value.defer_free(free_queue));
    }
}

impl FrozenDatabase {
    pub(crate) const fn new(number: usize) -> Self {
        Self { number, next: (0, 0), groups: Vec::new(), bytes: 0, copy_budget: Some(u64::MAX) }
    }

    /// Returns the bytes that may still be copied, or `None` if the budget was exceeded and the
    /// snapshot must be abandoned.
    pub(crate) const fn copy_budget(&self) -> Option<u64> {
        self.copy_budget
    }

    /// Sets how many more bytes may be copied.
    pub(crate) fn set_copy_budget(&mut self, bytes: u64) {
        self.copy_budget = self.copy_budget.map(|_| bytes);
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether an item must be copied before it changes.
    pub(crate) fn needs(&self, number: usize, position: usize) -> bool {
        (number, position) >= self.next
            && self.slot(number).is_none_or(|(count, _)| position < count)
            && self.item(number, position).is_none()
    }

    /// Saves the metadata of a slot that is about to change, and the item at `position` if one is
    /// given.
    pub(crate) fn preserve(&mut self, number: usize, slot: SlotRef<'_>, position: Option<usize>) {
        if number < self.next.0 || self.copy_budget.is_none() {
            return;
        }
        let needed = position.filter(|at| *at < slot.len() && self.needs(number, *at));
        self.groups.resize_with(SLOTS / GROUP_SLOTS, Vec::new);
        let group = &mut self.groups[number / GROUP_SLOTS];
        group.resize_with(GROUP_SLOTS, || None);
        let saved = group[number % GROUP_SLOTS].get_or_insert_with(|| {
            Box::new(FrozenSlot {
                count: slot.len(),
                deleted_at: slot.deleted_at,
                items: BTreeMap::new(),
            })
        });
        if let Some(position) = needed {
            let item = slot.item(position);
            let copied =
                COPY_OVERHEAD_BYTES + item.key.len() + item.record.value.flat_bytes().len();
            self.copy_budget = self.copy_budget.and_then(|left| left.checked_sub(copied as u64));
            if self.copy_budget.is_none() {
                return;
            }
            coverage::reached(Mark::SnapshotKeptKey);
            let mut item = item.to_item();
            // otherwise every later change would copy part of the indexes
            item.record.value.drop_indexes();
            self.bytes += retained_bytes(&item);
            saved.items.insert(position, Box::new(item));
        }
    }

    /// Frees the copies that the snapshot has already written. Returns the slots that the snapshot
    /// has finished since the last call.
    pub(crate) fn release_written(
        &mut self,
        WriteProgress { slot, item, entries }: WriteProgress,
        free_queue: &mut FreeQueue,
    ) -> Range<usize> {
        let written = self.next.0..slot;
        self.next = (slot, item);
        for number in written.clone() {
            let Some(saved) = entry(&mut self.groups, number).and_then(Option::take) else {
                continue;
            };
            self.bytes -= saved.items.values().map(|item| retained_bytes(item)).sum::<u64>();
            saved.defer_free(free_queue);
        }
        if let Some(Some(saved)) = entry(&mut self.groups, slot) {
            while let Some(kept) = saved.items.first_entry().filter(|kept| *kept.key() < item) {
                let kept = *kept.remove();
                self.bytes -= retained_bytes(&kept);
                kept.record.value.defer_free(free_queue);
            }
            if let Some(kept) = saved.items.get_mut(&item) {
                kept.record.value.drop_written(entries, free_queue);
            }
        }
        written
    }

    /// Moves all copies to the free queue.
    pub(crate) fn defer_free(self, free_queue: &mut FreeQueue) {
        self.groups.into_iter().flatten().flatten().for_each(|saved| saved.defer_free(free_queue));
    }

    /// Returns the original item count and last deletion revision of a slot, if it has changed.
    pub(crate) fn slot(&self, number: usize) -> Option<(usize, u64)> {
        self.saved(number).map(|saved| (saved.count, saved.deleted_at))
    }

    /// Returns the original version of an item, if it has changed.
    pub(crate) fn item(&self, slot: usize, position: usize) -> Option<&Item> {
        self.saved(slot)?.items.get(&position).map(|item| &**item)
    }

    fn saved(&self, number: usize) -> Option<&FrozenSlot> {
        self.groups.get(number / GROUP_SLOTS)?.get(number % GROUP_SLOTS)?.as_deref()
    }
}

fn retained_bytes(copy: &Item) -> u64 {
    COPY_OVERHEAD_BYTES as u64 + copy.as_ref().used_bytes()
}

/// Returns the entry of a slot, if its group is allocated.
fn entry<T>(groups: &mut [Vec<T>], number: usize) -> Option<&mut T> {
    groups.get_mut(number / GROUP_SLOTS)?.get_mut(number % GROUP_SLOTS)
}
