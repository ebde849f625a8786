//! Generates RESTORE payloads in the plain RDB encodings, which predate the compact encodings of
//! small collections.

use steadfast_core::rdb::append_footer;

use crate::GeneratorRng;
use crate::keys::KeyClass;

fn push_text(body: &mut Vec<u8>, text: &[u8]) {
    body.push(u8::try_from(text.len()).expect("the string is short") & 0x3F);
    body.extend_from_slice(text);
}

/// Generates a payload for `class` with up to 300 distinct elements. The payload is occasionally
/// corrupted on purpose.
pub(crate) fn payload(rng: &mut GeneratorRng<'_>, class: KeyClass) -> Vec<u8> {
    let (kind, name) = match class {
        KeyClass::List => (1, ""),
        KeyClass::Set => (2, "m"),
        KeyClass::Hash => (4, "f"),
        KeyClass::SortedSet | KeyClass::LexSortedSet | KeyClass::Geo => (5, "m"),
        _ => (0, ""),
    };
    let mut body = vec![kind];
    if kind == 0 {
        push_text(&mut body, rng.below(1000).to_string().as_bytes());
    } else {
        let max_count = if rng.one_in(4) { 300 } else { 10 };
        let (count, start) = (1 + rng.below(max_count), rng.below(10));
        body.extend([0x40 | (count >> 8) as u8, count as u8]);
        for index in start..start + count {
            push_text(&mut body, format!("{name}{index}").as_bytes());
            match class {
                KeyClass::Hash => push_text(&mut body, &rng.numbered("", 10)),
                KeyClass::SortedSet => body.extend((rng.below(5) as f64).to_le_bytes()),
                KeyClass::LexSortedSet => body.extend(0f64.to_le_bytes()),
                _ => {}
            }
        }
    }
    if rng.one_in(10) {
        body[0] = 99; // an unknown type
    }
    finish(rng, body)
}

/// Appends the version and the checksum, and occasionally flips a bit.
pub(crate) fn finish(rng: &mut GeneratorRng<'_>, mut body: Vec<u8>) -> Vec<u8> {
    append_footer(&mut body, 10);
    if rng.one_in(12) {
        let index = rng.below(body.len());
        body[index] ^= 1;
    }
    body
}
