//! Checks that the leader changes only when a fault justifies it.
//!
//! Without faults there is only one leader, and every request is answered. A flapping follower must
//! not cause an election. A slow disk may cause one only if it is the leader's disk and stays slow.
//! After the faults are healed, the cluster must settle within a few elections.

use std::time::Duration;

use crate::base::Violation;
use crate::history::{CLOSED, Operation, Outcome, TRUNCATED_BY_CLIENT};
use crate::plan::{Fault, Impairment, Plan, PlannedFault, Target, Trigger};

/// The scenario whose pauses are all too short to justify an election.
pub const THROTTLED_SCENARIO: &str = "throttled";
/// The maximum number of elections after healing, not counting those caused by removing a leader.
const ELECTIONS_HEALED_MAX: usize = 3;
/// The maximum difference between the terms of those elections.
const TERMS_HEALED_MAX: u64 = 10;
/// The time by which a cluster without faults must be serving.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(2);
/// If the request timeout is at least this long, no request may time out in a run without faults.
const LONG_TIMEOUT_MS: u64 = 5000;
/// A disk that is slow for less than this long in total never causes a leadership transfer.
const TRANSFER_LAG_MS_MIN: u64 = 3000;
/// Once a leader's slow disk is the only remaining fault, the leader must transfer its leadership
/// within this time.
const TRANSFERRED_WITHIN_MS: u64 = 7000;
/// A disk definitely counts as lagging if its syncs are delayed by this much, which is about two
/// election timeouts.
const LAGGING_SYNC_MS: u64 = 1500;

/// The start of a node's leadership in one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// When the leader was first observed.
    pub at: Duration,
    /// The term.
    pub term: u64,
    /// The id of the leader.
    pub node: u64,
}

/// If at least this many bytes are logged between snapshots, the leader retains enough entries for
/// a follower with a slow disk to catch up from the log.
const LARGE_LOG_BYTES: u64 = 64 << 10;

/// Checks a run's leader changes, client errors and snapshot installs. `leaders` is in
/// chronological order. `departures` is the number of members removed after healing, each of which
/// may have been the leader. `installs` has the node and the time of each snapshot install.
pub fn check(
    plan: &Plan,
    leaders: &[Leadership],
    departures: usize,
    operations: &[Operation],
    installs: &[(u64, Duration)],
) -> Vec<Violation> {
    let calm = plan.faults.is_empty();
    let mut found = Vec::new();
    if leaders.len() > 1 && plan.faults.iter().all(|planned| is_harmless_to_leader(plan, planned)) {
        found.push(format!(
            "no fault affected a leader, but there were {} leaders: {leaders:?}",
            leaders.len()
        ));
    }
    if let Some(leader) = leaders.last().filter(|last| must_have_transferred(plan, last)) {
        found.push(format!("n{} is still the leader, although its disk stays slow", leader.node));
    }
    let healed = Duration::from_millis(plan.header.heal_ms);
    let later: Vec<&Leadership> = leaders.iter().filter(|leader| leader.at > healed).collect();
    let terms = || later.iter().map(|leader| leader.term);
    let terms = terms().max().unwrap_or(0) - terms().min().unwrap_or(0);
    if later.len() > ELECTIONS_HEALED_MAX + departures || terms > TERMS_HEALED_MAX {
        let text = format!(
            "after healing there were {} leaders, in terms up to {terms} apart: {later:?}",
            later.len()
        );
        found.push(text);
    }
    if calm && plan.header.request_timeout_ms >= LONG_TIMEOUT_MS {
        // An install loses replies by design. Whether the install itself was justified is checked
        // below.
        let is_skipped = |operation: &Operation| {
            is_closed_by_install(operation, installs)
                || operation.was_rejected_for_script(operations)
        };
        found.extend(
            operations
                .iter()
                .find(|operation| failed_unexpectedly(operation) && !is_skipped(operation))
                .map(|operation| {
                    format!("a request failed in a run without faults: {}", operation.readable())
                }),
        );
    }
    let keeps_contact = |fault: &Fault| {
        matches!(
            fault,
            Fault::SlowDisk { .. } | Fault::Streams { impairment: Impairment::Reset(_), .. }
        )
    };
    let all_stay_connected = plan.faults.iter().all(|planned| keeps_contact(&planned.fault));
    let installs = installs.len();
    if installs > 0 && all_stay_connected && plan.header.snapshot_log_bytes >= LARGE_LOG_BYTES {
        found.push(format!("all nodes stayed connected, but {installs} snapshots were installed"));
    }
    found.into_iter().map(|text| Violation::new("stability", text)).collect()
}

/// Returns whether a connection was closed while its own node installed a snapshot.
fn is_closed_by_install(operation: &Operation, installs: &[(u64, Duration)]) -> bool {
    let is_meanwhile = |(node, at): &(u64, Duration)| {
        *node == operation.connection.node
            && operation.invoked <= *at
            && Some(*at) <= operation.returned
    };
    matches!(&operation.outcome, Outcome::Unknown(text) if text == CLOSED)
        && installs.iter().any(is_meanwhile)
}

/// Returns whether this leader should have transferred its leadership. That is the case if its slow
/// disk was the only fault in the last seconds before healing, while the clients were still
/// writing.
fn must_have_transferred(plan: &Plan, leader: &Leadership) -> bool {
    let Some(since) = plan.header.heal_ms.checked_sub(TRANSFERRED_WITHIN_MS) else { return false };
    let span = |planned: &PlannedFault| match planned.when {
        Trigger::At(at) => Some((at, at + planned.duration_ms)),
        _ => None,
    };
    let is_over = |planned: &&PlannedFault| span(planned).is_some_and(|(_, end)| end <= since);
    let remaining: Vec<&PlannedFault> = plan.faults.iter().filter(|it| !is_over(it)).collect();
    let [planned] = remaining[..] else { return false };
    let is_own_disk = matches!(planned.fault, Fault::SlowDisk { node, ms } if node == Target::Node(leader.node) && ms >= LAGGING_SYNC_MS);
    is_own_disk
        && span(planned).is_some_and(|(start, end)| start <= since && end >= plan.header.heal_ms)
        && leader.at <= Duration::from_millis(since)
        && plan.nodes() > 2
        && plan.header.steps.is_empty() // a minimized plan may have no writes left
}

/// Returns the longest total time for which a leader's disk can be slow, including syncs that
/// outlast their fault.
fn slow_ms(plan: &Plan) -> u64 {
    let duration = |planned: &PlannedFault| match planned.fault {
        Fault::SlowDisk { node: Target::Follower, .. } => 0,
        Fault::SlowDisk { ms, .. } if plan.header.abandoned.is_empty() => planned.duration_ms + ms,
        Fault::SlowDisk { .. } => TRANSFER_LAG_MS_MIN, // the fault may never end
        _ => 0,
    };
    plan.faults.iter().map(duration).sum()
}

/// Returns whether a fault cannot justify a leader change.
fn is_harmless_to_leader(plan: &Plan, planned: &PlannedFault) -> bool {
    let is_slow = |other: &&PlannedFault| {
        other.when == planned.when && matches!(other.fault, Fault::SlowDisk { .. })
    };
    match &planned.fault {
        Fault::Cut { node, .. } => *node == Target::Follower,
        // A leader whose disk stays slower than a follower's transfers its leadership.
        Fault::SlowDisk { node, .. } => {
            *node == Target::Follower
                || slow_ms(plan) < TRANSFER_LAG_MS_MIN
                || plan.faults.iter().filter(is_slow).count() == plan.header.clocks.len()
        }
        // Elsewhere, short pauses can add up, or meet a shorter failover timeout.
        Fault::Pause { .. } => plan.header.scenario == THROTTLED_SCENARIO,
        Fault::Storm { .. } | Fault::Throttle { ms: ..=75, .. } => true,
        _ => false,
    }
}

/// Returns whether a request failed after bootstrap for a reason that the client did not cause.
fn failed_unexpectedly(operation: &Operation) -> bool {
    let caused_by_client = match &operation.outcome {
        Outcome::Reply(_) => return false,
        Outcome::NotApplied(text) => text == TRUNCATED_BY_CLIENT,
        Outcome::Unknown(_) => operation.returned.is_none(),
    };
    operation.invoked >= BOOTSTRAP_TIME && !caused_by_client
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ConnectionId, Request};
    use crate::plan::{CutDirection, CutFrom};
    use crate::scenario;

    fn plan() -> Plan {
        scenario::find("calm").expect("the scenario exists").plan(1)
    }

    fn leaders(ms: &[u64]) -> Vec<Leadership> {
        let leader = |(term, at): (u64, &u64)| Leadership {
            at: Duration::from_millis(*at),
            term,
            node: term,
        };
        (1..).zip(ms).map(leader).collect()
    }

    #[test]
    fn leader_change_without_a_leader_fault_is_detected() {
        let mut plan = plan();
        assert!(check(&plan, &leaders(&[700]), 0, &[], &[]).is_empty());
        assert_eq!(check(&plan, &leaders(&[700, 3000]), 0, &[], &[]).len(), 1);
        for (node, quiet) in [(Target::Follower, true), (Target::Leader, false)] {
            let fault = Fault::Cut {
                node,
                direction: CutDirection::Both,
                from: CutFrom::Peers,
                held: false,
            };
            plan.faults = vec![PlannedFault {
                number: 1,
                shard: 0,
                when: Trigger::At(1),
                duration_ms: 1,
                fault,
            }];
            assert_eq!(!check(&plan, &leaders(&[700, 3000]), 0, &[], &[]).is_empty(), quiet);
        }
    }

    /// A slow disk justifies an election only if it could be the leader's disk, it stays slow, and
    /// another node has a fast disk.
    #[test]
    fn only_a_persistently_slow_leader_disk_justifies_an_election() {
        let is_allowed = |nodes: &[Target], duration_ms| {
            let slow = |node: &Target| Fault::SlowDisk { node: *node, ms: 1000 };
            let planned = |fault| PlannedFault {
                number: 1,
                shard: 0,
                when: Trigger::At(1),
                duration_ms,
                fault,
            };
            let mut plan = plan();
            plan.faults = nodes.iter().map(slow).map(planned).collect();
            check(&plan, &leaders(&[700, 3000]), 0, &[], &[]).is_empty()
        };
        assert!(is_allowed(&[Target::Leader], 9000));
        assert!(!is_allowed(&[Target::Leader], 1000));
        assert!(!is_allowed(&[Target::Follower], 9000));
        let all: Vec<_> = (1..=plan().header.clocks.len() as u64).map(Target::Node).collect();
        assert!(!is_allowed(&all, 9000));
    }

    /// A leader whose disk stays slow must step down. It may remain the leader if the slow disk
    /// belongs to another node, or if its own disk recovers.
    #[test]
    fn leader_with_a_slow_disk_must_step_down() {
        let is_violation = |node, duration_ms, ms: &[u64]| {
            let (mut plan, fault) =
                (plan(), Fault::SlowDisk { node: Target::Node(node), ms: 2000 });
            plan.header.heal_ms = 12_000;
            plan.faults = vec![PlannedFault {
                number: 1,
                shard: 0,
                when: Trigger::At(3000),
                duration_ms,
                fault,
            }];
            !check(&plan, &leaders(ms), 0, &[], &[]).is_empty()
        };
        assert!(is_violation(1, 60_000, &[700]));
        assert!(
            !is_violation(1, 60_000, &[700, 8000])
                && !is_violation(2, 60_000, &[700])
                && !is_violation(1, 3000, &[700])
        );
    }

    #[test]
    fn elections_after_healing_are_bounded() {
        let mut plan = plan();
        let fault = Fault::PowerCutAll;
        plan.faults =
            vec![PlannedFault { number: 1, shard: 0, when: Trigger::At(1), duration_ms: 1, fault }];
        plan.header.heal_ms = 5000;
        assert!(check(&plan, &leaders(&[1, 2, 3, 4, 5, 6000, 7000, 8000]), 0, &[], &[]).is_empty());
        let four = leaders(&[6000, 7000, 8000, 9000]);
        assert_eq!(check(&plan, &four, 0, &[], &[]).len(), 1);
        assert!(check(&plan, &four, 1, &[], &[]).is_empty(), "one leader was removed");
        let mut far = leaders(&[6000, 7000]);
        far[1].term = 40;
        assert_eq!(check(&plan, &far, 0, &[], &[]).len(), 1);
    }

    /// With enough log retained, a slow disk does not justify a snapshot install, but a killed node
    /// does.
    #[test]
    fn connected_follower_needs_no_snapshot() {
        let mut plan = plan();
        let is_violation =
            |plan: &Plan| !check(plan, &[], 0, &[], &[(1, Duration::ZERO)]).is_empty();
        let planned = |fault| {
            vec![PlannedFault { number: 1, shard: 0, when: Trigger::At(1), duration_ms: 1, fault }]
        };
        plan.faults = planned(Fault::SlowDisk { node: Target::Follower, ms: 1000 });
        plan.header.snapshot_log_bytes = LARGE_LOG_BYTES;
        assert!(is_violation(&plan) && check(&plan, &[], 0, &[], &[]).is_empty());
        plan.header.snapshot_log_bytes -= 1;
        assert!(!is_violation(&plan));
        plan.header.snapshot_log_bytes = LARGE_LOG_BYTES;
        plan.faults = planned(Fault::Kill { node: Target::Follower });
        assert!(!is_violation(&plan));
    }

    /// Errors that the client caused itself, or that occurred before bootstrap, are allowed.
    #[test]
    fn errors_without_faults_are_detected() {
        let operation = |ms: u64, outcome: Outcome, returned: bool| Operation {
            client: "c1".to_owned(),
            connection: ConnectionId { node: 1, incarnation: 1, client: 1 },
            request: Request::command([b"GET", b"a"]),
            invoked: Duration::from_millis(ms),
            applied_at_invocation: 0,
            returned: returned.then_some(Duration::from_millis(ms + 1)),
            applied_at_return: 0,
            outcome,
        };
        let rejected = || Outcome::NotApplied("LOADING".to_owned());
        let unknown = || Outcome::Unknown("no reply".to_owned());
        for (operation, disturbed) in [
            (operation(3000, rejected(), true), true),
            (operation(3000, unknown(), true), true),
            (operation(300, rejected(), true), false),
            (operation(3000, Outcome::NotApplied(TRUNCATED_BY_CLIENT.to_owned()), true), false),
            (operation(3000, unknown(), false), false),
        ] {
            let found = check(&plan(), &leaders(&[700]), 0, std::slice::from_ref(&operation), &[]);
            assert_eq!(!found.is_empty(), disturbed, "{operation:?}");
        }
        // A lost reply is accepted only if its node installed a snapshot meanwhile, and only if the
        // retained log is short enough to justify that install.
        let lost = || Outcome::Unknown(CLOSED.to_owned());
        for (outcome, (node, ms), log_bytes, fails) in [
            (lost(), (1, 3000), 8192, false),
            (lost(), (2, 3000), 8192, true),
            (lost(), (1, 2900), 8192, true),
            (lost(), (1, 3100), 8192, true),
            (lost(), (1, 3000), LARGE_LOG_BYTES, true),
            (unknown(), (1, 3000), 8192, true),
        ] {
            let installs = &[(node, Duration::from_millis(ms))];
            let mut plan = plan();
            plan.header.snapshot_log_bytes = log_bytes;
            let found =
                check(&plan, &leaders(&[700]), 0, &[operation(3000, outcome, true)], installs);
            assert_eq!(!found.is_empty(), fails, "{installs:?} {log_bytes}: {found:?}");
        }
    }
}
