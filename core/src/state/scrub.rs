//! Scrub: what memory holds is compared, piece by piece, with what was written to it.
//!
//! Every change keeps the digest of its slot up to date, so a digest tells what a slot has to hold. A bit that flips in a value, a key that
//! its table does not find any more, or a change that went past the digest, shows when the slot is read again. Replicas compare digests
//! alone, which cost nothing; this makes sure that each digest stands for what clients would read.

use alloc::vec::Vec;
use core::fmt;

use crate::base::key_hash::SLOTS;
use crate::keyspace::Keyspace;
use crate::types::digest::deletion_term;
use crate::types::value_reader::{Reached, read_piece};

/// Bytes that the facts of an item count for.
const ITEM_BYTES: usize = 64;
/// Bytes that a slot without items counts for.
const SLOT_BYTES: usize = 4;
/// Times that a slot is begun again because it has changed meanwhile, before it is left to the next round.
const RESTARTS_MAX: u32 = 8;
/// Bytes that are read of it at once then, however short steps are: it may change between any two.
const RESTART_BYTES: usize = 64 << 10;

/// Memory does not hold what was written to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decay {
    /// The database.
    pub db: usize,
    /// The slot; none if it was not looked at slot by slot.
    pub slot: Option<usize>,
}

impl fmt::Display for Decay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "memory does not hold what was written to database {}", self.db)?;
        self.slot.map_or(Ok(()), |slot| write!(f, ", slot {slot}"))
    }
}

impl core::error::Error for Decay {}

/// How far a round has come.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    db: usize,
    slot: usize,
    /// The slot under way.
    begun: Option<Begun>,
    restarts: u32,
    scratch: Vec<u8>,
}

/// A slot that has been read in part.
#[derive(Debug)]
struct Begun {
    /// Its digest when it was begun: with another one it has changed.
    digest: u128,
    sum: u128,
    item: usize,
    /// How much of the item's value was read; nothing of the item was if that is nothing.
    reached: Reached,
}

impl Scrub {
    /// Reads some `budget` bytes; true at the end of a round.
    pub(crate) fn step(&mut self, keyspace: &Keyspace, budget: usize) -> Result<bool, Decay> {
        if let Some(place) = keyspace.unreadable() {
            return Err(Decay { db: place.db, slot: Some(usize::from(place.slot)) });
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
            let begins = self.slot == 0 && self.begun.is_none();
            if begins && database.slots().digest() != database.digest() {
                return Err(Decay { db: self.db, slot: None });
            }
            if self.slot == SLOTS || database.slots().is_empty() {
                (self.db, self.slot) = (self.db + 1, 0);
                spent += SLOT_BYTES;
                continue;
            }
            // What nobody has asked for lately stands in no cache.
            database.slots().at(self.slot as u16 + 2).prefetch_places();
            database.slots().at(self.slot as u16 + 1).prefetch_first_items();
            spent += SLOT_BYTES + self.read_slot(keyspace, budget)?;
        }
        Ok(false)
    }

    /// Reads on in the slot; answers how many bytes.
    fn read_slot(&mut self, keyspace: &Keyspace, budget: usize) -> Result<usize, Decay> {
        let slot = keyspace.db(self.db).slots().at(self.slot as u16);
        let changed = self.begun.take_if(|begun| begun.digest != slot.digest).is_some();
        self.restarts += u32::from(changed);
        if self.restarts > RESTARTS_MAX {
            (self.slot, self.restarts) = (self.slot + 1, 0);
            return Ok(0);
        }
        let budget = if changed { budget.max(RESTART_BYTES) } else { budget };
        let mut begun = self.begun.take().unwrap_or_else(|| Begun {
            digest: slot.digest,
            sum: deletion_term(self.slot as u16, slot.deleted_at),
            item: 0,
            reached: Reached::default(),
        });
        let decay = Decay { db: self.db, slot: Some(self.slot) };
        let mut spent = 0;
        while begun.item < slot.len() {
            let item = slot.try_item(begun.item).ok_or(decay)?;
            if spent >= budget {
                self.begun = Some(begun);
                return Ok(spent);
            }
            if begun.reached.is_start() {
                let hash = keyspace.hash(item.key);
                let is_found = slot.find(hash, item.key) == Some(begun.item);
                if !is_found {
                    return Err(decay);
                }
                spent += ITEM_BYTES + item.key.len();
            }
            let piece = read_piece(item, begun.reached, budget, &mut self.scratch, None);
            begun.sum = begun.sum.wrapping_add(piece.terms);
            spent += piece.bytes;
            begun.item += usize::from(piece.next.is_none());
            begun.reached = piece.next.unwrap_or_default();
        }
        if begun.sum != slot.digest {
            return Err(decay);
        }
        (self.slot, self.restarts) = (self.slot + 1, 0);
        Ok(spent)
    }
}
