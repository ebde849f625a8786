//! Per-client accounting against the memory budget.

use std::cell::Cell;
use std::rc::Rc;

use super::Budget;

/// An allocation that a client is waiting for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MemoryRequest {
    /// Grow the input by `extra` bytes, to a size of `total` bytes.
    Input { total: usize, extra: usize },
    /// The reply to a read needs this many more bytes.
    Output(usize),
}

impl MemoryRequest {
    /// Returns the size of the whole input or reply.
    pub(super) const fn total(self) -> usize {
        match self {
            Self::Input { total, .. } | Self::Output(total) => total,
        }
    }

    pub(super) const fn extra(self) -> usize {
        match self {
            Self::Input { extra, .. } | Self::Output(extra) => extra,
        }
    }
}

/// The result of a memory request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemoryDecision {
    /// The memory may be allocated.
    Granted,
    /// The connection must wait. It is woken when it should retry.
    Wait,
    /// The node cannot provide the memory.
    Refused,
}

/// The memory that is charged to one client.
#[derive(Debug)]
pub(crate) struct Account {
    budget: Rc<Budget>,
    id: u64,
    connection: Cell<usize>,
    /// The query buffer, the parsed arguments, and the copy of the request that goes into the log.
    input: Cell<usize>,
    /// Replies, and commands that are awaiting a reply.
    output: Cell<usize>,
    /// The memory charged for the open transaction, the watched keys and the client's names, or for
    /// a dump in progress.
    session: Cell<usize>,
    /// Memory that was granted to the client while it was waiting. It stays reserved until the
    /// client's task is next polled.
    granted: Cell<usize>,
    need: Cell<Option<MemoryRequest>>,
    /// The result of the last wait. Cleared when the client retries.
    decision: Cell<Option<MemoryDecision>>,
    /// Whether the client is in the budget's wait queue.
    is_queued: Cell<bool>,
    has_sent: Cell<bool>,
    /// Whether the client has fallen behind on push messages.
    has_backlog: Cell<bool>,
}

impl Default for Account {
    /// Creates an account with its own unlimited budget.
    fn default() -> Self {
        Self::new(&Budget::new(None, 0), 0, 0)
    }
}

impl Account {
    /// Opens the account of the client `id`, and charges the fixed cost of its connection.
    pub(crate) fn new(budget: &Rc<Budget>, id: u64, connection_bytes: usize) -> Self {
        let account = Self {
            budget: Rc::clone(budget),
            id,
            connection: Cell::new(0),
            input: Cell::new(0),
            output: Cell::new(0),
            session: Cell::new(0),
            granted: Cell::new(0),
            need: Cell::new(None),
            decision: Cell::new(None),
            is_queued: Cell::new(false),
            has_sent: Cell::new(false),
            has_backlog: Cell::new(false),
        };
        budget.recharge(&account.connection, connection_bytes);
        budget.connection_bytes.set(budget.connection_bytes.get() + connection_bytes);
        account
    }

    #[inline]
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Releases all charges when the connection closes.
    pub(crate) fn close(&self) {
        let budget = &self.budget;
        self.release_input(0);
        let others = budget.connection_bytes.get().checked_sub(self.connection.get());
        budget
            .connection_bytes
            .set(others.expect("the cost of each open connection is part of the total"));
        for part in [&self.connection, &self.output, &self.session, &self.granted] {
            budget.recharge(part, 0);
        }
        budget.clients.borrow_mut().remove(&self.id);
    }

    /// Returns the bytes charged for input.
    #[inline]
    pub(crate) fn input(&self) -> usize {
        self.input.get()
    }

    /// Raises the input charge to `total` if that is possible without waiting. Returns true on
    /// success.
    pub(crate) fn try_reserve_input(&self, total: usize) -> bool {
        let extra = total.saturating_sub(self.input());
        let is_next = self.budget.waiters.borrow().is_empty();
        let is_allowed = extra == 0
            || self.decision.get() == Some(MemoryDecision::Granted) && self.fits_read(extra)
            || self.budget.allows(self.id, MemoryRequest::Input { total, extra }, is_next);
        if is_allowed {
            self.charge_input(total);
            self.decision.set(self.decision.get().filter(|_| extra == 0));
        }
        is_allowed
    }

    /// Raises the input charge to `total`, or queues the client until the memory is available.
    pub(crate) fn reserve_input(&self, total: usize) -> MemoryDecision {
        if self.try_reserve_input(total) {
            return MemoryDecision::Granted;
        }
        self.wait(MemoryRequest::Input { total, extra: total - self.input() })
    }

    /// Raises the input charge to `total` unconditionally. Use this for memory that is already
    /// allocated.
    pub(crate) fn charge_input(&self, total: usize) {
        let total = total.max(self.input());
        self.budget.recharge(&self.input, total);
        if self.is_uploader() {
            self.budget.uploader.set(Some((self.id, total)));
        }
    }

    /// Lowers the input charge to `total` after a request has been consumed.
    pub(crate) fn release_input(&self, total: usize) {
        self.budget.recharge(&self.input, total);
        if self.is_uploader() {
            self.budget.uploader.set(None);
        }
    }

    /// Sets the charge for output.
    #[inline]
    pub(crate) fn set_output(&self, bytes: usize) {
        self.budget.recharge(&self.output, bytes);
    }

    /// Returns true if a read reply may allocate `extra` more bytes without waiting.
    pub(crate) fn fits_read(&self, extra: usize) -> bool {
        self.budget.allows(self.id, MemoryRequest::Output(extra), true)
    }

    /// Returns true if there is space for an allocation of `extra` bytes that cannot wait. To make
    /// space, this may disconnect clients that have more output than this one.
    pub(crate) fn claim(&self, extra: usize) -> bool {
        self.budget.try_reclaim(extra, self.output() + extra)
    }

    /// Returns true if a client with a backlog of push messages may allocate `extra` more bytes of
    /// output.
    pub(crate) fn claim_backlog(&self, extra: usize) -> bool {
        self.has_backlog.set(true);
        self.budget.try_reclaim_for_backlog(extra, self.output())
    }

    /// Sets the session charge to `bytes`. Returns false if the increase does not fit.
    pub(crate) fn set_session(&self, bytes: usize) -> bool {
        let fits = self.fits_session(bytes);
        if fits {
            self.budget.recharge(&self.session, bytes);
        }
        fits
    }

    /// Returns true if the session charge can be set to `bytes`. To make space, this may disconnect
    /// clients with large output buffers.
    pub(crate) fn fits_session(&self, bytes: usize) -> bool {
        let extra = bytes.saturating_sub(self.session.get());
        extra == 0 || bytes <= self.budget.usable() && self.budget.try_reclaim(extra, extra)
    }

    /// Adds the client to the wait queue, unless its previous memory request was refused.
    pub(crate) fn wait(&self, need: MemoryRequest) -> MemoryDecision {
        if self.decision.take() == Some(MemoryDecision::Refused) {
            return MemoryDecision::Refused;
        }
        self.need.set(Some(need));
        if !self.is_queued.replace(true) {
            self.has_sent.set(false);
            let mut waiters = self.budget.waiters.borrow_mut();
            // The other waiters cannot proceed until the uploader finishes.
            if self.is_uploader() {
                waiters.push_front(self.id);
            } else {
                waiters.push_back(self.id);
            }
        }
        MemoryDecision::Wait
    }

    /// Returns true if the client is waiting for memory.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.need.get().is_some()
    }

    /// Called before the connection's task is polled. The task then repeats any outstanding memory
    /// request, and keeps its position in the wait queue.
    #[inline]
    pub(crate) fn begin_poll(&self) {
        self.need.set(None);
        if self.granted.get() > 0 {
            self.budget.recharge(&self.granted, 0);
        }
    }

    /// Called after the connection's task is polled. Offers any released memory to the waiters.
    #[inline]
    pub(crate) fn end_poll(&self) {
        self.decision.set(None);
        self.budget.serve_waiters();
    }

    /// Records that some output was sent to the client.
    #[inline]
    pub(crate) fn record_sent(&self) {
        self.has_sent.set(true);
    }

    pub(super) fn take_has_sent(&self) -> bool {
        self.has_sent.replace(false)
    }

    pub(super) fn output(&self) -> usize {
        self.output.get()
    }

    pub(super) fn total(&self) -> usize {
        self.input() + self.output() + self.session.get()
    }

    /// Returns the total bytes charged to this account.
    pub(super) fn charged(&self) -> usize {
        self.total() + self.connection.get() + self.granted.get()
    }

    /// Returns the output size if the client has a backlog of push messages, and 0 otherwise.
    pub(super) fn backlog_bytes(&self) -> usize {
        if self.has_backlog.get() { self.output() } else { 0 }
    }

    /// Returns true if the client is waiting for memory, or has not run since its wait ended.
    pub(super) fn is_stalled(&self) -> bool {
        self.is_waiting() || self.decision.get().is_some()
    }

    pub(super) fn need(&self) -> Option<MemoryRequest> {
        self.need.get()
    }

    pub(super) fn decide(&self, decision: MemoryDecision) {
        let need = self.need.take().filter(|_| decision == MemoryDecision::Granted);
        self.budget.recharge(&self.granted, need.map_or(0, MemoryRequest::extra));
        self.decision.set(Some(decision));
    }

    pub(super) fn mark_dequeued(&self) {
        self.is_queued.set(false);
    }

    fn is_uploader(&self) -> bool {
        self.budget.uploader.get().is_some_and(|(id, _)| id == self.id)
    }
}
