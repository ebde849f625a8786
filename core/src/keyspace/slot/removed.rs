//! The keys that the running request has deleted, kept so that the deletions can be undone.
//!
//! A request must be able to delete every key even when the node's memory is full. Deleted keys are
//! therefore stored in the arena's compact encoding, so this list grows by about as much memory as
//! the deletions free. Values that are stored outside the arena are moved here, not copied.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::ExternalValues;
use super::encoding::EncodedItem;
use crate::types::value::Item;
use crate::types::{put_length, split_length};

/// Deletions per packed block.
const BLOCK_KEYS: usize = 64;

/// A deleted key and its former location.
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
    blocks: Vec<RemovalBlock>,
    /// The most recent deletions, which are not packed yet.
    newest: Vec<Removal>,
}

#[derive(Debug)]
struct RemovalBlock {
    bytes: Box<[u8]>,
    external: Option<Box<ExternalValues>>,
    /// Each `deleted_at` is stored XORed with this value, which gives short encodings for nearby
    /// revisions.
    base: u64,
}

impl Removals {
    pub(crate) fn push(&mut self, removal: Removal) {
        self.newest.push(removal);
        if self.newest.len() > BLOCK_KEYS {
            self.blocks.push(RemovalBlock::pack(&mut self.newest));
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

impl RemovalBlock {
    fn pack(removals: &mut Vec<Removal>) -> Self {
        let base = removals.iter().map(|removal| removal.deleted_at).max().unwrap_or(0);
        let (mut bytes, mut external, mut encoded) = (Vec::new(), None, Vec::new());
        for Removal { db, slot, position, deleted_at, mut item } in removals.drain(..) {
            let distance = deleted_at ^ base;
            bytes.extend_from_slice(&slot.to_le_bytes());
            // Split the distance in two, because lengths are decoded as at most 32 bits.
            for number in [db, position, distance as u32 as usize, (distance >> 32) as usize] {
                put_length(&mut bytes, number);
            }
            EncodedItem { key: &item.key, ..EncodedItem::of(&mut item.record, &mut external) }
                .write(&mut encoded);
            bytes.extend_from_slice(&encoded);
        }
        if let Some(external_values) = &mut external {
            external_values.values.shrink_to_fit();
        }
        Self { bytes: bytes.into(), external, base }
    }

    fn unpack(mut self, visit: &mut dyn FnMut(Removal)) {
        let mut rest = &*self.bytes;
        while let [low, high, remaining @ ..] = rest {
            rest = remaining;
            let [db, position, distance_low, distance_high] = [(); 4].map(|()| {
                let (number, remaining) = split_length(rest).expect("`pack` wrote a valid length");
                rest = remaining;
                number
            });
            let encoded = EncodedItem::read(rest).expect("`pack` wrote a valid item");
            rest = &rest[encoded.size..];
            visit(Removal {
                db,
                slot: u16::from_le_bytes([*low, *high]),
                position,
                deleted_at: self.base ^ ((distance_high as u64) << 32 | distance_low as u64),
                item: Item {
                    key: encoded.key.into(),
                    record: encoded.take_record(&mut self.external),
                },
            });
        }
    }
}
