//! The clients of a node: their sessions, the replies that they are owed, and the memory that they may use.
//!
//! A connection is served in order. Each command that cannot be answered at once reserves a slot in the [`ReplyQueue`], and a [`ReplyTo`]
//! names that slot until the reply is known. [`Clients`] is the registry of all connections. None of this is replicated.

pub(crate) mod block_state;
pub(crate) mod budget;
pub(crate) mod dump;
mod exec_plan;
pub(crate) mod login;
pub(crate) mod packed;
mod registry;
mod reply_queue;
mod sentinel_events;
pub(crate) mod session;
pub(crate) mod tracking_mode;
mod waiting_read;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::NODE_ITSELF;

pub(crate) use exec_plan::{ExecPlan, Planned};
pub(crate) use registry::{Clients, PauseMode};
pub(crate) use reply_queue::{ReplyQueue, Slot};
pub(crate) use waiting_read::{Purpose, WaitingRead};

use block_state::BlockState;
use budget::Account;
use dump::Dump;
use session::{Session, Usage};

use crate::resp::Protocol;

/// The bytes that a connection reads at a time. It exceeds most requests, so a shorter read means that nothing more has arrived.
pub(crate) const READ_BYTES: usize = 16 * 1024;

/// The bytes that a parked connection may add to the queue of proposals in its turn. A larger request is added as a whole.
const TURN_BYTES: usize = 64 << 10;

/// A connection's permission to add requests to a full queue.
#[derive(Debug, Clone, Copy)]
enum Turn {
    /// It has none.
    None,
    /// It was woken, and has not added a request yet.
    Granted,
    /// It may continue until the queue has this many bytes.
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
    turn: Cell<Turn>,
    /// The index of the last applied entry that held a request of this client.
    last_write: Cell<u64>,
    /// A request of this client timed out, and its outcome is unknown until this sequence number is applied. 0 if there is none.
    unknown_until: Cell<u64>,
    /// The bytes of input that were read and have not run, and the free capacity after them.
    input: Cell<(usize, usize)>,
    is_subscriber: Cell<bool>,
    is_gone: Cell<bool>,
    /// The RDB file that is being sent instead of replies.
    dump: RefCell<Option<Box<Dump>>>,
}

impl Client {
    fn new(session: Session, account: Account) -> Self {
        let account = Rc::new(account);
        Self {
            id: session.id,
            session: RefCell::new(session),
            replies: RefCell::new(ReplyQueue::new(Rc::clone(&account))),
            account,
            block_state: BlockState::default(),
            turn: Cell::new(Turn::None),
            last_write: Cell::new(0),
            unknown_until: Cell::new(0),
            input: Cell::new((0, 0)),
            is_subscriber: Cell::new(false),
            is_gone: Cell::new(false),
            dump: RefCell::new(None),
        }
    }

    /// Whether the connection has ended.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_gone.get()
    }

    pub(crate) fn mark_gone(&self) {
        self.is_gone.set(true);
    }

    /// Closes the connection at once, and discards its output.
    pub(crate) fn disconnect(&self) {
        let mut replies = self.replies.borrow_mut();
        replies.abandon();
        replies.wake();
    }

    /// Updates the charge for the session, and closes the connection if it does not fit.
    pub(crate) fn charge_session(&self) {
        let bytes = self.session.borrow().memory_bytes(&[]);
        if !self.is_gone() && !self.account.set_session(bytes) {
            self.replies.borrow_mut().evict();
        }
    }

    /// Whether the connection may be closed to free memory for others. That excludes the client whose command is running.
    pub(crate) fn is_evictable(&self) -> bool {
        let is_spared = self.session.try_borrow().map_or(true, |session| session.no_evict);
        !is_spared && self.id != NODE_ITSELF && self.replies.try_borrow_mut().is_ok()
    }

    /// Answers a protocol error, and closes the connection after all replies are sent.
    pub(crate) fn close_with(&self, error: ReplyError) {
        let mut replies = self.replies.borrow_mut();
        replies.answer(self.session.borrow().protocol, &Reply::Error(error));
        replies.close_after_replies();
    }

    /// Whether a command has to wait for the replies before it. Behind HELLO and MONITOR messages look otherwise, or come at all, and
    /// they overtake replies. PING, ECHO and QUIT tell a subscriber that it has all messages, also those of its own last command. Others
    /// wait until it is known what the client is subscribed to: only in RESP2, and not those that subscribers may run in any case.
    #[inline]
    pub(crate) fn awaits_replies(&self, argv: &[&[u8]]) -> bool {
        let is = |name: &[u8]| argv.first().is_some_and(|own| own.eq_ignore_ascii_case(name));
        let changes_messages = is(b"HELLO") || is(b"MONITOR");
        let is_barrier = self.is_subscriber() && (is(b"PING") || is(b"ECHO") || is(b"QUIT"));
        if (changes_messages || is_barrier) && !self.replies.borrow().is_empty() {
            return true;
        }
        let is_open = !self.replies.borrow().is_subscribing();
        if is_open || self.session.borrow().protocol == Protocol::Resp3 {
            return false;
        }
        let spec = steadfast_core::commands::TABLE.resolve_top_level(argv).and_then(Result::ok);
        !spec.is_some_and(|spec| spec.flags.is_subscription())
    }

    /// Whether the client may have subscriptions, because it has sent a command that begins some.
    #[inline]
    pub(crate) fn is_subscriber(&self) -> bool {
        self.is_subscriber.get()
    }

    /// Whether the client may have subscriptions in the replicated state.
    pub(crate) fn is_replicated_subscriber(&self) -> bool {
        self.is_subscriber() && !self.session.borrow().ends.at_sentinel
    }

    /// Records that a command that begins or ends subscriptions was proposed.
    pub(crate) fn begin_subscribing(&self) {
        self.is_subscriber.set(true);
        self.replies.borrow_mut().begin_subscribing();
    }

    /// Runs SUBSCRIBE or a similar command at the sentinel's port. Returns `None` if it is not available there.
    pub(crate) fn subscribe_at_sentinel(
        &self,
        name: &str,
        argv: &[&[u8]],
    ) -> Option<Reply<'static>> {
        self.is_subscriber.set(true);
        self.session.borrow_mut().events.change(name, argv)
    }

    /// Records that the client has no subscriptions in the applied state. It remains a subscriber while it has proposed some.
    pub(crate) fn note_no_subscriptions(&self) {
        if !self.replies.borrow().is_subscribing() {
            self.is_subscriber.set(false);
        }
    }

    /// Records that the entry at `index` held a request of this client.
    #[inline]
    pub(crate) fn note_write(&self, index: u64) {
        self.last_write.set(index);
    }

    /// Records that a request timed out that may still be applied, with a sequence number up to `sequence`.
    pub(crate) fn note_unknown_outcome(&self, sequence: u64) {
        self.unknown_until.set(sequence);
    }

    /// The index of an entry up to which the log holds all writes of this client. `None` while one may still be applied.
    pub(crate) fn last_write(&self, applied_sequence: u64, applied_index: u64) -> Option<u64> {
        if self.unknown_until.get() > applied_sequence {
            return None;
        }
        if self.unknown_until.take() > 0 {
            self.last_write.set(applied_index);
        }
        Some(self.last_write.get())
    }

    /// Wakes a parked connection, and lets it add requests to a full queue until [`Self::end_turn`].
    pub(crate) fn begin_turn(&self) {
        self.turn.set(Turn::Granted);
        self.replies.borrow_mut().unpark();
    }

    /// Whether the connection may add a request to a full queue that holds `queued_bytes`.
    pub(crate) fn has_turn(&self, queued_bytes: usize) -> bool {
        if let Turn::Granted = self.turn.get() {
            self.turn.set(Turn::Until(queued_bytes + TURN_BYTES));
        }
        matches!(self.turn.get(), Turn::Until(end) if queued_bytes < end)
    }

    #[inline]
    pub(crate) fn end_turn(&self) {
        self.turn.set(Turn::None);
    }

    /// Records the bytes of unread input, and the free capacity after them.
    #[inline]
    pub(crate) fn note_input(&self, usage: (usize, usize)) {
        self.input.set(usage);
    }

    /// The bytes of input that were read and have not run.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.input.get().0
    }

    /// The buffers of the connection, and how long it has been idle.
    pub(crate) fn usage(&self, now: Duration) -> Usage {
        let (unread, unread_free) = self.input.get();
        Usage { unread, unread_free, ..self.replies.borrow().usage(now) }
    }

    /// Frees the buffers of an idle connection, and closes it after `timeout`. Call it about once a second.
    pub(crate) fn check_idle(&self, now: Duration, timeout: Option<Duration>) {
        let mut replies = self.replies.borrow_mut();
        replies.rest_if_idle(now, timeout.filter(|_| !self.is_subscriber()));
        if self.is_dumping() {
            replies.end_if_stuck(now, dump::IDLE_MAX);
        }
    }

    /// Whether the connection is sending an RDB file.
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
        if let Err(why) = &has_more {
            tracing::error!("a dump ends before its time: {why}. Nothing is lost");
        }
        if !matches!(has_more, Ok(true)) {
            *slot = None; // the rest of the output is sent like replies
        }
        Poll::Ready(())
    }
}

/// Where the reply to a request goes: a client, and the ticket of a slot in its reply queue.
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

    /// Fills the slot and wakes the connection. If a read is next in the queue, the client becomes ready ([`Clients::take_ready`]).
    #[inline]
    pub(crate) fn send(&self, clients: &Clients, reply: &Reply<'_>) {
        if self.fill(reply) {
            clients.mark_ready(&self.client);
        }
    }

    /// Fills the slot and wakes the connection. Returns whether a read is next in the queue, which the caller must run or reject.
    pub(crate) fn fill(&self, reply: &Reply<'_>) -> bool {
        let mut replies = self.client.replies.borrow_mut();
        if replies.fill(self.ticket, reply) {
            self.client.session.borrow_mut().watch_refused = true;
        }
        replies.wake();
        replies.heads_with_read()
    }
}
