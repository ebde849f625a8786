//! How a client's output grows: the size of each reply is checked against the memory budget before the reply is copied.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_core::base::reply::Reply;

use super::{ReplyQueue, State};
use crate::client::READ_BYTES;
use crate::client::budget::{Need, Verdict};
use crate::config::limits::OutputLimit;
use crate::errors;
use crate::resp::{Protocol, encode, encoded_bytes_max};

/// A reply or an error up to these sizes is always accepted. Their number is bounded, because a connection runs one command at a time
/// while the budget is exhausted, and stops when its output is not read.
const SMALL_REPLY_BYTES: usize = 64;
const SMALL_ERROR_BYTES: usize = 512;
/// Output up to this size is always accepted for a read, so that small reads are served when the budget is exhausted.
const FREE_OUTPUT_BYTES: usize = 1024;
/// A client with more unsent messages is behind.
const BACKLOG_BYTES_MIN: usize = 64 << 10;
/// The buffer doubles up to this size. A larger one grows by this much or by an eighth, and shrinks as it is sent.
const LARGE_BUFFER_BYTES: usize = 1 << 20;

impl ReplyQueue {
    /// Appends a message. It follows all replies whose effects came before it: later commands have not been applied yet.
    pub(crate) fn push(
        &mut self,
        protocol: Protocol,
        message: &Reply<'_>,
        limit: OutputLimit,
        now: Duration,
    ) {
        if self.is(State::MUTED) || self.is(State::ABANDONED) {
            return;
        }
        let fits = if self.is(State::EXECUTING) {
            self.append_last(protocol, message)
        } else {
            self.append_message(protocol, message)
        };
        if !fits {
            self.evict();
        }
        self.bound(limit, now);
        self.wake();
    }

    /// Appends a message for a client that also gets replies of any size. Only its messages count against the hard limit.
    pub(crate) fn tell(
        &mut self,
        protocol: Protocol,
        message: &Reply<'_>,
        limit: OutputLimit,
        now: Duration,
    ) {
        let before = self.unsent() + self.held_bytes;
        self.push(protocol, message, OutputLimit::default(), now);
        let added = (self.unsent() + self.held_bytes).saturating_sub(before);
        self.told_bytes = self.told_bytes.min(before) + added; // it has taken the rest
        if limit.hard_bytes > 0 && self.told_bytes as u64 > limit.hard_bytes {
            self.state.insert(State::OVER_OUTPUT_LIMIT);
            self.abandon();
        }
    }

    /// Abandons the connection if its unsent output exceeds `limit`.
    pub(crate) fn bound(&mut self, limit: OutputLimit, now: Duration) {
        let unsent = (self.unsent() + self.held_bytes) as u64;
        let exceeds = |bytes: u64| bytes > 0 && unsent > bytes;
        let mut is_over = exceeds(limit.hard_bytes);
        if exceeds(limit.soft_bytes) {
            let since = *self.soft_since.get_or_insert(now);
            is_over |= now.saturating_sub(since) > limit.soft_time;
        } else {
            self.soft_since = None;
        }
        if is_over && !self.is(State::ABANDONED) {
            self.state.insert(State::OVER_OUTPUT_LIMIT);
            self.abandon();
            self.wake();
        }
    }

    /// The number of output bytes that have not been sent.
    pub(crate) fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Forgets what has left, if that is most of the output: a client that takes some all the time may never take the last of it.
    pub(crate) fn forget_sent(&mut self) {
        if self.sent == self.output.len() {
            self.output.clear();
            self.sent = 0;
        } else if self.sent * 2 >= self.output.len() {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// The output that has not been sent.
    #[inline]
    pub(crate) fn unsent_output(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    /// The length of the output buffer, including a part that was sent and not yet dropped.
    #[inline]
    pub(crate) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    /// Records that the socket has accepted `bytes` of the output.
    #[inline]
    pub(crate) fn mark_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        debug_assert!(self.sent <= self.output.len(), "only existing output is sent");
        self.account.note_sent();
    }

    /// The output buffer, for a dump. Its memory is charged to the session.
    pub(in crate::client) fn raw_output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Closes the connection to free memory.
    pub(crate) fn evict(&mut self) {
        if !self.is(State::ABANDONED) {
            self.state.insert(State::EVICTED);
        }
        self.abandon();
        self.wake();
    }

    /// Appends the reply to a read if that needs no waiting for memory. Returns whether it did.
    #[inline]
    pub(crate) fn try_answer(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(reply, protocol);
        let fits = self.missing(bytes) == 0 || self.grow_for_read(reply, bytes);
        if fits {
            if let Reply::Error(error) = reply {
                self.keep_error(error);
            }
            encode(reply, protocol, &mut self.output);
        }
        fits
    }

    /// Frees the buffers that are not needed after output was sent, and updates the charge.
    #[inline]
    pub(crate) fn release_buffers(&mut self) {
        if !self.account.budget().is_plentiful() {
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

    /// Appends the reply to a read, or an error if the node cannot provide the memory. Returns false if the read must wait for memory.
    pub(super) fn append_read(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(reply, protocol);
        if self.missing(bytes) == 0 || self.grow_for_read(reply, bytes) {
            encode(reply, protocol, &mut self.output);
            return true;
        }
        !self.wait_for_output(bytes)
            && self.append(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REPLY))
    }

    /// Decides whether the read at the head of the queue may run. If its reply has not fitted before, it runs again only once that much
    /// memory is free: running a large read on every wake-up would keep the node from freeing the memory.
    #[inline]
    pub(super) fn admit_head_read(&mut self) -> Verdict {
        match self.unfitted_reply.take() {
            Some((ticket, bytes))
                if ticket == self.first && !self.account.fits_read(self.missing(bytes)) =>
            {
                if self.wait_for_output(bytes) { Verdict::Wait } else { Verdict::Refused }
            }
            _ => Verdict::Granted,
        }
    }

    /// Makes the read at the head of the queue wait for `bytes` of output. Returns false if the node cannot provide them.
    #[cold]
    fn wait_for_output(&mut self, bytes: usize) -> bool {
        let waits = bytes <= self.account.budget().attainable()
            && self.account.wait(Need::Output(self.missing(bytes))) == Verdict::Wait;
        self.unfitted_reply = waits.then_some((self.first, bytes));
        waits
    }

    /// Appends a reply that cannot wait. Returns false if it does not fit.
    #[inline]
    pub(super) fn append(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(reply, protocol);
        let fits = self.missing(bytes) == 0 || self.grow(bytes, is_small(reply, bytes));
        if fits {
            encode(reply, protocol, &mut self.output);
        }
        fits
    }

    /// Appends a message. Returns false if it does not fit.
    pub(super) fn append_message(&mut self, protocol: Protocol, message: &Reply<'_>) -> bool {
        let bytes = encoded_bytes_max(message, protocol);
        let (missing, is_behind) = (self.missing(bytes), self.unsent() >= BACKLOG_BYTES_MIN);
        let fits = missing == 0
            || (!is_behind || self.account.claim_backlog(missing)) && self.grow(bytes, false);
        if fits {
            encode(message, protocol, &mut self.output);
        }
        fits
    }

    /// Encodes a reply that has to wait for earlier ones, or returns `None` if it does not fit.
    pub(super) fn hold(&mut self, protocol: Protocol, reply: &Reply<'_>) -> Option<Vec<u8>> {
        let size = encoded_bytes_max(reply, protocol);
        if self.is(State::ABANDONED) || !is_small(reply, size) && !self.account.claim(size) {
            return None;
        }
        let mut bytes = Vec::with_capacity(size);
        encode(reply, protocol, &mut bytes);
        self.held_bytes += bytes.len();
        self.state.set(State::ABANDONED, self.held_bytes + self.unsent() > super::UNSENT_BYTES_MAX);
        self.recharge();
        Some(bytes)
    }

    /// Moves a reply that was held into the output.
    pub(super) fn append_held(&mut self, bytes: Vec<u8>) {
        self.held_bytes -= bytes.len();
        if self.is(State::ABANDONED) {
            return;
        }
        if self.missing(bytes.len()) > 0 && self.output.is_empty() {
            self.output = bytes;
        } else if self.missing(bytes.len()) == 0
            || self.grow(bytes.len(), bytes.len() <= SMALL_ERROR_BYTES)
        {
            self.output.extend_from_slice(&bytes);
        } else {
            self.evict();
        }
    }

    /// Updates the charge for the output, the held replies and the commands that wait.
    #[inline]
    pub(super) fn recharge(&self) {
        let slots = self.slots.capacity() * size_of::<super::Slot>();
        let commands = self.read_bytes + self.plan_bytes;
        let bytes = self.output.capacity() + self.held_bytes + commands + slots;
        // The account of a connection that has ended stays closed.
        self.account.set_output(if self.is(State::ABANDONED) { 0 } else { bytes });
    }

    /// The capacity that the output lacks for `bytes` more.
    #[inline]
    fn missing(&self, bytes: usize) -> usize {
        bytes.saturating_sub(self.output.capacity() - self.output.len())
    }

    #[cold]
    fn grow_for_read(&mut self, reply: &Reply<'_>, bytes: usize) -> bool {
        let is_free = is_small(reply, bytes) || self.output.len() + bytes <= FREE_OUTPUT_BYTES;
        (is_free || self.account.fits_read(self.missing(bytes))) && self.grow(bytes, true)
    }

    /// Makes room for `bytes` more, if `is_granted` or the budget allows it. Returns whether it did.
    #[cold]
    fn grow(&mut self, bytes: usize, is_granted: bool) -> bool {
        let (missing, capacity) = (self.missing(bytes), self.output.capacity());
        if !is_granted && !self.account.claim(missing) {
            return false;
        }
        let step = capacity.min(LARGE_BUFFER_BYTES.max(capacity / 8));
        let extra = if step > missing && self.account.fits_read(step) { step } else { missing };
        self.output.reserve_exact(capacity + extra - self.output.len());
        self.recharge();
        true
    }
}

fn is_small(reply: &Reply<'_>, bytes: usize) -> bool {
    bytes <= if matches!(reply, Reply::Error(_)) { SMALL_ERROR_BYTES } else { SMALL_REPLY_BYTES }
}
