//! JSON string escaping and argument parsing, compatible with redis-cli.

use steadfast_core::base::quoting::split_args;

/// Encodes `text` as a JSON string. Invalid UTF-8 is passed through unchanged.
pub(super) fn json(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() + 2);
    out.push(b'"');
    for byte in text {
        match byte {
            b'\\' | b'"' => out.extend([b'\\', *byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            8 => out.extend(b"\\b"),
            12 => out.extend(b"\\f"),
            0..=31 => out.extend(format!("\\u{byte:04x}").into_bytes()),
            other => out.push(*other),
        }
    }
    out.push(b'"');
    out
}

/// Parses a single, optionally quoted argument. Returns `None` unless the input contains exactly
/// one argument.
pub(super) fn unquoted(arg: &[u8]) -> Option<Vec<u8>> {
    let mut args = split_args(arg)?;
    if args.len() == 1 { args.pop() } else { None }
}

/// Parses a leading integer like C's `strtoll`, and returns it with the rest of the text. Returns 0
/// if there is no number.
pub(super) fn leading_number(text: &[u8]) -> (i64, &[u8]) {
    let from = text.trim_ascii_start();
    let (sign, digits) = match from {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] => (1, rest),
        _ => (1, from),
    };
    let length = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, rest) = digits.split_at(length);
    if digits.is_empty() {
        return (0, text);
    }
    let add = |sum: i64, digit: &u8| sum.saturating_mul(10).saturating_add(i64::from(digit - b'0'));
    (digits.iter().fold(0, add).saturating_mul(sign), rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_like_redis_cli() {
        assert_eq!(json("é\"\u{1}\n".as_bytes()), "\"é\\\"\\u0001\\n\"".as_bytes());
        assert_eq!(unquoted(br#""a\x00b""#), Some(b"a\0b".into()));
        assert_eq!(unquoted(b"a b"), None);
    }

    #[test]
    fn leading_number_stops_at_the_first_non_digit() {
        assert_eq!(leading_number(b" 12x"), (12, &b"x"[..]));
        assert_eq!(leading_number(b"-3"), (-3, &b""[..]));
        assert_eq!(leading_number(b"x"), (0, &b"x"[..]));
        assert_eq!(leading_number(b"99999999999999999999").0, i64::MAX);
    }
}
