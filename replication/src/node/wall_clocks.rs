//! The voters' wall clocks, as seen by a leader or a candidate. Stepping the cluster's wall time
//! and measuring downtime both require a majority, so a minority of wrong clocks cannot affect
//! either. All arithmetic uses integers, so that the same history always gives the same stamps.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_base::canary::{Canary, is_injected};

use super::log_clock::{ClockEstimate, SLEWED_MAX_US, micros};
use crate::types::ClockReading;

/// Two clocks agree if they differ by at most this much.
const AGREEMENT_US: i64 = 1_000_000;
/// How long a majority must agree on a different time before wall time is stepped.
const AGREED_FOR: Duration = Duration::from_secs(1);
/// Wall time errors up to this size are corrected by slewing.
const TOLERANCE_US: i64 = SLEWED_MAX_US as i64;

/// A reading of this node's wall clock, with the monotonic time at which it was taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalClock {
    pub(crate) node_id: u64,
    pub(crate) now: Duration,
    pub(crate) wall_us: u64,
}

/// Tracks the latest readings of the peers' wall clocks, and how long a majority has disagreed with
/// the cluster's wall time.
#[derive(Debug, Default)]
pub(crate) struct WallClocks {
    peers: BTreeMap<u64, ClockEstimate>,
    /// Set while a majority reports a wall time error: `(time of the first report, error at the
    /// last tick)`.
    agreement: Option<(Duration, i64)>,
}

/// An estimate of the current value of one node's wall clock, in microseconds since the Unix epoch.
struct WallClockSample {
    node_id: u64,
    earliest: i64,
    latest: i64,
    likely: i64,
}

fn signed(us: u64) -> i64 {
    i64::try_from(us).unwrap_or(i64::MAX)
}

impl WallClocks {
    /// Records a reading that arrives now.
    pub(crate) fn record(&mut self, now: Duration, peer: u64, reading: ClockReading) {
        let age_max = reading.sent_after.and_then(|after| now.checked_sub(after));
        let received = ClockEstimate::from_sample(now, reading.wall_ms, age_max);
        let combined = self.peers.get(&peer).and_then(|known| known.intersect(received));
        self.peers.insert(peer, combined.unwrap_or(received));
    }

    /// Returns samples of the local clock and of the peers that reported within `age_max`.
    fn samples(&self, local: LocalClock, age_max: Duration) -> Vec<WallClockSample> {
        let (now_us, local_us) = (micros(local.now), signed(local.wall_us));
        let is_fresh = |known: &ClockEstimate| now_us.saturating_sub(known.at) <= micros(age_max);
        let sample = |(node_id, known): (&u64, &ClockEstimate)| {
            let at = |offset: i64| signed(now_us).saturating_add(offset);
            let (earliest, latest) = (at(known.low), known.high.map(at));
            // A peer's reading has an unknown delay, while the local clock has none. The local
            // clock is therefore the better estimate whenever it is consistent with the reading.
            let from = earliest.saturating_sub(TOLERANCE_US);
            let to = latest.unwrap_or(earliest).saturating_add(TOLERANCE_US);
            let likely = if (from..=to).contains(&local_us) { local_us } else { earliest };
            WallClockSample {
                node_id: *node_id,
                earliest,
                latest: latest.unwrap_or(i64::MAX),
                likely,
            }
        };
        let local_sample = WallClockSample {
            node_id: local.node_id,
            earliest: local_us,
            latest: local_us,
            likely: local_us,
        };
        self.peers
            .iter()
            .filter(|(_, known)| is_fresh(known))
            .map(sample)
            .chain([local_sample])
            .collect()
    }

    /// Returns the latest time that the clocks of a majority have reached, in microseconds. If only
    /// a minority of clocks is wrong, at least one clock in that majority is correct, so the result
    /// is never in the future.
    pub(crate) fn reached_by_majority(
        &self,
        local: LocalClock,
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> u64 {
        if is_injected(Canary::DowntimeByOwnClock) {
            return local.wall_us;
        }
        let mut samples = self.samples(local, Duration::MAX);
        samples.sort_by_key(|sample| Reverse(sample.likely));
        // Every vote includes a clock reading, so a new leader always has readings from a quorum.
        let (mut ids, mut reached) = (Vec::new(), 0);
        for sample in samples {
            ids.push(sample.node_id);
            reached = sample.likely;
            if is_quorum(&ids) {
                break;
            }
        }
        u64::try_from(reached).unwrap_or(0)
    }

    /// Returns how far the clocks of a majority are ahead of the cluster's wall time, `cluster_us`.
    /// Returns `None` unless those clocks agree with each other and definitely differ from
    /// `cluster_us`. The smallest difference within the majority is used, so that a step never has
    /// to be reversed.
    pub(crate) fn agreed_error_us(
        &self,
        local: LocalClock,
        cluster_us: u64,
        age_max: Duration,
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> Option<i64> {
        let is_quorum = |ids: &[u64]| {
            is_quorum(ids)
                || is_injected(Canary::MinorityStepsWallTime) && ids.contains(&local.node_id)
        };
        let samples = self.samples(local, age_max);
        let in_direction = |direction: i64| {
            let distance =
                |us: i64| us.saturating_sub(signed(cluster_us)).saturating_mul(direction);
            let differs = |sample: &&WallClockSample| {
                [sample.earliest, sample.latest, sample.likely]
                    .iter()
                    .all(|us| distance(*us) > TOLERANCE_US)
            };
            let distances =
                || samples.iter().filter(differs).map(|it| (it.node_id, distance(it.likely)));
            let is_agreed = |least: &i64| {
                let range = *least..=least.saturating_add(AGREEMENT_US);
                let agreeing = distances().filter(|(_, distance)| range.contains(distance));
                is_quorum(&agreeing.map(|(id, _)| id).collect::<Vec<_>>())
            };
            distances()
                .map(|(_, distance)| distance)
                .filter(is_agreed)
                .max()
                .map(|by| by * direction)
        };
        in_direction(1)
            .or_else(|| in_direction(-1))
            .filter(|_| !is_injected(Canary::WallTimeNeverSteps))
    }

    /// Debounces the result of [`Self::agreed_error_us`]. Called at each tick, it returns the error
    /// once the error has persisted for `AGREED_FOR`.
    pub(crate) fn confirm(&mut self, now: Duration, error_us: Option<i64>) -> Option<i64> {
        let before = self.agreement.take();
        let error_us = error_us?;
        let is_same =
            |(_, last_us): &(Duration, i64)| last_us.abs_diff(error_us) <= AGREEMENT_US as u64;
        let since = before.filter(is_same).map_or(now, |(since, _)| since);
        if now.saturating_sub(since) >= AGREED_FOR {
            return Some(error_us);
        }
        self.agreement = Some((since, error_us));
        None
    }

    /// Resets the agreement when this node is not the leader, so that the agreement does not carry
    /// over to a later term.
    pub(crate) fn forget_agreement(&mut self) {
        self.agreement = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const CLUSTER_MS: i64 = 1_800_000_000_000;
    const HOUR: i64 = 3_600_000;

    fn is_majority_of_three(ids: &[u64]) -> bool {
        ids.iter().filter(|id| **id <= 3).count() >= 2
    }

    /// Returns the clocks of node 1 and its peers. The arguments are offsets from the cluster's
    /// time, in milliseconds. The readings are at most 20 ms old.
    fn clocks(local_ms: i64, peers_ms: &[i64]) -> (WallClocks, LocalClock) {
        let mut clocks = WallClocks::default();
        for (peer, ms) in (2..).zip(peers_ms) {
            let sent_after = NOW.checked_sub(Duration::from_millis(20));
            clocks.record(
                NOW,
                peer,
                ClockReading { wall_ms: (CLUSTER_MS + ms) as u64, sent_after },
            );
        }
        (
            clocks,
            LocalClock { node_id: 1, now: NOW, wall_us: (CLUSTER_MS + local_ms) as u64 * 1000 },
        )
    }

    fn error_ms(local_ms: i64, peers_ms: &[i64]) -> Option<i64> {
        let (clocks, local) = clocks(local_ms, peers_ms);
        let error_us = clocks.agreed_error_us(
            local,
            CLUSTER_MS as u64 * 1000,
            AGREED_FOR,
            is_majority_of_three,
        );
        error_us.map(|us| us / 1000)
    }

    #[test]
    fn only_a_majority_that_agrees_reports_an_error() {
        assert_eq!(
            error_ms(HOUR, &[HOUR - 5, 0]),
            Some(HOUR),
            "the local clock is the most precise"
        );
        assert_eq!(error_ms(0, &[-HOUR, -HOUR]), Some(-HOUR), "the leader is outnumbered");
        assert_eq!(error_ms(2 * HOUR, &[HOUR, HOUR]), Some(HOUR));
        assert_eq!(error_ms(900, &[500, 0]), Some(500), "the smaller step");
        assert_eq!(error_ms(HOUR, &[0, 0]), None);
        assert_eq!(error_ms(HOUR, &[]), None);
        assert_eq!(error_ms(0, &[HOUR, 2 * HOUR]), None, "two wrong clocks that disagree");
        assert_eq!(error_ms(0, &[HOUR, 0, HOUR]), None, "node 4 is not a voter");
        assert_eq!(error_ms(40, &[40, 40]), None, "small enough to be corrected by slewing");
        assert_eq!(error_ms(0, &[-60, -60]), None, "the readings may just be late");
    }

    #[test]
    fn old_readings_do_not_count() {
        let (clocks, local) = clocks(0, &[HOUR, HOUR]);
        let later = LocalClock { now: NOW + 2 * AGREED_FOR, ..local };
        assert_eq!(
            clocks.agreed_error_us(later, later.wall_us, AGREED_FOR, is_majority_of_three),
            None
        );
    }

    #[test]
    fn a_minority_cannot_lengthen_the_downtime() {
        let reached_ms = |local_ms, peers_ms: &[i64]| {
            let (clocks, local) = clocks(local_ms, peers_ms);
            (clocks.reached_by_majority(local, is_majority_of_three) / 1000) as i64 - CLUSTER_MS
        };
        assert_eq!(reached_ms(HOUR, &[0]), 0);
        assert_eq!(reached_ms(0, &[HOUR]), 0);
        assert_eq!(reached_ms(-HOUR, &[0, 0]), 0);
        assert_eq!(reached_ms(0, &[-HOUR, -10]), 0);
        assert_eq!(reached_ms(0, &[-HOUR]), -HOUR, "either clock may be the right one");
    }

    #[test]
    fn error_must_persist_before_step() {
        let mut clocks = WallClocks::default();
        let mut confirm = |ms, error_ms: Option<i64>| {
            clocks.confirm(Duration::from_millis(ms), error_ms.map(|ms| ms * 1000)).is_some()
        };
        assert!(!confirm(0, Some(HOUR)) && !confirm(900, None) && !confirm(1000, Some(HOUR)));
        assert!(!confirm(2000, Some(-HOUR)) && !confirm(2999, Some(-HOUR)));
        assert!(confirm(3000, Some(-HOUR)));
    }
}
