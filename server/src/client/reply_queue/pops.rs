//! Knows which bytes of the output are replies with jobs.

use std::ops::Range;

use super::{ReplyQueue, ReplySlot};
use crate::client::pops::OpenPop;

/// A connection runs no command while this many replies with jobs wait for its socket. All nodes keep a
/// copy of each.
pub(super) const OPEN_POPS_MAX: usize = 16;

/// A reply with jobs that the socket has not taken yet.
#[derive(Debug)]
pub(super) struct PopReply {
    pop: OpenPop,
    ticket: u64,
    /// Its place among all bytes of the connection, once it is in the output.
    bytes: Option<Range<u64>>,
}

impl ReplyQueue {
    /// Records that the next reply for `ticket` has the jobs of `pop`.
    pub(crate) fn add_pop(&mut self, ticket: u64, pop: OpenPop) {
        if matches!(self.slot(ticket), Some(ReplySlot::Pending { .. })) {
            self.pops.push_back(PopReply { pop, ticket, bytes: None });
        }
    }

    /// Returns whether a reply with jobs has yet to be written.
    #[inline]
    pub(crate) fn has_pops(&self) -> bool {
        !self.pops.is_empty()
    }

    /// Returns the number of bytes that have entered the output.
    #[inline]
    pub(super) fn output_end(&self) -> u64 {
        self.written + self.unsent() as u64
    }

    /// Records that the reply for `ticket` has entered the output at `start`, unless it was dropped.
    #[cold]
    pub(super) fn place_pop(&mut self, ticket: u64, start: u64) {
        let Some(at) = self.pops.iter().position(|it| it.ticket == ticket) else { return };
        if self.is_abandoned() || self.dropped_from.is_some_and(|first| first <= ticket) {
            self.pops.remove(at);
        } else {
            self.pops[at].bytes = Some(start..self.output_end());
            self.confirm_pops(); // a client can turn its replies off
        }
    }

    pub(super) fn confirm_pops(&mut self) {
        let written = self.written;
        while let Some(reply) = self.pops.pop_front_if(|it| it.ends_by(written)) {
            reply.pop.confirm();
        }
    }

    /// Closes the connection before its first reply with jobs, because the client has left. The stream may
    /// have passed `unreported` more bytes to the socket than it has said.
    #[cold]
    pub(crate) fn withhold_pops(&mut self, unreported: usize) {
        let taken = (self.written + unreported as u64).min(self.output_end());
        let Some(at) = self.pops.iter().position(|it| !it.ends_by(taken)) else { return };
        let PopReply { ticket, bytes, .. } = &self.pops[at];
        if let Some(bytes) = bytes {
            self.output.truncate(self.sent + (bytes.start.max(taken) - self.written) as usize);
        }
        let ticket = *ticket;
        self.pops.truncate(at);
        self.drop_replies_from(ticket);
    }

    /// Gives up all replies with jobs, because nothing more will be written. `unreported` is as for
    /// [`Self::withhold_pops`].
    pub(crate) fn end_pops(&mut self, unreported: usize) {
        let taken = self.written + unreported as u64;
        self.pops.drain(..).filter(|it| it.ends_by(taken)).for_each(|it| it.pop.leave_in_doubt());
    }
}

impl PopReply {
    fn ends_by(&self, position: u64) -> bool {
        self.bytes.as_ref().is_some_and(|bytes| bytes.end <= position)
    }
}
