//! Helpers for the model of `BSETNX` in `blocking.rs`. It does not protect the locks from eviction,
//! and it cannot predict their fencing tokens. `check/fair_locks.rs` checks both.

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
