//! Bytes of a file or a connection, as they come, with their place: every error says where it is. No memory is taken for what is only
//! announced.

use std::borrow::Cow;
use std::io::{self, Read};

use steadfast_core::rdb::crc64;

/// Bytes asked for at once.
const BUFFER_BYTES: usize = 64 << 10;
/// Longest line that is read.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Why reading ended.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// There are no more bytes, and should be.
    #[error("it ends too early, after {at} bytes")]
    Ended {
        /// How many there were.
        at: u64,
    },
    /// These bytes are not what they should be.
    #[error("it is damaged at byte {at}: {why}")]
    Damaged {
        /// Where.
        at: u64,
        /// What is wrong there.
        why: Cow<'static, str>,
    },
    /// The file may be intact, but has something that this release can't read or skip. The text names it.
    #[error("this release does not support {0}")]
    Unsupported(String),
    /// The system's reason.
    #[error("it can't be read: {0}")]
    Io(#[source] io::Error),
}

/// See the file's head.
#[derive(Debug)]
pub struct Input<R> {
    from: R,
    buffer: Vec<u8>,
    /// What was read and not taken yet stands from `start` to `end`.
    start: usize,
    end: usize,
    /// Place of the next byte.
    at: u64,
    /// Checksum of all that was taken since it was last begun.
    sum: u64,
}

impl<R: Read> Input<R> {
    /// Reads from here on; `at` is the place of the first byte.
    pub fn new(from: R, at: u64) -> Self {
        Self { from, buffer: vec![0; BUFFER_BYTES], start: 0, end: 0, at, sum: 0 }
    }

    /// The place of the next byte.
    pub const fn at(&self) -> u64 {
        self.at
    }

    /// The next byte has this place from now on.
    pub const fn renumber(&mut self, at: u64) {
        self.at = at;
    }

    /// Whether the next byte has to be waited for.
    pub const fn is_drained(&self) -> bool {
        self.start == self.end
    }

    /// Where the bytes come from.
    pub const fn source(&mut self) -> &mut R {
        &mut self.from
    }

    /// The checksum begins anew with the next byte.
    pub(super) const fn begin_sum(&mut self) {
        self.sum = 0;
    }

    pub(super) const fn sum(&self) -> u64 {
        self.sum
    }

    /// What is wrong with the byte that was taken last.
    pub(super) fn damaged(&self, why: impl Into<Cow<'static, str>>) -> ReadError {
        ReadError::Damaged { at: self.at.saturating_sub(1), why: why.into() }
    }

    /// What is there, at least a byte; nothing at the end.
    fn filled(&mut self) -> Result<&[u8], ReadError> {
        while self.start == self.end {
            match self.from.read(&mut self.buffer) {
                Ok(0) => return Ok(&[]),
                Ok(read) => (self.start, self.end) = (0, read),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Io(error)),
            }
        }
        Ok(&self.buffer[self.start..self.end])
    }

    /// The next byte, which is not taken; none at the end.
    ///
    /// # Errors
    /// The system's.
    pub fn peek(&mut self) -> Result<Option<u8>, ReadError> {
        Ok(self.filled()?.first().copied())
    }

    /// Takes up to `length` bytes, as many as are there, and hands them to `visit`; answers how many.
    fn take_some(&mut self, length: u64, visit: &mut dyn FnMut(&[u8])) -> Result<u64, ReadError> {
        let at = self.at;
        let there = self.filled()?;
        if there.is_empty() {
            return Err(ReadError::Ended { at });
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX).min(there.len());
        let piece = &self.buffer[self.start..self.start + length];
        visit(piece);
        self.sum = crc64(self.sum, piece);
        self.start += length;
        self.at += length as u64;
        Ok(length as u64)
    }

    /// Takes so many bytes, and hands them on as they come.
    ///
    /// # Errors
    /// There are fewer.
    pub fn take(&mut self, mut length: u64, visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        while length > 0 {
            length -= self.take_some(length, visit)?;
        }
        Ok(())
    }

    /// Takes so many bytes into a new piece of memory, which grows as they come.
    ///
    /// # Errors
    /// There are fewer.
    pub fn bytes(&mut self, length: u64) -> Result<Vec<u8>, ReadError> {
        let mut bytes = Vec::new();
        self.take(length, &mut |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes)
    }

    /// A byte.
    ///
    /// # Errors
    /// There is none.
    pub fn byte(&mut self) -> Result<u8, ReadError> {
        self.array().map(|[byte]| byte)
    }

    /// So many bytes.
    ///
    /// # Errors
    /// There are fewer.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let (mut array, mut filled) = ([0; N], 0);
        self.take(N as u64, &mut |piece| {
            let end = filled + piece.len();
            if let Some(place) = array.get_mut(filled..end) {
                place.copy_from_slice(piece);
            }
            filled = end;
        })?;
        Ok(array)
    }

    /// What stands before the next line feed, without a carriage return.
    ///
    /// # Errors
    /// There is none, or the line is too long to be one.
    pub fn line(&mut self) -> Result<Vec<u8>, ReadError> {
        let mut line = Vec::new();
        loop {
            match self.byte()? {
                b'\n' => break,
                byte => line.push(byte),
            }
            if line.len() > LINE_BYTES_MAX {
                return Err(self.damaged("a line without an end"));
            }
        }
        line.pop_if(|last| *last == b'\r');
        Ok(line)
    }
}
