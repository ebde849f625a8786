//! Checks that a feed has every event once and in order. The log is not used.
//!
//! * Each consumer reads consecutive `seq` numbers, and all consumers read the same entries.
//! * Each entry has a cause that was not rejected or rolled back, and no entry is repeated.
//! * The order of the entries is consistent with the order of their causes in real time.
//! * A consumer that has reached the end of the feed has read every earlier event.
//!
//! FLUSHALL deletes the stream, so consumers may miss the entries before it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::Violation;
use crate::history::value::{Value, slices};
use crate::history::{Operation, Outcome};
use crate::trace::readable;

/// The feed of the messages on the channels that start with [`CHANNEL_PREFIX`].
pub const MESSAGE_FEED: &[u8] = b"feed:messages";
/// The feed of the events of the keys that start with [`KEY_PREFIX`].
pub const EVENT_FEED: &[u8] = b"feed:events";
/// The prefix of the recorded channels. Each message is unique.
pub const CHANNEL_PREFIX: &[u8] = b"news:";
/// The prefix of the recorded keys. Each key is set once with a TTL, and deleted at most once.
pub const KEY_PREFIX: &[u8] = b"event:";
/// The `COUNT` of each read. A consumer that gets fewer entries has reached the end.
pub const READ_COUNT: usize = 100;

/// The name of an event, and its message or key.
type Event<'a> = (&'a [u8], &'a [u8]);

/// The request that may have caused an event.
struct Cause<'a> {
    operation: &'a Operation,
    /// If the event certainly happened, the time by which it had.
    happened_by: Option<Duration>,
}

/// Returns a violation for the first entry that is missing, repeated or out of order.
pub fn check(operations: &[Operation]) -> Option<Violation> {
    [MESSAGE_FEED, EVENT_FEED].into_iter().find_map(|feed| {
        let text = check_feed(operations, feed).err()?;
        Some(Violation::new("feed", format!("{}: {text}", readable(feed))))
    })
}

/// Returns the entries in a reply to XREAD on one stream, as `(id, fields)`.
pub fn entries(reply: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    let entries = reply.elements().iter().filter_map(|stream| stream.elements().last());
    entries
        .flat_map(Value::elements)
        .filter_map(|it| it.elements().first().zip(it.elements().last()))
}

fn check_feed(operations: &[Operation], feed: &[u8]) -> Result<(), String> {
    let (entries, complete_until) = read_entries(operations, feed)?;
    let causes = causes(operations, feed);
    let (mut seen, mut last_invoked) = (BTreeSet::new(), Duration::ZERO);
    for entry in entries.values() {
        let subject = entry.field(if feed == MESSAGE_FEED { b"message" } else { b"key" });
        let event = (entry.field(b"event").bytes(), subject.bytes());
        if event.0 == b"flush" {
            continue;
        }
        let Some(cause) = causes.get(&event).filter(|_| seen.insert(event)) else {
            return Err(format!("{} is repeated, or did not happen", entry.readable()));
        };
        if cause.happened_by.is_some_and(|by| by < last_invoked) {
            return Err(format!("{} follows an event that happened later", entry.readable()));
        }
        last_invoked = last_invoked.max(cause.operation.invoked);
    }
    let flushes = operations.iter().filter(|it| it.request.name() == b"FLUSHALL");
    let flush_ends = flushes.filter_map(|flush| match flush.outcome {
        Outcome::Reply(_) => flush.returned,
        Outcome::Unknown(_) => Some(Duration::MAX),
        Outcome::NotApplied(_) => None,
    });
    let flushed_until = flush_ends.max();
    let missing = causes.iter().find(|(event, cause)| {
        let is_due = cause.happened_by.is_some_and(|by| by < complete_until);
        is_due && flushed_until < Some(cause.operation.invoked) && !seen.contains(*event)
    });
    missing.map_or(Ok(()), |((name, _), cause)| {
        Err(format!("the event {} is missing for {}", readable(name), cause.operation.readable()))
    })
}

/// Returns the entries that consumers read, by `seq`, and the last time at which a consumer sent a
/// read that reached the end of the feed.
fn read_entries<'a>(
    operations: &'a [Operation],
    feed: &[u8],
) -> Result<(BTreeMap<i64, &'a Value>, Duration), String> {
    let (mut all, mut complete_until) = (BTreeMap::new(), Duration::ZERO);
    let mut last_read: BTreeMap<&str, i64> = BTreeMap::new();
    for operation in operations {
        let reads = operation
            .results()
            .filter(|(call, _)| matches!(slices(call)[..], [b"XREAD", .., key, _] if key == feed));
        for (_, reply) in reads {
            let last = last_read.entry(&operation.client).or_default();
            for (_, entry) in entries(reply) {
                let sequence = entry.field(b"seq").number().unwrap_or(0);
                let is_flush_all = entry.field(b"event").bytes() == b"flush"
                    && entry.field(b"db").number().is_none_or(|db| db == -1);
                let is_next = sequence == *last + 1 || is_flush_all && sequence > *last;
                if !is_next || *all.entry(sequence).or_insert(entry) != entry {
                    let (client, entry) = (&operation.client, entry.readable());
                    return Err(format!(
                        "{client} read the unexpected entry {entry} after seq {last}"
                    ));
                }
                *last = sequence;
            }
            if entries(reply).count() < READ_COUNT {
                complete_until = operation.invoked;
            }
        }
    }
    Ok((all, complete_until))
}

/// Returns the events that the feed may contain.
fn causes<'a>(operations: &'a [Operation], feed: &[u8]) -> BTreeMap<Event<'a>, Cause<'a>> {
    let mut causes: BTreeMap<Event<'a>, Cause<'a>> = BTreeMap::new();
    for operation in operations.iter().filter(|it| !matches!(it.outcome, Outcome::NotApplied(_))) {
        let reply = operation.outcome.reply();
        if reply.is_some() && operation.results().next().is_none() {
            continue; // WATCH aborted the transaction
        }
        let happened_by = reply.and(operation.returned);
        let cause = || Cause { operation, happened_by };
        let is_recorded = |key: &[u8]| feed == EVENT_FEED && key.starts_with(KEY_PREFIX);
        for call in operation.request.calls() {
            match slices(call)[..] {
                [b"PUBLISH", to, message]
                    if feed == MESSAGE_FEED && to.starts_with(CHANNEL_PREFIX) =>
                {
                    causes.insert((b"message", message), cause());
                }
                [b"SET", key, ..] if is_recorded(key) => {
                    causes.insert((b"set", key), cause());
                    causes.insert((b"expire", key), cause());
                    causes.insert((b"expired", key), Cause { operation, happened_by: None });
                }
                // If DEL does not find the key, the key has expired.
                [b"DEL", key] if is_recorded(key) && reply == Some(&Value::Int(0)) => {
                    causes.entry((b"expired", key)).and_modify(|it| it.happened_by = happened_by);
                }
                [b"DEL", key] if is_recorded(key) => {
                    causes.insert((b"del", key), cause());
                    if reply.is_some() {
                        causes.remove(&(&b"expired"[..], key));
                    }
                }
                _ => {}
            }
        }
    }
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;
    use crate::history::Request;

    /// Checks a feed with these `(seq, message)` pairs, after `a` and then `b` were published, `c`
    /// was rejected, and `d` had an unknown outcome.
    fn is_valid(feed: &[(&str, &str)]) -> bool {
        let entry = |(sequence, message): &(&str, &str)| {
            let fields = ["seq", sequence, "event", "message", "message", message];
            let fields = Value::Array(fields.map(|it| Value::Bulk(it.into())).into());
            Value::Array(vec![Value::Nil, fields])
        };
        let stream = Value::Array(vec![Value::Nil, Value::Array(feed.iter().map(entry).collect())]);
        let publish = |message: &[u8]| Request::command([b"PUBLISH", b"news:0", message]);
        let read = Request::command([b"XREAD", b"STREAMS", MESSAGE_FEED, b"0"]);
        let history = vec![
            (0, publish(b"a"), Outcome::Reply(Value::Int(0))),
            (10, publish(b"b"), Outcome::Reply(Value::Int(0))),
            (20, publish(b"c"), Outcome::NotApplied(String::new())),
            (30, publish(b"d"), Outcome::Unknown(String::new())),
            (40, read, Outcome::Reply(Value::Array(vec![stream]))),
        ];
        check(&test_history(history)).is_none()
    }

    #[test]
    fn every_event_must_appear_once_and_in_order() {
        let (a, b) = (("1", "a"), ("2", "b"));
        assert!(is_valid(&[a, b]) && is_valid(&[a, b, ("3", "d")]));
        assert!(!is_valid(&[a]), "an event is missing");
        assert!(!is_valid(&[a, ("3", "b")]), "seq has a gap");
        assert!(!is_valid(&[("1", "b"), ("2", "a")]), "the order is wrong");
        assert!(!is_valid(&[a, b, ("3", "b")]) && !is_valid(&[a, b, ("3", "c")]));
    }
}
