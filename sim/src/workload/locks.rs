//! Reproduces redis-py's `Lock` command by command: `SET NX PX` to acquire, and scripts to extend,
//! reacquire and release. In real time, two holders must never overlap, a lock must not expire
//! early, and a release must affect only the caller's own lock.

use std::time::Duration;

use tokio::time::sleep;

use super::{WorkloadClient, now};
use crate::history::value::{Value, argv};
use crate::history::{Outcome, Request};
use crate::model::scripts;
use crate::plan::InjectedBug;

/// The percentage of the TTL that a holder relies on. The rest allows for clock drift.
const TRUST_PERCENT: u64 = 95;

/// Tracks the lock across all clients, using only real time and not the log.
#[derive(Debug, Default)]
pub(super) struct LockMonitor {
    /// The current holder, and the time until which it considers the lock valid.
    holder: Option<(String, Duration)>,
    /// The send time and the client of the latest successful acquisition.
    last: (Duration, String),
}

impl LockMonitor {
    /// Records an acquisition that was sent at `sent` and acknowledged at `now`. The lock is valid
    /// until `until`. Returns a description of the violation if the previous holder's lock was
    /// still valid.
    fn record_acquisition(
        &mut self,
        name: &str,
        sent: Duration,
        (now, until): (Duration, Duration),
    ) -> Option<String> {
        if sent > self.last.0 {
            self.last = (sent, name.to_owned());
        }
        let (holder, valid_until) = self.holder.replace((name.to_owned(), until))?;
        (valid_until > now && until > now).then(|| {
            format!("{name} acquired the lock while {holder} held it until {valid_until:?}")
        })
    }

    /// Updates the time until which `name` considers the lock valid, unless another client has
    /// acquired it since.
    fn set_valid_until(&mut self, name: &str, until: Duration) {
        if let Some((holder, valid_until)) = &mut self.holder
            && *holder == name
        {
            *valid_until = until;
        }
    }

    /// Records that `name` is about to release the lock that it acquired at time `acknowledged`. If
    /// another client has acquired the lock since then, returns that client.
    fn record_release(&mut self, name: &str, acknowledged: Duration) -> Option<String> {
        if self.holder.as_ref().is_some_and(|(holder, _)| *holder == name) {
            self.holder = None;
        }
        (self.last.0 > acknowledged).then(|| self.last.1.clone())
    }
}

/// Checks the reply to a release. A reply of 1 is a violation if another client has acquired the
/// lock in the meantime. A reply of 0 means that the lock was gone, which is a violation if the
/// lock should still have been valid. Any other reply, such as `NOSCRIPT`, means that nothing was
/// executed.
fn check_release(
    reply: Option<&Value>,
    taken_by: Option<&str>,
    is_valid: bool,
) -> Option<(&'static str, String)> {
    match (reply, taken_by) {
        (Some(Value::Int(1)), Some(other)) => {
            Some(("lock-token", format!("released the lock after {other} had acquired it")))
        }
        (Some(Value::Int(0)), _) if is_valid => {
            Some(("lock-retention", "the lock was lost before its TTL expired".to_owned()))
        }
        _ => None,
    }
}

/// An acquired lock, as seen by its holder.
struct LockGrant {
    token: Vec<u8>,
    ttl_ms: u64,
    acknowledged: Duration,
    /// The time until which the holder considers the lock valid.
    until: Duration,
}

fn trusted_until(from: Duration, ttl_ms: u64) -> Duration {
    from + Duration::from_millis(ttl_ms * TRUST_PERCENT / 100)
}

pub(super) async fn lock_cycle(client: &mut WorkloadClient) {
    let ttl_ms = client.rng.pick(&[100, 300, 1000]);
    let Some(mut grant) = acquire(client, ttl_ms).await else { return };
    let steps = client.rng.between(0, 2);
    for _ in 0..steps {
        // The pauses sometimes add up to more than the TTL.
        let duration_ms = client.rng.between(1, ttl_ms * 3 / 4);
        sleep(Duration::from_millis(duration_ms)).await;
        extend_lock(client, &mut grant).await;
    }
    let duration_ms = client.rng.between(1, ttl_ms);
    sleep(Duration::from_millis(duration_ms)).await;
    release(client, &grant).await;
}

/// Acquires the lock. Returns `None` if another client holds it or the request fails.
async fn acquire(client: &mut WorkloadClient, ttl_ms: u64) -> Option<LockGrant> {
    let (sent, token, ttl) = (now(), client.unique_value(), ttl_ms.to_string());
    let mut args = argv([b"SET", b"lock", &token, b"PX", ttl.as_bytes()]);
    if !client.is_injected(InjectedBug::LockOverwritten) {
        args.push(b"NX".to_vec());
    }
    let set = Request::Command(args);
    if !matches!(client.call(set).await, Outcome::Reply(Value::Simple(_))) {
        return None;
    }
    let grant =
        LockGrant { token, ttl_ms, acknowledged: now(), until: trusted_until(sent, ttl_ms) };
    let times = (grant.acknowledged, grant.until);
    let violation = client.shared.borrow_mut().locks.record_acquisition(&client.name, sent, times);
    if let Some(text) = violation.filter(|_| client.bounded_clocks) {
        client.violated("lock-exclusion", text);
    }
    Some(grant)
}

/// Extends or reacquires the lock.
async fn extend_lock(client: &mut WorkloadClient, grant: &mut LockGrant) {
    let sent = now();
    let (script, arguments, duration_ms) = match client.rng.below(3) {
        0 => (scripts::REACQUIRE, vec![grant.ttl_ms.to_string()], grant.ttl_ms),
        1 => (scripts::EXTEND, vec!["200".to_owned(), "0".to_owned()], 200),
        _ => (scripts::EXTEND, vec![grant.ttl_ms.to_string(), "1".to_owned()], grant.ttl_ms),
    };
    let adds = duration_ms == 200;
    if !adds {
        grant.until = grant.until.min(trusted_until(sent, duration_ms)); // the new TTL may be shorter
        publish_validity(client, grant);
    }
    let other =
        client.is_injected(InjectedBug::ExtendWithWrongToken).then(|| client.unique_value());
    let real_token = other.map(|token| std::mem::replace(&mut grant.token, token));
    let outcome = run_script(client, script, grant, &arguments).await;
    grant.token = real_token.unwrap_or_else(|| std::mem::take(&mut grant.token));
    if matches!(outcome, Outcome::Reply(Value::Int(1))) {
        grant.until = grant.until.max(trusted_until(sent, duration_ms));
        publish_validity(client, grant);
    }
    let is_valid = client.bounded_clocks && now() < grant.until;
    if is_valid && matches!(outcome, Outcome::Reply(Value::Int(0))) {
        let text = format!("{}: the lock was lost before its TTL expired", client.name);
        client.violated("lock-retention", text);
    }
}

fn publish_validity(client: &WorkloadClient, grant: &LockGrant) {
    client.shared.borrow_mut().locks.set_valid_until(&client.name, grant.until);
}

async fn release(client: &mut WorkloadClient, grant: &LockGrant) {
    let taken = client.shared.borrow_mut().locks.record_release(&client.name, grant.acknowledged);
    let unchecked = client.is_injected(InjectedBug::UncheckedRelease);
    let script = if unchecked { scripts::RELEASE_UNCHECKED } else { scripts::RELEASE };
    let outcome = run_script(client, script, grant, &[]).await;
    let is_valid = client.bounded_clocks && now() < grant.until;
    if let Some((check, text)) = check_release(outcome.reply(), taken.as_deref(), is_valid) {
        client.violated(check, format!("{}: {text}", client.name));
    }
}

/// Sends EVALSHA and, on `NOSCRIPT`, SCRIPT LOAD and EVALSHA again, as redis-py does. The retry
/// can also fail with `NOSCRIPT`, because another client's SCRIPT FLUSH may intervene.
async fn run_script(
    client: &mut WorkloadClient,
    body: &str,
    grant: &LockGrant,
    arguments: &[String],
) -> Outcome {
    let mut args =
        vec![b"EVALSHA".to_vec(), scripts::sha(body.as_bytes()), b"1".to_vec(), b"lock".to_vec()];
    args.push(grant.token.clone());
    args.extend(arguments.iter().map(|arg| arg.clone().into_bytes()));
    if client.rng.chance(3) {
        client.call(Request::command([b"SCRIPT", b"FLUSH"])).await;
    }
    let first = client.call(Request::Command(args.clone())).await;
    match &first {
        Outcome::Reply(Value::Error(text)) if text.starts_with("NOSCRIPT") => {
            let load = Request::command([b"SCRIPT", b"LOAD", body.as_bytes()]);
            match client.call(load).await {
                Outcome::Reply(_) => client.call(Request::Command(args)).await,
                failure => failure, // redis-py raises this error, and the script has not run
            }
        }
        _ => first,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Overlapping holders are a violation. Releasing, extending and shortening the lock change how
    /// long it is held.
    #[test]
    fn holders_must_not_overlap() {
        let with = |second: u64, change: fn(&mut LockMonitor)| {
            let mut monitor = LockMonitor::default();
            assert_eq!(monitor.record_acquisition("a", at(0), (at(10), at(500))), None);
            change(&mut monitor);
            monitor
                .record_acquisition("b", at(second - 5), (at(second), at(second + 500)))
                .is_some()
        };
        assert!(with(499, |_| {}));
        assert!(!with(500, |_| {}));
        assert!(!with(100, |monitor| drop(monitor.record_release("a", at(10)))));
        assert!(with(700, |monitor| monitor.set_valid_until("a", at(800))));
        assert!(!with(400, |monitor| monitor.set_valid_until("a", at(300))));
        assert!(
            with(400, |monitor| monitor.set_valid_until("z", at(300))),
            "only the holder can change the validity"
        );
        assert!(with(100, |monitor| drop(monitor.record_release("z", at(10)))));
        let mut monitor = LockMonitor::default();
        assert_eq!(monitor.record_acquisition("a", at(0), (at(10), at(500))), None);
        let late = monitor.record_acquisition("b", at(0), (at(450), at(400)));
        assert_eq!(late, None, "the lock was no longer valid when it was acknowledged");
    }

    #[test]
    fn release_returns_the_later_acquirer() {
        let mut monitor = LockMonitor::default();
        monitor.record_acquisition("a", at(0), (at(10), at(300)));
        assert_eq!(monitor.record_release("a", at(10)), None);
        monitor.record_acquisition("b", at(400), (at(410), at(700)));
        assert_eq!(monitor.record_release("a", at(10)), Some("b".to_owned()));
        assert_eq!(monitor.record_release("b", at(410)), None);
    }

    #[test]
    fn only_integer_replies_to_a_release_are_checked() {
        let found = |reply: Option<&Value>, taken: Option<&str>, is_valid| {
            check_release(reply, taken, is_valid).map(|(check, _)| check)
        };
        let (gone, done) = (Value::Int(0), Value::Int(1));
        let unknown = Value::Error("NOSCRIPT No matching script.".into());
        assert_eq!(found(Some(&done), Some("b"), false), Some("lock-token"));
        assert_eq!(found(Some(&gone), None, true), Some("lock-retention"));
        assert_eq!(found(Some(&gone), Some("b"), true), Some("lock-retention"));
        assert_eq!(found(Some(&done), None, true), None);
        assert_eq!(found(Some(&gone), Some("b"), false), None);
        assert_eq!(found(Some(&unknown), Some("b"), true), None);
        assert_eq!(found(None, Some("b"), true), None);
    }
}
