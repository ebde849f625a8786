//! Converts compressed strings. Loads and moves carry their frames in an RDB type of our own, and files for
//! Redis have them in LZF. A *payload* is an RDB type and a value.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::read::RdbDecoder;
use super::write::{put_bytes, put_length};
use super::{decode_string, lzf, rdb_type};
use crate::base::budget::Budget;
use crate::base::compression::{Frame, LENGTHS, LEVEL, compress};
use crate::base::cost::Work;

/// Begins an RDB string in LZF.
const LZF_STRING: u8 = 0xC3;

/// Appends the payload of a frame.
pub(super) fn put_frame(out: &mut Vec<u8>, frame: Frame<'_>) {
    out.push(rdb_type::FRAME);
    put_bytes(out, frame.0);
}

/// Returns the frame in a payload, if it has one.
pub fn frame_of_payload(payload: &[u8]) -> Option<Frame<'_>> {
    let (budget, work) = (Budget::default(), Work::default());
    match RdbDecoder::new(payload.strip_prefix(&[rdb_type::FRAME])?, &budget, &work).string()? {
        Cow::Borrowed(frame) => Some(Frame(frame)),
        Cow::Owned(_) => None,
    }
}

/// Returns the payload of a string's frame. Returns `None` if the string is not worth compressing, or if
/// `payload` has another type.
pub fn compress_payload(payload: &[u8]) -> Option<Vec<u8>> {
    let string = payload.strip_prefix(&[rdb_type::STRING])?;
    let may_be_long = string.len() >= *LENGTHS.start() || string.first() == Some(&LZF_STRING);
    let frame = compress(&may_be_long.then(|| decode_string(string))??, LEVEL)?;
    let mut out = Vec::new();
    put_frame(&mut out, Frame(&frame));
    Some(out)
}

/// Returns a payload that Redis can read for the string in `frame`, unless the frame is damaged.
pub fn expand_payload(frame: Frame<'_>) -> Option<Vec<u8>> {
    let (text, mut out) = (frame.expand()?, Vec::from([rdb_type::STRING]));
    let mut packed = Vec::with_capacity(text.len());
    lzf::compress(&text, &mut packed);
    if packed.len() < text.len() {
        out.push(LZF_STRING);
        put_length(&mut out, packed.len() as u64);
        put_length(&mut out, text.len() as u64);
        out.extend_from_slice(&packed);
    } else {
        put_bytes(&mut out, &text);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn string_survives_each_conversion() {
        let mut rng = Rng::seeded(1);
        // Letters without repetitions shrink only by their entropy, which LZF does not use.
        let letters: Vec<u8> = (0..3000).map(|_| b'0' + (rng.next() % 64) as u8).collect();
        for (text, is_lzf) in [(b"row, ".repeat(600), true), (letters, false)] {
            let mut plain = Vec::from([rdb_type::STRING]);
            put_bytes(&mut plain, &text);
            let compressed = compress_payload(&plain).expect("the text shrinks");
            let for_redis = frame_of_payload(&compressed).and_then(expand_payload);
            let for_redis = for_redis.expect("the frame is valid");
            assert_eq!(for_redis[1] == LZF_STRING, is_lzf);
            assert!(decode_string(&for_redis[1..]) == Some(text));
            assert!(compress_payload(&for_redis) == Some(compressed));
            assert_eq!(frame_of_payload(&plain), None);
        }
    }
}
