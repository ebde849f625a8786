//! Applies log entries and answers reads: requests, transactions, blocking commands and internal commands.
//!
//! The state machine: `apply` takes the next entry of the log, `read` answers from what was applied. Nothing else
//! changes state. Same log, same state, same replies, on every replica. Laws: tests/laws.rs.

mod admission;
mod apply;
mod blocking;
pub mod inspect;
mod internal_commands;
mod min_replicas;
mod no_op;
mod recovery;
mod request;
pub mod script_reads;
pub mod start_config;
mod transaction_budget;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;

use admission::{LocalLimits, READ_TOO_LARGE};
use internal_commands::Deferred;

use crate::acl::{Changed, Denial, Users};
use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::commands::{TABLE, resolve};
use crate::entry::{
    self, By, EntryError, FIRST_LEVEL, Op, Parcel, Part, Request, SEMANTICS_LEVEL, Watched,
};
use crate::snapshot::{Encoding, Restoring, SnapshotError};
use crate::spec::CommandSpec;
use crate::spec::args::Args;
use crate::state::gateways::Gateway;
use crate::state::local::stats::Ran;
use crate::state::local::tracking::Touched;
use crate::state::permissions::check_first_state;
use crate::state::pubsub::{Delivery, Subscriber};
use crate::state::scrub::{Decay, Scrub};
use crate::state::waiters::Source;
use crate::state::{Intent, Keyspace};
use crate::txn::{Handler, ReadHandler, Surroundings, View, temporary_bytes};
use crate::types::value::NEVER;

/// Due keys deleted per entry at the most; those left are logically absent and go with the next entries.
const EXPIRED_PER_ENTRY_MAX: usize = 1000;
/// Capacity for messages that is kept between requests.
const DELIVERIES_KEPT: usize = 1024;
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

/// What the state knows of a gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GatewayState {
    /// The highest incarnation ever registered.
    pub incarnation: u64,
    /// The last parcel applied of it; 0 = none.
    pub passed: u64,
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
pub(crate) struct Run<'a> {
    pub(crate) by: Option<By<'a>>,
    pub(crate) spec: &'static CommandSpec<Handler>,
    pub(crate) db: usize,
    pub(crate) seed: u64,
    pub(crate) source: Source,
}

/// What became of a request in the step in which it came.
pub(crate) enum Handled {
    Outcome(Outcome<'static>),
    /// It waits for a key.
    Waits,
}

/// See the file's head.
#[derive(Debug)]
pub struct StateMachine {
    pub(crate) applied: u64,
    pub(crate) stamp: Stamp,
    pub(crate) cluster_id: u128,
    /// What entries mean from here on.
    pub(crate) level: u32,
    /// The highest level that is known here.
    pub(crate) known_level: u32,
    pub(crate) keyspace: Keyspace,
    pub(crate) gateways: BTreeMap<u64, Gateway>,
    pub(crate) statistics: Statistics,
    /// Messages that the request being applied has published, for the clients of wanted gateways.
    pub(crate) deliveries: Vec<Delivery>,
    /// Effects of the running request that cannot be undone, and so happen after it has committed.
    pub(crate) deferred: Deferred,
    pub(crate) local_limits: LocalLimits,
    /// Bytes that a read may allocate on this node.
    pub(crate) read_bytes_max: Cell<u64>,
    /// The total of the budget when the last request or read began.
    pub(crate) charged_from: Cell<u64>,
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

impl StateMachine {
    /// Empty, at index 0. The hash key comes with the bootstrap operation.
    pub fn new() -> Self {
        Self {
            applied: 0,
            stamp: Stamp::default(),
            cluster_id: 0,
            level: FIRST_LEVEL,
            known_level: SEMANTICS_LEVEL,
            keyspace: Keyspace::new(),
            gateways: BTreeMap::new(),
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
        if index != self.applied + 1 {
            return Err(EntryError::OutOfOrder { expected: self.applied + 1, found: index });
        }
        if payload.is_empty() {
            self.applied = index;
            return Ok(Applied { index, stamp: self.stamp });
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
        // Time never runs back, and never reaches the number that stands for "no deadline".
        let time = stamp.time.max(self.stamp.time).min(UnixMillis(NEVER - 1));
        self.stamp = Stamp { time, ..stamp };
        self.keyspace.accesses.tell_time(time.0);
        self.keyspace.forget_exhaustion();
        let expired_max = self.keyspace.notifiable_keys().clamp(1, EXPIRED_PER_ENTRY_MAX);
        let due = if is_planted(Canary::KeysExpireByWallTime) { stamp.wall_ms() } else { time.0 };
        let expired = self.keyspace.expire_due(due, expired_max);
        self.statistics.expired_keys += expired as u64;
        let left = expired_max - expired;
        let ended = self.keyspace.end_due_fields(self.stamp.time.0, left);
        self.statistics.expired_fields += ended as u64;
        self.tell_touched(None, sink);
        if self.keyspace.pubsub.has_published() || self.keyspace.pubsub.has_missed() {
            self.keyspace.commit();
            self.gather_deliveries(sink);
            self.deliver(sink);
        }
        self.time_out_waiters(sink);
        self.wake_waiters();
        let mut rng = Rng::seeded(stamp.seed);
        self.serve_waiters(&mut rng, surroundings, sink); // some wait only while their key is there
        self.deliver(sink);
        for op in ops.flatten() {
            match op {
                Op::Bootstrap { cluster_id, hash_key, settings, users } => {
                    self.bootstrap(cluster_id, hash_key, settings, users);
                    self.tell_of_users(sink);
                }
                Op::Register { node, incarnation, announced } => {
                    self.register(node, incarnation, announced, sink);
                }
                Op::Retire { node, incarnation } => self.retire(node, incarnation, sink),
                Op::Away { node, incarnation, is_away } => {
                    self.note_away((node, incarnation), is_away, &mut rng, surroundings, sink);
                }
                Op::Tick => {}
                Op::Level(level) => self.level = self.level.max(level),
                Op::Parcel(parcel) => {
                    if let Err(error) = self.parcel(&parcel, &mut rng, surroundings, sink) {
                        self.failed = Some(error);
                        return Err(error);
                    }
                }
            }
        }
        self.applied = index;
        Ok(Applied { index, stamp: self.stamp })
    }

    /// Makes this the machine of a release that knows levels up to this one, as the simulator's releases are.
    ///
    /// # Errors
    /// The state is of a later level: this release can't go on with it.
    pub fn of_release(mut self, known_level: u32) -> Result<Self, EntryError> {
        self.known_level = known_level;
        self.check_level(self.level)?;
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
        self.keyspace.expire_due(now.0, EXPIRED_PER_ENTRY_MAX);
    }

    /// A cluster is founded once; its identity is never 0.
    fn bootstrap(&mut self, cluster_id: u128, hash_key: [u64; 2], settings: &[u8], users: &[u8]) {
        if self.cluster_id == 0 && cluster_id != 0 {
            self.cluster_id = cluster_id;
            self.keyspace.begin_anew(self.stamp.time);
            self.keyspace.set_hash_key(hash_key);
            let mut first = self.keyspace.settings().clone();
            first.read(settings);
            self.keyspace.configure(first);
            let users = Users::read(users, &TABLE).unwrap_or_default();
            users.iter().for_each(|(name, user)| self.keyspace.put_user(name, Some(user.clone())));
            self.keyspace.commit();
        }
    }

    /// The state keeps, per node id for ever, the highest incarnation.
    fn register(&mut self, node: u64, incarnation: u64, announced: &str, sink: &mut dyn Sink) {
        let known = self.gateways.get(&node).map_or(0, |gateway| gateway.state.incarnation);
        if incarnation > known {
            self.keyspace.begin_anew(self.stamp.time);
            let state = GatewayState { incarnation, passed: 0 };
            let old = self.gateways.remove(&node);
            let (room_bytes, start_record) =
                old.map(|old| (old.room_bytes, old.start_record)).unwrap_or_default();
            let gateway = Gateway::new(state, String::from(announced));
            self.gateways.insert(node, Gateway { room_bytes, start_record, ..gateway });
            self.weigh_gateways();
            self.forget_waiters(node, sink);
            if !is_planted(Canary::SubscriptionsOutlive) {
                self.keyspace.pubsub.remove_node(node); // its clients were those of an earlier incarnation
            }
        }
    }

    /// The leader has not heard a gateway for too long: nothing is kept for its clients. If it lives all the same it goes on with its
    /// numbers, and what it has sent meanwhile counts.
    fn retire(&mut self, node: u64, incarnation: u64, sink: &mut dyn Sink) {
        let gateway = self.gateways.get_mut(&node);
        let Some(gateway) = gateway.filter(|gateway| gateway.state.incarnation == incarnation)
        else {
            return;
        };
        gateway.drop_parts();

        self.weigh_gateways();
        self.forget_waiters(node, sink);
        let gone = self.keyspace.pubsub.remove_node(node);
        if sink.wants(node, incarnation) {
            gone.into_iter().for_each(|subscriber| sink.cut_off(subscriber));
        }
    }

    /// Messages of a command that stands: for those of this node's clients who are subscribed just now.
    pub(crate) fn gather_deliveries(&mut self, sink: &dyn Sink) {
        let wanted = |(node, gateway): (&u64, &Gateway)| {
            sink.wants(*node, gateway.state.incarnation).then_some(*node)
        };
        let nodes: Vec<u64> = self.gateways.iter().filter_map(wanted).collect();
        self.keyspace.pubsub.deliver(&nodes, &mut self.deliveries);
    }

    #[inline]
    pub(crate) fn deliver(&mut self, sink: &mut dyn Sink) {
        let has_news = self.keyspace.acl.has_news() || self.keyspace.pubsub.has_missed();
        if !self.deliveries.is_empty() || has_news {
            self.deliver_all(sink);
        }
    }

    #[inline(never)]
    fn deliver_all(&mut self, sink: &mut dyn Sink) {
        self.tell_of_users(sink);
        let is_some = self.applied.is_multiple_of(5); // of a planted bug
        if is_planted(Canary::MessagesTurned) {
            self.deliveries.reverse();
        }
        for delivery in self.deliveries.drain(..) {
            if is_some && is_planted(Canary::MessageSkipped) {
                continue;
            }
            let (node, message) = (delivery.node, delivery.message());
            for client in delivery.clients.iter().copied() {
                if is_some && is_planted(Canary::MessageTwice) {
                    sink.message(Subscriber { node, client }, &message);
                }
                sink.message(Subscriber { node, client }, &message);
            }
        }
        self.deliveries.shrink_to(DELIVERIES_KEPT);
        for subscriber in self.keyspace.pubsub.take_missed() {
            let gateway = self.gateway(subscriber.node);
            if gateway.is_some_and(|gateway| sink.wants(subscriber.node, gateway.incarnation)) {
                sink.cut_off(subscriber);
            }
        }
    }

    // ---- reads -------------------------------------------------------------------------------------------------

    /// These keys, each of its database, are probably read next, in this order: the first `PREFETCHED_KEYS_MAX` are found sooner then.
    /// Changes no answer.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (usize, &'k [u8])>) {
        self.keyspace.prefetch(Intent::Read, keys);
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
        match self.overdue() {
            Some(at) => {
                self.keyspace.telling.forget_lookups(lookups); // it looks again
                ReadOutcome::AwaitStamp(at)
            }
            None => ReadOutcome::Reply(reply),
        }
    }

    /// WATCH: the precondition that EXEC will carry.
    pub fn watch(&self, db: usize, key: &[u8], clock: UnixMillis) -> WatchOutcome {
        let present = self.view(db, clock, 0).facts(key).is_some();
        match self.overdue() {
            Some(at) => WatchOutcome::AwaitStamp(at),
            None => WatchOutcome::Token(Watched {
                db: db as u16,
                present,
                revision: self.keyspace.revision,
                key: key.to_vec(),
            }),
        }
    }

    pub(crate) fn view(&self, db: usize, clock: UnixMillis, seed: u64) -> View<'_> {
        self.keyspace.overdue.set(0);
        self.keyspace.accesses.tell_time(clock.0);
        View::new(&self.keyspace, db, self.stamp.now(), clock, seed)
    }

    pub(crate) fn overdue(&self) -> Option<UnixMillis> {
        Some(self.keyspace.overdue.get()).filter(|at| *at > 0).map(UnixMillis)
    }

    // ---- snapshots and scrub -----------------------------------------------------------------------------------

    /// Begins a snapshot of the state as it is now, to be written with [`Self::step_snapshot`] while the state moves on; one that was under
    /// way is given up. Answers its index.
    pub fn begin_snapshot(&mut self) -> u64 {
        self.encoding = Some(Encoding::new(self));
        self.keyspace.freeze();
        self.renew_snapshot_allowance();
        self.applied
    }

    /// The next `budget` bytes (about; 256 KiB and a key at the most, but that the first have what has come of batches in parts) of the
    /// snapshot under way, and whether they are the last. None if no snapshot is under way, or if it was abandoned to free memory.
    ///
    /// # Errors
    /// What was written down is not what memory has to hold. The snapshot is given up, and its last bytes never come.
    pub fn step_snapshot(&mut self, budget: usize) -> Option<Result<(Vec<u8>, bool), Decay>> {
        if self.keyspace.has_snapshot_overflowed() {
            self.abandon_snapshot_for_memory();
        }
        let step = self.encoding.as_mut()?.step_frozen(&mut self.keyspace, budget);
        match step {
            Err(_) => self.abandon_snapshot(),
            Ok((_, true)) => {
                self.encoding = None;
                self.local_limits.note_snapshot_written();
            }
            Ok(_) => self.renew_snapshot_allowance(),
        }
        Some(step)
    }

    /// Gives up the snapshot under way, if there is one.
    pub fn abandon_snapshot(&mut self) {
        self.encoding = None;
        self.keyspace.thaw();
    }

    /// Writes the whole state as a snapshot at once, in chunks (see `snapshot`).
    pub fn snapshot(&self, emit: &mut dyn FnMut(Vec<u8>)) {
        crate::snapshot::encode(self, emit);
    }

    /// Compares the next `budget` bytes (about) of what memory holds with what was written to it, round after round; true at the end
    /// of one.
    ///
    /// # Errors
    /// They differ.
    pub fn step_scrub(&mut self, budget: usize) -> Result<bool, Decay> {
        self.scrub.step(&self.keyspace, budget)
    }

    /// Reads a snapshot at once; see [`Restoring`].
    ///
    /// # Errors
    /// The bytes are no snapshot, are damaged, or do not make the state that they promise.
    pub fn restore(
        chunks: &mut dyn Iterator<Item = &[u8]>,
    ) -> core::result::Result<Self, SnapshotError> {
        let mut restoring = Restoring::default();
        for chunk in chunks {
            restoring.feed(chunk)?;
        }
        restoring.finish()
    }
}
