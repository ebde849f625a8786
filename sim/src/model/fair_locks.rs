//! The model of `BSETNX`. It does not protect the locks from eviction, and it cannot predict their
//! fencing tokens. `check/fair_locks.rs` checks both.

use super::{ExecutedRequest, Model};
use crate::history::value::{Argv, Value};

/// Matches any integer in a reply, such as a fencing token.
pub(super) const ANY_INTEGER: Value = Value::Int(i64::MIN);

/// Returns whether a client's reply agrees with the reply that the model `expected`.
pub fn is_expected_reply(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Int(_), expected) if *expected == ANY_INTEGER => true,
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            actual.iter().zip(expected).all(|(one, other)| is_expected_reply(one, other))
        }
        _ => actual.is_equivalent(expected),
    }
}

/// Returns whether the call is a `BSETNX` on this key.
pub(super) fn awaits_lock(call: &Argv, key: &[u8]) -> bool {
    matches!(call.as_slice(), [name, lock, ..] if name == b"BSETNX" && lock == key)
}

impl Model {
    /// Executes `BSETNX`. Returns nil if the command would block.
    pub(super) fn take_fair_lock(&mut self, key: &[u8], value: &[u8], ttl_ms: &[u8]) -> Value {
        if let Some(holder) = self.items.get(key) {
            return if holder.value == value { ANY_INTEGER } else { Value::Nil };
        }
        if self.first_lock_waiter(key).is_some_and(|it| Some(it.connection()) != self.caller) {
            return Value::Nil;
        }
        self.set(key, value, &[b"PX", ttl_ms]);
        ANY_INTEGER
    }

    /// Marks a deleted key as ready, if a client waits for it as a lock.
    pub(super) fn wake_lock_waiters(&mut self, key: &[u8]) {
        if self.first_lock_waiter(key).is_some() {
            self.make_ready(key);
        }
    }

    fn first_lock_waiter(&self, key: &[u8]) -> Option<&ExecutedRequest> {
        self.blocked_requests().find(|request| {
            request.calls.iter().any(|call| awaits_lock(call, key))
                && self.is_reachable(request.connection())
        })
    }
}
