//! The compressed form of a string: one Zstandard frame that states the length of its content.
//!
//! The encoder's output can change between versions, so only gateways and tools call [`compress`]. The log,
//! the state and snapshots have the frame, whose content is fixed by RFC 8878.
//!
//! A frame is padded to a sixteenth of its content. Every limit on stored or logged bytes therefore also
//! bounds the bytes that they expand to.

use alloc::vec::Vec;
use core::cell::RefCell;
use core::ops::RangeInclusive;
use std::io::Cursor;

use zstd_safe::{CCtx, DCtx};

/// The lengths of the strings that are compressed. A shorter one may be the token of a lock, and gains
/// little. A longer one would take too long to expand for a command that reads a part of it.
pub const LENGTHS: RangeInclusive<usize> = 513..=1 << 20;
/// The fastest level that still codes the entropy of single bytes, which text and numbers need.
pub const LEVEL: i32 = 1;
/// The most that a string can be longer than its frame, as a factor.
const RATIO_MAX: usize = 16;
/// A frame must save `1 / SAVING_DIVISOR` of its string.
const SAVING_DIVISOR: usize = 8;
/// Begins a skippable frame. The length of its content follows.
const PADDING_MAGIC: u32 = 0x184D_2A50;

std::thread_local! {
    // Creating a context takes longer than using it. No result depends on its earlier use.
    static ENCODER: RefCell<CCtx<'static>> = RefCell::default();
    static DECODER: RefCell<DCtx<'static>> = RefCell::default();
}

/// Returns the frame of `text` at a Zstandard `level`, unless its length is not in [`LENGTHS`] or it does
/// not shrink enough.
pub fn compress(text: &[u8], level: i32) -> Option<Vec<u8>> {
    if !LENGTHS.contains(&text.len()) {
        return None;
    }
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(text.len()));
    ENCODER.with_borrow_mut(|encoder| encoder.compress(&mut frame, text, level)).ok()?;
    if let missing @ 1.. = text.len().div_ceil(RATIO_MAX).saturating_sub(frame.len()) {
        frame.extend([PADDING_MAGIC, missing as u32].map(u32::to_le_bytes).as_flattened());
        frame.resize(frame.len() + missing, 0);
    }
    (frame.len() <= text.len() - text.len() / SAVING_DIVISOR).then_some(frame)
}

/// The bytes of a compressed string, which may be damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a>(pub &'a [u8]);

impl Frame<'_> {
    /// Returns the length of the string, or 0 if the frame's header is invalid.
    pub fn length(self) -> usize {
        let length = zstd_safe::get_frame_content_size(self.0).ok().flatten();
        let is_valid = |it: &usize| {
            LENGTHS.contains(it) && (it.div_ceil(RATIO_MAX)..*it).contains(&self.0.len())
        };
        length.and_then(|it| usize::try_from(it).ok()).filter(is_valid).unwrap_or(0)
    }

    /// Appends the string to `out`. If the frame is damaged, appends nothing and returns false.
    #[must_use]
    pub fn expand_into(self, out: &mut Vec<u8>) -> bool {
        let (start, length) = (out.len(), self.length());
        out.reserve(length);
        let mut end = Cursor::new(&mut *out);
        end.set_position(start as u64);
        let is_valid = length > 0
            && DECODER.with_borrow_mut(|it| it.decompress(&mut end, self.0)) == Ok(length);
        if !is_valid {
            out.truncate(start);
        }
        is_valid
    }

    /// Returns the string, unless the frame is damaged.
    pub fn expand(self) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        self.expand_into(&mut text).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use super::*;
    use crate::xxh3::xxh3_64;

    fn text(length: usize) -> Vec<u8> {
        (0..).flat_map(|it| format!("row {it},").into_bytes()).take(length).collect()
    }

    #[test]
    fn only_strings_that_gain_are_compressed() {
        let (min, max) = LENGTHS.into_inner();
        for (length, is_compressed) in
            [(min - 1, false), (min, true), (max, true), (max + 1, false)]
        {
            let expanded = compress(&text(length), LEVEL).and_then(|it| Frame(&it).expand());
            assert!(expanded == is_compressed.then(|| text(length)), "{length}");
        }
        let noise: Vec<u8> = (0..4000_u32).map(|it| xxh3_64(&it.to_le_bytes()) as u8).collect();
        assert_eq!(compress(&noise, LEVEL), None);
    }

    #[test]
    fn frame_has_a_sixteenth_of_its_string() {
        let zeros = vec![0; 100_000];
        let frame = compress(&zeros, LEVEL).expect("zeros shrink");
        assert!((6250..6300).contains(&frame.len()) && Frame(&frame).expand() == Some(zeros));
        let unpadded = zstd_safe::find_frame_compressed_size(&frame).expect("the frame is valid");
        assert_eq!(
            (Frame(&frame[..unpadded]).length(), Frame(&frame[..unpadded]).expand()),
            (0, None)
        );
    }

    #[test]
    fn damaged_frame_appends_nothing() {
        let frame = compress(&text(2000), LEVEL).expect("text shrinks");
        let cut = (0..frame.len()).map(|end| frame[..end].to_vec());
        for damaged in cut.chain([frame.repeat(2), [&frame[..], b"x"].concat()]) {
            let mut out = Vec::with_capacity(10_000);
            out.push(7);
            assert!(!Frame(&damaged).expand_into(&mut out) && out == [7]);
        }
        let mut out = vec![7];
        assert!(Frame(&frame).expand_into(&mut out) && out == [&[7], &text(2000)[..]].concat());
    }
}
