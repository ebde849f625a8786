//! Checks the messages that subscribers received against the log.
//!
//! After a subscription is confirmed, the connection must receive exactly the messages that the log
//! holds for it, once each and in log order. A client that unsubscribed must have received all of
//! them. If the connection broke, the last messages may be missing.

use std::collections::BTreeMap;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::value::Value;
use crate::history::{ConnectionId, SubscriptionRecord};
use crate::model::Model;

/// Checks the messages of every subscriber connection.
pub fn check(
    subscriptions: &[SubscriptionRecord],
    log: &BTreeMap<u64, LogRecord>,
) -> Vec<Violation> {
    if subscriptions.is_empty() {
        return Vec::new();
    }
    let mut model = Model::default();
    for (index, record) in log {
        if model.apply(*index, &record.payload, record.revision).is_err() {
            return Vec::new(); // the log checker reports this
        }
    }
    let mut connections: BTreeMap<ConnectionId, SubscriptionRecord> = BTreeMap::new();
    for record in subscriptions {
        let Some(all) = connections.get_mut(&record.connection) else {
            connections.insert(record.connection, record.clone());
            continue;
        };
        all.messages.extend_from_slice(&record.messages);
        all.is_complete = record.is_complete;
    }
    connections
        .values()
        .filter_map(|all| check_connection(all, model.expected_messages(all.connection)))
        .collect()
}

fn check_connection(record: &SubscriptionRecord, expected: &[Value]) -> Option<Violation> {
    let received = &record.messages;
    let differs = received.iter().zip(expected).position(|(actual, from_log)| actual != from_log);
    let describe = |from: &[Value], at: usize| {
        from.get(at).map_or_else(|| "nothing".to_owned(), Value::readable)
    };
    let at = match differs {
        Some(at) => at,
        None if received.len() > expected.len() => expected.len(),
        None if record.is_complete && received.len() < expected.len() => received.len(),
        None => return None,
    };
    let text = format!(
        "{} on n{}, message {}: received {}, but expected {}",
        record.client,
        record.connection.node,
        at + 1,
        describe(received, at),
        describe(expected, at)
    );
    Some(Violation::new("messages", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Missing, duplicated, reordered and unexpected messages are violations. Only a broken
    /// connection may miss its last messages.
    #[test]
    fn received_messages_must_match_the_log() {
        let all = |text: &str| -> Vec<Value> {
            text.chars().map(|one| Value::Simple(one.to_string())).collect()
        };
        let expected = all("abc");
        let is_violation = |received: &str, is_complete: bool| {
            let connection = ConnectionId { node: 1, incarnation: 1, client: 1 };
            let messages = all(received);
            let one =
                SubscriptionRecord { client: "c1".to_owned(), connection, messages, is_complete };
            check_connection(&one, &expected).is_some()
        };
        assert!(
            !is_violation("abc", true) && !is_violation("abc", false) && !is_violation("ab", false)
        );
        for received in ["ab", "ac", "abbc", "bac", "abcd", "xbc", "bc"] {
            assert!(is_violation(received, true), "{received}");
        }
        assert!(is_violation("ac", false) && is_violation("abcc", false));
    }
}
