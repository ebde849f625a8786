//! Values as a snapshot has them: bytes, or a stream of entries that may be cut anywhere. Nothing is taken that the value's type could
//! not have made.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::SnapshotError;
use crate::base::stamp::Now;
use crate::rdb::{self, DeferredValue};
use crate::types::collection::{Encoding, Layout};
use crate::types::length_and_rest;
use crate::types::value::{Content, TypeName, Value};

/// A value that is being read.
#[derive(Debug)]
pub(super) enum Reading {
    Bytes {
        type_name: TypeName,
        tag: u8,
        length: usize,
        bytes: Vec<u8>,
    },
    Entries {
        value: Value,
        left: usize,
        /// How many of them, the last ones, are deadlines of fields, or a stream's ledger.
        ends: usize,
        /// The beginning of the next one.
        part: Vec<u8>,
        /// If set, it takes the entries instead of `value`.
        deferred: Option<Box<DeferredValue>>,
    },
}

const NO_VALUE: SnapshotError = SnapshotError::Damaged("a value that is none of its type");

impl Reading {
    /// Begins to read a value of `length` bytes or entries. The meaning of `first` depends on the encoding's [`Layout`].
    pub(super) fn new(
        (type_name, Encoding { tag, layout, .. }): (TypeName, Encoding),
        length: usize,
        first: i64,
    ) -> Result<Self, SnapshotError> {
        let ends = match layout {
            Layout::Bytes => return Ok(Self::Bytes { type_name, tag, length, bytes: Vec::new() }),
            Layout::Tree | Layout::NumberedTree => 0,
            Layout::TwoTrees => usize::try_from(first).map_err(|_| NO_VALUE)?,
        };
        let value = type_name.begin_decoding(tag, first);
        Ok(Self::Entries { value, left: length, ends, part: Vec::new(), deferred: None })
    }

    /// Takes what there is of it; answers what stands behind it.
    pub(super) fn feed<'b>(&mut self, piece: &'b [u8]) -> Result<&'b [u8], SnapshotError> {
        match self {
            Self::Bytes { length, bytes, .. } => {
                let (own, rest) = piece.split_at(piece.len().min(*length - bytes.len()));
                bytes.extend_from_slice(own);
                Ok(rest)
            }
            Self::Entries { value, left, ends, part, deferred } => {
                let mut push = |entry: &[u8], is_end| match deferred {
                    Some(deferred) => deferred.push(entry, is_end),
                    None => value.decode_entry(entry, is_end),
                };
                let mut rest = piece;
                while *left > 0 && !rest.is_empty() {
                    rest = feed_entry(&mut push, left, *ends, part, rest)?;
                }
                Ok(rest)
            }
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        match self {
            Self::Bytes { length, bytes, .. } => bytes.len() == *length,
            Self::Entries { left, .. } => *left == 0,
        }
    }

    /// Appends what has been read since the last call to `out` in RDB encoding, and frees it. `tag` is the value's, and must have an
    /// [`rdb::parts::head`].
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

    /// Moves the entries of a stream or a hash with field deadlines into a [`DeferredValue`], which also takes the entries that follow.
    /// Returns where that is stored, or `None` for other types. `now` is the snapshot's time.
    pub(super) fn defer(&mut self, now: Now) -> Option<&mut Option<Box<DeferredValue>>> {
        let Self::Entries { value, deferred, .. } = self else { return None };
        if let Content::Entries { tree, ends: Some(ends), .. } = value.content() {
            let is_stream = match value.type_name() {
                TypeName::Stream => true,
                TypeName::Hash => false,
                TypeName::String | TypeName::List | TypeName::Set | TypeName::Zset => return None,
            };
            let mut taken = DeferredValue::new(is_stream, now);
            let elements = tree.iter_from(0).map(|entry| (entry, false));
            for (entry, is_end) in elements.chain(ends.iter_from(0).map(|entry| (entry, true))) {
                taken.push(entry, is_end); // it was checked when it was read
            }
            (*value, *deferred) = (Value::default(), Some(Box::new(taken)));
        }
        deferred.is_some().then_some(deferred)
    }

    /// The value, which is whole.
    pub(super) fn finish(self) -> Result<Value, SnapshotError> {
        match self {
            Self::Bytes { type_name, tag, bytes, .. } => {
                type_name.decode_bytes(tag, &bytes).ok_or(NO_VALUE)
            }
            Self::Entries { value, .. } => Ok(value),
        }
    }
}

/// Takes one entry, or what there is of it.
fn feed_entry<'b>(
    push: &mut impl FnMut(&[u8], bool) -> bool,
    left: &mut usize,
    ends: usize,
    part: &mut Vec<u8>,
    piece: &'b [u8],
) -> Result<&'b [u8], SnapshotError> {
    if part.is_empty()
        && let Some((length, rest)) = length_and_rest(piece)
        && let Some((entry, rest)) = rest.split_at_checked(length)
    {
        *left -= 1;
        return if push(entry, *left < ends) { Ok(rest) } else { Err(NO_VALUE) };
    }
    // It was cut: gathered first its length, then the rest of it.
    let missing = match length_and_rest(part) {
        Some((length, have)) => length - have.len(),
        None if part.len() < 5 => 1,
        None => return Err(NO_VALUE),
    };
    let (own, rest) = piece.split_at(missing.min(piece.len()));
    part.extend_from_slice(own);
    if let Some((length, entry)) = length_and_rest(part)
        && entry.len() == length
    {
        *left -= 1;
        if !push(entry, *left < ends) {
            return Err(NO_VALUE);
        }
        part.clear();
    }
    Ok(rest)
}
