//! Decodes ziplists and zipmaps, the encodings that Redis used for small collections before
//! listpacks.

use alloc::borrow::Cow;

use super::Element;
use super::read::read_int;
use crate::base::bytes::read_array;
use crate::base::number::int_bytes;

const END: u8 = 0xFF;
/// Precedes a four-byte length.
const LONG_LENGTH_PREFIX: u8 = 0xFE;
/// The header holds the total size, the offset of the last entry and the entry count.
const HEADER_BYTES: usize = 10;
/// The sentinel stored in the header when the entry count does not fit in 16 bits.
const COUNT_UNKNOWN: u16 = u16::MAX;

/// Calls `visit` for each entry of a ziplist. Returns `None` if the ziplist is malformed or `visit`
/// returns `None`.
pub(super) fn for_each_entry<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(Element<'a>) -> Option<()>,
) -> Option<()> {
    let (header, mut rest) = bytes.split_at_checked(HEADER_BYTES)?;
    let length = u32::from_le_bytes(*header.first_chunk()?);
    let count = u16::from_le_bytes(*header.last_chunk()?);
    if length as usize != bytes.len() {
        return None;
    }
    let (mut seen, mut previous) = (0, 0);
    while rest != [END] {
        let start = rest.len();
        if read_length(&mut rest)? != previous {
            return None;
        }
        visit(read_entry(&mut rest)?)?;
        (seen, previous) = (seen + 1, start - rest.len());
    }
    (count == COUNT_UNKNOWN || usize::from(count) == seen).then_some(())
}

fn read_length(bytes: &mut &[u8]) -> Option<usize> {
    match *bytes.split_off_first()? {
        END => None,
        LONG_LENGTH_PREFIX => Some(u32::from_le_bytes(read_array(bytes)?) as usize),
        length => Some(usize::from(length)),
    }
}

fn read_entry<'a>(bytes: &mut &'a [u8]) -> Option<Element<'a>> {
    let prefix = *bytes.split_off_first()?;
    let length = match prefix {
        0..0x40 => usize::from(prefix),
        0x40..0x80 => usize::from(prefix & 0x3F) << 8 | usize::from(*bytes.split_off_first()?),
        0x80 => u32::from_be_bytes(read_array(bytes)?) as usize,
        0xC0 => return read_int(bytes, 2),
        0xD0 => return read_int(bytes, 4),
        0xE0 => return read_int(bytes, 8),
        0xF0 => return read_int(bytes, 3),
        0xFE => return read_int(bytes, 1),
        0xF1..=0xFD => return Some(Cow::Owned(int_bytes(i64::from(prefix & 0x0F) - 1))),
        _ => return None,
    };
    bytes.split_off(..length).map(Cow::Borrowed)
}

/// Calls `visit` for each field and value of a zipmap. Returns `None` if the zipmap is malformed or
/// `visit` returns `None`.
pub(super) fn for_each_zipmap_pair<'a>(
    bytes: &'a [u8],
    visit: &mut dyn FnMut(&'a [u8], &'a [u8]) -> Option<()>,
) -> Option<()> {
    // Skip the first byte, which is an entry count or an overflow marker.
    let (_, mut rest) = bytes.split_first()?;
    while rest != [END] {
        let length = read_length(&mut rest)?;
        let field = rest.split_off(..length)?;
        let (length, unused) = (read_length(&mut rest)?, *rest.split_off_first()?);
        visit(field, rest.split_off(..length)?)?;
        rest = rest.get(usize::from(unused)..)?;
    }
    Some(())
}
