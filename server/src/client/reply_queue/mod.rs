//! A client's outstanding replies, in request order, and its output buffer.
//!
//! A reply that is ready immediately goes straight to the output if no earlier reply is
//! outstanding. Otherwise it takes a slot in the queue. A read that cannot run yet keeps its
//! arguments in its slot, so that it can be logged together with a later write.

mod output;
mod pops;
mod publish;

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;

use pops::{OPEN_POPS_MAX, PopReply};

use super::ExecPlan;
use super::budget::{Account, MemoryDecision};
use super::session::BufferUsage;
use super::waiting_read::{AwaitedTick, ReadRoute, WaitingRead};
use crate::errors;
use crate::resp::Protocol;

/// Maximum number of outstanding replies. At this pipeline depth the connection stops reading
/// input.
const SLOTS_MAX: usize = 16 * 1024;
/// The connection stops running commands when its unsent output reaches this size.
const OUTPUT_BYTES_PAUSE: usize = 1 << 20;
/// The pause threshold while more than half of the client memory budget is used.
const OUTPUT_BYTES_PAUSE_LOW_MEMORY: usize = 16 << 10;
/// The pause threshold for unauthenticated clients. It is small because anyone can open connections
/// up to the client limit. While the budget is exhausted, this threshold applies to all clients.
const OUTPUT_BYTES_PAUSE_UNAUTHENTICATED: usize = 1 << 10;
/// The connection stops running commands when its waiting reads use this much memory.
const READ_BYTES_PAUSE: usize = 1 << 20;
/// The connection is closed when its unsent replies exceed this size, which is larger than any
/// single reply.
const UNSENT_BYTES_MAX: usize = 1 << 30;

/// The position of one command's reply in the queue.
#[derive(Debug)]
pub(crate) enum ReplySlot {
    /// An encoded reply that is waiting for an earlier one.
    Ready(Vec<u8>),
    /// The request was proposed, or is deferred (`replica/wait.rs`). `exec` holds the node-local
    /// commands of a transaction.
    Pending { protocol: Protocol, exec: Option<Box<ExecPlan>> },
    /// A read that has not run.
    Read(Rc<WaitingRead>),
}

bitflags::bitflags! {
    #[derive(Debug, Default, Clone, Copy)]
    struct QueueFlags: u16 {
        /// No further command runs until the queue is empty.
        const STALLED = 1;
        /// The connection closes once all outstanding replies are sent.
        const CLOSING = 1 << 1;
        /// The connection closes immediately, because it has too much unsent output or has missed a
        /// message.
        const ABANDONED = 1 << 2;
        /// The next command is waiting for space in the proposal queue.
        const PARKED = 1 << 3;
        /// Runnable reads are waiting for memory or for output to be sent.
        const READS_PAUSED = 1 << 4;
        /// The client was unauthenticated when its last command started.
        const UNAUTHENTICATED = 1 << 5;
        /// A command that changes subscriptions is in flight. Until the queue is empty, the node
        /// cannot tell which commands the client is allowed to run.
        const SUBSCRIBING = 1 << 6;
        /// A transaction has been applied, but its reply is not filled in yet. Push messages must
        /// be queued after that reply.
        const EXECUTING = 1 << 7;
        /// The client gets no further messages.
        const MUTED = 1 << 8;
        /// The connection was abandoned to free memory.
        const EVICTED = 1 << 9;
        /// The connection was abandoned because of `client-output-buffer-limit`.
        const OVER_OUTPUT_LIMIT = 1 << 10;
        /// The connection was accepted, or its task has run, since the last idle check.
        const ACTIVE = 1 << 11;
        /// A search has been queued since the queue was last empty.
        const SEARCHING = 1 << 13;
        /// The task was woken and has not run since. This avoids an atomic operation for each reply
        /// of a pipeline.
        const WOKEN = 1 << 12;
        /// A user has been changed since the queue was last empty.
        const CHANGING_USERS = 1 << 14;
        /// A read has been queued since reads were last logged with a write.
        const HAS_NEW_READ = 1 << 15;
    }
}

/// The outstanding replies and the output buffer of one client.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    /// Encoded replies that may be sent.
    output: Vec<u8>,
    /// How many bytes of `output` have been sent.
    sent: usize,
    /// How many bytes have been sent in all.
    written: u64,
    pops: VecDeque<PopReply>,
    account: Rc<Account>,
    slots: VecDeque<ReplySlot>,
    /// The ticket of the first slot. Tickets number the slots consecutively over the life of the
    /// connection.
    first: u64,
    /// The number of pending slots and of read slots.
    pending: usize,
    reads: usize,
    /// The memory used by waiting reads, by EXEC plans and copies of requests, and by replies that
    /// are waiting for earlier ones.
    read_bytes: usize,
    request_bytes: usize,
    held_bytes: usize,
    /// An upper bound on the bytes of unsent invalidation messages.
    invalidation_bytes: usize,
    /// The size of the unprocessed input. The output may grow to the same size before commands are
    /// paused. This minimizes the total memory used by a client that keeps sending without reading
    /// its replies.
    backlog_bytes: usize,
    state: QueueFlags,
    /// The ticket of the first request that gets no reply.
    dropped_from: Option<u64>,
    /// The tickets of the requests whose reads are tracked for client-side caching, in order.
    tracked: VecDeque<u64>,
    /// The ticket of a read whose reply did not fit in memory, and the size of that reply in bytes.
    oversized_reply: Option<(u64, usize)>,
    /// When the unsent output started to exceed the soft limit.
    soft_since: Option<Duration>,
    /// The last immediate error reply, kept until it is counted in the statistics.
    error: Option<ReplyError>,
    /// The time of the last idle check that found the connection active.
    active_at: Duration,
    waker: Option<Waker>,
}

impl ReplyQueue {
    pub(super) fn new(account: Rc<Account>) -> Self {
        // An idle check can run before the connection's task does. That check sets `active_at`.
        Self { account, state: QueueFlags::ACTIVE, ..Self::default() }
    }

    #[inline]
    const fn has_flag(&self, state: QueueFlags) -> bool {
        self.state.contains(state)
    }

    /// Clears `state`, and returns whether it was set.
    fn take_flag(&mut self, state: QueueFlags) -> bool {
        let was_set = self.has_flag(state);
        self.state.remove(state);
        was_set
    }

    /// Stops running commands until all outstanding replies are ready.
    pub(crate) fn stall(&mut self) {
        self.state.insert(QueueFlags::STALLED);
    }

    /// Closes the connection once all outstanding replies are sent.
    pub(crate) fn close_after_replies(&mut self) {
        self.state.insert(QueueFlags::CLOSING);
    }

    /// Closes the connection after its replies if a WATCH was rejected with an error that Redis would not
    /// return. The client may have sent its transaction already, which must not run without the WATCH.
    pub(crate) fn close_if_watch_is_lost(&mut self, error: &ReplyError) {
        let is_temporary = matches!(
            error.code(),
            Some(Code::TryAgain | Code::Busy | Code::Loading | Code::OutOfMemory)
        );
        if (is_temporary || *error == errors::WATCH_TOO_LARGE)
            && !is_injected(Canary::RejectedWatchIgnored)
        {
            coverage::reached(Mark::WatchRejected);
            self.close_after_replies();
        }
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.has_flag(QueueFlags::CLOSING)
    }

    /// Returns true if the connection must close without sending more output.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.has_flag(QueueFlags::ABANDONED)
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.has_flag(QueueFlags::EVICTED)
    }

    pub(crate) fn is_over_output_limit(&self) -> bool {
        self.has_flag(QueueFlags::OVER_OUTPUT_LIMIT)
    }

    /// Stops running commands until the connection is unparked.
    pub(crate) fn park(&mut self) {
        self.state.insert(QueueFlags::PARKED);
    }

    pub(super) fn unpark(&mut self) {
        self.state.remove(QueueFlags::PARKED);
        self.wake();
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.has_flag(QueueFlags::PARKED)
    }

    pub(super) fn begin_subscribing(&mut self) {
        self.state.insert(QueueFlags::SUBSCRIBING);
    }

    /// Returns true if a subscription change is in flight.
    pub(crate) fn is_subscribing(&self) -> bool {
        self.has_flag(QueueFlags::SUBSCRIBING)
    }

    pub(crate) fn begin_changing_users(&mut self) {
        self.state.insert(QueueFlags::CHANGING_USERS);
    }

    /// Returns true if a change to a user may be in flight.
    pub(crate) fn is_changing_users(&self) -> bool {
        self.has_flag(QueueFlags::CHANGING_USERS)
    }

    /// Returns true if a search may be among the outstanding requests.
    pub(crate) fn is_searching(&self) -> bool {
        self.has_flag(QueueFlags::SEARCHING)
    }

    /// Records the size of the connection's unread input.
    pub(crate) fn record_backlog(&mut self, bytes: usize) {
        self.backlog_bytes = bytes;
    }

    /// Returns true if an error reply has not been counted yet.
    pub(crate) fn has_error(&self) -> bool {
        self.error.is_some()
    }

    pub(crate) fn take_error(&mut self) -> Option<ReplyError> {
        self.error.take()
    }

    /// Adds the immediate reply to a command that did not change any data. If the reply does not
    /// fit in memory, adds an error instead.
    pub(crate) fn reply(&mut self, protocol: Protocol, reply: &Reply<'_>) {
        if let Reply::Error(error) = reply {
            self.record_error(error);
        }
        let is_next = self.slots.is_empty() || is_injected(Canary::LocalRepliesOvertake);
        let fits =
            if is_next { self.append(protocol, reply) } else { self.append_last(protocol, reply) };
        if !fits && !self.has_flag(QueueFlags::ABANDONED) {
            self.reply(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REPLY));
        }
    }

    /// Adds a reply after all outstanding replies. Returns false if it does not fit.
    fn append_last(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        self.hold(protocol, reply)
            .map(|bytes| self.slots.push_back(ReplySlot::Ready(bytes)))
            .is_some()
    }

    #[cold]
    fn record_error(&mut self, error: &ReplyError) {
        self.error = Some(error.clone());
    }

    /// Marks the connection as abandoned and frees its output, which may be large. The connection
    /// closes the next time its task runs.
    pub(crate) fn abandon(&mut self) {
        self.state.insert(QueueFlags::ABANDONED);
        (self.output, self.sent, self.held_bytes) = (Vec::new(), 0, 0);
        for slot in &mut self.slots {
            if let ReplySlot::Ready(bytes) = slot {
                *bytes = Vec::new();
            }
        }
        self.recharge();
    }

    /// Returns true if the client gets no further messages, because its connection is being closed.
    pub(crate) fn is_muted(&self) -> bool {
        self.has_flag(QueueFlags::MUTED)
    }

    /// Sends no further messages.
    pub(crate) fn mute(&mut self) {
        self.state.insert(QueueFlags::MUTED);
    }

    /// Sends no further messages, and closes the connection once the outstanding replies are sent.
    pub(crate) fn mute_and_close(&mut self) {
        self.state.insert(QueueFlags::MUTED | QueueFlags::CLOSING);
        self.wake();
    }

    /// Drops the replies from this ticket on. The connection closes once the earlier replies are
    /// sent and all pending slots are filled, so it outlives the writes that it has in flight.
    pub(crate) fn drop_replies_from(&mut self, ticket: u64) {
        let end = self.dropped_from.unwrap_or(u64::MAX);
        self.dropped_from = Some(ticket.min(end));
        let [start, end] = [ticket, end].map(|it| it.saturating_sub(self.first) as usize);
        for slot in self.slots.iter_mut().take(end).skip(start) {
            match slot {
                ReplySlot::Pending { protocol, exec } => {
                    (*protocol, *exec) = (Protocol::Silent, None);
                }
                ReplySlot::Ready(bytes) => self.held_bytes -= std::mem::take(bytes).len(),
                ReplySlot::Read(read) => {
                    self.reads -= 1;
                    self.read_bytes -= read.memory_bytes();
                    *slot = ReplySlot::Ready(Vec::new());
                }
            }
        }
        self.flush_ready();
        self.recharge();
        self.mute_and_close();
    }

    /// Returns true after [`Self::drop_replies_from`].
    pub(crate) fn drops_replies(&self) -> bool {
        self.dropped_from.is_some()
    }

    /// Used only by an injected bug. Sends the header of an array whose elements follow as separate
    /// replies.
    #[cfg(feature = "canaries")]
    pub(crate) fn reply_array_header(&mut self, count: usize) {
        let head = format!("*{count}\r\n").into_bytes();
        self.held_bytes += head.len();
        self.slots.push_back(ReplySlot::Ready(head));
        self.flush_ready();
    }

    /// Appends a slot, and returns its ticket.
    pub(crate) fn reserve(&mut self, slot: ReplySlot) -> u64 {
        match &slot {
            ReplySlot::Ready(_) => {}
            ReplySlot::Pending { exec: None, .. } => self.pending += 1,
            ReplySlot::Pending { exec: Some(plan), .. } => {
                self.pending += 1;
                self.request_bytes += plan.memory_bytes();
            }
            ReplySlot::Read(read) => {
                self.state.insert(match read.route {
                    ReadRoute::Publish(_) => QueueFlags::empty(),
                    ReadRoute::Search(..) => QueueFlags::SEARCHING,
                    _ => QueueFlags::HAS_NEW_READ,
                });
                self.reads += 1;
                self.read_bytes += read.memory_bytes();
                self.recharge();
            }
        }
        self.slots.push_back(slot);
        self.next_ticket() - 1
    }

    /// Returns the ticket that the next slot gets.
    pub(crate) fn next_ticket(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Charges `bytes` for the copy of a request, at most until no reply is outstanding.
    pub(crate) fn charge_request(&mut self, bytes: usize) {
        if bytes > 0 {
            self.request_bytes += bytes;
            self.recharge();
        }
    }

    /// Ends a charge of [`Self::charge_request`].
    pub(crate) fn release_request(&mut self, bytes: usize) {
        self.request_bytes = self.request_bytes.saturating_sub(bytes);
    }

    /// Returns the number of requests that were proposed or deferred, and have no reply yet.
    pub(crate) const fn pending_count(&self) -> usize {
        self.pending
    }

    /// Marks the reads of the request with this ticket as tracked for client-side caching.
    pub(crate) fn mark_tracked(&mut self, ticket: u64) {
        self.tracked.push_back(ticket);
    }

    /// Returns true if the reads of the blocked request with this ticket are tracked.
    pub(crate) fn is_tracked(&self, ticket: u64) -> bool {
        self.tracked.contains(&ticket)
    }

    /// Returns true if the reads of the request with this ticket are tracked, and clears the mark.
    /// Must be called only once, when the request completes.
    pub(crate) fn take_tracked(&mut self, ticket: u64) -> bool {
        if self.tracked.is_empty() {
            return false;
        }
        let offset = self.tracked.iter().position(|tracked| *tracked >= ticket);
        let is_tracked = offset.is_some_and(|at| self.tracked[at] == ticket);
        self.tracked.drain(..offset.unwrap_or(0) + usize::from(is_tracked)); // earlier tickets have timed out
        is_tracked
    }

    /// Takes the plan of an applied EXEC whose node-local commands have yet to run. Its slot stays
    /// in the queue.
    pub(crate) fn take_plan(&mut self, ticket: u64) -> Option<Box<ExecPlan>> {
        match self.slot(ticket)? {
            ReplySlot::Pending { exec, .. } => {
                let plan = exec.take();
                self.state.set(QueueFlags::EXECUTING, plan.is_some());
                plan
            }
            ReplySlot::Ready(_) | ReplySlot::Read(_) => None,
        }
    }

    /// Fills the slot with this ticket, unless it is already filled, and moves ready replies to the
    /// output.
    pub(crate) fn fill(&mut self, ticket: u64, reply: &Reply<'_>) {
        let offset = ticket.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        let Some((at, slot)) = offset.and_then(|offset| Some((offset, self.slots.get(offset)?)))
        else {
            return;
        };
        let protocol = match slot {
            ReplySlot::Ready(_) => return,
            ReplySlot::Pending { protocol, .. } => {
                self.pending -= 1;
                *protocol
            }
            ReplySlot::Read(read) => {
                self.reads -= 1;
                self.read_bytes -= read.memory_bytes();
                let protocol = read.settings.protocol;
                if let (ReadRoute::Watch, Reply::Error(error)) = (read.route, reply) {
                    self.close_if_watch_is_lost(error);
                }
                protocol
            }
        };
        self.state.remove(QueueFlags::EXECUTING);
        if at == 0 {
            self.slots.pop_front();
            self.first += 1;
            let start = self.output_end();
            if !self.has_flag(QueueFlags::ABANDONED) && !self.append(protocol, reply) {
                self.evict(); // an error reply would imply that the write was not applied
            }
            if self.has_pops() {
                self.place_pop(ticket, start);
            }
            self.flush_ready();
        } else {
            let bytes = self.hold(protocol, reply);
            if bytes.is_none() && !self.has_flag(QueueFlags::ABANDONED) {
                self.evict();
            }
            // an abandoned connection keeps no bytes
            self.slots[at] = ReplySlot::Ready(bytes.unwrap_or_default());
        }
        if self.unsent() + self.held_bytes > UNSENT_BYTES_MAX {
            self.state.insert(QueueFlags::ABANDONED);
        }
    }

    /// Used only by an injected bug. Replies to the last request before it is applied.
    pub(crate) fn fill_last(&mut self, reply: &Reply<'_>) {
        self.fill(self.next_ticket().saturating_sub(1), reply);
    }

    /// Moves ready replies from the head of the queue to the output.
    fn flush_ready(&mut self) {
        while let Some(ReplySlot::Ready(bytes)) = self.slots.front_mut() {
            let bytes = std::mem::take(bytes);
            self.slots.pop_front();
            let start = self.output_end();
            self.append_held(bytes);
            if self.has_pops() {
                self.place_pop(self.first, start);
            }
            self.first += 1;
        }
        if self.slots.is_empty() {
            debug_assert!(
                self.pending + self.reads + self.read_bytes + self.held_bytes == 0,
                "each slot is filled exactly once, so all counters of an empty queue are zero"
            );
            self.state.remove(QueueFlags::STALLED | QueueFlags::CHANGING_USERS);
            self.state.remove(QueueFlags::SUBSCRIBING | QueueFlags::SEARCHING);
            self.request_bytes = 0;
            self.tracked.clear();
        }
    }

    /// Returns true if all slots before this ticket have left the queue.
    pub(crate) fn is_head(&self, ticket: u64) -> bool {
        self.first == ticket
    }

    /// Lets commands run again after CLIENT PAUSE.
    pub(crate) fn resume(&mut self) {
        if self.slots.is_empty() {
            self.state.remove(QueueFlags::STALLED);
        }
        self.wake();
    }

    /// Turns the read at the head of the queue into a pending slot, because its reply comes later.
    /// Returns its ticket.
    pub(crate) fn defer_head_read(&mut self) -> u64 {
        let Some(ReplySlot::Read(read)) = self.slots.front() else {
            unreachable!("the caller has just run the read at the head")
        };
        self.read_bytes -= read.memory_bytes();
        self.slots[0] = ReplySlot::Pending { protocol: Protocol::Resp2, exec: None };
        self.reads -= 1;
        self.pending += 1;
        self.first
    }

    /// Drops the pending slot at the head, and closes the connection once its output is sent.
    pub(crate) fn end_replies(&mut self) {
        if let Some(ReplySlot::Pending { .. }) = self.slots.pop_front() {
            self.first += 1;
            self.pending -= 1;
        }
        self.state.insert(QueueFlags::CLOSING);
        self.wake();
    }

    /// Abandons the connection if it has been idle for longer than `timeout`.
    pub(crate) fn abandon_if_idle(&mut self, now: Duration, timeout: Duration) {
        if !self.has_flag(QueueFlags::ACTIVE) && now.saturating_sub(self.active_at) > timeout {
            self.abandon();
            self.wake();
        }
    }

    pub(crate) fn has_read_at_head(&self) -> bool {
        matches!(self.slots.front(), Some(ReplySlot::Read(_)))
    }

    /// Returns the read at the head of the queue and its ticket, if `applied` has reached its read
    /// index and there is room for its reply. Rejects the reads whose replies can never fit.
    pub(crate) fn next_read(&mut self, applied: u64) -> Option<(u64, Rc<WaitingRead>)> {
        loop {
            let index = self.head_read()?.index.get()?;
            if index > applied || self.has_flag(QueueFlags::ABANDONED) {
                return None;
            }
            if self.is_output_full() {
                self.state.insert(QueueFlags::READS_PAUSED);
                coverage::reached(Mark::OutputPaused);
                return None;
            }
            match self.admit_head_read() {
                MemoryDecision::Granted => return Some((self.first, Rc::clone(self.head_read()?))),
                MemoryDecision::Refused => {
                    self.answer_read(&Reply::Error(errors::NO_MEMORY_FOR_REPLY)).then_some(())?;
                }
                MemoryDecision::Wait => {
                    self.state.insert(QueueFlags::READS_PAUSED);
                    return None;
                }
            }
        }
    }

    /// Answers the read at the head of the queue. Returns false if the reply has to wait for memory,
    /// in which case the read runs again later, or if the connection was abandoned.
    pub(crate) fn answer_read(&mut self, reply: &Reply<'_>) -> bool {
        let Some(read) = self.head_read().filter(|_| !self.is_abandoned()) else { return false };
        let (protocol, read_bytes) = (read.settings.protocol, read.memory_bytes());
        if !self.append_read(protocol, reply) {
            self.state.insert(QueueFlags::READS_PAUSED);
            return false;
        }
        self.read_bytes -= read_bytes;
        self.slots.pop_front();
        self.first += 1;
        self.reads -= 1;
        self.flush_ready();
        self.recharge();
        true
    }

    /// Sets the read index of a waiting read. Does nothing if the read has completed or was moved
    /// into a batch.
    pub(crate) fn confirm_read(&mut self, ticket: u64, index: u64) {
        if let Some(ReplySlot::Read(read)) = self.slot(ticket) {
            read.index.set(Some(index));
        }
    }

    /// If reads were paused by full output or low memory and can now be retried, unpauses them and
    /// returns true.
    pub(crate) fn try_resume_reads(&mut self) -> bool {
        self.has_flag(QueueFlags::READS_PAUSED)
            && !self.is_output_full()
            && !self.account.is_waiting()
            && self.take_flag(QueueFlags::READS_PAUSED)
    }

    /// Returns true if the ticket refers to a read that has neither run nor been moved into a
    /// batch.
    pub(crate) fn is_waiting_read(&mut self, ticket: u64) -> bool {
        matches!(self.slot(ticket), Some(ReplySlot::Read(_)))
    }

    /// Makes the read at the head wait until log time reaches `stamp`. Returns the read's ticket
    /// and deadline, or `None` if it is already waiting for this stamp.
    ///
    /// The timeout starts when the read first needs a tick, because any earlier delay may have been
    /// caused by the client itself.
    pub(crate) fn await_stamp(
        &mut self,
        stamp: UnixMillis,
        clock: UnixMillis,
        deadline: Duration,
    ) -> Option<(u64, Duration)> {
        let read = self.head_read()?;
        let tick = match read.tick.get() {
            Some(previous) if previous.stamp == stamp => return None,
            // Only a search that waits for a backfill asks for a stamp ahead of its clock. It may
            // wait for as long as the log advances.
            Some(known) if stamp > clock => AwaitedTick { stamp, deadline, ..known },
            Some(known) => AwaitedTick { stamp, deadline: known.deadline.min(deadline), ..known },
            None => AwaitedTick { stamp, deadline, clock },
        };
        read.tick.set(Some(tick));
        Some((self.first, tick.deadline))
    }

    fn slot(&mut self, ticket: u64) -> Option<&mut ReplySlot> {
        let offset = usize::try_from(ticket.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(offset)
    }

    /// Passes every waiting read to `batch`, in order, so that the reads are logged with the write
    /// that follows them.
    pub(crate) fn batch_reads(&mut self, mut batch: impl FnMut(u64, &WaitingRead)) {
        if self.reads == 0 || !self.take_flag(QueueFlags::HAS_NEW_READ) {
            return;
        }
        coverage::reached(Mark::ReadLoggedWithWrite);
        for (offset, slot) in self.slots.iter_mut().enumerate() {
            if let ReplySlot::Read(read) = slot
                && !read.is_publish()
            {
                self.reads -= 1;
                self.read_bytes -= read.memory_bytes();
                batch(self.first + offset as u64, read);
                if read.settings.is_tracked {
                    self.tracked.push_back(self.first + offset as u64);
                }
                *slot = ReplySlot::Pending { protocol: read.settings.protocol, exec: None };
                self.pending += 1;
            }
        }
    }

    /// If the connection has been idle since the last call, frees its buffers. Closes the
    /// connection once it has been idle for `timeout`.
    pub(crate) fn check_idle(&mut self, now: Duration, timeout: Option<Duration>) {
        let idle = !self.take_flag(QueueFlags::ACTIVE)
            && !self.has_flag(QueueFlags::PARKED)
            && !self.account.is_waiting();
        if !idle {
            self.active_at = now;
        }
        if idle && self.slots.is_empty() && self.output.is_empty() {
            (self.output, self.slots) = (Vec::new(), VecDeque::new());
            self.recharge();
            if timeout.is_some_and(|timeout| now.saturating_sub(self.active_at) > timeout) {
                self.state.insert(QueueFlags::CLOSING);
                self.wake();
            }
        }
    }

    /// Returns the output statistics for CLIENT LIST. The idle time comes from the periodic idle
    /// checks, so that commands do not have to read the clock.
    pub(crate) fn usage(&self, now: Duration) -> BufferUsage {
        BufferUsage {
            output: self.unsent(),
            output_capacity: self.output.capacity(),
            held_replies: self.slots.len() - self.pending - self.reads,
            held: self.held_bytes,
            idle: if self.has_flag(QueueFlags::ACTIVE) {
                Duration::ZERO
            } else {
                now.saturating_sub(self.active_at)
            },
            ..BufferUsage::default()
        }
    }

    /// Returns true if no reply is outstanding.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns true if the connection may run another command now.
    #[inline]
    pub(crate) fn can_run_command(&self) -> bool {
        !self.state.intersects(
            QueueFlags::STALLED | QueueFlags::CLOSING | QueueFlags::ABANDONED | QueueFlags::PARKED,
        ) && (self.slots.is_empty() || self.can_queue_more())
            && !self.is_output_full()
    }

    /// Returns true if another command may run while replies are outstanding.
    fn can_queue_more(&self) -> bool {
        !self.has_flag(QueueFlags::READS_PAUSED)
            && self.slots.len() < SLOTS_MAX
            && self.read_bytes < READ_BYTES_PAUSE
            && !self.account.budget().is_exhausted()
    }

    /// Returns true if commands are paused until the client reads its replies. The node should keep
    /// buffering input in the meantime.
    pub(crate) fn waits_for_client(&self) -> bool {
        self.is_output_full()
            && !self.has_flag(QueueFlags::UNAUTHENTICATED)
            && !self.has_flag(QueueFlags::CLOSING)
    }

    #[inline]
    fn is_output_full(&self) -> bool {
        let unsent = self.unsent();
        if self.pops.len() >= OPEN_POPS_MAX && unsent > 0 {
            return true;
        }
        if unsent < OUTPUT_BYTES_PAUSE_UNAUTHENTICATED || is_injected(Canary::OutputUnbounded) {
            return false;
        }
        let bytes_max = if self.account.budget().is_half_free() {
            OUTPUT_BYTES_PAUSE
        } else {
            OUTPUT_BYTES_PAUSE_LOW_MEMORY
        };
        unsent >= bytes_max.max(self.backlog_bytes)
            || self.has_flag(QueueFlags::UNAUTHENTICATED)
            || self.account.budget().is_exhausted()
    }

    /// Records whether the client must still authenticate, and returns [`Self::can_run_command`].
    pub(crate) fn can_run_command_as(&mut self, is_unauthenticated: bool) -> bool {
        self.state.set(QueueFlags::UNAUTHENTICATED, is_unauthenticated);
        self.can_run_command()
    }

    /// Marks the connection as active and stores its task's waker.
    pub(crate) fn register_waker(&mut self, waker: &Waker) {
        self.state = (self.state | QueueFlags::ACTIVE) - QueueFlags::WOKEN;
        match &mut self.waker {
            Some(old) => old.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = &self.waker
            && !self.state.contains(QueueFlags::WOKEN)
        {
            self.state.insert(QueueFlags::WOKEN);
            waker.wake_by_ref();
        }
    }

    /// Returns true if any waiting read satisfies `condition`.
    pub(crate) fn has_read(&self, condition: impl Fn(&WaitingRead) -> bool) -> bool {
        self.reads > 0
            && self
                .slots
                .iter()
                .any(|slot| matches!(slot, ReplySlot::Read(read) if condition(read)))
    }

    /// Returns the read at the head of the queue, if there is one.
    pub(crate) fn head_read(&self) -> Option<&Rc<WaitingRead>> {
        match self.slots.front()? {
            ReplySlot::Read(read) => Some(read),
            ReplySlot::Ready(_) | ReplySlot::Pending { .. } => None,
        }
    }

    /// Returns the ticket of the read at the head of the queue, if there is one.
    pub(crate) fn head_read_ticket(&self) -> Option<u64> {
        self.has_read_at_head().then_some(self.first)
    }

    /// Wakes the connection after reads have run. Does nothing if the read with `first_ticket` is
    /// still at the head and is waiting for memory. In that case the budget wakes the connection
    /// later. Waking it here would cause a busy loop.
    pub(crate) fn wake_after_reads(&mut self, first_ticket: Option<u64>) {
        let is_unchanged = first_ticket == Some(self.first);
        if !(is_unchanged && self.oversized_reply.is_some() && self.account.is_waiting()) {
            self.wake();
        }
    }

    /// Passes the read at the head of the queue and its ticket to `batch`. Its reply then comes
    /// from the log.
    pub(crate) fn batch_head_read(&mut self, batch: impl FnOnce(u64, &WaitingRead)) {
        let Some(slot) = self.slots.front_mut() else { return };
        let ReplySlot::Read(read) = slot else { return };
        batch(self.first, read);
        if read.settings.is_tracked {
            self.tracked.push_front(self.first);
        }
        self.read_bytes -= read.memory_bytes();
        *slot = ReplySlot::Pending { protocol: read.settings.protocol, exec: None };
        self.reads -= 1;
        self.pending += 1;
    }

    /// Sets the reply protocol of the running EXEC, because a HELLO in the transaction may have
    /// changed it. The EXEC is always the client's last request, because it stalls the connection.
    pub(crate) fn set_exec_protocol(&mut self, new: Protocol) {
        let last = self.slots.iter_mut().rfind(|slot| matches!(slot, ReplySlot::Pending { .. }));
        if let Some(ReplySlot::Pending { protocol, .. }) = last
            && *protocol != Protocol::Silent
        {
            *protocol = new;
        }
    }
}

#[cfg(test)]
mod tests;
