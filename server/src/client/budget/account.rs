//! One client's part of the memory budget.

use std::cell::Cell;
use std::rc::Rc;

use super::Budget;

/// Memory that a client waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Need {
    /// Its input is to grow by `extra` bytes, to `total`.
    Input { total: usize, extra: usize },
    /// The reply to a read needs this many more bytes.
    Output(usize),
}

impl Need {
    /// The size of the whole input or reply.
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

/// The answer to a request for memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The memory may be allocated.
    Granted,
    /// The connection is woken when it should ask again.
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
    /// Replies, and the commands that wait for one.
    output: Cell<usize>,
    /// The open transaction, watched keys and names, or a dump.
    session: Cell<usize>,
    /// Memory that is held for the client from the end of its wait until its task runs.
    granted: Cell<usize>,
    need: Cell<Option<Need>>,
    /// How the last wait ended, until the client asks again.
    verdict: Cell<Option<Verdict>>,
    /// Whether the client is in the budget's list of waiters.
    is_listed: Cell<bool>,
    has_sent: Cell<bool>,
    /// Whether the client has fallen behind with messages that it did not ask for one by one.
    has_backlog: Cell<bool>,
}

impl Default for Account {
    /// An account in an unlimited budget of its own.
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
            verdict: Cell::new(None),
            is_listed: Cell::new(false),
            has_sent: Cell::new(false),
            has_backlog: Cell::new(false),
        };
        budget.recharge(&account.connection, connection_bytes);
        budget.connection_bytes.set(budget.connection_bytes.get() + connection_bytes);
        account
    }

    /// The budget that this account belongs to.
    #[inline]
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Releases everything, because the connection has ended.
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

    /// The bytes that are charged for input.
    #[inline]
    pub(crate) fn input(&self) -> usize {
        self.input.get()
    }

    /// Raises the charge for input to `total` if that is possible without waiting. Returns whether the charge is now that high.
    pub(crate) fn try_reserve_input(&self, total: usize) -> bool {
        let extra = total.saturating_sub(self.input());
        let is_next = self.budget.waiters.borrow().is_empty();
        let is_allowed = extra == 0
            || self.verdict.get() == Some(Verdict::Granted) && self.fits_read(extra)
            || self.budget.allows(self.id, Need::Input { total, extra }, is_next);
        if is_allowed {
            self.charge_input(total);
            self.verdict.set(self.verdict.get().filter(|_| extra == 0));
        }
        is_allowed
    }

    /// Raises the charge for input to `total`, or makes the client wait for that.
    pub(crate) fn reserve_input(&self, total: usize) -> Verdict {
        if self.try_reserve_input(total) {
            return Verdict::Granted;
        }
        self.wait(Need::Input { total, extra: total - self.input() })
    }

    /// Raises the charge for input to `total`, for memory that is already allocated.
    pub(crate) fn charge_input(&self, total: usize) {
        let total = total.max(self.input());
        self.budget.recharge(&self.input, total);
        if self.is_uploader() {
            self.budget.uploader.set(Some((self.id, total)));
        }
    }

    /// Sets the charge for input to `total`, because a request has left the buffer.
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

    /// Whether the reply to a read may take `extra` more bytes without waiting.
    pub(crate) fn fits_read(&self, extra: usize) -> bool {
        self.budget.allows(self.id, Need::Output(extra), true)
    }

    /// Whether `extra` more bytes fit for something that cannot wait. Clients with more output are disconnected if that helps.
    pub(crate) fn claim(&self, extra: usize) -> bool {
        self.budget.make_room(extra, self.output() + extra)
    }

    /// Whether a client that is behind with its messages may get `extra` more bytes of output.
    pub(crate) fn claim_backlog(&self, extra: usize) -> bool {
        self.has_backlog.set(true);
        self.budget.make_room_for_backlog(extra, self.output())
    }

    /// Sets the charge for the session to `bytes`, unless the increase does not fit. Returns whether it did.
    pub(crate) fn set_session(&self, bytes: usize) -> bool {
        let fits = self.fits_session(bytes);
        if fits {
            self.budget.recharge(&self.session, bytes);
        }
        fits
    }

    /// Whether the charge for the session can be set to `bytes`. Clients with a large output are disconnected if that helps.
    pub(crate) fn fits_session(&self, bytes: usize) -> bool {
        let extra = bytes.saturating_sub(self.session.get());
        extra == 0 || bytes <= self.budget.usable() && self.budget.make_room(extra, extra)
    }

    /// Makes the client wait for memory, unless its last wait ended with a refusal.
    pub(crate) fn wait(&self, need: Need) -> Verdict {
        if self.verdict.take() == Some(Verdict::Refused) {
            return Verdict::Refused;
        }
        self.need.set(Some(need));
        if !self.is_listed.replace(true) {
            self.has_sent.set(false);
            let mut waiters = self.budget.waiters.borrow_mut();
            // The other waiters depend on the uploader to finish.
            if self.is_uploader() {
                waiters.push_front(self.id);
            } else {
                waiters.push_back(self.id);
            }
        }
        Verdict::Wait
    }

    /// Whether the client waits for memory.
    #[inline]
    pub(crate) fn is_waiting(&self) -> bool {
        self.need.get().is_some()
    }

    /// The connection's task starts to run. It asks again for the memory that it still needs, and keeps its position among the waiters.
    #[inline]
    pub(crate) fn begin_poll(&self) {
        self.need.set(None);
        if self.granted.get() > 0 {
            self.budget.recharge(&self.granted, 0);
        }
    }

    /// The connection's task stops running. Offers the memory that it released to the waiters.
    #[inline]
    pub(crate) fn end_poll(&self) {
        self.verdict.set(None);
        self.budget.serve_waiters();
    }

    /// Records that the client has accepted some output.
    #[inline]
    pub(crate) fn note_sent(&self) {
        self.has_sent.set(true);
    }

    pub(super) fn has_sent_since_asked(&self) -> bool {
        self.has_sent.replace(false)
    }

    pub(super) fn output(&self) -> usize {
        self.output.get()
    }

    pub(super) fn total(&self) -> usize {
        self.input() + self.output() + self.session.get()
    }

    /// All bytes that are charged to this account.
    pub(super) fn charged(&self) -> usize {
        self.total() + self.connection.get() + self.granted.get()
    }

    /// The output of a client that receives messages, or 0.
    pub(super) fn messages(&self) -> usize {
        if self.has_backlog.get() { self.output() } else { 0 }
    }

    /// Whether the client waits for memory, or has not run since its wait ended.
    pub(super) fn is_held_up(&self) -> bool {
        self.is_waiting() || self.verdict.get().is_some()
    }

    pub(super) fn need(&self) -> Option<Need> {
        self.need.get()
    }

    pub(super) fn decide(&self, verdict: Verdict) {
        let need = self.need.take().filter(|_| verdict == Verdict::Granted);
        self.budget.recharge(&self.granted, need.map_or(0, Need::extra));
        self.verdict.set(Some(verdict));
    }

    pub(super) fn unlist(&self) {
        self.is_listed.set(false);
    }

    fn is_uploader(&self) -> bool {
        self.budget.uploader.get().is_some_and(|(id, _)| id == self.id)
    }
}
