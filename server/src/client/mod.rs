//! Per-connection state: sessions, outstanding replies and memory accounting.
//!
//! A connection's replies are sent in request order. A command that cannot be answered immediately
//! reserves a slot in the [`ReplyQueue`], and a [`ReplyTo`] identifies that slot until the reply is
//! ready. [`Clients`] is the registry of all connections. None of this state is replicated.

pub(crate) mod block_state;
pub(crate) mod budget;
pub(crate) mod dump;
mod exec_plan;
pub(crate) mod login;
mod logins;
pub(crate) mod packed;
pub(crate) mod pops;
mod registry;
mod reply_queue;
mod sentinel_events;
pub(crate) mod session;
pub(crate) mod tracking_mode;
pub(crate) mod transaction;
mod waiting_read;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::INTERNAL_CLIENT;

pub(crate) use exec_plan::{ExecPlan, PlannedCall};
pub(crate) use registry::{Clients, PauseMode};
pub(crate) use reply_queue::{ReplyQueue, ReplySlot};
pub(crate) use waiting_read::{CallSettings, CoreSpec, ReadRoute, SearchTarget, WaitingRead};

use block_state::BlockState;
use budget::Account;
use dump::Dump;
use session::{BufferUsage, Session, SessionCounts};

/// The size of one socket read. Most requests are smaller, so a short read means that no more input
/// is available.
pub(crate) const READ_BYTES: usize = 16 * 1024;

/// How many bytes an unparked connection may add to a full proposal queue. A single request may
/// exceed this limit.
const QUOTA_BYTES: usize = 64 << 10;

/// A connection's allowance for adding requests to a full proposal queue.
#[derive(Debug, Clone, Copy)]
enum ProposalQuota {
    /// No allowance.
    None,
    /// The connection was unparked, and has not added a request yet.
    Granted,
    /// The connection may add requests until the queue reaches this many bytes.
    Until(usize),
}

/// One connected client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) session: RefCell<Session>,
    pub(crate) replies: RefCell<ReplyQueue>,
    pub(crate) account: Rc<Account>,
    pub(crate) block_state: BlockState,
    /// This connection's part of `totals`.
    counted: Cell<SessionCounts>,
    totals: Rc<Cell<SessionCounts>>,
    quota: Cell<ProposalQuota>,
    /// The index of the last applied entry that contained a request from this client.
    last_write: Cell<u64>,
    /// The bytes of unprocessed input, and the free capacity of the input buffer.
    input: Cell<(usize, usize)>,
    has_suspended_scripts: Cell<bool>,
    may_run_load: Cell<bool>,
    is_subscriber: Cell<bool>,
    has_input_ended: Cell<bool>,
    is_closed: Cell<bool>,
    /// The RDB file that is being streamed to the client, if any. No replies are sent during the
    /// transfer.
    dump: RefCell<Option<Box<Dump>>>,
}

impl Client {
    fn new(session: Session, account: Account, totals: Rc<Cell<SessionCounts>>) -> Self {
        let account = Rc::new(account);
        Self {
            id: session.id,
            session: RefCell::new(session),
            replies: RefCell::new(ReplyQueue::new(Rc::clone(&account))),
            account,
            block_state: BlockState::default(),
            counted: Cell::default(),
            totals,
            quota: Cell::new(ProposalQuota::None),
            last_write: Cell::new(0),
            input: Cell::new((0, 0)),
            has_suspended_scripts: Cell::new(false),
            may_run_load: Cell::new(false),
            is_subscriber: Cell::new(false),
            has_input_ended: Cell::new(false),
            is_closed: Cell::new(false),
            dump: RefCell::new(None),
        }
    }

    /// Returns whether the peer has closed its sending side.
    pub(crate) const fn has_input_ended(&self) -> bool {
        self.has_input_ended.get()
    }

    pub(crate) fn end_input(&self) {
        self.has_input_ended.set(true);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub(crate) fn mark_closed(&self) {
        self.is_closed.set(true);
    }

    /// Closes the connection immediately and discards its output.
    pub(crate) fn disconnect(&self) {
        let mut replies = self.replies.borrow_mut();
        replies.abandon();
        replies.wake();
    }

    /// Updates the memory charged for the session, and closes the connection if the session no
    /// longer fits in the budget.
    pub(crate) fn charge_session(&self) {
        let bytes = self.session.borrow().memory_bytes(&[]);
        if !self.is_closed() {
            self.set_counts(self.session.borrow().counts());
        }
        self.account.set_queued(self.session.borrow().transaction.queue_memory_bytes());
        if !self.is_closed() && !self.account.set_session(bytes) {
            self.replies.borrow_mut().evict();
        }
    }

    fn set_counts(&self, counts: SessionCounts) {
        self.totals.update(|totals| totals.replacing(self.counted.replace(counts), counts));
    }

    /// Returns true if a command inside MULTI must wait for memory. If `input_bytes` is given, the
    /// charge for the input falls to that value when the command runs.
    #[inline]
    pub(crate) fn wait_to_queue(&self, argv: &[&[u8]], input_bytes: Option<usize>) -> bool {
        // EXEC and DISCARD have no arguments, and free memory.
        self.account.queued() > 0 && argv.len() > 1 && {
            let released = input_bytes.map_or(0, |kept| self.account.input().saturating_sub(kept));
            let bytes = transaction::QueuedCalls::memory_of(argv);
            self.account.wait_to_queue(bytes.saturating_sub(released))
        }
    }

    /// Returns true if the connection may be closed to free memory. The client whose command is
    /// running is never evictable.
    pub(crate) fn is_evictable(&self) -> bool {
        let no_evict = self.session.try_borrow().map_or(true, |session| session.no_evict);
        !no_evict && self.id != INTERNAL_CLIENT && self.replies.try_borrow_mut().is_ok()
    }

    /// Replies with a protocol error, and closes the connection after all replies are sent.
    pub(crate) fn close_with_error(&self, error: ReplyError) {
        let mut replies = self.replies.borrow_mut();
        replies.reply(self.session.borrow().protocol, &Reply::Error(error));
        replies.close_after_replies();
    }

    /// Returns true if the client has sent a subscribe command and may still have subscriptions.
    #[inline]
    pub(crate) fn is_subscriber(&self) -> bool {
        self.is_subscriber.get()
    }

    /// Returns true if the client may have subscriptions in the replicated state.
    pub(crate) fn is_replicated_subscriber(&self) -> bool {
        self.is_subscriber() && !self.session.borrow().endpoints.is_sentinel_port
    }

    /// Records that a subscribe or unsubscribe command was proposed.
    pub(crate) fn begin_subscribing(&self) {
        self.is_subscriber.set(true);
        self.replies.borrow_mut().begin_subscribing();
    }

    /// Runs SUBSCRIBE or a related command on the Sentinel port. Returns `None` if the command is
    /// not supported there.
    pub(crate) fn subscribe_at_sentinel(
        &self,
        name: &str,
        argv: &[&[u8]],
    ) -> Option<Reply<'static>> {
        self.is_subscriber.set(true);
        self.session.borrow_mut().events.run_command(name, argv)
    }

    /// Records that the client has no subscriptions in the applied state. The client still counts
    /// as a subscriber while a subscription change is in flight.
    pub(crate) fn record_no_subscriptions(&self) {
        if !self.replies.borrow().is_subscribing() {
            self.is_subscriber.set(false);
        }
    }

    /// Records that the entry at `index` contained a request from this client.
    #[inline]
    pub(crate) fn record_write(&self, index: u64) {
        self.last_write.set(index);
    }

    /// Returns a log index that covers all applied writes of this client.
    pub(crate) fn last_write(&self) -> u64 {
        self.last_write.get()
    }

    /// Records that the client has proposed LOAD BEGIN.
    pub(crate) fn begin_load(&self) {
        self.may_run_load.set(true);
    }

    /// Returns true after [`Self::begin_load`]. The end of the connection must then be logged.
    pub(crate) fn may_run_load(&self) -> bool {
        self.may_run_load.get()
    }

    /// Rejects the client's read-only scripts from now on. The connection closes once it has answered
    /// the commands that have arrived.
    pub(crate) fn suspend_scripts(&self) {
        self.has_suspended_scripts.set(true);
        self.replies.borrow_mut().wake();
    }

    /// Returns true after [`Self::suspend_scripts`].
    #[inline]
    pub(crate) fn has_suspended_scripts(&self) -> bool {
        self.has_suspended_scripts.get()
    }

    /// Wakes a parked connection, and lets it add requests to a full queue until
    /// [`Self::clear_quota`].
    pub(crate) fn grant_quota(&self) {
        self.quota.set(ProposalQuota::Granted);
        self.replies.borrow_mut().unpark();
    }

    /// Returns true if the connection may add a request to a full queue of `queued_bytes`.
    pub(crate) fn has_quota(&self, queued_bytes: usize) -> bool {
        if let ProposalQuota::Granted = self.quota.get() {
            self.quota.set(ProposalQuota::Until(queued_bytes + QUOTA_BYTES));
        }
        matches!(self.quota.get(), ProposalQuota::Until(end) if queued_bytes < end)
    }

    #[inline]
    pub(crate) fn clear_quota(&self) {
        self.quota.set(ProposalQuota::None);
    }

    /// Records the size of the unprocessed input and the free capacity of the input buffer.
    #[inline]
    pub(crate) fn record_input(&self, usage: (usize, usize)) {
        self.input.set(usage);
    }

    /// Returns the bytes of unprocessed input.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.input.get().0
    }

    /// Returns the connection's buffer sizes and idle time.
    pub(crate) fn usage(&self, now: Duration) -> BufferUsage {
        let (unread, unread_free) = self.input.get();
        BufferUsage { unread, unread_free, ..self.replies.borrow().usage(now) }
    }

    /// Frees the buffers of an idle connection, and closes the connection once it has been idle for
    /// `timeout`, unless it is a subscriber or has sent LOAD BEGIN. Call this about once a second.
    pub(crate) fn check_idle(&self, now: Duration, timeout: Option<Duration>) {
        let mut replies = self.replies.borrow_mut();
        replies.check_idle(now, timeout.filter(|_| !self.is_subscriber() && !self.may_run_load()));
        if self.is_dumping() {
            replies.abandon_if_idle(now, dump::IDLE_MAX);
        }
    }

    /// Returns true if the connection is sending an RDB file.
    #[inline]
    pub(crate) fn is_dumping(&self) -> bool {
        self.dump.borrow().is_some()
    }

    /// Sends `dump` in place of the reply at the head of the queue, and then closes the connection.
    pub(crate) fn begin_dump(&self, dump: Dump) {
        let mut replies = self.replies.borrow_mut();
        replies.raw_output().extend_from_slice(dump.header().as_bytes());
        *self.dump.borrow_mut() = Some(Box::new(dump));
        replies.end_replies();
    }

    /// Puts the next part of the dump into the output, once the previous part has been sent.
    pub(crate) fn poll_dump(&self, context: &mut Context<'_>) -> Poll<()> {
        let (mut replies, mut slot) = (self.replies.borrow_mut(), self.dump.borrow_mut());
        let Some(dump) = slot.as_mut().filter(|_| replies.unsent() == 0) else {
            return Poll::Pending; // the network wakes the task
        };
        let has_more = ready!(dump.poll_more(context, replies.raw_output(), &self.account));
        replies.release_buffers();
        if let Err(error) = &has_more {
            tracing::error!("aborted an RDB transfer: {error}. The data set is not affected");
        }
        if !matches!(has_more, Ok(true)) {
            *slot = None; // the remaining output is flushed as usual
        }
        Poll::Ready(())
    }
}

/// The destination of a reply: a client, and the ticket of a slot in its reply queue.
#[derive(Debug, Clone)]
pub(crate) struct ReplyTo {
    pub(crate) client: Rc<Client>,
    pub(crate) ticket: u64,
}

impl ReplyTo {
    #[inline]
    pub(crate) fn new(client: &Rc<Client>, ticket: u64) -> Self {
        Self { client: Rc::clone(client), ticket }
    }

    /// Fills the slot and wakes the connection. If a read is next in the queue, the client becomes
    /// ready ([`Clients::take_ready`]).
    #[inline]
    pub(crate) fn send(&self, clients: &Clients, reply: &Reply<'_>) {
        if self.fill(reply) {
            clients.mark_ready(&self.client);
        }
    }

    /// Ends the request without a reply. The connection closes once its other requests have ended.
    /// Only the earlier ones get their replies.
    pub(crate) fn close_without_reply(&self) {
        let mut replies = self.client.replies.borrow_mut();
        replies.drop_replies_from(self.ticket);
        replies.fill(self.ticket, &Reply::Ok);
        // A later command that is blocked on keys would keep the connection open forever.
        let state = &self.client.block_state;
        if let Some(ticket) = state.blocking_ticket().filter(|_| state.is_blocked()) {
            replies.drop_replies_from(ticket);
            replies.fill(ticket, &Reply::Ok);
        }
    }

    /// Fills the slot and wakes the connection. Returns true if a read is next in the queue. The
    /// caller must then run or reject that read.
    pub(crate) fn fill(&self, reply: &Reply<'_>) -> bool {
        let mut replies = self.client.replies.borrow_mut();
        replies.fill(self.ticket, reply);
        replies.wake();
        replies.has_read_at_head()
    }
}
