//! Checks the messages that a node without peers has published without a log entry. There is no log
//! order to compare with, so the checks use the order of each connection and real time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::history::value::{Argv, Value};
use crate::history::{Operation, Outcome, Request, SubscriptionRecord};

/// Returns the channel and the payload of a PUBLISH command.
pub(super) fn as_publish(call: &Argv) -> Option<(&[u8], &[u8])> {
    match &call[..] {
        [name, channel, payload] if name == b"PUBLISH" => Some((channel, payload)),
        _ => None,
    }
}

fn payload_of(message: &Value) -> &[u8] {
    message.elements().last().map_or(&[], Value::bytes)
}

struct Publish<'a> {
    /// The index of the operation in the history.
    position: usize,
    operation: &'a Operation,
    channel: &'a [u8],
    is_unlogged: bool,
}

/// The messages that clients have sent, by their unique payloads.
pub(super) struct Publishes<'a> {
    operations: &'a [Operation],
    by_payload: BTreeMap<&'a [u8], Publish<'a>>,
}

impl<'a> Publishes<'a> {
    /// Collects the messages of a history. `logged` holds the payloads that are in the log.
    pub(super) fn new(operations: &'a [Operation], logged: &BTreeSet<Vec<u8>>) -> Self {
        let mut by_payload = BTreeMap::new();
        for (position, operation) in operations.iter().enumerate() {
            let may_have_run = !matches!(operation.outcome, Outcome::NotApplied(_));
            if may_have_run && !matches!(operation.request, Request::Once(..)) {
                for (channel, payload) in operation.request.calls().iter().filter_map(as_publish) {
                    let is_unlogged = operation.request.is_publish() && !logged.contains(payload);
                    by_payload
                        .insert(payload, Publish { position, operation, channel, is_unlogged });
                }
            }
        }
        Self { operations, by_payload }
    }

    /// Returns the PUBLISH commands that got a reply, but are not in the log.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = &Operation> {
        self.unlogged().map(|(_, it)| it.operation).filter(|it| it.outcome.reply().is_some())
    }

    fn unlogged(&self) -> impl Iterator<Item = (&&'a [u8], &Publish<'a>)> {
        self.by_payload.iter().filter(|(_, it)| it.is_unlogged)
    }

    /// Returns whether a received message was published without a log entry.
    pub(super) fn is_unlogged(&self, message: &Value) -> bool {
        self.by_payload.get(payload_of(message)).is_some_and(|it| it.is_unlogged)
    }

    /// Checks that no acknowledged message has overtaken an earlier one.
    pub(super) fn check_order(&self, record: &SubscriptionRecord) -> Result<(), String> {
        let (mut positions, mut last_invoked) = (BTreeMap::new(), Duration::ZERO);
        let received = record.messages.iter().filter_map(|it| self.by_payload.get(payload_of(it)));
        for Publish { position, operation, .. } in
            received.filter(|it| it.operation.outcome.reply().is_some())
        {
            if positions.insert(operation.connection, position) > Some(position)
                || operation.returned < Some(last_invoked)
            {
                return Err(format!("a later message arrived before {}", operation.readable()));
            }
            last_invoked = last_invoked.max(operation.invoked);
        }
        Ok(())
    }

    /// Checks that a connection has received each unlogged message once if it was subscribed, and
    /// otherwise not at all. A connection has one subscription at a time.
    pub(super) fn check_delivery(&self, record: &SubscriptionRecord) -> Result<(), String> {
        let is_change = |it: &&Operation| {
            it.connection == record.connection && it.request.name().ends_with(b"SUBSCRIBE")
        };
        let changes: Vec<&Operation> = self.operations.iter().filter(is_change).collect();
        let precedes = |one: &Operation, other: &Operation| {
            one.outcome.reply().is_some() && one.returned < Some(other.invoked)
        };
        for (payload, Publish { operation, channel, .. }) in self.unlogged() {
            let (mut must_arrive, mut may_arrive) = (false, false);
            for pair in changes.chunks(2).filter(|pair| subscribes_to(pair[0], channel)) {
                let (begin, end) = (pair[0], pair.get(1).filter(|it| it.outcome.reply().is_some()));
                must_arrive |=
                    precedes(begin, operation) && end.is_some_and(|end| precedes(operation, end));
                may_arrive |=
                    !precedes(operation, begin) && !end.is_some_and(|end| precedes(end, operation));
            }
            may_arrive &= operation.outcome.reply() != Some(&Value::Int(0));
            let count = record.messages.iter().filter(|it| payload_of(it) == *payload).count();
            if count < usize::from(must_arrive) || count > usize::from(may_arrive) {
                return Err(format!("{count} messages arrived for {}", operation.readable()));
            }
        }
        Ok(())
    }
}

fn subscribes_to(subscribe: &Operation, channel: &[u8]) -> bool {
    let mut names = subscribe.request.calls().iter().filter_map(|call| call.get(1));
    names.any(|name| {
        name.strip_suffix(b"*").map_or(name == channel, |start| channel.starts_with(start))
    })
}
