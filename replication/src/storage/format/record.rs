//! The byte format of the records in a segment. All integers are little-endian.
//!
//! ```text
//! segment        = envelope(segment header) · mark · (record · optional zeroes up to a sector boundary)* · zeroes
//! mark           = group u64 · crc32 u64 (of the storage id, the segment number and the group)
//! record         = record header · body · zeroes up to a multiple of 8
//! record header  = magic u32 · length u32 (of the body) · segment u64 · group u64 · synced u64 · crc32 u32 (of the body)
//!                  · crc32 u32 (of the storage id and the preceding header bytes)
//! body           = flags u8 · [1: term u64 · vote u64 · commit u64] · [2: index u64 · term u64] · [4: previous index u64]
//!                  · [8: digest] · [16: digest] · [32: skipped index u64 · count u8 · flush*] · entry*
//! digest         = index u64 · digest u128 · digest version u32
//! flush          = index u64 · databases u64 (one bit each) · previous index u64
//! entry          = index u64 · term u64 · kind u8 · length u32 · payload
//! ```
//!
//! A record holds one *group*: up to 1 MiB of entries, or a single larger one. Groups are numbered
//! consecutively across all segments. `synced` is the last group that was durable when the record
//! was written, which lets recovery distinguish a torn tail from damage. The record header has its
//! own checksum, so `synced` is usable even if the body is torn. That checksum covers the storage
//! id, which clients do not know, so a payload that looks like a record is never mistaken for one.
//!
//! A *seal* is an empty record whose only purpose is to prove that the earlier records were
//! durable. It starts a new sector. A disk loses data in whole sectors, so the seal survives even
//! if the preceding record's sector is lost.
//!
//! The *high-water mark* is a group that was durable. It is overwritten as the log grows, and ignored
//! if it is invalid. A program that copies the file reads the mark first, so the copy has that group.
//!
//! Flag 1 is the hard state. Flag 2 is the *base*: an installed snapshot that replaces the entire
//! log before this group. Flag 4 is the last index before this group. The first record of each
//! segment has flags 1 and 4, so that earlier segments can be deleted and a missing snapshot is
//! detected.
//!
//! Flag 8 is a digest of the state, and flag 16 a digest of the keys that the last flush removed
//! (see `history`). Flag 32 is the last flush of each database. The first record of each segment
//! repeats flags 16 and 32. A seal repeats all four, so that the log can be read from there.

use bitflags::bitflags;
use bytes::{Buf as _, Bytes};
use steadfast_base::canary::{Canary, is_injected};

use super::headers::MARK_BYTES;
use crate::types::{
    DatabaseSet, EntryKind, HardState, LastFlush, LastFlushes, LogEntry, RecordedDigest,
    RecordedDigests,
};

pub(crate) const RECORD_HEADER_BYTES: usize = 40;
pub(crate) const ALIGNMENT: usize = 8;
/// The maximum size of a group, unless it consists of a single entry. The writer and each reader
/// hold a whole group in memory.
pub(crate) const GROUP_BYTES_MAX: usize = 1 << 20;
/// The smallest unit that a disk writes or loses.
pub(crate) const SECTOR_BYTES: u64 = 512;
/// The number of record header bytes that the checksum covers, and the maximum size of a prologue
/// including its flags but not its digests.
const HEADER_CHECKSUMMED_BYTES: usize = 36;
const PROLOGUE_BYTES_MAX: usize = 49;
const DIGEST_BYTES: usize = 28;
const FLUSHES_HEADER_BYTES: usize = 9;
const FLUSH_BYTES: usize = 24;
const ENTRY_HEADER_BYTES: usize = 21;
pub(crate) const RECORD_MAGIC: u32 = 0x5245_4346;

bitflags! {
    /// The fields of a `Prologue` that a record holds.
    #[derive(Clone, Copy)]
    struct PrologueFlags: u8 {
        const HARD_STATE = 1;
        const BASE = 2;
        const PREV_INDEX = 4;
        const STATE_DIGEST = 8;
        const FLUSH_DIGEST = 16;
        const LAST_FLUSHES = 32;
    }
}

/// Identifies the log and the segment that a record belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentId {
    pub(crate) storage_id: u128,
    pub(crate) segment: u64,
}

impl SegmentId {
    /// Encodes a high-water mark for this segment.
    pub(crate) fn encode_mark(self, group: u64) -> [u8; MARK_BYTES] {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.storage_id.to_le_bytes());
        hasher.update([self.segment, group].map(u64::to_le_bytes).as_flattened());
        (u128::from(hasher.finalize()) << 64 | u128::from(group)).to_le_bytes()
    }

    /// Returns the group of a high-water mark, or `None` if `bytes` are no mark of this segment.
    pub(crate) fn decode_mark(self, bytes: &[u8]) -> Option<u64> {
        let group = u64::from_le_bytes(*bytes.first_chunk()?);
        (self.encode_mark(group) == bytes).then_some(group)
    }
}

/// A decoded record header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordHeader {
    pub(crate) number: u64,
    /// The last group known to be durable when this one was written.
    pub(crate) synced: u64,
    pub(crate) body_len: usize,
    pub(crate) body_crc: u32,
}

/// The optional fields that precede a record's entries. See the module documentation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Prologue {
    pub(crate) hard_state: Option<HardState>,
    /// The index and term of an installed snapshot.
    pub(crate) base: Option<(u64, u64)>,
    pub(crate) prev_index: Option<u64>,
    pub(crate) digests: RecordedDigests,
}

/// A decoded record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Group {
    pub(crate) number: u64,
    /// The last group known to be durable when this one was written.
    pub(crate) synced: u64,
    pub(crate) prologue: Prologue,
    pub(crate) entries: Vec<LogEntry>,
    /// The size of the record in bytes, including padding.
    pub(crate) bytes: usize,
}

/// Encodes one group as a record and appends it to `out`.
pub(crate) fn encode_group(
    out: &mut Vec<u8>,
    segment_id: SegmentId,
    (group, synced): (u64, u64),
    prologue: &Prologue,
    entries: &[LogEntry],
) {
    assert!(synced < group, "a record cannot prove that it is durable itself");
    let is_next = |pair: &[LogEntry]| pair[1].index == pair[0].index + 1;
    assert!(entries.windows(2).all(is_next), "the entries of a group are consecutive");
    let start = out.len();
    out.resize(start + RECORD_HEADER_BYTES, 0);
    let Prologue { hard_state, base, prev_index, digests } = prologue;
    let mut fields = PrologueFlags::empty();
    fields.set(PrologueFlags::HARD_STATE, hard_state.is_some());
    fields.set(PrologueFlags::BASE, base.is_some());
    fields.set(PrologueFlags::PREV_INDEX, prev_index.is_some());
    fields.set(PrologueFlags::STATE_DIGEST, digests.state.is_some());
    fields.set(PrologueFlags::FLUSH_DIGEST, digests.flush.is_some());
    fields.set(PrologueFlags::LAST_FLUSHES, digests.last_flushes.is_some());
    out.push(fields.bits());
    if let Some(hard_state) = hard_state {
        out.extend(hard_state.term.to_le_bytes());
        out.extend(hard_state.vote.to_le_bytes());
        out.extend(hard_state.commit.to_le_bytes());
    }
    if let Some((index, term)) = base {
        out.extend(index.to_le_bytes());
        out.extend(term.to_le_bytes());
    }
    out.extend(prev_index.map(u64::to_le_bytes).iter().flatten());
    for recorded in digests.state.iter().chain(&digests.flush) {
        out.extend(recorded.index.to_le_bytes());
        out.extend(recorded.digest.to_le_bytes());
        out.extend(recorded.version.to_le_bytes());
    }
    digests.last_flushes.iter().for_each(|flushes| encode_flushes(out, flushes));
    for entry in entries {
        out.extend(entry.index.to_le_bytes());
        out.extend(entry.term.to_le_bytes());
        out.push(entry.kind as u8);
        out.extend((entry.payload.len() as u32).to_le_bytes());
        out.extend_from_slice(&entry.payload);
    }
    let body = &out[start + RECORD_HEADER_BYTES..];
    let mut header = [0; RECORD_HEADER_BYTES];
    let fields: [&[u8]; 6] = [
        &RECORD_MAGIC.to_le_bytes(),
        &(body.len() as u32).to_le_bytes(),
        &segment_id.segment.to_le_bytes(),
        &group.to_le_bytes(),
        &synced.to_le_bytes(),
        &crc32fast::hash(body).to_le_bytes(),
    ];
    let bytes = padded(RECORD_HEADER_BYTES + body.len());
    for (to, from) in header.iter_mut().zip(fields.into_iter().flatten()) {
        *to = *from;
    }
    let crc = header_checksum(&header, segment_id);
    header[HEADER_CHECKSUMMED_BYTES..].copy_from_slice(&crc.to_le_bytes());
    out[start..start + RECORD_HEADER_BYTES].copy_from_slice(&header);
    out.resize(start + bytes, 0);
}

fn encode_flushes(out: &mut Vec<u8>, last: &LastFlushes) {
    out.extend(last.skipped_index.to_le_bytes());
    out.push(last.flushes.len() as u8);
    for flush in &last.flushes {
        let fields = [flush.index, flush.databases.0, flush.previous_index];
        out.extend(fields.map(u64::to_le_bytes).as_flattened());
    }
}

fn decode_flushes(reader: &mut &[u8]) -> Option<LastFlushes> {
    let (skipped_index, count) = (reader.try_get_u64_le().ok()?, reader.try_get_u8().ok()?);
    let mut next = || reader.try_get_u64_le().ok();
    let flushes = (0..count).map(|_| {
        Some(LastFlush { index: next()?, databases: DatabaseSet(next()?), previous_index: next()? })
    });
    Some(LastFlushes { flushes: flushes.collect::<Option<_>>()?, skipped_index })
}

/// Returns an upper bound on the size of a record with these entries and digests.
pub(crate) fn group_bytes(entries: &[LogEntry], digests: &RecordedDigests) -> usize {
    let body: usize = entries.iter().map(|entry| ENTRY_HEADER_BYTES + entry.payload.len()).sum();
    let flushes = digests.last_flushes.as_ref();
    let flushes = flushes.map_or(0, |it| FLUSHES_HEADER_BYTES + it.flushes.len() * FLUSH_BYTES);
    let digests = digests.state.iter().chain(&digests.flush).count() * DIGEST_BYTES;
    padded(RECORD_HEADER_BYTES + PROLOGUE_BYTES_MAX + digests + flushes + body)
}

fn padded(bytes: usize) -> usize {
    bytes.next_multiple_of(ALIGNMENT)
}

fn header_checksum(header: &[u8], segment_id: SegmentId) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&segment_id.storage_id.to_le_bytes());
    hasher.update(&header[..HEADER_CHECKSUMMED_BYTES]);
    hasher.finalize()
}

/// Decodes the record header at the start of `bytes`, if it is valid and belongs to this segment.
pub(crate) fn decode_record_header(bytes: &[u8], segment_id: SegmentId) -> Option<RecordHeader> {
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    let mut reader = header;
    if reader.try_get_u32_le().ok()? != RECORD_MAGIC {
        return None;
    }
    let body_len = reader.try_get_u32_le().ok()? as usize;
    let segment = reader.try_get_u64_le().ok()?;
    let (number, synced, body_crc) = (
        reader.try_get_u64_le().ok()?,
        reader.try_get_u64_le().ok()?,
        reader.try_get_u32_le().ok()?,
    );
    let valid = segment == segment_id.segment
        && reader.try_get_u32_le().ok()? == header_checksum(header, segment_id);
    valid.then_some(RecordHeader { number, synced, body_len, body_crc })
}

/// Decodes the record at the start of `bytes`, if it is complete, valid and belongs to this
/// segment.
pub(crate) fn decode_group(bytes: &Bytes, segment_id: SegmentId) -> Option<Group> {
    let header = decode_record_header(bytes, segment_id)?;
    let body = bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + header.body_len)?;
    if crc32fast::hash(body) != header.body_crc && !is_injected(Canary::TornTailAccepted) {
        return None;
    }
    let mut reader = body;
    let fields = PrologueFlags::from_bits(reader.try_get_u8().ok()?)?;
    let mut prologue = Prologue::default();
    if fields.contains(PrologueFlags::HARD_STATE) {
        let (term, vote, commit) = (
            reader.try_get_u64_le().ok()?,
            reader.try_get_u64_le().ok()?,
            reader.try_get_u64_le().ok()?,
        );
        prologue.hard_state = Some(HardState { term, vote, commit });
    }
    if fields.contains(PrologueFlags::BASE) {
        prologue.base = Some((reader.try_get_u64_le().ok()?, reader.try_get_u64_le().ok()?));
    }
    if fields.contains(PrologueFlags::PREV_INDEX) {
        prologue.prev_index = Some(reader.try_get_u64_le().ok()?);
    }
    for (flag, recorded) in [
        (PrologueFlags::STATE_DIGEST, &mut prologue.digests.state),
        (PrologueFlags::FLUSH_DIGEST, &mut prologue.digests.flush),
    ] {
        if fields.contains(flag) {
            let (index, digest, version) = (
                reader.try_get_u64_le().ok()?,
                reader.try_get_u128_le().ok()?,
                reader.try_get_u32_le().ok()?,
            );
            *recorded = Some(RecordedDigest { index, digest, version });
        }
    }
    if fields.contains(PrologueFlags::LAST_FLUSHES) {
        prologue.digests.last_flushes = Some(decode_flushes(&mut reader)?);
    }
    let mut entries = Vec::new();
    while !reader.is_empty() {
        let (index, term) = (reader.try_get_u64_le().ok()?, reader.try_get_u64_le().ok()?);
        let kind = EntryKind::from_number(reader.try_get_u8().ok()?.into())?;
        let length = reader.try_get_u32_le().ok()? as usize;
        let payload = bytes.slice_ref(reader.split_off(..length)?);
        entries.push(LogEntry { index, term, kind, payload });
    }
    let bytes = padded(RECORD_HEADER_BYTES + header.body_len);
    Some(Group { number: header.number, synced: header.synced, prologue, entries, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, payload: &'static [u8]) -> LogEntry {
        LogEntry { index, term: 3, kind: EntryKind::Normal, payload: Bytes::from_static(payload) }
    }

    const SEGMENT_ID: SegmentId = SegmentId { storage_id: 77, segment: 5 };

    /// Also checks that `group_bytes` is an upper bound.
    #[test]
    fn groups_round_trip() {
        let entries = [entry(7, b"seven"), entry(8, b"")];
        let hard_state = Some(HardState { term: 3, vote: 2, commit: 6 });
        let digest = |index| Some(RecordedDigest { index, digest: 1 << 100, version: 6 });
        let mut flushes = LastFlushes { skipped_index: 2, ..LastFlushes::default() };
        flushes.add(3, DatabaseSet::ALL);
        flushes.add(4, DatabaseSet::from_iter([1]));
        let digests =
            RecordedDigests { state: digest(5), flush: digest(4), last_flushes: Some(flushes) };
        for prologue in [
            Prologue::default(),
            Prologue { hard_state, base: Some((6, 2)), prev_index: Some(9), digests },
            Prologue { prev_index: Some(6), ..Prologue::default() },
        ] {
            let mut bytes = Vec::new();
            encode_group(&mut bytes, SEGMENT_ID, (9, 8), &prologue, &entries);
            assert!(
                bytes.len() <= group_bytes(&entries, &prologue.digests)
                    && bytes.len() % ALIGNMENT == 0
            );
            let bytes = Bytes::from(bytes);
            let group = decode_group(&bytes, SEGMENT_ID).expect("decode record");
            assert_eq!((group.number, group.bytes), (9, bytes.len()));
            assert_eq!((group.prologue, &group.entries[..]), (prologue, &entries[..]));
            let other_segments = [
                SegmentId { segment: 6, ..SEGMENT_ID },
                SegmentId { storage_id: 78, ..SEGMENT_ID },
            ];
            assert!(
                other_segments.iter().all(|segment_id| decode_group(&bytes, *segment_id).is_none())
            );
        }
    }

    /// Any flipped bit or truncation invalidates a record, except in the trailing padding.
    #[test]
    fn corrupted_or_truncated_record_is_rejected() {
        let mut bytes = Vec::new();
        encode_group(&mut bytes, SEGMENT_ID, (9, 8), &Prologue::default(), &[entry(7, b"seven")]);
        let covered = RECORD_HEADER_BYTES + 1 + 21 + 5;
        for bit in 0..covered * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_group(&Bytes::from(changed), SEGMENT_ID), None, "bit {bit}");
        }
        for cut in 0..covered {
            assert_eq!(
                decode_group(&Bytes::from(bytes[..cut].to_vec()), SEGMENT_ID),
                None,
                "cut {cut}"
            );
        }
    }
}
