//! The scrub, which incrementally verifies the keyspace against its digests to detect memory
//! corruption.
//!
//! Every change updates the digest of its slot, so the digest describes what the slot should
//! contain. Re-reading the slot detects a flipped bit in a value, a key that its index no longer
//! finds, and a change that bypassed the digest. Replicas compare only digests, which is cheap. The
//! scrub ensures that each digest matches the data that clients would read.

use alloc::vec::Vec;
use core::fmt;

use crate::base::key_hash::SLOTS;
use crate::keyspace::Keyspace;
use crate::types::digest::deletion_term;
use crate::types::value_reader::{ReadPosition, read_chunk};

/// The bytes charged to the budget for an item's metadata.
const ITEM_BYTES: usize = 64;
/// The bytes charged to the budget for an empty slot.
const SLOT_BYTES: usize = 4;
/// The maximum number of times the scrub restarts a slot that keeps changing. After that, the slot
/// is skipped until the next round.
const RESTARTS_MAX: u32 = 8;
/// The minimum budget after a restart, because a busy slot may change between any two steps.
const RESTART_BYTES: usize = 64 << 10;

/// The data in memory does not match its digest, or cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Corruption {
    /// The number of the affected database.
    pub db: usize,
    /// The affected slot, if it is known.
    pub slot: Option<usize>,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "memory corruption detected in database {}", self.db)?;
        self.slot.map_or(Ok(()), |slot| write!(f, ", slot {slot}"))
    }
}

impl core::error::Error for Corruption {}

/// The position of the scrub in its current round.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    db: usize,
    slot: usize,
    /// The progress within the current slot.
    progress: Option<SlotProgress>,
    restarts: u32,
    scratch: Vec<u8>,
}

/// A partially verified slot.
#[derive(Debug)]
struct SlotProgress {
    /// The slot's digest when its verification began, used to detect changes.
    digest: u128,
    sum: u128,
    item: usize,
    /// How much of the current item's value has been verified. While this is at the start position,
    /// the item's key has not been verified either.
    value_offset: ReadPosition,
}

impl Scrub {
    /// Verifies about `budget` bytes. Returns true at the end of a round.
    pub(crate) fn step(&mut self, keyspace: &Keyspace, budget: usize) -> Result<bool, Corruption> {
        if let Some(location) = keyspace.unreadable() {
            return Err(Corruption { db: location.db, slot: Some(usize::from(location.slot)) });
        }
        let mut spent = 0;
        while spent < budget.max(1) {
            let Some(db) = keyspace.databases().find_from(self.db, |_| true) else {
                keyspace.assert_totals();
                (self.db, self.slot) = (0, 0);
                return Ok(true);
            };
            self.db = db;
            let database = keyspace.db(self.db);
            let is_start = self.slot == 0 && self.progress.is_none();
            if is_start && database.slots().digest() != database.digest() {
                return Err(Corruption { db: self.db, slot: None });
            }
            if self.slot == SLOTS || database.slots().is_empty() {
                (self.db, self.slot) = (self.db + 1, 0);
                spent += SLOT_BYTES;
                continue;
            }
            spent += SLOT_BYTES + self.read_slot(keyspace, budget)?;
        }
        Ok(false)
    }

    /// Continues verifying the current slot. Returns the number of bytes read.
    fn read_slot(&mut self, keyspace: &Keyspace, budget: usize) -> Result<usize, Corruption> {
        let slot = keyspace.db(self.db).slots().at(self.slot as u16);
        let changed = self.progress.take_if(|progress| progress.digest != slot.digest).is_some();
        self.restarts += u32::from(changed);
        if self.restarts > RESTARTS_MAX {
            (self.slot, self.restarts) = (self.slot + 1, 0);
            return Ok(0);
        }
        let budget = if changed { budget.max(RESTART_BYTES) } else { budget };
        let mut progress = self.progress.take().unwrap_or_else(|| SlotProgress {
            digest: slot.digest,
            sum: deletion_term(self.slot as u16, slot.deleted_at),
            item: 0,
            value_offset: ReadPosition::default(),
        });
        let corruption = Corruption { db: self.db, slot: Some(self.slot) };
        let mut spent = 0;
        while progress.item < slot.len() {
            let item = slot.try_item(progress.item).ok_or(corruption)?;
            if spent >= budget {
                self.progress = Some(progress);
                return Ok(spent);
            }
            if progress.value_offset.is_start() {
                let hash = keyspace.hash(item.key);
                let is_found = slot.find(hash, item.key) == Some(progress.item);
                if !is_found {
                    return Err(corruption);
                }
                spent += ITEM_BYTES + item.key.len();
            }
            let chunk = read_chunk(item, progress.value_offset, budget, &mut self.scratch, None);
            progress.sum = progress.sum.wrapping_add(chunk.terms);
            spent += chunk.bytes;
            progress.item += usize::from(chunk.next.is_none());
            progress.value_offset = chunk.next.unwrap_or_default();
        }
        if progress.sum != slot.digest {
            return Err(corruption);
        }
        (self.slot, self.restarts) = (self.slot + 1, 0);
        Ok(spent)
    }
}
