//! Per-connection state: the session, the reply queue, and the memory that clients may use.
//!
//! One connected client as the event loop sees it: its session, and the line of replies it is owed, in order.
//!
//! Replies leave in the order of the commands (one line per connection). A reply that is known at once goes straight
//! into the output while nothing is owed before it; otherwise it takes its place in the line. Reads that cannot run yet
//! stand in the line with their argv, so that a write behind them can take them along into its batch.

pub(crate) mod budget;
mod exec_plan;
mod head_read;
pub(crate) mod memory;
mod output;
pub(crate) mod packed;
pub(crate) mod pause;
pub(crate) mod session;
pub(crate) mod tracking_mode;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::NODE_ITSELF;

pub(crate) use exec_plan::{ExecPlan, Planned};

use budget::{Account, Verdict};
use packed::PackedCommands;
use session::{Consistency, Session, Usage};

use crate::config::limits::OutputLimit;
use crate::errors;
use crate::event_loop::auth::{Credential, UserName};
use crate::event_loop::backpressure::Turn;
use crate::replica::pubsub::is_subscription;
use crate::replica::snapshot::rdb_stream::Dump;
use crate::resp::Protocol;

/// Replies owed at the most before the connection's input is left unread: a pipeline's depth is bounded by it.
pub(crate) const LINE_PLACES_MAX: usize = 16 * 1024;
/// Unsent output above which no further command of the connection is run.
pub(crate) const OUTPUT_BYTES_PAUSE: usize = 1 << 20;
/// The same while more than half of the memory budget for clients is used.
const OUTPUT_BYTES_PAUSE_SHORT: usize = 16 << 10;
/// The same for who has not authenticated: anybody can connect as often as there is room for clients. It holds for all clients while the
/// budget is exhausted.
const OUTPUT_BYTES_PAUSE_STRANGER: usize = 1 << 10;

/// The memory of reads that have not run, above which no further command of the connection is run.
const READ_BYTES_PAUSE: usize = 1 << 20;

/// Replies that a client may leave untaken before its connection ends: more than any single one can be.
pub(crate) const UNTAKEN_BYTES_MAX: usize = 1 << 30;

/// What one command is owed, while it is owed.
#[derive(Debug)]
pub(crate) enum Place {
    /// Known, but something before it is not.
    Ready(Vec<u8>),
    /// In a batch: the state machine will say. Or it awaits something, and `crate::replica::wait` will.
    Batched { protocol: Protocol, exec: Option<Box<ExecPlan>> },
    /// A read that has not run.
    Read(Box<WaitingRead>),
}

/// A read that waits for its read index, for earlier commands of its connection, or for a tick.
#[derive(Debug)]
pub(crate) struct WaitingRead {
    pub(crate) protocol: Protocol,
    pub(crate) db: usize,
    /// Who asks.
    pub(crate) user: UserName,
    /// The login under which it was sent. The connection may have another one by now.
    pub(crate) credential: Credential,
    pub(crate) command: PackedCommands,
    /// What it may miss.
    pub(crate) consistency: Consistency,
    /// What is done when its turn has come.
    pub(crate) purpose: Purpose,
    /// Whether its client keeps what it answers, and is to be told when that is old.
    pub(crate) is_kept: bool,
    /// The applied index that it needs, once its read round has been answered.
    pub(crate) index: Option<u64>,
    /// What it was last found to wait for.
    pub(crate) tick: Option<AwaitedTick>,
}

impl WaitingRead {
    /// The memory of the read, including its entry in the read round.
    const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.command.bytes() + 64
    }
}

/// What a read that has waited is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Its command runs, and answers.
    Answer,
    /// A read-only script, which runs and answers (`crate::replica::script_reads`).
    Script,
    /// WATCH, whose answer is a precondition kept in the session.
    Watch,
    /// SYNC: all that was acknowledged before it is in the state now, and so will be in a dump that begins
    /// (`crate::replica::snapshot::rdb_stream`).
    Dump,
}

impl Purpose {
    /// Whether the read runs its command and answers with the result.
    pub(crate) const fn is_answered(self) -> bool {
        matches!(self, Self::Answer | Self::Script)
    }
}

/// A read that met something that is due, and that the log has not ended yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AwaitedTick {
    /// The log's time must come to this.
    stamp: UnixMillis,
    /// Until when it may wait.
    deadline: Duration,
    /// The time that it goes by, since it first ran: nothing that ends later holds it up again.
    pub(crate) clock: UnixMillis,
}

/// One client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) session: RefCell<Session>,
    pub(crate) line: RefCell<Line>,
    /// The memory that is charged to it.
    pub(crate) account: Rc<Account>,
    /// Whether it may add to a full queue, because it was parked and its turn has come.
    pub(crate) turn: Cell<Turn>,
    /// The ticket of a command that may wait for a key, until what becomes of it is known. It may be known in the state, and not here.
    pub(crate) may_wait: Cell<Option<u64>>,
    /// Where that one stands among those that wait.
    pub(crate) waits_at: Cell<Option<(u64, u32)>>,
    /// A command of it waits for something else than a key (`crate::replica::wait`).
    pub(crate) awaits: Cell<bool>,
    /// The last entry that held a request of it, as far as that is known here.
    pub(crate) wrote_at: Cell<u64>,
    /// Up to this parcel something of it was given up, and what became of that is known only once the parcel has been passed; 0 if not.
    pub(crate) unsure: Cell<u64>,
    /// Bytes of input that have been read and not run, and the room behind them.
    pub(crate) input: Cell<(usize, usize)>,
    /// Its next command waits for the end of a pause.
    pub(crate) held_back: Cell<bool>,
    /// It may have subscriptions: a command that begins some has been sent on.
    pub(crate) subscriber: Cell<bool>,
    /// Set when the connection is gone: nothing is written any more.
    pub(crate) gone: Cell<bool>,
    /// What it is sent in the place of replies.
    pub(crate) dump: RefCell<Option<Box<Dump>>>,
}

/// The line of replies, and the output they end in.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // each is a fact of its own
pub(crate) struct Line {
    /// Encoded replies that may leave.
    pub(crate) output: Vec<u8>,
    /// Bytes of it that have left.
    pub(crate) sent: usize,
    account: Rc<Account>,
    places: VecDeque<Place>,
    /// The memory of the reads that have not run, and of the plan of an EXEC.
    read_bytes: usize,
    plan_bytes: usize,
    /// The connection's unread input. The output may grow as large, so that a client that sends without reading costs the least memory.
    pub(crate) backlog_bytes: usize,
    /// Its next command waits for room in the queue of requests for the log.
    pub(crate) parked: bool,
    /// The connection was closed to free memory.
    pub(crate) evicted: bool,
    /// Ticket of the first place. Tickets count all commands that took a place, ever.
    first: u64,
    /// Places in the line that are in a batch.
    batched: usize,
    /// Places that are reads which have not run.
    reads: usize,
    /// Tickets of requests whose reads the client keeps, in order.
    kept: VecDeque<u64>,
    /// Reads that could run wait for output to leave.
    paused: bool,
    /// The ticket of a read whose reply did not fit in memory, and the size of that reply in bytes.
    unfitted_reply: Option<(u64, usize)>,
    /// Its client had not authenticated when this was last looked at.
    stranger: bool,
    /// No further command is run until the line is empty (WATCH).
    pub(crate) stalled: bool,
    /// A command that begins or ends subscriptions is under way: until the line is empty it is not known what its client may run.
    pub(crate) subscribing: bool,
    /// A transaction was applied, and its reply is not filled in yet: what is told now comes behind it.
    executing: bool,
    /// It is told nothing more.
    pub(crate) deaf: bool,
    /// Since when more than the soft limit has been left untaken.
    soft_since: Option<Duration>,
    /// Close once everything owed has left.
    pub(crate) closing: bool,
    /// More is kept for the client than it may leave untaken, or it has missed what it was to be told: the connection ends.
    pub(crate) overrun: bool,
    /// The first of both, by the limit that is set for its class.
    pub(crate) untaken: bool,
    /// Bytes of replies that wait for earlier ones.
    held_bytes: usize,
    /// Bytes at the most of what it was told beside replies, and has not taken.
    told_bytes: usize,
    /// The last error that was answered at once, until it is counted.
    pub(crate) error: Option<ReplyError>,
    /// The connection has run since it was last looked at.
    active: bool,
    /// When it was last found to have.
    active_at: Duration,
    waker: Option<Waker>,
    /// It was woken and has not run since: to do so for each reply of a pipeline would cost an atomic operation each.
    is_woken: bool,
}

impl Client {
    pub(crate) fn new(session: Session, account: Account) -> Self {
        let account = Rc::new(account);
        Self {
            id: session.id,
            session: RefCell::new(session),
            line: RefCell::new(Line { account: Rc::clone(&account), ..Line::default() }),
            account,
            turn: Cell::new(Turn::None),
            may_wait: Cell::new(None),
            waits_at: Cell::new(None),
            awaits: Cell::new(false),
            wrote_at: Cell::new(0),
            unsure: Cell::new(0),
            input: Cell::new((0, 0)),
            held_back: Cell::new(false),
            subscriber: Cell::new(false),
            gone: Cell::new(false),
            dump: RefCell::new(None),
        }
    }
}

impl Client {
    /// Updates the charge for the session, and closes the connection if it does not fit.
    pub(crate) fn charge_session(&self) {
        let bytes = self.session.borrow().memory_bytes(&[]);
        if !self.gone.get() && !self.account.set_session(bytes) {
            self.line.borrow_mut().evict();
        }
    }

    /// Whether the connection may be closed to free memory for others. That excludes the client whose command is running.
    pub(crate) fn is_evictable(&self) -> bool {
        let is_spared = self.session.try_borrow().map_or(true, |session| session.no_evict);
        !is_spared && self.id != NODE_ITSELF && self.line.try_borrow_mut().is_ok()
    }

    /// Answers a protocol error, and closes the connection after all replies are sent.
    pub(crate) fn close_with(&self, error: ReplyError) {
        let mut line = self.line.borrow_mut();
        line.answer(self.session.borrow().protocol, &Reply::Error(error));
        line.closing = true;
    }

    /// A command that begins or ends subscriptions has been sent on.
    pub(crate) fn begins_subscribing(&self) {
        self.subscriber.set(true);
        self.line.borrow_mut().subscribing = true;
    }

    /// Whether a command has to wait for the replies before it. Behind HELLO and MONITOR messages look otherwise, or come at all, and
    /// they overtake replies. PING, ECHO and QUIT tell a subscriber that it has all messages, also those of its own last command. Others
    /// wait until it is known what the client is subscribed to: only in RESP2, and not those that subscribers may run in any case.
    #[inline]
    pub(crate) fn awaits_replies(&self, argv: &[&[u8]]) -> bool {
        let is = |name: &[u8]| argv.first().is_some_and(|own| own.eq_ignore_ascii_case(name));
        let changes_messages = is(b"HELLO") || is(b"MONITOR");
        let is_barrier = self.subscriber.get() && (is(b"PING") || is(b"ECHO") || is(b"QUIT"));
        if (changes_messages || is_barrier) && !self.line.borrow().is_empty() {
            return true;
        }
        let is_open = !self.line.borrow().subscribing;
        if is_open || self.session.borrow().protocol == Protocol::Resp3 {
            return false;
        }
        let spec = steadfast_core::commands::TABLE.resolve_top_level(argv).and_then(Result::ok);
        !spec.is_some_and(|spec| is_subscription(spec.flags))
    }
}

impl Line {
    /// A reply that is known now, of a command that changed no data. If it does not fit into memory, an error takes its place.
    pub(crate) fn answer(&mut self, protocol: Protocol, reply: &Reply<'_>) {
        if let Reply::Error(error) = reply {
            self.keep_error(error);
        }
        let is_next = self.places.is_empty() || is_planted(Canary::KnownRepliesOvertake);
        let fits =
            if is_next { self.append(protocol, reply) } else { self.append_last(protocol, reply) };
        if !fits && !self.overrun {
            self.answer(protocol, &Reply::Error(errors::NO_MEMORY_FOR_REPLY));
        }
    }

    /// Adds a reply after all that are still owed. Returns false if it does not fit.
    fn append_last(&mut self, protocol: Protocol, reply: &Reply<'_>) -> bool {
        self.hold(protocol, reply).map(|bytes| self.places.push_back(Place::Ready(bytes))).is_some()
    }

    #[cold]
    fn keep_error(&mut self, error: &ReplyError) {
        self.error = Some(error.clone());
    }

    /// What its client is told without asking. It stands behind everything whose effects came before it: later commands have not been
    /// applied, so that is what is in the output.
    pub(crate) fn push(
        &mut self,
        protocol: Protocol,
        message: &Reply<'_>,
        limit: OutputLimit,
        now: Duration,
    ) {
        if self.deaf || self.overrun {
            return;
        }
        let fits = if self.executing {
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

    /// The same for a client that gets replies beside it, which may be of any size: what it was told alone counts, and the hard limit.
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
            self.untaken = true;
            self.abandon();
        }
    }

    /// Ends the connection if its client has left more untaken than it may.
    pub(crate) fn bound(&mut self, limit: OutputLimit, now: Duration) {
        let untaken = (self.unsent() + self.held_bytes) as u64;
        let exceeds = |bytes: u64| bytes > 0 && untaken > bytes;
        let mut is_over = exceeds(limit.hard_bytes);
        if exceeds(limit.soft_bytes) {
            let since = *self.soft_since.get_or_insert(now);
            is_over |= now.saturating_sub(since) > limit.soft_time;
        } else {
            self.soft_since = None;
        }
        if is_over && !self.overrun {
            self.untaken = true;
            self.abandon();
            self.wake();
        }
    }

    /// The connection ends, or is gone. Its output may be large, and is nobody's any more.
    pub(crate) fn abandon(&mut self) {
        self.overrun = true;
        (self.output, self.sent, self.held_bytes) = (Vec::new(), 0, 0);
        for place in &mut self.places {
            if let Place::Ready(bytes) = place {
                *bytes = Vec::new();
            }
        }
        self.recharge();
    }

    /// Its client is told nothing from here on that others hear: the connection ends once it has what it is owed.
    pub(crate) fn miss_messages(&mut self) {
        (self.deaf, self.closing) = (true, true);
        self.wake();
    }

    /// Bytes that may leave and have not.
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

    /// Of a planted bug: the head of an array whose elements come as replies of their own.
    #[cfg(feature = "canaries")]
    pub(crate) fn answer_head(&mut self, count: usize) {
        let head = format!("*{count}\r\n").into_bytes();
        self.held_bytes += head.len();
        self.places.push_back(Place::Ready(head));
        self.release();
    }

    /// Takes a place in the line; answers its ticket.
    pub(crate) fn stand(&mut self, place: Place) -> u64 {
        match &place {
            Place::Ready(_) => {}
            Place::Batched { exec: None, .. } => self.batched += 1,
            Place::Batched { exec: Some(plan), .. } => {
                self.batched += 1;
                self.plan_bytes += plan.memory_bytes();
            }
            Place::Read(read) => {
                self.reads += 1;
                self.read_bytes += read.memory_bytes();
                self.recharge();
            }
        }
        self.places.push_back(place);
        self.first + self.places.len() as u64 - 1
    }

    /// The client keeps what the request of this ticket reads.
    pub(crate) fn keep_reads(&mut self, ticket: u64) {
        self.kept.push_back(ticket);
    }

    /// Whether it does, while it waits.
    pub(crate) fn will_keep_reads(&self, ticket: u64) -> bool {
        self.kept.contains(&ticket)
    }

    /// The same when it is answered; asked once.
    pub(crate) fn keeps_reads(&mut self, ticket: u64) -> bool {
        if self.kept.is_empty() {
            return false;
        }
        let place = self.kept.iter().position(|kept| *kept >= ticket);
        let is_kept = place.is_some_and(|place| self.kept.get(place) == Some(&ticket));
        self.kept.drain(..place.unwrap_or(0) + usize::from(is_kept)); // others before it were given up
        is_kept
    }

    /// The plan of an EXEC that ran and whose local commands are still to run; its place stays in the line meanwhile.
    pub(crate) fn take_plan(&mut self, ticket: u64) -> Option<Box<ExecPlan>> {
        match self.place(ticket)? {
            Place::Batched { exec, .. } => {
                let plan = exec.take();
                self.executing = plan.is_some();
                plan
            }
            Place::Ready(_) | Place::Read(_) => None,
        }
    }

    /// Fills the place of a ticket, and lets everything leave that is no longer held up.
    /// Answers whether a WATCH was refused: the next EXEC must not run without it.
    pub(crate) fn fill(&mut self, ticket: u64, reply: &Reply<'_>) -> bool {
        let at = ticket.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        let Some((at, place)) = at.and_then(|at| Some((at, self.places.get(at)?))) else {
            return false;
        };
        let (protocol, watch) = match place {
            Place::Ready(_) => return false,
            Place::Batched { protocol, .. } => {
                self.batched -= 1;
                (*protocol, false)
            }
            Place::Read(read) => {
                self.reads -= 1;
                self.read_bytes -= read.memory_bytes();
                (read.protocol, read.purpose == Purpose::Watch)
            }
        };
        self.executing = false;
        if at == 0 {
            self.places.pop_front();
            self.first += 1;
            if !self.overrun && !self.append(protocol, reply) {
                self.evict(); // an error would say that the write was not applied
            }
            self.release();
        } else {
            let bytes = self.hold(protocol, reply);
            if bytes.is_none() && !self.overrun {
                self.evict();
            }
            if let Some(place) = self.places.get_mut(at) {
                *place = Place::Ready(bytes.unwrap_or_default());
            }
        }
        self.overrun |= self.unsent() + self.held_bytes > UNTAKEN_BYTES_MAX;
        watch && matches!(reply, Reply::Error(_))
    }

    /// Of a planted bug: the reply of the last request in the line is known ahead of it.
    pub(crate) fn fill_last(&mut self, reply: &Reply<'_>) {
        self.fill((self.first + self.places.len() as u64).saturating_sub(1), reply);
    }

    /// Moves known replies from the head of the line into the output.
    fn release(&mut self) {
        while let Some(Place::Ready(bytes)) = self.places.front_mut() {
            let bytes = std::mem::take(bytes);
            self.places.pop_front();
            self.append_held(bytes);
            self.first += 1;
        }
        if self.places.is_empty() {
            (self.stalled, self.subscribing, self.plan_bytes) = (false, false, 0);
            self.kept.clear();
        }
    }

    /// Whether everything before the place of this ticket has been answered.
    pub(crate) fn heads_with(&self, ticket: u64) -> bool {
        self.first == ticket
    }

    /// A pause is over.
    pub(crate) fn go_on(&mut self) {
        self.stalled &= !self.places.is_empty();
        self.wake();
    }

    /// The read at the head of the line has run, and what it is owed comes later. Answers its ticket.
    pub(crate) fn await_head(&mut self) -> u64 {
        if let Some(place) = self.places.front_mut()
            && let Place::Read(read) = place
        {
            self.read_bytes -= read.memory_bytes();
            *place = Place::Batched { protocol: Protocol::Resp2, exec: None };
            self.reads -= 1;
            self.batched += 1;
        }
        self.first
    }

    /// What is owed at the head of the line is no reply, and the last thing that this connection sends.
    pub(crate) fn end_replies(&mut self) {
        if let Some(Place::Batched { .. }) = self.places.pop_front() {
            self.first += 1;
            self.batched -= 1;
        }
        self.closing = true;
        self.wake();
    }

    /// Ends the connection if it has done nothing for so long.
    pub(crate) fn end_if_stuck(&mut self, now: Duration, patience: Duration) {
        if !self.active && now.saturating_sub(self.active_at) > patience {
            self.abandon();
            self.wake();
        }
    }

    /// Whether a read stands at the head of the line.
    pub(crate) fn heads_with_read(&self) -> bool {
        matches!(self.places.front(), Some(Place::Read(_)))
    }

    /// Runs the read at the head of the line, if there is one and the state at `applied` may answer it.
    /// `run` answers none if the read must go on waiting. Answers whether a read left the line.
    pub(crate) fn run_head<'m>(
        &mut self,
        applied: u64,
        run: impl FnOnce(&WaitingRead) -> Option<Reply<'m>>,
    ) -> bool {
        let index = self.head_read().and_then(|read| read.index);
        if index.is_none_or(|index| index > applied) || self.overrun {
            return false;
        }
        if self.is_output_full() {
            self.paused = true;
            coverage::reached(Mark::OutputPaused);
            return false;
        }
        let verdict = self.admit_head_read();
        self.paused |= verdict == Verdict::Wait;
        let Some(read) = self.head_read() else { return false };
        let reply = match verdict {
            Verdict::Granted => run(read),
            Verdict::Refused => Some(Reply::Error(errors::NO_MEMORY_FOR_REPLY)),
            Verdict::Wait => None,
        };
        let Some(reply) = reply else { return false };
        let (protocol, read_bytes) = (read.protocol, read.memory_bytes());
        if !self.append_read(protocol, &reply) {
            self.paused = true;
            return false;
        }
        self.read_bytes -= read_bytes;
        self.places.pop_front();
        self.first += 1;
        self.reads -= 1;
        self.release();
        self.recharge();
        true
    }

    /// Notes the applied index that a waiting read needs. Nothing happens if it has left or went into a batch.
    pub(crate) fn confirm_read(&mut self, ticket: u64, index: u64) {
        if let Some(Place::Read(read)) = self.place(ticket) {
            read.index = Some(index);
        }
    }

    /// Whether reads were held up by output that has left since, or by a lack of memory: they are to be run again.
    pub(crate) fn resumes(&mut self) -> bool {
        self.paused
            && !self.is_output_full()
            && !self.account.is_waiting()
            && std::mem::take(&mut self.paused)
    }

    /// Whether the ticket stands for a read that has not run. It may have run, or gone into a batch.
    pub(crate) fn is_waiting_read(&mut self, ticket: u64) -> bool {
        matches!(self.place(ticket), Some(Place::Read(_)))
    }

    /// The read at the head needs the log's time to reach `stamp`: answers its ticket and its deadline, once for each stamp.
    /// It has until `deadline` from when it first needed a tick: what held it up before may have been its own client.
    pub(crate) fn await_stamp(
        &mut self,
        stamp: UnixMillis,
        clock: UnixMillis,
        deadline: Duration,
    ) -> Option<(u64, Duration)> {
        let Some(Place::Read(read)) = self.places.front_mut() else { return None };
        let tick = match read.tick {
            Some(known) if known.stamp == stamp => return None,
            Some(known) => AwaitedTick { stamp, deadline: known.deadline.min(deadline), ..known },
            None => AwaitedTick { stamp, deadline, clock },
        };
        read.tick = Some(tick);
        Some((self.first, tick.deadline))
    }

    fn place(&mut self, ticket: u64) -> Option<&mut Place> {
        let at = usize::try_from(ticket.checked_sub(self.first)?).ok()?;
        self.places.get_mut(at)
    }

    /// Hands every read that has not run to `batch`, in order: a write stands behind them, and they go with it.
    pub(crate) fn batch_reads(&mut self, mut batch: impl FnMut(u64, &WaitingRead)) {
        if self.reads == 0 {
            return;
        }
        coverage::reached(Mark::ReadTakenAlong);
        for (at, place) in self.places.iter_mut().enumerate() {
            if let Place::Read(read) = place {
                batch(self.first + at as u64, read);
                if read.is_kept {
                    self.kept.push_back(self.first + at as u64);
                }
                *place = Place::Batched { protocol: read.protocol, exec: None };
                self.batched += 1;
            }
        }
        (self.reads, self.read_bytes) = (0, 0);
    }

    /// Looks whether the connection has done nothing since the last look: then it gives its buffers back, and ends if that has been so for
    /// longer than `patience`.
    pub(crate) fn rest_if_idle(&mut self, now: Duration, patience: Option<Duration>) {
        let idle = !std::mem::take(&mut self.active) && !self.parked && !self.account.is_waiting();
        if !idle {
            self.active_at = now;
        }
        if idle && self.places.is_empty() && self.output.is_empty() {
            (self.output, self.places) = (Vec::new(), VecDeque::new());
            self.recharge();
            if patience.is_some_and(|patience| now.saturating_sub(self.active_at) > patience) {
                self.closing = true;
                self.wake();
            }
        }
    }

    /// What CLIENT LIST tells of it. How long it has been idle is known by looks, so that no command has to read a clock.
    pub(crate) fn usage(&self, now: Duration) -> Usage {
        Usage {
            output: self.unsent(),
            output_room: self.output.capacity(),
            held_replies: self.places.len() - self.batched - self.reads,
            held: self.held_bytes,
            idle: if self.active { Duration::ZERO } else { now.saturating_sub(self.active_at) },
            ..Usage::default()
        }
    }

    /// Whether nothing is owed.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Whether the connection may run a further command now.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        !self.stalled
            && !self.closing
            && !self.overrun
            && !self.parked
            && (self.places.is_empty() || self.may_owe_more())
            && !self.is_output_full()
    }

    /// Whether another command may run while replies are owed.
    fn may_owe_more(&self) -> bool {
        !self.paused
            && self.places.len() < LINE_PLACES_MAX
            && self.read_bytes < READ_BYTES_PAUSE
            && !self.account.budget().is_exhausted()
    }

    /// Whether commands wait for the client to read its replies, and the node should accept more input meanwhile.
    pub(crate) fn waits_for_client(&self) -> bool {
        self.is_output_full() && !self.stranger && !self.closing
    }

    #[inline]
    fn is_output_full(&self) -> bool {
        let unsent = self.unsent();
        if unsent < OUTPUT_BYTES_PAUSE_STRANGER || is_planted(Canary::OutputUnbounded) {
            return false;
        }
        let bytes_max = if self.account.budget().is_plentiful() {
            OUTPUT_BYTES_PAUSE
        } else {
            OUTPUT_BYTES_PAUSE_SHORT
        };
        unsent >= bytes_max.max(self.backlog_bytes)
            || self.stranger
            || self.account.budget().is_exhausted()
    }

    /// The same, if its client is a stranger from now on, or none.
    pub(crate) fn is_open_to(&mut self, stranger: bool) -> bool {
        self.stranger = stranger;
        self.is_open()
    }

    /// Remembers whom to wake when output can leave or input may be run again.
    pub(crate) fn sleep(&mut self, waker: &Waker) {
        (self.active, self.is_woken) = (true, false);
        match &mut self.waker {
            Some(old) => old.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = &self.waker
            && !std::mem::replace(&mut self.is_woken, true)
        {
            waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests;
