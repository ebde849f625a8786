//! Short names for keys and elements, for sets that can have millions of them.

use crate::base::key_hash::slot_of;
use crate::base::xxh3::xxh3_128_with_seed;
use crate::types::StreamId;

/// The database, the slot and a hash of the name. The keys of an exported state arrive in about
/// this order, which matters when most of a tool's memory is in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    db: u16,
    slot: u16,
    pub(super) hash: [u8; 8],
}

/// A hash of a key and of one of its fields, members or elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ElementId(pub [u8; 8]);

fn hash_of(name: &[u8], seed: u64) -> [u8; 8] {
    (xxh3_128_with_seed(name, seed) as u64).to_be_bytes()
}

impl KeyId {
    /// Returns the ID of a key.
    pub fn new(db: u64, key: &[u8]) -> Self {
        Self { db: db as u16, slot: slot_of(key), hash: hash_of(key, db) }
    }

    /// Returns the database of the key.
    pub fn db(self) -> usize {
        self.db.into()
    }

    pub(crate) fn element(self, name: &[u8]) -> ElementId {
        ElementId(hash_of(name, u64::from_be_bytes(self.hash)))
    }

    pub(crate) fn entry(self, id: StreamId) -> ElementId {
        self.element([id.ms.to_be_bytes(), id.seq.to_be_bytes()].as_flattened())
    }
}

impl ElementId {
    /// Returns the ID under which the removals of this element from the right end of a list are counted.
    pub(crate) fn at_right_end(self) -> Self {
        Self(hash_of(b"right", u64::from_be_bytes(self.0)))
    }

    /// Returns the ID that is recorded if this counter was missing, and one command has added `amount`. If
    /// that is its old value, the application has probably refilled it from a database.
    pub(crate) fn refilled_with(self, amount: f64) -> Self {
        Self(hash_of(&amount.to_be_bytes(), u64::from_be_bytes(self.0)))
    }

    /// Returns the ID of this stream entry as a pending entry of a consumer group.
    pub(crate) fn pending_in(self, group: &[u8]) -> Self {
        Self(hash_of(group, u64::from_be_bytes(self.0)))
    }
}
