//! The arguments and the replies of `LOAD KEYS` and `LOAD PART`.
//!
//! A record is a [`KeyHeader`] and a value, in the field format of rows. The value is an RDB type
//! and the bytes that follow a key's name in an RDB file.

use alloc::vec::Vec;
use core::fmt;

use super::{KeyUsage, KeyUses};
use crate::base::budget::Budget;
use crate::base::number::parse_int;
use crate::entry::SEMANTICS_LEVEL;
use crate::level_1;
use crate::state::tables::codec::{FieldReader, FieldWriter};
use crate::types::value::KeyRole;

/// What a load does if the target has another value for a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LoadMode {
    /// The loaded value replaces it.
    #[default]
    Replace,
    /// It is left unchanged, unless it is a counter without a TTL that has started again during an undo.
    Keep,
    /// It gets the loaded elements, if both are collections of the same type. Counters are added (see
    /// [`KeyUses::only_counts`]).
    Merge,
    /// Like `Merge`, but the key is left unchanged if the loaded one has a deadline, or a field with another
    /// value. At level 1, every existing key is.
    MergeUnlessChanged,
    /// It is left unchanged, and a missing key stays missing. The outcome tells whether it contains the
    /// whole loaded value.
    CompareOnly,
    /// Like `Replace`, but a key that was created with `NX` is left unchanged.
    ReplaceUnlessLock,
}

impl LoadMode {
    const ALL: [Self; 6] = [
        Self::Replace,
        Self::Keep,
        Self::Merge,
        Self::MergeUnlessChanged,
        Self::CompareOnly,
        Self::ReplaceUnlessLock,
    ];
}

/// The memory that the keys of a command may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LoadRoom {
    /// The free memory, and as much as eviction can free.
    #[default]
    Evict,
    /// The memory up to the limit plus this many bytes. If negative, that much stays free.
    UpTo(i64),
    /// Like [`Self::UNLIMITED`], but a small excess is evicted only when the data grows. This is
    /// for the backup of a full node, which is above its limit while eviction catches up.
    Retain,
}

impl LoadRoom {
    /// All memory of the node. The leader evicts the excess if the policy allows it.
    pub const UNLIMITED: Self = Self::UpTo(i64::MAX);

    /// The inverse of `to_string`.
    pub(crate) fn parse(argument: &[u8]) -> Option<Self> {
        let is = |name: &[u8]| argument.eq_ignore_ascii_case(name);
        match parse_int(argument) {
            None if is(b"EVICT") => Some(Self::Evict),
            None if is(b"RETAIN") => Some(Self::Retain),
            excess => excess.map(Self::UpTo),
        }
    }
}

impl fmt::Display for LoadRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Evict => f.write_str("EVICT"),
            Self::UpTo(excess) => write!(f, "{excess}"),
            Self::Retain => f.write_str("RETAIN"),
        }
    }
}

/// What follows the bytes of one `LOAD PART` command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartKind {
    /// More bytes of the same part, which is too large for one command.
    Chunk,
    /// Another part of the same value.
    More,
    /// Nothing. The value is whole.
    Last,
}

impl PartKind {
    /// Returns the keyword in the command.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Chunk => "CHUNK",
            Self::More => "MORE",
            Self::Last => "LAST",
        }
    }
}

/// The result of loading a key or a part of its value. A reply has one byte for each record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum LoadOutcome {
    /// It was stored.
    Stored = b's',
    /// Its elements were added to an existing collection.
    Merged = b'm',
    /// The target keeps its own value.
    Kept = b'k',
    /// The target already has this value and expiry time.
    Equal = b'e',
    /// It is a collection with elements that the target lacks, and was not merged.
    Unmerged = b'u',
    /// Its expiry time has passed.
    Expired = b'x',
    /// It does not fit into memory.
    NoRoom = b'f',
    /// The value is malformed, or an earlier part of it was not stored.
    Invalid = b'i',
}

impl LoadOutcome {
    /// Decodes one byte of a reply.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::Stored,
            Self::Merged,
            Self::Kept,
            Self::Equal,
            Self::Unmerged,
            Self::Expired,
            Self::NoRoom,
            Self::Invalid,
        ]
        .into_iter()
        .find(|outcome| *outcome as u8 == byte)
    }
}

/// Everything about a loaded key except its database and its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyHeader<'a> {
    /// The name.
    pub key: &'a [u8],
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// When or how often the key was used. Without this, it counts as just written.
    pub usage: Option<KeyUsage>,
    /// The byte that marks a lock-like key or a queue, or 0 for any other key.
    pub role: u8,
    /// What happens if the key exists.
    pub mode: LoadMode,
    /// The value's digest from [`super::large_value_digests`], or 0. It shows that a value is equal
    /// before its parts take any memory.
    pub digest: u64,
    /// How clients have used the key since a flush. Level 1 knows only [`KeyUses::GROWS_RIGHT`] and
    /// [`KeyUses::HAS_CONSUMERS`].
    pub uses: KeyUses,
    /// Whether the operator wants the key even if clients may have released or deleted it, from level 2 on.
    pub is_forced: bool,
    /// The elements that clients have removed since a flush, from level 2 on. Each has the 8 bytes of its
    /// [`super::ElementId`], and one for the number of copies.
    pub removed: &'a [u8],
}

impl KeyHeader<'_> {
    /// Returns whether the key was created with `NX` or by `BSETNX`.
    pub fn is_lock(&self) -> bool {
        KeyRole::from_byte(self.role).is_some_and(KeyRole::may_be_lock)
    }
}

/// Encodes records.
#[derive(Debug, Default)]
pub struct RecordBatch(FieldWriter);

impl RecordBatch {
    /// Appends a record.
    pub fn push(&mut self, header: &KeyHeader<'_>, value: &[u8]) {
        let (usage_kind, usage) = match header.usage {
            None => (0, 0),
            Some(KeyUsage::Idle(seconds)) => (1, seconds),
            Some(KeyUsage::Frequency(counter)) => (2, counter.into()),
            Some(KeyUsage::Unused(seconds)) => (3, seconds),
        };
        let [grows_right, has_consumers] = [KeyUses::GROWS_RIGHT, KeyUses::HAS_CONSUMERS]
            .map(|it| header.uses.contains(it).into());
        let has_removed = !header.removed.is_empty();
        let flags = [
            usage_kind,
            header.role,
            grows_right,
            has_consumers,
            header.mode as u8,
            has_removed.into(),
            header.is_forced.into(),
            header.uses.bits(),
        ];
        self.0.bytes(header.key).number(header.expires_at.map_or(0, |at| at.max(1)));
        self.0.number(u64::from_le_bytes(flags)).number(usage).number(header.digest);
        if has_removed {
            self.0.bytes(header.removed);
        }
        self.0.bytes(value);
    }

    /// Takes the encoded records.
    pub fn take(&mut self) -> Vec<u8> {
        self.0.finish()
    }

    /// Returns the headers of encoded records.
    pub fn headers(records: &[u8]) -> impl Iterator<Item = KeyHeader<'_>> {
        let mut fields = FieldReader::new(records);
        core::iter::from_fn(move || decode_record(&mut fields, SEMANTICS_LEVEL))
            .map(|(header, _)| header)
    }
}

fn decode_record<'a>(
    fields: &mut FieldReader<'a>,
    level: u32,
) -> Option<(KeyHeader<'a>, &'a [u8])> {
    let (key, expires_at) = (fields.bytes()?, Some(fields.number()?).filter(|at| *at > 0));
    let [usage_kind, role, grows_right, has_consumers, mode, has_removed, is_forced, uses] =
        fields.number()?.to_le_bytes();
    let usage = match (usage_kind, fields.number()?) {
        (0, _) => None,
        (1, seconds) => Some(KeyUsage::Idle(seconds)),
        (2, counter) => Some(KeyUsage::Frequency(counter.try_into().ok()?)),
        (3, seconds) => Some(KeyUsage::Unused(seconds)),
        _ => return None,
    };
    let uses = if level_1::records_declared_keys(level) { 0 } else { uses };
    let mut uses = KeyUses::from_bits_truncate(uses);
    uses.set(KeyUses::GROWS_RIGHT, grows_right > 0);
    uses.set(KeyUses::HAS_CONSUMERS, has_consumers > 0);
    let (mode, digest) = (*LoadMode::ALL.get(usize::from(mode))?, fields.number()?);
    let [has_removed, is_forced] =
        [has_removed, is_forced].map(|flag| flag > 0 && !level_1::records_declared_keys(level));
    let removed = if has_removed { fields.bytes()? } else { &[] };
    let header = KeyHeader { key, expires_at, usage, role, mode, digest, uses, is_forced, removed };
    Some((header, fields.bytes()?))
}

/// Decodes the output of [`RecordBatch`]. Returns `None` if it is malformed or exceeds `budget`.
pub(crate) fn decode_records<'a>(
    bytes: &'a [u8],
    budget: &Budget,
    level: u32,
) -> Option<Vec<(KeyHeader<'a>, &'a [u8])>> {
    /// The decoded record, and the slot entry and the undo record of its key.
    const RECORD_BYTES: usize = 368;
    let (mut fields, mut records) = (FieldReader::new(bytes), Vec::new());
    while !fields.is_empty() {
        let record = decode_record(&mut fields, level)?;
        budget.try_reserve(RECORD_BYTES + record.0.key.len()).then(|| records.push(record))?;
    }
    Some(records)
}
