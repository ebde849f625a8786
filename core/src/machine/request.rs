//! Runs one request of the log: a command, a transaction, or the end of a blocking command.

use alloc::vec::Vec;

use super::Origin;
use super::admission::{Aborted, READ_PANICKED};
use super::blocking::nothing_came;
use super::script_reads::{ScriptRead, is_logged_read};
use super::transaction_budget::TransactionBudget;
use super::{Handled, Outcome, Run, Sink, StateMachine};
use crate::acl::Context;
use crate::base::budget::REPLY_BYTES;
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::rng::Rng;
use crate::commands::{CALLABLE, resolve};
use crate::entry::{self, Body, Call, Request, Transaction};
use crate::state::pubsub::Subscriber;
use crate::state::waiters::Waiter;
use crate::txn::{Blocking, Handler, Surroundings, Txn};

impl StateMachine {
    pub(super) fn request<'e>(
        &mut self,
        request: &Request<'e>,
        origin: Origin<'_>,
        argv: &mut Vec<&'e [u8]>,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Handled {
        if self.state.stamp.time > request.latest && !is_planted(Canary::LatestIgnored) {
            self.statistics.too_late += 1;
            coverage::reached(Mark::TooLate);
            return Handled::Outcome(Outcome::TooLate);
        }
        if self.state.has_revoked_password(request) {
            let error = ReplyError::fixed("NOAUTH Authentication required.");
            return Handled::Outcome(Outcome::Reply(Reply::Error(error)));
        }
        self.statistics.requests += 1;
        if let Some(refusal) = self.check_replicas(request) {
            return Handled::Outcome(Outcome::Reply(Reply::Error(refusal)));
        }
        let is_client = request.client != entry::NODE_ITSELF;
        let refusal = is_client.then(|| self.refusal_when_full(&request.body)).flatten();
        if let Some(refusal) = refusal {
            self.statistics.refused_full += 1;
            self.statistics.refused_protected += u64::from(self.is_full_of_protected_keys());
            return Handled::Outcome(Outcome::Reply(Reply::Error(refusal)));
        }
        // An import arrives in pieces, and a key that was evicted between two of them would come back incomplete.
        let evicts_for = is_client.then_some(&request.body);
        let outcome = match request.body {
            Body::Command(call) => self.atomically(evicts_for, sink, |machine, sink| {
                machine.command(&call, origin, argv, surroundings, sink)
            }),
            Body::Transaction(transaction) => {
                let outcome = self.atomically(evicts_for, sink, |machine, sink| {
                    machine.transaction(&transaction, origin, argv, surroundings, sink)
                });
                if origin.wanted {
                    sink.committed();
                }
                outcome.map(Some)
            }
            Body::Unblock { client, how } => {
                Ok(Some(self.unblock_by(origin.attempt(), origin.source, client, how)))
            }
        };
        if !self.deferred.is_empty() {
            self.run_deferred(origin.source, sink);
        }
        match outcome {
            Ok(None) => Handled::Waits,
            Ok(Some(reply)) => Handled::Outcome(Outcome::Reply(reply)),
            Err(error) => {
                if origin.wanted {
                    sink.rolled_back(&error);
                }
                Handled::Outcome(Outcome::Reply(Reply::Error(error)))
            }
        }
    }

    /// Runs a command outside a transaction. Returns no reply if the command blocks.
    #[inline]
    fn command<'e>(
        &mut self,
        call: &Call<'e>,
        origin: Origin<'_>,
        argv: &mut Vec<&'e [u8]>,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<Option<Reply<'static>>, Aborted> {
        if !self.reserve_argv(core::iter::once(*call), argv) {
            return Ok(None);
        }
        match self.call(call, origin, argv, &mut 0, surroundings, sink)? {
            Blocking::Done(reply) => Ok(Some(reply)),
            Blocking::Wait(wait) => {
                if self.state.budget().admits(Waiter::bytes_max(argv)) {
                    let by = origin.by.map(|by| by.user);
                    self.begin_to_wait((origin.source, by), usize::from(call.db), argv, &wait);
                }
                Ok(None)
            }
        }
    }

    fn transaction<'e>(
        &mut self,
        transaction: &Transaction<'e>,
        origin: Origin<'_>,
        argv: &mut Vec<&'e [u8]>,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<Reply<'static>, Aborted> {
        let holds = transaction.watches().all(|watch| {
            self.holds(usize::from(watch.db), watch.key, watch.present, watch.revision)
        });
        if !holds && !is_planted(Canary::WatchesIgnored) {
            coverage::reached(Mark::ExecAborted);
            return Ok(Reply::NilArray);
        }
        if !self.reserve_argv(transaction.calls(), argv) {
            return Ok(Reply::Nil);
        }
        let mut rng = Rng::seeded(origin.seed);
        let (mut replies, mut read_bytes) = (Vec::new(), 0);
        let mut work = TransactionBudget::new(*transaction, self.state.settings());
        for call in transaction.calls() {
            if !self.state.budget().admits(REPLY_BYTES) {
                break;
            }
            // Every command draws its seed, because only some replicas refuse a read.
            let origin = Origin { seed: rng.next(), context: Context::Multi, ..origin };
            if let Some(refusal) = work.admit(&self.state, &call)? {
                replies.extend(origin.wanted.then_some(Reply::Error(refusal)));
                continue;
            }

            let reply = match self.call(&call, origin, argv, &mut read_bytes, surroundings, sink)? {
                Blocking::Done(reply) => reply,
                Blocking::Wait(_) => nothing_came(argv),
            };
            work.charge(&self.state, argv, &reply);
            if origin.wanted {
                replies.push(reply);
            }
        }
        Ok(Reply::Array(replies))
    }

    /// Reserves `argv` for the longest of `calls`, and returns whether it fits.
    #[inline]
    fn reserve_argv<'e>(
        &self,
        calls: impl Iterator<Item = Call<'e>>,
        argv: &mut Vec<&'e [u8]>,
    ) -> bool {
        // Only a request that arrived in parts can have very many arguments.
        if self.state.gateways.partial_bytes() == 0 {
            return true;
        }
        let count = calls.map(|call| call.arguments().count()).max().unwrap_or(0);
        let fits = self.state.budget().admits(count * size_of::<&[u8]>());
        if fits {
            argv.clear();
            argv.reserve_exact(count);
        }
        fits
    }

    /// Whether a watched key has not changed since `revision`.
    fn holds(&self, db: usize, key: &[u8], present: bool, revision: u64) -> bool {
        if self.state.keyspace.db(db).swapped_at() > revision {
            return false;
        }
        if !present && self.state.was_there_since(db, key, revision) {
            return false;
        }
        let Some(place) = self.state.keyspace.find(db, key) else {
            return !present || is_planted(Canary::WatchMissesExpiry);
        };
        // A key that is due and not yet deleted is missing; made after the watch, it was a change all the same.
        let record = self.state.keyspace.item(place).record;
        let now = self.state.stamp.time.0;
        // Of a hash whose fields have ended, and are not all taken out, nobody knows what it was.
        let is_ending = record.value.as_timed().is_some_and(|timed| timed.has_ended(now));
        present == record.is_live(now) && record.changed <= revision && !is_ending
    }

    /// Runs one command of a request. `read_bytes` counts the replies of the request's reads.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every write runs it, and its arguments and result are large
    fn call<'e>(
        &mut self,
        call: &Call<'e>,
        origin: Origin<'_>,
        argv: &mut Vec<&'e [u8]>,
        read_bytes: &mut u64,
        surroundings: &mut dyn Surroundings,
        sink: &mut dyn Sink,
    ) -> Result<Blocking, Aborted> {
        let refused = |error| Ok(Blocking::Done(Reply::Error(error)));
        call.argv_into(argv);
        let db = usize::from(call.db);
        // The client may have selected the database before `databases` was lowered.
        if db >= self.state.settings().databases() {
            return refused(ReplyError::fixed("ERR DB index is out of range"));
        }
        let spec = match resolve(argv) {
            Ok(spec) => spec,
            Err(error) => {
                let attempt = origin.attempt();
                let reply =
                    self.internal_command(origin.source, db, attempt, argv, surroundings, sink)?;
                return Ok(Blocking::Done(reply.unwrap_or(Reply::Error(error))));
            }
        };
        let is_read = is_logged_read(&self.state, spec, argv);
        if !origin.wanted && is_read && !self.hears_misses() {
            return Ok(Blocking::Done(Reply::Nil)); // nobody here hears it, and it changes nothing
        }
        if self.state.is_guarded(origin.by)
            && let Err(refusal) = self.state.permit(origin.attempt(), spec, argv)
        {
            return refused(refusal);
        }
        let run = Run { by: origin.by, spec, db, seed: origin.seed, source: origin.source };
        let mut outcome = if is_read {
            self.execute_read(run, argv, *read_bytes, surroundings, sink)
        } else {
            self.execute(run, argv, surroundings, sink)?
        };
        if is_planted(Canary::OrderOfReplica) {
            self.inject_order_of_replica(&mut outcome);
        }
        if outcome.is_err() && self.state.budget().is_exceeded() {
            return Ok(Blocking::Done(Reply::Nil)); // the request is rolled back
        }
        let outcome = outcome.unwrap_or_else(|error| Blocking::Done(Reply::Error(error)));
        self.report_command(run, argv, &outcome, origin.wanted.then_some(sink));
        // A transaction keeps its replies until it ends.
        if let (Context::Multi, Blocking::Done(reply)) = (origin.context, &outcome) {
            if is_read {
                *read_bytes += reply.allocated_bytes() as u64;
            } else {
                self.state.budget().admits(reply.allocated_bytes());
            }
        }
        Ok(outcome)
    }

    /// An injected bug: the order of a set's members depends on the replica.
    fn inject_order_of_replica(&self, outcome: &mut Result<Blocking>) {
        if let Ok(Blocking::Done(Reply::Set(members))) = outcome {
            let by = self.statistics.requests as usize % members.len().max(1);
            members.rotate_left(by);
        }
    }

    /// Runs a read of a request. Other replicas may not run it, so its failure must not affect the request.
    fn execute_read(
        &mut self,
        run: Run<'_>,
        argv: &[&[u8]],
        earlier_bytes: u64,
        surroundings: &mut dyn Surroundings,
        sink: &dyn Sink,
    ) -> Result<Blocking> {
        if let Handler::Script { .. } = run.spec.handler {
            let Run { by, spec, db, seed, source } = run;
            let caller = Subscriber { node: source.node, client: source.client };
            let read =
                ScriptRead { spec, argv, db, clock: self.state.stamp.time, seed, caller, by };
            return self
                .execute_local_script(&read, earlier_bytes, surroundings)
                .map(Blocking::Done);
        }
        let mark = self.state.mark();
        self.state.local.lru.set_read_private(true);
        let outcome = self.within_read_budget(earlier_bytes, |machine| {
            machine.execute(run, argv, surroundings, sink).unwrap_or_else(|_| {
                machine.state.roll_back(mark);
                machine.statistics.contained_panics += 1;
                Err(READ_PANICKED)
            })
        });
        self.state.local.lru.set_read_private(false);
        outcome
    }

    /// Runs a command and returns its result. Its changes stay in the undo list until the request ends.
    #[inline(always)]
    #[allow(clippy::inline_always)] // every write runs it, and its arguments and result are large
    pub(super) fn execute(
        &mut self,
        run: Run<'_>,
        argv: &[&[u8]],
        surroundings: &mut dyn Surroundings,
        sink: &dyn Sink,
    ) -> Result<Result<Blocking>, Aborted> {
        let Run { by, spec, db, seed, source } = run;
        let caller = Subscriber { node: source.node, client: source.client };
        let (mut outcome, now) = (None, self.state.stamp.now());
        let own = is_planted(Canary::SeedOfReplica).then_some(self.statistics.requests);
        let seed = seed ^ own.unwrap_or(0);
        let state = &mut self.state;
        let ended = surroundings.contain(&mut |engine, monitor| {
            let mut txn =
                Txn::new(state, &CALLABLE, db, now, (seed, caller, by), engine, (monitor, argv));
            outcome = Some(txn.run_blocking(spec, argv));
        });
        if !ended {
            self.state.assert_can_roll_back();
            return Err(Aborted::Panicked);
        }
        self.state.end_command();
        self.gather_deliveries(sink);
        Ok(outcome.expect("the net runs its work exactly once"))
    }
}
