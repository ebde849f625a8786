//! The encoding of a stream entry.
//!
//! An entry starts with its ID, in an order-preserving encoding. Next comes a reference to its
//! field names: `n + 1` for shared name list `n`, or 0 if the names are stored inline with the
//! values. The values come last. Integers use only as many bytes as they need.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::id::{StreamId, put_ordered, read_ordered};
use crate::base::number::{decode_signed_le, int_bytes, parse_int};
use crate::types::packed::{PackedIter, put_length, size_of_entry, split_length};

/// A read-only view of a stream entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamEntry<'a> {
    pub(crate) id: StreamId,
    /// The shared field names, unless the names are inline.
    names: Option<&'a [u8]>,
    data: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// Decodes an entry. `find` returns the shared name list with a given number.
    pub(super) fn read(
        mut bytes: &'a [u8],
        find: impl FnOnce(u64) -> Option<&'a [u8]>,
    ) -> Option<Self> {
        let (id, names) = (StreamId::decode(&mut bytes)?, read_ordered(&mut bytes)?);
        let names =
            if let Some(number) = names.checked_sub(1) { Some(find(number)?) } else { None };
        Some(Self { id, names, data: bytes })
    }

    /// Returns the fields and their values in their original order.
    pub(crate) fn fields(self) -> EntryFields<'a> {
        EntryFields {
            names: self.names.map(|names| PackedIter::from_rank(names, 0)),
            data: self.data,
        }
    }
}

/// See [`StreamEntry::fields`].
#[derive(Clone, Debug)]
pub(crate) struct EntryFields<'a> {
    names: Option<PackedIter<'a>>,
    data: &'a [u8],
}

impl<'a> Iterator for EntryFields<'a> {
    type Item = (Cow<'a, [u8]>, Cow<'a, [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        let name = match &mut self.names {
            Some(names) => Cow::Borrowed(names.next()?),
            None => read_element(&mut self.data)?,
        };
        Some((name, read_element(&mut self.data)?))
    }
}

/// Encodes an entry from alternating field names and values. If `names` identifies a shared list of
/// names, only the values are stored.
pub(super) fn encode_entry(id: StreamId, names: Option<u64>, fields: &[&[u8]]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(
        StreamId::TYPICAL_BYTES
            + fields.iter().map(|element| size_of_entry(element.len())).sum::<usize>(),
    );
    id.encode(&mut entry);
    put_ordered(&mut entry, names.map_or(0, |number| number + 1));
    let (first, step) = if names.is_some() { (1, 2) } else { (0, 1) };
    fields.iter().skip(first).step_by(step).for_each(|element| put_element(&mut entry, element));
    entry
}

/// Appends a name or value. A string is prefixed with `2 * length`. An integer is stored in
/// little-endian order and prefixed with `2 * length + 1`.
fn put_element(out: &mut Vec<u8>, element: &[u8]) {
    let Some(number) = parse_int(element) else {
        put_length(out, element.len() * 2);
        out.extend_from_slice(element);
        return;
    };
    let bits = u64::BITS + 1 - (number ^ (number >> 63)).leading_zeros();
    let bytes = if number == 0 { 0 } else { bits.div_ceil(8) as usize };
    put_length(out, bytes * 2 + 1);
    out.extend_from_slice(&number.to_le_bytes()[..bytes]);
}

fn read_element<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let (length, rest) = split_length(bytes)?;
    let (element, rest) = rest.split_at_checked(length / 2)?;
    *bytes = rest;
    let is_number = length % 2 == 1;
    Some(if is_number {
        Cow::Owned(int_bytes(decode_signed_le(element)))
    } else {
        Cow::Borrowed(element)
    })
}

/// Returns whether `bytes` is a valid entry. Does not check that its shared name list exists.
pub(super) fn is_entry(bytes: &[u8]) -> bool {
    let entry = StreamEntry::read(bytes, |_| Some(&[]));
    let Some(StreamEntry { mut data, .. }) = entry else { return false };
    while !data.is_empty() {
        if read_element(&mut data).is_none() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_round_trip_and_integers_are_compact() {
        for (element, bytes) in [
            (&b""[..], 1),
            (b"text", 5),
            (b"0", 1),
            (b"-1", 2),
            (b"127", 2),
            (b"128", 3),
            (b"-128", 2),
            (b"-129", 3),
            (b"007", 4),
            (b"32767", 3),
            (b"1700000000000", 7),
            (b"9223372036854775807", 9),
            (b"-9223372036854775808", 9),
            (&[b'x'; 64], 66),
        ] {
            let mut out = Vec::new();
            put_element(&mut out, element);
            assert_eq!(out.len(), bytes, "{}", element.escape_ascii());
            let mut rest = &out[..];
            assert_eq!((read_element(&mut rest).as_deref(), rest.len()), (Some(element), 0));
        }
    }
}
