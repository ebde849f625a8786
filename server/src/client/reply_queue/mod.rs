//! The replies that a client is owed, in the order of its commands, and the output buffer that they end in.
//!
//! A reply that is known at once goes straight into the output if no earlier one is owed. Otherwise it takes a slot in the queue. A read
//! that cannot run yet keeps its arguments in its slot, so that a later write can take it along into the log.

mod output;

use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;

use super::ExecPlan;
use super::budget::{Account, Verdict};
use super::session::Usage;
use super::waiting_read::{AwaitedTick, Purpose, WaitingRead};
use crate::errors;
use crate::resp::Protocol;

/// Replies owed at the most before the connection's input is left unread: a pipeline's depth is bounded by it.
const SLOTS_MAX: usize = 16 * 1024;
/// Unsent output above which no further command of the connection is run.
const OUTPUT_BYTES_PAUSE: usize = 1 << 20;
/// The same while more than half of the memory budget for clients is used.
const OUTPUT_BYTES_PAUSE_SHORT: usize = 16 << 10;
/// The same for who has not authenticated: anybody can connect as often as there is room for clients. It holds for all clients while the
/// budget is exhausted.
const OUTPUT_BYTES_PAUSE_UNAUTHENTICATED: usize = 1 << 10;
/// The memory of reads that have not run, above which no further command of the connection is run.
const READ_BYTES_PAUSE: usize = 1 << 20;
/// Replies that a client may leave unread before its connection ends: more than any single one can be.
const UNSENT_BYTES_MAX: usize = 1 << 30;

/// The reply that one command is owed.
#[derive(Debug)]
pub(crate) enum Slot {
    /// The encoded reply, which waits for an earlier one.
    Ready(Vec<u8>),
    /// The request was proposed, or is deferred (`replica/wait.rs`). `exec` holds the node-local commands of a transaction.
    Pending { protocol: Protocol, exec: Option<Box<ExecPlan>> },
    /// A read that has not run.
    Read(Box<WaitingRead>),
}

bitflags::bitflags! {
    #[derive(Debug, Default, Clone, Copy)]
    struct State: u16 {
        /// No further command runs until the queue is empty.
        const STALLED = 1;
        /// The connection closes once all owed replies are sent.
        const CLOSING = 1 << 1;
        /// The connection closes at once: it has too much unsent output, or has missed a message.
        const ABANDONED = 1 << 2;
        /// The next command waits for room in the queue of proposals.
        const PARKED = 1 << 3;
        /// Reads that could run wait for output to be sent, or for memory.
        const READS_PAUSED = 1 << 4;
        /// The client had not authenticated before its last command.
        const UNAUTHENTICATED = 1 << 5;
        /// A command that changes subscriptions is in flight. Until the queue is empty, it is unknown which commands the client may run.
        const SUBSCRIBING = 1 << 6;
        /// A transaction was applied and its reply is not filled in yet, so messages go after that reply.
        const EXECUTING = 1 << 7;
        /// The client gets no further messages.
        const MUTED = 1 << 8;
        /// The connection was abandoned to free memory.
        const EVICTED = 1 << 9;
        /// The connection was abandoned because of `client-output-buffer-limit`.
        const OVER_OUTPUT_LIMIT = 1 << 10;
        /// The connection's task has run since the last idle check.
        const ACTIVE = 1 << 11;
        /// The task was woken and has not run since. Waking it for each reply of a pipeline would cost an atomic operation each.
        const WOKEN = 1 << 12;
    }
}

/// The owed replies and the output of one client.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    /// Encoded replies that may be sent.
    output: Vec<u8>,
    /// The bytes of `output` that were sent.
    sent: usize,
    account: Rc<Account>,
    slots: VecDeque<Slot>,
    /// The ticket of the first slot. Tickets count all slots that there have ever been.
    first: u64,
    /// The numbers of pending slots and of reads.
    pending: usize,
    reads: usize,
    /// The memory of the reads, of the plan of an EXEC, and of the replies that wait for earlier ones.
    read_bytes: usize,
    plan_bytes: usize,
    held_bytes: usize,
    /// An upper bound of the unsent invalidation messages.
    told_bytes: usize,
    /// The connection's unread input. The output may grow as large, so that a client that sends without reading costs the least memory.
    backlog_bytes: usize,
    state: State,
    /// The tickets of the requests whose reads the client caches, in order.
    kept: VecDeque<u64>,
    /// The ticket of a read whose reply did not fit in memory, and the size of that reply in bytes.
    unfitted_reply: Option<(u64, usize)>,
    /// Since when the unsent output has exceeded the soft limit.
    soft_since: Option<Duration>,
    /// The last error that was answered at once, until it is counted.
    error: Option<ReplyError>,
    /// When an idle check last found the connection active.
    active_at: Duration,
    waker: Option<Waker>,
}

impl ReplyQueue {
    pub(super) fn new(account: Rc<Account>) -> Self {
        Self { account, ..Self::default() }
    }

    #[inline]
    const fn is(&self, state: State) -> bool {
        self.state.contains(state)
    }

    /// Clears `state`, and returns whether it was set.
    fn take(&mut self, state: State) -> bool {
        let was_set = self.is(state);
        self.state.remove(state);
        was_set
    }

    /// Runs no further command of the connection until all owed replies are known.
    pub(crate) fn stall(&mut self) {
        self.state.insert(State::STALLED);
    }

    /// Closes the connection once all owed replies are sent.
    pub(crate) fn close_after_replies(&mut self) {
        self.state.insert(State::CLOSING);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is(State::CLOSING)
    }

    /// Whether the connection must close without sending anything more.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is(State::ABANDONED)
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.is(State::EVICTED)
    }

    pub(crate) fn is_over_output_limit(&self) -> bool {
        self.is(State::OVER_OUTPUT_LIMIT)
    }

    /// Runs no further command of the connection until its turn begins.
    pub(crate) fn park(&mut self) {
        self.state.insert(State::PARKED);
    }

    pub(super) fn unpark(&mut self) {
        self.state.remove(State::PARKED);
        self.wake();
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.is(State::PARKED)
    }

    pub(super) fn begin_subscribing(&mut self) {
        self.state.insert(State::SUBSCRIBING);
    }

    /// Whether a command that changes subscriptions is in flight.
    pub(crate) fn is_subscribing(&self) -> bool {
        self.is(State::SUBSCRIBING)
    }

    /// Sends the client no further messages.
    pub(crate) fn mute(&mut self) {
        self.state.insert(State::MUTED);
    }

    /// Records the size of the connection's unread input.
    pub(crate) fn note_backlog(&mut self, bytes: usize) {
        self.backlog_bytes = bytes;
    }

    /// Whether an error was answered that has not been counted yet.
    pub(crate) fn has_error(&self) -> bool {
        self.error.is_some()
    }

    pub(crate) fn take_error(&mut self) -> Option<ReplyError> {
        self.error.take()
    }

    /// A reply that is known now, of a command that changed no data. If it does not fit into memory, an error takes its place.
    pub(crate) fn answer(&mut self, protocol: Protocol, reply: &Reply<'_>) {
        if let Reply::Error(error) = reply {
            self.keep_error(error);
        }
        let is_next = self.slots.is_empty() || is_planted(Canary::KnownRepliesOvertake);
        let fits =
            if is_next { self.append(protocol, reply) } else { self.append_last(protocol, reply) };
        if !fits && !self.is(State::ABANDONED) {
            self.answer(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REPLY));
        }
    }

    /// Adds a reply after all that are still owed. Returns false if it does not fit.
    fn append_last(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        self.hold(protocol, reply).map(|bytes| self.slots.push_back(Slot::Ready(bytes))).is_some()
    }

    #[cold]
    fn keep_error(&mut self, error: &ReplyError) {
        self.error = Some(error.clone());
    }

    /// Discards the output, which may be large. The connection closes when its task runs next.
    pub(crate) fn abandon(&mut self) {
        self.state.insert(State::ABANDONED);
        (self.output, self.sent, self.held_bytes) = (Vec::new(), 0, 0);
        for slot in &mut self.slots {
            if let Slot::Ready(bytes) = slot {
                *bytes = Vec::new();
            }
        }
        self.recharge();
    }

    /// Sends no further messages, and closes the connection once the owed replies are sent.
    pub(crate) fn miss_messages(&mut self) {
        self.state.insert(State::MUTED | State::CLOSING);
        self.wake();
    }

    /// For an injected bug: the header of an array whose elements come as separate replies.
    #[cfg(feature = "canaries")]
    pub(crate) fn answer_head(&mut self, count: usize) {
        let head = format!("*{count}\r\n").into_bytes();
        self.held_bytes += head.len();
        self.slots.push_back(Slot::Ready(head));
        self.release();
    }

    /// Appends a slot, and returns its ticket.
    pub(crate) fn reserve(&mut self, slot: Slot) -> u64 {
        match &slot {
            Slot::Ready(_) => {}
            Slot::Pending { exec: None, .. } => self.pending += 1,
            Slot::Pending { exec: Some(plan), .. } => {
                self.pending += 1;
                self.plan_bytes += plan.memory_bytes();
            }
            Slot::Read(read) => {
                self.reads += 1;
                self.read_bytes += read.memory_bytes();
                self.recharge();
            }
        }
        self.slots.push_back(slot);
        self.first + self.slots.len() as u64 - 1
    }

    /// Records that the client caches what the request with this ticket reads.
    pub(crate) fn keep_reads(&mut self, ticket: u64) {
        self.kept.push_back(ticket);
    }

    /// Whether the client caches what the blocked request with this ticket reads.
    pub(crate) fn will_keep_reads(&self, ticket: u64) -> bool {
        self.kept.contains(&ticket)
    }

    /// Whether the client caches what the request with this ticket has read. Call it once, when the request is answered.
    pub(crate) fn keeps_reads(&mut self, ticket: u64) -> bool {
        if self.kept.is_empty() {
            return false;
        }
        let at = self.kept.iter().position(|kept| *kept >= ticket);
        let is_kept = at.is_some_and(|at| self.kept[at] == ticket);
        self.kept.drain(..at.unwrap_or(0) + usize::from(is_kept)); // others before it were given up
        is_kept
    }

    /// Takes the plan of an applied EXEC whose node-local commands have yet to run. Its slot stays in the queue.
    pub(crate) fn take_plan(&mut self, ticket: u64) -> Option<Box<ExecPlan>> {
        match self.slot(ticket)? {
            Slot::Pending { exec, .. } => {
                let plan = exec.take();
                self.state.set(State::EXECUTING, plan.is_some());
                plan
            }
            Slot::Ready(_) | Slot::Read(_) => None,
        }
    }

    /// Fills the slot with this ticket, unless it has its reply, and moves the replies that no longer wait into the output.
    /// Returns whether a WATCH was refused: the next EXEC must not run without it.
    pub(crate) fn fill(&mut self, ticket: u64, reply: &Reply<'_>) -> bool {
        let at = ticket.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        let Some((at, slot)) = at.and_then(|at| Some((at, self.slots.get(at)?))) else {
            return false;
        };
        let (protocol, watch) = match slot {
            Slot::Ready(_) => return false,
            Slot::Pending { protocol, .. } => {
                self.pending -= 1;
                (*protocol, false)
            }
            Slot::Read(read) => {
                self.reads -= 1;
                self.read_bytes -= read.memory_bytes();
                (read.protocol, read.purpose == Purpose::Watch)
            }
        };
        self.state.remove(State::EXECUTING);
        if at == 0 {
            self.slots.pop_front();
            self.first += 1;
            if !self.is(State::ABANDONED) && !self.append(protocol, reply) {
                self.evict(); // an error would say that the write was not applied
            }
            self.release();
        } else {
            let bytes = self.hold(protocol, reply);
            if bytes.is_none() && !self.is(State::ABANDONED) {
                self.evict();
            }
            self.slots[at] = Slot::Ready(bytes.unwrap_or_default()); // an abandoned connection keeps no bytes
        }
        if self.unsent() + self.held_bytes > UNSENT_BYTES_MAX {
            self.state.insert(State::ABANDONED);
        }
        watch && matches!(reply, Reply::Error(_))
    }

    /// For an injected bug: answers the last request before it is applied.
    pub(crate) fn fill_last(&mut self, reply: &Reply<'_>) {
        self.fill((self.first + self.slots.len() as u64).saturating_sub(1), reply);
    }

    /// Moves known replies from the head of the queue into the output.
    fn release(&mut self) {
        while let Some(Slot::Ready(bytes)) = self.slots.front_mut() {
            let bytes = std::mem::take(bytes);
            self.slots.pop_front();
            self.append_held(bytes);
            self.first += 1;
        }
        if self.slots.is_empty() {
            debug_assert!(
                self.pending + self.reads + self.read_bytes + self.held_bytes == 0,
                "each slot is answered exactly once, so an empty queue counts nothing"
            );
            self.state.remove(State::STALLED | State::SUBSCRIBING);
            self.plan_bytes = 0;
            self.kept.clear();
        }
    }

    /// Whether all slots before this ticket have been answered.
    pub(crate) fn heads_with(&self, ticket: u64) -> bool {
        self.first == ticket
    }

    /// Lets commands run again after CLIENT PAUSE.
    pub(crate) fn go_on(&mut self) {
        if self.slots.is_empty() {
            self.state.remove(State::STALLED);
        }
        self.wake();
    }

    /// Turns the read at the head of the queue into a pending slot, because its reply comes later. Returns its ticket.
    pub(crate) fn await_head(&mut self) -> u64 {
        let Some(Slot::Read(read)) = self.slots.front() else {
            unreachable!("the caller has just run the read at the head")
        };
        self.read_bytes -= read.memory_bytes();
        self.slots[0] = Slot::Pending { protocol: Protocol::Resp2, exec: None };
        self.reads -= 1;
        self.pending += 1;
        self.first
    }

    /// Drops the pending slot at the head, and closes the connection once its output is sent.
    pub(crate) fn end_replies(&mut self) {
        if let Some(Slot::Pending { .. }) = self.slots.pop_front() {
            self.first += 1;
            self.pending -= 1;
        }
        self.state.insert(State::CLOSING);
        self.wake();
    }

    /// Abandons the connection if it has been idle for longer than `timeout`.
    pub(crate) fn end_if_stuck(&mut self, now: Duration, timeout: Duration) {
        if !self.is(State::ACTIVE) && now.saturating_sub(self.active_at) > timeout {
            self.abandon();
            self.wake();
        }
    }

    /// Whether a read is at the head of the queue.
    pub(crate) fn heads_with_read(&self) -> bool {
        matches!(self.slots.front(), Some(Slot::Read(_)))
    }

    /// Runs the read at the head of the queue, if there is one and the state at `applied` may answer it. `run` returns `None` if the read
    /// must go on waiting. Returns whether a read has left the queue.
    pub(crate) fn run_head<'m>(
        &mut self,
        applied: u64,
        run: impl FnOnce(&WaitingRead) -> Option<Reply<'m>>,
    ) -> bool {
        let index = self.head_read().and_then(|read| read.index);
        if index.is_none_or(|index| index > applied) || self.is(State::ABANDONED) {
            return false;
        }
        if self.is_output_full() {
            self.state.insert(State::READS_PAUSED);
            coverage::reached(Mark::OutputPaused);
            return false;
        }
        let verdict = self.admit_head_read();
        if verdict == Verdict::Wait {
            self.state.insert(State::READS_PAUSED);
        }
        let Some(read) = self.head_read() else { return false };
        let reply = match verdict {
            Verdict::Granted => run(read),
            Verdict::Refused => Some(Reply::Error(errors::NO_MEMORY_FOR_REPLY)),
            Verdict::Wait => None,
        };
        let Some(reply) = reply else { return false };
        let (protocol, read_bytes) = (read.protocol, read.memory_bytes());
        if !self.append_read(protocol, &reply) {
            self.state.insert(State::READS_PAUSED);
            return false;
        }
        self.read_bytes -= read_bytes;
        self.slots.pop_front();
        self.first += 1;
        self.reads -= 1;
        self.release();
        self.recharge();
        true
    }

    /// Notes the applied index that a waiting read needs. Nothing happens if it has left or went into a batch.
    pub(crate) fn confirm_read(&mut self, ticket: u64, index: u64) {
        if let Some(Slot::Read(read)) = self.slot(ticket) {
            read.index = Some(index);
        }
    }

    /// Whether reads were held up by output that has left since, or by a lack of memory: they are to be run again.
    pub(crate) fn resumes(&mut self) -> bool {
        self.is(State::READS_PAUSED)
            && !self.is_output_full()
            && !self.account.is_waiting()
            && self.take(State::READS_PAUSED)
    }

    /// Whether the ticket stands for a read that has not run. It may have run, or gone into a batch.
    pub(crate) fn is_waiting_read(&mut self, ticket: u64) -> bool {
        matches!(self.slot(ticket), Some(Slot::Read(_)))
    }

    /// The read at the head needs the log's time to reach `stamp`: answers its ticket and its deadline, once for each stamp.
    /// It has until `deadline` from when it first needed a tick: what held it up before may have been its own client.
    pub(crate) fn await_stamp(
        &mut self,
        stamp: UnixMillis,
        clock: UnixMillis,
        deadline: Duration,
    ) -> Option<(u64, Duration)> {
        let Some(Slot::Read(read)) = self.slots.front_mut() else { return None };
        let tick = match read.tick {
            Some(known) if known.stamp == stamp => return None,
            Some(known) => AwaitedTick { stamp, deadline: known.deadline.min(deadline), ..known },
            None => AwaitedTick { stamp, deadline, clock },
        };
        read.tick = Some(tick);
        Some((self.first, tick.deadline))
    }

    fn slot(&mut self, ticket: u64) -> Option<&mut Slot> {
        let at = usize::try_from(ticket.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(at)
    }

    /// Hands every read that has not run to `batch`, in order: a write stands behind them, and they go with it.
    pub(crate) fn batch_reads(&mut self, mut batch: impl FnMut(u64, &WaitingRead)) {
        if self.reads == 0 {
            return;
        }
        coverage::reached(Mark::ReadTakenAlong);
        for (at, slot) in self.slots.iter_mut().enumerate() {
            if let Slot::Read(read) = slot {
                batch(self.first + at as u64, read);
                if read.is_kept {
                    self.kept.push_back(self.first + at as u64);
                }
                *slot = Slot::Pending { protocol: read.protocol, exec: None };
                self.pending += 1;
            }
        }
        (self.reads, self.read_bytes) = (0, 0);
    }

    /// If the connection has been idle since the last call, frees its buffers, and closes it after `timeout`.
    pub(crate) fn rest_if_idle(&mut self, now: Duration, timeout: Option<Duration>) {
        let idle =
            !self.take(State::ACTIVE) && !self.is(State::PARKED) && !self.account.is_waiting();
        if !idle {
            self.active_at = now;
        }
        if idle && self.slots.is_empty() && self.output.is_empty() {
            (self.output, self.slots) = (Vec::new(), VecDeque::new());
            self.recharge();
            if timeout.is_some_and(|timeout| now.saturating_sub(self.active_at) > timeout) {
                self.state.insert(State::CLOSING);
                self.wake();
            }
        }
    }

    /// The output as CLIENT LIST shows it. The idle time comes from the idle checks, so that no command has to read a clock.
    pub(crate) fn usage(&self, now: Duration) -> Usage {
        Usage {
            output: self.unsent(),
            output_room: self.output.capacity(),
            held_replies: self.slots.len() - self.pending - self.reads,
            held: self.held_bytes,
            idle: if self.is(State::ACTIVE) {
                Duration::ZERO
            } else {
                now.saturating_sub(self.active_at)
            },
            ..Usage::default()
        }
    }

    /// Whether nothing is owed.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether the connection may run a further command now.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        !self.state.intersects(State::STALLED | State::CLOSING | State::ABANDONED | State::PARKED)
            && (self.slots.is_empty() || self.may_owe_more())
            && !self.is_output_full()
    }

    /// Whether another command may run while replies are owed.
    fn may_owe_more(&self) -> bool {
        !self.is(State::READS_PAUSED)
            && self.slots.len() < SLOTS_MAX
            && self.read_bytes < READ_BYTES_PAUSE
            && !self.account.budget().is_exhausted()
    }

    /// Whether commands wait for the client to read its replies, and the node should accept more input meanwhile.
    pub(crate) fn waits_for_client(&self) -> bool {
        self.is_output_full() && !self.is(State::UNAUTHENTICATED) && !self.is(State::CLOSING)
    }

    #[inline]
    fn is_output_full(&self) -> bool {
        let unsent = self.unsent();
        if unsent < OUTPUT_BYTES_PAUSE_UNAUTHENTICATED || is_planted(Canary::OutputUnbounded) {
            return false;
        }
        let bytes_max = if self.account.budget().is_plentiful() {
            OUTPUT_BYTES_PAUSE
        } else {
            OUTPUT_BYTES_PAUSE_SHORT
        };
        unsent >= bytes_max.max(self.backlog_bytes)
            || self.is(State::UNAUTHENTICATED)
            || self.account.budget().is_exhausted()
    }

    /// Records whether the client must still authenticate, and returns [`Self::is_open`].
    pub(crate) fn is_open_to(&mut self, is_unauthenticated: bool) -> bool {
        self.state.set(State::UNAUTHENTICATED, is_unauthenticated);
        self.is_open()
    }

    /// Records that the connection's task is running, and how to wake it.
    pub(crate) fn sleep(&mut self, waker: &Waker) {
        self.state = (self.state | State::ACTIVE) - State::WOKEN;
        match &mut self.waker {
            Some(old) => old.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = &self.waker
            && !self.state.contains(State::WOKEN)
        {
            self.state.insert(State::WOKEN);
            waker.wake_by_ref();
        }
    }

    /// Whether any read that has not run meets the condition.
    pub(crate) fn has_read(&self, condition: impl Fn(&WaitingRead) -> bool) -> bool {
        self.reads > 0
            && self.slots.iter().any(|slot| matches!(slot, Slot::Read(read) if condition(read)))
    }

    /// The read at the head of the queue, if there is one.
    pub(crate) fn head_read(&mut self) -> Option<&mut WaitingRead> {
        match self.slots.front_mut()? {
            Slot::Read(read) => Some(read),
            Slot::Ready(_) | Slot::Pending { .. } => None,
        }
    }

    /// The ticket of the read at the head of the queue, if there is one.
    pub(crate) fn head_read_ticket(&self) -> Option<u64> {
        self.heads_with_read().then_some(self.first)
    }

    /// Wakes the connection after reads have run, unless the read `first_ticket` is still at the head and waits for memory. The budget
    /// wakes the connection then, and waking it here would make it spin.
    pub(crate) fn wake_after_reads(&mut self, first_ticket: Option<u64>) {
        let is_unchanged = first_ticket == Some(self.first);
        if !(is_unchanged && self.unfitted_reply.is_some() && self.account.is_waiting()) {
            self.wake();
        }
    }

    /// Hands the read at the head of the queue to `batch` with its ticket. Its reply then comes from the log.
    pub(crate) fn batch_head_read(&mut self, batch: impl FnOnce(u64, &WaitingRead)) {
        let Some(slot) = self.slots.front_mut() else { return };
        let Slot::Read(read) = slot else { return };
        batch(self.first, read);
        if read.is_kept {
            self.kept.push_front(self.first);
        }
        self.read_bytes -= read.memory_bytes();
        *slot = Slot::Pending { protocol: read.protocol, exec: None };
        self.reads -= 1;
        self.pending += 1;
    }

    /// Sets the protocol of the reply to the EXEC that is running, because a HELLO in the transaction may have changed it. That EXEC is the
    /// client's last request: it stalls the connection.
    pub(crate) fn answer_exec_in(&mut self, new: Protocol) {
        let last = self.slots.iter_mut().rfind(|slot| matches!(slot, Slot::Pending { .. }));
        if let Some(Slot::Pending { protocol, .. }) = last
            && *protocol != Protocol::Silent
        {
            *protocol = new;
        }
    }
}

#[cfg(test)]
mod tests;
