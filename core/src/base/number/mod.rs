//! Parses and prints numbers with Redis's strict rules. The results do not depend on the platform,
//! so all replicas agree.

mod double;
mod extended;

use alloc::vec::Vec;

pub(crate) use double::print_shortest;
pub use double::{parse_double, parse_double_loosely, print_digits, print_double, printed_as_int};
pub use extended::Extended;

/// The unit suffixes of a memory size, and their multipliers in bytes.
const MEMORY_UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("b", 1),
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// Parses a canonical decimal 64-bit integer like Redis's `string2ll`: no spaces, plus sign or
/// leading zeroes.
pub fn parse_int(bytes: &[u8]) -> Option<i64> {
    let (negative, digits) = match bytes {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, bytes),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut value: i64 = 0;
    for digit in digits {
        let digit = i64::from(digit.wrapping_sub(b'0'));
        if !(0..=9).contains(&digit) {
            return None;
        }
        value = value.checked_mul(10)?;
        value = if negative { value.checked_sub(digit)? } else { value.checked_add(digit)? };
    }
    Some(value)
}

/// Parses a size in bytes: a number with an optional case-insensitive suffix `k`, `m`, `g` (powers
/// of 1000) or `kb`, `mb`, `gb` (powers of 1024). As in Redis, missing digits mean 0 and overflow
/// saturates.
pub fn parse_memory(bytes: &[u8]) -> Option<u64> {
    let split = bytes.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(bytes.len());
    let (digits, unit) = bytes.split_at(split);
    let (_, unit) =
        MEMORY_UNITS.into_iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(unit))?;
    let digits = digits.iter().map(|digit| u64::from(digit - b'0'));
    let number = digits.fold(0, |sum: u64, digit| sum.saturating_mul(10).saturating_add(digit));
    Some(number.saturating_mul(unit))
}

/// Appends a decimal integer.
pub fn push_int(out: &mut Vec<u8>, value: i64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = value.unsigned_abs();
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(&digits[at..]);
}

/// Formats an integer as decimal bytes.
pub fn int_bytes(value: i64) -> Vec<u8> {
    let mut out = Vec::with_capacity(20);
    push_int(&mut out, value);
    out
}

/// Decodes a signed little-endian integer of up to eight bytes.
pub(crate) fn decode_signed_le(bytes: &[u8]) -> i64 {
    let negative = bytes.last().is_some_and(|byte| *byte >= 0x80);
    let start = if negative { -1 } else { 0 };
    bytes.iter().rev().fold(start, |number, byte| number << 8 | i64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts exactly the integers that Redis accepts.
    #[test]
    fn integers_are_strict() {
        for (text, value) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("+1", None),
            ("01", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
            ("99999999999999999999", None),
        ] {
            assert_eq!(parse_int(text.as_bytes()), value, "{text:?}");
        }
        for value in [0, 7, -7, i64::MAX, i64::MIN] {
            assert_eq!(parse_int(&int_bytes(value)), Some(value));
        }
    }
}
