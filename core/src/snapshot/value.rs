//! Decodes snapshot values. A value is either a byte string or a sequence of entries, and may be
//! split at any byte. Data that is invalid for the value's type is rejected.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::SnapshotError;
use crate::base::stamp::Now;
use crate::rdb::{self, DeferredValue};
use crate::types::collection::{Encoding, Layout};
use crate::types::split_length;
use crate::types::value::{Content, TypeName, Value};

/// A partially decoded value.
#[derive(Debug)]
pub(super) enum ValueDecoder {
    Bytes {
        type_name: TypeName,
        tag: u8,
        length: usize,
        bytes: Vec<u8>,
    },
    Entries {
        value: Value,
        remaining: usize,
        /// The number of trailing entries that belong to the second tree, which holds field
        /// deadlines or a stream's metadata.
        secondary_count: usize,
        /// The bytes of an incomplete entry.
        partial: Vec<u8>,
        /// If set, entries are added here instead of to `value`.
        deferred: Option<Box<DeferredValue>>,
    },
}

pub(super) const INVALID_VALUE: SnapshotError =
    SnapshotError::Damaged("a value is invalid for its type");

impl ValueDecoder {
    /// Starts reading a value of `length` bytes or entries. The meaning of `first` depends on the
    /// encoding's [`Layout`].
    pub(super) fn new(
        (type_name, Encoding { tag, layout, .. }): (TypeName, Encoding),
        length: usize,
        first: i64,
    ) -> Result<Self, SnapshotError> {
        let secondary_count = match layout {
            Layout::Bytes => return Ok(Self::Bytes { type_name, tag, length, bytes: Vec::new() }),
            Layout::Tree | Layout::NumberedTree => 0,
            Layout::TwoTrees => usize::try_from(first).map_err(|_| INVALID_VALUE)?,
        };
        let value = type_name.begin_decoding(tag, first);
        Ok(Self::Entries {
            value,
            remaining: length,
            secondary_count,
            partial: Vec::new(),
            deferred: None,
        })
    }

    /// Consumes the bytes of `chunk` that belong to this value, and returns the rest.
    pub(super) fn feed<'b>(&mut self, chunk: &'b [u8]) -> Result<&'b [u8], SnapshotError> {
        match self {
            Self::Bytes { length, bytes, .. } => {
                let (consumed, rest) = chunk.split_at(chunk.len().min(*length - bytes.len()));
                bytes.extend_from_slice(consumed);
                Ok(rest)
            }
            Self::Entries { value, remaining, secondary_count, partial, deferred } => {
                let mut rest = chunk;
                while *remaining > 0
                    && let Some(entry) = next_entry(partial, &mut rest)?
                {
                    *remaining -= 1;
                    let is_secondary = *remaining < *secondary_count;
                    let is_valid = match deferred {
                        Some(deferred) => deferred.push(entry, is_secondary),
                        None => value.decode_entry(entry, is_secondary),
                    };
                    if !is_valid {
                        return Err(INVALID_VALUE);
                    }
                    partial.clear();
                }
                Ok(rest)
            }
        }
    }

    /// Returns the bytes of a byte string or entry that is incomplete.
    pub(super) fn buffered_bytes(&self) -> usize {
        match self {
            Self::Bytes { bytes, .. } => bytes.len(),
            Self::Entries { partial, value, .. } => partial.len() + value.used_bytes(),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        match self {
            Self::Bytes { length, bytes, .. } => bytes.len() == *length,
            Self::Entries { remaining, .. } => *remaining == 0,
        }
    }

    /// Appends the data decoded since the last call to `out` in RDB encoding, and frees that data.
    /// `tag` is the value's tag, and [`rdb::parts::header`] must support it.
    pub(super) fn drain(&mut self, tag: u8, out: &mut Vec<u8>) {
        match self {
            Self::Bytes { length, bytes, .. } => {
                *length -= bytes.len();
                out.append(bytes);
            }
            Self::Entries { value, .. } => {
                rdb::parts::put_elements(out, value);
                *value = value.type_name().begin_decoding(tag, 0);
            }
        }
    }

    /// Moves the entries of a stream, or of a hash with field deadlines, into a [`DeferredValue`].
    /// Later entries are added to it as well. Returns the field that holds the deferred value, or
    /// `None` for other types. `now` is the snapshot's time.
    pub(super) fn defer(&mut self, now: Now) -> Option<&mut Option<Box<DeferredValue>>> {
        let Self::Entries { value, deferred, .. } = self else { return None };
        if let Content::Entries { tree, second_tree: Some(secondary), .. } = value.content() {
            let is_stream = match value.type_name() {
                TypeName::Stream => true,
                TypeName::Hash => false,
                TypeName::String
                | TypeName::List
                | TypeName::Set
                | TypeName::Zset
                | TypeName::Json => return None,
            };
            let mut moved = DeferredValue::new(is_stream, now);
            let elements = tree.iter_from(0).map(|entry| (entry, false));
            for (entry, is_secondary) in
                elements.chain(secondary.iter_from(0).map(|entry| (entry, true)))
            {
                moved.push(entry, is_secondary); // already validated during decoding
            }
            (*value, *deferred) = (Value::default(), Some(Box::new(moved)));
        }
        deferred.is_some().then_some(deferred)
    }

    /// Returns the value, which must be complete.
    pub(super) fn finish(self) -> Result<Value, SnapshotError> {
        match self {
            Self::Bytes { type_name, tag, bytes, .. } => {
                type_name.decode_bytes(tag, &bytes).ok_or(INVALID_VALUE)
            }
            Self::Entries { value, .. } => Ok(value),
        }
    }
}

/// Consumes one entry and returns it. If `chunk` ends first, adds its bytes to `partial` and
/// returns `None`. The caller must clear `partial` after each entry.
fn next_entry<'a, 'b: 'a>(
    partial: &'a mut Vec<u8>,
    chunk: &mut &'b [u8],
) -> Result<Option<&'a [u8]>, SnapshotError> {
    if partial.is_empty()
        && let Some((length, rest)) = split_length(chunk)
        && let Some((entry, rest)) = rest.split_at_checked(length)
    {
        *chunk = rest;
        return Ok(Some(entry));
    }
    // The entry is split across chunks. Buffer its length first, then its contents.
    while !chunk.is_empty() {
        let missing = match split_length(partial) {
            Some((length, have)) if have.len() == length => break,
            Some((length, have)) => length - have.len(),
            None if partial.len() < 5 => 1,
            None => return Err(INVALID_VALUE),
        };
        let (consumed, rest) = chunk.split_at(missing.min(chunk.len()));
        partial.extend_from_slice(consumed);
        *chunk = rest;
    }
    Ok(split_length(partial).and_then(|(length, have)| have.get(..length)))
}
