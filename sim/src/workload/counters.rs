//! Counters. Each client has a private counter, whose value is known except for increments with an
//! unknown outcome. All clients also share a counter, and no read of it may return less than a
//! previously acknowledged value.

use super::WorkloadClient;
use crate::history::value::Value;
use crate::history::{Outcome, Request};

/// The increment counts that bound a counter's possible values.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct CounterBounds {
    acknowledged: i64,
    unknown: i64,
    /// The highest value that any client has received.
    highest: i64,
}

impl CounterBounds {
    fn record(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Reply(Value::Int(value)) => {
                self.acknowledged += 1;
                self.highest = self.highest.max(*value);
            }
            Outcome::Unknown(_) => self.unknown += 1,
            Outcome::Reply(_) | Outcome::NotApplied(_) => {}
        }
    }

    fn allows(self, value: i64) -> bool {
        (self.acknowledged..=self.acknowledged + self.unknown).contains(&value)
    }
}

/// Parses a counter's value. A missing key counts as 0.
pub(super) fn parse_counter(reply: &Value) -> Option<i64> {
    match reply {
        Value::Nil => Some(0),
        Value::Bulk(text) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

pub(super) fn private_counter_key(client: &WorkloadClient) -> Vec<u8> {
    format!("own:{}", client.name).into_bytes()
}

pub(super) async fn use_counters(client: &mut WorkloadClient, private: &mut CounterBounds) {
    match client.rng.below(9) {
        0..4 => {
            let outcome =
                client.call(Request::command([b"INCR", &private_counter_key(client)])).await;
            private.record(&outcome);
            if let Some(Value::Int(value)) = outcome.reply()
                && !private.allows(*value)
            {
                client.violated(
                    "exactly-once",
                    format!(
                        "{}: INCR returned {value}, which contradicts {private:?}",
                        client.name
                    ),
                );
            }
        }
        4..6 => {
            let outcome = client.call(Request::command([b"INCR", b"counter"])).await;
            client.shared.borrow_mut().counter.record(&outcome);
        }
        6 => {
            let by = client.rng.between(1, 9).to_string();
            client.call(Request::command([b"INCRBY", b"tally", by.as_bytes()])).await;
        }
        _ => read_shared(client).await,
    }
}

/// Reads the shared counter. The value must be at least the highest one that was acknowledged
/// before the read was sent.
async fn read_shared(client: &mut WorkloadClient) {
    let before = client.shared.borrow().counter.highest;
    let outcome = client.call(Request::command([b"GET", b"counter"])).await;
    if let Some(reply) = outcome.reply()
        && parse_counter(reply).is_none_or(|value| value < before)
    {
        let text =
            format!("{}: GET returned {reply:?} after {before} was acknowledged", client.name);
        client.violated("stale-read", text);
    }
}

/// Checks the final value of the private counter, which is the last element of `reply`. It must
/// include all acknowledged increments, and may include those with an unknown outcome.
pub(super) fn check_private_counter(
    client: &WorkloadClient,
    private: &CounterBounds,
    reply: &Value,
) {
    let last = if let Value::Array(values) = reply { values.last() } else { None };
    if !last.and_then(parse_counter).is_some_and(|value| private.allows(value)) {
        client.violated(
            "durability",
            format!(
                "{}: the final value of its counter is {last:?}, which contradicts {private:?}",
                client.name
            ),
        );
    }
}
