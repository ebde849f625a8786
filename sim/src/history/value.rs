//! Replies as a client sees them, and the simulator's own small RESP codec. It supports RESP2, plus
//! RESP3 nulls, maps and pushes.

use crate::trace::readable;

/// A reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// `+text`
    Simple(String),
    /// `-text`
    Error(String),
    /// `:number`
    Int(i64),
    /// `$…`
    Bulk(Vec<u8>),
    /// `$-1` and `*-1`
    Nil,
    /// `*…`
    Array(Vec<Self>),
}

/// The arguments of a command, including its name.
pub type Argv = Vec<Vec<u8>>;

/// Builds an `Argv` from byte slices.
pub fn argv<const N: usize>(args: [&[u8]; N]) -> Argv {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// Returns the arguments of a command as slices, for use in patterns.
pub fn slices(argv: &Argv) -> Vec<&[u8]> {
    argv.iter().map(Vec::as_slice).collect()
}

/// Formats a command for display.
pub fn readable_argv(argv: &Argv) -> String {
    let args: Vec<String> = argv.iter().map(|arg| readable(arg)).collect();
    args.join(" ")
}

impl Value {
    /// `+OK`
    pub fn ok() -> Self {
        Self::Simple("OK".to_owned())
    }

    /// Returns the elements of an array. Any other reply has none.
    pub fn elements(&self) -> &[Self] {
        if let Self::Array(elements) = self { elements } else { &[] }
    }

    /// Returns the bytes of a bulk string, or no bytes for any other reply.
    pub fn bytes(&self) -> &[u8] {
        if let Self::Bulk(bytes) = self { bytes } else { &[] }
    }

    /// Returns an integer reply, or the number in a bulk string.
    pub fn number(&self) -> Option<i64> {
        match self {
            Self::Int(number) => Some(*number),
            other => std::str::from_utf8(other.bytes()).ok()?.parse().ok(),
        }
    }

    /// Returns the value of a field in an array of alternating names and values, or nil.
    pub fn field(&self, name: &[u8]) -> &Self {
        let (pairs, _) = self.elements().as_chunks::<2>();
        pairs.iter().find(|[field, _]| field.bytes() == name).map_or(&Self::Nil, |[_, value]| value)
    }

    /// Returns whether the reply is an error that starts with `prefix`.
    pub fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(prefix))
    }

    /// Formats the reply for the trace.
    pub fn readable(&self) -> String {
        match self {
            Self::Simple(text) => format!("+{text}"),
            Self::Error(text) => format!("-{text}"),
            Self::Int(number) => format!(":{number}"),
            Self::Bulk(bytes) => format!("\"{}\"", readable(bytes)),
            Self::Nil => "nil".to_owned(),
            Self::Array(items) => {
                let items: Vec<String> = items.iter().map(Self::readable).collect();
                format!("[{}]", items.join(", "))
            }
        }
    }

    /// Returns the approximate size of the encoded reply in bytes.
    pub fn wire_size(&self) -> usize {
        const FRAME: usize = 16;
        FRAME
            + match self {
                Self::Simple(text) | Self::Error(text) => text.len(),
                Self::Int(_) | Self::Nil => 0,
                Self::Bulk(bytes) => bytes.len(),
                Self::Array(items) => items.iter().map(Self::wire_size).sum(),
            }
    }

    /// Returns whether two replies are equivalent. Errors are compared only by their code, because
    /// that is what clients act on.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Error(one), Self::Error(two)) => code(one) == code(two),
            (Self::Array(one), Self::Array(two)) => {
                one.len() == two.len()
                    && one.iter().zip(two).all(|(one, two)| one.is_equivalent(two))
            }
            _ => self == other,
        }
    }
}

/// Returns the bytes from `start` to `end` inclusive, like `GETRANGE`. Negative offsets count from
/// the end.
pub fn range(bytes: &[u8], start: i64, end: i64) -> Vec<u8> {
    let length = bytes.len() as i64;
    let from_front = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let (start, end) = (from_front(start), from_front(end).min(length - 1));
    bytes.get(start as usize..(end + 1).max(0) as usize).unwrap_or_default().to_vec()
}

/// Writes `new` at `offset` and fills any gap with zeros, like `SETRANGE`.
pub fn overwrite(bytes: &mut Vec<u8>, offset: usize, new: &[u8]) {
    bytes.resize(bytes.len().max(offset + new.len()), 0);
    if let Some(target) = bytes.get_mut(offset..offset + new.len()) {
        target.copy_from_slice(new);
    }
}

/// Returns the code of an error, which is its first word.
pub fn code(text: &str) -> &str {
    text.split(' ').next().unwrap_or_default()
}

/// Appends the RESP encoding of a command to `out`.
pub fn encode_command(out: &mut Vec<u8>, argv: &Argv) {
    out.extend(format!("*{}\r\n", argv.len()).bytes());
    for arg in argv {
        out.extend(format!("${}\r\n", arg.len()).bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// The result of parsing buffered input.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A reply and the number of bytes that it occupies.
    Value(Value, usize),
    /// The reply is incomplete.
    NeedMore,
    /// The input is not valid RESP.
    Malformed,
}

/// Parses one reply from the start of `bytes`.
pub fn parse(bytes: &[u8]) -> Parsed {
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return Parsed::NeedMore;
    };
    let Some((kind, line)) = bytes.get(..end).and_then(|line| line.split_first()) else {
        return Parsed::Malformed;
    };
    let text = String::from_utf8_lossy(line).into_owned();
    let after = end + 2;
    match kind {
        b'+' => Parsed::Value(Value::Simple(text), after),
        b'-' => Parsed::Value(Value::Error(text), after),
        b':' => text
            .parse()
            .map_or(Parsed::Malformed, |number| Parsed::Value(Value::Int(number), after)),
        b'_' if line.is_empty() => Parsed::Value(Value::Nil, after), // RESP3
        b'%' => match text.parse::<i64>() {
            // a RESP3 map, flattened as in RESP2
            Ok(count @ 0..=0xFFFF) => array(bytes, after, count * 2),
            _ => Parsed::Malformed,
        },
        b'$' | b'*' | b'>' => match (text.parse::<i64>(), kind) {
            (Ok(-1), _) => Parsed::Value(Value::Nil, after),
            (Ok(length @ 0..), b'$') => bulk(bytes, after, length as usize),
            (Ok(count @ 0..), _) => array(bytes, after, count),
            _ => Parsed::Malformed,
        },
        _ => Parsed::Malformed,
    }
}

fn bulk(bytes: &[u8], start: usize, length: usize) -> Parsed {
    match (bytes.get(start..start + length), bytes.get(start + length..start + length + 2)) {
        (Some(body), Some(b"\r\n")) => {
            Parsed::Value(Value::Bulk(body.to_vec()), start + length + 2)
        }
        (Some(_), Some(_)) => Parsed::Malformed,
        _ => Parsed::NeedMore,
    }
}

fn array(bytes: &[u8], mut at: usize, count: i64) -> Parsed {
    let mut items = Vec::new();
    for _ in 0..count {
        match parse(bytes.get(at..).unwrap_or_default()) {
            Parsed::Value(value, used) => {
                items.push(value);
                at += used;
            }
            other => return other,
        }
    }
    Parsed::Value(Value::Array(items), at)
}

/// Finds the end of a reply that arrives in chunks, without rescanning the elements that are
/// already complete.
#[derive(Debug, Default)]
pub struct ReplyScanner {
    /// The offset of the next value.
    offset: usize,
    /// The number of values expected after the next one. Negative once the reply is complete.
    remaining: i64,
}

impl ReplyScanner {
    /// Returns whether the reply continues beyond `bytes`. Each call must pass all bytes received
    /// so far. For malformed input, this also returns false eventually.
    pub fn needs_more(&mut self, bytes: &[u8]) -> bool {
        while self.remaining >= 0 {
            let rest = bytes.get(self.offset..).unwrap_or_default();
            let Some(end) = rest.windows(2).position(|pair| pair == b"\r\n") else { return true };
            let line = rest.get(..end).and_then(|line| std::str::from_utf8(line).ok());
            let number = line.and_then(|line| line.get(1..)?.parse::<i64>().ok()).unwrap_or(0);
            let (length, children) = match rest.first() {
                Some(b'$') if number >= 0 => (number as usize + 2, 0),
                Some(b'*' | b'>') => (0, number.max(0)),
                Some(b'%') => (0, number.saturating_mul(2).max(0)),
                _ => (0, 0),
            };
            let next = self.offset + end + 2 + length;
            if next > bytes.len() {
                return true;
            }
            self.offset = next;
            self.remaining = self.remaining.saturating_add(children) - 1;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parser_distinguishes_partial_complete_and_malformed_replies() {
        let wire = b"*4\r\n$3\r\na\r\n\r\n:-5\r\n*-1\r\n+OK\r\n";
        let mut scanner = ReplyScanner::default();
        for cut in 0..wire.len() {
            let part = wire.get(..cut).expect("the prefix is in bounds");
            assert!(parse(part) == Parsed::NeedMore && scanner.needs_more(part), "{cut}");
        }
        assert!(!scanner.needs_more(wire));
        let items = vec![Value::Bulk(b"a\r\n".to_vec()), Value::Int(-5), Value::Nil, Value::ok()];
        assert_eq!(parse(wire), Parsed::Value(Value::Array(items), wire.len()));
        for malformed in [&b"?x\r\n"[..], b":x\r\n", b"$-2\r\n", b"$1\r\nabc", b"\r\n"] {
            assert_eq!(parse(malformed), Parsed::Malformed, "{}", malformed.escape_ascii());
        }
        assert_eq!(parse(b"_\r\n"), Parsed::Value(Value::Nil, 3));
        let pair = Value::Array(vec![Value::Int(1), Value::Nil]);
        assert_eq!(parse(b"%1\r\n:1\r\n_\r\n"), Parsed::Value(pair, 11));
        assert!(Value::Error("ERR a".into()).is_equivalent(&Value::Error("ERR b".into())));
        assert!(!Value::Error("ERR a".into()).is_equivalent(&Value::Error("LOADING a".into())));
    }
}
