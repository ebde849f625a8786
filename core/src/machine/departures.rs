//! Removes what clients leave behind in the state when the log records that they are gone.

use super::Sink;
use super::jobs::return_jobs_of;
use super::pops::{await_reports, cancel_pending_pop};
use super::waiters::{cancel_waiters, end_waiter};
use crate::base::canary::{Canary, is_injected};
use crate::entry::UnblockMode;
use crate::state::pubsub::Subscriber;
use crate::state::tables::suspended_clients::end_suspensions;
use crate::state::{State, load};

/// Which clients of a node are gone, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Gone {
    /// The connection of one client has closed. If `is_unanswered` is set, the client has never
    /// received the job that it holds.
    Connection { client: u64, is_unanswered: bool },
    /// The process of all clients has ended.
    Process,
    /// The session of this incarnation has expired. Its process may still be running.
    Session { incarnation: u64 },
}

/// Removes the clients of `node` that are gone, between two requests. The caller must serve the
/// remaining waiters afterwards.
pub(super) fn remove_clients(state: &mut State, node: u64, gone: Gone, sink: &mut dyn Sink) {
    let client = if let Gone::Connection { client, .. } = gone { Some(client) } else { None };
    end_suspensions(state, node, client);
    load::interrupt(state, node, client);
    end_waiters(state, node, client, sink);
    end_subscriptions(state, node, gone, sink);
    return_jobs(state, node, gone, sink);
}

fn end_waiters(state: &mut State, node: u64, client: Option<u64>, sink: &mut dyn Sink) {
    let Some(client) = client else { return cancel_waiters(state, node, sink) };
    for waiter_id in state.waiters.of_client(node, client) {
        end_waiter(state, waiter_id, UnblockMode::Disconnected, sink);
    }
}

fn end_subscriptions(state: &mut State, node: u64, gone: Gone, sink: &mut dyn Sink) {
    match gone {
        // The gateway unsubscribes a closed connection at once, whereas it delays this departure
        // for a client that holds a job.
        Gone::Connection { .. } => {}
        Gone::Process if is_injected(Canary::SubscriptionsSurviveRestart) => {}
        Gone::Process => drop(state.unsubscribe_node(node)),
        Gone::Session { incarnation } => {
            let subscribers = state.unsubscribe_node(node);
            if sink.is_local_gateway(node, incarnation) {
                subscribers.into_iter().for_each(|subscriber| sink.messages_lost(subscriber));
            }
        }
    }
}

fn return_jobs(state: &mut State, node: u64, gone: Gone, sink: &mut dyn Sink) {
    match gone {
        Gone::Connection { client, is_unanswered } => {
            if is_unanswered {
                cancel_pending_pop(state, Subscriber { node, client }, sink);
            }
            return_jobs_of(state, node, Some(client), sink);
        }
        Gone::Process if is_injected(Canary::JobsKeptAfterRestart) => {}
        Gone::Process | Gone::Session { .. } => {
            await_reports(state, node, sink);
            return_jobs_of(state, node, None, sink);
        }
    }
}
