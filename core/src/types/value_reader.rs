//! Reads a key's content in chunks and computes the digest terms of each chunk. Snapshots and the
//! scrub use this.
//!
//! A byte string is output as is, and tree entries are output with length prefixes. A chunk can end
//! anywhere, even inside an entry. The terms of all chunks add up to the item's share of its slot's
//! digest. For a tree, the reader recomputes the term of every entry and subtracts the tree's
//! cached sum. The two cancel out unless an entry is corrupted, in which case the digest does not
//! match.

use alloc::vec::Vec;

use super::digest::{chunk_terms_starting_in, key_term};
use super::value::{Content, ItemRef, Value, ValueRef};
use super::{Tree, put_length};

/// The cost of checking an entry against an index, expressed as a number of bytes read.
const LOOKUP_BYTES: usize = 256;

/// A position within an item's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadPosition {
    /// The number of entries that have been read completely.
    pub(crate) entries: usize,
    /// The number of bytes already read from the current entry or string.
    offset: usize,
}

impl ReadPosition {
    /// Returns whether nothing has been read yet.
    pub(crate) fn is_start(self) -> bool {
        self == Self::default()
    }
}

/// The result of reading one chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueChunk {
    pub(crate) terms: u128,
    pub(crate) bytes: usize,
    /// The start of the next chunk, or `None` at the end.
    pub(crate) next: Option<ReadPosition>,
}

/// Reads about `max_bytes` bytes of an item, and at least one byte if any remain. If `out` is
/// given, the bytes are appended to it. Otherwise, the value's indexes are checked against the
/// entries.
pub(crate) fn read_chunk(
    item: ItemRef<'_>,
    from: ReadPosition,
    max_bytes: usize,
    scratch: &mut Vec<u8>,
    out: Option<&mut Vec<u8>>,
) -> ValueChunk {
    let key_digest = if from.is_start() { key_term(scratch, item) } else { 0 };
    let mut chunk = match item.record.value.content() {
        Content::Bytes(bytes) => {
            let to = bytes.len().min(from.offset + max_bytes.max(1));
            if let Some(out) = out {
                out.extend_from_slice(&bytes[from.offset..to]);
            }
            let next = ReadPosition { offset: to, ..from };
            ValueChunk {
                terms: chunk_terms_starting_in(item.key, bytes, from.offset, to),
                bytes: to - from.offset,
                next: (to < bytes.len()).then_some(next),
            }
        }
        Content::Entries { tree, sum, second_tree, .. } => {
            let ValueRef::External(value) = item.record.value else {
                unreachable!("an inline value has no entries")
            };
            let mut result = read_entries(value, (tree, second_tree), from, max_bytes.max(1), out);
            if result.next.is_none() {
                result.terms = result.terms.wrapping_sub(sum);
            }
            result
        }
    };
    chunk.terms = chunk.terms.wrapping_add(key_digest);
    chunk
}

/// Reads a whole tree-based collection, and returns whether its entries match its digest and
/// indexes.
pub(crate) fn is_intact(item: ItemRef<'_>) -> bool {
    let mut scratch = Vec::new();
    let chunk = read_chunk(item, ReadPosition::default(), usize::MAX / 2, &mut scratch, None);
    chunk.terms == key_term(&mut scratch, item)
}

fn read_entries(
    value: &Value,
    (tree, second_tree): (&Tree, Option<&Tree>),
    from: ReadPosition,
    max_bytes: usize,
    mut out: Option<&mut Vec<u8>>,
) -> ValueChunk {
    let (mut position, mut terms, mut bytes, mut prefix) = (from, 0_u128, 0, Vec::new());
    let second_tree_start = from.entries.saturating_sub(tree.len());
    let second_entries =
        second_tree.into_iter().flat_map(|second_tree| second_tree.iter_from(second_tree_start));
    for entry in tree.iter_from(from.entries).chain(second_entries) {
        if bytes >= max_bytes {
            return ValueChunk { terms, bytes, next: Some(position) };
        }
        prefix.clear();
        put_length(&mut prefix, entry.len());
        let (start, encoded_size) = (position.offset, prefix.len() + entry.len());
        let end = encoded_size.min(start + max_bytes - bytes);
        if let Some(out) = &mut out {
            let split = prefix.len();
            out.extend_from_slice(&prefix[start.min(split)..end.min(split)]);
            out.extend_from_slice(&entry[start.max(split) - split..end.max(split) - split]);
        } else if let Some(agrees) = value.index_agrees(entry, position.entries >= tree.len()) {
            bytes += LOOKUP_BYTES;
            terms = terms.wrapping_add(u128::from(!agrees));
        }
        bytes += end - start;
        if end < encoded_size {
            position.offset = end;
            return ValueChunk { terms, bytes, next: Some(position) };
        }
        terms = terms.wrapping_add(value.digest_term(position.entries, entry));
        position = ReadPosition { entries: position.entries + 1, offset: 0 };
    }
    // If the tree has fewer entries than its count, the digest will not match.
    ValueChunk { terms, bytes, next: None }
}
