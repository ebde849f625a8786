//! Checks that requests under `ONCE` take effect exactly once. The log is not used.
//!
//! * All attempts of a request that report its result report the same one.
//! * A counter counts each applied request once, and no cancelled one. The value is exact whenever
//!   no other request on the counter is in progress.
//! * Each pushed element is popped by one request, or is still in its list at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::Violation;
use crate::history::value::{Argv, Value, slices};
use crate::history::{OnceId, Operation, Request, TAKEN_OVER};
use crate::trace::readable;

/// The prefix of the counters, which only `INCR` under `ONCE` changes.
pub const COUNTER_PREFIX: &[u8] = b"once:counter:";

/// All attempts of one request.
struct Attempts<'a> {
    /// The first attempt with the commands. The request cannot have run before it.
    first: &'a Operation,
    /// The request's result, and when the client first received it.
    result: Option<(&'a Value, Duration)>,
    /// Whether an attempt was told that the result is no longer stored.
    is_erased: bool,
}

impl Attempts<'_> {
    fn results(&self) -> impl Iterator<Item = (&Argv, &Value)> {
        let applied = self.result.iter().filter(|(reply, _)| !reply.is_error("CANCELLED"));
        applied.flat_map(|(reply, _)| self.first.request.results(reply))
    }

    /// Returns the commands that were applied, or that may have been because no result is known.
    fn possible_calls(&self) -> &[Argv] {
        let is_possible = self.result.is_none() || self.results().next().is_some();
        if is_possible { self.first.request.calls() } else { &[] }
    }

    fn ended(&self) -> Duration {
        self.result.map_or(Duration::MAX, |(_, at)| at)
    }
}

/// Returns a violation for the first request that did not take effect exactly once.
pub fn check(operations: &[Operation]) -> Option<Violation> {
    let checked = group_attempts(operations)
        .and_then(|requests| check_counters(&requests).and_then(|()| check_elements(&requests)));
    checked.err().map(|text| Violation::new("once", text))
}

fn group_attempts(operations: &[Operation]) -> Result<Vec<Attempts<'_>>, String> {
    let mut requests: BTreeMap<&OnceId, Attempts<'_>> = BTreeMap::new();
    let mut highest: BTreeMap<&str, u64> = BTreeMap::new();
    for operation in operations {
        let (Request::Once(id, _) | Request::Settle(id, _)) = &operation.request else { continue };
        let highest = highest.entry(&id.session).or_default();
        *highest = id.number.max(*highest);
        let attempts = requests.entry(id).or_insert(Attempts {
            first: operation,
            result: None,
            is_erased: false,
        });
        if matches!(attempts.first.request, Request::Settle(..)) {
            attempts.first = operation; // the earlier attempts found no connection
        }
        let Some((reply, at)) = operation.outcome.reply().zip(operation.returned) else { continue };
        attempts.is_erased |= reply.is_error("NOREPLY");
        if reply.is_error(TAKEN_OVER)
            || reply.is_error("NOREPLY")
            || id.number < *highest && reply.is_error("ERR")
        {
            continue; // the error concerns only this attempt
        }
        let (result, _) = attempts.result.get_or_insert((reply, at));
        if !result.is_equivalent(reply) {
            let (attempt, result) = (operation.readable(), result.readable());
            return Err(format!("{attempt}: an earlier attempt returned {result}"));
        }
    }
    Ok(requests.into_values().collect())
}

fn check_counters(requests: &[Attempts<'_>]) -> Result<(), String> {
    // For each counter, the index of the request of each increment.
    let mut increments: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
    for (at, request) in requests.iter().enumerate() {
        for call in request.possible_calls() {
            if let [b"INCR", key] = slices(call)[..] {
                increments.entry(key).or_default().push(at);
            }
        }
    }
    for (at, request) in requests.iter().enumerate() {
        let mut own: BTreeMap<&[u8], usize> = BTreeMap::new();
        for (call, reply) in request.results() {
            let [name @ (b"INCR" | b"GET"), key] = slices(call)[..] else { continue };
            let own = own.entry(key).or_default();
            *own += usize::from(name == b"INCR");
            let others = increments.get(key).into_iter().flatten().filter(|other| **other != at);
            let others = others.map(|other| &requests[*other]);
            let min = *own + others.clone().filter(|it| it.ended() < request.first.invoked).count();
            let max = *own + others.filter(|it| it.first.invoked <= request.ended()).count();
            let value = if *reply == Value::Nil { Some(0) } else { reply.number() };
            let is_valid = value.is_some_and(|value| (min as i64..=max as i64).contains(&value));
            if key.starts_with(COUNTER_PREFIX) && !is_valid {
                return Err(format!(
                    "{}: {} is {}, but it was incremented {min} to {max} times",
                    request.first.readable(),
                    readable(key),
                    reply.readable()
                ));
            }
        }
    }
    Ok(())
}

/// Clients read the whole list only after all other requests have ended.
fn check_elements(requests: &[Attempts<'_>]) -> Result<(), String> {
    let (mut pushed, mut found, mut is_complete) = (BTreeSet::new(), Vec::new(), false);
    for (call, reply) in requests.iter().flat_map(Attempts::results) {
        match slices(call)[..] {
            [b"RPUSH", _, element] => drop(pushed.insert(element)),
            [b"BLPOP", ..] => found.extend(reply.elements().last().map(Value::bytes)),
            [b"LRANGE", ..] => {
                found.extend(reply.elements().iter().map(Value::bytes));
                is_complete = true;
            }
            _ => {}
        }
    }
    if !is_complete {
        return Ok(());
    }
    // A purge erases results. Each such push may have added its element, and each pop taken one.
    let (mut maybe_pushed, mut unknown_pops) = (BTreeSet::new(), 0);
    let erased = requests.iter().filter(|it| it.is_erased && it.result.is_none());
    for call in erased.flat_map(Attempts::possible_calls) {
        match slices(call)[..] {
            [b"RPUSH", _, element] => drop(maybe_pushed.insert(element)),
            [b"BLPOP", ..] => unknown_pops += 1,
            _ => {}
        }
    }
    if let Some(extra) = found.into_iter().find(|it| !pushed.remove(it) && !maybe_pushed.remove(it))
    {
        return Err(format!("element {} was found more often than it was pushed", readable(extra)));
    }
    if pushed.len() > unknown_pops {
        let lost: Vec<_> = pushed.into_iter().map(readable).collect();
        return Err(format!(
            "{lost:?} are missing, but {unknown_pops} pops have an unknown result"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;
    use crate::history::Outcome;

    /// Each attempt is `(number, command, reply)`. An empty command settles the request.
    fn is_valid(attempts: &[(u64, &str, Option<Value>)]) -> bool {
        let attempt = |(ms, (number, command, reply)): (u64, &(u64, &str, Option<Value>))| {
            let id = OnceId { session: "c1".to_owned(), number: *number };
            let call = Box::new(Request::Command(command.split(' ').map(Vec::from).collect()));
            let request = if command.is_empty() {
                Request::Settle(id, None)
            } else {
                Request::Once(id, call)
            };
            (
                ms * 10,
                request,
                reply.clone().map_or(Outcome::Unknown(String::new()), Outcome::Reply),
            )
        };
        check(&test_history((0..).zip(attempts).map(attempt).collect())).is_none()
    }

    #[test]
    fn counters_must_be_exact() {
        let (incr, int) = ("INCR once:counter:a", |number| Some(Value::Int(number)));
        let error = |code: &str| Some(Value::Error(code.to_owned()));
        assert!(is_valid(&[(1, incr, None), (1, incr, int(1)), (2, incr, int(2))]));
        assert!(is_valid(&[(1, "", None), (1, incr, int(1)), (2, incr, int(2))]));
        assert!(!is_valid(&[(1, incr, None), (1, incr, int(2))]));
        assert!(!is_valid(&[(1, incr, int(1)), (2, incr, int(1))]));
        assert!(!is_valid(&[(1, incr, int(1)), (1, "", error("CANCELLED"))]));
        assert!(is_valid(&[(1, incr, None), (1, "", error("CANCELLED")), (2, incr, int(1))]));
        assert!(!is_valid(&[(1, incr, None), (1, "", error("CANCELLED")), (2, incr, int(2))]));
        assert!(is_valid(&[(1, incr, int(1)), (2, incr, int(2)), (1, incr, error("ERR"))]));
    }

    #[test]
    fn elements_must_be_found_once() {
        let with = |popped: &[&str], left: &[&str]| {
            let array = |all: &[&str]| {
                Some(Value::Array(all.iter().map(|it| Value::Bulk(Vec::from(*it))).collect()))
            };
            let push = (1, "RPUSH list a", Some(Value::Int(1)));
            is_valid(&[push, (2, "BLPOP list 1", array(popped)), (3, "LRANGE list", array(left))])
        };
        assert!(with(&["list", "a"], &[]) && with(&[], &["a"]));
        assert!(!with(&["list", "a"], &["a"]) && !with(&[], &[]));
    }

    #[test]
    fn erased_result_explains_only_one_element() {
        let with = |command, error: &str, left: &str| {
            let left = left.bytes().map(|it| Value::Bulk(vec![it])).collect();
            is_valid(&[
                (1, "RPUSH list a", Some(Value::Int(1))),
                (2, "RPUSH list b", Some(Value::Int(2))),
                (3, command, Some(Value::Error(error.to_owned()))),
                (4, "LRANGE list", Some(Value::Array(left))),
            ])
        };
        let (pop, push) = ("BLPOP list 1", "RPUSH list c");
        assert!(with(pop, "NOREPLY", "ab") && with(pop, "NOREPLY", "b"));
        assert!(!with(pop, "NOREPLY", "") && !with(pop, TAKEN_OVER, "b"));
        assert!(with(push, "NOREPLY", "ab") && with(push, "NOREPLY", "abc"));
        assert!(!with(push, "NOREPLY", "abcc") && !with(push, "NOREPLY", "bc"));
    }
}
