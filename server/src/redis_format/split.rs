//! Cuts a large value into parts while it is read, so that it is never whole in memory.
//!
//! A collection is cut before an element. The next part begins with a *prefix*: the bytes that
//! belong to no element that has been read, with each count reduced to the elements that are left.
//! Every part is therefore the beginning of a valid value, even inside a stream's consumer group.
//! Each part of a string is a string.

use std::io::Read;
use std::mem;

use steadfast_core::rdb::{expand_lzf, put_length};

use super::input::{InputReader, ReadError};

/// A part ends once its decompressed size has reached this.
pub(super) const PART_BYTES: usize = 128 << 10;
/// The maximum number of elements in a part. Adding one can copy a leaf of the value's tree.
const PART_ELEMENTS_MAX: usize = 1024;
/// How far back LZF data can refer.
const LZF_WINDOW_BYTES: usize = 8 << 10;
/// The most LZF data that one part can need. In the worst case, a byte takes two.
const LZF_PART_BYTES_MAX: usize = 2 * PART_BYTES + 64;

/// Receives each part except the last, and about its size after decompression.
type OnPart<'a> = &'a mut dyn FnMut(Vec<u8>, usize) -> Result<(), ReadError>;

/// The state of splitting one value. Its methods get the bytes of the current part as `kept`.
pub(super) struct Splitter<'a> {
    on_part: OnPart<'a>,
    prefix: Vec<u8>,
    /// The length that the current part had when `prefix` was last updated.
    covered: usize,
    elements: usize,
    /// The total length of the compressed strings in the current part.
    expanded_bytes: usize,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(on_part: OnPart<'a>) -> Self {
        Self { on_part, prefix: Vec::new(), covered: 0, elements: 0, expanded_bytes: 0 }
    }

    /// Returns about the size of the current part after decompression.
    pub(super) const fn decoded_bytes(&self, kept: &[u8]) -> usize {
        kept.len().saturating_add(self.expanded_bytes)
    }

    /// Records that the current part has a compressed string of this length.
    pub(super) const fn add_compressed(&mut self, length: u64) {
        // Longer strings are invalid. The limit keeps sums of sizes from overflowing.
        let length = if length < 1 << 32 { length as usize } else { 1 << 32 };
        self.expanded_bytes = self.expanded_bytes.saturating_add(length);
    }

    /// Call this before reading the count of a sequence. Returns the position of that count in the
    /// prefix.
    pub(super) fn begin_sequence(&mut self, kept: &[u8]) -> usize {
        self.prefix.extend_from_slice(&kept[self.covered..]);
        self.prefix.len()
    }

    /// Call this before each element of a sequence, and with 0 at its end.
    pub(super) fn set_elements_left(&mut self, position: usize, left: u64, kept: &[u8]) {
        self.prefix.truncate(position);
        put_length(&mut self.prefix, left);
        self.covered = kept.len();
    }

    /// Counts the next element. Starts a new part for it if `may_cut` is set and this one is full.
    pub(super) fn begin_element(
        &mut self,
        may_cut: bool,
        kept: &mut Vec<u8>,
    ) -> Result<(), ReadError> {
        let bytes = self.decoded_bytes(kept);
        if may_cut
            && (bytes >= PART_BYTES + self.prefix.len() || self.elements >= PART_ELEMENTS_MAX)
        {
            (self.on_part)(mem::replace(kept, self.prefix.clone()), bytes)?;
            (self.covered, self.elements, self.expanded_bytes) = (kept.len(), 0, 0);
        }
        self.elements += 1;
        Ok(())
    }

    /// Reads the `stored` bytes of a string, and returns its last part. `length` is the length of
    /// the string if the bytes are compressed.
    pub(super) fn split_string(
        &mut self,
        input: &mut InputReader<impl Read>,
        mut stored: u64,
        length: Option<u64>,
    ) -> Result<Vec<u8>, ReadError> {
        self.expanded_bytes = 0;
        let (mut unread, mut text, mut total) = (Vec::new(), Vec::new(), 0);
        loop {
            let wanted = if length.is_some() { LZF_PART_BYTES_MAX } else { PART_BYTES };
            let count = stored.min((wanted - unread.len()) as u64);
            input.consume(count, &mut |chunk| unread.extend_from_slice(chunk))?;
            stored -= count;

            text.drain(..text.len().saturating_sub(LZF_WINDOW_BYTES));
            let (start, mut rest) = (text.len(), &unread[..]);
            let next = match length {
                Some(_) => {
                    expand_lzf(&mut rest, &mut text, start + PART_BYTES).map(|()| &text[start..])
                }
                None => Some(mem::take(&mut rest)),
            };
            let is_last = stored == 0 && rest.is_empty();
            total += next.map_or(0, <[u8]>::len) as u64;
            let next = next.filter(|_| {
                length.is_none_or(|length| is_last == (total >= length) && total <= length)
            });
            let next = next.ok_or_else(|| input.damaged("a string cannot be decompressed"))?;

            let mut part = vec![0]; // the type of a string
            put_length(&mut part, next.len() as u64);
            part.extend_from_slice(next);
            if is_last {
                return Ok(part);
            }
            (self.on_part)(part, next.len())?;
            unread.drain(..unread.len() - rest.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use steadfast_core::rdb::decode_string;

    use super::*;

    /// Returns the string that the parts of this LZF data make.
    fn split(packed: &[u8], length: usize) -> Result<Vec<u8>, ReadError> {
        let mut parts = Vec::new();
        let mut on_part = |part, _| {
            parts.push(part);
            Ok(())
        };
        let (input, length) = (&mut InputReader::new(packed, 0), Some(length as u64));
        let last = Splitter::new(&mut on_part).split_string(input, packed.len() as u64, length)?;
        assert!(parts.len() > 3 && parts.iter().all(|part| part.len() < PART_BYTES + 300));
        Ok(parts
            .iter()
            .chain([&last])
            .flat_map(|it| decode_string(&it[1..]).expect("a string"))
            .collect())
    }

    #[test]
    fn compressed_string_is_split_across_its_references() {
        // Literals of one byte, and then references of 264 bytes to the farthest position.
        let mut packed: Vec<u8> = (0..300_000_u32).flat_map(|at| [0, (at % 251) as u8]).collect();
        packed.extend([0xFF; 3].repeat(2000));
        let mut expected = Vec::new();
        expand_lzf(&mut &packed[..], &mut expected, usize::MAX).expect("the data is valid");
        assert!(split(&packed, expected.len()).is_ok_and(|found| found == expected));
        for wrong in [expected.len() - 1, expected.len() + 1, PART_BYTES + 1] {
            assert!(matches!(split(&packed, wrong), Err(ReadError::Damaged { .. })));
        }
    }
}
