//! An item as it stands in the heap, byte by byte.
//!
//! ```text
//! item = flags u8 · key length · value length, or number of what is held
//!      · [TTL class u8] · changed u64 · [granted u64] · [expires at u64] · key · [value]
//! ```
//! Lengths have 7 bits a byte, lowest first. The other numbers have a fixed width, for an item is read several times for each command.
//! `granted` stands there if it is not `changed`, `expires at` if there is a deadline, the TTL class if the key is lock-like.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Held, UNREADABLE};
use crate::base::stamp::NEVER;
use crate::types::value::{Inline, Record, TtlClass};
use crate::types::{length_and_rest, put_length};

/// Bytes of an item's flags and numbers.
const NUMBERS_BYTES_MAX: usize = 46;
const HAS_GRANTED: u8 = 1;
const HAS_DEADLINE: u8 = 2;
const IS_HELD: u8 = 4;
const IS_HASH: u8 = 8;
const IS_ZSET: u8 = 16;
const IS_LOCK: u8 = 32;
const IS_SET: u8 = 64;
/// A set of integers.
const IS_INTS: u8 = IS_SET | IS_HASH;
const FORM: u8 = IS_HASH | IS_ZSET | IS_SET;
const FLAGS_MAX: u8 = HAS_GRANTED | HAS_DEADLINE | IS_HELD | IS_LOCK | FORM;

/// An item as it stands in the heap.
pub(super) struct Parts<'a> {
    pub(super) key: &'a [u8],
    pub(super) expires_at: u64,
    pub(super) changed: u64,
    pub(super) granted: u64,
    pub(super) lock_ttl: Option<TtlClass>,
    /// What stands in the heap, or the number of what is held.
    pub(super) value: Result<Inline<'a>, u32>,
    /// Bytes of all of it.
    pub(super) size: usize,
}

/// Where the parts of an item stand.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    head: (u8, usize),
    key_bytes: usize,
    size: usize,
}

impl Layout {
    /// Writes deadline and revisions that fit into the bytes that begin with its item. Returns the offset of the first of them.
    #[inline]
    pub(super) fn write_facts(
        self,
        (expires_at, changed, granted): (u64, u64, u64),
        bytes: &mut [u8],
    ) -> usize {
        let (flags, length) = self.head;
        let value_bytes = if flags & IS_HELD == 0 { length } else { 0 };
        let mut at = self.size - value_bytes - self.key_bytes;
        let mut put_in_front = |number: u64| {
            at -= size_of::<u64>();
            bytes[at..at + size_of::<u64>()].copy_from_slice(&number.to_le_bytes());
        };
        if flags & HAS_DEADLINE != 0 {
            put_in_front(expires_at);
        }
        if flags & HAS_GRANTED != 0 {
            put_in_front(granted);
        }
        put_in_front(changed);
        at
    }
}

/// Takes a number off the front.
#[inline]
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

impl<'a> Parts<'a> {
    /// The item's contents, taken out of what is held; its bytes still stand there.
    #[inline]
    pub(super) fn take(&self, held: &mut Option<Box<Held>>) -> Record {
        let Self { expires_at, changed, granted, lock_ttl, .. } = *self;
        let value = match self.value {
            Ok(inline) => inline.to_value(),
            Err(number) => held.as_mut().and_then(|held| held.take(number)).expect(UNREADABLE),
        };
        Record { value, expires_at, changed, granted, lock_ttl }
    }

    /// An item with these contents, still without its key. A long value is taken out of them, and held.
    #[inline]
    pub(super) fn of(record: &'a mut Record, held: &mut Option<Box<Held>>) -> Self {
        let Record { expires_at, changed, granted, lock_ttl, .. } = *record;
        let value = if Inline::of(&record.value).is_some() {
            Ok(Inline::of(&record.value).expect("it was just checked"))
        } else {
            Err(held.get_or_insert_default().put(core::mem::take(&mut record.value)))
        };
        Self { key: &[], expires_at, changed, granted, lock_ttl, value, size: 0 }
    }

    /// Reads what begins here. None only where memory has failed. Inlined, for few callers need all of it.
    #[inline(always)]
    #[allow(clippy::inline_always)] // measured: docs/performance.md
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        let (flags, mut rest) = bytes.split_first().filter(|(flags, _)| **flags <= FLAGS_MAX)?;
        let mut length = || {
            let (length, behind) = length_and_rest(rest)?;
            rest = behind;
            Some(length)
        };
        let (key, value) = (length()?, length()?);
        let mut lock_ttl = None;
        if flags & IS_LOCK != 0 {
            let (class, behind) = rest.split_first()?;
            (lock_ttl, rest) = (TtlClass::from_byte(*class), behind);
        }
        let changed = number(&mut rest)?;
        let granted = if flags & HAS_GRANTED == 0 { changed } else { number(&mut rest)? };
        let expires_at = if flags & HAS_DEADLINE == 0 { NEVER } else { number(&mut rest)? };
        let (key, rest) = rest.split_at_checked(key)?;
        let (value, rest) = if flags & IS_HELD == 0 {
            let (value, rest) = rest.split_at_checked(value)?;
            let value = match flags & FORM {
                0 => Inline::String(value),
                IS_HASH => Inline::Hash(value),
                IS_ZSET => Inline::Zset(value),
                IS_SET => Inline::Set(value),
                IS_INTS => Inline::Ints(value),
                _ => return None,
            };
            (Ok(value), rest)
        } else if flags & FORM == 0 {
            (Err(value as u32), rest)
        } else {
            return None;
        };
        let size = bytes.len() - rest.len();
        Some(Self { key, expires_at, changed, granted, lock_ttl, value, size })
    }

    /// Its flags, and the length of its value or the number of what is held.
    #[inline]
    fn head(&self) -> (u8, usize) {
        let granted = if self.granted == self.changed { 0 } else { HAS_GRANTED };
        let deadline = if self.expires_at == NEVER { 0 } else { HAS_DEADLINE };
        let form = match self.value {
            Ok(Inline::String(_)) => 0,
            Ok(Inline::Hash(_)) => IS_HASH,
            Ok(Inline::Zset(_)) => IS_ZSET,
            Ok(Inline::Set(_)) => IS_SET,
            Ok(Inline::Ints(_)) => IS_INTS,
            Err(_) => IS_HELD,
        };
        let lock = if self.lock_ttl.is_some() { IS_LOCK } else { 0 };
        let length = self.value.map_or_else(|number| number as usize, |value| value.bytes().len());
        (granted | deadline | form | lock, length)
    }

    /// Of one that was read.
    #[inline]
    pub(super) fn layout(&self) -> Layout {
        Layout { head: self.head(), key_bytes: self.key.len(), size: self.size }
    }

    /// Whether its numbers and its value would stand where those of that item do.
    #[inline]
    pub(super) fn fits(&self, layout: Layout) -> bool {
        self.head() == layout.head
    }

    /// Writes them there, into the bytes that begin with that item. Its key stays.
    #[inline]
    pub(super) fn write_over(&self, layout: Layout, bytes: &mut [u8]) {
        let value = self.value.unwrap_or(Inline::NOTHING).bytes();
        bytes[layout.size - value.len()..layout.size].copy_from_slice(value);
        let facts = layout.write_facts((self.expires_at, self.changed, self.granted), bytes);
        if let Some(class) = self.lock_ttl {
            bytes[facts - 1] = class.byte();
        }
    }

    /// Writes what stands in the heap of it, into a buffer of which nothing else is needed.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let value = self.value.unwrap_or(Inline::NOTHING).bytes();
        out.clear();
        out.reserve(NUMBERS_BYTES_MAX + self.key.len() + value.len());
        let (flags, length) = self.head();
        out.push(flags);
        put_length(out, self.key.len());
        put_length(out, length);
        if let Some(class) = self.lock_ttl {
            out.push(class.byte());
        }
        out.extend_from_slice(&self.changed.to_le_bytes());
        if flags & HAS_GRANTED != 0 {
            out.extend_from_slice(&self.granted.to_le_bytes());
        }
        if flags & HAS_DEADLINE != 0 {
            out.extend_from_slice(&self.expires_at.to_le_bytes());
        }
        out.extend_from_slice(self.key);
        out.extend_from_slice(value);
    }
}

/// The size and the key of the item that these bytes begin with; none at their end, and where memory has failed.
pub(crate) fn size_and_key(bytes: &[u8]) -> Option<(usize, &[u8])> {
    Parts::read(bytes).map(|parts| (parts.size, parts.key))
}
