//! Splits a line into arguments like Redis's `sdssplitargs`, and quotes arguments like
//! `sdscatrepr`. Used for inline commands, configuration files, library shebang lines and
//! human-readable output.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

/// Splits `line`, appending the unquoted arguments to `out` and their positions to `ranges`.
/// Returns `None` if the quotes are unbalanced.
pub fn split(line: &[u8], out: &mut Vec<u8>, ranges: &mut Vec<Range<usize>>) -> Option<()> {
    let mut rest = line;
    loop {
        while let [first, tail @ ..] = rest
            && (first.is_ascii_whitespace() || *first == 0)
        {
            rest = tail;
        }
        if rest.is_empty() {
            return Some(());
        }
        let start = out.len();
        rest = parse_arg(rest, out)?;
        ranges.push(start..out.len());
    }
}

/// Returns the arguments of `line`, or `None` if its quotes are unbalanced.
pub fn split_args(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut text, mut ranges) = (Vec::new(), Vec::new());
    split(line, &mut text, &mut ranges)?;
    Some(ranges.into_iter().map(|range| text[range].to_vec()).collect())
}

/// Returns `arg` in double quotes, escaping all bytes that are not printable ASCII.
pub fn quoted(arg: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(arg.len() + 2);
    out.push(b'"');
    for byte in arg {
        match byte {
            b'\\' | b'"' => out.extend([b'\\', *byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            7 => out.extend(b"\\a"),
            8 => out.extend(b"\\b"),
            b' '..=b'~' => out.push(*byte),
            other => out.extend(format!("\\x{other:02x}").into_bytes()),
        }
    }
    out.push(b'"');
    out
}

/// Appends one argument to `out` and returns the rest of the line.
fn parse_arg<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return Some(rest),
            [first, ..] if first.is_ascii_whitespace() || *first == 0 => return Some(rest),
            [b'"', tail @ ..] => return check_after_quote(double_quoted(tail, out)?),
            [b'\'', tail @ ..] => return check_after_quote(single_quoted(tail, out)?),
            [first, tail @ ..] => {
                out.push(*first);
                tail
            }
        };
    }
}

/// A closing quote must be followed by a space or the end of the line.
fn check_after_quote(rest: &[u8]) -> Option<&[u8]> {
    rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest)
}

fn double_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return None,
            [b'"', tail @ ..] => return Some(tail),
            [b'\\', b'x', high, low, tail @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |hex: u8| {
                    char::from(hex).to_digit(16).expect("the match guard checked for hex digits")
                        as u8
                };
                out.push(digit(*high) * 16 + digit(*low));
                tail
            }
            [b'\\', escaped, tail @ ..] => {
                out.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                tail
            }
            [plain, tail @ ..] => {
                out.push(*plain);
                tail
            }
        };
    }
}

fn single_quoted<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return None,
            [b'\'', tail @ ..] => return Some(tail),
            [b'\\', b'\'', tail @ ..] => {
                out.push(b'\'');
                tail
            }
            [plain, tail @ ..] => {
                out.push(*plain);
                tail
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn splits_like_redis() {
        let split_line = |line: &str| split_args(line.as_bytes());
        let some = |list: &[&str]| Some(list.iter().map(|arg| arg.as_bytes().to_vec()).collect());
        assert_eq!(split_line("  a  b\tc "), some(&["a", "b", "c"]));
        assert_eq!(split_line(r#"set "a b" 'c "d"' """#), some(&["set", "a b", "c \"d\"", ""]));
        assert_eq!(split_line(r#""\x41\n\"""#), some(&["A\n\""]));
        assert_eq!(split_line(r#""a"b"#), None);
        assert_eq!(split_line("'a"), None);
    }

    #[test]
    fn quoting_round_trips() {
        assert_eq!(quoted(b"a\"\\\n\x07\xff ~\x7f"), br#""a\"\\\n\a\xff ~\x7f""#);
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(split_args(&quoted(&all)), Some(vec![all]));
    }
}
