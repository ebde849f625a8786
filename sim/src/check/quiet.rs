//! Checks that the leader changes only for a reason. Without faults there is one leader, and every request is answered. A follower that
//! comes and goes causes no election, and a slow disk only does if it is the leader's and stays slow. After the healing, a few elections
//! must be enough.

use std::time::Duration;

use crate::base::Violation;
use crate::history::{CUT_OFF, Operation, Outcome};
use crate::plan::{Fault, Plan, Planned, Target, Trouble, When};

/// Elections after the healing, at the most, besides those that end a leader's membership.
const ELECTIONS_HEALED_MAX: usize = 3;
/// Terms that they may be apart.
const TERMS_HEALED_MAX: u64 = 10;
/// When a cluster in which nothing breaks has formed, and answers.
const FORMED: Duration = Duration::from_secs(2);
/// What requests wait in a run in which nothing may be left open: longer than anything takes.
const PATIENT_MS: u64 = 5000;
/// A disk that is slow for less than this in all never lags long enough for a leadership transfer.
const TRANSFER_LAG_MS_MIN: u64 = 3000;
/// A leader must have transferred its leadership this long after its disk became the only fault.
const TRANSFERRED_WITHIN_MS: u64 = 7000;
/// A sync that takes this much longer certainly lags: it is about two election timeouts.
const LAGGING_SYNC_MS: u64 = 1500;
/// Part of the error for a command whose entry a snapshot install has skipped.
const REPLY_LOST: &str = "its reply was lost when this node caught up by a snapshot";

/// A leader that was heard of for the first time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lead {
    /// When.
    pub at: Duration,
    /// Its term.
    pub term: u64,
    /// Its node id.
    pub node: u64,
}

/// Where a snapshot is due after so many bytes of log, a leader keeps more than a follower with a slow disk can be behind.
const ROOMY_LOG_BYTES: u64 = 64 << 10;

/// Judges a run by its leaders, in the order of their terms' beginnings, by what the clients saw, and by how often a running node needed a
/// snapshot. `departures` counts the members that were removed after the healing: each may have led.
pub fn check(
    plan: &Plan,
    leads: &[Lead],
    departures: usize,
    operations: &[Operation],
    installs: u64,
) -> Vec<Violation> {
    let calm = plan.faults.is_empty();
    let mut found = Vec::new();
    if leads.len() > 1 && plan.faults.iter().all(|planned| spares_leaders(plan, planned)) {
        found.push(format!("nothing happened to a leader, and yet {} led: {leads:?}", leads.len()));
    }
    if let Some(lead) = leads.last().filter(|lead| must_have_transferred(plan, lead)) {
        found.push(format!("n{} still leads, although its disk stays slow", lead.node));
    }
    let healed = Duration::from_millis(plan.head.heal_ms);
    let later: Vec<&Lead> = leads.iter().filter(|lead| lead.at > healed).collect();
    let terms = || later.iter().map(|lead| lead.term);
    let terms = terms().max().unwrap_or(0) - terms().min().unwrap_or(0);
    if later.len() > ELECTIONS_HEALED_MAX + departures || terms > TERMS_HEALED_MAX {
        let text = format!(
            "after the healing {} led, in terms that are {terms} apart: {later:?}",
            later.len()
        );
        found.push(text);
    }
    if calm && plan.head.request_timeout_ms >= PATIENT_MS {
        // An install loses replies by design. Whether the install itself was justified is checked below.
        let is_skipped = |operation: &Operation| {
            installs > 0
                && matches!(&operation.outcome, Outcome::Unknown(text) if text.contains(REPLY_LOST))
        };
        found.extend(
            operations
                .iter()
                .find(|operation| is_disturbed(operation) && !is_skipped(operation))
                .map(|operation| {
                    format!("nothing broke, and yet there is no answer: {}", operation.readable())
                }),
        );
    }
    let keeps_contact = |fault: &Fault| {
        matches!(fault, Fault::SlowDisk { .. } | Fault::Streams { trouble: Trouble::Reset(_), .. })
    };
    let nobody_is_away = plan.faults.iter().all(|planned| keeps_contact(&planned.fault));
    if installs > 0 && nobody_is_away && plan.head.snapshot_log_bytes >= ROOMY_LOG_BYTES {
        found.push(format!(
            "disks were slow, and nobody was away, and yet {installs} snapshots took the place of the log"
        ));
    }
    found.into_iter().map(|text| Violation::new("quiet", text)).collect()
}

/// Whether this leader's slow disk was the only fault during the last seconds before the healing, while the clients still wrote.
fn must_have_transferred(plan: &Plan, lead: &Lead) -> bool {
    let Some(since) = plan.head.heal_ms.checked_sub(TRANSFERRED_WITHIN_MS) else { return false };
    let span = |planned: &Planned| match planned.when {
        When::At(at) => Some((at, at + planned.lasts_ms)),
        _ => None,
    };
    let is_over = |planned: &&Planned| span(planned).is_some_and(|(_, end)| end <= since);
    let remaining: Vec<&Planned> = plan.faults.iter().filter(|it| !is_over(it)).collect();
    let [planned] = remaining[..] else { return false };
    let is_own_disk = matches!(planned.fault, Fault::SlowDisk { node, ms } if node == Target::Node(lead.node) && ms >= LAGGING_SYNC_MS);
    is_own_disk
        && span(planned).is_some_and(|(start, end)| start <= since && end >= plan.head.heal_ms)
        && lead.at <= Duration::from_millis(since)
        && plan.nodes() > 2
        && plan.head.steps.is_empty() // a minimized plan may have no writes left
}

/// For how long a leader's disk can be slow at most: the durations of the faults, and of the syncs that outlast them.
fn slow_ms(plan: &Plan) -> u64 {
    let duration = |planned: &Planned| match planned.fault {
        Fault::SlowDisk { node: Target::Follower, .. } => 0,
        Fault::SlowDisk { ms, .. } if plan.head.abandoned.is_empty() => planned.lasts_ms + ms,
        Fault::SlowDisk { .. } => TRANSFER_LAG_MS_MIN, // the fault may never end
        _ => 0,
    };
    plan.faults.iter().map(duration).sum()
}

/// Whether a fault leaves alone whoever leads.
fn spares_leaders(plan: &Plan, planned: &Planned) -> bool {
    let is_slow = |other: &&Planned| {
        other.when == planned.when && matches!(other.fault, Fault::SlowDisk { .. })
    };
    match &planned.fault {
        Fault::Cut { node, .. } => *node == Target::Follower,
        // A leader whose disk stays slower than a follower's transfers its leadership.
        Fault::SlowDisk { node, .. } => {
            *node == Target::Follower
                || slow_ms(plan) < TRANSFER_LAG_MS_MIN
                || plan.faults.iter().filter(is_slow).count() == plan.head.clocks.len()
        }
        Fault::Storm { .. } => true,
        _ => false,
    }
}

/// Whether a client was refused, or left without an answer that it waited for.
fn is_disturbed(operation: &Operation) -> bool {
    let by_itself = match &operation.outcome {
        Outcome::Reply(_) => return false,
        Outcome::NotApplied(text) => text == CUT_OFF,
        Outcome::Unknown(_) => operation.returned.is_none(),
    };
    operation.invoked >= FORMED && !by_itself
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{ConnectionId, Request};
    use crate::plan::{Ways, Whom};
    use crate::scenario;

    fn plan() -> Plan {
        scenario::named("calm").expect("it is there").plan(1)
    }

    fn leads(ms: &[u64]) -> Vec<Lead> {
        let lead =
            |(term, at): (u64, &u64)| Lead { at: Duration::from_millis(*at), term, node: term };
        (1..).zip(ms).map(lead).collect()
    }

    /// Where nothing breaks there is one leader; where a follower is cut off as well; where a leader is, there are several.
    #[test]
    fn leaders_that_nothing_happened_to_stay() {
        let mut plan = plan();
        assert!(check(&plan, &leads(&[700]), 0, &[], 0).is_empty());
        assert_eq!(check(&plan, &leads(&[700, 3000]), 0, &[], 0).len(), 1);
        for (node, quiet) in [(Target::Follower, true), (Target::Leader, false)] {
            let fault = Fault::Cut { node, ways: Ways::Both, from: Whom::Peers, held: false };
            plan.faults = vec![Planned { number: 1, when: When::At(1), lasts_ms: 1, fault }];
            assert_eq!(!check(&plan, &leads(&[700, 3000]), 0, &[], 0).is_empty(), quiet);
        }
    }

    /// A slow disk may cause an election only if it can be the leader's, stays slow, and another disk is fast.
    #[test]
    fn only_a_lasting_slow_disk_of_a_leader_excuses_an_election() {
        let is_excused = |nodes: &[Target], lasts_ms| {
            let slow = |node: &Target| Fault::SlowDisk { node: *node, ms: 1000 };
            let planned = |fault| Planned { number: 1, when: When::At(1), lasts_ms, fault };
            let mut plan = plan();
            plan.faults = nodes.iter().map(slow).map(planned).collect();
            check(&plan, &leads(&[700, 3000]), 0, &[], 0).is_empty()
        };
        assert!(is_excused(&[Target::Leader], 9000));
        assert!(!is_excused(&[Target::Leader], 1000));
        assert!(!is_excused(&[Target::Follower], 9000));
        let all: Vec<_> = (1..=plan().head.clocks.len() as u64).map(Target::Node).collect();
        assert!(!is_excused(&all, 9000));
    }

    /// A leader must not keep its role with a disk that stays slow. Another node may, and so may a leader whose disk recovers.
    #[test]
    fn a_leader_with_a_slow_disk_must_go() {
        let finds = |node, lasts_ms, ms: &[u64]| {
            let (mut plan, fault) =
                (plan(), Fault::SlowDisk { node: Target::Node(node), ms: 2000 });
            plan.head.heal_ms = 12_000;
            plan.faults = vec![Planned { number: 1, when: When::At(3000), lasts_ms, fault }];
            !check(&plan, &leads(ms), 0, &[], 0).is_empty()
        };
        assert!(finds(1, 60_000, &[700]));
        assert!(
            !finds(1, 60_000, &[700, 8000]) && !finds(2, 60_000, &[700]) && !finds(1, 3000, &[700])
        );
    }

    /// After the healing a few elections are enough, and their terms are near each other.
    #[test]
    fn elections_come_to_an_end() {
        let mut plan = plan();
        let fault = Fault::PowerCutAll;
        plan.faults = vec![Planned { number: 1, when: When::At(1), lasts_ms: 1, fault }];
        plan.head.heal_ms = 5000;
        assert!(check(&plan, &leads(&[1, 2, 3, 4, 5, 6000, 7000, 8000]), 0, &[], 0).is_empty());
        let four = leads(&[6000, 7000, 8000, 9000]);
        assert_eq!(check(&plan, &four, 0, &[], 0).len(), 1);
        assert!(check(&plan, &four, 1, &[], 0).is_empty(), "one of them was removed");
        let mut far = leads(&[6000, 7000]);
        far[1].term = 40;
        assert_eq!(check(&plan, &far, 0, &[], 0).len(), 1);
    }

    /// A slow disk is no reason for a snapshot where there is room for the log; that a node was away is.
    #[test]
    fn who_is_connected_gets_the_log() {
        let mut plan = plan();
        let finds = |plan: &Plan| !check(plan, &[], 0, &[], 1).is_empty();
        let planned = |fault| vec![Planned { number: 1, when: When::At(1), lasts_ms: 1, fault }];
        plan.faults = planned(Fault::SlowDisk { node: Target::Follower, ms: 1000 });
        plan.head.snapshot_log_bytes = ROOMY_LOG_BYTES;
        assert!(finds(&plan) && check(&plan, &[], 0, &[], 0).is_empty());
        plan.head.snapshot_log_bytes -= 1;
        assert!(!finds(&plan));
        plan.head.snapshot_log_bytes = ROOMY_LOG_BYTES;
        plan.faults = planned(Fault::Kill { node: Target::Follower });
        assert!(!finds(&plan));
    }

    /// What a client was refused is found, but not what it cut off itself, nor what came before there was a cluster.
    #[test]
    fn refusals_are_found() {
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
        let refused = || Outcome::NotApplied("CLUSTERDOWN".to_owned());
        let open = || Outcome::Unknown("UNKNOWN".to_owned());
        for (operation, disturbed) in [
            (operation(3000, refused(), true), true),
            (operation(3000, open(), true), true),
            (operation(300, refused(), true), false),
            (operation(3000, Outcome::NotApplied(CUT_OFF.to_owned()), true), false),
            (operation(3000, open(), false), false),
        ] {
            let found = check(&plan(), &leads(&[700]), 0, std::slice::from_ref(&operation), 0);
            assert_eq!(!found.is_empty(), disturbed, "{operation:?}");
        }
        // A lost reply is accepted only after an install that a short log justifies.
        let lost = || Outcome::Unknown(format!("UNKNOWN {REPLY_LOST}"));
        for (outcome, installs, log_bytes, fails) in [
            (lost(), 1, 8192, false),
            (lost(), 0, 8192, true),
            (lost(), 1, ROOMY_LOG_BYTES, true),
            (open(), 1, 8192, true),
        ] {
            let mut plan = plan();
            plan.head.snapshot_log_bytes = log_bytes;
            let found =
                check(&plan, &leads(&[700]), 0, &[operation(3000, outcome, true)], installs);
            assert_eq!(!found.is_empty(), fails, "{installs} {log_bytes}: {found:?}");
        }
    }
}
