//! Fencing tokens: clients take a lock in turns and ask for its token, as whoever writes elsewhere under a lock does. Each grant must have
//! a higher one than the grants before it, whatever has become of nodes and keys in between, and the same one as long as it lasts.

use std::time::Duration;

use tokio::time::sleep;

use super::{Work, now};
use crate::history::value::{Value, argv};
use crate::history::{Outcome, Request};

const LOCK: &[u8] = b"fenced";

/// The highest token that a client was told, as all clients know it together.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    token: i64,
    /// The value of the grant that has it.
    grant: Vec<u8>,
    /// When it was told.
    told: Duration,
}

impl Monitor {
    /// A grant, asked for at `sent`, has this token. Answers what is wrong with that.
    fn told(&mut self, grant: &[u8], token: i64, sent: Duration, now: Duration) -> Option<String> {
        if sent < self.told {
            return None; // which of the two was asked for first nobody can say
        }
        let is_same = self.grant == grant;
        let wrong = if is_same { token != self.token } else { token <= self.token };
        if wrong {
            return Some(format!("{token} came after {}", self.token));
        }
        *self = Self { token, grant: grant.to_vec(), told: now };
        None
    }
}

impl Work {
    pub(super) async fn fence(&mut self) {
        let (grant, ttl) = (self.fresh(), self.draws.between(50, 400).to_string());
        let set = argv([b"SET", LOCK, &grant, b"PX", ttl.as_bytes(), b"NX"]);
        if !matches!(self.call(Request::Command(set)).await, Outcome::Reply(Value::Simple(_))) {
            return;
        }
        for _ in 0..self.draws.between(1, 3) {
            let sent = now();
            let outcome = self.call(Request::command([b"FENCE", LOCK, &grant])).await;
            if let Some(Value::Int(token)) = outcome.reply() {
                let wrong = self.shared.borrow_mut().fences.told(&grant, *token, sent, now());
                if let Some(text) = wrong {
                    self.violated("fence", format!("{}: {text}", self.name));
                }
            }
            sleep(Duration::from_millis(self.draws.between(1, 60))).await;
        }
        if self.draws.chance(60) {
            self.call(Request::command([b"DEL", LOCK])).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token that does not rise, and one that changes, are found; what may have been told in another order is not.
    #[test]
    fn tokens_rise_from_grant_to_grant() {
        let with = |grant: &[u8], token: i64, sent: u64| {
            let (ms, mut monitor) = (Duration::from_millis, Monitor::default());
            assert_eq!(monitor.told(b"a", 5, ms(1), ms(10)), None);
            monitor.told(grant, token, ms(sent), ms(30)).is_some()
        };
        assert!(with(b"b", 5, 20) && with(b"b", 4, 20) && !with(b"b", 6, 20));
        assert!(with(b"a", 6, 20) && !with(b"a", 5, 20));
        assert!(!with(b"b", 4, 9), "it may have been asked for before");
    }
}
