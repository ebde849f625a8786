//! A short name for a key, for sets that can have millions of them.

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::xxh3::xxh3_64;

/// The database, the slot and a hash of the name. The keys of an exported state arrive in about
/// this order, which matters when most of the tool's memory is in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId(pub(super) [u8; Self::BYTES]);

impl KeyId {
    pub(super) const BYTES: usize = 12;

    pub(super) fn new(db: u64, key: &[u8]) -> Self {
        let mut bytes = [0; Self::BYTES];
        bytes[..2].copy_from_slice(&(db as u16).to_be_bytes());
        bytes[2..4].copy_from_slice(&slot_of(key).to_be_bytes());
        bytes[4..].copy_from_slice(&xxh3_64(key).to_be_bytes());
        Self(bytes)
    }

    pub(super) fn db(self) -> usize {
        u16::from_be_bytes([self.0[0], self.0[1]]).into()
    }
}
