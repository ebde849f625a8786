//! The model of Pub/Sub.

use std::collections::{BTreeMap, BTreeSet};

use super::command::error;
use crate::history::ConnectionId;
use crate::history::value::{Argv, Value};

/// The subscriptions of each connection, and the messages that it must receive.
#[derive(Debug, Clone, Default)]
pub(super) struct Channels {
    /// Each connection's subscriptions, as `(is_pattern, text)`. Every pattern that the workloads
    /// use has a single `*`, at the end.
    subscriptions: BTreeMap<ConnectionId, BTreeSet<(bool, Vec<u8>)>>,
    expected_messages: BTreeMap<ConnectionId, Vec<Value>>,
    /// Whether keyspace notifications for expired keys are enabled.
    pub(super) notify_expired: bool,
}

/// Returns whether these are the calls that a node logs when a connection closes.
pub fn is_disconnect(calls: &[Argv]) -> bool {
    let names: [&[u8]; 3] = [b"UNSUBSCRIBE", b"PUNSUBSCRIBE", b"SUNSUBSCRIBE"];
    calls.len() == names.len() && calls.iter().zip(names).all(|(call, name)| *call == [name])
}

fn bulk(text: &[u8]) -> Value {
    Value::Bulk(text.to_vec())
}

impl Channels {
    /// Returns whether any connection of this node has a subscription.
    pub(super) fn has_node(&self, node: u64) -> bool {
        let of_node = |connection: &ConnectionId| connection.node == node;
        self.subscriptions
            .iter()
            .any(|(connection_id, names)| of_node(connection_id) && !names.is_empty())
    }

    /// Removes a node's subscriptions, after a restart or when its session expires.
    pub(super) fn forget_node(&mut self, node: u64) {
        self.subscriptions.retain(|connection, _| connection.node != node);
    }

    /// Returns the messages that a connection must have received.
    pub(super) fn expected_messages(&self, connection: ConnectionId) -> &[Value] {
        self.expected_messages.get(&connection).map_or(&[], Vec::as_slice)
    }

    /// Executes PUBLISH, or a command that subscribes or unsubscribes.
    pub(super) fn command(
        &mut self,
        connection_id: Option<ConnectionId>,
        name: &[u8],
        args: &[&[u8]],
    ) -> Value {
        let Some(caller) = connection_id else { return error("ERR the command has no caller") };
        let subscribed = self.subscriptions.entry(caller).or_default();
        let is_pattern = name.starts_with(b"P");
        match (name, args) {
            (b"PUBLISH", [channel, payload]) => return self.publish(channel, payload),
            (b"SUBSCRIBE" | b"PSUBSCRIBE", [text]) => {
                subscribed.insert((is_pattern, text.to_vec()));
            }
            (b"UNSUBSCRIBE" | b"PUNSUBSCRIBE", [text]) => {
                subscribed.remove(&(is_pattern, text.to_vec()));
            }
            (b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"SUNSUBSCRIBE", []) => {
                // these three are always logged together, and no client receives the reply
                subscribed.clear();
                return Value::Nil;
            }
            _ => return error("ERR unsupported by the model"),
        }
        let count = subscribed.len() as i64;
        let text = args.first().map_or(Value::Nil, |text| bulk(text));
        Value::Array(vec![bulk(&name.to_ascii_lowercase()), text, Value::Int(count)])
    }

    /// Publishes an `expired` notification for each key in order, if enabled.
    pub(super) fn publish_expired(&mut self, keys: &[Vec<u8>]) {
        if self.notify_expired {
            keys.iter().for_each(|key| drop(self.publish(b"__keyevent@0__:expired", key)));
        }
    }

    fn publish(&mut self, channel: &[u8], payload: &[u8]) -> Value {
        let mut receivers = 0;
        for (connection, subscribed) in &self.subscriptions {
            // A connection receives the channel message first, then those for its patterns.
            for (is_pattern, text) in subscribed {
                let start = text.strip_suffix(b"*").unwrap_or(text);
                let message = match is_pattern {
                    false if text == channel => {
                        vec![bulk(b"message"), bulk(channel), bulk(payload)]
                    }
                    true if channel.starts_with(start) => {
                        vec![bulk(b"pmessage"), bulk(text), bulk(channel), bulk(payload)]
                    }
                    _ => continue,
                };
                receivers += 1;
                self.expected_messages.entry(*connection).or_default().push(Value::Array(message));
            }
        }
        Value::Int(receivers)
    }
}
