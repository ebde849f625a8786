//! Parses and prints doubles, such as scores, the way Redis does.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Write;
use core::iter::repeat_n;

/// The largest magnitude at which a whole number is printed with all its digits.
const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
/// The maximum number of significant digits in exponent notation.
const EXPONENT_DIGITS_MAX: usize = 18;

/// Parses a double like C's `strtod`, with Redis's restrictions. Returns `None` for leading
/// whitespace, trailing bytes, NaN, overflow and underflow. Infinity is accepted.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    let text = core::str::from_utf8(text).ok()?;
    let unsigned = text.trim_prefix(['-', '+']);
    if let Some(digits) = hex_digits(unsigned) {
        let (value, underflowed) = parse_hex(digits)?;
        let value = if text.starts_with('-') { -value } else { value };
        return (value.is_finite() && !underflowed).then_some(value);
    }
    let is_number = unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.');
    let value: f64 = text.parse().ok().filter(|value: &f64| !value.is_nan())?;
    let mantissa = unsigned.split(['e', 'E']).next().expect("split yields at least one part");
    let underflowed = value == 0.0 && mantissa.contains(|digit| matches!(digit, '1'..='9'));
    (!is_number || (value.is_finite() && !underflowed)).then_some(value)
}

/// Parses a score range bound the way Redis does, accepting any input that `strtod` consumes
/// completely. Leading whitespace is skipped, and parsing stops at a NUL. An empty string is zero,
/// overflow gives infinity and underflow gives zero.
pub fn parse_double_loosely(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().expect("split yields at least one part");
    if text.is_empty() {
        return Some(0.0);
    }
    let is_space = |byte: char| byte == ' ' || ('\t'..='\r').contains(&byte);
    let text = core::str::from_utf8(text).ok()?.trim_start_matches(is_space);
    let unsigned = text.trim_prefix(['-', '+']);
    if let Some(digits) = hex_digits(unsigned) {
        let (value, _) = parse_hex(digits)?;
        return Some(if text.starts_with('-') { -value } else { value });
    }
    text.parse().ok().filter(|value: &f64| !value.is_nan())
}

fn hex_digits(unsigned: &str) -> Option<&str> {
    unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"))
}

/// Parses hexadecimal digits with an optional point and binary exponent. Also returns whether a
/// nonzero number underflowed to zero.
fn parse_hex(text: &str) -> Option<(f64, bool)> {
    let (digits, exponent) = match text.split_once(['p', 'P']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    // Keep 60 bits exactly. For rounding, it only matters whether any later bit is set.
    let (mut mantissa, mut scale) = (0_u64, exponent);
    for (at, digit) in whole.chars().chain(fraction.chars()).enumerate() {
        let digit = u64::from(digit.to_digit(16)?);
        scale = scale.checked_sub(if at < whole.len() { 0 } else { 4 })?;
        if mantissa >> 60 == 0 {
            mantissa = (mantissa << 4) | digit;
        } else {
            mantissa |= u64::from(digit != 0);
            scale = scale.checked_add(4)?;
        }
    }
    // The first factor is exact. After 128 further steps, every value is zero or infinite.
    let first = scale.clamp(-1022, 1023);
    let mut value = mantissa as f64 * f64::from_bits(((first + 1023) as u64) << 52);
    let step = if scale < 0 { 0.5 } else { 2.0 };
    for _ in 0..scale.abs_diff(first).min(128) {
        value *= step;
    }
    Some((value, value == 0.0 && mantissa != 0))
}

/// Returns `value` as an integer if [`print_double`] would print it as one. Most scores are
/// integers.
pub fn printed_as_int(value: f64) -> Option<i64> {
    let whole = value as i64;
    ((-INTEGER_MAX..=INTEGER_MAX).contains(&value) && value.to_bits() == (whole as f64).to_bits())
        .then_some(whole)
}

/// Prints a double like Redis 7.2 and later: a whole number up to 2^62 as an integer, and any other
/// with the fewest digits that parse back to the same value.
pub fn print_double(value: f64) -> String {
    if value.is_nan() {
        return String::from("nan");
    }
    if value.is_infinite() {
        return String::from(if value > 0.0 { "inf" } else { "-inf" });
    }
    if value == 0.0 {
        return String::from(if value.is_sign_negative() { "-0" } else { "0" });
    }
    printed_as_int(value).map_or_else(|| print_shortest(value), |whole| whole.to_string())
}

/// Prints a finite number other than zero with the fewest digits that identify it.
pub(crate) fn print_shortest(value: f64) -> String {
    const WRITES: &str = "writing to a string does not fail";
    // One buffer is edited in place, because allocations would take most of the time.
    let mut text = String::with_capacity(32);
    write!(text, "{:e}", value.abs()).expect(WRITES);
    let (mantissa, exponent) = text.rsplit_once('e').expect("`{:e}` prints an exponent");
    let exponent: i32 = exponent.parse().expect("`{:e}` prints a decimal exponent");
    text.truncate(mantissa.len());
    if text.len() > 1 {
        text.remove(1); // the point
    }
    let (count, point) = (text.len() as i32, exponent + 1);
    let shift = point - count; // the value is its digits times 10^shift
    if shift >= 0 && exponent.abs() < count + 7 {
        text.extend(repeat_n('0', shift as usize));
    } else if shift < 0 && (shift > -7 || exponent.abs() < 4) {
        if point <= 0 {
            text.insert_str(0, &"0.00000"[..(2 - point) as usize]);
        } else {
            text.insert(point as usize, '.');
        }
    } else {
        text.truncate(EXPONENT_DIGITS_MAX - usize::from(value < 0.0));
        if count > 1 {
            text.insert(1, '.');
        }
        write!(text, "e{exponent:+}").expect(WRITES);
    }
    if value < 0.0 {
        text.insert(0, '-');
    }
    text
}

/// Prints a number with at most `digits` significant digits, like `%g` in C. `digits` must not be 0.
/// NaN is printed without a sign.
pub fn print_digits(number: f64, digits: usize) -> String {
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_ascii_lowercase();
    };
    let trim = |text: &str| String::from(text.trim_end_matches('0').trim_end_matches('.'));
    let exponent: isize = exponent.parse().expect("an exponent is an integer");
    match (digits - 1).checked_add_signed(-exponent).filter(|_| exponent >= -4) {
        Some(0) => format!("{number:.0}"),
        Some(decimals) => trim(&format!("{number:.decimals$}")),
        None => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn parses_doubles_like_redis() {
        for (text, value) in [
            ("1", Some(1.0)),
            ("-1.5", Some(-1.5)),
            ("+3", Some(3.0)),
            (".5", Some(0.5)),
            ("5.", Some(5.0)),
            ("1e3", Some(1000.0)),
            ("0x10", Some(16.0)),
            ("-0X1.8p1", Some(-3.0)),
            ("inf", Some(f64::INFINITY)),
            ("-Infinity", Some(f64::NEG_INFINITY)),
            ("0e999999", Some(0.0)),
            ("4.9e-324", Some(5e-324)),
            ("1e-400", None),
            ("1e400", None),
            ("nan", None),
            ("", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
            ("0x", None),
            ("0xg", None),
            ("0x1p99999", None),
            ("--1", None),
        ] {
            assert_eq!(parse_double(text.as_bytes()), value, "{text:?}");
        }
        assert_eq!(parse_double(b"0x1fffffffffffff8"), Some(144_115_188_075_855_872.0));
    }

    #[test]
    fn parses_bounds_like_strtod() {
        for (text, value) in [
            ("", Some(0.0)),
            ("\0", Some(0.0)),
            ("1\0x", Some(1.0)),
            (" \t\x0b1.5", Some(1.5)),
            ("-1e400", Some(f64::NEG_INFINITY)),
            ("1e-400", Some(0.0)),
            ("0x1p99999", Some(f64::INFINITY)),
            ("-0x1p-99999", Some(0.0)),
            ("+inf", Some(f64::INFINITY)),
            ("-INFINITY", Some(f64::NEG_INFINITY)),
            (" ", None),
            ("1 ", None),
            ("nan", None),
            ("x", None),
            ("--1", None),
            ("(1", None),
        ] {
            assert_eq!(parse_double_loosely(text.as_bytes()), value, "{text:?}");
        }
    }

    #[test]
    fn prints_doubles_like_redis() {
        for (value, text) in [
            (3.0, "3"),
            (0.1, "0.1"),
            (-1.5, "-1.5"),
            (-0.0, "-0"),
            (1e15, "1000000000000000"),
            (1e16, "10000000000000000"),
            (1.7e18, "1700000000000000000"),
            (-177_101_116_729_724_928.0, "-177101116729724928"),
            (4_611_686_018_427_387_904.0, "4611686018427387904"),
            (5e18, "5e+18"),
            (12_345_678_901_234_567_890.0, "12345678901234567000"),
            (1e21, "1e+21"),
            (1.5e300, "1.5e+300"),
            (0.001, "0.001"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(print_double(value), text);
        }
        let mut rng = Rng::seeded(1);
        for _ in 0..20_000 {
            let value = f64::from_bits(rng.next());
            if !value.is_nan() {
                assert_eq!(parse_double(print_double(value).as_bytes()), Some(value));
            }
        }
    }

    #[test]
    fn formats_numbers_like_printf() {
        for (value, text) in [
            (1.0, "1"),
            (-3.0, "-3"),
            (0.1, "0.10000000000000001"),
            (1.5, "1.5"),
            (1e20, "1e+20"),
            (0.0, "0"),
            (-0.0, "-0"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (9_223_372_036_854_775_808.0, "9.2233720368547758e+18"),
            (123_456_789_012_345_678.0, "1.2345678901234568e+17"),
            (0.0001, "0.0001"),
            (0.000_01, "1.0000000000000001e-05"),
            (1e-7, "9.9999999999999995e-08"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(print_digits(value, 17), text);
        }
        for (value, text) in [(0.1, "0.1"), (1e14, "1e+14"), (1.0 / 3.0, "0.33333333333333")] {
            assert_eq!(print_digits(value, 14), text);
        }
        assert_eq!(print_digits(99.0, 1), "1e+02");
    }
}
