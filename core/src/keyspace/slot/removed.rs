//! The keys that the running request has deleted, kept so that the deletions can be undone.
//!
//! A request must be able to delete every key of a full node. Deleted keys are therefore packed in the format of the heap, which releases
//! the same amount of memory. Values that are stored outside the heap are moved here, not copied.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Held;
use super::parts::Parts;
use crate::types::value::Item;
use crate::types::{length_and_rest, put_length};

/// Deletions per packed block.
const BLOCK_KEYS: usize = 64;

/// A deleted key and the place that it had.
#[derive(Debug)]
pub(crate) struct Removal {
    pub(crate) db: usize,
    pub(crate) slot: u16,
    pub(crate) position: usize,
    /// The revision of the slot's previous deletion.
    pub(crate) deleted_at: u64,
    pub(crate) item: Item,
}

/// A stack of deletions.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    blocks: Vec<Block>,
    /// The newest deletions, fewer than a block.
    newest: Vec<Removal>,
}

#[derive(Debug)]
struct Block {
    bytes: Box<[u8]>,
    held: Option<Box<Held>>,
    /// Values of `deleted_at` are stored as their XOR with this one, which is short for nearby revisions.
    base: u64,
}

impl Removals {
    pub(crate) fn push(&mut self, removal: Removal) {
        self.newest.push(removal);
        if self.newest.len() > BLOCK_KEYS {
            self.blocks.push(Block::pack(&mut self.newest));
        }
    }

    /// Takes the newest deletion.
    pub(crate) fn pop(&mut self) -> Option<Removal> {
        if self.newest.is_empty() {
            self.blocks.pop()?.unpack(&mut |removal| self.newest.push(removal));
        }
        self.newest.pop()
    }

    /// Takes all deletions, oldest first.
    pub(crate) fn drain(&mut self, visit: &mut dyn FnMut(Removal)) {
        core::mem::take(&mut self.blocks).into_iter().for_each(|block| block.unpack(visit));
        self.newest.drain(..).for_each(visit);
    }
}

impl Block {
    fn pack(removals: &mut Vec<Removal>) -> Self {
        let base = removals.iter().map(|removal| removal.deleted_at).max().unwrap_or(0);
        let (mut bytes, mut held, mut encoded) = (Vec::new(), None, Vec::new());
        for Removal { db, slot, position, deleted_at, mut item } in removals.drain(..) {
            let distance = deleted_at ^ base;
            bytes.extend_from_slice(&slot.to_le_bytes());
            // Lengths are read back with at most 32 bits.
            for number in [db, position, distance as u32 as usize, (distance >> 32) as usize] {
                put_length(&mut bytes, number);
            }
            Parts { key: &item.key, ..Parts::of(&mut item.record, &mut held) }.write(&mut encoded);
            bytes.extend_from_slice(&encoded);
        }
        if let Some(held) = &mut held {
            held.values.shrink_to_fit();
        }
        Self { bytes: bytes.into(), held, base }
    }

    fn unpack(mut self, visit: &mut dyn FnMut(Removal)) {
        let mut rest = &*self.bytes;
        while let [low, high, behind @ ..] = rest {
            rest = behind;
            let [db, position, distance_low, distance_high] = [(); 4].map(|()| {
                let (number, behind) = length_and_rest(rest).expect("`pack` wrote it");
                rest = behind;
                number
            });
            let parts = Parts::read(rest).expect("`pack` wrote it");
            rest = &rest[parts.size..];
            visit(Removal {
                db,
                slot: u16::from_le_bytes([*low, *high]),
                position,
                deleted_at: self.base ^ ((distance_high as u64) << 32 | distance_low as u64),
                item: Item { key: parts.key.into(), record: parts.take(&mut self.held) },
            });
        }
    }
}
