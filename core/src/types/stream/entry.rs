//! An entry of a stream as its bytes: its id, in the order of ids; the number of its fields' names plus one, or 0 where these stand with
//! their values; the values. Whole numbers take as many bytes as they need.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::id::{Id, ordered, put_ordered};
use crate::base::number::{int_bytes, parse_int, signed};
use crate::types::packed::{Entries, length_and_rest, put_length, size_of_entry};

/// An entry to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) id: Id,
    /// The names of its fields, if it refers to them.
    names: Option<&'a [u8]>,
    words: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Reads one whose names `find` knows.
    pub(super) fn read(
        mut bytes: &'a [u8],
        find: impl FnOnce(u64) -> Option<&'a [u8]>,
    ) -> Option<Self> {
        let (id, names) = (Id::take(&mut bytes)?, ordered(&mut bytes)?);
        let names =
            if let Some(number) = names.checked_sub(1) { Some(find(number)?) } else { None };
        Some(Self { id, names, words: bytes })
    }

    /// Its fields with their values, in the order in which they came.
    pub(crate) fn fields(self) -> Fields<'a> {
        Fields { names: self.names.map(|names| Entries::from_rank(names, 0)), words: self.words }
    }
}

/// See [`Entry::fields`].
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    names: Option<Entries<'a>>,
    words: &'a [u8],
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Cow<'a, [u8]>, Cow<'a, [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        let name = match &mut self.names {
            Some(names) => Cow::Borrowed(names.next()?),
            None => take_word(&mut self.words)?,
        };
        Some((name, take_word(&mut self.words)?))
    }
}

/// The bytes of an entry: names and values in turns, or, if there is a number for its names, its values alone.
pub(super) fn entry_bytes(id: Id, names: Option<u64>, words: &[&[u8]]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(
        Id::BYTES_USUAL + words.iter().map(|word| size_of_entry(word.len())).sum::<usize>(),
    );
    id.put(&mut entry);
    put_ordered(&mut entry, names.map_or(0, |number| number + 1));
    let (first, step) = if names.is_some() { (1, 2) } else { (0, 1) };
    words.iter().skip(first).step_by(step).for_each(|word| put_word(&mut entry, word));
    entry
}

/// Appends a word behind its length, doubled; behind that of a whole number, which has one more, its bytes, the lowest first.
fn put_word(out: &mut Vec<u8>, word: &[u8]) {
    let Some(number) = parse_int(word) else {
        put_length(out, word.len() * 2);
        out.extend_from_slice(word);
        return;
    };
    let bits = u64::BITS + 1 - (number ^ (number >> 63)).leading_zeros();
    let bytes = if number == 0 { 0 } else { bits.div_ceil(8) as usize };
    put_length(out, bytes * 2 + 1);
    out.extend_from_slice(&number.to_le_bytes()[..bytes]);
}

fn take_word<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let (length, rest) = length_and_rest(bytes)?;
    let (word, rest) = rest.split_at_checked(length / 2)?;
    *bytes = rest;
    let is_number = length % 2 == 1;
    Some(if is_number { Cow::Owned(int_bytes(signed(word))) } else { Cow::Borrowed(word) })
}

/// Whether these bytes are an entry.
pub(super) fn is_entry(bytes: &[u8], names: impl Fn(u64) -> bool) -> bool {
    let nothing: &[u8] = &[];
    let entry = Entry::read(bytes, |number| names(number).then_some(nothing));
    let Some(Entry { mut words, .. }) = entry else { return false };
    while !words.is_empty() {
        if take_word(&mut words).is_none() {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Words come out as they went in, and whole numbers take little.
    #[test]
    fn words_are_read_as_they_were_written() {
        for (word, bytes) in [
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
            put_word(&mut out, word);
            assert_eq!(out.len(), bytes, "{}", word.escape_ascii());
            let mut rest = &out[..];
            assert_eq!((take_word(&mut rest).as_deref(), rest.len()), (Some(word), 0));
        }
    }
}
