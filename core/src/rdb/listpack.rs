//! Redis's listpack format: the total size in bytes, an entry count, the entries and a terminator.
//! Each entry stores its length at both ends.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::Element;
use super::read::read_int;
use crate::base::bytes::read_prefixed;
use crate::base::number::{int_bytes, parse_int};
use crate::types::listpack_size::{HEADER_BYTES, backlen_bytes, entry_bytes};

const END: u8 = 0xFF;
/// The sentinel stored in the header when the entry count does not fit in 16 bits.
const COUNT_UNKNOWN: u16 = u16::MAX;

/// Builds a listpack.
pub(super) struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    pub(super) fn new() -> Self {
        Self { bytes: [0; HEADER_BYTES].into(), count: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the current size in bytes, including the terminator.
    pub(super) fn size(&self) -> usize {
        self.bytes.len() + 1
    }

    pub(super) fn put(&mut self, element: &[u8]) {
        let start = self.bytes.len();
        match parse_int(element) {
            Some(number) => self.put_int(number),
            None => self.put_string(element),
        }
        let size = self.bytes.len() - start;
        put_backlen(&mut self.bytes, size);
        debug_assert_eq!(
            self.bytes.len() - start,
            entry_bytes(element),
            "`entry_bytes` matches the encoded size"
        );
        self.count += 1;
    }

    fn put_int(&mut self, number: i64) {
        let wide = number.to_le_bytes();
        let (prefix, bytes) = match number {
            0..=127 => return self.bytes.push(number as u8),
            -4096..=4095 => {
                let bits = number as u16;
                return self.bytes.extend([0xC0 | (bits >> 8) as u8 & 0x1F, bits as u8]);
            }
            -0x8000..=0x7FFF => (0xF1, 2),
            -0x80_0000..=0x7F_FFFF => (0xF2, 3),
            -0x8000_0000..=0x7FFF_FFFF => (0xF3, 4),
            _ => (0xF4, 8),
        };
        self.bytes.push(prefix);
        self.bytes.extend_from_slice(&wide[..bytes]);
    }

    fn put_string(&mut self, element: &[u8]) {
        let length = element.len();
        match length {
            0..64 => self.bytes.push(0x80 | length as u8),
            64..4096 => self.bytes.extend([0xE0 | (length >> 8) as u8, length as u8]),
            _ => {
                self.bytes.push(0xF0);
                self.bytes.extend_from_slice(&(length as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(element);
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let count = u16::try_from(self.count).unwrap_or(COUNT_UNKNOWN);
        let length = (self.bytes.len() as u32).to_le_bytes();
        self.bytes[..4].copy_from_slice(&length);
        self.bytes[4..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

/// Appends the size of an entry in an encoding that can be read backward.
fn put_backlen(out: &mut Vec<u8>, size: usize) {
    let bytes = backlen_bytes(size);
    for at in (0..bytes).rev() {
        let more = if at + 1 == bytes { 0 } else { 0x80 };
        out.push((size >> (7 * at)) as u8 & 0x7F | more);
    }
}

/// Reads and validates the entries of a listpack.
pub(super) struct ListpackReader<'a> {
    rest: &'a [u8],
    count: u16,
    seen: usize,
}

impl<'a> ListpackReader<'a> {
    /// Returns `None` if the header is truncated or the size it declares does not match the input.
    pub(super) fn new(bytes: &'a [u8]) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let count = u16::from_le_bytes(*count);
        let fits = u32::from_le_bytes(*length) as usize == bytes.len();
        fits.then_some(Self { rest, count, seen: 0 })
    }

    fn entry(&mut self) -> Option<Element<'a>> {
        let mut rest = self.rest;
        let prefix = *rest.split_off_first()?;
        let element = match prefix {
            0..0x80 => Cow::Owned(int_bytes(i64::from(prefix))),
            0x80..0xC0 => Cow::Borrowed(rest.split_off(..usize::from(prefix & 0x3F))?),
            0xC0..0xE0 => {
                let (high, low) = ((prefix & 0x1F) << 3, *rest.split_off_first()?);
                Cow::Owned(int_bytes(i64::from((high as i8) >> 3) << 8 | i64::from(low)))
            }
            0xE0..0xF0 => {
                let length = u16::from_be_bytes([prefix & 0x0F, *rest.split_off_first()?]);
                Cow::Borrowed(rest.split_off(..usize::from(length))?)
            }
            0xF0 => Cow::Borrowed(read_prefixed(&mut rest)?),
            0xF1 => read_int(&mut rest, 2)?,
            0xF2 => read_int(&mut rest, 3)?,
            0xF3 => read_int(&mut rest, 4)?,
            0xF4 => read_int(&mut rest, 8)?,
            _ => return None,
        };
        let size = self.rest.len() - rest.len();
        let mut backlen = Vec::new();
        put_backlen(&mut backlen, size);
        self.rest = rest.strip_prefix(backlen.as_slice())?;
        self.seen += 1;
        Some(element)
    }

    /// Returns the next entry, `Some(None)` at the end, or `None` if the listpack is malformed.
    #[allow(clippy::option_option)] // distinguishes the end from an error
    pub(super) fn next_entry(&mut self) -> Option<Option<Element<'a>>> {
        if self.rest == [END] {
            let fits = self.count == COUNT_UNKNOWN || usize::from(self.count) == self.seen;
            return fits.then_some(None);
        }
        self.entry().map(Some)
    }
}
