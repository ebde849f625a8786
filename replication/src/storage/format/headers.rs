//! The bodies of the envelopes, apart from that of `meta`. All but the segment header, which has a
//! fixed size, are protobuf messages.
//!
//! ```text
//! segment header = storage id u128 · segment u64 · first group u64 · file bytes u64
//!                  · file creation time u64
//! snapshot file  = envelope(SnapshotMessage) · state
//! ```

use bytes::Buf as _;
use prost::Message as _;

use super::envelope::{Format, envelope_len};
use crate::codec::Uint128;
use crate::membership::MemberList;
use crate::types::SnapshotMeta;
use crate::wire::SnapshotMetadata;

/// The size of a segment's envelope, which is the offset of its high-water mark.
pub(crate) const MARK_OFFSET: u64 = 64;
pub(crate) const MARK_BYTES: usize = 16;
/// The offset of a segment's first record.
pub(crate) const HEADER_BYTES: u64 = MARK_OFFSET + MARK_BYTES as u64;
const STATE_BYTES_MAX: u64 = 1 << 48;

/// A segment's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) storage_id: u128,
    pub(crate) segment: u64,
    pub(crate) first_group: u64,
    /// The length of the file. A segment is preallocated and synced before use, so a shorter file
    /// has been truncated.
    pub(crate) bytes: u64,
    /// The file's creation time, or 0 if the file system reports none.
    pub(crate) created_at: u64,
}

impl SegmentHeader {
    /// Returns the header in its envelope.
    pub(crate) fn encode(self) -> Vec<u8> {
        assert!(self.first_group > 0 && self.bytes >= HEADER_BYTES, "invalid header: {self:?}");
        let numbers = [self.segment, self.first_group, self.bytes, self.created_at];
        let mut body = self.storage_id.to_le_bytes().to_vec();
        body.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        let bytes = Format::SEGMENT.wrap(&body);
        assert_eq!(bytes.len() as u64, MARK_OFFSET);
        bytes
    }

    /// Decodes the body of an envelope.
    pub(crate) fn decode(mut body: &[u8]) -> Option<Self> {
        let storage_id = body.try_get_u128_le().ok()?;
        let mut number = || body.try_get_u64_le().ok();
        let (segment, first_group, bytes, created_at) =
            (number()?, number()?, number()?, number()?);
        (first_group > 0).then_some(Self { storage_id, segment, first_group, bytes, created_at })
    }
}

/// The header of a snapshot file.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotHeader {
    pub(crate) meta: SnapshotMeta,
    pub(crate) storage_id: u128,
    /// The last group of the log that was durable when the file was written. A log that ends
    /// earlier has lost data.
    pub(crate) group: u64,
    /// The file's creation time, or 0 if the file system reports none. Filled in when the header is
    /// written.
    pub(crate) created_at: u64,
    /// The Unix time in milliseconds at which the node saved or received the snapshot.
    pub(crate) saved_ms: u64,
    /// Whether the snapshot came from another node, so that the log may have a gap before it.
    pub(crate) is_received: bool,
    /// The length of the envelope, which is the offset of the state in the file.
    pub(crate) state_offset: u64,
}

/// The state is written first, so a field that is known only afterwards must have a fixed size.
#[derive(prost::Message)]
struct SnapshotMessage {
    #[prost(message, required, tag = "1")]
    storage_id: Uint128,
    #[prost(fixed64, required, tag = "2")]
    created_at: u64,
    #[prost(fixed64, required, tag = "3")]
    group: u64,
    #[prost(fixed64, required, tag = "4")]
    saved_ms: u64,
    #[prost(fixed64, required, tag = "5")]
    bytes: u64,
    #[prost(fixed32, required, tag = "6")]
    checksum: u32,
    #[prost(message, required, tag = "7")]
    position: SnapshotMetadata,
    #[prost(bytes, tag = "8")]
    member_list: Vec<u8>,
    #[prost(bool, required, tag = "9")]
    is_received: bool,
}

/// Returns the offset at which to write the state of a new snapshot file.
pub(crate) fn state_offset(meta: &SnapshotMeta) -> u64 {
    SnapshotHeader::new(meta.clone(), 0, 0, 0).state_offset
}

impl SnapshotHeader {
    /// Creates the header of a file that has yet to be written.
    pub(crate) fn new(meta: SnapshotMeta, storage_id: u128, group: u64, saved_ms: u64) -> Self {
        let header = Self {
            meta,
            storage_id,
            group,
            created_at: 0,
            saved_ms,
            is_received: false,
            state_offset: 0,
        };
        Self { state_offset: envelope_len(header.message().encoded_len()) as u64, ..header }
    }

    /// Returns the size of the whole file.
    pub(crate) const fn file_bytes(&self) -> u64 {
        self.state_offset + self.meta.bytes
    }

    fn message(&self) -> SnapshotMessage {
        SnapshotMessage {
            storage_id: self.storage_id.into(),
            created_at: self.created_at,
            group: self.group,
            saved_ms: self.saved_ms,
            is_received: self.is_received,
            bytes: self.meta.bytes,
            checksum: self.meta.checksum,
            position: SnapshotMetadata::from_meta(&self.meta),
            member_list: self.meta.membership.member_list.encode(),
        }
    }

    /// Returns the header in its envelope.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = Format::SNAPSHOT.wrap(&self.message().encode_to_vec());
        assert_eq!(bytes.len() as u64, self.state_offset, "the header ends where the state begins");
        bytes
    }

    /// Decodes the body of an envelope.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let stored = SnapshotMessage::decode(body).ok().filter(|it| it.bytes <= STATE_BYTES_MAX)?;
        let SnapshotMessage { created_at, group, saved_ms, is_received, bytes, checksum, .. } =
            stored;
        let mut meta = SnapshotMeta { bytes, checksum, ..stored.position.into_meta() };
        meta.membership.member_list = MemberList::decode(&stored.member_list)?;
        let (storage_id, state_offset) =
            (stored.storage_id.into(), envelope_len(body.len()) as u64);
        Some(Self { meta, storage_id, group, created_at, saved_ms, is_received, state_offset })
    }
}

/// The position up to which a log was durable. Within one run of a node, later positions compare
/// greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct EndPosition {
    /// The last segment, which may hold no record yet.
    #[prost(uint64, tag = "1")]
    pub(crate) segment: u64,
    /// The last group.
    #[prost(uint64, tag = "2")]
    pub(crate) group: u64,
    /// The index of the last entry.
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bool, tag = "4")]
    pub(crate) is_clean_stop: bool,
}

/// One of the two slots of the file `end-of-log`.
#[derive(Clone, Copy, prost::Message)]
pub(crate) struct EndSlot {
    #[prost(message, required, tag = "1")]
    pub(crate) storage_id: Uint128,
    /// The file's creation time, or 0 if the file system reports none.
    #[prost(fixed64, tag = "2")]
    pub(crate) created_at: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) position: EndPosition,
    /// The last end that was recorded before any copy began that may read this record. Without it, a
    /// copy must have the segment of `position`.
    #[prost(message, optional, tag = "4")]
    pub(crate) required: Option<EndPosition>,
}

/// The contents of the file `origin`.
#[derive(prost::Message)]
pub(crate) struct OriginRecord {
    #[prost(message, required, tag = "1")]
    pub(crate) storage_id: Uint128,
    /// The file's own `Disk::creation_id`.
    #[prost(message, required, tag = "2")]
    pub(crate) created_at: Uint128,
}

/// The files of a copy that now belong to this directory.
#[derive(prost::Message)]
pub(crate) struct AdoptionRecord {
    /// The creation time of the copy's file `origin`.
    #[prost(fixed64, tag = "1")]
    pub(crate) origin_time: u64,
    /// The creation time of each file.
    #[prost(fixed64, repeated, tag = "2")]
    pub(crate) creation_times: Vec<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_header_with_an_unknown_field_is_read() {
        let meta = SnapshotMeta { index: 9, term: 2, bytes: 70, checksum: 3, ..Default::default() };
        let header = SnapshotHeader::new(meta.clone(), 5, 7, 11);
        assert_eq!(header.state_offset, state_offset(&meta));
        let field_15 = [15 << 3, 1];
        let body = [&header.message().encode_to_vec()[..], &field_15].concat();
        let read = SnapshotHeader::decode(&body).expect("the header is valid");
        assert_eq!((read.meta, read.storage_id, read.group, read.saved_ms), (meta, 5, 7, 11));
        assert_eq!(read.state_offset, header.state_offset + 2);
    }
}
