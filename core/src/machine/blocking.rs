//! Serves the blocked commands whose keys have become ready. `waiters.rs` adds and removes them.
//!
//! Waiters are served in arrival order. They are served in the same apply step as the request that
//! made their key ready, once that whole request (which may be a transaction or script) has
//! finished. Serving one waiter can make another key ready (BLMOVE). As in Redis 7.2 and later, a
//! waiter is served by running its command again, so a command with several keys uses the first
//! non-empty key. Once serving has taken as much work as one command may, the next entry continues
//! it.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::handler::run_handler;
use super::pops::keep_jobs;
use super::reports::{deliver, report_touched};
use super::waiters::{send_outcome, to_waiter_time};
use super::{Executor, Invocation, Outcome};
use crate::acl::{AclCaller, AclContext};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::EXCESS_INSTRUCTIONS_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::commands::lookup;
use crate::entry::Principal;
use crate::entry::aliases::RenamedCommands;
use crate::spec::AwaitedKeys;
use crate::state::State;
use crate::state::departures::{is_waiter_reachable, next_lock_waiter};
use crate::state::ready::signal_all;
use crate::state::tables::sessions::{record_waiter_result, result_of, session_of_waiter};
use crate::state::users::{authorize, needs_acl_check};
use crate::txn::{Blocking, Handler, View};
use crate::types::value::TypeName;

const TOO_EXPENSIVE: ReplyError = ReplyError::from_static(
    "ERR the commands that are blocked on this key take too long to retry; this one was not applied. \
     Block on fewer or shorter keys",
);
/// The work after which the remaining waiters are served in a later entry.
const SERVING_INSTRUCTIONS_MAX: u64 = EXCESS_INSTRUCTIONS_MAX;
/// How many copies of a key are made to find its waiters.
const LOOKUP_COPIES: usize = 2;

impl Executor<'_> {
    /// Serves the waiters whose keys the last change made ready, and delivers the queued messages.
    #[inline]
    pub(super) fn serve_and_deliver(&mut self) {
        if let Some(first) = self.state.request.ready.pop() {
            self.serve_ready_keys(first);
        }
        deliver(self.state, self.sink);
    }

    #[inline(never)]
    fn serve_ready_keys(&mut self, first: (usize, Arc<[u8]>)) {
        // A retry checks all of a waiter's keys, so a waiter is not retried again unless another
        // waiter has been served in between.
        let mut retried = BTreeSet::new();
        let (mut first, mut instructions) = (Some(first), 0);
        while let Some((db, key)) = first.take().or_else(|| self.state.request.ready.pop()) {
            self.state.charge_due_item(LOOKUP_COPIES * key.len());
            let mut from = 0;
            while let Some((waiter_id, kind)) = next_to_serve(self.state, db, &key, from) {
                if instructions >= SERVING_INSTRUCTIONS_MAX {
                    let now = self.state.stamp.time.0;
                    self.state.waiters_mut().set_retry_at(waiter_id, now);
                } else if awaits_type(self.state, waiter_id, kind)
                    && retried.insert(waiter_id)
                    && self.serve(waiter_id, &mut instructions)
                {
                    retried.clear();
                }
                let is_last = kind == Some(TypeName::Stream) && is_injected(Canary::OneReaderWoken);
                from = if is_last { u64::MAX } else { waiter_id + 1 };
            }
        }
    }

    /// Records whether the leader can reach a gateway. The waiters of an unreachable gateway are
    /// skipped, because they would pop elements that no client would receive. Once the gateway is
    /// reachable again, its waiters are served in arrival order from the remaining elements.
    pub(super) fn set_gateway_unreachable(
        &mut self,
        (node, incarnation): (u64, u64),
        is_unreachable: bool,
    ) {
        let since = is_unreachable.then_some(self.state.stamp.time);
        if self.state.gateways_mut().set_unreachable(node, incarnation, since) && !is_unreachable {
            for (db, key) in self.state.waiters.keys_of_node(node) {
                signal_all(self.state, db, &[key]);
            }
            self.serve_and_deliver();
        }
    }

    /// Retries the command of a waiter, and adds its work to `instructions`. Returns whether the
    /// command has finished.
    fn serve(&mut self, waiter_id: u64, instructions: &mut u64) -> bool {
        let Some(waiter) = self.state.waiters.get(waiter_id) else { return false };
        let Some(spec) = lookup(waiter.name()) else { return false };
        let (source, db, stored_argv) = (waiter.source, waiter.db, waiter.argv.clone());
        let argv: Vec<&[u8]> = stored_argv.iter().map(|arg| &**arg).collect();
        let (user, start) = (waiter.user.clone(), self.state.work().mark());
        self.state.work().write(waiter.used_bytes());
        let principal =
            user.as_deref().map(|user| Principal { user, renamed: RenamedCommands::default() });
        let invocation =
            Invocation { principal, spec, db, seed: self.rng.next(), source, is_top_level: true };
        let caller = AclCaller {
            principal,
            node: source.node,
            client: source.client,
            context: AclContext::Toplevel,
        };
        let (needs_acl_check, revision) =
            (needs_acl_check(self.state, principal), self.state.revision);
        self.memory.save_charge(self.state);
        let permission = authorize(self.state, caller, spec, &argv);
        let before = *instructions + self.state.work().instructions_since(start);
        *instructions = before;
        let lookups = self.state.local.stats.lookups();
        let outcome = match permission {
            // the user may have lost the permission while blocked
            Err(error) if needs_acl_check => Err(error),
            _ => self
                .atomically(None, |executor| {
                    let Executor { state, sandbox, sink, .. } = executor;
                    let start = state.work().mark();
                    let outcome = run_handler(state, invocation, &argv, *sandbox, *sink);
                    if let Ok(Ok(Blocking::Done(reply))) = &outcome {
                        state.work().write(reply.bytes());
                    }
                    // Only the last attempt is the same on all replicas.
                    *instructions = before + state.work().instructions_since(start);
                    outcome
                })
                .unwrap_or_else(|rejection| Err(rejection.into_error())),
        };
        self.state.local.stats.reset_lookups(lookups); // the first run has counted them
        let reply = match outcome {
            Ok(Blocking::Done(reply)) => reply,
            // The next entry starts with the first waiter again, so this one must make progress.
            Ok(Blocking::Wait(_)) if *instructions >= SERVING_INSTRUCTIONS_MAX => {
                Reply::Error(TOO_EXPENSIVE)
            }
            Ok(Blocking::Wait(wait)) => {
                self.state.waiters_mut().set_retry_at(waiter_id, to_waiter_time(wait.retry_at));
                return false;
            }
            Err(error) => Reply::Error(error),
        };
        let is_local = self.sink.is_local_gateway(source.node, source.incarnation);
        report_touched(self.state, is_local.then_some(source.client), self.sink);
        coverage::reached(Mark::WaiterServed);
        // The injected bug excludes commands that move elements, because they could wake themselves
        // forever.
        if !is_injected(Canary::ServedTwice)
            || matches!(spec.handler, Handler::Block { awaits: AwaitedKeys::First, .. })
        {
            self.state.waiters_mut().remove(waiter_id);
        }
        keep_jobs(self.state, source, &reply, |it| session_of_waiter(it, waiter_id), self.sink);
        record_waiter_result(self.state, waiter_id, |state| {
            result_of(state, source, revision, &reply)
        });
        if is_injected(Canary::WakeUpLost) {
            while self.state.request.ready.pop().is_some() {}
        }
        send_outcome((source, spec.name.as_bytes()), Outcome::Reply(reply), self.sink);
        true
    }
}

/// Returns the next waiter on `key` with an id of at least `from`, together with the key's
/// type. If the key is missing, or has a type that no command blocks on, this considers only
/// waiters that a deletion wakes, and waiters for a lock.
fn next_to_serve(
    state: &State,
    db: usize,
    key: &[u8],
    from: u64,
) -> Option<(u64, Option<TypeName>)> {
    let kind = type_at(state, db, key);
    let next = match kind {
        Some(kind) if kind.is_queue() => next_reachable_waiter(state, db, key, from),
        _ => {
            let failing = state.waiters.next_woken_by_delete(db, key, from);
            failing.into_iter().chain(next_lock_waiter(state, db, key, from)).min()
        }
    };
    next.map(|waiter_id| (waiter_id, kind))
}

/// Returns the next waiter on `key` that has an id of at least `from` and a reachable gateway.
fn next_reachable_waiter(state: &State, db: usize, key: &[u8], from: u64) -> Option<u64> {
    let waiters = &state.waiters;
    let is_reachable = |waiter_id: &u64| {
        let is_unreachable = !is_waiter_reachable(state, *waiter_id);
        if is_unreachable {
            coverage::reached(Mark::WaiterSkipped);
        }
        !is_unreachable || is_injected(Canary::UnreachableWaiterServed)
    };
    let mut queue = waiters.of_key(db, key, from);
    let is_reversed = is_injected(Canary::WaitersLastInFirstOut);
    if is_reversed { queue.rfind(is_reachable) } else { queue.find(is_reachable) }
}

fn type_at(state: &State, db: usize, key: &[u8]) -> Option<TypeName> {
    let (now, seed) = (state.stamp.now(), 0);
    View::new(state, db, now, now.time, seed).key_info(key).map(|info| info.type_name)
}

/// Returns whether a waiter should be retried for a key of type `kind`. This is the case if it
/// is waiting for that type or for a missing key, or if it wakes whenever one of its keys changes
/// or is deleted.
fn awaits_type(state: &State, waiter_id: u64, kind: Option<TypeName>) -> bool {
    let spec = state.waiters.get(waiter_id).and_then(|waiter| lookup(waiter.name()));
    let Some(Handler::Block { kind: awaited_type, awaits, .. }) = spec.map(|spec| spec.handler)
    else {
        return false;
    };
    match awaits {
        AwaitedKeys::AllWhileExisting => true,
        AwaitedKeys::Absent => kind.is_none_or(|kind| kind == awaited_type),
        AwaitedKeys::All | AwaitedKeys::First => kind == Some(awaited_type),
    }
}
