//! Checks that a failed leader is replaced quickly, but not while it can still serve reads.
//!
//! * `lease`: no node has a valid lease once a later term has a leader. Unlike `stale-read`, this
//!   needs no client that reads at the right moment.
//! * `failover-time`: in an otherwise healthy cluster, the next leader commits an entry in time.
//!   That leader must first log that its predecessor is unreachable (`sessions`).

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry::{Op, decode_entry};
use steadfast_replication::api::Status;

use super::observer::LogRecord;
use super::stability::Leadership;
use crate::base::Violation;
use crate::plan::{Fault, Plan, Trigger};

/// The scenario whose failovers are timed. Its faults affect only the leader, one at a time.
pub const TIMED_SCENARIO: &str = "failover";
/// The longest failover after the leader's connections have closed.
const AFTER_KILL_MAX: Duration = Duration::from_millis(200);
/// The longest failover after the leader has become silent.
const AFTER_SILENCE_MAX: Duration = Duration::from_millis(500);

/// Compares the leases that the nodes publish with the elections.
#[derive(Debug, Default)]
pub struct LeaseChecker {
    violation: Option<Violation>,
}

impl LeaseChecker {
    /// Checks a running node whose monotonic clock reads `clock`. `leader` is the newest leader, as
    /// (term, node).
    pub fn sample(
        &mut self,
        node: u64,
        status: &Status,
        clock: Duration,
        (term, leader): (u64, u64),
    ) {
        let left = status.lease_until().saturating_sub(clock);
        if status.term() < term && !left.is_zero() && self.violation.is_none() {
            let text = format!(
                "n{leader} leads in term {term}, but the lease of n{node} in term {} is valid for \
                 another {left:?}",
                status.term()
            );
            self.violation = Some(Violation::new("lease", text));
        }
    }

    /// Returns the first violation.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.clone()
    }
}

/// Checks each failover of a run of `TIMED_SCENARIO`. `leaders` is in chronological order.
pub fn check(
    plan: &Plan,
    leaders: &[Leadership],
    log: &BTreeMap<u64, LogRecord>,
) -> Vec<Violation> {
    let faults = plan.faults.iter().filter(|_| plan.header.scenario == TIMED_SCENARIO);
    let violations = faults.filter_map(|planned| {
        let Trigger::At(ms) = planned.when else { return None };
        let failed_at = Duration::from_millis(ms);
        let is_kill = matches!(planned.fault, Fault::Kill { .. });
        let limit = if is_kill { AFTER_KILL_MAX } else { AFTER_SILENCE_MAX };
        // A minimized plan may end the fault before a failover is due.
        let ends_ms = plan.header.heal_ms.min(ms + planned.duration_ms);
        let is_due = failed_at + limit < Duration::from_millis(ends_ms);
        let failed = leaders.iter().rfind(|leader| is_due && leader.at <= failed_at)?;
        check_failover(failed, failed_at, limit, log)
    });
    violations.collect()
}

fn check_failover(
    &Leadership { node: failed, term, .. }: &Leadership,
    failed_at: Duration,
    limit: Duration,
    log: &BTreeMap<u64, LogRecord>,
) -> Option<Violation> {
    let later = || log.values().filter(|record| record.term > term);
    let took = later().next().map(|record| record.applied_at.saturating_sub(failed_at));
    if took.is_none_or(|took| took > limit) {
        let outcome = took.map_or_else(|| "never".to_owned(), |took| format!("after {took:?}"));
        let text = format!("n{failed} failed at {failed_at:?}, and was replaced {outcome}");
        return Some(Violation::new("failover-time", text));
    }
    let (_, mut ops) = later().find_map(|record| decode_entry(&record.payload).ok())?;
    let is_logged = ops.any(
        |op| matches!(op, Ok(Op::Unreachable { node, is_unreachable: true, .. }) if node == failed),
    );
    let text = format!("n{failed} failed at {failed_at:?}, but its successor took it as reachable");
    (!is_logged).then(|| Violation::new("sessions", text))
}
