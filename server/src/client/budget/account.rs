//! Per-client accounting against the memory budget.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use super::uploads::UploadProgress;
use super::{Budget, EVICTABLE_BYTES_MIN, InputClass, Pool};
use crate::client::READ_BYTES;

/// An allocation that a client is waiting for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MemoryRequest {
    /// Grow the input by `extra` bytes, to a size of `total` bytes.
    Input { total: usize, extra: usize, class: InputClass },
    /// The reply to a read needs this many more bytes.
    Output(usize),
    /// The next command of the open transaction needs this many bytes.
    Queue(usize),
}

impl MemoryRequest {
    pub(super) const fn is_deletion(self) -> bool {
        matches!(self, Self::Input { class: InputClass::Deletion { .. }, .. })
    }

    pub(super) const fn extra(self) -> usize {
        match self {
            Self::Input { extra, .. } | Self::Output(extra) | Self::Queue(extra) => extra,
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
    pool: Cell<Pool>,
    /// The address under which an unauthenticated client is listed.
    ip: Cell<Option<IpAddr>>,
    is_displaced: Cell<bool>,
    upload: Cell<Option<UploadProgress>>,
    transaction: Cell<Option<UploadProgress>>,
    connection: Cell<usize>,
    /// The query buffer, the parsed arguments, and the copy of the request that goes into the log.
    input: Cell<usize>,
    /// Replies, and commands that are awaiting a reply.
    output: Cell<usize>,
    /// The part of `output` that is in [`Budget::reply_excess`], once replies have exceeded the budget.
    excess: Cell<Option<usize>>,
    /// The memory charged for the open transaction, the watched keys and the client's names, or for
    /// a dump in progress.
    session: Cell<usize>,
    /// The part of `session` that belongs to the open transaction.
    queued: Cell<usize>,
    /// When the first command of that transaction was queued.
    queued_at: Cell<Duration>,
    /// Memory that was granted to the client while it was waiting. It stays reserved until the
    /// client's task is next polled.
    granted: Cell<usize>,
    need: Cell<Option<MemoryRequest>>,
    /// The result of the last wait. Cleared when the client retries.
    decision: Cell<Option<MemoryDecision>>,
    /// Whether the client is in the budget's wait queue.
    is_queued: Cell<bool>,
    /// How long the socket has accepted none of the unsent output.
    output_stall: Cell<Duration>,
    /// When the client last sent anything.
    received_at: Cell<Duration>,
    /// Whether the client has fallen behind on push messages.
    has_backlog: Cell<bool>,
}

impl Default for Account {
    /// Creates an account with its own unlimited budget.
    fn default() -> Self {
        Self::new(&Budget::new(None, 0, false), 0, 0)
    }
}

impl Account {
    /// Opens the account of the client `id`, and charges the fixed cost of its connection.
    pub(crate) fn new(budget: &Rc<Budget>, id: u64, connection_bytes: usize) -> Self {
        let account = Self {
            budget: Rc::clone(budget),
            id,
            pool: Cell::new(Pool::Budget),
            ip: Cell::new(None),
            is_displaced: Cell::new(false),
            upload: Cell::new(None),
            transaction: Cell::new(None),
            connection: Cell::new(0),
            input: Cell::new(0),
            output: Cell::new(0),
            excess: Cell::new(None),
            session: Cell::new(0),
            queued: Cell::new(0),
            queued_at: Cell::default(),
            granted: Cell::new(0),
            need: Cell::new(None),
            decision: Cell::new(None),
            is_queued: Cell::new(false),
            output_stall: Cell::default(),
            received_at: Cell::default(),
            has_backlog: Cell::new(false),
        };
        account.recharge(&account.connection, connection_bytes);
        budget.connection_bytes.set(budget.connection_bytes.get() + connection_bytes);
        account
    }

    #[inline]
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Charges a new client at `ip` to the allowance for unauthenticated connections.
    pub(crate) fn await_login(&self, ip: Option<IpAddr>) {
        self.ip.set(ip);
        self.budget.unauthenticated.insert(ip, self.id);
        self.move_charges(Pool::Unauthenticated);
    }

    /// Charges the client to the budget from now on, even if it logs out again.
    #[cold]
    pub(crate) fn record_login(&self) {
        self.budget.unauthenticated.remove(self.ip.get(), self.id);
        self.move_charges(Pool::Budget);
    }

    /// Returns true if the client has never logged in.
    #[inline]
    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.pool.get() == Pool::Unauthenticated
    }

    /// Returns whether this unauthenticated client may read now. If not, it is woken later.
    pub(crate) fn admit_unauthenticated_read(&self) -> bool {
        self.budget.unauthenticated.admit_read(self.id)
    }

    /// Records that `input` was read from the socket.
    #[inline]
    pub(crate) fn record_read(&self, input: &[u8]) {
        if input.is_empty() {
            return;
        }
        self.received_at.set(self.budget.clock.get());
        if input.len() >= READ_BYTES / 4 {
            self.output_stall.take(); // a client reads its replies only after it has sent its pipeline
        }
        if self.is_unauthenticated() {
            self.budget.unauthenticated.record_read(self.id, input);
        }
    }

    /// Returns true if the connection must close because too many have not logged in.
    pub(crate) fn is_displaced(&self) -> bool {
        self.is_displaced.get()
    }

    /// Releases the charges of an unauthenticated connection that is about to close.
    pub(super) fn displace(&self) {
        self.is_displaced.set(true);
        self.release_all();
    }

    /// Releases all charges when the connection closes.
    pub(crate) fn close(&self) {
        self.release_all();
        self.budget.clients.borrow_mut().remove(&self.id);
    }

    fn release_all(&self) {
        let budget = &self.budget;
        self.queued.set(0);
        self.release_input(0);
        let others = budget.connection_bytes.get().checked_sub(self.connection.get());
        budget
            .connection_bytes
            .set(others.expect("the cost of each open connection is part of the total"));
        self.set_output(0);
        for part in [&self.connection, &self.session, &self.granted] {
            self.recharge(part, 0);
        }
        budget.unauthenticated.remove(self.ip.get(), self.id);
    }

    /// Returns the bytes charged for input.
    #[inline]
    pub(crate) fn input(&self) -> usize {
        self.input.get()
    }

    /// Records how much of the session charge belongs to the open transaction.
    pub(crate) fn set_queued(&self, bytes: usize) {
        if self.queued.replace(bytes) == 0 {
            self.queued_at.set(self.budget.clock.get());
        }
    }

    /// Returns when the open transaction, or else the partially received request, began.
    fn upload_started_at(&self) -> Duration {
        if self.queued.get() > 0 {
            self.queued_at.get()
        } else {
            self.or_new(self.upload.get()).started_at()
        }
    }

    /// Returns the bytes charged for input and for the open transaction.
    pub(super) fn upload_bytes(&self) -> usize {
        self.input() + self.queued.get()
    }

    /// Returns true if the open transaction is larger than one read from the socket.
    pub(crate) fn has_large_transaction(&self) -> bool {
        self.queued.get() > 2 * READ_BYTES
    }

    /// Raises the input charge to `total` if that is possible without waiting. Returns true on
    /// success.
    pub(crate) fn try_reserve_input(&self, total: usize, class: InputClass) -> bool {
        let extra = total.saturating_sub(self.input());
        let is_next = !self.budget.has_waiters();
        let is_allowed = extra == 0
            || self.decision.get() == Some(MemoryDecision::Granted) && self.fits_read(extra)
            || self.budget.allows(self.id, MemoryRequest::Input { total, extra, class }, is_next);
        if is_allowed {
            self.charge_input(total);
            self.decision.set(self.decision.get().filter(|_| extra == 0));
        }
        is_allowed
    }

    /// Raises the input charge to `total`, or queues the client until the memory is available.
    pub(crate) fn reserve_input(&self, total: usize, class: InputClass) -> MemoryDecision {
        if self.try_reserve_input(total, class) {
            return MemoryDecision::Granted;
        }
        self.wait(MemoryRequest::Input { total, extra: total - self.input(), class })
    }

    /// Raises the input charge to `total` unconditionally. Use this for memory that is already
    /// allocated.
    pub(crate) fn charge_input(&self, total: usize) {
        let total = total.max(self.input());
        self.recharge(&self.input, total);
        if self.is_uploader() {
            self.budget.uploader.set(Some((self.id, total)));
        }
    }

    /// Lowers the input charge to `total` after a request has been consumed.
    pub(crate) fn release_input(&self, total: usize) {
        self.upload.set(None);
        self.recharge(&self.input, total);
        if self.is_uploader() {
            // A transaction must be able to finish, like a single request.
            self.budget.uploader.set(self.has_large_transaction().then_some((self.id, total)));
        }
    }

    /// Lowers the input charge to the `held` bytes, because the socket is empty after `received`
    /// bytes of a request. Returns false if the request has stalled and must give up its buffer.
    pub(crate) fn pause_upload(&self, received: usize, held: usize) -> bool {
        let budget = &self.budget;
        self.recharge(&self.input, held);
        if self.is_uploader() {
            let stays_uploader = !budget.is_half_free() || held > budget.own_limit() / 8;
            budget.uploader.set(stays_uploader.then_some((self.id, held)));
        }
        let progress = self.or_new(self.upload.get()).paused(received, budget.clock.get());
        self.upload.set(Some(progress));
        !progress.is_expired()
    }

    /// Records that the connection tries to read more of a request.
    pub(crate) fn resume_upload(&self) {
        self.upload.set(Some(self.or_new(self.upload.get()).resumed(self.budget.clock.get())));
    }

    /// Records the size of the open transaction, or `None` if none is waiting for the client.
    pub(super) fn sample_transaction(&self, bytes: Option<usize>) {
        let (progress, now) = (self.or_new(self.transaction.get()), self.budget.clock.get());
        self.transaction.set(bytes.map(|bytes| progress.resumed(now).paused(bytes, now)));
    }

    /// Returns how long the open transaction, or else the partially received request, has waited
    /// for the client without progress. Returns `None` if it began within the full stall timeout.
    pub(super) fn stall(&self) -> Option<Duration> {
        if self.budget.clock.get() < self.upload_started_at() + self.budget.stall_timeout.get() {
            return None;
        }
        let transaction = self.transaction.get().map(UploadProgress::sampled_stall);
        transaction.or_else(|| self.upload.get()?.stall(self.budget.clock.get()))
    }

    pub(super) fn expire_upload(&self) {
        self.upload.set(self.upload.get().map(UploadProgress::expired));
    }

    /// Sets the charge for output.
    #[inline]
    pub(crate) fn set_output(&self, bytes: usize) {
        self.recharge(&self.output, bytes);
        if self.excess.get().is_some() {
            self.update_excess();
        }
    }

    /// The exemption ends when the output has been sent, or the client has stopped reading.
    #[cold]
    fn update_excess(&self) {
        let budget = &self.budget;
        let others = budget.reply_excess.get() - self.excess.get().unwrap_or(0);
        let own = (self.output() >= EVICTABLE_BYTES_MIN && self.is_reading())
            .then(|| self.output().min(budget.spill_bytes_max - others));
        self.excess.set(own);
        budget.reply_excess.set(others + own.unwrap_or(0));
    }

    fn is_reading(&self) -> bool {
        self.output_stall() <= self.budget.stall_timeout.get()
    }

    /// Returns true if a read reply may allocate `extra` more bytes without waiting.
    pub(crate) fn fits_read(&self, extra: usize) -> bool {
        self.budget.allows(self.id, MemoryRequest::Output(extra), true)
    }

    /// Returns true if there is space for an allocation of `extra` bytes that cannot wait. To make
    /// space, this may disconnect clients that have more output than this one.
    pub(crate) fn claim(&self, extra: usize) -> bool {
        self.try_reclaim(extra, self.output() + extra)
    }

    /// Like [`Self::claim`], for the reply to a write.
    pub(crate) fn claim_reply(&self, extra: usize) -> bool {
        self.grant_reply(extra) || self.claim(extra)
    }

    /// The reply to a write may be the only copy of a job, and those of a pipeline arrive together. They
    /// can therefore exceed the budget as far as a large deletion can, unless the client has stopped reading.
    pub(crate) fn grant_reply(&self, extra: usize) -> bool {
        let budget = &self.budget;
        let fits = !self.is_unauthenticated()
            && self.is_reading()
            && budget.charged() + extra <= budget.own_limit() + budget.spill_bytes_max;
        if fits && budget.used() + extra > budget.usable() {
            self.excess.update(|excess| excess.or(Some(0)));
        }
        fits
    }

    /// Returns true if a client with a backlog of push messages may allocate `extra` more bytes of
    /// output.
    pub(crate) fn claim_backlog(&self, extra: usize) -> bool {
        self.has_backlog.set(true);
        self.budget.try_reclaim_for_backlog(extra, self.output())
    }

    /// Sets the session charge to `bytes`. Returns false if the increase does not fit.
    pub(crate) fn set_session(&self, bytes: usize) -> bool {
        if bytes < self.session.get() {
            self.transaction.set(None);
        }
        let fits = self.fits_session(bytes);
        if fits {
            self.recharge(&self.session, bytes);
        }
        fits
    }

    /// Like [`Self::set_session`], for a dump. Dumps may exceed the budget by half of the guaranteed
    /// share, so that a backup does not fail because other clients are busy. Those then wait.
    pub(crate) fn set_dump(&self, bytes: usize) -> bool {
        let (budget, extra) = (&self.budget, bytes.saturating_sub(self.session.get()));
        let dumps = || {
            budget.sum_of(|account| account.session.get().saturating_sub(account.queued.get()))
                + extra
        };
        let fits = extra <= budget.available() || dumps() <= budget.guaranteed / 2;
        if fits {
            self.recharge(&self.session, bytes);
        }
        fits || self.set_session(bytes)
    }

    /// Returns true if the session charge can be set to `bytes`. To make space, this may disconnect
    /// clients with large output buffers.
    pub(crate) fn fits_session(&self, bytes: usize) -> bool {
        let extra = bytes.saturating_sub(self.session.get());
        extra == 0 || bytes <= self.budget.usable() && self.try_reclaim(extra, extra)
    }

    /// Adds the client to the wait queue, unless its previous memory request was refused.
    pub(crate) fn wait(&self, need: MemoryRequest) -> MemoryDecision {
        if self.decision.take() == Some(MemoryDecision::Refused) {
            return MemoryDecision::Refused;
        }
        self.need.set(Some(need));
        if !self.is_queued.replace(true) {
            let mut waiters = self.budget.waiters.borrow_mut();
            // The other waiters cannot proceed until the uploader finishes, and may need the
            // buffers of other partially received requests.
            let is_upload = matches!(need, MemoryRequest::Input { .. });
            if self.is_uploader() || is_upload && self.input() > 2 * READ_BYTES {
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
            self.recharge(&self.granted, 0);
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
        self.output_stall.take();
    }

    /// Adds `elapsed` to the time for which the client has not read, or resets it for `None`.
    pub(super) fn sample_output(&self, elapsed: Option<Duration>) {
        self.output_stall.update(|stall| elapsed.map_or(Duration::ZERO, |elapsed| stall + elapsed));
        self.set_output(self.output());
    }

    pub(super) fn output_stall(&self) -> Duration {
        self.output_stall.get()
    }

    /// Returns the memory of the client's request, its copy and its replies, if they make progress.
    pub(super) fn active_bytes(&self) -> Option<usize> {
        let stall = self.stall().unwrap_or_default().max(self.output_stall());
        let is_active = stall < self.budget.stall_timeout.get() && !self.has_backlog.get();
        is_active.then(|| 2 * self.input() + self.queued.get() + self.output() + self.granted.get())
    }

    /// Returns whether a command of the open transaction must wait for `extra` bytes. If it need not,
    /// queueing it can still fail.
    #[inline]
    pub(crate) fn wait_to_queue(&self, extra: usize) -> bool {
        let budget = &self.budget;
        !budget.allows(self.id, MemoryRequest::Queue(extra), true)
            && budget.sum_of(Self::transaction_bytes) + extra <= budget.transaction_bytes_max()
            && self.wait(MemoryRequest::Queue(extra)) == MemoryDecision::Wait
    }

    /// Returns whether the client waits in [`Self::wait_to_queue`].
    pub(crate) fn awaits_queue(&self) -> bool {
        matches!(self.need(), Some(MemoryRequest::Queue(_)))
    }

    /// Returns the memory that stays charged until the open transactions end.
    fn transaction_bytes(&self) -> usize {
        if self.queued.get() > 0 {
            self.charged()
        } else {
            self.connection.get() + self.session.get()
        }
    }

    /// Returns the bytes charged for the open transaction.
    pub(crate) fn queued(&self) -> usize {
        self.queued.get()
    }

    /// Returns when the request began for which the client is waiting.
    pub(super) fn request_started_at(&self) -> Duration {
        match self.need() {
            Some(MemoryRequest::Output(_)) => self.received_at.get(),
            _ => self.upload_started_at(),
        }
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
        self.recharge(&self.granted, need.map_or(0, MemoryRequest::extra));
        self.decision.set(Some(decision));
    }

    pub(super) fn mark_dequeued(&self) {
        self.is_queued.set(false);
    }

    fn or_new(&self, progress: Option<UploadProgress>) -> UploadProgress {
        progress.unwrap_or_else(|| UploadProgress::new(self.budget.clock.get()))
    }

    fn try_reclaim(&self, extra: usize, size: usize) -> bool {
        match self.pool.get() {
            Pool::Budget => self.budget.try_reclaim(extra, size),
            Pool::Unauthenticated => size <= self.budget.unauthenticated_bytes_max(),
        }
    }

    #[inline]
    fn recharge(&self, part: &Cell<usize>, bytes: usize) {
        self.budget.recharge(self.pool.get(), part, bytes);
    }

    fn move_charges(&self, pool: Pool) {
        let (from, to) = (self.budget.pool(self.pool.replace(pool)), self.budget.pool(pool));
        from.set(from.get() - self.charged());
        to.set(to.get() + self.charged());
    }

    pub(super) fn is_uploader(&self) -> bool {
        self.budget.uploader.get().is_some_and(|(id, _)| id == self.id)
    }
}
