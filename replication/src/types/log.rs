//! The contents of the Raft log, in types that do not depend on the `raft` crate.

use std::collections::VecDeque;

use bytes::Bytes;
use steadfast_base::entry;
use steadfast_base::stamp::Stamp;

use crate::membership::Membership;

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// The entry's index, starting at 1.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// Whom the payload is for.
    pub kind: EntryKind,
    /// The payload (`steadfast_base::entry`), which may be empty.
    pub payload: Bytes,
}

/// Raft's entry type. The numbers are stored and sent, and are those of `eraftpb::EntryType`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryKind {
    /// An entry for the state machine.
    Normal = 0,
    /// A membership change (`ConfChangeV2`).
    ConfChange = 2,
}

impl EntryKind {
    /// Returns the kind with this number, or `None` if there is none.
    pub(crate) fn from_number(number: i32) -> Option<Self> {
        [Self::Normal, Self::ConfChange].into_iter().find(|kind| *kind as i32 == number)
    }
}

impl LogEntry {
    /// Returns the payload for the state machine. It is empty for a membership change, whose payload
    /// is for Raft.
    pub fn state_machine_payload(&self) -> &[u8] {
        match self.kind {
            EntryKind::Normal => &self.payload,
            EntryKind::ConfChange => &[],
        }
    }

    /// Returns the entry's Unix time in milliseconds. Raft's own entries have none.
    pub fn wall_ms(&self) -> Option<u64> {
        stamp_of(self.state_machine_payload()).map(Stamp::wall_ms)
    }
}

/// A committed entry, as delivered to the state machine.
#[derive(Debug, Clone)]
pub struct CommittedEntry {
    /// The entry's index.
    pub index: u64,
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The payload (`steadfast_base::entry`). It is empty if the entry only advances the applied
    /// index.
    pub payload: Bytes,
}

/// A range of consecutive entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// `(first index, term)` for each term in the range.
    pub terms: VecDeque<(u64, u64)>,
}

/// Raft's hard state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The node that this node voted for in the current term, or 0 if it has not voted.
    pub vote: u64,
    /// The commit index. The stored value may lag behind.
    pub commit: u64,
}

/// A snapshot's metadata.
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

/// Returns the stamp in an entry's payload, or `None` if the payload is not for the state machine.
pub(crate) fn stamp_of(payload: &[u8]) -> Option<Stamp> {
    entry::decode_entry(payload).ok().map(|(stamp, _)| stamp)
}
