//! Checks the connections that a running node has closed.
//!
//! * `late-write`: a write without a reply does not take effect after the client's next write.
//!   If full disks are the only faults, a large one does not take effect long after its timeout.
//! * `rejections`: a stale read does not close its connection, because it needs no quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_replication::types::PROPOSAL_BYTES_MAX;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::history::{CLOSED, CLOSED_AT_STALE_READ, Operation, Outcome};
use crate::model::Model;
use crate::plan::{Fault, Plan};
use crate::ports::net::StreamScope;

/// The key that the applications write, apart from a hash tag. Each value occurs once on a
/// connection.
pub const APPLICATION_KEY: &[u8] = b"session";

/// Checks a run, unless its faults can close the connections of clients.
pub fn check(
    plan: &Plan,
    operations: &[Operation],
    log: &BTreeMap<u64, LogRecord>,
) -> Vec<Violation> {
    let closes_streams = |fault: &Fault| matches!(fault, Fault::Streams { scope, .. } if *scope != StreamScope::Peers);
    if plan.faults.iter().any(|planned| closes_streams(&planned.fault)) {
        return Vec::new();
    }
    let stale = closed_by_node(operations, CLOSED_AT_STALE_READ).next().map(|read| {
        Violation::new(
            "rejections",
            format!("{}: a stale read waited for a quorum", read.readable()),
        )
    });
    let has_deadlines = plan.header.class.has_bounded_clocks() && plan.header.mix.is_modeled();
    let late = has_deadlines.then(|| find_late_write(operations, log)).flatten();
    let only_full_disks = plan.faults.iter().all(|it| matches!(it.fault, Fault::DiskFull { .. }));
    let timeout = Duration::from_millis(plan.header.request_timeout_ms);
    let large =
        (has_deadlines && only_full_disks).then(|| find_late_large_write(operations, log, timeout));
    stale.into_iter().chain(late).chain(large.flatten()).collect()
}

/// Returns the operations that ended for `reason`, and whose node answered a later request without
/// a restart.
fn closed_by_node<'a>(
    all: &'a [Operation],
    reason: &'a str,
) -> impl Iterator<Item = &'a Operation> {
    let process = |it: &Operation| (it.connection.node, it.connection.incarnation);
    all.iter().filter(move |closed| {
        matches!(&closed.outcome, Outcome::Unknown(text) if text == reason)
            && all.iter().rev().any(|later| {
                Some(later.invoked) > closed.returned
                    && process(later) == process(closed)
                    && later.outcome.reply().is_some()
            })
    })
}

fn find_late_write(operations: &[Operation], log: &BTreeMap<u64, LogRecord>) -> Option<Violation> {
    let is_key = |key: &Vec<u8>| key.starts_with(APPLICATION_KEY);
    let is_of_application =
        |it: &&Operation| matches!(it.request.calls(), [call] if call.get(1).is_some_and(is_key));
    let closed: Vec<_> = closed_by_node(operations, CLOSED).filter(is_of_application).collect();
    find_applied_after(&closed, log, |write| {
        operations.iter().find(|it| {
            it.client == write.client && it.invoked > write.invoked && it.outcome.reply().is_some()
        })
    })
}

fn find_late_large_write(
    operations: &[Operation],
    log: &BTreeMap<u64, LogRecord>,
    timeout: Duration,
) -> Option<Violation> {
    let is_large = |it: &&Operation| {
        it.request.calls().iter().flatten().any(|it| it.len() > PROPOSAL_BYTES_MAX)
    };
    let unknown = operations.iter().filter(|it| matches!(it.outcome, Outcome::Unknown(_)));
    find_applied_after(&unknown.filter(is_large).collect::<Vec<_>>(), log, |write| {
        let limit = write.returned? + timeout;
        operations.iter().filter(|it| it.returned > Some(limit)).min_by_key(|it| it.returned)
    })
}

/// Finds one of the `closed` writes that took effect after its `next` operation had returned.
fn find_applied_after<'a>(
    closed: &[&Operation],
    log: &BTreeMap<u64, LogRecord>,
    next: impl Fn(&Operation) -> Option<&'a Operation>,
) -> Option<Violation> {
    closed.first()?;
    let mut model = Model::default();
    // The log checker reports an entry that cannot be applied.
    let applied = log.iter().map_while(|(index, it)| it.apply_to(&mut model, *index).ok());
    applied.flatten().filter(|request| request.reply.is_some()).find_map(|request| {
        let write = closed.iter().find(|it| {
            it.connection == request.connection() && it.request.calls() == request.calls
        })?;
        let next = next(write)?;
        let text = format!("{}: took effect after {}", write.readable(), next.readable());
        (request.at.0 > next.applied_at_return).then(|| Violation::new("late-write", text))
    })
}
