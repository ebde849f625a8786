//! A non-blocking connection that counts RESP2 messages without storing them.

use std::io::{ErrorKind, Write};

use mio::net::TcpStream;

use crate::Result;

/// A socket with its output buffer and the parser state of its input.
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    pub(crate) unsent: Vec<u8>,
    /// Elements of the current message that are still incomplete.
    elements_left: u64,
    /// Bytes of the current bulk string that have not arrived yet, including its CRLF.
    bytes_left: usize,
    line: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream, unsent: Vec::new(), elements_left: 0, bytes_left: 0, line: Vec::new() })
    }

    /// Writes as much buffered output as the socket accepts.
    pub(crate) fn flush(&mut self) -> Result<()> {
        if !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(written) => drop(self.unsent.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Parses the next chunk of input and returns the number of messages that end in it. Fails on
    /// an error reply.
    pub(crate) fn count_messages(&mut self, mut input: &[u8]) -> Result<u64> {
        let mut complete = 0;
        while !input.is_empty() {
            if self.bytes_left > 0 {
                let skipped = self.bytes_left.min(input.len());
                self.bytes_left -= skipped;
                input = &input[skipped..];
            } else if let Some(end) = input.iter().position(|byte| *byte == b'\n') {
                self.line.extend_from_slice(&input[..end]);
                input = &input[end + 1..];
                self.parse_line()?;
            } else {
                self.line.extend_from_slice(input);
                break;
            }
            if self.bytes_left == 0 {
                self.elements_left -= 1;
                complete += u64::from(self.elements_left == 0);
            }
        }
        Ok(complete)
    }

    fn parse_line(&mut self) -> Result<()> {
        let line = self.line.trim_ascii_end();
        let length = || -> Result<i64> { Ok(std::str::from_utf8(&line[1..])?.parse()?) };
        self.elements_left = self.elements_left.max(1);
        match line.first() {
            Some(b'$') => self.bytes_left = usize::try_from(length()?).map_or(0, |it| it + 2),
            Some(b'*') => self.elements_left += u64::try_from(length()?).unwrap_or(0),
            Some(b'+' | b':') => {}
            Some(b'-') => return Err(format!("error reply: {}", line.escape_ascii()).into()),
            _ => return Err(format!("invalid RESP2: {}", line.escape_ascii()).into()),
        }
        self.line.clear();
        Ok(())
    }
}
