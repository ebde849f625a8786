//! Writes a large stream, or a large hash with field deadlines, without holding its elements. A snapshot stores a stream's field names and
//! a hash's deadlines after the elements, but RDB needs them with each element. So the elements are handed to the caller in blocks, which
//! it keeps, in a file for example, and hands back once the rest has been read.

use alloc::vec::Vec;

use super::kind;
use super::stream::{put_entries, put_metadata};
use super::write::{put_length, put_string};
use crate::base::stamp::{Now, UnixMillis};
use crate::types::{self, Id, Sorted, Stream, length_and_rest};

/// The most elements and bytes in a block. A block of a stream becomes one node, so these are the defaults of Redis for a node.
const BLOCK_ELEMENTS_MAX: usize = 100;
const BLOCK_BYTES_MAX: usize = 4096;

/// A value whose elements the caller keeps in blocks. It is written by [`Self::put_head`], [`Self::put_block`] for each block in order, and
/// [`Self::put_tail`].
#[derive(Debug)]
pub struct DeferredValue {
    metadata: Metadata,
    /// The time of the snapshot. Deadlines arrive in log time and are written in wall time.
    now: Now,
    elements: usize,
    block_count: u64,
    /// The block that is being filled, and the number of its elements.
    open: (Vec<u8>, usize),
    /// Blocks that have not been handed to the caller yet.
    closed: Vec<Vec<u8>>,
}

#[derive(Debug)]
enum Metadata {
    /// The stream without its entries, and the ID of the first entry once its block has been written.
    Stream(Stream, Option<Id>),
    /// The deadlines by field, the earliest one, and how many have passed.
    Hash { deadlines: Sorted, earliest: u64, passed: usize },
}

fn deadline(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}

impl DeferredValue {
    /// An empty stream, or else an empty hash, of a snapshot that was taken at `now`.
    pub(crate) fn new(is_stream: bool, now: Now) -> Self {
        let metadata = if is_stream {
            Metadata::Stream(Stream::default(), None)
        } else {
            Metadata::Hash { deadlines: Sorted::default(), earliest: u64::MAX, passed: 0 }
        };
        Self {
            metadata,
            now,
            elements: 0,
            block_count: 0,
            open: (Vec::new(), 0),
            closed: Vec::new(),
        }
    }

    /// Takes the next entry of the snapshot: an element, or one of those that follow the elements. False if it is invalid.
    pub(crate) fn push(&mut self, entry: &[u8], is_metadata: bool) -> bool {
        if !is_metadata {
            if self.open.1 >= BLOCK_ELEMENTS_MAX
                || self.open.0.len() + entry.len() > BLOCK_BYTES_MAX
            {
                self.close_block();
            }
            types::put_length(&mut self.open.0, entry.len());
            self.open.0.extend_from_slice(entry);
            self.open.1 += 1;
            self.elements += 1;
            return true;
        }
        match &mut self.metadata {
            Metadata::Stream(stream, _) => stream.push(entry, true),
            Metadata::Hash { deadlines, earliest, passed } => {
                let Some(at) = Sorted::split(entry).and_then(|(_, rest)| deadline(rest)) else {
                    return false;
                };
                *earliest = at.min(*earliest);
                *passed += usize::from(at <= self.now.time.0);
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

    /// The blocks that were completed since the last call, or all remaining ones if the value has been read to its end.
    pub(crate) fn take_blocks(&mut self, is_at_end: bool) -> Vec<Vec<u8>> {
        if is_at_end {
            self.close_block();
        }
        core::mem::take(&mut self.closed)
    }

    /// Appends the RDB type and the beginning of the value. False, with nothing appended, for a hash whose fields have all expired.
    pub fn put_head(&self, out: &mut Vec<u8>) -> bool {
        match self.metadata {
            Metadata::Stream(..) => {
                out.push(kind::STREAM_LISTPACKS_2);
                put_length(out, self.block_count);
            }
            Metadata::Hash { passed, .. } if passed >= self.elements => return false,
            Metadata::Hash { earliest: u64::MAX, .. } => {
                out.push(kind::HASH);
                put_length(out, self.elements as u64);
            }
            Metadata::Hash { earliest, passed, .. } => {
                out.push(kind::HASH_METADATA);
                let earliest = self.now.wall_offset.to_wall(UnixMillis(earliest));
                out.extend_from_slice(&earliest.to_le_bytes());
                put_length(out, (self.elements - passed) as u64);
            }
        }
        true
    }

    /// Appends the elements of the next block. False if the block is not as it was handed out.
    pub fn put_block(&mut self, mut block: &[u8], out: &mut Vec<u8>) -> bool {
        let mut elements = Vec::new();
        while let Some((element, rest)) =
            length_and_rest(block).and_then(|(length, rest)| rest.split_at_checked(length))
        {
            elements.push(element);
            block = rest;
        }
        let written = match &mut self.metadata {
            Metadata::Stream(stream, first) => {
                let mut part = stream.clone();
                let are_valid = elements.iter().all(|entry| part.push(entry, false));
                let entries: Vec<_> = part.range(Id::MIN, Id::MAX).collect();
                *first = first.or_else(|| entries.first().map(|entry| entry.id));
                put_entries(out, &entries);
                are_valid && entries.len() == elements.len()
            }
            Metadata::Hash { deadlines, earliest, .. } => elements.iter().all(|entry| {
                let Some((field, value)) = Sorted::split(entry) else { return false };
                let at = deadlines.value_of(field).and_then(deadline);
                if at.is_none_or(|at| at > self.now.time.0) {
                    if *earliest != u64::MAX {
                        let wall = |at| self.now.wall_offset.to_wall(UnixMillis(at));
                        put_length(out, at.map_or(0, |at| wall(at) - wall(*earliest) + 1));
                    }
                    put_string(out, field);
                    put_string(out, value);
                }
                true
            }),
        };
        written && block.is_empty()
    }

    /// Appends the end of the value.
    pub fn put_tail(&self, out: &mut Vec<u8>) {
        if let Metadata::Stream(stream, first) = &self.metadata {
            let entries = (self.elements, first.unwrap_or(Id::MIN));
            put_metadata(out, stream, entries, self.now.wall_offset);
        }
    }
}
