//! Reports a request's side effects to the [`Sink`]: executed commands, tracked keys, messages, ACL
//! denials and user changes.

use alloc::vec::Vec;

use super::{Invocation, Sink};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::script::report::ScriptReport;
use crate::spec::CommandSpec;
use crate::state::State;
use crate::state::pubsub::{Delivery, Subscriber, has_published, route_messages};
use crate::txn::{Blocking, Handler};

/// A command that was executed for a local client, on its own or in a transaction. A blocking
/// command is reported after its first attempt.
#[derive(Clone, Copy, Debug)]
pub struct ExecutedCommand<'a> {
    /// The client that sent it.
    pub client: u64,
    /// The selected database.
    pub db: usize,
    /// Its entry in the command table.
    pub spec: &'static CommandSpec<Handler>,
    /// Its arguments.
    pub argv: &'a [&'a [u8]],
    /// Its error reply, if it failed.
    pub error: Option<&'a ReplyError>,
    /// The calls and log lines of a script. The report is empty for other commands.
    pub script: &'a ScriptReport,
}

/// Returns how many times to send each message: once, unless a bug is injected.
fn inject_delivery_bugs(deliveries: &mut [Delivery], applied: u64) -> usize {
    if is_injected(Canary::MessagesReversed) {
        deliveries.reverse();
    }
    match applied % 5 {
        0 if is_injected(Canary::MessageSkipped) => 0,
        0 if is_injected(Canary::MessageTwice) => 2,
        _ => 1,
    }
}

/// Reports the keys that were read and changed since the last call. `client` is set only for a
/// local client.
pub(super) fn report_touched(state: &mut State, client: Option<u64>, sink: &mut dyn Sink) {
    if !state.local.tracking.is_empty() {
        let touched = state.local.tracking.take();
        sink.keys_touched(client, &touched, state);
    }
}

/// Reports the keys and delivers the messages of a change that no client has made.
#[inline]
pub(super) fn report_changes(state: &mut State, sink: &mut dyn Sink) {
    report_touched(state, None, sink);
    gather_deliveries(state, sink);
    deliver(state, sink);
}

/// Reports an executed command to `sink`, if given, and clears the script report.
pub(super) fn report_command(
    state: &mut State,
    invocation: Invocation<'_>,
    argv: &[&[u8]],
    outcome: &Blocking,
    sink: Option<&mut dyn Sink>,
) {
    let error = match outcome {
        Blocking::Done(Reply::Error(error)) => Some(error),
        _ => None,
    };
    let Invocation { spec, db, source, .. } = invocation;
    let script = &mut state.local.script_report;
    if let Some(sink) = sink {
        sink.command_executed(&ExecutedCommand {
            client: source.client,
            db,
            spec,
            argv,
            error,
            script,
        });
    }
    if !script.is_empty() {
        script.clear();
    }
}

/// Reports the ACL denials and user changes of the last request.
pub(super) fn report_users(state: &mut State, sink: &mut dyn Sink) {
    for denial in state.request.acl.take_denials(0) {
        if is_local_node(state, denial.node, sink) {
            sink.denied(&denial);
        }
    }
    for changed in state.request.acl.take_changed_users() {
        sink.user_changed(&changed, state.stamp.time);
    }
}

/// Returns whether this replica serves the clients of a node's current incarnation.
pub(super) fn is_local_node(state: &State, node: u64, sink: &dyn Sink) -> bool {
    state
        .gateways
        .state_of(node)
        .is_some_and(|gateway| sink.is_local_gateway(node, gateway.incarnation))
}

/// Queues the newly published messages for the local clients that are currently subscribed.
#[inline(always)]
#[allow(clippy::inline_always)] // runs on every write, and usually only tests a flag
pub(super) fn gather_deliveries(state: &mut State, sink: &dyn Sink) {
    if has_published(state) {
        let gateways = state.gateways.states();
        let local = gateways.filter(|(node, it)| sink.is_local_gateway(*node, it.incarnation));
        route_messages(state, &local.map(|(node, _)| node).collect::<Vec<_>>());
    }
}

/// Delivers the queued messages. Also reports ACL denials, user changes, and subscribers that
/// have missed a message.
#[inline]
pub(super) fn deliver(state: &mut State, sink: &mut dyn Sink) {
    if state.request.has_reports() {
        deliver_all(state, sink);
    }
}

#[inline(never)]
fn deliver_all(state: &mut State, sink: &mut dyn Sink) {
    report_users(state, sink);
    let (mut deliveries, missed) = state.request.messages.take_routed();
    let copies = inject_delivery_bugs(&mut deliveries, state.applied);
    for delivery in deliveries {
        match delivery {
            Delivery::Subscribed { node, clients, published, pattern } => {
                let message = published.to_reply(pattern.as_deref());
                for client in clients {
                    (0..copies).for_each(|_| sink.message(Subscriber { node, client }, &message));
                }
            }
            Delivery::Observed(message) => {
                sink.message_published(message.as_deref(), state);
            }
            Delivery::Forwarded(message) => sink.forward_message(&message),
        }
    }
    state.local.messages.record_delivery();
    for subscriber in missed {
        if is_local_node(state, subscriber.node, sink) {
            sink.messages_lost(subscriber);
        }
    }
}
