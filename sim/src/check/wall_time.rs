//! Checks the cluster's wall time against the nodes' clocks.
//!
//! As long as only a minority of the clocks has ever been wrong, log time must not be ahead of real
//! time, even after a full outage. Steps must also not move wall time away from real time. When a
//! majority of the clocks agree and no other fault is active, wall time must converge to those
//! clocks.
//!
//! If the clocks are correct at first and no machine restarts, log time must not be ahead even
//! after a step of all clocks.
//!
//! `log_time` and the model check that a step does not affect TTLs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use steadfast_core::base::stamp::Stamp;
use steadfast_core::entry;

use super::observer::LogRecord;
use crate::base::Violation;
use crate::check::log_time::{ClockModel, real_ms};
use crate::plan::{Fault, Plan, Trigger};

const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// Two clocks agree if they differ by at most this much. A clock is correct if it is this close to
/// real time.
const AGREEMENT_MS: i64 = 100;
/// Wall time must have converged once a majority has agreed for this long under the same leader.
const SETTLED_AFTER: Duration = Duration::from_millis(2500);
/// The maximum difference between converged wall time and the majority's clocks. It includes the
/// delay between stamping an entry and applying it.
const CONVERGED_MS: i64 = 1000;
/// Without faults, every node has recorded a reading of log time by this time.
const RECORDED_MS: u64 = 2000;

/// Samples of the voters' wall clocks, taken while the membership is unchanged.
#[derive(Debug, Default)]
pub struct ClockHistory {
    samples: BTreeMap<Duration, Sample>,
    /// The indexes of the nodes whose clocks have ever been wrong.
    wrong: BTreeSet<usize>,
    /// Whether log time starts at real time, and every node can measure its downtime with its
    /// monotonic clock.
    is_real_time_known: bool,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    is_minority_wrong: bool,
    /// `(since, error_ms)`, set while a majority agrees and no other fault is active. `since` is
    /// when the agreement began, and `error_ms` is how far the majority is ahead of real time.
    agreement: Option<(Duration, i64)>,
}

impl ClockHistory {
    /// Returns an empty history for a run of `plan`.
    pub fn new(plan: &Plan) -> Self {
        let is_downtime_known = plan.faults.iter().all(|planned| {
            matches!(planned.fault, Fault::ClockJump { .. } | Fault::Kill { .. })
                && matches!(planned.when, Trigger::At(RECORDED_MS..))
        });
        let starts_correct = plan.header.clocks.iter().all(|it| it.skew_ms.abs() <= AGREEMENT_MS);
        Self { is_real_time_known: starts_correct && is_downtime_known, ..Self::default() }
    }

    /// Returns whether the next sample is due.
    pub fn is_due(&self, now: Duration) -> bool {
        self.samples.last_key_value().is_none_or(|(at, _)| now >= *at + SAMPLE_EVERY)
    }

    /// Records the wall clock of each voter, and whether the cluster is free of other faults.
    pub fn record(&mut self, now: Duration, clocks_ms: &[u64], is_healthy: bool) {
        let mut errors: Vec<i64> =
            clocks_ms.iter().map(|ms| *ms as i64 - real_ms(now) as i64).collect();
        let wrong = errors.iter().enumerate().filter(|(_, error)| error.abs() > AGREEMENT_MS);
        self.wrong.extend(wrong.map(|(at, _)| at));
        errors.sort_unstable();
        let majority = errors.len() / 2 + 1;
        let agreed = errors.windows(majority).find_map(|window| {
            let (first, last) = (*window.first()?, *window.last()?);
            (is_healthy && last - first <= AGREEMENT_MS).then_some(first)
        });
        let before = self.samples.last_key_value().and_then(|(_, sample)| sample.agreement);
        let agreement = agreed.map(|error| {
            before
                .filter(|(_, known)| (known - error).abs() <= AGREEMENT_MS)
                .unwrap_or((now, error))
        });
        let is_minority_wrong = errors.len() - self.wrong.len() >= majority;
        self.samples.insert(now, Sample { is_minority_wrong, agreement });
    }

    /// Returns a violation for the first stamp that contradicts the clocks.
    pub fn check(&self, log: &BTreeMap<u64, LogRecord>, clocks: ClockModel) -> Option<Violation> {
        let (mut terms, mut last) = (BTreeMap::new(), Stamp::default());
        log.iter().find_map(|(index, record)| {
            let (stamp, _) = entry::decode_entry(&record.payload).ok()?;
            let (at, before) = (record.applied_at, std::mem::replace(&mut last, stamp));
            let led_since = *terms.entry(record.term).or_insert(at);
            // Use the first sample after the entry, because it reflects every clock change that
            // could have affected the entry.
            let (_, sample) = self.samples.range(at..).next()?;
            let gain_max = clocks.gain_max_ms(at, terms.len() as u64) as i64;
            let ahead = stamp.time.0 as i64 - real_ms(at) as i64;
            let (error, error_before) = (ahead + stamp.wall_offset.0, ahead + before.wall_offset.0);
            let settled = sample.agreement.filter(|(since, _)| {
                at >= led_since.max(*since) + SETTLED_AFTER && !is_committed_late(log, *index)
            });
            let text = if sample.is_minority_wrong && ahead > gain_max {
                format!("a minority of clocks has put log time {ahead} ms ahead")
            } else if self.is_real_time_known && ahead > gain_max {
                format!("a step of the clocks has put log time {ahead} ms ahead")
            } else if sample.is_minority_wrong && error.abs() > error_before.abs() + gain_max {
                format!(
                    "a minority of clocks has stepped wall time, which is now off by {error} ms"
                )
            } else {
                let off = settled
                    .map(|(_, agreed)| error - agreed)
                    .filter(|off| off.abs() > CONVERGED_MS)?;
                format!("wall time still differs from the majority's clocks by {off} ms")
            };
            Some(Violation::new("wall-time", format!("entry {index}: {text}")))
        })
    }
}

/// Returns whether an entry was applied together with the first entry of a later term. Such an
/// entry was committed by the next leader, so its stamp can be as old as the outage before it.
fn is_committed_late(log: &BTreeMap<u64, LogRecord>, index: u64) -> bool {
    let record = &log[&index];
    let mut together = log
        .range(index..)
        .take_while(|(_, later)| later.applied_at <= record.applied_at + SAMPLE_EVERY);
    together.any(|(_, later)| later.term > record.term)
}

#[cfg(test)]
mod tests {
    use steadfast_core::base::stamp::{UnixMillis, WallOffset};

    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Checks a five-second run whose clocks are off by `errors`. After the first second, log time
    /// is `ahead` and the wall offset is `offset`.
    fn is_violation(errors: [i64; 3], ahead: i64, offset: i64) -> bool {
        let (mut history, mut log) = (ClockHistory::default(), BTreeMap::new());
        for second in 0..5 {
            let applied_at = Duration::from_secs(second);
            let off_by = |ms| real_ms(applied_at).saturating_add_signed(ms);
            history.record(applied_at, &errors.map(off_by), true);
            let (ahead, offset) = if second > 0 { (ahead, offset) } else { (0, 0) };
            let stamp =
                Stamp { time: UnixMillis(off_by(ahead)), seed: 0, wall_offset: WallOffset(offset) };
            let payload = entry::encode_entry(stamp, []);
            log.insert(
                second,
                LogRecord {
                    term: 1,
                    payload,
                    digest: 0,
                    revision: 0,
                    applied_at,
                    ..LogRecord::default()
                },
            );
        }
        history.check(&log, ClockModel::Unbounded { new_leader_ms: 400 }).is_some()
    }

    #[test]
    fn only_entries_that_the_next_leader_commits_are_late() {
        let record = |term, second| {
            let applied_at = Duration::from_secs(second);
            LogRecord {
                term,
                payload: Vec::new(),
                digest: 0,
                revision: 0,
                applied_at,
                ..LogRecord::default()
            }
        };
        let log = BTreeMap::from([(1, record(1, 2)), (2, record(1, 9)), (3, record(2, 9))]);
        assert_eq!([1, 2, 3].map(|index| is_committed_late(&log, index)), [false, true, false]);
    }

    #[test]
    fn wall_time_must_follow_a_majority_and_no_minority() {
        assert!(!is_violation([HOUR, 0, 0], 0, 0));
        assert!(is_violation([HOUR, 0, 0], 0, HOUR));
        assert!(is_violation([HOUR, 0, 0], HOUR, -HOUR));
        assert!(!is_violation([HOUR, HOUR, 0], 0, HOUR));
        assert!(is_violation([HOUR, HOUR, 0], 0, 0));
        assert!(!is_violation([HOUR, -HOUR, 0], 0, 0));
    }
}
