//! A typical fixed-window rate limiter, implemented both with a script and with MULTI. The first
//! request of a window sets the counter's TTL. A window must not start before the previous one has
//! expired in real time. No count may be returned twice in a window, and the counter must always
//! have a TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::counters::parse_counter;
use super::{WorkloadClient, now};
use crate::history::value::{Value, argv};
use crate::history::{Outcome, Request};
use crate::model::scripts;
use crate::plan::InjectedBug;

const WINDOW_MS: u64 = 400;
/// The percentage of a window that clients rely on. The rest allows for clock drift.
const TRUST_PERCENT: u64 = 95;

/// Tracks the current window of each limiter across all clients.
#[derive(Debug, Default)]
pub(super) struct LimiterMonitor(BTreeMap<&'static [u8], Window>);

#[derive(Debug, Clone, Default)]
struct Window {
    /// The time at which the window's first request was acknowledged.
    began: Duration,
    /// The earliest time at which the window can end.
    until: Duration,
    counts: BTreeSet<i64>,
}

impl LimiterMonitor {
    /// Records the count returned to a request that was sent at `sent` and answered at `now`.
    /// Returns a description of the violation, if any.
    fn record_count(
        &mut self,
        limiter: &'static [u8],
        count: i64,
        (sent, now): (Duration, Duration),
    ) -> Option<String> {
        let window = self.0.entry(limiter).or_default();
        if count == 1 {
            if sent <= window.began {
                return None; // the order of the two windows is unknown
            }
            let violation = (now < window.until).then(|| {
                format!("a new window started before the previous one ended at {:?}", window.until)
            });
            let until = sent + Duration::from_millis(WINDOW_MS * TRUST_PERCENT / 100);
            *window = Window { began: now, until, counts: BTreeSet::from([1]) };
            return violation;
        }
        let within = window.began < sent && now < window.until;
        (within && !window.counts.insert(count)).then(|| {
            format!(
                "count {count} was returned twice in the window that lasts until {:?}",
                window.until
            )
        })
    }
}

pub(super) async fn use_limiter(client: &mut WorkloadClient) {
    let by_script = client.rng.chance(50);
    let limiter: &'static [u8] = if by_script { b"limit:script" } else { b"limit:multi" };
    if client.rng.chance(25) {
        let left = client.call(Request::command([b"PTTL", limiter])).await;
        if left.reply() == Some(&Value::Int(-1)) {
            let text = format!("{}: {} has no TTL", client.name, limiter.escape_ascii());
            client.violated("limiter-stuck", text);
        }
        return;
    }
    let (ms, sent) = (WINDOW_MS.to_string(), now());
    let ms = ms.as_bytes();
    if client.is_injected(InjectedBug::NonAtomicLimiter) {
        return use_non_atomic_limiter(client, limiter, ms).await;
    }
    let seen = if client.is_injected(InjectedBug::LimiterReadsBeforeIncrement) {
        client.call(Request::command([b"GET", limiter])).await.reply().and_then(parse_counter)
    } else {
        None
    };
    let request = if by_script {
        Request::command([b"EVAL", scripts::LIMIT.as_bytes(), b"1", limiter, ms])
    } else {
        let set = argv([b"SET", limiter, b"0", b"PX", ms, b"NX"]);
        Request::Transaction(vec![set, argv([b"INCR", limiter])])
    };
    let count = match client.call(request).await {
        Outcome::Reply(Value::Int(hits)) => hits,
        Outcome::Reply(Value::Array(replies)) => match replies.last() {
            Some(Value::Int(hits)) => *hits,
            _ => return,
        },
        _ => return,
    };
    let hits = seen.map_or(count, |seen| seen + 1);
    let violation = client.shared.borrow_mut().limiter.record_count(limiter, hits, (sent, now()));
    if let Some(text) = violation.filter(|_| client.bounded_clocks) {
        client.violated("limiter-window", format!("{}: {text}", client.name));
    }
}

/// Implements the injected bug in which the window's TTL is set by a separate request, which is
/// sometimes skipped.
async fn use_non_atomic_limiter(client: &mut WorkloadClient, limiter: &'static [u8], ms: &[u8]) {
    let count = client.call(Request::command([b"INCR", limiter])).await;
    if count.reply() == Some(&Value::Int(1)) && !client.rng.chance(20) {
        client.call(Request::command([b"PEXPIRE", limiter, ms])).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn monitor_detects_early_windows_and_duplicate_counts() {
        let with = |count: i64, sent: u64, now: u64| {
            let mut monitor = LimiterMonitor::default();
            assert_eq!(monitor.record_count(b"l", 1, (at(1), at(10))), None);
            assert_eq!(monitor.record_count(b"l", 2, (at(20), at(30))), None);
            assert_eq!(
                monitor.record_count(b"m", 1, (at(20), at(30))),
                None,
                "limiters are independent"
            );
            monitor.record_count(b"l", count, (at(sent), at(now))).is_some()
        };
        assert!(with(1, 40, 50));
        assert!(!with(1, 40, 400));
        assert!(!with(1, 5, 50), "the request may have started the previous window");
        assert!(with(2, 40, 50));
        assert!(!with(3, 40, 50));
        assert!(!with(2, 40, 390), "the count may belong to the next window");
        assert!(!with(2, 5, 50), "the count may belong to the previous window");
    }
}
