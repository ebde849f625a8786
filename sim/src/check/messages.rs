//! Checks the messages that subscribers received against the log.
//!
//! After a subscription is confirmed, the connection must receive exactly the messages that the log
//! holds for it, once each and in log order. A client that unsubscribed must have received all of
//! them. If the connection broke, the last messages may be missing. The messages that directly
//! precede the subscription in the log may come first.
//!
//! Only a node without peers and without shards may leave a message out of the log
//! (`unlogged_messages.rs`).

use std::collections::{BTreeMap, BTreeSet};

use super::observer::LogRecord;
use super::unlogged_messages::{Publishes, as_publish};
use crate::base::Violation;
use crate::history::value::Value;
use crate::history::{ConnectionId, Operation, SubscriptionRecord};
use crate::model::Model;
use crate::plan::{Fault, Plan, PlannedMemberChange};

/// Checks the messages of every subscriber connection.
pub fn check(
    plan: &Plan,
    operations: &[Operation],
    subscriptions: &[SubscriptionRecord],
    log: &BTreeMap<u64, LogRecord>,
) -> Vec<Violation> {
    if subscriptions.is_empty() && !operations.iter().any(|it| it.request.is_publish()) {
        return Vec::new();
    }
    let (mut model, mut logged) = (Model::default(), BTreeSet::new());
    for (index, record) in log {
        let Ok(requests) = record.apply_to(&mut model, *index) else {
            return Vec::new(); // the log checker reports this
        };
        let published = requests.iter().flat_map(|it| &it.calls).filter_map(as_publish);
        logged.extend(published.map(|(_, payload)| payload.to_vec()));
    }
    let (publishes, may_be_alone) =
        (Publishes::new(operations, &logged), may_have_one_member(plan));
    if let Some(operation) = publishes.acknowledged().next().filter(|_| !may_be_alone) {
        let text = format!("{}: acknowledged, but not in the log", operation.readable());
        return vec![Violation::new("durability", text)];
    }
    let mut connections: BTreeMap<ConnectionId, SubscriptionRecord> = BTreeMap::new();
    let mut counts: BTreeMap<ConnectionId, usize> = BTreeMap::new();
    for mut record in subscriptions.iter().cloned() {
        let count = counts.entry(record.connection).or_default();
        let from_log = record.messages.iter().filter(|message| !publishes.is_unlogged(message));
        let from_log: Vec<Value> = from_log.cloned().collect();
        let early = model.count_early(record.connection, *count, &from_log);
        *count += 1;
        // Only a broken connection can end before it has received all early messages.
        if early <= record.messages.len() || !record.is_complete {
            record.messages.drain(..early.min(record.messages.len()));
        }
        let Some(all) = connections.get_mut(&record.connection) else {
            connections.insert(record.connection, record);
            continue;
        };
        all.messages.extend_from_slice(&record.messages);
        all.is_complete = record.is_complete;
    }
    for all in connections.values_mut().filter(|_| may_be_alone) {
        if let Err(text) = publishes.check_order(all).and_then(|()| publishes.check_delivery(all)) {
            return vec![Violation::new("messages", format!("{}: {text}", all.client))];
        }
        all.messages.retain(|message| !publishes.is_unlogged(message));
    }
    connections
        .values()
        .filter_map(|all| check_connection(all, model.expected_messages(all.connection)))
        .collect()
}

fn may_have_one_member(plan: &Plan) -> bool {
    let removals = plan.faults.iter().filter(|it| {
        matches!(it.fault, Fault::ChangeMembership { change: PlannedMemberChange::Remove(_) })
    });
    !plan.is_sharded() && plan.nodes() - plan.header.spares <= 1 + removals.count() as u64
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
