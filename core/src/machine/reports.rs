//! Reports to the [`Sink`] what a request has done besides its reply: commands that ran, tracked keys, messages, denials and changed users.

use alloc::vec::Vec;

use super::{Run, Sink, StateMachine};
use crate::base::canary::{Canary, is_planted};
use crate::base::error::ReplyError;
use crate::base::reply::Reply;
use crate::script::report::ScriptReport;
use crate::spec::CommandSpec;
use crate::state::pubsub::{Delivery, Subscriber};
use crate::txn::{Blocking, Handler};

/// Capacity for messages that is kept between requests.
const DELIVERIES_KEPT: usize = 1024;

/// A command of this node's gateway that has run, alone or in a transaction. A blocking command is reported after its first attempt.
#[derive(Clone, Copy, Debug)]
pub struct Ran<'a> {
    /// The client that sent it.
    pub client: u64,
    /// The selected database.
    pub db: usize,
    /// Its entry in the table.
    pub spec: &'static CommandSpec<Handler>,
    /// Its arguments.
    pub argv: &'a [&'a [u8]],
    /// Its error reply, if it failed.
    pub error: Option<&'a ReplyError>,
    /// The calls and log lines of a script. The report is empty for other commands.
    pub script: &'a ScriptReport,
}

impl StateMachine {
    /// Sets whether script reports list the calls, for MONITOR. A restore resets it.
    pub const fn hear_scripts(&mut self, hears: bool) {
        self.state.local.monitor_scripts(hears);
    }

    /// Sets whether [`Sink::touched`] reports the keys that requests read and change. A restore resets it.
    pub const fn hear_touched(&mut self, hears: bool) {
        self.state.local.tracking.hear(hears);
    }

    /// Reports the keys that were read and changed since the last call. `by` is the client, if it is one of this node.
    pub(super) fn report_touched(&mut self, by: Option<u64>, sink: &mut dyn Sink) {
        if !self.state.local.tracking.is_empty() {
            let touched = self.state.local.tracking.take();
            sink.touched(by, &touched, self);
        }
    }

    /// Reports a command that has run, if there is a sink for it, and clears its script report.
    pub(super) fn report_command(
        &mut self,
        run: Run<'_>,
        argv: &[&[u8]],
        outcome: &Blocking,
        sink: Option<&mut dyn Sink>,
    ) {
        let error = match outcome {
            Blocking::Done(Reply::Error(error)) => Some(error),
            _ => None,
        };
        let Run { spec, db, source, .. } = run;
        let script = &mut self.state.local.script_report;
        if let Some(sink) = sink {
            sink.ran(&Ran { client: source.client, db, spec, argv, error, script });
        }
        if !script.is_empty() {
            script.clear();
        }
    }

    /// Reports the denials and the changed users of the last request.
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

    /// Whether this replica answers the clients of a node's current incarnation.
    pub(super) fn is_local_node(&self, node: u64, sink: &dyn Sink) -> bool {
        self.gateway(node).is_some_and(|gateway| sink.wants(node, gateway.incarnation))
    }

    /// Addresses the messages that were just published to those of this node's clients that are subscribed now.
    #[inline]
    pub(super) fn gather_deliveries(&mut self, sink: &dyn Sink) {
        if self.state.has_published() {
            self.address_messages(sink);
        }
    }

    #[inline(never)]
    fn address_messages(&mut self, sink: &dyn Sink) {
        let local =
            self.gateways().filter(|(node, gateway)| sink.wants(*node, gateway.incarnation));
        let nodes: Vec<u64> = local.map(|(node, _)| node).collect();
        self.state.take_messages(&nodes, &mut self.deliveries);
    }

    /// Sends the gathered messages, and reports denials, changed users and subscribers that have missed a message.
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
            let (node, message) = (delivery.node, delivery.message());
            for client in delivery.clients.iter().copied() {
                (0..copies).for_each(|_| sink.message(Subscriber { node, client }, &message));
            }
        }
        self.deliveries.shrink_to(DELIVERIES_KEPT);
        for subscriber in self.state.take_missed() {
            if self.is_local_node(subscriber.node, sink) {
                sink.cut_off(subscriber);
            }
        }
    }
}

/// Returns how often each message is sent, which is once unless a bug is injected.
fn inject_delivery_bugs(deliveries: &mut [Delivery], applied: u64) -> usize {
    if is_planted(Canary::MessagesTurned) {
        deliveries.reverse();
    }
    match applied % 5 {
        0 if is_planted(Canary::MessageSkipped) => 0,
        0 if is_planted(Canary::MessageTwice) => 2,
        _ => 1,
    }
}
