//! The snapshot format, version 12.
//!
//! Keys are written slot by slot in the state's own order. Every section has a checksum, and the
//! state digest comes last. `encode` writes a snapshot in steps while the state keeps changing, and
//! `keyspace/cow.rs` preserves the values that those changes replace. `decode` reads a snapshot.
//!
//! ```text
//! snapshot = magic "SFSTATE" · version u8 · section*
//! section  = length u32 (of kind and body) · checksum u64 (XXH3 of kind and body)
//!            · kind u8 · body                                    (see `sections.rs`)
//! item     = expires at u64 · changed u64 · fencing token u64 · type u8
//!            · [role u8] · key length u32 · length u32
//!            · [first element number, or count of deadlines i64] · key · value
//! ```
//!
//! `type` also specifies the value's encoding and whether the key is lock-like
//! (`types::value::tag`). Only lock-like keys and queues have a role. A tree-encoded value has `length`
//! entries, each prefixed with its length as a varint, and a list value also stores the number of
//! its first element. Any other value has `length` bytes. A value that does not fit in its section
//! may be split at any byte, and continues in the sections that directly follow. A slot may have
//! several sections, in order. All databases and rows precede the first slot.
//!
//! All integers are little-endian. Decoding validates all input, never panics, and allocates memory
//! only in proportion to the input's size.

mod decode;
mod encode;
mod jobs;
mod sections;
mod value;
mod version_0_1;

pub use decode::{DumpedKey, DumpedPart, SnapshotDecoder};
pub(crate) use encode::SnapshotEncoder;
pub use encode::encode;

const MAGIC: &[u8; 7] = b"SFSTATE";
const VERSION: u8 = 12;
/// The target size of an output chunk, and of each part of a split value. A chunk may exceed this
/// size in order to finish a key.
const CHUNK_BYTES: usize = 256 * 1024;

/// The number of bytes at each end of a snapshot that [`recorded_digest`] needs.
pub const END_SECTION_BYTES: usize = 29;

/// Returns the digest of the state in a snapshot, given the snapshot's first and last
/// [`END_SECTION_BYTES`] bytes. Returns `None` if they are damaged or in another format version.
pub fn recorded_digest(start: &[u8], end: &[u8]) -> Option<u128> {
    let (checksum, covered) = end.get(4..)?.split_first_chunk()?;
    let is_valid = start.strip_prefix(MAGIC)?.first() == Some(&VERSION)
        && u64::from_le_bytes(*checksum) == crate::base::xxh3::xxh3_64(covered);
    let digest = covered.strip_prefix(&[sections::Section::End as u8])?.try_into().ok()?;
    is_valid.then(|| u128::from_le_bytes(digest))
}

/// An error from restoring a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The input ends before the end section.
    #[error("the snapshot is truncated")]
    Truncated,
    /// The input does not start with the snapshot magic.
    #[error("the data is not a snapshot")]
    NotASnapshot,
    /// The format version is not supported.
    #[error("the snapshot has unknown format version {0}")]
    UnknownVersion(u8),
    /// A newer release wrote the snapshot, at a semantics level that this release does not support.
    #[error(
        "the snapshot has semantics level {level}, but this release supports only levels up to \
         {known}"
    )]
    UnsupportedLevel {
        /// The snapshot's level.
        level: u32,
        /// The highest level that this release supports.
        known: u32,
    },
    /// A checksum or the digest does not match, or the data is malformed.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
}

impl SnapshotError {
    /// Returns whether a newer release wrote the snapshot.
    pub const fn is_from_newer_release(self) -> bool {
        matches!(self, Self::UnknownVersion(_) | Self::UnsupportedLevel { .. })
    }
}
