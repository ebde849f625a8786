//! Runs one request from the log: a command, a transaction, or an unblock request.

use alloc::vec::Vec;

use super::RequestContext;
use super::admission::{AbortReason, READ_PANICKED};
use super::blocking::empty_reply;
use super::script_reads::{ScriptRead, is_logged_read};
use super::script_suspension::{SCRIPT_NOT_RUN, reject_scripts, uses_lua};
use super::transaction_budget::TransactionBudget;
use super::{Invocation, Outcome, RequestStatus, Sink, StateMachine};
use crate::acl::{AclContext, DEFAULT};
use crate::base::budget::REPLY_BYTES;
use crate::base::canary::{Canary, is_injected};
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::commands::{CALLABLE, resolve};
use crate::entry::{self, Call, Request, RequestBody, Transaction, UnblockMode};
use crate::state::pubsub::Subscriber;
use crate::state::waiters::Waiter;
use crate::txn::{Blocking, Handler, Sandbox, Txn};

impl StateMachine {
    pub(super) fn request<'e>(
        &mut self,
        request: &Request<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> RequestStatus {
        if self.state.stamp.time > request.latest && !is_injected(Canary::LatestIgnored) {
            self.statistics.too_late += 1;
            coverage::reached(Mark::TooLate);
            return RequestStatus::Outcome(Outcome::TooLate);
        }
        if self.state.has_revoked_password(request) {
            let error = ReplyError::from_static("NOAUTH Authentication required.");
            return RequestStatus::Outcome(Outcome::Reply(Reply::Error(error)));
        }
        self.statistics.requests += 1;
        if let Some(id) = request.once
            && let Some(status) = self.check_once(request, id, context.source, sink)
        {
            return status;
        }
        let revision = self.state.revision;
        let reply = self.run_request(request, context, argv, sandbox, sink);
        if let Some(id) = request.once {
            let result =
                reply.as_ref().map(|it| self.state.result_of(context.source, revision, it));
            self.record_once(request, id, result);
        }
        reply.map_or(RequestStatus::Blocked, |reply| RequestStatus::Outcome(Outcome::Reply(reply)))
    }

    /// Runs a request unless the memory limit, a lack of replicas or a suspension of scripts forbids
    /// it. Returns no reply if the request blocks.
    #[inline]
    fn run_request<'e>(
        &mut self,
        request: &Request<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Option<Reply<'static>> {
        if let Some(rejection) = self.check_replicas(request) {
            return Some(Reply::Error(rejection));
        }
        if self.state.has_suspended_scripts(context.source.node, request.client)
            && let Some(rejection) = reject_scripts(request)
        {
            return Some(Reply::Error(rejection));
        }
        let is_client = request.client != entry::INTERNAL_CLIENT;
        let rejection = is_client.then(|| self.check_memory_limit(&request.body)).flatten();
        if let Some(error) = rejection {
            self.statistics.rejected_oom += 1;
            self.statistics.rejected_protected += u64::from(self.is_full_of_protected_keys());
            return Some(Reply::Error(error));
        }
        // Imports never evict. An import arrives in chunks, so a key evicted between two chunks
        // would be recreated with only part of its data.
        let evicts_for = is_client.then_some(&request.body);
        let outcome = match request.body {
            RequestBody::Command(call) => self.atomically(evicts_for, sink, |machine, sink| {
                machine.command(&call, context, argv, sandbox, sink)
            }),
            RequestBody::Transaction(transaction) => {
                let outcome = self.atomically(evicts_for, sink, |machine, sink| {
                    machine.transaction(&transaction, context, argv, sandbox, sink)
                });
                if context.is_local {
                    sink.transaction_finished();
                }
                outcome.map(Some)
            }
            RequestBody::Unblock { client, mode } => {
                if mode == UnblockMode::Unanswered {
                    self.state.cancel_delivery(Subscriber { node: context.source.node, client });
                }
                if mode.is_disconnect() {
                    self.return_jobs_of(context.source.node, Some(client), sink);
                }
                Ok(Some(self.unblock_client(context.acl_caller(), context.source, client, mode)))
            }
        };
        if self.state.is_script_exhausted() {
            self.suspend_scripts(context.source, sink);
        }
        if !self.deferred.is_empty() {
            self.run_deferred(context.source, sink);
        }
        outcome.unwrap_or_else(|error| {
            if context.is_local {
                sink.rolled_back(&error);
            }
            Some(Reply::Error(error))
        })
    }

    /// Runs a command outside a transaction. Returns no reply if the command blocks.
    #[inline]
    fn command<'e>(
        &mut self,
        call: &Call<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Result<Option<Reply<'static>>, AbortReason> {
        if !self.reserve_argv(core::iter::once(*call), argv) {
            return Ok(None);
        }
        match self.call(call, context, argv, &mut 0, sandbox, sink)? {
            Blocking::Done(reply) => Ok(Some(reply)),
            Blocking::Wait(wait) => {
                if self.state.budget().try_reserve(Waiter::bytes_max(argv)) {
                    let user = context.principal.map(|user_name| user_name.user);
                    self.register_waiter((context.source, user), usize::from(call.db), argv, &wait);
                }
                Ok(None)
            }
        }
    }

    fn transaction<'e>(
        &mut self,
        transaction: &Transaction<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Result<Reply<'static>, AbortReason> {
        let watch_holds = transaction.watches().all(|watch| {
            self.watch_holds(usize::from(watch.db), watch.key, watch.present, watch.revision)
        });
        if !watch_holds && !is_injected(Canary::WatchesIgnored) {
            coverage::reached(Mark::ExecAborted);
            return Ok(Reply::NilArray);
        }
        if !self.reserve_argv(transaction.calls(), argv) {
            return Ok(Reply::Nil);
        }
        let mut rng = Rng::seeded(context.seed);
        let (mut replies, mut read_bytes) = (Vec::new(), 0);
        let mut work = TransactionBudget::new(*transaction, self.state.settings());
        for call in transaction.calls() {
            if !self.state.budget().try_reserve(REPLY_BYTES) {
                break;
            }
            // Generate a seed even for a rejected command. A read may be rejected on only some
            // replicas, and their seeds must stay in sync.
            let command_context =
                RequestContext { seed: rng.next(), context: AclContext::Multi, ..context };
            let mut rejection = work.admit(&self.state, &call)?;
            if self.state.is_script_exhausted() && uses_lua(&call, context.principal) {
                rejection = Some(SCRIPT_NOT_RUN);
            }
            if let Some(rejection) = rejection {
                replies.extend(context.needs_reply().then_some(Reply::Error(rejection)));
                continue;
            }

            let reply =
                match self.call(&call, command_context, argv, &mut read_bytes, sandbox, sink)? {
                    Blocking::Done(reply) => reply,
                    Blocking::Wait(_) => empty_reply(argv),
                };
            work.charge(&self.state, argv, &reply);
            if context.needs_reply() {
                replies.push(reply);
            }
        }
        Ok(Reply::Array(replies))
    }

    /// Reserves capacity in `argv` for the call with the most arguments. Returns false if the
    /// budget does not allow it.
    #[inline]
    fn reserve_argv<'e>(
        &self,
        calls: impl Iterator<Item = Call<'e>>,
        argv: &mut Vec<&'e [u8]>,
    ) -> bool {
        // Only a multipart request can have enough arguments to affect the budget.
        if self.state.gateways.partial_bytes() == 0 {
            return true;
        }
        let count = calls.map(|call| call.arguments().count()).max().unwrap_or(0);
        let fits = self.state.budget().try_reserve(count * size_of::<&[u8]>());
        if fits {
            argv.clear();
            argv.reserve_exact(count);
        }
        fits
    }

    /// Returns whether a watched key is unchanged since `revision`.
    fn watch_holds(&self, db: usize, key: &[u8], present: bool, revision: u64) -> bool {
        if self.state.keyspace.db(db).swapped_at() > revision {
            return false;
        }
        if !present && self.state.may_have_existed_since(db, key, revision) {
            return false;
        }
        let Some(location) = self.state.keyspace.find(db, key) else {
            return !present || is_injected(Canary::WatchMissesExpiry);
        };
        // An expired key that has not been deleted yet counts as missing. It still counts as
        // changed if it was created after WATCH.
        let record = self.state.keyspace.item(location).record;
        let now = self.state.stamp.time.0;
        // A hash may have expired fields that have not been deleted yet. Its contents at the time
        // of WATCH are then unknown, so treat it as changed.
        let has_expired_fields =
            record.value.as_ttl_hash().is_some_and(|hash| hash.has_expired_fields(now));
        present == record.is_live(now)
            && record.modified_revision <= revision
            && !has_expired_fields
    }

    /// Runs one command of a request. `read_bytes` accumulates the size of the request's read
    /// replies.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and its arguments and result are large
    fn call<'e>(
        &mut self,
        call: &Call<'e>,
        context: RequestContext<'_>,
        argv: &mut Vec<&'e [u8]>,
        read_bytes: &mut u64,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Result<Blocking, AbortReason> {
        let reject = |error| Ok(Blocking::Done(Reply::Error(error)));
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
                let reply =
                    self.internal_command(context.source, db, caller, argv, sandbox, sink)?;
                return Ok(Blocking::Done(reply.unwrap_or(Reply::Error(error))));
            }
        };
        // A recorded read runs like a read in a script: on all replicas, with the same result.
        let is_read = is_logged_read(&self.state, spec, argv) && !context.is_recorded;
        if !context.is_local && is_read && !self.notifies_misses() {
            // the client is on another node, and a read changes nothing
            return Ok(Blocking::Done(Reply::Nil));
        }
        if self.state.needs_acl_check(context.principal)
            && let Err(rejection) = self.state.authorize(context.acl_caller(), spec, argv)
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
            self.execute_read(invocation, argv, *read_bytes, sandbox, sink)
        } else {
            self.execute(invocation, argv, sandbox, sink)?
        };
        if is_injected(Canary::ReplicaDependentOrder) {
            self.inject_replica_dependent_order(&mut outcome);
        }
        if outcome.is_err() && self.state.budget().is_exceeded() {
            return Ok(Blocking::Done(Reply::Nil)); // the request will be rolled back
        }
        let outcome = outcome.unwrap_or_else(|error| Blocking::Done(Reply::Error(error)));
        self.report_command(invocation, argv, &outcome, context.is_local.then_some(sink));
        // A transaction buffers its replies until it ends.
        if let (AclContext::Multi, Blocking::Done(reply)) = (context.context, &outcome) {
            if is_read {
                *read_bytes += reply.allocated_bytes() as u64;
            } else {
                self.state.budget().try_reserve(reply.allocated_bytes());
            }
        }
        Ok(outcome)
    }

    /// An injected bug: the order of a set's members depends on the replica.
    fn inject_replica_dependent_order(&self, outcome: &mut Result<Blocking>) {
        if let Ok(Blocking::Done(Reply::Set(members))) = outcome {
            let shift = self.statistics.requests as usize % members.len().max(1);
            members.rotate_left(shift);
        }
    }

    /// Runs a read that is part of a request. Other replicas may skip the read, so a failure must
    /// not affect the rest of the request.
    fn execute_read(
        &mut self,
        invocation: Invocation<'_>,
        argv: &[&[u8]],
        earlier_bytes: u64,
        sandbox: &mut dyn Sandbox,
        sink: &mut dyn Sink,
    ) -> Result<Blocking> {
        if let Handler::Script { .. } = invocation.spec.handler {
            let Invocation { principal, spec, db, seed, source, .. } = invocation;
            let caller = Subscriber { node: source.node, client: source.client };
            let read = ScriptRead {
                spec,
                argv,
                db,
                clock: self.state.stamp.time,
                seed,
                caller,
                principal,
            };
            return self
                .execute_logged_local_script(&read, earlier_bytes, sandbox, sink)
                .map(Blocking::Done);
        }
        let mark = self.state.mark();
        self.state.local.lru.set_read_private(true);
        let outcome = self.within_read_budget(earlier_bytes, |machine| {
            machine.execute(invocation, argv, sandbox, sink).unwrap_or_else(|_| {
                machine.state.roll_back(mark);
                machine.statistics.contained_panics += 1;
                Err(READ_PANICKED)
            })
        });
        self.state.local.lru.set_read_private(false);
        outcome
    }

    /// Runs a command and returns its result. Its changes stay in the undo list until the request
    /// ends.
    #[inline(always)]
    #[allow(clippy::inline_always)] // runs on every write, and its arguments and result are large
    pub(super) fn execute(
        &mut self,
        invocation: Invocation<'_>,
        argv: &[&[u8]],
        sandbox: &mut dyn Sandbox,
        sink: &dyn Sink,
    ) -> Result<Result<Blocking>, AbortReason> {
        let Invocation { principal, spec, db, seed, source, is_top_level } = invocation;
        let caller = Subscriber { node: source.node, client: source.client };
        let (mut outcome, now) = (None, self.state.stamp.now());
        let skew = is_injected(Canary::ReplicaDependentSeed).then_some(self.statistics.requests);
        let seed = seed ^ skew.unwrap_or(0);
        let state = &mut self.state;
        let completed = sandbox.contain(&mut |engine, monitor| {
            let mut txn = Txn::new(
                state,
                &CALLABLE,
                db,
                now,
                (seed, caller, principal),
                engine,
                (monitor, argv),
            );
            outcome = Some(txn.run_blocking(spec, argv, is_top_level));
        });
        if !completed {
            self.state.assert_can_roll_back();
            return Err(AbortReason::Panicked);
        }
        self.state.end_command();
        if self.state.has_feed_entries() {
            self.state.attribute_feed_entries(principal.map_or(DEFAULT, |it| it.user));
        }
        self.gather_deliveries(sink);
        Ok(outcome.expect("the sandbox runs the closure exactly once"))
    }
}
