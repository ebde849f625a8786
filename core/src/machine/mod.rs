//! [`StateMachine`]: `apply` takes the next entry of the log, and `read` answers from the applied state. Nothing else changes the state,
//! so the same log gives the same state and the same replies on every replica.
//!
//! An entry first expires the keys and the blocked requests that are due at its stamp. Then each proposal passes its gateway's sequence
//! check (`apply.rs`), and each of its requests runs (`request.rs`) as one unit that commits or is rolled back (`admission.rs`). After
//! each request, the blocked requests whose keys it has made ready are served (`blocking.rs`). All results go to a [`Sink`].

mod admission;
mod apply;
mod blocking;
mod eviction;
pub mod inspect;
mod internal_commands;
mod maintenance;
mod min_replicas;
mod no_op;
mod recovery;
mod reports;
mod request;
pub mod script_reads;
pub mod start_config;
mod transaction_budget;

use alloc::vec::Vec;
use core::cell::Cell;

pub use reports::Ran;

use admission::{LocalLimits, READ_TOO_LARGE};
use internal_commands::Deferred;

use crate::acl::{Attempt, Changed, Context, Denial, Users};
use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::commands::{TABLE, resolve};
use crate::entry::{self, By, EntryError, Op, Parcel, Part, Request, SEMANTICS_LEVEL, Watched};
use crate::keyspace::prefetch::Intent;
use crate::snapshot::Encoding;
use crate::spec::CommandSpec;
use crate::spec::args::Args;
use crate::state::State;
use crate::state::local::tracking::Touched;
use crate::state::pubsub::{Delivery, Subscriber};
use crate::state::scrub::Scrub;
use crate::state::settings::Settings;
use crate::state::waiters::Source;
use crate::txn::{Handler, ReadHandler, Surroundings, View, temporary_bytes};

/// Due keys deleted per entry at the most; those left are logically absent and go with the next entries.
const EXPIRED_PER_ENTRY_MAX: usize = 1000;
/// A read of just a name and a key, such as GET, is not charged for its arguments, because it does not copy them.
const UNCHARGED_ARGUMENTS_MAX: usize = 2;

/// Where apply puts what came out of it. Who listens to replies alone need not hear of the rest.
pub trait Sink {
    /// Whether this node answers the clients of that gateway incarnation. Replies of others are not built
    /// where that can be avoided.
    fn wants(&self, node: u64, incarnation: u64) -> bool;
    /// The outcome of request `position` (0-based within its batch) of the own gateway's batch that ended
    /// with parcel `sequence`.
    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>);
    /// A batch begins to run, of any gateway.
    fn begins(&mut self) {}
    /// A request of any gateway is about to run, or with `None`, a batch has ended.
    fn running(&mut self, _request: Option<&Request<'_>>) {}
    /// Called before each request of any gateway; true leaves the request out. Only offline recovery may return true: a replica that
    /// skipped a request would diverge from the others.
    fn skips(&mut self, _request: &Request<'_>) -> bool {
        false
    }
    /// A command of a wanted gateway has run. Its reply follows, or that of its transaction.
    fn ran(&mut self, _ran: &Ran<'_>) {}
    /// The reply that follows is that of a transaction.
    fn committed(&mut self) {}
    /// A request of a wanted gateway was rolled back with this error. Its reply follows.
    fn rolled_back(&mut self, _error: &ReplyError) {}
    /// The state and a request need `bytes` together, which includes memory that this node has lent to its clients. The node must free
    /// enough of that, and return how much is still lent (see [`StateMachine::lend_memory`]).
    fn recall_memory(&mut self, _bytes: u64) -> u64 {
        0
    }
    /// That request waits for a key: its reply comes later, as `served`.
    fn blocked(&mut self, _sequence: u64, _position: u32) {}
    /// A command that has waited ends with this error. Its outcome follows.
    fn failed(&mut self, _spec: &'static CommandSpec<Handler>, _error: &ReplyError) {}
    /// The outcome of a request that has waited.
    fn served(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}
    /// A subscriber of a wanted gateway misses messages: its gateway's session has expired, or a request has produced more keyspace
    /// notifications than fit into memory.
    fn cut_off(&mut self, _subscriber: Subscriber) {}
    /// A client of a wanted gateway is subscribed to what was published. It hears of it behind the reply of the request that has published
    /// it, as in Redis 7.2 and later: a client that reads one reply for each command gets that first.
    fn message(&mut self, _to: Subscriber, _message: &Reply<'_>) {}
    /// These keys were read and changed, by a request of this client if it is one of a wanted gateway; in front of its reply and messages.
    fn touched(&mut self, _by: Option<u64>, _touched: &Touched, _state: &StateMachine) {}
    /// A client of a wanted gateway was denied something at apply: its gateway has an ACL log.
    fn denied(&mut self, _denial: &Denial) {}
    /// A user was changed or deleted by the entry with this stamp time.
    fn user_changed(&mut self, _changed: &Changed, _time: UnixMillis) {}
    /// A client of another gateway ran `CLIENT KILL USER` for this user.
    fn user_disconnected(&mut self, _name: Vec<u8>) {}
    /// A client of any gateway ran `ACL LOAD`.
    fn acl_file_loaded(&mut self) {}
    /// The state machine passed parcel `sequence` of a wanted gateway incarnation (after the replies, if it
    /// ended a batch).
    fn passed(&mut self, sequence: u64);
}

/// What became of a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome<'a> {
    /// It was executed and answered this.
    Reply(Reply<'a>),
    /// The entry's stamp was past the request's `latest`: definitely not applied.
    TooLate,
    /// It waited, and its gateway was given up: it has taken nothing.
    GivenUp,
}

/// What apply did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The entry's index.
    pub index: u64,
    /// The stamp it was applied with: its own, with a time not before the last one's.
    pub stamp: Stamp,
}

/// What a read answers.
#[derive(Clone, PartialEq, Debug)]
pub enum ReadOutcome<'a> {
    /// The reply.
    Reply(Reply<'a>),
    /// The read met a key past its deadline by the clock, but not yet by the log: ask again when an entry
    /// with this stamp time or a later one was applied.
    AwaitStamp(UnixMillis),
}

/// What WATCH answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchOutcome {
    /// The precondition that EXEC carries.
    Token(Watched),
    /// As in [`ReadOutcome::AwaitStamp`].
    AwaitStamp(UnixMillis),
}

/// Counters since this replica was made or restored. Not part of the digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// Keys deleted because their deadline passed.
    pub expired_keys: u64,
    /// Fields of hashes that were deleted at their deadlines.
    pub expired_fields: u64,
    /// Requests executed.
    pub requests: u64,
    /// Keys taken out to make room.
    pub evicted_keys: u64,
    /// Lock-like keys among the evicted keys that `evict-protect` could no longer protect.
    pub evicted_lock_like_keys: u64,
    /// Requests refused because memory was full.
    pub refused_full: u64,
    /// Requests among those that were refused because only protected keys were left to evict.
    pub refused_protected: u64,
    /// Requests not executed because they came too late.
    pub too_late: u64,
    /// Parcels dropped as duplicates.
    pub duplicate_parcels: u64,
    /// Parcels dropped because one before them was missing.
    pub gap_parcels: u64,
    /// Parcels dropped because their gateway incarnation may not write.
    pub fenced_parcels: u64,
    /// Commands that panicked and were undone.
    pub contained_panics: u64,
}

/// A command that is to run, and for whom.
#[derive(Clone, Copy)]
struct Run<'a> {
    by: Option<By<'a>>,
    spec: &'static CommandSpec<Handler>,
    db: usize,
    seed: u64,
    source: Source,
}

/// The context that a command inherits from its request.
#[derive(Clone, Copy, Debug)]
struct Origin<'a> {
    by: Option<By<'a>>,
    context: Context,
    seed: u64,
    /// Whether this node answers it.
    wanted: bool,
    source: Source,
}

impl<'a> Origin<'a> {
    const fn of(request: &Request<'a>, seed: u64, wanted: bool, source: Source) -> Self {
        Self { by: request.by, context: Context::Toplevel, seed, wanted, source }
    }

    const fn attempt(&self) -> Attempt<'a> {
        Attempt {
            by: self.by,
            node: self.source.node,
            client: self.source.client,
            context: self.context,
        }
    }
}

/// What became of a request in the step in which it came.
enum Handled {
    Outcome(Outcome<'static>),
    /// It waits for a key.
    Waits,
}

/// Applies log entries to a [`State`], and answers reads from it. All its other fields are local to this node.
#[derive(Debug)]
pub struct StateMachine {
    state: State,
    /// The highest semantics level that this release knows.
    known_level: u32,
    statistics: Statistics,
    /// Messages that the request being applied has published, for the clients of wanted gateways.
    deliveries: Vec<Delivery>,
    /// Effects of the running request that cannot be undone, and so happen after it has committed.
    deferred: Deferred,
    local_limits: LocalLimits,
    /// Bytes that a read may allocate on this node.
    read_bytes_max: Cell<u64>,
    /// The total of the budget when the last request or read began.
    charged_from: Cell<u64>,
    /// Set when an entry failed half-way.
    failed: Option<EntryError>,
    /// A snapshot that is being written between entries.
    encoding: Option<Encoding>,
    scrub: Scrub,
}

impl Default for StateMachine {
    fn default() -> Self {
        Self::new()
    }
}

impl From<State> for StateMachine {
    fn from(state: State) -> Self {
        Self {
            state,
            known_level: SEMANTICS_LEVEL,
            statistics: Statistics::default(),
            deliveries: Vec::new(),
            deferred: Deferred::default(),
            local_limits: LocalLimits::default(),
            read_bytes_max: Cell::new(u64::MAX),
            charged_from: Cell::new(0),
            failed: None,
            encoding: None,
            scrub: Scrub::default(),
        }
    }
}

impl StateMachine {
    /// An empty machine at index 0. The hash key comes with the bootstrap operation.
    pub fn new() -> Self {
        Self::from(State::default())
    }

    /// Applies the next entry. An empty payload is raft's own.
    ///
    /// # Errors
    /// The entry cannot be decoded: the node must stop. Nothing was changed; only where it is a batch in parts that
    /// cannot be read after its last part has come, the machine is left half-way and refuses all that follows.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &[u8],
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<Applied, EntryError> {
        if index != self.state.applied + 1 {
            return Err(EntryError::OutOfOrder { expected: self.state.applied + 1, found: index });
        }
        if payload.is_empty() {
            self.state.end_entry(index);
            return Ok(Applied { index, stamp: self.state.stamp });
        }
        if let Some(error) = self.failed {
            return Err(error);
        }
        let (stamp, ops) = entry::decode_entry(payload)?;
        for op in ops.clone() {
            match op? {
                Op::Parcel(Parcel { part: Part::Whole, bytes, .. }) => entry::check_batch(bytes)?,
                Op::Level(level) => self.check_level(level)?,
                Op::Bootstrap { settings, users, .. } => check_first_state(settings, users)?,
                _ => {}
            }
        }
        self.state.begin_entry(stamp);
        self.expire_keys(stamp, sink);
        self.time_out_waiters(sink);
        self.wake_waiters();
        let mut rng = Rng::seeded(stamp.seed);
        self.serve_waiters(&mut rng, surroundings, sink); // some wait only while their key is there
        self.deliver(sink);
        for op in ops.flatten() {
            match op {
                Op::Bootstrap { cluster_id, hash_key, settings, users } => {
                    self.bootstrap(cluster_id, hash_key, settings, users);
                    self.report_users(sink);
                }
                Op::Register { node, incarnation, announced } => {
                    self.register(node, incarnation, announced, sink);
                }
                Op::Retire { node, incarnation } => self.retire(node, incarnation, sink),
                Op::Away { node, incarnation, is_away } => {
                    self.note_away((node, incarnation), is_away, &mut rng, surroundings, sink);
                }
                Op::Tick => {}
                Op::Level(level) => self.state.raise_level(level),
                Op::Parcel(parcel) => {
                    if let Err(error) = self.parcel(&parcel, &mut rng, surroundings, sink) {
                        self.failed = Some(error);
                        return Err(error);
                    }
                }
            }
        }
        self.state.end_entry(index);
        Ok(Applied { index, stamp: self.state.stamp })
    }

    /// Deletes the keys and the fields that are due at the start of an entry.
    fn expire_keys(&mut self, stamp: Stamp, sink: &mut dyn Sink) {
        let now = self.state.stamp.time.0;
        let expired_max = self.state.notifiable_keys().clamp(1, EXPIRED_PER_ENTRY_MAX);
        let due = if is_planted(Canary::KeysExpireByWallTime) { stamp.wall_ms() } else { now };
        let expired = self.state.expire_due(due, expired_max);
        self.statistics.expired_keys += expired as u64;
        self.statistics.expired_fields +=
            self.state.end_due_fields(now, expired_max - expired) as u64;
        self.report_touched(None, sink);
        if self.state.has_published() || self.state.has_missed() {
            self.state.commit();
            self.gather_deliveries(sink);
            self.deliver(sink);
        }
    }

    /// Makes this the machine of a release that knows levels up to this one, as the simulator's releases are.
    ///
    /// # Errors
    /// The state is of a later level: this release can't go on with it.
    pub fn of_release(mut self, known_level: u32) -> Result<Self, EntryError> {
        self.known_level = known_level;
        self.check_level(self.state.level)?;
        Ok(self)
    }

    /// Whether it is known what a level means.
    fn check_level(&self, level: u32) -> Result<(), EntryError> {
        let known = self.known_level;
        if level > known { Err(EntryError::LaterLevel { level, known }) } else { Ok(()) }
    }

    /// A planted bug: keys end by whatever clock the caller has.
    #[cfg(feature = "canaries")]
    pub fn expire_by_local_clock(&mut self, now: UnixMillis) {
        self.state.expire_due(now.0, EXPIRED_PER_ENTRY_MAX);
    }

    /// A cluster is founded once; its identity is never 0.
    fn bootstrap(&mut self, cluster_id: u128, hash_key: [u64; 2], settings: &[u8], users: &[u8]) {
        if self.state.cluster_id == 0 && cluster_id != 0 {
            self.state.bootstrap(cluster_id, hash_key);
            let mut first = self.state.settings().clone();
            first.read(settings);
            self.state.configure(first);
            let users = Users::read(users, &TABLE).expect("`check_first_state` has read them");
            users.iter().for_each(|(name, user)| self.state.put_user(name, Some(user.clone())));
            self.state.commit();
        }
    }

    /// The state keeps, per node id for ever, the highest incarnation.
    fn register(&mut self, node: u64, incarnation: u64, announced: &str, sink: &mut dyn Sink) {
        if self.state.gateways_mut().register(node, incarnation, announced) {
            self.state.raise_revision_to_log_time();
            self.forget_waiters(node, sink);
            if !is_planted(Canary::SubscriptionsOutlive) {
                self.state.unsubscribe_node(node); // its clients were those of an earlier incarnation
            }
        }
    }

    /// The leader has not heard a gateway for too long: nothing is kept for its clients. If it lives all the same it goes on with its
    /// numbers, and what it has sent meanwhile counts.
    fn retire(&mut self, node: u64, incarnation: u64, sink: &mut dyn Sink) {
        if !self.state.gateways_mut().expire_session(node, incarnation) {
            return;
        }
        self.forget_waiters(node, sink);
        let gone = self.state.unsubscribe_node(node);
        if sink.wants(node, incarnation) {
            gone.into_iter().for_each(|subscriber| sink.cut_off(subscriber));
        }
    }

    // ---- reads -------------------------------------------------------------------------------------------------

    /// These keys, each of its database, are probably read next, in this order: the first `PREFETCHED_KEYS_MAX` are found sooner then.
    /// Changes no answer.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (usize, &'k [u8])>) {
        self.state.keyspace.prefetch(Intent::Read, keys);
    }

    /// Serves a read-only command. `clock` is log time by the node's estimate.
    pub fn read<'a>(
        &'a self,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
        seed: u64,
    ) -> ReadOutcome<'a> {
        let reader = match resolve(argv) {
            Ok(spec) => spec.handler.reader(argv),
            Err(error) => return ReadOutcome::Reply(Reply::Error(error)),
        };
        let Some(read) = reader else {
            let text = "ERR internal error: a write was sent to a reader";
            return ReadOutcome::Reply(Reply::Error(ReplyError::fixed(text)));
        };
        self.read_by(read, db, argv, clock, seed)
    }

    /// The same for a caller that has resolved the command: `argv` fits the handler's arity.
    #[inline]
    pub fn read_by<'a>(
        &'a self,
        handler: ReadHandler,
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
        seed: u64,
    ) -> ReadOutcome<'a> {
        let lookups = self.lookups();
        let view = self.view(db, clock, seed);
        let budget = view.budget();
        budget.start(0, self.read_bytes_max.get());
        self.charged_from.set(0);
        if argv.len() > UNCHARGED_ARGUMENTS_MAX && !budget.admits(temporary_bytes(argv)) {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        let reply = handler(&view, Args::new(argv)).unwrap_or_else(Reply::Error);
        if budget.is_exceeded() {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        match self.state.local.overdue() {
            Some(at) => {
                self.state.local.stats.forget_lookups(lookups); // it looks again
                ReadOutcome::AwaitStamp(at)
            }
            None => ReadOutcome::Reply(reply),
        }
    }

    /// WATCH: the precondition that EXEC will carry.
    pub fn watch(&self, db: usize, key: &[u8], clock: UnixMillis) -> WatchOutcome {
        let present = self.view(db, clock, 0).facts(key).is_some();
        match self.state.local.overdue() {
            Some(at) => WatchOutcome::AwaitStamp(at),
            None => WatchOutcome::Token(Watched {
                db: db as u16,
                present,
                revision: self.state.revision,
                key: key.to_vec(),
            }),
        }
    }

    fn view(&self, db: usize, clock: UnixMillis, seed: u64) -> View<'_> {
        self.state.local.begin_read(clock);
        View::new(&self.state, db, self.state.stamp.now(), clock, seed)
    }
}

/// Checks that this release understands the settings and the users of a bootstrap operation.
fn check_first_state(settings: &[u8], users: &[u8]) -> Result<(), EntryError> {
    if !Settings::default().read(settings) {
        return Err(EntryError::Malformed("a setting of another release"));
    }
    Users::read(users, &TABLE)
        .map(drop)
        .ok_or(EntryError::Malformed("an ACL rule of another release"))
}
