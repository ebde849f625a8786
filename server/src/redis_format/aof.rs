//! Reads commands one at a time from an append-only file or a replication stream.

use std::io::Read;

use steadfast_core::base::number::parse_int;

use super::input::{InputReader, ReadError};

/// Returns the next command, which is never empty, or `None` at the end of the input. Skips lines
/// that begin with `#` (`aof-timestamp-enabled`).
///
/// # Errors
/// See `ReadError`. If the last command is incomplete, `Truncated` holds the offset at which it
/// begins.
pub fn next_command<R: Read>(
    input: &mut InputReader<R>,
) -> Result<Option<Vec<Vec<u8>>>, ReadError> {
    loop {
        match input.peek()? {
            None => return Ok(None),
            Some(b'#') => drop(input.line()?),
            Some(_) => break,
        }
    }
    let start = input.offset();
    let result = command(input);
    result.map(Some).map_err(|error| match error {
        ReadError::Truncated { .. } => ReadError::Truncated { offset: start },
        other => other,
    })
}

fn command<R: Read>(input: &mut InputReader<R>) -> Result<Vec<Vec<u8>>, ReadError> {
    let count = number(input, b'*')?;
    if count == 0 {
        return Err(input.damaged("a command without a name"));
    }
    let mut args = Vec::new();
    for _ in 0..count {
        let length = number(input, b'$')?;
        args.push(input.bytes(length)?);
        if input.array()? != *b"\r\n" {
            return Err(input.damaged("an argument is longer than its declared length"));
        }
    }
    Ok(args)
}

fn number<R: Read>(input: &mut InputReader<R>, prefix: u8) -> Result<u64, ReadError> {
    if input.byte()? != prefix {
        let expected = if prefix == b'*' { "a command" } else { "an argument" };
        return Err(input.damaged(format!("expected the start of {expected}")));
    }
    let line = input.line()?;
    let number = parse_int(&line).and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| input.damaged("invalid length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = include_bytes!("../../tests/redis-7.0/all.aof");

    /// Returns all commands, and the error that stopped reading, if any.
    fn read(file: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<ReadError>) {
        let (mut input, mut commands) = (InputReader::new(file, 0), Vec::new());
        loop {
            match next_command(&mut input) {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => return (commands, None),
                Err(error) => return (commands, Some(error)),
            }
        }
    }

    /// The error reports the offset of the incomplete command.
    #[test]
    fn truncated_file_yields_complete_commands() {
        let (all, error) = read(FILE);
        assert!(error.is_none() && all.len() > 15, "{error:?}");
        assert_eq!(all[0], [b"SELECT".to_vec(), b"0".to_vec()]);
        for cut in 0..FILE.len() {
            let (prefix_commands, error) = read(&FILE[..cut]);
            assert!(all.starts_with(&prefix_commands));
            let Some(error) = error else { continue };
            let ReadError::Truncated { offset } = error else { panic!("{error} at {cut}") };
            assert_eq!(read(&FILE[..offset as usize]).0, prefix_commands);
        }
    }

    /// Annotations are skipped, and corruption is distinguished from truncation.
    #[test]
    fn corruption_is_reported_with_its_offset() {
        let file = b"#TS:1700000000\r\n*1\r\n$4\r\nPING\r\nnonsense";
        let (commands, error) = read(file);
        assert_eq!(commands, [[b"PING".to_vec()]]);
        assert!(matches!(error, Some(ReadError::Damaged { offset: 30, .. })), "{error:?}");
        for corrupted in [&b"*0\r\n"[..], b"*1\r\n$-1\r\n", b"*1\r\n$1\r\nab\r\n"] {
            assert!(matches!(read(corrupted).1, Some(ReadError::Damaged { .. })), "{corrupted:?}");
        }
    }
}
