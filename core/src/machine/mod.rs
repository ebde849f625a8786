//! The [`StateMachine`]. `apply` applies the next log entry, and `read` serves reads from the
//! applied state. Only `apply` changes the state, so the same log produces the same state and the
//! same replies on every replica.
//!
//! Applying an entry first expires the keys and times out the blocked requests that are due at the
//! entry's stamp (`due_work.rs`). Then each proposal is checked against its gateway's sequence
//! number (`apply.rs`). Each request in the proposal runs (`request.rs`) and is committed or rolled
//! back atomically (`admission.rs`). If a request makes a key ready, the requests blocked on that
//! key are served next (`blocking.rs`), unless any part of the entry records that their clients are
//! gone (`state/departures.rs`). All results go to a [`Sink`].
//!
//! The files of this module do not depend on each other in a cycle, not even through methods.

mod admission;
mod apply;
mod backfill;
mod blocking;
mod calls;
pub mod control;
mod control_requests;
mod deferred;
mod departures;
mod due_work;
mod eviction;
mod executor;
mod gateway_commands;
mod handler;
pub mod inspect;
mod jobs;
pub mod key_activity;
pub mod key_usage;
mod local_memory;
mod maintenance;
mod min_replicas;
mod once;
mod pops;
mod reads;
mod releases;
mod reports;
mod request;
mod request_memory;
pub mod script_reads;
pub mod script_suspension;
pub mod shard;
mod start_config;
mod transaction_budget;
mod waiters;

pub use crate::commands::search::results::{CursorOptions, SearchResults};
pub use crate::commands::search::scope::SearchScope;
pub use crate::commands::search::stepped::{SearchOrigin, StepLimits, SteppedSearch};
pub use crate::search::parts::covers_all_slots;
pub use crate::types::value::TypeName;
pub use admission::only_deletes;
pub use key_usage::ScannedKey;
pub use reads::{ReadContext, SearchOutcome};
pub use reports::ExecutedCommand;
pub use request_memory::{RequestMemory, may_fit};

use alloc::vec::Vec;
use core::ops::Deref;

pub use crate::keyspace::classes::SET_ASIDE_SUFFIX;
pub use crate::state::tables::pops::{PopId, REPORT_WAIT_MS, request_number};

use deferred::Deferred;
use local_memory::LocalMemory;

use crate::acl::{AclCaller, AclContext, Denial, UserChange, Users};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::base::stamp::{Stamp, UnixMillis};
use crate::commands::TABLE;
use crate::entry::{
    self, BatchPart, EntryError, Op, Principal, Proposal, Request, SEMANTICS_LEVEL, WatchedKey,
};
use crate::shard::Rejection;
use crate::shard::steps::MoveFailure;
use crate::spec::CommandSpec;
use crate::state::local::tracking::TrackedKeys;
use crate::state::pubsub::{PublishedMessage, Subscriber};
use crate::state::scrub::Scrub;
use crate::state::settings::Settings;
use crate::state::waiters::RequestSource;
use crate::state::{Replicated, State};
use crate::txn::{Handler, Sandbox};

/// Receives the results of applying an entry. The defaults are those of a node without local
/// clients: they ignore every result.
pub trait Sink {
    /// Returns whether this node serves the clients of the given gateway incarnation. Where
    /// possible, the state machine skips building replies for other gateways.
    fn is_local_gateway(&self, _node: u64, _incarnation: u64) -> bool {
        false
    }
    /// Receives the outcome of a request from the local gateway. `position` is its index in the
    /// batch, and `sequence` identifies the proposal that completed the batch.
    fn reply(&mut self, _sequence: u64, _position: u32, _outcome: Outcome<'_>) {}
    /// Called before each batch from any gateway, with the node id of that gateway.
    fn batch_started(&mut self, _node: u64) {}
    /// Called before each request from any gateway, and with `None` at the end of a batch.
    fn set_current_request(&mut self, _request: Option<&Request<'_>>) {}
    /// Called before each request from any gateway. Returning true skips the request. Only offline
    /// recovery may do this, because a replica that skipped a request would diverge from the
    /// others.
    fn should_skip(&mut self, _request: &Request<'_>, _state: &State) -> bool {
        false
    }
    /// Called after a local client's command has run, but before the reply to that command or its
    /// transaction is reported.
    fn command_executed(&mut self, _command: &ExecutedCommand<'_>) {}
    /// Called after a request from any gateway has removed `keys` keys with a flush. `node` is that
    /// gateway.
    fn flushed(&mut self, _node: u64, _request: &Request<'_>, _keys: u64, _state: &State) {}
    /// Called after the reply to a request and its messages have been reported.
    fn request_finished(&mut self, _state: &State) {}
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
    /// Returns how many bytes a local client's logged read may allocate, as in
    /// [`ReadContext::bytes_max`]. The limit does not apply to scripts that run on all replicas.
    fn read_bytes_max(&self) -> u64 {
        u64::MAX
    }
    /// Called on a shard with an encoded request of a local client, just before it is reported as blocked or as
    /// [`Outcome::NotServed`]. If a move of its slot is aborted, the gateway can propose it again.
    fn keep_request(&mut self, _encoded: &[u8]) {}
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
    /// Called before the reply to a local client's blocking pop. The gateway must report what becomes of
    /// that reply, with [`control::Control::ReportPops`].
    fn popped(&mut self, _pop: PopId) {}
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
    /// Reports a message that a local client of a shard has published, so that the gateway can send
    /// it to the other shards.
    fn forward_message(&mut self, _message: &PublishedMessage) {}
    /// Reports the keys that a request read and changed. Called before the request's reply and
    /// messages. The client id is `None` unless the client is local.
    fn keys_touched(&mut self, _client: Option<u64>, _touched: &TrackedKeys, _state: &State) {}
    /// Reports that ACL rules denied a local client's command during apply, so that the gateway can
    /// add it to its ACL log.
    fn denied(&mut self, _denial: &Denial) {}
    /// Called when a user is changed or deleted, with the stamp time of the entry.
    fn user_changed(&mut self, _changed: &UserChange, _time: UnixMillis) {}
    /// Called when a client of another gateway runs `CLIENT KILL USER` for this user.
    fn user_disconnected(&mut self, _name: Vec<u8>) {}
    /// Called when the scripts of a local client are suspended (see [`script_suspension`]).
    fn scripts_suspended(&mut self, _client: u64) {}
    /// Returns whether a logged script that only this node runs may start. It may not if its client
    /// is gone, or after [`Self::scripts_suspended`].
    fn may_run_local_script(&self, _client: u64) -> bool {
        true
    }
    /// Reports a key that is evicted while `loader`, a client of any gateway, is running a load.
    fn evicted_during_load(&mut self, _loader: Subscriber, _db: usize, _key: &[u8]) {}
    /// Reports a key that the leader has chosen for eviction, and that stays.
    fn victim_spared(&mut self, _key: &[u8]) {}
    /// Called when a client of any gateway runs `ACL LOAD`, or may have run it on another shard.
    fn acl_file_loaded(&mut self) {}
    /// Called when the local gateway's proposal `sequence` has been applied. If the proposal
    /// completed a batch, the batch's replies are reported before this call.
    fn proposal_applied(&mut self, _sequence: u64) {}
}

/// The sink for state changes that have no client to notify.
impl Sink for () {}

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
    /// This slot is moving or belongs to another shard. The request was not applied, and its client
    /// must be redirected.
    NotServed(u16),
    /// A step of a move has failed.
    StepFailed(MoveFailure),
}

impl Outcome<'_> {
    /// Returns an outcome that borrows nothing from the state.
    pub fn into_owned(self) -> Outcome<'static> {
        match self {
            Self::Reply(reply) => Outcome::Reply(reply.into_owned()),
            Self::TooLate => Outcome::TooLate,
            Self::SessionExpired => Outcome::SessionExpired,
            Self::NotServed(slot) => Outcome::NotServed(slot),
            Self::StepFailed(failure) => Outcome::StepFailed(failure),
        }
    }
}

impl From<Rejection> for Outcome<'_> {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Error(error) => Self::Reply(Reply::Error(error)),
            Rejection::NotServed(slot) => Self::NotServed(slot),
        }
    }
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

impl RequestStatus {
    const fn replied(reply: Reply<'static>) -> Self {
        Self::Outcome(Outcome::Reply(reply))
    }
}

/// Applies log entries to a [`State`], and serves reads from it. It dereferences to a read-only
/// view of that state. All other fields are local to this node.
#[derive(Debug)]
pub struct StateMachine {
    state: State,
    /// The highest semantics level that this release supports.
    supported_level: u32,
    memory: LocalMemory,
    /// The requests that were skipped since the last [`Op::Cancel`].
    skipped_requests: u64,
    /// Set if an entry failed after it was partly applied.
    failed: Option<EntryError>,
    scrub: Scrub,
}

/// Applies one entry. Its methods are the steps that can run a command. All other steps are
/// functions that get only the state and the sink.
struct Executor<'a> {
    state: &'a mut State,
    memory: &'a mut LocalMemory,
    skipped_requests: &'a mut u64,
    sandbox: &'a mut dyn Sandbox,
    sink: &'a mut dyn Sink,
    /// Generates a seed for each request.
    rng: Rng,
    /// Effects of the current request that cannot be undone. They run after the request commits.
    deferred: Deferred,
    /// After an [`Op::Skip`], the number of requests that may still run.
    skip_after: Option<u64>,
}

impl Deref for StateMachine {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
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
            memory: LocalMemory::unlimited(),
            skipped_requests: 0,
            failed: None,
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
        // The decoded requests of a full entry take about a megabyte, which no budget counts.
        let ops: Vec<_> = ops.map(|op| self.check_op(op?)).collect::<Result<_, _>>()?;
        let Self { state, memory, skipped_requests, .. } = self;
        let executor = Executor {
            state,
            memory,
            skipped_requests,
            sandbox,
            sink,
            rng: Rng::seeded(stamp.seed),
            deferred: Deferred::default(),
            skip_after: None,
        };
        executor.run(stamp, &ops).inspect_err(|error| self.failed = Some(*error))?;
        self.state.end_entry(index);
        Ok(Applied { index, stamp: self.state.stamp })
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

    /// Checks that this release can apply an operation. Returns it with the requests of its batch,
    /// if it has a whole one.
    fn check_op<'e>(&self, op: Op<'e>) -> Result<(Op<'e>, Vec<Request<'e>>), EntryError> {
        match op {
            Op::Proposal(Proposal { part: BatchPart::Whole, bytes, .. }) => {
                return Ok((op, entry::decode_whole_batch(bytes)?));
            }
            Op::Level(level) => self.check_level(level)?,
            Op::Bootstrap { settings, users, .. } => check_bootstrap_state(settings, users)?,
            _ => {}
        }
        Ok((op, Vec::new()))
    }

    /// Checks that this release supports `level`.
    fn check_level(&self, level: u32) -> Result<(), EntryError> {
        let known = self.supported_level;
        if level > known { Err(EntryError::UnsupportedLevel { level, known }) } else { Ok(()) }
    }

    /// An injected bug: expires keys by the caller's local clock.
    #[cfg(feature = "canaries")]
    pub fn expire_by_local_clock(&mut self, now: UnixMillis) {
        crate::state::expire::expire_due(&mut self.state, now.0);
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
