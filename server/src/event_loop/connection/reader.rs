//! A connection's input buffer and its memory accounting.

use crate::client::READ_BYTES;
use crate::resp::{Decoder, Discard, RequestLimits};

/// The memory used by a parsed argument: its range in the decoder, and its slice in the argument
/// vector.
const ARGUMENT_BYTES: usize = 32;

/// An input buffer and its decoder. Once all input has been run, another connection can reuse it.
#[derive(Debug)]
pub(super) struct RequestReader {
    pub(super) decoder: Decoder,
    /// `input[start..filled]` has been read but not yet run.
    pub(super) input: Vec<u8>,
    pub(super) start: usize,
    pub(super) filled: usize,
    /// Set while the rest of a rejected request is being skipped.
    pub(super) discard: Option<Discard>,
}

impl RequestReader {
    pub(super) fn new(limits: RequestLimits) -> Self {
        Self {
            decoder: Decoder::new(limits),
            input: Vec::new(),
            start: 0,
            filled: 0,
            discard: None,
        }
    }

    /// Returns the unprocessed input.
    pub(super) fn unread(&self) -> &[u8] {
        &self.input[self.start..self.filled]
    }

    /// Whether the reader has no buffered input or other state for its connection.
    pub(super) fn is_empty(&self) -> bool {
        self.start == self.filled && self.discard.is_none()
    }

    /// Returns free space for one read. A header may announce half a gigabyte, so the buffer grows
    /// only as the data arrives.
    pub(super) fn spare_capacity(&mut self) -> &mut [u8] {
        if self.start > 0 && self.is_worth_compacting() {
            self.compact();
        }
        let spare_capacity = self.growth_bytes();
        if self.input.len() < self.filled + spare_capacity.div_ceil(2) {
            self.input.resize(self.filled + spare_capacity, 0);
        }
        &mut self.input[self.filled..]
    }

    /// Returns free space for a read of at most `bytes`. Grows the buffer only if it has less.
    pub(super) fn space_up_to(&mut self, bytes: usize) -> &mut [u8] {
        let has_space = bytes <= self.usage().1;
        let space = if has_space { &mut self.input[self.filled..] } else { self.spare_capacity() };
        let length = space.len().min(bytes);
        &mut space[..length]
    }

    /// Returns an upper bound on [`Self::held_bytes`] after the buffer has grown for one read.
    pub(super) fn held_bytes_after_read(&self) -> usize {
        self.input.len().max(self.filled + self.growth_bytes()) + self.argument_bytes()
    }

    /// Returns the number of unread bytes and the free space after them.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.filled - self.start, self.input.len() - self.filled)
    }

    /// Returns the memory allocated for the buffer and the parsed arguments.
    pub(super) fn held_bytes(&self) -> usize {
        self.input.len() + self.argument_bytes()
    }

    /// Returns the memory that will be needed after one more read. Set `is_one_request` if the
    /// input is a single incomplete request. The result then includes the request's full announced
    /// size, plus its copy for the log.
    pub(super) fn needed_bytes(&self, is_one_request: bool) -> usize {
        let unread = self.filled - self.start;
        let known = unread + self.decoder.missing_bytes(unread);
        let consumed = if self.is_worth_compacting() { 0 } else { self.start };
        let buffer = self.input.len().max(consumed + known + READ_BYTES);
        buffer + self.argument_bytes() + if is_one_request { known } else { 0 }
    }

    /// Skips the request at the start of the input, including the part that has not arrived.
    pub(super) fn begin_discard(&mut self) {
        self.decoder.reset();
        self.discard = Some(Discard::default());
    }

    /// Shrinks the buffer if most of it is taken up by requests that have already run.
    pub(super) fn release(&mut self) {
        if self.input.len() > 2 * READ_BYTES && self.filled - self.start < self.input.len() / 4 {
            self.shrink_to(READ_BYTES);
        }
    }

    /// Shrinks the buffer to `bytes`, or to the unread input if that is larger.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        self.compact();
        self.input.truncate(bytes.max(self.filled));
        self.input.shrink_to_fit();
        self.decoder.shrink();
    }

    /// Resets the reader after all input has been run, and shrinks the buffers that a huge request
    /// left behind.
    pub(super) fn trim(&mut self) {
        (self.start, self.filled) = (0, 0);
        self.release();
        self.decoder.trim();
    }

    fn growth_bytes(&self) -> usize {
        let unread = self.filled - self.start;
        self.decoder.missing_bytes(unread).min(unread / 4).max(READ_BYTES)
    }

    fn argument_bytes(&self) -> usize {
        self.decoder.argv().len() * ARGUMENT_BYTES
    }

    /// Returns true if the unread input is small enough to move. Moving a long backlog before each
    /// read would take quadratic time.
    fn is_worth_compacting(&self) -> bool {
        self.filled - self.start <= READ_BYTES.max(4 * self.start)
    }

    fn compact(&mut self) {
        self.input.copy_within(self.start..self.filled, 0);
        self.filled -= self.start;
        self.start = 0;
    }
}
