//! Writes a large stream, or a large hash with field deadlines, without holding its elements in
//! memory. A snapshot stores a stream's field names and a hash's deadlines after the elements, but
//! RDB needs them with each element. The caller therefore receives the elements in blocks, stores
//! them (in a file, for example), and passes them back once the metadata has been read.

use alloc::vec::Vec;

use super::stream::{put_entries, put_metadata};
use super::write::{put_length, put_string};
use super::{FieldTtlFormat, rdb_type};
use crate::base::stamp::{Now, UnixMillis};
use crate::types::packed::{PackedIter, put_entry};
use crate::types::{SortedTree, Stream, StreamId, split_entry};

/// The maximum number of elements and bytes in a block. These match Redis's default limits for a
/// stream node, because each block of a stream is written as one node.
const BLOCK_ELEMENTS_MAX: usize = 100;
const BLOCK_BYTES_MAX: usize = 4096;

/// A value whose elements the caller stores in blocks. To write it, call [`Self::put_header`], then
/// [`Self::put_block`] for each block in order, then [`Self::put_trailer`].
#[derive(Debug)]
pub struct DeferredValue {
    metadata: Metadata,
    /// The time of the snapshot, used to convert deadlines from log time to wall time.
    now: Now,
    format: FieldTtlFormat,
    elements: usize,
    block_count: u64,
    /// The block being filled, and its element count.
    open: (Vec<u8>, usize),
    /// Blocks that have not been handed to the caller yet.
    closed: Vec<Vec<u8>>,
}

#[derive(Debug)]
enum Metadata {
    /// The stream without its entries, and the ID of the first entry once its block has been
    /// written.
    Stream(Stream, Option<StreamId>),
    /// The deadlines by field, the earliest deadline, and the number of expired fields.
    Hash { deadlines: SortedTree, earliest: u64, expired: usize },
}

fn deadline(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}

impl DeferredValue {
    /// Sets how the deadlines of a hash are written. `now_for` gets the earliest one, and returns the
    /// time that converts them.
    pub(crate) fn prepare_hash(
        &mut self,
        format: FieldTtlFormat,
        now_for: impl FnOnce(u64) -> Now,
    ) {
        if let Metadata::Hash { earliest, .. } = self.metadata {
            (self.now, self.format) = (now_for(earliest), format);
        }
    }

    /// Creates an empty stream if `is_stream` is set, or an empty hash otherwise. `now` is the time
    /// of the snapshot.
    pub(crate) fn new(is_stream: bool, now: Now) -> Self {
        let metadata = if is_stream {
            Metadata::Stream(Stream::default(), None)
        } else {
            Metadata::Hash { deadlines: SortedTree::default(), earliest: u64::MAX, expired: 0 }
        };
        Self {
            metadata,
            now,
            format: FieldTtlFormat::default(),
            elements: 0,
            block_count: 0,
            open: (Vec::new(), 0),
            closed: Vec::new(),
        }
    }

    /// Adds the next snapshot entry, which is either an element or metadata. Returns false if the
    /// entry is invalid.
    pub(crate) fn push(&mut self, entry: &[u8], is_metadata: bool) -> bool {
        if !is_metadata {
            if self.open.1 >= BLOCK_ELEMENTS_MAX
                || self.open.0.len() + entry.len() > BLOCK_BYTES_MAX
            {
                self.close_block();
            }
            put_entry(&mut self.open.0, entry);
            self.open.1 += 1;
            self.elements += 1;
            return true;
        }
        match &mut self.metadata {
            Metadata::Stream(stream, _) => stream.push(entry, true),
            Metadata::Hash { deadlines, earliest, expired } => {
                let Some(at) = split_entry(entry).and_then(|(_, rest)| deadline(rest)) else {
                    return false;
                };
                *earliest = at.min(*earliest);
                *expired += usize::from(at <= self.now.time.0);
                deadlines.push(entry)
            }
        }
    }

    fn close_block(&mut self) {
        if let (block, 1..) = core::mem::take(&mut self.open) {
            self.closed.push(block);
            self.block_count += 1;
        }
    }

    /// Returns the blocks completed since the last call. If `is_at_end` is set, the final partial
    /// block is included.
    pub(crate) fn take_blocks(&mut self, is_at_end: bool) -> Vec<Vec<u8>> {
        if is_at_end {
            self.close_block();
        }
        core::mem::take(&mut self.closed)
    }

    /// Appends the RDB type and the header of the value. Appends nothing and returns false for a
    /// hash whose fields have all expired.
    pub fn put_header(&self, out: &mut Vec<u8>) -> bool {
        match self.metadata {
            Metadata::Stream(..) => {
                out.push(rdb_type::STREAM_LISTPACKS_2);
                put_length(out, self.block_count);
            }
            Metadata::Hash { expired, .. } if expired >= self.elements => return false,
            Metadata::Hash { earliest: u64::MAX, .. } => {
                out.push(rdb_type::HASH);
                put_length(out, self.elements as u64);
            }
            Metadata::Hash { earliest, expired, .. } => {
                let earliest = self.now.wall_offset.to_wall(UnixMillis(earliest));
                self.format.put_header(out, earliest, self.elements - expired);
            }
        }
        true
    }

    /// Appends the elements of the next block. Returns false if the block is malformed.
    pub fn put_block(&mut self, block: &[u8], out: &mut Vec<u8>) -> bool {
        let mut unread = PackedIter::from_rank(block, 0);
        let elements: Vec<_> = unread.by_ref().collect();
        let written = match &mut self.metadata {
            Metadata::Stream(stream, first) => {
                let mut part = stream.clone();
                let are_valid = elements.iter().all(|entry| part.push(entry, false));
                let entries: Vec<_> = part.range(StreamId::MIN, StreamId::MAX).collect();
                *first = first.or_else(|| entries.first().map(|entry| entry.id));
                put_entries(out, &entries);
                are_valid && entries.len() == elements.len()
            }
            Metadata::Hash { deadlines, earliest, .. } => elements.iter().all(|entry| {
                let Some((field, value)) = split_entry(entry) else { return false };
                let at = deadlines.value_of(field).and_then(deadline);
                if *earliest == u64::MAX {
                    put_string(out, field);
                    put_string(out, value);
                } else if at.is_none_or(|at| at > self.now.time.0) {
                    let wall = |at| self.now.wall_offset.to_wall(UnixMillis(at));
                    self.format.put_field(out, wall(*earliest), (field, value), at.map(wall));
                }
                true
            }),
        };
        written && unread.bytes_left() == 0
    }

    /// Appends the data that follows the elements.
    pub fn put_trailer(&self, out: &mut Vec<u8>) {
        if let Metadata::Stream(stream, first) = &self.metadata {
            let entries = (self.elements, first.unwrap_or(StreamId::MIN));
            put_metadata(out, stream, entries, self.now.wall_offset, false);
        }
    }
}
