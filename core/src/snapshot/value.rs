//! Values as a snapshot has them: bytes, or a stream of entries that may be cut anywhere. Nothing is taken that the value's type could
//! not have made.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::SnapshotError;
use crate::base::canary::{Canary, is_planted};
use crate::base::stamp::Now;
use crate::rdb::{self, DeferredValue};
use crate::types::value::{Content, Value, tag};
use crate::types::{
    BoxedSet, Hash, HashForm, Ints, List, ListTree, Packed, Set, Sorted, Stream, Timed, Zset,
    ZsetTree, length_and_rest,
};

/// A value that is being read.
#[derive(Debug)]
pub(super) enum Reading {
    Bytes {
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

const UNKNOWN: SnapshotError = SnapshotError::Damaged("a value of unknown type");
const NO_VALUE: SnapshotError = SnapshotError::Damaged("a value that is none of its type");

impl Reading {
    /// The value of a type and form; `first` numbers the elements of a list that is a tree. Of a hash it says how many fields have
    /// deadlines, and of a stream how long its ledger is.
    pub(crate) fn new(tag: u8, length: usize, first: i64) -> Result<Self, SnapshotError> {
        let mut ends = 0;
        if [tag::HASH_TIMED_SMALL, tag::HASH_TIMED_LARGE, tag::STREAM].contains(&tag) {
            ends = usize::try_from(first).map_err(|_| NO_VALUE)?;
        }
        let value = match tag {
            tag::STRING
            | tag::LIST_SMALL
            | tag::HASH_SMALL
            | tag::SET_INTS
            | tag::SET_SMALL
            | tag::ZSET_SMALL => None,
            tag::LIST_LARGE | tag::LIST_QUICK => {
                let list = ListTree::numbered_from(first, tag == tag::LIST_QUICK);
                Some(Value::List(List::Large(Box::new(list))))
            }
            tag::HASH_LARGE => Some(Value::Hash(Hash::of_sorted(Sorted::default()))),
            tag::HASH_TIMED_SMALL | tag::HASH_TIMED_LARGE => {
                let timed = Timed::of(Sorted::default(), tag == tag::HASH_TIMED_SMALL);
                Some(Value::Hash(Hash::of_timed(timed)))
            }
            tag::SET_LARGE => Some(Value::Set(Set::of_sorted(Sorted::default()))),
            tag::ZSET_LARGE => Some(Value::Zset(Zset::Large(Box::<ZsetTree>::default()))),
            tag::STREAM => Some(Value::Stream(Box::<Stream>::default())),
            _ => return Err(UNKNOWN),
        };
        Ok(match value {
            None => Self::Bytes { tag, length, bytes: Vec::new() },
            Some(value) => {
                Self::Entries { value, left: length, ends, part: Vec::new(), deferred: None }
            }
        })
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
                    None => push_entry(value, entry, is_end),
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
                if let Ok(Self::Entries { value: empty, .. }) = Self::new(tag, 0, 0) {
                    *value = empty;
                }
            }
        }
    }

    /// Moves the entries of a stream or a hash with field deadlines into a [`DeferredValue`], which also takes the entries that follow.
    /// Returns where that is stored, or `None` for other types. `now` is the snapshot's time.
    pub(super) fn defer(&mut self, now: Now) -> Option<&mut Option<Box<DeferredValue>>> {
        let Self::Entries { value, deferred, .. } = self else { return None };
        if let Content::Entries { tree, ends: Some(ends), .. } = value.content() {
            let mut taken = DeferredValue::new(matches!(value, Value::Stream(_)), now);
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
            Self::Bytes { tag, bytes, .. } => of_bytes(tag, &bytes).ok_or(NO_VALUE),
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

fn push_entry(value: &mut Value, entry: &[u8], is_end: bool) -> bool {
    match value {
        Value::List(List::Large(list)) => {
            list.push(entry);
            true
        }
        Value::Hash(hash) => match hash.form_mut() {
            HashForm::Small(_) => false,
            HashForm::Large(sorted) => Sorted::is_entry(entry, true) && sorted.push(entry),
            HashForm::Timed(_) if is_end && is_planted(Canary::SnapshotLacksFieldEnds) => true,
            HashForm::Timed(timed) => timed.push(entry, is_end),
        },
        Value::Set(Set::Boxed(boxed)) => match &mut **boxed {
            BoxedSet::Large(sorted) => Sorted::is_entry(entry, false) && sorted.push(entry),
            BoxedSet::Ints(_) => false,
        },
        Value::Zset(Zset::Large(zset)) => zset.push(entry),
        Value::Stream(stream) => stream.push(entry, is_end),
        _ => false,
    }
}

fn of_bytes(tag: u8, bytes: &[u8]) -> Option<Value> {
    match tag {
        tag::STRING => Some(Value::string(bytes)),
        tag::SET_INTS => Some(Value::Set(Set::of_ints(Ints::checked(bytes)?))),
        tag::ZSET_SMALL => Some(Value::Zset(Zset::checked(bytes)?)),
        _ => {
            let (packed, count) = Packed::checked(bytes)?;
            match tag {
                tag::LIST_SMALL => Some(Value::List(List::Small(packed))),
                tag::SET_SMALL => Some(Value::Set(Set::Small(packed))),
                tag::HASH_SMALL if count.is_multiple_of(2) => {
                    Some(Value::Hash(Hash::Small(packed)))
                }
                _ => None,
            }
        }
    }
}
