//! Blocking commands: registering, serving and removing waiters.
//!
//! Waiters are served in arrival order. They are served in the same apply step as the request that
//! made their key ready, once that whole request (which may be a transaction or script) has
//! finished. Serving one waiter can make another key ready (BLMOVE). As in Redis 7.2 and later, a
//! waiter is served by running its command again, so a command with several keys uses the first
//! non-empty key. Once serving has taken as much work as one command may, the next entry continues
//! it.
//!
//! A waiter is also removed when log time reaches its deadline, when CLIENT UNBLOCK targets it,
//! when its connection closes, or when its gateway restarts or the gateway's session expires.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::reports::{deliver, report_touched};
use super::request::execute;
use super::{Executor, Invocation, Outcome, Sink};
use crate::acl::{AclCaller, AclContext, DEFAULT};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::{DUE_WORK_MAX, EXCESS_INSTRUCTIONS_MAX};
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::commands::{lookup, resolve};
use crate::entry::aliases::RenamedCommands;
use crate::entry::{Principal, UnblockMode};
use crate::shard::Rejection;
use crate::spec::AwaitedKeys;
use crate::state::State;
use crate::state::departures::{is_waiter_reachable, next_lock_waiter};
use crate::state::ready::signal_all;
use crate::state::tables::sessions::{RequestResult, record_waiter_result, result_of};
use crate::state::users::{authorize, needs_acl_check};
use crate::state::waiters::{RequestSource, Waiter};
use crate::txn::{Blocking, Handler, View, Wait};
use crate::types::value::TypeName;

const UNBLOCKED: ReplyError =
    ReplyError::from_static("UNBLOCKED client unblocked via CLIENT UNBLOCK");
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
        let outcome = match permission {
            // the user may have lost the permission while blocked
            Err(error) if needs_acl_check => Err(error),
            _ => self
                .atomically(None, |executor| {
                    let start = executor.state.work().mark();
                    let outcome =
                        execute(executor.state, invocation, &argv, executor.sandbox, executor.sink);
                    if let Ok(Ok(Blocking::Done(reply))) = &outcome {
                        executor.state.work().write(reply.bytes());
                    }
                    // Only the last attempt is the same on all replicas.
                    *instructions = before + executor.state.work().instructions_since(start);
                    outcome
                })
                .unwrap_or_else(|rejection| Err(rejection.into_error())),
        };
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
        report_touched(
            self.state,
            self.sink.is_local_gateway(source.node, source.incarnation).then_some(source.client),
            self.sink,
        );
        coverage::reached(Mark::WaiterServed);
        // The injected bug excludes commands that move elements, because they could wake themselves
        // forever.
        if !is_injected(Canary::ServedTwice)
            || matches!(spec.handler, Handler::Block { awaits: AwaitedKeys::First, .. })
        {
            self.state.waiters_mut().remove(waiter_id);
        }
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

/// Converts an optional time to the representation in `Waiter`, which uses `NEVER` for `None`.
fn to_waiter_time(time: Option<UnixMillis>) -> u64 {
    time.map_or(NEVER, |time| time.0.min(NEVER - 1))
}

/// Reports the outcome of the blocked command `name`, if its client is connected to this node.
fn send_outcome((source, name): (RequestSource, &[u8]), outcome: Outcome<'_>, sink: &mut dyn Sink) {
    if sink.is_local_gateway(source.node, source.incarnation) {
        let error = match &outcome {
            Outcome::Reply(Reply::Error(error)) => Some(error.clone()),
            Outcome::NotServed(slot) => Some(Rejection::NotServed(*slot).into_error()),
            _ => None,
        };
        if let Some(error) = error
            && let Some(spec) = lookup(name)
        {
            sink.blocked_command_failed(spec, &error);
        }
        sink.served(source.sequence, source.position, outcome);
    }
}

/// Returns the reply of a blocking command that finds no data and is not allowed to block.
pub(super) fn empty_reply(argv: &[&[u8]]) -> Reply<'static> {
    match resolve(argv).map(|spec| spec.handler) {
        Ok(Handler::Block { empty_reply: empty, .. }) => empty.reply(),
        _ => Reply::Nil,
    }
}

/// Queues a request that found no data as a waiter on its keys.
pub(super) fn register_waiter(
    state: &mut State,
    (source, user): (RequestSource, Option<&[u8]>),
    db: usize,
    argv: &[&[u8]],
    wait: &Wait,
) {
    let stored_argv: Option<Vec<&[u8]>> =
        wait.retry_argv.as_ref().map(|args| args.iter().map(Vec::as_slice).collect());
    let argv = stored_argv.as_deref().unwrap_or(argv);
    let spec = resolve(argv).expect("the command has just run");
    let Handler::Block { awaits, .. } = spec.handler else {
        unreachable!("only a blocking handler can wait")
    };
    let count = if awaits == AwaitedKeys::First { 1 } else { usize::MAX };
    let keys: Vec<_> = spec.keys.extract(argv).take(count).collect();
    let mut waiter = Waiter::new(source, db, argv, to_waiter_time(wait.until), &keys, awaits);
    waiter.retry_at = to_waiter_time(wait.retry_at);
    waiter.user = user.map(Box::from);
    state.add_waiter(waiter);
    coverage::reached(Mark::Blocked);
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

/// Sends a timeout reply to as many of the waiters whose deadline has passed as one entry may.
pub(super) fn time_out_waiters(state: &mut State, sink: &mut dyn Sink) {
    let (now, start) = (state.stamp.time.0, state.work().mark());
    while let Some((_, waiter_id)) =
        state.waiters.first_deadline().filter(|(deadline, _)| *deadline <= now)
        && state.work().is_below(start, DUE_WORK_MAX)
    {
        coverage::reached(Mark::WaiterTimedOut);
        end_waiter(state, waiter_id, UnblockMode::Timeout, sink);
    }
}

/// Finds the waiters whose retry time has passed and marks their keys as ready.
pub(super) fn wake_waiters(state: &mut State) {
    let (now, start) = (state.stamp.time.0, state.work().mark());
    while let Some((_, waiter_id)) =
        state.waiters.first_retry().filter(|(retry_at, _)| *retry_at <= now)
        && state.work().is_below(start, DUE_WORK_MAX)
    {
        state.waiters_mut().set_retry_at(waiter_id, NEVER);
        let Some(waiter) = state.waiters.get(waiter_id) else { continue };
        state.work().write(waiter.used_bytes());
        let (db, keys) = (waiter.db, waiter.keys().to_vec());
        signal_all(state, db, &keys);
    }
}

/// Returns the ids of a client's waiters. `gateway` is `(node id, incarnation)`.
pub(super) fn waiters_of(state: &State, gateway: (u64, u64), client: u64) -> Vec<u64> {
    let mut waiter_ids = state.waiters.of_client(gateway.0, client);
    waiter_ids.retain(|waiter_id| {
        let waiter = state.waiters.get(*waiter_id);
        waiter.is_some_and(|waiter| waiter.source.incarnation == gateway.1)
    });
    waiter_ids
}

/// Cancels all waiters of a gateway that has restarted or whose session has expired, because no
/// client would receive their replies. If the gateway is still running, it notifies its
/// clients.
pub(super) fn cancel_waiters(state: &mut State, node: u64, sink: &mut dyn Sink) {
    let waiter_ids = state.waiters.of_node(node);
    if is_injected(Canary::GhostWaiters) {
        return;
    }
    for waiter_id in waiter_ids {
        coverage::reached(Mark::WaiterDropped);
        finish_waiter(state, waiter_id, Some(Outcome::SessionExpired), sink);
    }
}

/// Removes the waiters of `user` on all nodes except `node`. Those nodes close the user's
/// connections when they apply the entry, and later entries would overtake their reports.
pub(super) fn end_remote_waiters(state: &mut State, user: &[u8], node: u64, sink: &mut dyn Sink) {
    state.work().visit(state.waiters.len());
    let waiters = state.waiters.iter().filter(|(_, waiter)| {
        waiter.source.node != node && waiter.user.as_deref().unwrap_or(DEFAULT) == user
    });
    for waiter_id in waiters.map(|(waiter_id, _)| waiter_id).collect::<Vec<_>>() {
        end_waiter(state, waiter_id, UnblockMode::Disconnected, sink);
    }
}

pub(super) fn end_waiter(
    state: &mut State,
    waiter_id: u64,
    mode: UnblockMode,
    sink: &mut dyn Sink,
) {
    let reply = match mode {
        UnblockMode::Disconnected | UnblockMode::Unanswered => None,
        UnblockMode::Error => Some(Reply::Error(UNBLOCKED)),
        // even for commands that reply nil when they cannot block
        UnblockMode::Timeout => Some(Reply::NilArray),
    };
    finish_waiter(state, waiter_id, reply.map(Outcome::Reply), sink);
}

/// Removes a waiter that was not served. Its client gets `outcome`, if there is one.
pub(super) fn finish_waiter(
    state: &mut State,
    waiter_id: u64,
    outcome: Option<Outcome<'_>>,
    sink: &mut dyn Sink,
) {
    let Some(waiter) = state.waiters_mut().remove(waiter_id) else { return };
    state.work().insert(waiter.keys().len());
    state.work().write(waiter.used_bytes());
    record_waiter_result(state, waiter_id, |_| match &outcome {
        Some(Outcome::Reply(reply)) => RequestResult::Replied(reply.clone()),
        Some(Outcome::NotServed(slot)) if is_injected(Canary::RedirectRecorded) => {
            RequestResult::Replied(Reply::Error(Rejection::NotServed(*slot).into_error()))
        }
        // The request may run again, for example on the shard that gets its slot.
        _ => RequestResult::Interrupted,
    });
    if let Some(outcome) = outcome {
        send_outcome((waiter.source, waiter.name()), outcome, sink);
    }
}

/// Gives a waiter to the request from `source`. The previous client gets `error`.
pub(super) fn move_waiter(
    state: &mut State,
    waiter_id: u64,
    source: RequestSource,
    error: ReplyError,
    sink: &mut dyn Sink,
) {
    let Some(waiter) = state.waiters.get(waiter_id) else { return };
    send_outcome((waiter.source, waiter.name()), Outcome::Reply(Reply::Error(error)), sink);
    // The waiter may have been skipped while its previous gateway was unreachable.
    let (db, keys) = (waiter.db, waiter.keys().to_vec());
    signal_all(state, db, &keys);
    state.waiters_mut().set_source(waiter_id, source);
}
