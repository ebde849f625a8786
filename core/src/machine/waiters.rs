//! Turns a blocked command into a waiter, and ends the waiters that are not served (`blocking.rs`).
//!
//! A waiter ends when log time reaches its deadline, when CLIENT UNBLOCK targets it,
//! when its connection closes, or when its gateway restarts or the gateway's session expires.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Invocation, Outcome, Sink};
use crate::acl::DEFAULT;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::base::stamp::{NEVER, UnixMillis};
use crate::commands::lookup;
use crate::entry::{self, Request, UnblockMode};
use crate::shard::Rejection;
use crate::spec::AwaitedKeys;
use crate::state::State;
use crate::state::ready::signal_all;
use crate::state::tables::sessions::{RequestResult, record_waiter_result};
use crate::state::waiters::{RequestSource, Waiter};
use crate::txn::{Handler, Wait};

const UNBLOCKED: ReplyError =
    ReplyError::from_static("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// Converts an optional time to the representation in `Waiter`, which uses `NEVER` for `None`.
pub(super) fn to_waiter_time(time: Option<UnixMillis>) -> u64 {
    time.map_or(NEVER, |time| time.0.min(NEVER - 1))
}

/// Reports the outcome of the blocked command `name`, if its client is connected to this node.
pub(super) fn send_outcome(
    (source, name): (RequestSource, &[u8]),
    outcome: Outcome<'_>,
    sink: &mut dyn Sink,
) {
    if sink.is_local_gateway(source.node, source.incarnation) {
        let error = match &outcome {
            Outcome::Reply(Reply::Error(error)) => Some(error.clone()),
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

/// Queues a request that found no data as a waiter on its keys.
pub(super) fn register_waiter(
    state: &mut State,
    invocation: Invocation<'_>,
    argv: &[&[u8]],
    wait: &Wait,
) {
    let Invocation { principal, spec, db, source, .. } = invocation;
    let stored_argv: Option<Vec<&[u8]>> =
        wait.retry_argv.as_ref().map(|args| args.iter().map(Vec::as_slice).collect());
    let argv = stored_argv.as_deref().unwrap_or(argv);
    let Handler::Block { awaits, .. } = spec.handler else {
        unreachable!("only a blocking handler can wait")
    };
    let count = if awaits == AwaitedKeys::First { 1 } else { usize::MAX };
    let keys: Vec<_> = spec.keys.extract(argv).take(count).collect();
    let mut waiter = Waiter::new(source, db, argv, to_waiter_time(wait.until), &keys, awaits);
    waiter.retry_at = to_waiter_time(wait.retry_at);
    waiter.user = principal.map(|principal| Box::from(principal.user));
    state.add_waiter(waiter);
    coverage::reached(Mark::Blocked);
}

/// Returns a request of the gateway `node` that has just blocked, with the arguments of its waiter. They
/// have the ID that `$` stood for, so that a repeated `XREAD` misses no entry.
pub(super) fn encode_as_waiting(state: &State, node: u64, request: &Request<'_>) -> Vec<u8> {
    let Request { principal, password, no_touch, client, latest, .. } = *request;
    let waiter_id = state.waiters.of_client(node, client).into_iter().max();
    // A ONCE request must keep its arguments.
    let waiter = waiter_id.and_then(|id| state.waiters.get(id)).filter(|_| request.once.is_none());
    let Some(waiter) = waiter else { return request.encoded.to_vec() };
    let argv: Vec<&[u8]> = waiter.argv.iter().map(|argument| &**argument).collect();
    let command =
        |it: &mut Vec<u8>| entry::push_command(it, client, latest, waiter.db as u16, &argv);
    let as_user = |it: &mut Vec<u8>| match principal {
        Some(principal) => entry::push_as(it, principal, password, command),
        None => command(it),
    };
    let mut encoded = Vec::new();
    entry::push_named(&mut encoded, request.client_name().unwrap_or_default(), |it| {
        if no_touch { entry::push_no_touch(it, as_user) } else { as_user(it) }
    });
    encoded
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
