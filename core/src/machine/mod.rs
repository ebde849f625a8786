//! The [`StateMachine`]. `apply` applies the next log entry, and `read` serves reads from the
//! applied state. Only `apply` changes the state, so the same log produces the same state and the
//! same replies on every replica.
//!
//! Applying an entry first expires the keys and times out the blocked requests that are due at the
//! entry's stamp. Then each proposal is checked against its gateway's sequence number (`apply.rs`).
//! Each request in the proposal runs (`request.rs`) and is committed or rolled back atomically
//! (`admission.rs`). If a request makes a key ready, the requests blocked on that key are served
//! next (`blocking.rs`), unless any part of the entry records that their clients are gone
//! (`state/departures.rs`). All results go to a [`Sink`].

mod admission;
mod apply;
mod backfill;
mod blocking;
mod eviction;
pub mod inspect;
mod internal_commands;
mod jobs;
pub mod key_usage;
mod maintenance;
mod min_replicas;
mod no_op;
mod once;
mod publish;
mod recovery;
mod releases;
mod reports;
mod request;
pub mod script_reads;
pub mod script_suspension;
pub mod start_config;
mod transaction_budget;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::Cell;

pub use admission::{only_deletes, request_bytes_min};
pub use reports::ExecutedCommand;

use admission::{LocalLimits, READ_TOO_LARGE};
use internal_commands::Deferred;

use crate::acl::{AclCaller, AclContext, Denial, UserChange, Users};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::commands::{TABLE, resolve};
use crate::entry::{
    self, BatchPart, EntryError, Op, Principal, Proposal, Request, SEMANTICS_LEVEL, WatchedKey,
};
use crate::keyspace::prefetch::PrefetchIntent;
use crate::snapshot::SnapshotEncoder;
use crate::spec::CommandSpec;
use crate::spec::args::Args;
use crate::state::departures::Departures;
use crate::state::local::tracking::TrackedKeys;
use crate::state::pubsub::{Delivery, PublishedMessage, Subscriber};
use crate::state::scrub::Scrub;
use crate::state::settings::Settings;
use crate::state::waiters::RequestSource;
use crate::state::{Replicated, State};
use crate::txn::{Handler, ReadHandler, Sandbox, View, temporary_bytes};

/// A read that consists of only a command name and a key, such as GET, does not copy its arguments
/// and is not charged for them.
const UNCHARGED_ARGUMENTS_MAX: usize = 2;

/// Receives the results of applying an entry. Most methods have empty defaults, so a sink that
/// needs only replies can ignore them.
pub trait Sink {
    /// Returns whether this node serves the clients of the given gateway incarnation. Where
    /// possible, the state machine skips building replies for other gateways.
    fn is_local_gateway(&self, node: u64, incarnation: u64) -> bool;
    /// Receives the outcome of a request from the local gateway. `position` is its index in the
    /// batch, and `sequence` identifies the proposal that completed the batch.
    fn reply(&mut self, sequence: u64, position: u32, outcome: Outcome<'_>);
    /// Called before each batch from any gateway, with the node id of that gateway.
    fn batch_started(&mut self, _node: u64) {}
    /// Called before each request from any gateway, and with `None` at the end of a batch.
    fn set_current_request(&mut self, _request: Option<&Request<'_>>) {}
    /// Called before each request from any gateway. Returning true skips the request. Only offline
    /// recovery may do this, because a replica that skipped a request would diverge from the
    /// others.
    fn should_skip(&mut self, _request: &Request<'_>) -> bool {
        false
    }
    /// Called after a local client's command has run, but before the reply to that command or its
    /// transaction is reported.
    fn command_executed(&mut self, _command: &ExecutedCommand<'_>) {}
    /// Called after the reply to a request and its messages have been reported.
    fn request_finished(&mut self, _state: &StateMachine) {}
    /// Signals that the next reply belongs to a transaction.
    fn transaction_finished(&mut self) {}
    /// Called when a local client's request is rolled back with the given error, before the reply
    /// is reported.
    fn rolled_back(&mut self, _error: &ReplyError) {}
    /// Asks the node to free client memory, because the state and a request together need `bytes`
    /// bytes. Returns how many bytes clients still use (see [`StateMachine::set_client_memory`]).
    fn recall_memory(&mut self, _bytes: u64) -> u64 {
        0
    }
    /// Called when a local client's request blocks. Its outcome arrives later through
    /// [`Self::served`].
    fn blocked(&mut self, _sequence: u64, _position: u32) {}
    /// Called before [`Self::served`] when a blocked command fails with this error.
    fn blocked_command_failed(
        &mut self,
        _spec: &'static CommandSpec<Handler>,
        _error: &ReplyError,
    ) {
    }
    /// Receives the outcome of a request that was blocked.
    fn served(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}
    /// Called when a local subscriber has missed messages. This happens when its gateway's session
    /// expires, or when a request produces more keyspace notifications than fit in memory.
    fn messages_lost(&mut self, _subscriber: Subscriber) {}
    /// Delivers a published message to a local subscriber. As in Redis 7.2 and later, the message
    /// is delivered after the reply to the request that published it. A client that subscribes to
    /// its own messages therefore sees the reply first.
    fn message(&mut self, _to: Subscriber, _message: &Reply<'_>) {}
    /// Reports each published message before it is delivered, even if it has no subscribers (see
    /// [`StateMachine::set_message_observation`]). `None` stands for messages that exceed the
    /// memory limit of this report.
    fn message_published(&mut self, _message: Option<&PublishedMessage>, _state: &Replicated) {}
    /// Reports the keys that a request read and changed. Called before the request's reply and
    /// messages. The client id is `None` unless the client is local.
    fn keys_touched(
        &mut self,
        _client: Option<u64>,
        _touched: &TrackedKeys,
        _state: &StateMachine,
    ) {
    }
    /// Reports that ACL rules denied a local client's command during apply, so that the gateway can
    /// add it to its ACL log.
    fn denied(&mut self, _denial: &Denial) {}
    /// Called when a user is changed or deleted, with the stamp time of the entry.
    fn user_changed(&mut self, _changed: &UserChange, _time: UnixMillis) {}
    /// Called when a client of another gateway runs `CLIENT KILL USER` for this user.
    fn user_disconnected(&mut self, _name: Vec<u8>) {}
    /// Called when the scripts of a local client are suspended (see [`script_suspension`]).
    fn scripts_suspended(&mut self, _client: u64) {}
    /// Called when a client of any gateway runs `ACL LOAD`.
    fn acl_file_loaded(&mut self) {}
    /// Called when the local gateway's proposal `sequence` has been applied. If the proposal
    /// completed a batch, the batch's replies are reported before this call.
    fn proposal_applied(&mut self, sequence: u64);
}

/// The outcome of a request.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome<'a> {
    /// The request ran and produced this reply.
    Reply(Reply<'a>),
    /// The entry's stamp was later than the request's `latest`, so the request was not applied.
    TooLate,
    /// The gateway's session expired while the request was blocked. The request was cancelled and
    /// not applied.
    SessionExpired,
}

/// The result of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Applied {
    /// The entry's index.
    pub index: u64,
    /// The stamp that the entry was applied with. Its time is never earlier than the previous
    /// stamp's.
    pub stamp: Stamp,
}

/// The result of a read.
#[derive(Clone, PartialEq, Debug)]
pub enum ReadOutcome<'a> {
    /// The reply.
    Reply(Reply<'a>),
    /// The read found a key that has expired according to the node's clock, but not yet in log
    /// time. Retry after applying an entry stamped at or after this time.
    AwaitStamp(UnixMillis),
}

/// The result of WATCH.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchOutcome {
    /// The precondition to send with EXEC.
    Token(WatchedKey),
    /// As in [`ReadOutcome::AwaitStamp`].
    AwaitStamp(UnixMillis),
}

/// Counters since this replica was created or restored. They are not part of the digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statistics {
    /// Keys deleted because their deadline passed.
    pub expired_keys: u64,
    /// Hash fields deleted because their deadline passed.
    pub expired_fields: u64,
    /// Requests executed.
    pub requests: u64,
    /// Keys evicted to free memory.
    pub evicted_keys: u64,
    /// The number of lock-like keys that were evicted because `evict-protect` could no longer
    /// protect them.
    pub evicted_lock_like_keys: u64,
    /// Requests rejected because memory was full.
    pub rejected_oom: u64,
    /// The requests in `rejected_oom` that were rejected because only protected keys were left to
    /// evict.
    pub rejected_protected: u64,
    /// Requests not executed because their deadline had passed.
    pub too_late: u64,
    /// Proposals dropped as duplicates.
    pub duplicate_proposals: u64,
    /// Proposals dropped because an earlier one was missing.
    pub gap_proposals: u64,
    /// Proposals dropped because their gateway incarnation is fenced.
    pub fenced_proposals: u64,
    /// Commands that panicked and were rolled back.
    pub contained_panics: u64,
    /// Requests that did not run because of an [`Op::Skip`].
    pub cancelled_requests: u64,
    /// Repeated `ONCE` requests that did not run again.
    pub once_retries: u64,
    /// Pending jobs that went back to their queue.
    pub returned_jobs: u64,
    /// Pending jobs that went to a dead-letter list.
    pub dead_jobs: u64,
}

/// A resolved command and the context in which it runs.
#[derive(Clone, Copy)]
struct Invocation<'a> {
    principal: Option<Principal<'a>>,
    spec: &'static CommandSpec<Handler>,
    db: usize,
    seed: u64,
    source: RequestSource,
    /// False for a command of a transaction.
    is_top_level: bool,
}

/// The context that a command inherits from its request.
#[derive(Clone, Copy, Debug)]
struct RequestContext<'a> {
    principal: Option<Principal<'a>>,
    context: AclContext,
    seed: u64,
    /// Whether the client is connected to this node.
    is_local: bool,
    /// Whether the reply becomes part of the state, so that every replica must build the same one.
    is_recorded: bool,
    source: RequestSource,
}

impl<'a> RequestContext<'a> {
    const fn new(request: &Request<'a>, seed: u64, is_local: bool, source: RequestSource) -> Self {
        let (principal, is_recorded) = (request.principal, request.once.is_some());
        Self { principal, context: AclContext::Toplevel, seed, is_local, is_recorded, source }
    }

    /// Returns whether this replica has to build the reply.
    const fn needs_reply(&self) -> bool {
        self.is_local || self.is_recorded
    }

    const fn acl_caller(&self) -> AclCaller<'a> {
        AclCaller {
            principal: self.principal,
            node: self.source.node,
            client: self.source.client,
            context: self.context,
        }
    }
}

/// The status of a request after its first run.
enum RequestStatus {
    Outcome(Outcome<'static>),
    /// The request is blocked on a key.
    Blocked,
}

/// Applies log entries to a [`State`] and serves reads from it. All other fields are local to this
/// node.
#[derive(Debug)]
pub struct StateMachine {
    state: State,
    /// The highest semantics level that this release supports.
    supported_level: u32,
    statistics: Statistics,
    /// Messages for local subscribers that the current request has published.
    deliveries: Vec<Delivery>,
    /// Effects of the current request that cannot be undone. They run after the request commits.
    deferred: Deferred,
    /// Each `(node, client)` for which the logged scripts that only this node runs are suspended.
    suspended_readers: BTreeSet<(u64, u64)>,
    local_limits: LocalLimits,
    /// Bytes that a read may allocate on this node.
    read_bytes_max: Cell<u64>,
    /// The budget's total at the start of the last request or read.
    charged_from: Cell<u64>,
    /// The highest charge that a retry or a served waiter has replaced in the budget.
    earlier_charge: u64,
    /// After an [`Op::Skip`], the number of requests of the current entry that may still run.
    skip_after: Option<u64>,
    /// The requests that were skipped since the last [`Op::Cancel`].
    skipped_requests: u64,
    /// Set if an entry failed after it was partly applied.
    failed: Option<EntryError>,
    /// A snapshot that is being written between entries.
    snapshot_encoder: Option<SnapshotEncoder>,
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
            supported_level: SEMANTICS_LEVEL,
            statistics: Statistics::default(),
            deliveries: Vec::new(),
            deferred: Deferred::default(),
            suspended_readers: BTreeSet::new(),
            local_limits: LocalLimits::default(),
            read_bytes_max: Cell::new(u64::MAX),
            charged_from: Cell::new(0),
            earlier_charge: 0,
            skip_after: None,
            skipped_requests: 0,
            failed: None,
            snapshot_encoder: None,
            scrub: Scrub::default(),
        }
    }
}

impl StateMachine {
    /// Creates an empty state machine at index 0. The bootstrap operation supplies the hash key.
    pub fn new() -> Self {
        Self::from(State::default())
    }

    /// Applies the next entry. An empty payload is an internal Raft entry and only advances the
    /// index.
    ///
    /// # Errors
    /// The entry cannot be decoded or applied, and the node must stop. The state is unchanged, with
    /// one exception: if a multipart batch proves invalid when its last part arrives, the entry is
    /// left partly applied and later entries are rejected.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &[u8],
        sandbox: &mut dyn Sandbox,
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
        let departures = self.check_ops(ops.clone())?;
        self.state.set_departures(departures);
        self.state.begin_entry(stamp);
        self.skip_after = None;
        self.expire_keys(stamp, sink);
        self.time_out_waiters(sink);
        self.wake_waiters();
        if self.state.tables.used_bytes() > 0 {
            self.expire_rows(sink);
        }
        let mut rng = Rng::seeded(stamp.seed);
        self.serve_and_deliver(&mut rng, sandbox, sink); // an expired key unblocks some waiters
        for op in ops.flatten() {
            match op {
                Op::Bootstrap { cluster_id, hash_key, settings, users } => {
                    self.bootstrap(cluster_id, hash_key, settings, users);
                    self.report_users(sink);
                }
                Op::Register { node, incarnation, announced } => {
                    self.register(node, incarnation, announced, sink);
                    self.serve_and_deliver(&mut rng, sandbox, sink);
                }
                Op::Retire { node, incarnation } => {
                    self.retire(node, incarnation, sink);
                    self.serve_and_deliver(&mut rng, sandbox, sink);
                }
                Op::Unreachable { node, incarnation, is_unreachable } => {
                    self.set_gateway_unreachable(
                        (node, incarnation),
                        is_unreachable,
                        &mut rng,
                        sandbox,
                        sink,
                    );
                }
                Op::Tick => {}
                Op::Cancel(_) => {
                    self.statistics.cancelled_requests +=
                        core::mem::take(&mut self.skipped_requests);
                }
                Op::Skip { after } => self.skip_after = Some(after),
                Op::Level(level) => self.state.raise_level(level),
                Op::Proposal(proposal) => {
                    if let Err(error) = self.proposal(&proposal, &mut rng, sandbox, sink) {
                        self.failed = Some(error);
                        return Err(error);
                    }
                }
            }
        }
        self.state.end_entry(index);
        Ok(Applied { index, stamp: self.state.stamp })
    }

    /// Deletes the keys and hash fields that have expired as of the start of an entry.
    fn expire_keys(&mut self, stamp: Stamp, sink: &mut dyn Sink) {
        let now = self.state.stamp.time.0;
        let due = if is_injected(Canary::KeysExpireByWallTime) { stamp.wall_ms() } else { now };
        let (keys, fields) = self.state.expire_due(due);
        self.statistics.expired_keys += keys as u64;
        self.statistics.expired_fields += fields as u64;
        if self.state.mark() > 0 {
            self.state.commit(); // notifications and feed entries
        }
        self.report_touched(None, sink);
        if self.state.has_published() || self.state.has_missed() {
            self.gather_deliveries(sink);
            self.deliver(sink);
        }
    }

    /// Sets the highest supported semantics level. The simulator uses this to emulate other
    /// releases.
    ///
    /// # Errors
    /// The state is already at a higher level.
    pub fn with_supported_level(mut self, supported_level: u32) -> Result<Self, EntryError> {
        self.supported_level = supported_level;
        self.check_level(self.state.level)?;
        Ok(self)
    }

    /// Checks that this release can apply the operations of an entry, and returns the departures
    /// that they record.
    fn check_ops(&self, ops: entry::OpIter<'_>) -> Result<Departures, EntryError> {
        let mut departures = Departures::default();
        for op in ops {
            match op? {
                Op::Proposal(proposal @ Proposal { part: BatchPart::Whole, bytes, .. }) => {
                    if entry::check_batch(bytes)? {
                        departures.add_connections(&proposal);
                    }
                }
                Op::Level(level) => self.check_level(level)?,
                Op::Bootstrap { settings, users, .. } => check_bootstrap_state(settings, users)?,
                op => departures.add_gateway(&op, &self.state.gateways),
            }
        }
        Ok(departures)
    }

    /// Checks that this release supports `level`.
    fn check_level(&self, level: u32) -> Result<(), EntryError> {
        let known = self.supported_level;
        if level > known { Err(EntryError::UnsupportedLevel { level, known }) } else { Ok(()) }
    }

    /// An injected bug: expires keys by the caller's local clock.
    #[cfg(feature = "canaries")]
    pub fn expire_by_local_clock(&mut self, now: UnixMillis) {
        self.state.expire_due(now.0);
    }

    /// Initializes the cluster's id, settings and users. Only the first bootstrap with a non-zero
    /// id takes effect.
    fn bootstrap(&mut self, cluster_id: u128, hash_key: [u64; 2], settings: &[u8], users: &[u8]) {
        if self.state.cluster_id == 0 && cluster_id != 0 {
            self.state.bootstrap(cluster_id, hash_key);
            let mut initial = self.state.settings().clone();
            initial.read(settings);
            self.state.configure(initial);
            let users = Users::read(users, &TABLE)
                .expect("`check_bootstrap_state` has validated the users");
            users.iter().for_each(|(name, user)| self.state.put_user(name, Some(user.clone())));
            self.state.commit();
        }
    }

    /// Registers a gateway's new incarnation. The highest incarnation of each node id is retained
    /// permanently.
    fn register(&mut self, node: u64, incarnation: u64, announced: &str, sink: &mut dyn Sink) {
        if self.state.gateways_mut().register(node, incarnation, announced) {
            self.state.resume_scripts_of_node(node);
            self.state.raise_revision_to_log_time();
            self.cancel_waiters(node, sink);
            if !is_injected(Canary::SubscriptionsSurviveRestart) {
                // these clients belonged to an earlier incarnation
                self.state.unsubscribe_node(node);
            }
            if !is_injected(Canary::JobsKeptAfterRestart) {
                self.return_jobs_of(node, None, sink);
            }
        }
    }

    /// Expires the session of a gateway that has been unreachable for too long, dropping its
    /// waiters and subscriptions, and returning its clients' jobs. If the gateway is still running,
    /// its sequence numbers stay valid and its pending proposals still apply.
    fn retire(&mut self, node: u64, incarnation: u64, sink: &mut dyn Sink) {
        if !self.state.expire_session(node, incarnation) {
            return;
        }
        self.cancel_waiters(node, sink);
        let subscribers = self.state.unsubscribe_node(node);
        if sink.is_local_gateway(node, incarnation) {
            subscribers.into_iter().for_each(|subscriber| sink.messages_lost(subscriber));
        }
        self.return_jobs_of(node, None, sink);
    }

    // ---- reads ----

    /// Hints that these `(database, key)` pairs will be read next, in this order. Prefetches the
    /// first `PREFETCHED_KEYS_MAX` of them. Does not affect any reply.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (usize, &'k [u8])>) {
        self.state.keyspace.prefetch(PrefetchIntent::Read, keys);
    }

    /// Serves a read-only command with all permissions. `clock` is the node's estimate of log time.
    pub fn read(&self, db: usize, argv: &[&[u8]], clock: UnixMillis, seed: u64) -> ReadOutcome<'_> {
        self.read_as(Principal::INTERNAL.user, db, argv, clock, seed)
    }

    /// Like [`Self::read`], for the client of an ACL user. The caller must have checked that the
    /// user may run the command. A search finds only the keys that the user may read.
    pub fn read_as<'a>(
        &'a self,
        user: &'a [u8],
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
            return ReadOutcome::Reply(Reply::Error(ReplyError::from_static(text)));
        };
        self.read_with(read, user, db, argv, clock, seed)
    }

    /// Like [`Self::read_as`], for a command that is already resolved. `argv` must satisfy the
    /// handler's arity.
    #[inline]
    pub fn read_with<'a>(
        &'a self,
        handler: ReadHandler,
        user: &'a [u8],
        db: usize,
        argv: &[&[u8]],
        clock: UnixMillis,
        seed: u64,
    ) -> ReadOutcome<'a> {
        let lookups = self.lookups();
        let view = self.view(db, clock, seed).with_user(user);
        let budget = view.budget();
        budget.start(0, self.read_bytes_max.get());
        self.charged_from.set(0);
        if argv.len() > UNCHARGED_ARGUMENTS_MAX && !budget.try_reserve(temporary_bytes(argv)) {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        let reply = handler(&view, Args::new(argv)).unwrap_or_else(Reply::Error);
        if budget.is_exceeded() {
            return ReadOutcome::Reply(Reply::Error(READ_TOO_LARGE));
        }
        match self.state.local.overdue() {
            Some(at) => {
                // the retry will count these lookups
                self.state.local.stats.reset_lookups(lookups);
                ReadOutcome::AwaitStamp(at)
            }
            None => ReadOutcome::Reply(reply),
        }
    }

    /// Serves WATCH: returns the precondition to send with EXEC.
    pub fn watch(&self, db: usize, key: &[u8], clock: UnixMillis) -> WatchOutcome {
        let present = self.view(db, clock, 0).key_info(key).is_some();
        match self.state.local.overdue() {
            Some(at) => WatchOutcome::AwaitStamp(at),
            None => WatchOutcome::Token(WatchedKey {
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
fn check_bootstrap_state(settings: &[u8], users: &[u8]) -> Result<(), EntryError> {
    if !Settings::default().read(settings) {
        return Err(EntryError::Malformed("unsupported setting from another release"));
    }
    Users::read(users, &TABLE)
        .map(drop)
        .ok_or(EntryError::Malformed("unsupported ACL rule from another release"))
}
