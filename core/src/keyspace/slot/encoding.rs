//! The encoding of an item in the arena.
//!
//! ```text
//! item = flags u8 · key length · value length, or index of the external value
//!      · [role u8] · revision u64 · [fencing token u64] · [expires at u64] · key · [value]
//! ```
//!
//! Lengths are varints with 7 bits per byte, least significant first. The other numbers have a
//! fixed width, because an item is decoded several times per command. The fencing token is present
//! only if it differs from the revision, the expiry time only if the key has a deadline, and the
//! role only if the key has one.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{ExternalValues, UNREADABLE};
use crate::base::stamp::NEVER;
use crate::types::value::{InlineValue, KeyRole, Record};
use crate::types::{put_length, split_length};

/// The maximum size of an item's flags, lengths and metadata.
const HEADER_BYTES_MAX: usize = 46;
const HAS_FENCING_TOKEN: u8 = 1;
const HAS_DEADLINE: u8 = 2;
const IS_EXTERNAL: u8 = 4;
const IS_HASH: u8 = 8;
const IS_ZSET: u8 = 16;
const HAS_ROLE: u8 = 32;
const IS_SET: u8 = 64;
/// A set of integers.
const IS_INTS: u8 = IS_SET | IS_HASH;
const ENCODING_MASK: u8 = IS_HASH | IS_ZSET | IS_SET;
const FLAGS_MAX: u8 = HAS_FENCING_TOKEN | HAS_DEADLINE | IS_EXTERNAL | HAS_ROLE | ENCODING_MASK;

/// The fields of an item as they are stored in the arena.
pub(super) struct EncodedItem<'a> {
    pub(super) key: &'a [u8],
    pub(super) expires_at: u64,
    pub(super) modified_revision: u64,
    pub(super) fencing_token: u64,
    pub(super) role: Option<KeyRole>,
    /// The inline value, or the index of the external value.
    pub(super) value: Result<InlineValue<'a>, u32>,
    /// The total encoded size in bytes.
    pub(super) size: usize,
}

/// The flags and sizes that determine the offsets of an item's fields.
#[derive(Clone, Copy)]
pub(super) struct ItemLayout {
    header: (u8, usize),
    key_bytes: usize,
    size: usize,
}

impl ItemLayout {
    /// Overwrites the deadline and the revisions of the item at the start of `bytes`. They must fit
    /// this layout. Returns the offset of the first field written.
    #[inline]
    pub(super) fn write_metadata(
        self,
        (expires_at, modified_revision, fencing_token): (u64, u64, u64),
        bytes: &mut [u8],
    ) -> usize {
        let (flags, length) = self.header;
        let value_bytes = if flags & IS_EXTERNAL == 0 { length } else { 0 };
        let mut at = self.size - value_bytes - self.key_bytes;
        let mut prepend = |number: u64| {
            at -= size_of::<u64>();
            bytes[at..at + size_of::<u64>()].copy_from_slice(&number.to_le_bytes());
        };
        if flags & HAS_DEADLINE != 0 {
            prepend(expires_at);
        }
        if flags & HAS_FENCING_TOKEN != 0 {
            prepend(fencing_token);
        }
        prepend(modified_revision);
        at
    }
}

/// Consumes a little-endian `u64` from the front of `bytes`.
#[inline]
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

impl<'a> EncodedItem<'a> {
    /// Returns the item's record, removing its value from `external` if it is external. The arena
    /// is unchanged.
    #[inline]
    pub(super) fn take_record(&self, external: &mut Option<Box<ExternalValues>>) -> Record {
        let Self { expires_at, modified_revision, fencing_token, role, .. } = *self;
        let value = match self.value {
            Ok(inline) => inline.to_value(),
            Err(number) => {
                external.as_mut().and_then(|external| external.take(number)).expect(UNREADABLE)
            }
        };
        Record { value, expires_at, modified_revision, fencing_token, role }
    }

    /// Prepares `record` for encoding, with an empty key. A value that cannot be stored inline is
    /// moved to `external`.
    #[inline]
    pub(super) fn of(record: &'a mut Record, external: &mut Option<Box<ExternalValues>>) -> Self {
        let Record { expires_at, modified_revision, fencing_token, role, .. } = *record;
        let value = if InlineValue::of(&record.value).is_some() {
            Ok(InlineValue::of(&record.value).expect("the value can be stored inline"))
        } else {
            Err(external.get_or_insert_default().put(core::mem::take(&mut record.value)))
        };
        Self { key: &[], expires_at, modified_revision, fencing_token, role, value, size: 0 }
    }

    /// Decodes the item at the start of `bytes`. Returns `None` if it is corrupt. Inlined because
    /// few callers use all fields.
    #[inline(always)]
    #[allow(clippy::inline_always)] // measurably faster
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let (flags, mut rest) = bytes.split_first().filter(|(flags, _)| **flags <= FLAGS_MAX)?;
        let mut length = || {
            let (length, remaining) = split_length(rest)?;
            rest = remaining;
            Some(length)
        };
        let (key, value) = (length()?, length()?);
        let mut role = None;
        if flags & HAS_ROLE != 0 {
            let (byte, remaining) = rest.split_first()?;
            (role, rest) = (KeyRole::from_byte(*byte), remaining);
        }
        let modified_revision = number(&mut rest)?;
        let fencing_token =
            if flags & HAS_FENCING_TOKEN == 0 { modified_revision } else { number(&mut rest)? };
        let expires_at = if flags & HAS_DEADLINE == 0 { NEVER } else { number(&mut rest)? };
        let (key, rest) = rest.split_at_checked(key)?;
        let (value, rest) = if flags & IS_EXTERNAL == 0 {
            let (value, rest) = rest.split_at_checked(value)?;
            let value = match flags & ENCODING_MASK {
                0 => InlineValue::String(value),
                IS_HASH => InlineValue::Hash(value),
                IS_ZSET => InlineValue::Zset(value),
                IS_SET => InlineValue::Set(value),
                IS_INTS => InlineValue::Ints(value),
                _ => return None,
            };
            (Ok(value), rest)
        } else if flags & ENCODING_MASK == 0 {
            (Err(value as u32), rest)
        } else {
            return None;
        };
        let size = bytes.len() - rest.len();
        Some(Self { key, expires_at, modified_revision, fencing_token, role, value, size })
    }

    /// Returns the flags, and the length of the inline value or the index of the external value.
    #[inline]
    fn header(&self) -> (u8, usize) {
        let fencing_token =
            if self.fencing_token == self.modified_revision { 0 } else { HAS_FENCING_TOKEN };
        let deadline = if self.expires_at == NEVER { 0 } else { HAS_DEADLINE };
        let encoding = match self.value {
            Ok(InlineValue::String(_)) => 0,
            Ok(InlineValue::Hash(_)) => IS_HASH,
            Ok(InlineValue::Zset(_)) => IS_ZSET,
            Ok(InlineValue::Set(_)) => IS_SET,
            Ok(InlineValue::Ints(_)) => IS_INTS,
            Err(_) => IS_EXTERNAL,
        };
        let role = if self.role.is_some() { HAS_ROLE } else { 0 };
        let length = self.value.map_or_else(|number| number as usize, |value| value.bytes().len());
        (fencing_token | deadline | encoding | role, length)
    }

    /// Returns the layout. Valid only for an item returned by [`Self::read`].
    #[inline]
    pub(super) fn layout(&self) -> ItemLayout {
        ItemLayout { header: self.header(), key_bytes: self.key.len(), size: self.size }
    }

    /// Returns whether this item can overwrite one with `layout` in place.
    #[inline]
    pub(super) fn fits(&self, layout: ItemLayout) -> bool {
        self.header() == layout.header
    }

    /// Overwrites the metadata and the value of the item at the start of `bytes`, keeping its key.
    #[inline]
    pub(super) fn overwrite(&self, layout: ItemLayout, bytes: &mut [u8]) {
        let value = self.value.unwrap_or(InlineValue::EMPTY).bytes();
        bytes[layout.size - value.len()..layout.size].copy_from_slice(value);
        let metadata_offset = layout
            .write_metadata((self.expires_at, self.modified_revision, self.fencing_token), bytes);
        if let Some(role) = self.role {
            bytes[metadata_offset - 1] = role.byte();
        }
    }

    /// Encodes the item into `out`, replacing its contents.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let value = self.value.unwrap_or(InlineValue::EMPTY).bytes();
        out.clear();
        out.reserve(HEADER_BYTES_MAX + self.key.len() + value.len());
        let (flags, length) = self.header();
        out.push(flags);
        put_length(out, self.key.len());
        put_length(out, length);
        if let Some(role) = self.role {
            out.push(role.byte());
        }
        out.extend_from_slice(&self.modified_revision.to_le_bytes());
        if flags & HAS_FENCING_TOKEN != 0 {
            out.extend_from_slice(&self.fencing_token.to_le_bytes());
        }
        if flags & HAS_DEADLINE != 0 {
            out.extend_from_slice(&self.expires_at.to_le_bytes());
        }
        out.extend_from_slice(self.key);
        out.extend_from_slice(value);
    }
}

/// Returns the size and the key of the item at the start of `bytes`, or `None` if `bytes` is empty
/// or corrupt.
pub(crate) fn size_and_key(bytes: &[u8]) -> Option<(usize, &[u8])> {
    EncodedItem::read(bytes).map(|item| (item.size, item.key))
}
