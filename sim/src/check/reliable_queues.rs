//! Checks the jobs of the lists that have a `QUEUE` rule. The log is not used.
//!
//! * At the end, every pushed job is acknowledged, pending, queued or dead, and only one of these.
//! * A job counts as acknowledged only if a worker received it, and then sent `QUEUE ACK` or its
//!   next pop on the same connection.
//! * A job is not delivered again after `QUEUE ACK` has confirmed it.
//! * No job stays pending for a connection that is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::Violation;
use crate::history::value::{Value, slices};
use crate::history::{ConnectionId, MOVE_DELAYED, Operation, Outcome};
use crate::plan::{CutFrom, Fault, Plan};
use crate::trace::readable;

/// The prefix of the lists that have a rule.
pub const PREFIX: &[u8] = b"queue:work:";
/// After the faults have healed, the job of a closed connection must return within this time.
pub const RETURNED_WITHIN: Duration = Duration::from_secs(8);

/// Returns a violation for the first job that breaks a guarantee. `all_healed` says whether all
/// nodes were repaired.
pub fn check(plan: &Plan, operations: &[Operation], all_healed: bool) -> Option<Violation> {
    let may_hide_close = plan.faults.iter().any(|planned| {
        matches!(
            planned.fault,
            Fault::Streams { .. } | Fault::Cut { from: CutFrom::All | CutFrom::Clients, .. }
        )
    });
    let reliable_from = Duration::from_millis(if may_hide_close { plan.header.heal_ms } else { 0 });
    let abandoned = || check_closed_connections(operations, reliable_from).filter(|_| all_healed);
    check_jobs(operations).or_else(abandoned).map(|text| Violation::new("reliable-queue", text))
}

/// Returns the transactions that list all jobs. They are sent after all workers have disconnected.
fn listings(operations: &[Operation]) -> impl Iterator<Item = &Operation> {
    operations.iter().filter(|operation| {
        operation.results().any(|(call, _)| {
            matches!(slices(call)[..], [b"QUEUE", b"PENDING", key] if key.starts_with(PREFIX))
})
    })
}

/// A pop acknowledges the previous job before it blocks, even if a move of its slot then ends it.
fn may_have_run(operation: &Operation) -> bool {
    let Outcome::NotApplied(error) = &operation.outcome else { return true };
    matches!(operation.request.name(), b"BLPOP" | b"BRPOP")
        && (error.starts_with("MOVED") || error.starts_with(MOVE_DELAYED))
}

fn check_jobs(operations: &[Operation]) -> Option<String> {
    let mut held: BTreeMap<ConnectionId, &[u8]> = BTreeMap::new();
    let (mut pushed, mut maybe_acknowledged) = (BTreeSet::new(), BTreeSet::new());
    let mut confirmed: BTreeMap<&[u8], &Operation> = BTreeMap::new();
    for operation in operations.iter().filter(|it| may_have_run(it)) {
        let replies: Vec<&Value> = operation.results().map(|(_, reply)| reply).collect();
        if operation.outcome.reply().is_some() && replies.is_empty() {
            continue; // WATCH aborted the transaction
        }
        for (at, call) in operation.request.calls().iter().enumerate() {
            match (&slices(call)[..], replies.get(at)) {
                ([b"LPUSH", key, job], Some(_)) if key.starts_with(PREFIX) => {
                    pushed.insert(*job);
                }
                ([b"QUEUE", b"ACK", ..], reply) => {
                    let Some(job) = held.remove(&operation.connection) else { continue };
                    match reply {
                        Some(Value::Int(0)) => continue, // the job had already returned
                        Some(_) => drop(confirmed.insert(job, operation)),
                        None => drop(held.insert(operation.connection, job)),
                    }
                    maybe_acknowledged.insert(job);
                }
                ([b"BLPOP" | b"BRPOP", key, ..], reply) if key.starts_with(PREFIX) => {
                    maybe_acknowledged.extend(held.get(&operation.connection));
                    let Some([_, job]) = reply.map(|reply| reply.elements()) else { continue };
                    held.insert(operation.connection, job.bytes());
                    let ack = confirmed.get(job.bytes());
                    if ack.is_some_and(|ack| ack.returned < Some(operation.invoked)) {
                        return Some(format!("{}: it was acknowledged", operation.readable()));
                    }
                }
                _ => {}
            }
        }
    }
    let mut present = BTreeSet::new();
    for job in listings(operations).last()?.results().flat_map(|(_, reply)| reply.elements()) {
        let job = if let Value::Bulk(job) = job { job } else { job.field(b"element").bytes() };
        if !present.insert(job) || confirmed.contains_key(job) {
            return Some(format!("job {} is in two places, or was acknowledged", readable(job)));
        }
    }
    let lost = pushed.difference(&present).find(|job| !maybe_acknowledged.contains(*job))?;
    Some(format!("job {} is gone, but no worker received and acknowledged it", readable(lost)))
}

/// A network fault can hide from a node that a connection was closed. The node must notice if the
/// connection still worked after `reliable_from`.
fn check_closed_connections(operations: &[Operation], reliable_from: Duration) -> Option<String> {
    let first = listings(operations).next()?;
    let late = listings(operations).find(|it| it.invoked > first.invoked + RETURNED_WITHIN)?;
    let must_be_returned = |job: &&Value| {
        let owner = (job.field(b"node").number(), job.field(b"client").number());
        let newest_first = operations.iter().rev().filter(|operation| {
            let ConnectionId { node, client, .. } = operation.connection;
            owner == (Some(node as i64), Some(client as i64))
        });
        newest_first
            .take_while(|it| it.invoked >= reliable_from)
            .any(|it| it.outcome.reply().is_some())
    };
    let job = late.results().flat_map(|(_, reply)| reply.elements()).find(must_be_returned)?;
    Some(format!("a job stays pending for a closed connection: {}", job.readable()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::test_history;
    use crate::history::Request;
    use crate::history::value::argv;

    const KEY: &[u8] = b"queue:work:a";

    fn bulks(all: &[&str]) -> Value {
        Value::Array(all.iter().map(|it| Value::Bulk(Vec::from(*it))).collect())
    }

    fn listing(ms: u64, queued: &[&str], pending: Vec<Value>) -> (u64, Request, Outcome) {
        let calls = vec![argv([b"LRANGE", KEY]), argv([b"QUEUE", b"PENDING", KEY])];
        let reply = Value::Array(vec![bulks(queued), Value::Array(pending)]);
        (ms, Request::Transaction(calls), Outcome::Reply(reply))
    }

    #[test]
    fn every_job_must_be_in_one_place() {
        let pop = |outcome| (Request::command([b"BRPOP", KEY, b"1"]), outcome);
        let (got, nil) =
            (pop(Outcome::Reply(bulks(&["key", "job"]))), pop(Outcome::Reply(Value::Nil)));
        let unseen = pop(Outcome::Unknown(String::new()));
        let ack = |count| (Request::command([b"QUEUE", b"ACK"]), Outcome::Reply(Value::Int(count)));
        let is_valid = |steps: &[&(Request, Outcome)], queued: &[&str]| {
            let push = Request::command([b"LPUSH", KEY, b"job"]);
            let mut history = vec![(0, push, Outcome::Reply(Value::Int(1)))];
            history.extend((1..).zip(steps).map(|(at, it)| (at * 10, it.0.clone(), it.1.clone())));
            history.push(listing(100, queued, Vec::new()));
            check_jobs(&test_history(history)).is_none()
        };
        assert!(is_valid(&[], &["job"]) && is_valid(&[&got, &nil], &[]));
        assert!(is_valid(&[&got, &ack(1)], &[]) && is_valid(&[&got, &ack(0)], &["job"]));
        assert!(!is_valid(&[], &[]) && !is_valid(&[&got], &[]) && !is_valid(&[], &["job", "job"]));
        assert!(!is_valid(&[&unseen, &nil], &[]), "the job never reached the worker");
        assert!(!is_valid(&[&got, &ack(1)], &["job"]) && !is_valid(&[&got, &ack(1), &got], &[]));
    }

    #[test]
    fn random_transaction_on_other_keys_is_not_a_listing() {
        let calls = vec![argv([b"LRANGE", b"other"]), argv([b"QUEUE", b"PENDING", b"other"])];
        let reply = Outcome::Reply(Value::Array(vec![bulks(&["same", "same"]), bulks(&[])]));
        assert_eq!(check_jobs(&test_history(vec![(0, Request::Transaction(calls), reply)])), None);
    }

    #[test]
    fn closed_connections_must_lose_their_jobs() {
        let is_valid = |until_ms, reliable_from_ms| {
            let job = || vec![bulks(&["element", "job", "node", "1", "client", "1"])];
            let history = test_history(vec![listing(0, &[], job()), listing(until_ms, &[], job())]);
            check_closed_connections(&history, Duration::from_millis(reliable_from_ms)).is_none()
        };
        assert!(is_valid(1000, 0) && is_valid(9000, 10_000) && !is_valid(9000, 0));
    }
}
