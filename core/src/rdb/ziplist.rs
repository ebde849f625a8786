//! Decodes ziplists and zipmaps, the encodings that Redis used for small collections before
//! listpacks.

use alloc::borrow::Cow;

use crate::base::number::{decode_signed_le, int_bytes};

const END: u8 = 0xFF;
/// Precedes a four-byte length.
const LONG_LENGTH_PREFIX: u8 = 0xFE;
/// The header holds the total size, the offset of the last entry and the entry count.
const HEADER_BYTES: usize = 10;
/// The sentinel stored in the header when the entry count does not fit in 16 bits.
const COUNT_UNKNOWN: u16 = u16::MAX;

type Element<'a> = Cow<'a, [u8]>;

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
        let (declared, tail) = read_length(rest)?;
        if declared != previous {
            return None;
        }
        let (element, remaining) = entry(tail)?;
        visit(element)?;
        rest = remaining;
        (seen, previous) = (seen + 1, start - remaining.len());
    }
    (count == COUNT_UNKNOWN || usize::from(count) == seen).then_some(())
}

fn read_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (&first, rest) = bytes.split_first()?;
    if first != LONG_LENGTH_PREFIX {
        return (first < LONG_LENGTH_PREFIX).then_some((usize::from(first), rest));
    }
    let (size, rest) = rest.split_first_chunk()?;
    Some((u32::from_le_bytes(*size) as usize, rest))
}

fn entry(bytes: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (&prefix, rest) = bytes.split_first()?;
    let int = |bytes: usize| {
        let (number, rest) = rest.split_at_checked(bytes)?;
        Some((Cow::Owned(int_bytes(decode_signed_le(number))), rest))
    };
    let (length, rest) = match prefix {
        0..0x40 => (usize::from(prefix), rest),
        0x40..0x80 => {
            let (&low, rest) = rest.split_first()?;
            (usize::from(prefix & 0x3F) << 8 | usize::from(low), rest)
        }
        0x80 => {
            let (length, rest) = rest.split_first_chunk()?;
            (u32::from_be_bytes(*length) as usize, rest)
        }
        0xC0 => return int(2),
        0xD0 => return int(4),
        0xE0 => return int(8),
        0xF0 => return int(3),
        0xFE => return int(1),
        0xF1..=0xFD => return Some((Cow::Owned(int_bytes(i64::from(prefix & 0x0F) - 1)), rest)),
        _ => return None,
    };
    rest.split_at_checked(length).map(|(text, rest)| (Cow::Borrowed(text), rest))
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
        let (length, tail) = read_length(rest)?;
        let (field, remaining) = tail.split_at_checked(length)?;
        let (length, tail) = read_length(remaining)?;
        let (&unused, remaining) = tail.split_first()?;
        let (value, tail) = remaining.split_at_checked(length)?;
        visit(field, value)?;
        rest = tail.get(usize::from(unused)..)?;
    }
    Some(())
}
