//! A connection's input buffer, and what it costs in the memory budget.

use tokio::io::ReadBuf;

use crate::client::READ_BYTES;
use crate::resp::{Decoder, Discard, Limits};

/// The memory of a parsed argument: its range in the decoder, and its slice in the argument vector.
const ARGUMENT_BYTES: usize = 32;

/// What input is read into and decoded with. Once all of it has been run nothing in it belongs to the connection.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) decoder: Decoder,
    /// What has been read and not yet run stands from `start` to `filled`.
    pub(super) input: Vec<u8>,
    pub(super) start: usize,
    pub(super) filled: usize,
    /// Set while the rest of a refused request is skipped.
    pub(super) discard: Option<Discard>,
}

impl Reader {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            decoder: Decoder::new(limits),
            input: Vec::new(),
            start: 0,
            filled: 0,
            discard: None,
        }
    }

    /// The input that has not been run.
    pub(super) fn unread(&self) -> &[u8] {
        &self.input[self.start..self.filled]
    }

    /// Whether the reader holds nothing that belongs to its connection.
    pub(super) fn is_empty(&self) -> bool {
        self.start == self.filled && self.discard.is_none()
    }

    /// Makes room for one read. A header may announce half a gigabyte: room is made for it as it arrives.
    pub(super) fn room(&mut self) -> &mut [u8] {
        if self.start > 0 && self.is_worth_compacting() {
            self.compact();
        }
        let unread = self.filled - self.start;
        let room = self.decoder.wanted_bytes(unread).min(unread).max(READ_BYTES);
        if self.input.len() < self.filled + room.div_ceil(2) {
            self.input.resize(self.filled + room, 0);
        }
        &mut self.input[self.filled..]
    }

    /// Appends a short request that was read earlier.
    #[inline]
    pub(super) fn push(&mut self, request: &[u8]) {
        ReadBuf::new(self.room()).put_slice(request);
        self.filled += request.len();
    }

    /// Bytes that have not been run, and the room behind them.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.filled - self.start, self.input.len() - self.filled)
    }

    /// The memory that is allocated for the buffer and the parsed arguments.
    pub(super) fn held_bytes(&self) -> usize {
        self.input.len() + self.argument_bytes()
    }

    /// The memory that is needed after one more read. If `is_one_request`, the input is an incomplete request: then this includes all
    /// of its announced bytes, and its copy for the log.
    pub(super) fn needed_bytes(&self, is_one_request: bool) -> usize {
        let unread = self.filled - self.start;
        let known = unread + self.decoder.wanted_bytes(unread);
        let consumed = if self.is_worth_compacting() { 0 } else { self.start };
        let buffer = self.input.len().max(consumed + known + READ_BYTES);
        buffer + self.argument_bytes() + if is_one_request { known } else { 0 }
    }

    /// Skips the request at the start of the input, including the part that has not arrived.
    pub(super) fn begin_discard(&mut self) {
        self.decoder.reset();
        self.discard = Some(Discard::default());
    }

    /// Frees the memory of requests that have been run, if that is most of the buffer.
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
    }

    /// All has been run: a huge request leaves no huge buffers behind.
    pub(super) fn trim(&mut self) {
        (self.start, self.filled) = (0, 0);
        self.release();
        self.decoder.trim();
    }

    fn argument_bytes(&self) -> usize {
        self.decoder.argv().len() * ARGUMENT_BYTES
    }

    /// Moving a long backlog before each read would take quadratic time.
    fn is_worth_compacting(&self) -> bool {
        self.filled - self.start <= READ_BYTES.max(4 * self.start)
    }

    fn compact(&mut self) {
        self.input.copy_within(self.start..self.filled, 0);
        self.filled -= self.start;
        self.start = 0;
    }
}
