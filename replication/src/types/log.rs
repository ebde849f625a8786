//! The contents of the Raft log, in types that do not depend on the `raft` crate.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_core::base::stamp::Stamp;
use steadfast_core::entry;

use crate::membership::Membership;

/// An entry of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// The entry's position. The first is 1.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// Raft's entry type: 0 for the state machine, 1 or 2 for a membership change.
    pub kind: u8,
    /// The payload (`steadfast_core::entry`), which may be empty.
    pub payload: Bytes,
}

/// A committed entry, as the state machine gets it.
#[derive(Debug, Clone)]
pub struct Committed {
    /// The entry's position.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The payload (`steadfast_core::entry`). It is empty if the entry only advances the applied index.
    pub payload: Bytes,
}

/// A range of consecutive entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// For each term in the range: the index of its first entry, and the term.
    pub terms: VecDeque<(u64, u64)>,
}

/// Raft's hard state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The node that got this node's vote in that term; 0 if there is none.
    pub vote: u64,
    /// The commit index. The stored value may lag behind.
    pub commit: u64,
}

/// The description of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SnapshotMeta {
    /// The index of the last entry in the state.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The membership at that index.
    pub membership: Membership,
    /// The size of the encoded state.
    pub bytes: u64,
    /// The CRC-32 of the encoded state.
    pub checksum: u32,
}

/// The stamp in an entry's payload; `None` if the payload is not for the state machine.
pub(crate) fn stamp_of(payload: &[u8]) -> Option<Stamp> {
    entry::decode_entry(payload).ok().map(|(stamp, _)| stamp)
}
