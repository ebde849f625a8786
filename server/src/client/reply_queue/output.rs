//! The output buffer. Each reply is checked against the memory budget before it is copied in.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_core::base::reply::Reply;

use super::{QueueFlags, ReplyQueue};
use crate::client::READ_BYTES;
use crate::client::budget::{Account, MemoryDecision, MemoryRequest};
use crate::config::limits::OutputLimit;
use crate::errors;
use crate::resp::{Protocol, encode, encoded_bytes_max};

/// Replies and errors up to these sizes are always accepted. They cannot pile up: while the budget
/// is exhausted, a connection runs one command at a time, and it pauses when the client stops
/// reading.
const SMALL_REPLY_BYTES: usize = 64;
const SMALL_ERROR_BYTES: usize = 512;
/// A read may always fill the output up to this size, so that small reads still work when the
/// budget is exhausted.
const FREE_OUTPUT_BYTES: usize = 1024;
/// A client with this many unsent bytes has a message backlog.
const BACKLOG_BYTES_MIN: usize = 64 << 10;
/// The buffer grows by doubling until it reaches this size. After that it grows by this amount or
/// by an eighth, whichever is larger, and shrinks as the output is sent.
const LARGE_BUFFER_BYTES: usize = 1 << 20;

impl ReplyQueue {
    /// Appends a push message. It follows the replies of all commands that were applied before it.
    pub(crate) fn push(
        &mut self,
        protocol: Protocol,
        message: &Reply<'_>,
        limit: OutputLimit,
        now: Duration,
    ) {
        if self.has_flag(QueueFlags::MUTED) || self.has_flag(QueueFlags::ABANDONED) {
            return;
        }
        let fits = if self.has_flag(QueueFlags::EXECUTING) {
            self.append_last(protocol, message)
        } else {
            self.append_message(protocol, message)
        };
        if !fits {
            self.evict();
        }
        self.enforce_limit(limit, now);
        self.wake();
    }

    /// Appends an invalidation message. Only invalidation messages count against the hard limit,
    /// because ordinary replies to the same client may be arbitrarily large.
    pub(crate) fn push_invalidation(
        &mut self,
        protocol: Protocol,
        message: &Reply<'_>,
        limit: OutputLimit,
        now: Duration,
    ) {
        let before = self.unsent() + self.held_bytes;
        self.push(protocol, message, OutputLimit::default(), now);
        let added = (self.unsent() + self.held_bytes).saturating_sub(before);
        // the other invalidations have been sent
        self.invalidation_bytes = self.invalidation_bytes.min(before) + added;
        if limit.hard_bytes > 0 && self.invalidation_bytes as u64 > limit.hard_bytes {
            self.state.insert(QueueFlags::OVER_OUTPUT_LIMIT);
            self.abandon();
        }
    }

    /// Abandons the connection if its unsent output exceeds `limit`.
    pub(crate) fn enforce_limit(&mut self, limit: OutputLimit, now: Duration) {
        let unsent = (self.unsent() + self.held_bytes) as u64;
        let exceeds = |bytes: u64| bytes > 0 && unsent > bytes;
        let mut is_over = exceeds(limit.hard_bytes);
        if exceeds(limit.soft_bytes) {
            let since = *self.soft_since.get_or_insert(now);
            is_over |= now.saturating_sub(since) > limit.soft_time;
        } else {
            self.soft_since = None;
        }
        if is_over && !self.has_flag(QueueFlags::ABANDONED) {
            self.state.insert(QueueFlags::OVER_OUTPUT_LIMIT);
            self.abandon();
            self.wake();
        }
    }

    /// Returns the number of unsent output bytes.
    pub(crate) fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Discards the sent part of the output once it takes up at least half of the buffer. Waiting
    /// for the buffer to empty would not work, because even a client that reads continuously may
    /// never drain it.
    pub(crate) fn discard_sent(&mut self) {
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        } else if self.sent * 2 >= self.output.len() {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
    }

    #[inline]
    pub(crate) fn unsent_output(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    /// Returns the length of the output buffer, including sent bytes that were not yet discarded.
    #[inline]
    pub(crate) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Records that the socket has accepted `bytes` of the output.
    #[inline]
    pub(crate) fn mark_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        self.written += bytes as u64;
        if self.has_pops() {
            self.confirm_pops();
        }
        debug_assert!(self.sent <= self.output.len(), "only existing output is sent");
        self.account.record_sent();
    }

    /// Returns the output buffer for writing a dump. That memory is charged to the session.
    pub(in crate::client) fn raw_output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Closes the connection to free memory.
    pub(crate) fn evict(&mut self) {
        if !self.has_flag(QueueFlags::ABANDONED) {
            self.state.insert(QueueFlags::EVICTED);
        }
        self.abandon();
        self.wake();
    }

    /// Appends the reply to a read. Returns false if it would have to wait for memory.
    #[inline]
    pub(crate) fn try_reply(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(reply, protocol);
        let fits = self.missing_capacity(bytes) == 0 || self.grow_for_read(reply, bytes);
        if fits {
            encode(reply, protocol, &mut self.output);
        }
        fits
    }

    /// Releases excess buffer capacity after output has been sent, and updates the charge.
    #[inline]
    pub(crate) fn release_buffers(&mut self) {
        if !self.account.budget().is_half_free() || self.account.is_unauthenticated() {
            self.output.shrink_to(2 * self.output.len());
            if self.slots.is_empty() {
                self.slots = VecDeque::new();
            }
        } else if self.output.is_empty() {
            self.output.shrink_to(READ_BYTES);
        } else if self.output.capacity() > LARGE_BUFFER_BYTES {
            self.output.shrink_to(2 * self.output.len());
        }
        self.recharge();
    }

    /// Appends the reply to a read, or appends an error if the node cannot provide the memory.
    /// Returns false if the read must wait for memory.
    pub(super) fn append_read(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        self.try_reply(protocol, reply)
            || !self.wait_for_output(encoded_bytes_max(reply, protocol))
                && self.append(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REPLY))
    }

    /// Decides whether the read at the head of the queue may run. If its reply did not fit on an
    /// earlier attempt, the read is retried only once enough memory is free. Rerunning a large read
    /// on every wake-up would keep the node too busy to free the memory.
    #[inline]
    pub(super) fn admit_head_read(&mut self) -> MemoryDecision {
        match self.oversized_reply.take() {
            Some((ticket, bytes))
                if ticket == self.first
                    && !self.account.fits_read(self.missing_capacity(bytes)) =>
            {
                if self.wait_for_output(bytes) {
                    MemoryDecision::Wait
                } else {
                    MemoryDecision::Refused
                }
            }
            _ => MemoryDecision::Granted,
        }
    }

    /// Makes the read at the head of the queue wait for `bytes` of output memory. Returns false if
    /// the node cannot provide that much.
    #[cold]
    fn wait_for_output(&mut self, bytes: usize) -> bool {
        let waits = bytes <= self.account.budget().read_bytes_max()
            && self.account.wait(MemoryRequest::Output(self.missing_capacity(bytes)))
                == MemoryDecision::Wait;
        self.oversized_reply = waits.then_some((self.first, bytes));
        waits
    }

    /// Appends a reply that cannot wait. Returns false if it does not fit.
    #[inline]
    pub(super) fn append(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(reply, protocol);
        let fits =
            self.missing_capacity(bytes) == 0 || self.grow_for_write(bytes, is_small(reply, bytes));
        if fits {
            encode(reply, protocol, &mut self.output);
        }
        fits
    }

    /// Appends a message. Returns false if it does not fit.
    pub(super) fn append_message(&mut self, protocol: Protocol, message: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(message, protocol);
        let (missing_capacity, is_behind) =
            (self.missing_capacity(bytes), self.unsent() >= BACKLOG_BYTES_MIN);
        let fits = missing_capacity == 0
            || (!is_behind || self.account.claim_backlog(missing_capacity))
                && self.account.claim(missing_capacity);
        if fits {
            if missing_capacity > 0 {
                self.grow(bytes, Account::fits_read);
            }
            encode(message, protocol, &mut self.output);
        }
        fits
    }

    /// Encodes a reply that has to wait for earlier ones, or returns `None` if it does not fit.
    pub(super) fn hold(&mut self, protocol: Protocol, reply: &Reply<'_>) -> Option<Vec<u8>> {
        let size = encoded_bytes_max(reply, protocol);
        if self.has_flag(QueueFlags::ABANDONED)
            || !is_small(reply, size) && !self.account.claim_reply(size)
        {
            return None;
        }
        let mut bytes = Vec::with_capacity(size);
        encode(reply, protocol, &mut bytes);
        self.held_bytes += bytes.len();
        self.state
            .set(QueueFlags::ABANDONED, self.held_bytes + self.unsent() > super::UNSENT_BYTES_MAX);
        self.recharge();
        Some(bytes)
    }

    /// Moves a reply that was held into the output.
    pub(super) fn append_held(&mut self, bytes: Vec<u8>) {
        self.held_bytes -= bytes.len();
        if self.has_flag(QueueFlags::ABANDONED) {
            return;
        }
        if self.missing_capacity(bytes.len()) > 0 && self.output.is_empty() {
            self.output = bytes;
        } else if self.missing_capacity(bytes.len()) == 0
            || self.grow_for_write(bytes.len(), bytes.len() <= SMALL_ERROR_BYTES)
        {
            self.output.extend_from_slice(&bytes);
        } else {
            self.evict();
        }
    }

    /// Updates the charge for the output, the held replies and the waiting commands.
    #[inline]
    pub(super) fn recharge(&self) {
        let slots = self.slots.capacity() * size_of::<super::ReplySlot>();
        let commands = self.read_bytes + self.request_bytes;
        let bytes = self.output.capacity() + self.held_bytes + commands + slots;
        // A closed connection must not be charged again.
        self.account.set_output(if self.has_flag(QueueFlags::ABANDONED) { 0 } else { bytes });
    }

    /// Returns the additional capacity needed to append `bytes`.
    #[inline]
    fn missing_capacity(&self, bytes: usize) -> usize {
        bytes.saturating_sub(self.output.capacity() - self.output.len())
    }

    #[cold]
    fn grow_for_read(&mut self, reply: &Reply<'_>, bytes: usize) -> bool {
        let is_free = is_small(reply, bytes) || self.output.len() + bytes <= FREE_OUTPUT_BYTES;
        let fits = is_free || self.account.fits_read(self.missing_capacity(bytes));
        if fits {
            self.grow(bytes, Account::fits_read);
        }
        fits
    }

    #[cold]
    fn grow_for_write(&mut self, bytes: usize, is_free: bool) -> bool {
        let fits = is_free || self.account.claim_reply(self.missing_capacity(bytes));
        if fits {
            self.grow(bytes, Account::grant_reply);
        }
        fits
    }

    /// Grows the buffer to make space for `bytes` additional bytes, which the budget has granted. It gets
    /// spare capacity if that `fits` too.
    #[cold]
    fn grow(&mut self, bytes: usize, fits: fn(&Account, usize) -> bool) {
        let (missing_capacity, capacity) = (self.missing_capacity(bytes), self.output.capacity());
        let step = capacity.min(LARGE_BUFFER_BYTES.max(capacity / 8));
        let extra = if step > missing_capacity && fits(&self.account, step) {
            step
        } else {
            missing_capacity
        };
        self.output.reserve_exact(capacity + extra - self.output.len());
        self.recharge();
    }
}

fn is_small(reply: &Reply<'_>, bytes: usize) -> bool {
    bytes <= if matches!(reply, Reply::Error(_)) { SMALL_ERROR_BYTES } else { SMALL_REPLY_BYTES }
}
