//! Checks the messages that a subscriber receives from the publishers of other shards.
//!
//! * Each message is in the log of its publisher's shard, and matches the subscription.
//! * A connection receives the messages of one gateway at most once, and in the order of that log.
//! * Between two shards without faults, no message is lost.
//!
//! `check/messages.rs` checks the messages from the subscriber's own shard.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::ShardObserver;
use crate::base::Violation;
use crate::check::observer::LogRecord;
use crate::check::unlogged_messages::as_publish;
use crate::history::value::{Value, slices};
use crate::history::{ConnectionId, Operation, SubscriptionRecord};
use crate::model::Model;
use crate::plan::{Layout, Plan};

/// Shards without faults are linked this long after both have their slots.
const LINKED_AFTER: Duration = Duration::from_secs(2);
/// A link without faults delivers a message within this time after the reply to its `PUBLISH`.
const DELIVERED_WITHIN: Duration = Duration::from_millis(100);

/// A message that a client has sent. Its payload is unique.
struct Publish<'a> {
    operation: &'a Operation,
    channel: &'a [u8],
    shard: usize,
    /// The position among the messages in the shard's log, if the message was applied.
    position: Option<usize>,
}

type Publishes<'a> = BTreeMap<&'a [u8], Publish<'a>>;

fn publishes<'a>(layout: &Layout, operations: &'a [Operation]) -> Publishes<'a> {
    let mut all = Publishes::new();
    for operation in operations {
        let shard = layout.shard_of(operation.connection.node);
        for (channel, payload) in operation.request.calls().iter().filter_map(as_publish) {
            all.insert(payload, Publish { operation, channel, shard, position: None });
        }
    }
    all
}

fn publish_of<'a>(all: &'a Publishes<'a>, message: &Value) -> Option<&'a Publish<'a>> {
    all.get(message.elements().last()?.bytes())
}

/// Returns the subscriptions on the nodes of `shard`, without the messages from other shards.
pub fn without_forwarded(
    layout: &Layout,
    shard: usize,
    operations: &[Operation],
    subscriptions: &[SubscriptionRecord],
) -> Vec<SubscriptionRecord> {
    let all = publishes(layout, operations);
    let local = subscriptions.iter().filter(|it| layout.shard_of(it.connection.node) == shard);
    let mut local: Vec<SubscriptionRecord> = local.cloned().collect();
    for record in &mut local {
        record.messages.retain(|it| publish_of(&all, it).is_none_or(|it| it.shard == shard));
    }
    local
}

/// Returns a violation for the first subscriber that has a wrong or a missing message. `shards` and
/// `logs` have one element for each shard.
pub fn check(
    plan: &Plan,
    operations: &[Operation],
    subscriptions: &[SubscriptionRecord],
    shards: &[ShardObserver],
    logs: &[&BTreeMap<u64, LogRecord>],
) -> Option<Violation> {
    let layout = &shards.first().filter(|_| !subscriptions.is_empty())?.layout;
    let (mut all, mut count) = (publishes(layout, operations), 0);
    for log in logs {
        let mut model = Model::default();
        for (index, record) in *log {
            // The log checker reports an entry that cannot be applied.
            let executed = record.apply_to(&mut model, *index).ok()?;
            let calls = executed.iter().filter(|it| it.reply.is_some()).flat_map(|it| &it.calls);
            for (_, payload) in calls.filter_map(as_publish) {
                count += 1;
                all.get_mut(payload)?.position = Some(count);
            }
        }
    }
    let linked = |observer: &ShardObserver| {
        let has_faults = plan.faults.iter().any(|planned| planned.shard == observer.shard);
        let assigned_at = observer.assigned_at().filter(|_| !has_faults);
        assigned_at.map_or(Duration::MAX, |at| at + LINKED_AFTER)..observer.membership().end
    };
    let linked: Vec<_> = shards.iter().map(linked).collect();
    let mut subscribers: BTreeMap<ConnectionId, Subscriber<'_>> = BTreeMap::new();
    subscriptions.iter().find_map(|record| {
        let subscriber = subscribers.entry(record.connection).or_insert_with(|| {
            Subscriber::new(record.connection, layout.shard_of(record.connection.node), operations)
        });
        let problem = subscriber.check_next(record, &all, &linked)?;
        let text = format!("{} on n{}: {problem}", record.client, record.connection.node);
        Some(Violation::new("messages", text))
    })
}

/// One connection, whose subscriptions are checked in order.
struct Subscriber<'a> {
    shard: usize,
    /// The remaining requests that begin and end its subscriptions.
    requests: std::vec::IntoIter<&'a Operation>,
    /// The position of the last message from each (node, incarnation).
    last_positions: BTreeMap<(u64, u64), usize>,
}

impl<'a> Subscriber<'a> {
    fn new(connection: ConnectionId, shard: usize, operations: &'a [Operation]) -> Self {
        let own = operations.iter().filter(|it| it.connection == connection);
        let requests: Vec<_> = own.filter(|it| it.request.name().ends_with(b"SUBSCRIBE")).collect();
        Self { shard, requests: requests.into_iter(), last_positions: BTreeMap::new() }
    }

    /// Describes the first problem of the connection's next subscription. `linked` has the period
    /// in which each shard's links are reliable.
    fn check_next(
        &mut self,
        record: &SubscriptionRecord,
        all: &Publishes<'_>,
        linked: &[Range<Duration>],
    ) -> Option<String> {
        let begin = self.requests.next().expect("each subscription begins with a request");
        let name = slices(&begin.request.calls()[0])[1];
        let matches = |publish: &Publish<'_>| match name.strip_suffix(b"*") {
            Some(prefix) => publish.channel.starts_with(prefix),
            None => publish.channel == name,
        };
        let mut received = Vec::new();
        for message in &record.messages {
            let Some(publish) = publish_of(all, message).filter(|it| it.shard != self.shard) else {
                continue;
            };
            let channel = message.elements().iter().nth_back(1).map(Value::bytes);
            let is_right = matches(publish) && channel == Some(publish.channel);
            let Some(position) = publish.position.filter(|_| is_right) else {
                return Some(format!("{} was not published to it", message.readable()));
            };
            let ConnectionId { node, incarnation, .. } = publish.operation.connection;
            if self.last_positions.insert((node, incarnation), position) >= Some(position) {
                return Some(format!("{} is repeated or out of order", message.readable()));
            }
            received.push(publish.position);
        }
        let end = self.requests.next().filter(|_| record.is_complete)?;
        let since = begin.returned?.max(linked[self.shard].start);
        let until = end.invoked.min(linked[self.shard].end);
        let is_due = |publish: &&Publish<'_>| {
            let Operation { invoked, returned, outcome, .. } = publish.operation;
            publish.shard != self.shard
                && matches(publish)
                && outcome.reply().is_some()
                && *invoked > since.max(linked[publish.shard].start)
                && returned
                    .is_some_and(|at| at + DELIVERED_WITHIN < until.min(linked[publish.shard].end))
        };
        let lost = all.values().filter(is_due).find(|it| !received.contains(&it.position))?;
        Some(format!("a message from another shard was lost: {}", lost.operation.readable()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::shard::tests::observers;
    use crate::check::test_history;
    use crate::history::{Outcome, Request};

    /// Node 7 publishes `a` and `b`, and its `c` is not applied. Node 1 has the subscriber.
    fn is_valid(received: &str, linked_ms: u64) -> bool {
        let request = |ms, name: &str, payload: &str| {
            let call = [name, "news", payload].into_iter().filter(|it| !it.is_empty());
            (ms, Request::Command(call.map(Vec::from).collect()), Outcome::Reply(Value::Int(0)))
        };
        let mut history = test_history(vec![
            request(10, "SUBSCRIBE", ""),
            request(20, "PUBLISH", "a"),
            request(30, "PUBLISH", "b"),
            request(40, "PUBLISH", "c"),
            request(500, "UNSUBSCRIBE", ""),
        ]);
        history[1..4].iter_mut().for_each(|it| it.connection.node = 7);
        history[3].outcome = Outcome::NotApplied(String::new());
        let mut all = publishes(&observers()[0].layout, &history);
        all.values_mut().zip([1, 2]).for_each(|(it, position)| it.position = Some(position));
        let message = |payload: u8| {
            Value::Array(
                [&b"message"[..], b"news", &[payload]].map(|it| Value::Bulk(it.into())).into(),
            )
        };
        let (connection, messages) =
            (history[0].connection, received.bytes().map(message).collect());
        let record =
            SubscriptionRecord { client: String::new(), connection, messages, is_complete: true };
        let linked = vec![Duration::from_millis(linked_ms)..Duration::MAX; 3];
        Subscriber::new(connection, 0, &history).check_next(&record, &all, &linked).is_none()
    }

    #[test]
    fn forwarded_messages_arrive_once_and_in_order() {
        assert!(is_valid("ab", 0) && is_valid("b", 25) && is_valid("", 1000));
        assert!(!is_valid("a", 0) && !is_valid("b", 0));
        for received in ["aab", "ba", "abc"] {
            assert!(!is_valid(received, 1000), "{received}");
        }
    }
}
