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

impl WorkloadClient {
    pub(super) fn private_counter_key(&self) -> Vec<u8> {
        format!("own:{}", self.name).into_bytes()
    }

    pub(super) async fn use_counters(&mut self, private: &mut CounterBounds) {
        match self.rng.below(9) {
            0..4 => {
                let outcome =
                    self.call(Request::command([b"INCR", &self.private_counter_key()])).await;
                private.record(&outcome);
                if let Some(Value::Int(value)) = outcome.reply()
                    && !private.allows(*value)
                {
                    self.violated(
                        "exactly-once",
                        format!(
                            "{}: INCR returned {value}, which contradicts {private:?}",
                            self.name
                        ),
                    );
                }
            }
            4..6 => {
                let outcome = self.call(Request::command([b"INCR", b"counter"])).await;
                self.shared.borrow_mut().counter.record(&outcome);
            }
            6 => {
                let by = self.rng.between(1, 9).to_string();
                self.call(Request::command([b"INCRBY", b"tally", by.as_bytes()])).await;
            }
            _ => self.read_shared().await,
        }
    }

    /// Reads the shared counter. The value must be at least the highest one that was acknowledged
    /// before the read was sent.
    async fn read_shared(&mut self) {
        let before = self.shared.borrow().counter.highest;
        let outcome = self.call(Request::command([b"GET", b"counter"])).await;
        if let Some(reply) = outcome.reply()
            && parse_counter(reply).is_none_or(|value| value < before)
        {
            let text =
                format!("{}: GET returned {reply:?} after {before} was acknowledged", self.name);
            self.violated("stale-read", text);
        }
    }

    /// Checks the final value of the private counter, which is the last element of `reply`. It must
    /// include all acknowledged increments, and may include those with an unknown outcome.
    pub(super) fn check_private_counter(&self, private: &CounterBounds, reply: &Value) {
        let last = if let Value::Array(values) = reply { values.last() } else { None };
        if !last.and_then(parse_counter).is_some_and(|value| private.allows(value)) {
            self.violated(
                "durability",
                format!(
                    "{}: the final value of its counter is {last:?}, which contradicts {private:?}",
                    self.name
                ),
            );
        }
    }
}
