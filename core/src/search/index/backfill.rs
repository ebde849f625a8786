//! Indexes the keys that existed before an index, in small steps.

use alloc::rc::Rc;

use super::{DocumentUndo, Index};
use crate::base::cost::{BYTES_PER_INSTRUCTION, INSTRUCTIONS_PER_SECOND, Work};
use crate::base::error::Result;
use crate::base::key_hash::SLOTS;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::keyspace::{Keyspace, Location};
use crate::search::limits::UpdateLimits;
use crate::search::source::Source;

/// The work that one entry spends on backfills, about two milliseconds.
pub(crate) const BACKFILL_INSTRUCTIONS: u64 = INSTRUCTIONS_PER_SECOND / 500;

const _: () = assert!(
    BACKFILL_INSTRUCTIONS * BYTES_PER_INSTRUCTION > 16 * 16 * SLOTS as u64,
    "one entry can finish the backfills of several indexes over few keys"
);

/// The progress of a backfill.
///
/// Within a slot, the backfill runs from the last key to the first. A deletion moves the last key
/// into the gap, so it can remove a key from the indexed part but never add one. Expiry and eviction
/// therefore need no memory.
#[derive(Clone, Debug)]
pub(crate) struct Backfill {
    /// All earlier slots are indexed.
    pub(crate) slot: u16,
    /// The number of positions at the start of `slot` that are not indexed. It may exceed the number
    /// of keys in the slot.
    pub(crate) keys_left: usize,
    /// A key that takes several steps, and the number of its fields that are indexed.
    pub(crate) unfinished: Option<(Rc<[u8]>, usize)>,
    /// Set if the last step did not fit in memory.
    pub(crate) shortage: Option<MemoryConditions>,
    /// Whether a step has panicked. The index then stays empty.
    pub(crate) has_failed: bool,
}

/// The conditions under which a step of a backfill did not fit in memory.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_field_names)] // the suffix is the unit
pub(crate) struct MemoryConditions {
    pub(crate) free_bytes: u64,
    /// The size of the key that the step has to index.
    pub(crate) key_bytes: u64,
    /// The memory that the step had asked for when it failed. It may need more.
    pub(crate) needed_bytes: u64,
}

impl MemoryConditions {
    /// Returns whether the step is likely to fail with this memory and size of its key too. A failure
    /// can be expensive, so small improvements do not count.
    pub(crate) const fn persist(self, free_bytes: u64, key_bytes: u64) -> bool {
        free_bytes - free_bytes / 16 <= self.free_bytes
            && key_bytes >= self.key_bytes - self.key_bytes / 16
    }
}

impl Backfill {
    pub(crate) const FAILED: Self = Self {
        slot: 0,
        keys_left: u32::MAX as usize,
        unfinished: None,
        shortage: None,
        has_failed: true,
    };

    /// Returns a backfill that has indexed only the slots before `slot`, or `None` if it is complete.
    pub(crate) fn at_slot(slot: u16) -> Option<Self> {
        (usize::from(slot) < SLOTS).then(|| Self::at(slot, u32::MAX as usize))
    }

    const fn at(slot: u16, keys_left: usize) -> Self {
        Self { slot, keys_left, unfinished: None, shortage: None, has_failed: false }
    }

    pub(crate) const fn has_passed(&self, Location { slot, position, .. }: Location) -> bool {
        slot < self.slot || slot == self.slot && position >= self.keys_left
    }

    fn next_position(&self, keyspace: &Keyspace) -> Option<usize> {
        self.keys_left.min(keyspace.db(INDEXED_DB).slots().at(self.slot).len()).checked_sub(1)
    }
}

impl Index {
    /// Returns whether the backfill has stopped because of a bug.
    pub(crate) fn has_failed(&self) -> bool {
        self.backfill().is_some_and(|it| it.has_failed)
    }

    /// Returns how many fields, from the start of the schema, are indexed for a covered key.
    pub(crate) fn indexed_fields(&self, key: &[u8]) -> usize {
        match self.backfill().and_then(|it| it.unfinished.as_ref()) {
            Some((name, done)) if **name == *key => *done,
            _ => self.schema().fields.len(),
        }
    }

    /// Returns the backfill's current key, if that key has to be indexed.
    pub(crate) fn backfill_key(&self, keyspace: &Keyspace) -> Option<Location> {
        let progress = self.backfill().filter(|it| !it.has_failed)?;
        let location = if let Some((key, _)) = &progress.unfinished {
            keyspace.find(INDEXED_DB, key).filter(|at| progress.has_passed(*at))?
        } else {
            let position = progress.next_position(keyspace)?;
            Location { db: INDEXED_DB, slot: progress.slot, position }
        };
        self.schema().covers(&keyspace.item(location)).then_some(location)
    }

    /// Advances the backfill to the next key that has to be indexed, and returns whether it has
    /// reached one within `instructions_max`.
    pub(crate) fn seek_backfill(
        &mut self,
        keyspace: &Keyspace,
        work: &Work,
        instructions_max: u64,
    ) -> bool {
        let start = work.mark();
        while let Some(progress @ &Backfill { slot, keys_left, has_failed: false, .. }) =
            self.backfill()
            && work.instructions_since(start) < instructions_max
        {
            let skipped = match progress.next_position(keyspace) {
                _ if progress.unfinished.is_some() => keys_left,
                Some(position) => position,
                None => {
                    let slots = keyspace.db(INDEXED_DB).slots();
                    let empty =
                        (slot + 1..SLOTS as u16).take_while(|it| slots.at(*it).len() == 0).count();
                    work.scan_slots(1 + empty);
                    self.set_backfill(Backfill::at_slot(slot + 1 + empty as u16));
                    continue;
                }
            };
            work.visit(1 + self.schema().prefixes.len());
            if self.backfill_key(keyspace).is_some() {
                return true;
            }
            self.set_backfill(Some(Backfill::at(slot, skipped)));
        }
        false
    }

    /// Indexes at least one more field of [`Self::backfill_key`], if there is such a key. Returns the
    /// inverse of the change, and the progress that the caller must set if it keeps the change.
    ///
    /// # Errors
    /// The memory budget is exceeded, and nothing has changed.
    pub(crate) fn step_backfill(
        &mut self,
        keyspace: &Keyspace,
        limits: &UpdateLimits<'_>,
    ) -> Result<Option<(DocumentUndo, Backfill)>> {
        let Some((location, progress)) = self.backfill_key(keyspace).zip(self.backfill()) else {
            return Ok(None);
        };
        let (keys_left, first) = (progress.unfinished.as_ref())
            .map_or((location.position, 0), |(_, done)| (progress.keys_left, *done));
        let (mut next, item) = (Backfill::at(progress.slot, keys_left), keyspace.item(location));
        let source = Source::of(item.record.value).expect("the index covers the key");
        source.prepare(limits)?;
        // Each step parses a JSON document again, so it does at least as much other work.
        let work_max = BACKFILL_INSTRUCTIONS * BYTES_PER_INSTRUCTION + 2 * limits.spent();
        let mut done = first;
        let undo = self.put(&item, &source, limits, &mut |field, _| {
            let reads = field == first || field == done && limits.spent() < work_max;
            done += usize::from(reads);
            Ok(reads)
        })?;
        if done < self.schema().fields.len() {
            next.unfinished = Some((item.key.into(), done));
        }
        Ok(Some((undo, next)))
    }
}
