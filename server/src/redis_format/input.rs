//! A buffered reader for files and connections that tracks the byte offset for error messages. It
//! allocates memory as data arrives, and never preallocates based on a declared length.

use std::borrow::Cow;
use std::io::{self, Read};

use steadfast_core::rdb::crc64;

/// The size of the read buffer.
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum length of a line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// An error while reading an RDB or append-only file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The input ended unexpectedly.
    #[error("it is truncated after {offset} bytes, or a length in it is damaged")]
    Truncated {
        /// The offset at which the input ended.
        offset: u64,
    },
    /// The input is malformed.
    #[error("it is damaged at byte {offset}: {reason}")]
    Damaged {
        /// The offset of the invalid byte.
        offset: u64,
        /// A description of the problem.
        reason: Cow<'static, str>,
    },
    /// The file may be intact, but contains something that this release can neither read nor skip.
    /// The string describes the unsupported content.
    #[error("this release does not support {0}")]
    Unsupported(String),
    /// An I/O error.
    #[error("it cannot be read: {0}")]
    Io(#[source] io::Error),
    /// The receiver of the data has ended the reading.
    #[error("the reading was interrupted")]
    Stopped,
}

/// A buffered reader that tracks the byte offset and a running CRC-64.
#[derive(Debug)]
pub struct InputReader<R> {
    reader: R,
    buffer: Vec<u8>,
    /// The unconsumed bytes are `buffer[start..end]`.
    start: usize,
    end: usize,
    /// The offset of the next byte.
    offset: u64,
    /// The CRC-64 of the bytes consumed since the last reset, without `buffer[summed..start]`. It is much
    /// faster on long input.
    checksum: u64,
    summed: usize,
}

impl<R: Read> InputReader<R> {
    /// Creates a reader whose first byte has the given offset.
    pub fn new(reader: R, offset: u64) -> Self {
        Self {
            reader,
            buffer: vec![0; BUFFER_BYTES],
            start: 0,
            end: 0,
            offset,
            checksum: 0,
            summed: 0,
        }
    }

    /// Returns the offset of the next byte.
    pub const fn offset(&self) -> u64 {
        self.offset
    }

    /// Sets the offset of the next byte, without seeking.
    pub const fn set_offset(&mut self, offset: u64) {
        self.offset = offset;
    }

    /// Returns whether the buffer is empty, in which case the next read may block.
    pub const fn is_drained(&self) -> bool {
        self.start == self.end
    }

    /// Returns the underlying reader.
    pub const fn source(&mut self) -> &mut R {
        &mut self.reader
    }

    /// Restarts the checksum at the next byte.
    pub(super) const fn reset_checksum(&mut self) {
        (self.checksum, self.summed) = (0, self.start);
    }

    pub(super) fn checksum(&self) -> u64 {
        crc64(self.checksum, &self.buffer[self.summed..self.start])
    }

    /// Returns a corruption error for the last consumed byte.
    pub(super) fn damaged(&self, reason: impl Into<Cow<'static, str>>) -> ReadError {
        ReadError::Damaged { offset: self.offset.saturating_sub(1), reason: reason.into() }
    }

    /// Returns the buffered bytes, reading more if there are none. The result is empty only at the
    /// end of the input.
    fn fill_buffer(&mut self) -> Result<&[u8], ReadError> {
        while self.start == self.end {
            (self.checksum, self.summed, self.start, self.end) = (self.checksum(), 0, 0, 0);
            match self.reader.read(&mut self.buffer) {
                Ok(0) => return Ok(&[]),
                Ok(read) => self.end = read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Io(error)),
            }
        }
        Ok(&self.buffer[self.start..self.end])
    }

    /// Returns the next byte without consuming it, or `None` at the end of the input.
    ///
    /// # Errors
    /// Reading fails.
    pub fn peek(&mut self) -> Result<Option<u8>, ReadError> {
        Ok(self.fill_buffer()?.first().copied())
    }

    /// Consumes exactly `length` bytes and passes them to `visit` in chunks.
    ///
    /// # Errors
    /// The input ends early, or reading fails.
    pub fn consume(
        &mut self,
        mut length: u64,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), ReadError> {
        while length > 0 {
            let available = self.fill_buffer()?.len();
            if available == 0 {
                return Err(ReadError::Truncated { offset: self.offset });
            }
            let taken = usize::try_from(length).unwrap_or(usize::MAX).min(available);
            let chunk = &self.buffer[self.start..self.start + taken];
            visit(chunk);
            self.start += taken;
            self.offset += taken as u64;
            length -= taken as u64;
        }
        Ok(())
    }

    /// Reads exactly `length` bytes into a vector, which grows as they arrive.
    ///
    /// # Errors
    /// The input ends early, or reading fails.
    pub fn bytes(&mut self, length: u64) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        self.consume(length, &mut |chunk| bytes.extend_from_slice(chunk))?;
        Ok(bytes)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// The input has ended, or reading fails.
    pub fn byte(&mut self) -> Result<u8, ReadError> {
        self.array().map(|[byte]| byte)
    }

    /// Reads exactly `N` bytes.
    ///
    /// # Errors
    /// The input ends early, or reading fails.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        if let Some(&array) = self.buffer[self.start..self.end].first_chunk() {
            self.start += N;
            self.offset += N as u64;
            return Ok(array);
        }
        let (mut array, mut filled) = ([0; N], 0);
        self.consume(N as u64, &mut |chunk| {
            let end = filled + chunk.len();
            if let Some(target) = array.get_mut(filled..end) {
                target.copy_from_slice(chunk);
            }
            filled = end;
        })?;
        Ok(array)
    }

    /// Reads a line and returns it without its LF or CRLF.
    ///
    /// # Errors
    /// The input ends before a line feed, the line is too long, or reading fails.
    pub fn line(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut line = Vec::new();
        loop {
            match self.byte()? {
                b'\n' => break,
                byte => line.push(byte),
            }
            if line.len() > LINE_BYTES_MAX {
                return Err(self.damaged("the line is too long"));
            }
        }
        line.pop_if(|last| *last == b'\r');
        Ok(line)
    }
}
