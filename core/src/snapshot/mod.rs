//! The snapshot format, version 11.
//!
//! Keys are written slot by slot in the state's own order. Every section has a checksum, and the
//! state digest comes last. `encode` writes a snapshot in steps while the state keeps changing, and
//! `keyspace/cow.rs` preserves the values that those changes replace. `decode` reads a snapshot.
//!
//! ```text
//! snapshot = magic "SFSTATE" · version u8 · section*    (the last has kind 6)
//! section  = length u32 (of kind and body) · checksum u64 (XXH3 of kind and body)
//!            · kind u8 · body
//!   1 machine       applied u64 · stamp time u64 · stamp seed u64 · wall offset i64
//!                   · cluster id u128 · revision u64 · hash key u64 u64 · level u32
//!                   · exhausted at u64
//!   2 gateway       node u64 · incarnation u64 · applied sequence u64
//!                   · flags u8 (1 dropped, 2 unreachable, 4 too large, 8 node too small,
//!                   16 deleting) · capacity in bytes u64
//!                   · [unreachable since u64] · announced length u32
//!                   · announced address · bytes of a partial batch
//!   3 script        body (added by SCRIPT LOAD)
//!   4 database      db u16 · swapped at u64 · flushed at u64
//!   5 slot          db u16 · slot u16 · deleted at u64 · item*
//!   6 end           digest u128
//!   7 continuation  bytes
//!   8 subscription  kind u8 (0 channel, 1 pattern, 2 shard channel)
//!                   · name length u32 · name · (node u64 · client u64)*
//!   9 waiters       next waiter number u64
//!  10 waiter        number u64 · node u64 · incarnation u64 · sequence u64
//!                   · client u64 · position u32 · deadline u64 · db u16
//!                   · keys list · argv list · ACL user (empty for `default`)
//!  11 settings      (id u8 · value u64)*, with the ids of `settings::TABLE`;
//!                   `evict-protect-keys` has one pair per 8 bytes
//!  12 deletions     known from u64 · (key hash u64 · last change u64)*
//!  13 script        body (added only by EVAL; least recently run first)
//!  14 users         see `acl::Users`; omitted if the users were never changed
//!  15 library       see `script::functions::Library`
//!  16 waiter        retry at u64 · body of kind 10
//!  19 start record  node u64 · bytes (see `start_config`); follows its gateway
//!  20 row           table u8 · deadline u64 · key length u32 · key · value (see `state::tables`)
//! item     = expires at u64 · changed u64 · fencing token u64 · type u8
//!            · [TTL class u8] · key length u32 · length u32
//!            · [first element number, or count of deadlines i64] · key · value
//! list     = count u32 · (length u32 · bytes)*
//! ```
//!
//! `type` also specifies the value's encoding and whether the key is lock-like
//! (`types::value::tag`). Only lock-like keys have a TTL class. A tree-encoded value has `length`
//! entries, each prefixed with its length as a varint, and a list value also stores the number of
//! its first element. Any other value has `length` bytes. A value that does not fit in its section
//! may be split at any byte, and continues in the sections of kind 7 that directly follow. A slot
//! may have several sections, in order. All sections of kinds 4 and 20 precede the first of kind 5.
//! A channel may have several sections of kind 8.
//!
//! All integers are little-endian. Decoding validates all input, never panics, and never allocates
//! more than the input's size.

mod decode;
mod encode;
mod jobs;
mod value;

pub use decode::{DumpedKey, DumpedPart, SnapshotDecoder};
pub(crate) use encode::{SnapshotEncoder, encode};

const MAGIC: &[u8; 7] = b"SFSTATE";
const VERSION: u8 = 11;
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
    let digest = covered.strip_prefix(&[6])?.try_into().ok()?;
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
