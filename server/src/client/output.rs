//! How a client's output grows: the size of each reply is checked against the memory budget before the reply is copied.

use std::collections::VecDeque;

use steadfast_core::base::reply::Reply;

use super::Line;
use super::budget::{Need, Verdict};
use crate::errors;
use crate::event_loop::connection::READ_BYTES;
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

impl Line {
    /// Closes the connection to free memory.
    pub(crate) fn evict(&mut self) {
        self.evicted |= !self.overrun;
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
            if self.places.is_empty() {
                self.places = VecDeque::new();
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
        if self.overrun || !is_small(reply, size) && !self.account.claim(size) {
            return None;
        }
        let mut bytes = Vec::with_capacity(size);
        encode(reply, protocol, &mut bytes);
        self.held_bytes += bytes.len();
        self.overrun = self.held_bytes + self.unsent() > super::UNTAKEN_BYTES_MAX;
        self.recharge();
        Some(bytes)
    }

    /// Moves a reply that was held into the output.
    pub(super) fn append_held(&mut self, bytes: Vec<u8>) {
        self.held_bytes -= bytes.len();
        if self.overrun {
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
        let slots = self.places.capacity() * size_of::<super::Place>();
        let commands = self.read_bytes + self.plan_bytes;
        let bytes = self.output.capacity() + self.held_bytes + commands + slots;
        // The account of a connection that has ended stays closed.
        self.account.set_output(if self.overrun { 0 } else { bytes });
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
