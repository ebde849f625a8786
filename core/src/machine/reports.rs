//! Reports a request's side effects to the [`Sink`]: executed commands, tracked keys, messages, ACL
//! denials and user changes.

use alloc::vec::Vec;

use super::{Invocation, Sink, StateMachine};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::script::report::ScriptReport;
use crate::spec::CommandSpec;
use crate::state::pubsub::{Delivery, Subscriber};
use crate::txn::{Blocking, Handler};

/// The capacity that the delivery buffer keeps between requests.
const RETAINED_DELIVERY_CAPACITY: usize = 1024;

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

impl StateMachine {
    /// Sets whether script reports include each call, for MONITOR. Restoring a snapshot resets this
    /// flag.
    pub const fn set_script_monitoring(&mut self, enabled: bool) {
        self.state.local.monitor_scripts(enabled);
    }

    /// Sets whether [`Sink::keys_touched`] reports the keys that requests read and change.
    /// Restoring a snapshot resets this flag.
    pub const fn set_key_tracking(&mut self, enabled: bool) {
        self.state.local.tracking.set_enabled(enabled);
    }

    /// Sets whether [`Sink::message_published`] is called. Restoring a snapshot resets this flag.
    pub const fn set_message_observation(&mut self, enabled: bool) {
        self.state.local.messages.set_enabled(enabled);
    }

    /// Reports the keys that were read and changed since the last call. `client` is set only for a
    /// local client.
    pub(super) fn report_touched(&mut self, client: Option<u64>, sink: &mut dyn Sink) {
        if !self.state.local.tracking.is_empty() {
            let touched = self.state.local.tracking.take();
            sink.keys_touched(client, &touched, self);
        }
    }

    /// Reports an executed command to `sink`, if given, and clears the script report.
    pub(super) fn report_command(
        &mut self,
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
        let script = &mut self.state.local.script_report;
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
    pub(super) fn report_users(&mut self, sink: &mut dyn Sink) {
        for denial in self.state.take_denials(0) {
            if self.is_local_node(denial.node, sink) {
                sink.denied(&denial);
            }
        }
        for changed in self.state.take_changed_users() {
            sink.user_changed(&changed, self.state.stamp.time);
        }
    }

    /// Returns whether this replica serves the clients of a node's current incarnation.
    pub(super) fn is_local_node(&self, node: u64, sink: &dyn Sink) -> bool {
        self.gateway(node).is_some_and(|gateway| sink.is_local_gateway(node, gateway.incarnation))
    }

    /// Queues the newly published messages for the local clients that are currently subscribed.
    #[inline]
    pub(super) fn gather_deliveries(&mut self, sink: &dyn Sink) {
        if self.state.has_published() {
            self.collect_local_messages(sink);
        }
    }

    #[inline(never)]
    fn collect_local_messages(&mut self, sink: &dyn Sink) {
        let local = self
            .gateways()
            .filter(|(node, gateway)| sink.is_local_gateway(*node, gateway.incarnation));
        let nodes: Vec<u64> = local.map(|(node, _)| node).collect();
        self.state.take_messages(&nodes, &mut self.deliveries);
    }

    /// Delivers the queued messages. Also reports ACL denials, user changes, and subscribers that
    /// have missed a message.
    #[inline]
    pub(super) fn deliver(&mut self, sink: &mut dyn Sink) {
        if !self.deliveries.is_empty() || self.state.has_reports() {
            self.deliver_all(sink);
        }
    }

    #[inline(never)]
    fn deliver_all(&mut self, sink: &mut dyn Sink) {
        self.report_users(sink);
        let copies = inject_delivery_bugs(&mut self.deliveries, self.state.applied);
        for delivery in self.deliveries.drain(..) {
            match delivery {
                Delivery::Subscribed { node, clients, published, pattern } => {
                    let message = published.to_reply(pattern.as_deref());
                    for client in clients {
                        (0..copies)
                            .for_each(|_| sink.message(Subscriber { node, client }, &message));
                    }
                }
                Delivery::Observed(message) => {
                    sink.message_published(message.as_deref(), &self.state);
                }
            }
        }
        self.state.local.messages.record_delivery();
        self.deliveries.shrink_to(RETAINED_DELIVERY_CAPACITY);
        for subscriber in self.state.take_missed() {
            if self.is_local_node(subscriber.node, sink) {
                sink.messages_lost(subscriber);
            }
        }
    }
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
