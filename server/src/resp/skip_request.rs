//! Skips one request without keeping it in memory, so that the connection can continue with the
//! next one.

use steadfast_core::base::error::ReplyError;

use super::decode::number_line;

/// The longest line that holds a valid count or length.
const NUMBER_LINE_BYTES_MAX: usize = 32;
const MALFORMED: ReplyError = ReplyError::from_static("ERR Protocol error: invalid bulk length");

/// The position in a request that is being skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Discard {
    /// At its first byte.
    #[default]
    Start,
    /// In an inline command.
    Inline,
    /// In a multibulk: `bytes` of the current argument remain, followed by `arguments` more.
    Multibulk { bytes: usize, arguments: usize },
    /// After its last byte.
    Done,
}

impl Discard {
    /// Skips the bytes at the start of `input` that belong to the request, and returns how many
    /// were skipped.
    ///
    /// # Errors
    /// Fails if the request is malformed, because its end cannot be found.
    pub(crate) fn skip(&mut self, input: &[u8]) -> Result<usize, ReplyError> {
        let mut at = 0;
        loop {
            let rest = &input[at..];
            let (skipped, next) = match *self {
                Self::Multibulk { bytes: 0, arguments: 0 } => (0, Self::Done),
                Self::Done => return Ok(at),
                _ if rest.is_empty() => return Ok(at),
                Self::Start if rest.starts_with(b"*") => {
                    let Some((arguments, line)) = number(rest)? else { return Ok(at) };
                    (line, Self::Multibulk { bytes: 0, arguments })
                }
                Self::Start | Self::Inline => match rest.iter().position(|byte| *byte == b'\n') {
                    Some(end) => (end + 1, Self::Done),
                    None => (rest.len(), Self::Inline),
                },
                Self::Multibulk { bytes: 0, .. } if !rest.starts_with(b"$") => {
                    return Err(MALFORMED);
                }
                Self::Multibulk { bytes: 0, arguments } => {
                    let Some((length, line)) = number(rest)? else { return Ok(at) };
                    (line, Self::Multibulk { bytes: length + 2, arguments: arguments - 1 })
                }
                Self::Multibulk { bytes, arguments } => {
                    let skipped = bytes.min(rest.len());
                    (skipped, Self::Multibulk { bytes: bytes - skipped, arguments })
                }
            };
            (at, *self) = (at + skipped, next);
        }
    }
}

/// Returns the name of the command at the start of `input`, or the part of it that has arrived.
pub(crate) fn command_name(input: &[u8]) -> &[u8] {
    let position = if input.starts_with(b"*") { 2 } else { 0 };
    let mut args = input.split(u8::is_ascii_whitespace).filter(|arg| !arg.is_empty());
    args.nth(position).unwrap_or_default()
}

/// Parses a `*` or `$` line. Returns the number and the length of the line, or `None` if the line
/// is incomplete.
fn number(line: &[u8]) -> Result<Option<(usize, usize)>, ReplyError> {
    match number_line(line, 1) {
        Some((number, length)) => {
            let number = number.and_then(|number| usize::try_from(number).ok());
            Ok(Some((number.ok_or(MALFORMED)?, length)))
        }
        None if line.len() > NUMBER_LINE_BYTES_MAX => Err(MALFORMED),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exactly one request is skipped, regardless of how its bytes are split into chunks.
    #[test]
    fn discarding_stops_at_the_next_request() {
        for request in
            ["*3\r\n$3\r\nSET\r\n$0\r\n\r\n$12\r\n*1\r\n$2\r\n\r\n\r\n\r\n", "SET a b\r\n"]
        {
            let stream = [request, "*1\r\n$4\r\nPING\r\n"].concat();
            assert_eq!(command_name(stream.as_bytes()), b"SET");
            for chunk_bytes in 1..stream.len() {
                let (mut discard, mut buffer) = (Discard::default(), Vec::new());
                for chunk in stream.as_bytes().chunks(chunk_bytes) {
                    buffer.extend_from_slice(chunk);
                    let skipped = discard.skip(&buffer).expect("the request is well formed");
                    buffer.drain(..skipped);
                }
                assert_eq!((discard, &buffer[..]), (Discard::Done, &b"*1\r\n$4\r\nPING\r\n"[..]));
            }
        }
        for malformed in ["*1\r\n+3\r\n", "*1\r\n$-1\r\n", &format!("*1\r\n${}", "1".repeat(40))] {
            assert_eq!(Discard::default().skip(malformed.as_bytes()), Err(MALFORMED));
        }
    }
}
