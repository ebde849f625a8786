//! The error from decoding or applying a log entry.

use super::ENTRY_VERSION;

/// An error from decoding an entry. Disk corruption is caught earlier by the log's checksums, so
/// this error means either that newer software wrote the entry or that there is a bug. The node
/// must stop, because other nodes may be able to apply the entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The input ends in the middle of a field, or a length exceeds its container.
    #[error("the entry is truncated")]
    Truncated,
    /// The entry has an unsupported format version.
    #[error("the entry has format version {0}; this software reads {ENTRY_VERSION}")]
    UnknownVersion(u8),
    /// The entry contains an operation of an unknown kind.
    #[error("the entry contains an operation of unknown kind {0}")]
    UnknownOp(u8),
    /// The entry contains a request of an unknown kind.
    #[error("the entry contains a request of unknown kind {0}")]
    UnknownRequest(u8),
    /// The entry activates a semantics level that requires a later release.
    #[error(
        "the entry starts semantics level {level}, but this release supports only levels up to \
         {known}"
    )]
    UnsupportedLevel {
        /// The level that the entry activates.
        level: u32,
        /// The highest level that this release supports.
        known: u32,
    },
    /// The entry contains an invalid value.
    #[error("the entry is malformed: {0}")]
    Malformed(&'static str),
    /// The entry does not directly follow the last applied entry.
    #[error("cannot apply entry {found}: expected entry {expected}")]
    OutOfOrder {
        /// The expected index.
        expected: u64,
        /// The entry's index.
        found: u64,
    },
}
