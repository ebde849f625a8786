//! Words in a line: split and unquoted as Redis's `sdssplitargs` does it, quoted as its `sdscatrepr`. Inline commands, files of settings,
//! first lines of libraries, and what people are shown go by it.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

/// Splits a line; the words are put one after another into `out` and named by ranges. None if quotes do not match.
pub fn split(line: &[u8], out: &mut Vec<u8>, words: &mut Vec<Range<usize>>) -> Option<()> {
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
        rest = word(rest, out)?;
        words.push(start..out.len());
    }
}

/// The words of a line; none if its quotes do not match.
pub fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut text, mut places) = (Vec::new(), Vec::new());
    split(line, &mut text, &mut places)?;
    Some(places.into_iter().map(|place| text[place].to_vec()).collect())
}

/// A word in double quotes, with escapes for what is no printable ASCII.
pub fn quoted(word: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(word.len() + 2);
    out.push(b'"');
    for byte in word {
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

/// Reads one word; answers what follows.
fn word<'a>(mut rest: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return Some(rest),
            [first, ..] if first.is_ascii_whitespace() || *first == 0 => return Some(rest),
            [b'"', tail @ ..] => return closed(double_quoted(tail, out)?),
            [b'\'', tail @ ..] => return closed(single_quoted(tail, out)?),
            [first, tail @ ..] => {
                out.push(*first);
                tail
            }
        };
    }
}

/// A closing quote must be followed by a space or nothing.
fn closed(rest: &[u8]) -> Option<&[u8]> {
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
                let digit =
                    |hex: u8| char::from(hex).to_digit(16).expect("the guard checked it") as u8;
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

    /// Quotes and escapes.
    #[test]
    fn as_redis_splits() {
        let words = |line: &str| words(line.as_bytes());
        let some = |list: &[&str]| Some(list.iter().map(|word| word.as_bytes().to_vec()).collect());
        assert_eq!(words("  a  b\tc "), some(&["a", "b", "c"]));
        assert_eq!(words(r#"set "a b" 'c "d"' """#), some(&["set", "a b", "c \"d\"", ""]));
        assert_eq!(words(r#""\x41\n\"""#), some(&["A\n\""]));
        assert_eq!(words(r#""a"b"#), None);
        assert_eq!(words("'a"), None);
    }

    /// What is quoted reads as it was, whatever bytes it has.
    #[test]
    fn as_redis_quotes() {
        assert_eq!(quoted(b"a\"\\\n\x07\xff ~\x7f"), br#""a\"\\\n\a\xff ~\x7f""#);
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(words(&quoted(&all)), Some(vec![all]));
    }
}
