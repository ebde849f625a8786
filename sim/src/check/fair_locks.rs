//! Checks the locks that clients take with `BSETNX`.
//!
//! * Each grant has a higher fencing token than all earlier grants of the lock.
//! * A client keeps its lock until it releases the lock or the TTL has passed in log time.
//! * Locks are granted in order of arrival. A waiter is overtaken only if its node is unreachable.
//!
//! The grants come from the clients' history. The log supplies only log time, the order of arrival
//! and the unreachable nodes. The log checker verifies that no waiter waits longer than necessary.
//!
//! Each shard is checked on its own. A move of a slot ends its waiters, and changes the log time at
//! which its locks expire. Tokens must rise across moves too.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::{self, Op};
use steadfast_core::shard::BatchPhase;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::value::{Value, slices};
use crate::history::{Operation, Outcome, Request};
use crate::model::{Model, Position};

/// What the log says about the requests for locks.
#[derive(Debug, Default)]
struct Arrivals {
    /// The position of the first `BSETNX` with each value. Each request has its own value.
    positions: BTreeMap<Vec<u8>, Position>,
    /// The log time of each entry, in milliseconds.
    stamps: BTreeMap<u64, u64>,
    /// Contains `(node, index)` if the node was unreachable at some point of that entry.
    unreachable: BTreeSet<(u64, u64)>,
    /// The slots that each entry has frozen.
    frozen: BTreeMap<u64, Range<u16>>,
    /// The values whose requests a move has ended or refused.
    redirected: BTreeSet<Vec<u8>>,
}

impl Arrivals {
    /// Returns `None` if the log is invalid, which the log checker reports.
    fn of(log: &BTreeMap<u64, LogRecord>) -> Option<Self> {
        let (mut model, mut arrivals) = (Model::default(), Self::default());
        for (index, record) in log {
            arrivals.unreachable.extend(model.unreachable_nodes().map(|node| (node, *index)));
            let ops = entry::decode_entry(&record.payload).into_iter().flat_map(|(_, ops)| ops);
            for op in ops.flatten() {
                if let Op::Unreachable { node, .. } = op {
                    arrivals.unreachable.insert((node, *index));
                }
            }
            let executed = record.apply_to(&mut model, *index).ok()?;
            arrivals.stamps.insert(*index, model.stamp_at(*index));
            let frozen = record.moves.outgoing.filter(|it| it.phase() == BatchPhase::Frozen);
            arrivals.frozen.extend(frozen.map(|batch| (*index, batch.slots())));
            for request in executed.iter().chain(model.blocked_requests()) {
                for call in &request.calls {
                    if let [b"BSETNX", key, value, ..] = slices(call)[..] {
                        if [*index - 1, *index].iter().any(|at| !model.serves(slot_of(key), *at)) {
                            arrivals.redirected.insert(value.to_vec());
                        }
                        let first = arrivals.positions.entry(value.to_vec()).or_insert(request.at);
                        *first = request.at.min(*first);
                    }
                }
            }
        }
        Some(arrivals)
    }

    fn stamp_at(&self, index: u64) -> u64 {
        self.stamps.range(..=index).next_back().map_or(0, |(_, stamp)| *stamp)
    }
}

/// The first reply that gave a client the lock for one value.
struct Grant<'a> {
    operation: &'a Operation,
    key: &'a [u8],
    token: i64,
    arrival: Position,
    /// The earliest log time at which the lock may expire.
    expires_at: u64,
    /// The request that releases the lock. Clients send at most one.
    release: Option<&'a Operation>,
}

impl Grant<'_> {
    /// Returns whether the lock was certainly still valid when `operation` was answered.
    fn outlasts(&self, operation: &Operation, arrivals: &Arrivals) -> bool {
        let until = operation.applied_at_return;
        let mut frozen = arrivals.frozen.range(self.arrival.0..).take_while(|it| *it.0 <= until);
        arrivals.stamp_at(until) < self.expires_at
            && !frozen.any(|(_, slots)| slots.contains(&slot_of(self.key)))
    }

    /// Returns the guarantee that is broken if `later` got the same lock with a token at least as
    /// high.
    fn conflict_with(&self, later: &Self, arrivals: &Arrivals) -> Option<&'static str> {
        let is_released =
            self.release.is_some_and(|release| Some(release.invoked) <= later.operation.returned);
        let (node, granted_by) =
            (later.operation.connection.node, later.operation.applied_at_return);
        let mut unreachable = arrivals.unreachable.range((node, later.arrival.0)..);
        // Under ONCE, a request loses its place if its connection closes before the next attempt.
        let may_be_overtaken =
            matches!(later.operation.request, Request::Once(..) | Request::Settle(..))
                || unreachable.next().is_some_and(|first| *first <= (node, granted_by));
        if self.token == later.token || granted_by < self.arrival.0 {
            Some("the fencing token did not rise")
        } else if !is_released && self.outlasts(later.operation, arrivals) {
            Some("two clients held the lock")
        } else if later.arrival < self.arrival && !may_be_overtaken {
            Some("a waiter was overtaken")
        } else {
            None
        }
    }
}

/// Returns a violation for the first grant that breaks a guarantee. `elsewhere` has the operations
/// on the shards with which this one exchanges slots. A reply may repeat one of their grants.
pub fn check<'a>(
    operations: &[Operation],
    elsewhere: impl Iterator<Item = &'a Operation>,
    log: &BTreeMap<u64, LogRecord>,
) -> Option<Violation> {
    let mut arrivals = Arrivals::of(log)?;
    let elsewhere = elsewhere.filter(|it| !matches!(it.outcome, Outcome::NotApplied(_)));
    let calls = elsewhere.flat_map(|it| it.request.calls()).filter(|call| call[0] == b"BSETNX");
    arrivals.redirected.extend(calls.map(|call| call[2].clone()));
    arrivals.positions.retain(|value, _| !arrivals.redirected.contains(value));
    check_grants(operations, &arrivals).map(|text| Violation::new("fair-lock", text))
}

fn check_grants(operations: &[Operation], arrivals: &Arrivals) -> Option<String> {
    let grants = grants(operations, arrivals);
    for (at, grant) in grants.iter().enumerate() {
        let is_refused = |release: &&Operation| {
            release.results().next().is_some_and(|(_, reply)| *reply == Value::Int(0))
                && grant.outlasts(release, arrivals)
        };
        let lost = grant.release.filter(is_refused).map(|it| ("the lock disappeared", it));
        let mut later = grants.iter().skip(at + 1).take_while(|later| later.key == grant.key);
        let conflict = |it: &'_ Grant<'_>| grant.conflict_with(it, arrivals);
        let found = later.find_map(|it| Some((conflict(it)?, it.operation))).or(lost);
        if let Some((problem, other)) = found {
            let (one, other) = (grant.operation.readable(), other.readable());
            return Some(format!("{problem}: {one}, and {other}"));
        }
    }
    None
}

/// Returns all grants, sorted by key and token.
fn grants<'a>(operations: &'a [Operation], arrivals: &Arrivals) -> Vec<Grant<'a>> {
    let mut grants: BTreeMap<&[u8], Grant<'a>> = BTreeMap::new();
    let mut attempts = BTreeMap::new();
    for operation in operations {
        let request = match &operation.request {
            Request::Once(id, _) => *attempts.entry(id).or_insert(&operation.request),
            Request::Settle(id, _) => attempts.get(id).copied().unwrap_or(&operation.request),
            other => other,
        };
        for call in operation.request.calls() {
            if let [b"EVAL", _, _, _, value] = slices(call)[..]
                && let Some(grant) = grants.get_mut(value)
            {
                grant.release.get_or_insert(operation);
            }
        }
        for (call, reply) in
            operation.outcome.reply().into_iter().flat_map(|it| request.results(it))
        {
            if let ([b"BSETNX", key, value, ttl_ms, _], Value::Int(token)) =
                (&slices(call)[..], reply)
                && let Some(&arrival) = arrivals.positions.get(*value)
                && let Ok(ttl_ms) = String::from_utf8_lossy(ttl_ms).parse::<u64>()
            {
                let (token, expires_at) = (*token, arrivals.stamp_at(arrival.0) + ttl_ms);
                let grant = Grant { operation, key, token, arrival, expires_at, release: None };
                grants.entry(value).or_insert(grant);
            }
        }
    }
    let mut grants: Vec<Grant<'a>> = grants.into_values().collect();
    grants.sort_by_key(|grant| (grant.key, grant.token));
    grants
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;

    /// Checks two grants with a TTL of 100 ms, each given as `(arrival, granted at, token)`. Entry
    /// `n` has the log time `n`.
    fn problem(one: (u64, u64, i64), other: (u64, u64, i64), unreachable_at: u64) -> String {
        let mut arrivals =
            Arrivals { stamps: (0..400).map(|ms| (ms, ms)).collect(), ..Arrivals::default() };
        arrivals.unreachable.insert((1, unreachable_at));
        let history = [(b"a", one), (b"b", other)].map(|(value, (arrival, granted_at, token))| {
            arrivals.positions.insert(value.to_vec(), (arrival, 0));
            let request = Request::command([b"BSETNX", b"lock", value, b"100", b"0"]);
            (granted_at, request, Outcome::Reply(Value::Int(token)))
        });
        let text = check_grants(&test_history(history.into()), &arrivals).unwrap_or_default();
        text.split(':').next().unwrap_or_default().to_owned()
    }

    #[test]
    fn each_guarantee_is_checked() {
        assert_eq!(problem((10, 10, 1), (20, 110, 2), 0), "");
        assert_eq!(problem((10, 10, 1), (20, 50, 2), 0), "two clients held the lock");
        assert_eq!(problem((10, 10, 1), (20, 110, 1), 0), "the fencing token did not rise");
        assert_eq!(problem((10, 10, 2), (20, 110, 1), 0), "the fencing token did not rise");
        assert_eq!(problem((20, 30, 1), (10, 130, 2), 0), "a waiter was overtaken");
        assert_eq!(problem((20, 30, 1), (10, 130, 2), 25), "");
    }
}
