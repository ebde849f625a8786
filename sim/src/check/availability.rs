//! Checks that, soon after all faults are healed, requests succeed promptly instead of being
//! rejected or timing out. Such a failure is a bug even if retries eventually succeed.
//!
//! There is one exception with unbounded clocks. If the leader was suspended together with its
//! clocks, log time lags behind the followers' estimate. If a key has expired according to that
//! estimate, a read of the key waits for log time to catch up. Its connection is closed if the key
//! keeps being rewritten with a TTL that is shorter than the lag.

use std::time::Duration;

use crate::base::Violation;
use crate::history::value::Value;
use crate::history::{
    CLOSED, HASH_PREFIX, Operation, Outcome, SubscriptionRecord, TRUNCATED_BY_CLIENT,
    slow_read_duration,
};
use crate::model::block_timeout_ms;

/// The time allowed after healing for elections, restarts and catching up.
const SETTLED_AFTER: Duration = Duration::from_secs(5);
/// The maximum latency once the cluster has settled, not counting the time that the client takes to
/// read the reply.
const ANSWERED_WITHIN: Duration = Duration::from_secs(3);

/// The prefixes of the keys that expire.
const EXPIRING_PREFIXES: [&[u8]; 4] = [b"short:", b"watched:", b"lock", HASH_PREFIX];

/// Checks the requests sent after healing. Applies only to runs in which all faults were healed.
pub fn check(
    operations: &[Operation],
    subscriptions: &[SubscriptionRecord],
    healed: Duration,
    bounded_clocks: bool,
) -> Vec<Violation> {
    let reads = operations.iter().filter(|it| !bounded_clocks && waits_for_log_time(it));
    let closed: Vec<_> = reads.map(|read| read.connection).collect();
    let mut later = operations.iter().filter(|operation| {
        operation.invoked > healed + SETTLED_AFTER
            && (operation.outcome.reply().is_some() || !closed.contains(&operation.connection))
    });
    let wrong = later
        .find_map(|operation| Some((operation, problem(operation, operations, subscriptions)?)));
    let text = |(operation, problem): (&Operation, String)| {
        format!("all faults were healed at {healed:?}, but {problem}: {}", operation.readable())
    };
    wrong.map(|wrong| Violation::new("availability", text(wrong))).into_iter().collect()
}

/// Checks that a shard without faults answers promptly, whatever happens to the other shards.
/// `stability.rs` reports its requests that get no reply.
pub fn check_undisturbed(
    operations: &[Operation],
    subscriptions: &[SubscriptionRecord],
) -> Option<Violation> {
    operations.iter().filter(|it| it.outcome.reply().is_some()).find_map(|operation| {
        let problem = problem(operation, operations, subscriptions)?;
        let text = format!("the shard had no faults, but {problem}: {}", operation.readable());
        Some(Violation::new("availability", text))
    })
}

/// Returns whether the operation is a read that may have timed out because log time lags.
fn waits_for_log_time(operation: &Operation) -> bool {
    let Outcome::Unknown(text) = &operation.outcome else { return false };
    let expires = |key: &Vec<u8>| EXPIRING_PREFIXES.iter().any(|start| key.starts_with(start));
    let mut keys = operation.request.calls().iter().flat_map(|call| call.iter().skip(1));
    operation.request.is_read() && text == CLOSED && keys.any(expires)
}

fn problem(
    operation: &Operation,
    all: &[Operation],
    subscriptions: &[SubscriptionRecord],
) -> Option<String> {
    let took = operation.returned.map(|returned| returned.saturating_sub(operation.invoked));
    match &operation.outcome {
        Outcome::Reply(_) => {
            let slow = took.filter(|took| *took > ANSWERED_WITHIN)?;
            let bytes = answered_meanwhile(operation, all).filter_map(|it| it.outcome.reply());
            let reads = slow_read_duration(
                bytes.map(Value::wire_size).sum::<usize>()
                    + message_bytes(operation, subscriptions),
            );
            let waits: Duration = answered_meanwhile(operation, all).map(blocking_time).sum();
            let too_slow = slow > ANSWERED_WITHIN + reads + waits;
            too_slow.then(|| format!("a request took {slow:?}"))
        }
        Outcome::NotApplied(text) if text == TRUNCATED_BY_CLIENT => None,
        _ if operation.was_rejected_for_script(all) => None,
        Outcome::NotApplied(_) => Some("a request was rejected".to_owned()),
        // If there is no return time, the client disconnected or the run ended.
        Outcome::Unknown(_) => took.map(|_| "a request had an unknown outcome".to_owned()),
    }
}

/// Returns the maximum number of message bytes that a client may have to read before it gets the
/// reply to its unsubscribe command.
fn message_bytes(operation: &Operation, subscriptions: &[SubscriptionRecord]) -> usize {
    let mut names = operation.request.calls().iter().filter_map(|argv| argv.first());
    if !names.any(|name| name.ends_with(b"UNSUBSCRIBE")) {
        return 0;
    }
    let records = subscriptions
        .iter()
        .filter(|it| it.client == operation.client && it.connection == operation.connection);
    records.map(|it| it.messages.iter().map(Value::wire_size).sum()).max().unwrap_or(0)
}

/// Returns the operations of the same connection that were answered while this one was pending,
/// including itself.
fn answered_meanwhile<'a>(
    operation: &'a Operation,
    all: &'a [Operation],
) -> impl Iterator<Item = &'a Operation> {
    all.iter().filter(|other| {
        other.connection == operation.connection
            && other.client == operation.client
            && other.returned >= Some(operation.invoked)
            && other.returned <= operation.returned
    })
}

/// Returns the total timeout of the operation's blocking commands.
fn blocking_time(operation: &Operation) -> Duration {
    operation.request.calls().iter().filter_map(block_timeout_ms).map(Duration::from_millis).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ConnectionId, Request};

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn found(invoked: u64, returned: Option<u64>, outcome: Outcome) -> bool {
        let operation = Operation {
            client: "c1".to_owned(),
            connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
            request: Request::command([b"GET", b"a"]),
            invoked: at(invoked),
            applied_at_invocation: 0,
            returned: returned.map(at),
            applied_at_return: 0,
            outcome,
        };
        !check(&[operation], &[], at(10_000), true).is_empty()
    }

    /// Rejections, unknown outcomes and slow replies are violations only after the cluster has
    /// settled.
    #[test]
    fn healed_cluster_must_serve_promptly() {
        let rejected = || Outcome::NotApplied("LOADING".to_owned());
        let unknown = || Outcome::Unknown(CLOSED.to_owned());
        assert!(!found(14_000, Some(14_500), rejected()));
        assert!(found(16_000, Some(16_500), rejected()));
        assert!(found(16_000, Some(16_500), unknown()));
        assert!(!found(16_000, None, unknown()), "the client disconnected");
        assert!(!found(16_000, Some(16_500), Outcome::NotApplied(TRUNCATED_BY_CLIENT.to_owned())));
        assert!(!found(16_000, Some(16_500), Outcome::Reply(Value::Nil)));
        assert!(found(16_000, Some(20_000), Outcome::Reply(Value::Nil)));
        let large = || Outcome::Reply(Value::Bulk(vec![b'x'; 200_000]));
        assert!(!found(16_000, Some(20_000), large()), "the client may read slowly");
        assert!(found(16_000, Some(22_000), large()));
    }

    /// Regression test for seed 39 of the `pubsub` scenario, in which a slow subscriber read a
    /// large message before the reply to its PUNSUBSCRIBE.
    #[test]
    fn a_subscriber_may_read_messages_before_its_reply() {
        let found = |command: &[u8], message_bytes: usize| {
            let (client, connection) =
                ("c1".to_owned(), ConnectionId { node: 1, incarnation: 1, client: 1 });
            let messages = vec![Value::Bulk(vec![b'x'; message_bytes])];
            let subscription = SubscriptionRecord {
                client: client.clone(),
                connection,
                messages,
                is_complete: true,
            };
            let operation = Operation {
                client,
                connection,
                request: Request::command([command, b"a"]),
                invoked: at(16_000),
                applied_at_invocation: 0,
                returned: Some(at(20_000)),
                applied_at_return: 0,
                outcome: Outcome::Reply(Value::Nil),
            };
            !check(&[operation], &[subscription], at(10_000), true).is_empty()
        };
        assert!(!found(b"PUNSUBSCRIBE", 200_000));
        assert!(found(b"PUNSUBSCRIBE", 10) && found(b"GET", 200_000));
    }

    /// A rejection is allowed only for a read of an expiring key, and only with unbounded clocks.
    #[test]
    fn reads_may_wait_for_log_time() {
        let rejected = |argv: &[&[u8]], bounded_clocks: bool| {
            let operation = Operation {
                client: "c1".to_owned(),
                connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
                request: Request::Command(argv.iter().map(|arg| arg.to_vec()).collect()),
                invoked: at(16_000),
                applied_at_invocation: 0,
                returned: Some(at(16_800)),
                applied_at_return: 0,
                outcome: Outcome::Unknown(CLOSED.to_owned()),
            };
            !check(&[operation], &[], at(10_000), bounded_clocks).is_empty()
        };
        let read: [&[u8]; 2] = [b"GET", b"watched:2"];
        assert!(!rejected(&read, false) && rejected(&read, true));
        assert!(rejected(&[b"GET", b"register:0"], false));
        assert!(rejected(&[b"DEL", b"watched:2"], false));
    }
}
