//! Runs one request from the log: a command, a transaction, an unblock request or a control request.
//!
//! 1. `apply_request` checks the deadline, the password, the slot and the `ONCE` session.
//! 2. `run_unless_rejected` checks the limits, and runs the request `atomically` (`admission.rs`).
//! 3. `resolve_and_run` looks up one command of the request, and checks its slot and permission.
//! 4. `run_handler` calls the code of that command (`handler.rs`).

use alloc::vec::Vec;

use super::admission::READ_PANICKED;
use super::calls::reserve_argv;
use super::departures::{Gone, remove_clients};
use super::eviction::check_memory_limit;
use super::handler::{AbortReason, run_handler};
use super::local_memory::within_read_budget;
use super::min_replicas::check_replicas;
use super::once::{check_once, record_once, session_of};
use super::pops::keep_jobs;
use super::reads::ReadContext;
use super::reports::report_command;
use super::script_reads::{ScriptRead, is_logged_read};
use super::script_suspension::{SCRIPT_NOT_RUN, reject_scripts, suspend_connection, uses_lua};
use super::transaction_budget::TransactionBudget;
use super::waiters::register_waiter;
use super::{Executor, Invocation, Outcome, RequestContext, RequestStatus, shard};
use crate::acl::AclContext;
use crate::base::budget::REPLY_BYTES;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::commands::{lookup, resolve};
use crate::entry::{self, Call, Request, RequestBody, Transaction, UnblockMode};
use crate::level_1;
use crate::shard::Rejection;
use crate::spec::CommandSpec;
use crate::state::State;
use crate::state::load::later_writes;
use crate::state::pubsub::Subscriber;
use crate::state::tables::sessions::{RequestResult, result_of};
use crate::state::tables::suspended_clients::has_suspended_scripts;
use crate::state::users::{authorize, has_revoked_password, needs_acl_check};
use crate::state::waiters::Waiter;
use crate::txn::written_keys::level_1_writes;
use crate::txn::{Blocking, Handler, Wait};

/// The reply to a request that could not be expanded.
const DAMAGED_REQUEST: ReplyError = ReplyError::from_static(
    "ERR the request was damaged when it was compressed; it was not applied. Send it again, and check \
     the memory of this node",
);

/// The status of one command after it has run.
enum CallStatus {
    Replied(Reply<'static>),
    /// The command is now a waiter. This never happens in a transaction.
    Blocked,
}

impl Executor<'_> {
    /// Applies one request, and records its result if it belongs to a `ONCE` session.
    pub(super) fn apply_request<'e>(
        &mut self,
        request: &Request<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
    ) -> RequestStatus {
        if self.state.stamp.time > request.latest && !is_injected(Canary::LatestIgnored) {
            self.state.local.counters.too_late += 1;
            coverage::reached(Mark::TooLate);
            return RequestStatus::Outcome(Outcome::TooLate);
        }
        if request.is_compressed() {
            return RequestStatus::replied(Reply::Error(DAMAGED_REQUEST));
        }
        if has_revoked_password(self.state, request) {
            let error = ReplyError::from_static("NOAUTH Authentication required.");
            return RequestStatus::replied(Reply::Error(error));
        }
        self.state.local.counters.requests += 1;
        let (mut slot, mut once_slot) = (None, None);
        if self.state.shard().is_some()
            && (request.once.is_some() || matches!(request.body, RequestBody::Transaction(_)))
        {
            slot = match self.check_slot(request, argv) {
                Ok(slot) => slot,
                Err(rejection) => return RequestStatus::Outcome(rejection.into()),
            };
            once_slot = shard::slot_of_request(request, slot);
        }
        if let Some(id) = request.once
            && let Some(status) =
                check_once(self.state, request, (id, once_slot), context.source, self.sink)
        {
            return status;
        }
        let revision = self.state.revision;
        self.state.request.slot = slot;
        let status = self.run_unless_rejected(request, context, argv);
        self.state.request.slot = None;
        if let RequestStatus::Outcome(Outcome::Reply(reply)) = &status {
            let session = |_: &State| request.once.map(|id| (session_of(request, id), id.number));
            keep_jobs(self.state, context.source, reply, session, self.sink);
        }
        self.state.request.popped = None;
        if let Some(id) = request.once {
            let result = match &status {
                RequestStatus::Outcome(Outcome::Reply(reply)) => {
                    Some(result_of(self.state, context.source, revision, reply))
                }
                RequestStatus::Outcome(_) => Some(RequestResult::Interrupted),
                RequestStatus::Blocked => None,
            };
            record_once(self.state, request, (id, once_slot), result);
        }
        status
    }

    /// Checks the slot of a whole request. A transaction must not run in part, and a `ONCE` session
    /// must not record the refusal of a shard that does not own the request.
    #[inline(never)]
    fn check_slot<'e>(
        &mut self,
        request: &Request<'e>,
        argv: &mut Vec<&'e [u8]>,
    ) -> Result<Option<u16>, Rejection> {
        self.atomically(Some(&request.body), |executor| {
            reserve_argv(executor.state, request.body.calls(), argv)?;
            let layout = executor.state.shard();
            Ok(layout.map_or(Ok(None), |layout| shard::check_request(layout, request, argv)))
        })?
    }

    /// Runs a request unless the memory limit, a lack of replicas or a suspension of scripts
    /// forbids it.
    #[inline]
    fn run_unless_rejected<'e>(
        &mut self,
        request: &Request<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
    ) -> RequestStatus {
        if let Some(rejection) = check_replicas(self.state, request) {
            return RequestStatus::replied(Reply::Error(rejection));
        }
        if has_suspended_scripts(self.state, context.source.node, request.client)
            && let Some(rejection) = reject_scripts(request)
        {
            return RequestStatus::replied(Reply::Error(rejection));
        }
        let is_client = request.client != entry::INTERNAL_CLIENT;
        let rejection = is_client.then(|| check_memory_limit(self.state, &request.body)).flatten();
        if let Some(error) = rejection {
            self.state.local.counters.rejected_oom += 1;
            self.state.local.counters.rejected_protected +=
                u64::from(self.state.is_full_of_protected_keys());
            return RequestStatus::replied(Reply::Error(error));
        }
        let evicts_for = Some(&request.body);
        let outcome = match request.body {
            RequestBody::Command(call) => self.atomically(evicts_for, |executor| {
                reserve_argv(executor.state, core::iter::once(call), argv)?;
                executor.resolve_and_run(&call, context, argv, &mut 0)
            }),
            RequestBody::Transaction(transaction) => {
                let outcome = self.atomically(evicts_for, |executor| {
                    executor.run_transaction(&transaction, context, argv)
                });
                if context.is_local {
                    self.sink.transaction_finished();
                }
                outcome.map(CallStatus::Replied)
            }
            RequestBody::Unblock { client, mode } => {
                Ok(CallStatus::Replied(self.unblock(context, client, mode)))
            }
            RequestBody::Control(_) => {
                // Only here, because the import at the first start is the internal client too.
                let evicts_for = evicts_for.filter(|_| is_client);
                let outcome = self.run_control(&request.body, context.source.node, evicts_for);
                return RequestStatus::Outcome(outcome.unwrap_or_else(Outcome::from));
            }
        };
        if self.state.request.is_script_exhausted {
            suspend_connection(self.state, context.source, self.sink);
        }
        if !self.deferred.is_empty() {
            self.deferred.run(self.state, context.source, self.sink);
        }
        match outcome {
            Ok(CallStatus::Replied(reply)) => RequestStatus::replied(reply),
            Ok(CallStatus::Blocked) => RequestStatus::Blocked,
            Err(rejection) => {
                if let (Rejection::Error(error), true) = (&rejection, context.is_local) {
                    self.sink.rolled_back(error);
                }
                RequestStatus::Outcome(rejection.into())
            }
        }
    }

    /// Runs CLIENT UNBLOCK, or removes a client whose connection has closed. Returns whether the
    /// client was blocked.
    #[inline(never)]
    fn unblock(
        &mut self,
        context: RequestContext<'_>,
        client: u64,
        mode: UnblockMode,
    ) -> Reply<'static> {
        let (caller, source) = (context.acl_caller(), context.source);
        if !mode.is_disconnect() {
            return self.deferred.unblock_client(self.state, caller, source, client, mode);
        }
        let was_blocked = !self.state.waiters.of_client(source.node, client).is_empty();
        let gone = Gone::Connection { client, is_unanswered: mode == UnblockMode::Unanswered };
        remove_clients(self.state, source.node, gone, self.sink);
        Reply::flag(was_blocked)
    }

    fn run_transaction<'e>(
        &mut self,
        transaction: &Transaction<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
    ) -> Result<Reply<'static>, AbortReason> {
        let is_unchanged = transaction.watches().all(|watch| {
            watch_holds(self.state, usize::from(watch.db), watch.key, watch.present, watch.revision)
        });
        if !is_unchanged && !is_injected(Canary::WatchesIgnored) {
            coverage::reached(Mark::ExecAborted);
            return Ok(Reply::NilArray);
        }
        reserve_argv(self.state, transaction.calls(), argv)?;
        let mut rng = Rng::seeded(context.seed);
        let (mut replies, mut read_bytes) = (Vec::new(), 0);
        let mut work = TransactionBudget::new(*transaction, self.state.settings());
        for call in transaction.calls() {
            if !self.state.budget().try_reserve(REPLY_BYTES) {
                return Err(AbortReason::OutOfMemory);
            }
            // Generate a seed even for a rejected command. A read may be rejected on only some
            // replicas, and their seeds must stay in sync.
            let command_context =
                RequestContext { seed: rng.next(), context: AclContext::Multi, ..context };
            // This must not depend on whether this replica rejects a read.
            let spec = call.arguments().next().and_then(lookup);
            self.state.request.time.assume_read(spec.is_some_and(CommandSpec::may_read_time));
            let mut rejection = work.admit(self.state, &call)?;
            if self.state.request.is_script_exhausted && uses_lua(&call, context.principal) {
                rejection = Some(SCRIPT_NOT_RUN);
            }
            if let Some(rejection) = rejection {
                replies.extend(context.needs_reply().then_some(Reply::Error(rejection)));
                continue;
            }

            let status = self.resolve_and_run(&call, command_context, argv, &mut read_bytes)?;
            let CallStatus::Replied(reply) = status else {
                unreachable!("a command in a transaction does not block")
            };
            work.charge(self.state, argv, &reply);
            if context.needs_reply() {
                replies.push(reply);
            }
        }
        Ok(Reply::Array(replies))
    }

    /// Runs one command of a request. `read_bytes` accumulates the size of the request's read
    /// replies.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and its arguments and result are large
    fn resolve_and_run<'e>(
        &mut self,
        call: &Call<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        read_bytes: &mut u64,
    ) -> Result<CallStatus, AbortReason> {
        let reject = |error| Ok(CallStatus::Replied(Reply::Error(error)));
        call.argv_into(argv);
        let db = usize::from(call.db);
        // The client may have selected the database before `databases` was lowered.
        if db >= self.state.settings().databases() {
            return reject(ReplyError::from_static("ERR DB index is out of range"));
        }
        let spec = match resolve(argv) {
            Ok(spec) => spec,
            Err(error) => {
                let caller = context.acl_caller();
                let reply = self.run_gateway_command(context.source, caller, argv)?;
                return Ok(CallStatus::Replied(reply.unwrap_or(Reply::Error(error))));
            }
        };
        match shard::admit_command(self.state, spec, argv) {
            Ok(()) => {}
            Err(Rejection::Error(error)) => return reject(error),
            Err(Rejection::NotServed(slot)) => return Err(AbortReason::NotServed(slot)),
        }
        // A recorded read runs like a read in a script: on all replicas, with the same result.
        let is_read = is_logged_read(self.state, spec, argv) && !context.is_recorded;
        // The other replicas cannot tell whether a read has asked for the time.
        self.state.request.time.assume_read(is_read && spec.may_read_time());
        if !context.is_local && is_read && !self.state.settings().notifies_misses() {
            // the client is on another node, and a read changes nothing
            return Ok(CallStatus::Replied(Reply::Nil));
        }
        if needs_acl_check(self.state, context.principal)
            && let Err(rejection) = authorize(self.state, context.acl_caller(), spec, argv)
        {
            return reject(rejection);
        }
        let invocation = Invocation {
            principal: context.principal,
            spec,
            db,
            seed: context.seed,
            source: context.source,
            is_top_level: context.context == AclContext::Toplevel,
        };
        let mut outcome = if is_read {
            self.run_read(invocation, argv, *read_bytes)
        } else if later_writes::is_recording(self.state) {
            self.run_during_undo(invocation, argv)?
        } else {
            run_handler(self.state, invocation, argv, self.sandbox, self.sink)?
        };
        if is_injected(Canary::ReplicaDependentOrder) {
            inject_replica_dependent_order(self.state, &mut outcome);
        }
        if outcome.is_err() && self.state.budget().is_exceeded() {
            return Err(AbortReason::OutOfMemory);
        }
        let outcome = outcome.unwrap_or_else(|error| Blocking::Done(Reply::Error(error)));
        report_command(
            self.state,
            invocation,
            argv,
            &outcome,
            context.is_local.then_some(&mut *self.sink),
        );
        let reply = match outcome {
            Blocking::Done(reply) => reply,
            Blocking::Wait(wait) => return block(self.state, invocation, argv, &wait),
        };
        // A transaction buffers its replies until it ends.
        if !invocation.is_top_level && is_read {
            *read_bytes += reply.allocated_bytes() as u64;
        } else if !invocation.is_top_level {
            self.state.budget().try_reserve(reply.allocated_bytes());
        }
        Ok(CallStatus::Replied(reply))
    }

    /// Runs a write, and adds its effects to the record of the running undo.
    #[cold]
    fn run_during_undo(
        &mut self,
        invocation: Invocation<'_>,
        argv: &[&[u8]],
    ) -> Result<Result<Blocking>, AbortReason> {
        let start = self.state.local.writes.begin_command();
        let outcome = run_handler(self.state, invocation, argv, self.sandbox, self.sink);
        let effects = self.state.local.writes.end_command(start);
        let outcome = outcome?;
        let is_rolled_back = outcome.is_err() && self.state.budget().is_exceeded();
        if !is_rolled_back && later_writes::is_recording(self.state) {
            let recorded = if level_1::records_declared_keys(self.state.level) {
                let mut writes = level_1_writes(invocation.spec, argv, self.state.stamp.wall_ms());
                later_writes::record_declared(self.state, invocation.db, &mut writes)
            } else {
                later_writes::record(self.state, &effects)
            };
            recorded.or(Err(AbortReason::OutOfMemory))?;
        }
        Ok(outcome)
    }

    /// Runs a read that is part of a request. Other replicas may skip the read, so a failure must
    /// not affect the rest of the request.
    fn run_read(
        &mut self,
        invocation: Invocation<'_>,
        argv: &[&[u8]],
        earlier_bytes: u64,
    ) -> Result<Blocking> {
        let bytes_max = self.sink.read_bytes_max();
        if let Handler::Script { .. } = invocation.spec.handler {
            let Invocation { principal, spec, db, seed, source, .. } = invocation;
            let caller = Subscriber { node: source.node, client: source.client };
            let context = ReadContext {
                bytes_max,
                no_touch: !self.state.local.lru.is_on(),
                ..ReadContext::unrestricted(db, self.state.stamp.time, seed)
            };
            let read = ScriptRead { spec, argv, context, caller, principal };
            return self.execute_logged_local_script(&read, earlier_bytes).map(Blocking::Done);
        }
        let mark = self.state.mark();
        self.state.local.lru.set_read_private(true);
        let outcome = within_read_budget(self.state, bytes_max, earlier_bytes, |state| {
            run_handler(state, invocation, argv, self.sandbox, self.sink).unwrap_or_else(|_| {
                state.roll_back(mark);
                state.local.counters.contained_panics += 1;
                Err(READ_PANICKED)
            })
        });
        self.state.local.lru.set_read_private(false);
        outcome
    }
}

/// Makes a command that has found no data wait for its keys. In a transaction, it gets its empty
/// reply instead.
#[inline(never)]
fn block(
    state: &mut State,
    invocation: Invocation<'_>,
    argv: &[&[u8]],
    wait: &Wait,
) -> Result<CallStatus, AbortReason> {
    if let (Handler::Block { empty_reply, .. }, false) =
        (invocation.spec.handler, invocation.is_top_level)
    {
        return Ok(CallStatus::Replied(empty_reply.reply()));
    }
    if !state.budget().try_reserve(Waiter::bytes_max(argv)) {
        return Err(AbortReason::OutOfMemory);
    }
    register_waiter(state, invocation, argv, wait);
    Ok(CallStatus::Blocked)
}

/// Returns whether a watched key is unchanged since `revision`.
fn watch_holds(state: &State, db: usize, key: &[u8], present: bool, revision: u64) -> bool {
    if state.keyspace.db(db).swapped_at() > revision {
        return false;
    }
    if !present && state.may_have_existed_since(db, key, revision) {
        return false;
    }
    let Some(location) = state.keyspace.find(db, key) else {
        return !present || is_injected(Canary::WatchMissesExpiry);
    };
    // An expired key that has not been deleted yet counts as missing. It still counts as
    // changed if it was created after WATCH.
    let record = state.keyspace.item(location).record;
    let now = state.stamp.time.0;
    // A hash may have expired fields that have not been deleted yet. Its contents at the time
    // of WATCH are then unknown, so treat it as changed.
    let has_expired_fields =
        record.value.as_ttl_hash().is_some_and(|hash| hash.has_expired_fields(now));
    present == record.is_live(now) && record.modified_revision <= revision && !has_expired_fields
}

/// An injected bug: the order of a set's members depends on the replica.
fn inject_replica_dependent_order(state: &State, outcome: &mut Result<Blocking>) {
    if let Ok(Blocking::Done(Reply::Set(members))) = outcome {
        let shift = state.local.counters.requests as usize % members.len().max(1);
        members.rotate_left(shift);
    }
}
