//! Fencing tokens. Clients take turns acquiring a lock and request its token, as a client would
//! before writing to an external system. Each grant must have a higher token than all earlier
//! grants, regardless of what happened to nodes and keys in between. The token must not change
//! while the lock is held.

use std::time::Duration;

use tokio::time::sleep;

use super::{WorkloadClient, now};
use crate::history::value::{Value, argv};
use crate::history::{Outcome, Request};

pub(super) const LOCK: &[u8] = b"fenced";

/// The highest token that any client has received.
#[derive(Debug, Default)]
pub(super) struct FenceMonitor {
    token: i64,
    /// The lock value of the grant with that token.
    grant: Vec<u8>,
    /// The time at which the token was received.
    received_at: Duration,
}

impl FenceMonitor {
    /// Records the token of a grant, requested at `sent`. Returns a description of the violation,
    /// if any.
    fn record_token(
        &mut self,
        grant: &[u8],
        token: i64,
        sent: Duration,
        now: Duration,
    ) -> Option<String> {
        if sent < self.received_at {
            return None; // the two requests overlap, so their order is unknown
        }
        let is_same = self.grant == grant;
        let violation = if is_same { token != self.token } else { token <= self.token };
        if violation {
            return Some(format!("received token {token} after token {}", self.token));
        }
        *self = Self { token, grant: grant.to_vec(), received_at: now };
        None
    }
}

pub(super) async fn use_fencing_tokens(client: &mut WorkloadClient) {
    let (grant, ttl) = (client.unique_value(), client.rng.between(50, 400).to_string());
    let set = argv([b"SET", LOCK, &grant, b"PX", ttl.as_bytes(), b"NX"]);
    if !matches!(client.call(Request::Command(set)).await, Outcome::Reply(Value::Simple(_))) {
        return;
    }
    for _ in 0..client.rng.between(1, 3) {
        let sent = now();
        let outcome = client.call(Request::command([b"FENCE", LOCK, &grant])).await;
        if let Some(Value::Int(token)) = outcome.reply() {
            let violation =
                client.shared.borrow_mut().fences.record_token(&grant, *token, sent, now());
            if let Some(text) = violation {
                client.violated("fence", format!("{}: {text}", client.name));
            }
        }
        sleep(Duration::from_millis(client.rng.between(1, 60))).await;
    }
    if client.rng.chance(60) {
        client.call(Request::command([b"DEL", LOCK])).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_must_increase_between_grants_and_stay_fixed_within_one() {
        let with = |grant: &[u8], token: i64, sent: u64| {
            let (ms, mut monitor) = (Duration::from_millis, FenceMonitor::default());
            assert_eq!(monitor.record_token(b"a", 5, ms(1), ms(10)), None);
            monitor.record_token(grant, token, ms(sent), ms(30)).is_some()
        };
        assert!(with(b"b", 5, 20) && with(b"b", 4, 20) && !with(b"b", 6, 20));
        assert!(with(b"a", 6, 20) && !with(b"a", 5, 20));
        assert!(!with(b"b", 4, 9), "overlapping requests may be answered in either order");
    }
}
