//! Prints and parses numbers the way C and Redis do. The C library is not used, so every platform
//! gives the same results.

use std::fmt::NumBuffer;

use smallvec::SmallVec;
use steadfast_core::base::number::{print_digits, print_double};
use steadfast_core::level_1::print_score_at;

use crate::meter::{Meter, VALUE_INSTRUCTIONS};

/// The precision with which Lua converts numbers to strings.
pub(crate) const DIGITS: usize = 14;
/// The cost of a function such as `pow` or `log`, in instructions.
pub(crate) const MATH_INSTRUCTIONS: u64 = 16;
/// The cost of parsing a number of more than 19 digits, which may need arbitrary precision.
const LONG_NUMBER_INSTRUCTIONS: u64 = 2000;

/// A printed number.
pub(crate) type Digits = SmallVec<u8, 32>;

/// Replaces any NaN with the positive quiet NaN. CPUs differ in the sign and payload of the NaNs
/// they produce.
pub(crate) const fn canonical(value: f64) -> f64 {
    if value.is_nan() { f64::from_bits(0x7FF8 << 48) } else { value }
}

/// Rounds toward zero. A number that is out of range becomes `i64::MIN`, as in Redis on amd64.
pub(crate) fn truncate(number: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}

/// Returns the unbiased exponent field of `value`.
pub(crate) const fn binary_exponent(value: f64) -> i32 {
    ((value.to_bits() >> 52) & 0x7FF) as i32 - 1023
}

/// Takes a fast path if `value` is an integer whose magnitude is below `limit`, and otherwise calls
/// `print`.
#[inline]
fn print(value: f64, limit: f64, meter: &Meter<'_>, print: impl FnOnce() -> String) -> Digits {
    let whole = value as i64;
    if value.abs() < limit && (whole as f64).to_bits() == value.to_bits() {
        meter.charge(VALUE_INSTRUCTIONS);
        return Digits::from(whole.format_into(&mut NumBuffer::new()).as_bytes());
    }
    let exponent = if value == 0.0 { 0 } else { binary_exponent(value).unsigned_abs() };
    meter.charge(100 + u64::from(exponent));
    Digits::from(print().as_bytes())
}

/// Prints a command argument as Redis 7.2 and later do, so that an integer keeps all its digits.
pub(crate) fn print_argument(value: f64, meter: &Meter<'_>) -> Digits {
    let value = value + 0.0; // removes the sign of zero
    print(value, ((1_u64 << 62) as f64).next_up(), meter, || print_double(value))
}

/// Prints a double in a reply as RESP2 does.
pub(crate) fn print_score(value: f64, meter: &Meter<'_>) -> Digits {
    print(value, 1e15, meter, || print_score_at(meter.with_host(|host| host.level()), value))
}

/// Prints like `printf("%.{precision}g")`, for a precision from 1 to 14. NaN is printed without a
/// sign.
pub(crate) fn print_general(value: f64, precision: usize, meter: &Meter<'_>) -> Digits {
    print(value, 10_u64.pow(precision as u32) as f64, meter, || print_digits(value, precision))
}

/// Compares two numbers exactly, like `==` in C.
pub(crate) fn is_equal(left: f64, right: f64) -> bool {
    left.partial_cmp(&right) == Some(std::cmp::Ordering::Equal)
}

/// C's `isspace`.
pub(crate) const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

/// Parses the number at the start of `text` as `strtod` does. Returns the number and how many bytes
/// were consumed.
pub(crate) fn read_number(text: &[u8], meter: &Meter<'_>) -> Option<(f64, usize)> {
    let spaces = text.iter().take_while(|byte| is_space(**byte)).count();
    let text = &text[spaces..];
    // The parser may look at all of these bytes, even if they turn out not to be part of the
    // number.
    let candidate =
        text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.(_".contains(byte));
    let (scanned, digits) = candidate.fold((0, 0), |(scanned_bytes, digits), byte| {
        (scanned_bytes + 1, digits + u64::from(byte.is_ascii_digit()))
    });
    meter.charge(VALUE_INSTRUCTIONS + spaces as u64 + scanned);
    let (value, length) = parse(text)?;
    if digits > 19 {
        meter.charge(LONG_NUMBER_INSTRUCTIONS);
    }
    Some((value, spaces + length))
}

/// Parses a decimal or hexadecimal number, `inf` or `nan`.
fn parse(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let rest = text.get(sign..)?;
    let (value, length) =
        infinity_or_nan(rest).or_else(|| hexadecimal(rest)).or_else(|| decimal(rest))?;
    let value = if text.first() == Some(&b'-') { -value } else { value };
    Some((value, sign + length))
}

/// Returns whether `text` starts with `word`, ignoring case.
pub(crate) fn starts_with(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

fn infinity_or_nan(text: &[u8]) -> Option<(f64, usize)> {
    if starts_with(text, b"infinity") {
        return Some((f64::INFINITY, 8));
    }
    if starts_with(text, b"inf") {
        return Some((f64::INFINITY, 3));
    }
    if !starts_with(text, b"nan") {
        return None;
    }
    let inside = text.get(3..).and_then(|rest| rest.strip_prefix(b"("));
    let length = inside.and_then(|inside| {
        let end = inside.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_')?;
        (inside.get(end) == Some(&b')')).then_some(3 + 1 + end + 1)
    });
    Some((f64::NAN, length.unwrap_or(3)))
}

fn digits(text: &[u8], from: usize) -> usize {
    text.iter().skip(from).take_while(|byte| byte.is_ascii_digit()).count()
}

/// Parses an exponent that starts with `letter` at offset `at`. Returns its length in bytes and its
/// value, or zeros if there is none.
fn exponent(text: &[u8], at: usize, letter: u8) -> (usize, i32) {
    if !text.get(at).is_some_and(|byte| byte.eq_ignore_ascii_case(&letter)) {
        return (0, 0);
    }
    let sign = usize::from(matches!(text.get(at + 1), Some(b'-' | b'+')));
    let count = digits(text, at + 1 + sign);
    if count == 0 {
        return (0, 0);
    }
    let value = text.iter().skip(at + 1 + sign).take(count).fold(0_i32, |sum, digit| {
        sum.saturating_mul(10).saturating_add(i32::from(digit - b'0')).min(100_000)
    });
    (1 + sign + count, if text.get(at + 1) == Some(&b'-') { -value } else { value })
}

fn decimal(text: &[u8]) -> Option<(f64, usize)> {
    let whole = digits(text, 0);
    let mut length = whole;
    if text.get(whole) == Some(&b'.') {
        let fraction = digits(text, whole + 1);
        if whole + fraction > 0 {
            length += 1 + fraction;
        }
    }
    if length == 0 {
        return None;
    }
    length += exponent(text, length, b'e').0;
    let text = std::str::from_utf8(text.get(..length)?).ok()?;
    Some((text.parse().ok()?, length))
}

fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    if !starts_with(text, b"0x") {
        return None;
    }
    let (mut mantissa, mut scale, mut digit_count, mut seen_point) = (0_u64, 0_i32, 0_usize, false);
    let mut at = 2;
    while let Some(&byte) = text.get(at) {
        match char::from(byte).to_digit(16) {
            Some(digit) if mantissa >> 59 == 0 => {
                mantissa = (mantissa << 4) | u64::from(digit);
                scale = scale.saturating_sub(if seen_point { 4 } else { 0 });
                digit_count += 1;
            }
            Some(digit) => {
                // Excess digits only set a sticky bit, for correct rounding.
                mantissa |= u64::from(digit != 0);
                scale = scale.saturating_add(if seen_point { 0 } else { 4 });
                digit_count += 1;
            }
            None if byte == b'.' && !seen_point => seen_point = true,
            None => break,
        }
        at += 1;
    }
    if digit_count == 0 {
        return None; // Only the leading zero is parsed, as a decimal number.
    }
    let (length, power) = exponent(text, at, b'p');
    Some((scaled(mantissa as f64, scale.saturating_add(power)), at + length))
}

/// Returns `value` · 2^`power`.
fn scaled(mut value: f64, mut power: i32) -> f64 {
    power = power.clamp(-3000, 3000);
    while power != 0 && value != 0.0 && value.is_finite() {
        let step = power.clamp(-1000, 1000);
        value *= f64::from_bits(((1023 + step) as u64) << 52);
        power -= step;
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_numbers_like_strtod() {
        for (text, value, length) in [
            ("1", 1.0, 1),
            ("-1.5e3x", -1500.0, 6),
            ("1.", 1.0, 2),
            (".5", 0.5, 2),
            ("1e", 1.0, 1),
            ("1e+", 1.0, 1),
            ("0x10", 16.0, 4),
            ("0x1.8p1", 3.0, 7),
            ("0x", 0.0, 1),
            ("-Infinity", f64::NEG_INFINITY, 9),
            ("inf!", f64::INFINITY, 3),
            ("1e999", f64::INFINITY, 5),
            ("0x1p-1074", 5e-324, 9),
        ] {
            assert_eq!(parse(text.as_bytes()), Some((value, length)), "{text}");
        }
        assert_eq!(
            parse(b"nan(1x)").map(|(value, length)| (value.is_nan(), length)),
            Some((true, 7))
        );
        for text in ["", "-", ".", "x", "e5"] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }
}
