//! Commands of an append-only file, or of what a primary sends its replicas: one at a time, as they were written.

use std::io::Read;

use steadfast_core::base::number::parse_int;

use super::input::{Input, ReadError};

/// The next command, never empty; none at the end. Lines that begin with `#` (`aof-timestamp-enabled`) are passed over.
///
/// # Errors
/// See `ReadError`. `Ended` says that the last command is not whole, and where it begins.
pub fn next_command<R: Read>(input: &mut Input<R>) -> Result<Option<Vec<Vec<u8>>>, ReadError> {
    loop {
        match input.peek()? {
            None => return Ok(None),
            Some(b'#') => drop(input.line()?),
            Some(_) => break,
        }
    }
    let begins = input.at();
    let whole = command(input);
    whole.map(Some).map_err(|error| match error {
        ReadError::Ended { .. } => ReadError::Ended { at: begins },
        other => other,
    })
}

fn command<R: Read>(input: &mut Input<R>) -> Result<Vec<Vec<u8>>, ReadError> {
    let count = number(input, b'*')?;
    if count == 0 {
        return Err(input.damaged("a command without a name"));
    }
    let mut words = Vec::new();
    for _ in 0..count {
        let length = number(input, b'$')?;
        words.push(input.bytes(length)?);
        if input.array()? != *b"\r\n" {
            return Err(input.damaged("a word that is longer than was announced"));
        }
    }
    Ok(words)
}

fn number<R: Read>(input: &mut Input<R>, mark: u8) -> Result<u64, ReadError> {
    if input.byte()? != mark {
        let what = if mark == b'*' { "a command" } else { "a word" };
        return Err(
            input.damaged(format!("{what} is expected here, which begins with another byte"))
        );
    }
    let line = input.line()?;
    let number = parse_int(&line).and_then(|number| u64::try_from(number).ok());
    number.ok_or_else(|| input.damaged("a length that is none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = include_bytes!("../../tests/redis-7.0/all.aof");

    /// The commands, and what ended them.
    fn read(file: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<ReadError>) {
        let (mut input, mut commands) = (Input::new(file, 0), Vec::new());
        loop {
            match next_command(&mut input) {
                Ok(Some(command)) => commands.push(command),
                Ok(None) => return (commands, None),
                Err(error) => return (commands, Some(error)),
            }
        }
    }

    /// Wherever a file is cut, the commands before are whole, and the place of the one that is not is told.
    #[test]
    fn a_cut_file_ends_with_its_last_whole_command() {
        let (all, error) = read(FILE);
        assert!(error.is_none() && all.len() > 15, "{error:?}");
        assert_eq!(all[0], [b"SELECT".to_vec(), b"0".to_vec()]);
        for cut in 0..FILE.len() {
            let (some, error) = read(&FILE[..cut]);
            assert!(all.starts_with(&some));
            let Some(error) = error else { continue };
            let ReadError::Ended { at } = error else { panic!("{error} at {cut}") };
            assert_eq!(read(&FILE[..at as usize]).0, some);
        }
    }

    /// Annotations are passed over; damage is told from an end.
    #[test]
    fn damage_has_its_place() {
        let file = b"#TS:1700000000\r\n*1\r\n$4\r\nPING\r\nnonsense";
        let (commands, error) = read(file);
        assert_eq!(commands, [[b"PING".to_vec()]]);
        assert!(matches!(error, Some(ReadError::Damaged { at: 30, .. })), "{error:?}");
        for broken in [&b"*0\r\n"[..], b"*1\r\n$-1\r\n", b"*1\r\n$1\r\nab\r\n"] {
            assert!(matches!(read(broken).1, Some(ReadError::Damaged { .. })), "{broken:?}");
        }
    }
}
