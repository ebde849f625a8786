//! The wall clocks of the voters, as a leader or a candidate sees them. Only a majority of them moves the cluster's wall time or counts
//! downtime, so a minority of wrong clocks changes neither. Integers only, so that every run of one history gives the same stamps.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};

use super::log_clock::{Estimate, SLEWED_MAX_US, micros};
use crate::types::ClockReading;

/// Clocks agree if they are no further apart than this.
const AGREEMENT_US: i64 = 1_000_000;
/// How long a majority must agree on another time before wall time steps.
const AGREED_FOR: Duration = Duration::from_secs(1);
/// A smaller error of wall time is slewed away.
const TOLERANCE_US: i64 = SLEWED_MAX_US as i64;

/// This node's wall clock at a monotonic moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnClock {
    pub(crate) node_id: u64,
    pub(crate) now: Duration,
    pub(crate) wall_us: u64,
}

/// The last readings of the peers' wall clocks, and for how long a majority has disagreed with the cluster's wall time.
#[derive(Debug, Default)]
pub(crate) struct WallClocks {
    peers: BTreeMap<u64, Estimate>,
    /// Since when a majority has reported an error of wall time, and that error at the last tick.
    agreement: Option<(Duration, i64)>,
}

/// One wall clock at the present moment, in microseconds since the Unix epoch.
struct Sample {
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
        let age_max = reading.left_after.and_then(|after| now.checked_sub(after));
        let received = Estimate::of(now, reading.wall_ms, age_max);
        let combined = self.peers.get(&peer).and_then(|known| known.and(received));
        self.peers.insert(peer, combined.unwrap_or(received));
    }

    /// The own clock, and those of the peers that reported within `age_max`.
    fn samples(&self, own: OwnClock, age_max: Duration) -> Vec<Sample> {
        let (now_us, own_us) = (micros(own.now), signed(own.wall_us));
        let is_fresh = |known: &Estimate| now_us.saturating_sub(known.at) <= micros(age_max);
        let sample = |(node_id, known): (&u64, &Estimate)| {
            let at = |offset: i64| signed(now_us).saturating_add(offset);
            let (earliest, latest) = (at(known.low), known.high.map(at));
            // A reading is late by an unknown delay. The own clock has none, so it stands for every reading that does not contradict it.
            let from = earliest.saturating_sub(TOLERANCE_US);
            let to = latest.unwrap_or(earliest).saturating_add(TOLERANCE_US);
            let likely = if (from..=to).contains(&own_us) { own_us } else { earliest };
            Sample { node_id: *node_id, earliest, latest: latest.unwrap_or(i64::MAX), likely }
        };
        let own = Sample { node_id: own.node_id, earliest: own_us, latest: own_us, likely: own_us };
        self.peers.iter().filter(|(_, known)| is_fresh(known)).map(sample).chain([own]).collect()
    }

    /// The latest time that the clocks of a majority have reached, in microseconds. If only a minority is wrong, then one of these
    /// clocks is right, and so this time is not in the future.
    pub(crate) fn reached_by_majority(
        &self,
        own: OwnClock,
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> u64 {
        if is_planted(Canary::DowntimeByOwnClock) {
            return own.wall_us;
        }
        let mut samples = self.samples(own, Duration::MAX);
        samples.sort_by_key(|sample| Reverse(sample.likely));
        // Every vote comes with a reading, so a new leader always has those of a quorum.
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

    /// By how much a majority's clocks are ahead of the cluster's wall time `cluster_us`, if they agree with each other and certainly
    /// differ from it. The clock of that majority that differs least counts, so that a step never needs to be taken back.
    pub(crate) fn agreed_error_us(
        &self,
        own: OwnClock,
        cluster_us: u64,
        age_max: Duration,
        is_quorum: impl Fn(&[u64]) -> bool,
    ) -> Option<i64> {
        let is_quorum = |ids: &[u64]| {
            is_quorum(ids)
                || is_planted(Canary::MinorityStepsWallTime) && ids.contains(&own.node_id)
        };
        let samples = self.samples(own, age_max);
        let in_direction = |direction: i64| {
            let distance =
                |us: i64| us.saturating_sub(signed(cluster_us)).saturating_mul(direction);
            let differs = |sample: &&Sample| {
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
            .filter(|_| !is_planted(Canary::WallTimeNeverSteps))
    }

    /// Takes the result of [`Self::agreed_error_us`] at each tick, and returns it once it has lasted long enough for a step.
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

    /// This node does not lead: an agreement from an earlier term must not count in a later one.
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

    fn of_three(ids: &[u64]) -> bool {
        ids.iter().filter(|id| **id <= 3).count() >= 2
    }

    /// Node 1 and its peers, whose clocks are so many milliseconds ahead of the cluster's time. Their readings are at most 20 ms old.
    fn clocks(own_ms: i64, peers_ms: &[i64]) -> (WallClocks, OwnClock) {
        let mut clocks = WallClocks::default();
        for (peer, ms) in (2..).zip(peers_ms) {
            let left_after = NOW.checked_sub(Duration::from_millis(20));
            clocks.record(
                NOW,
                peer,
                ClockReading { wall_ms: (CLUSTER_MS + ms) as u64, left_after },
            );
        }
        (clocks, OwnClock { node_id: 1, now: NOW, wall_us: (CLUSTER_MS + own_ms) as u64 * 1000 })
    }

    fn error_ms(own_ms: i64, peers_ms: &[i64]) -> Option<i64> {
        let (clocks, own) = clocks(own_ms, peers_ms);
        let error_us = clocks.agreed_error_us(own, CLUSTER_MS as u64 * 1000, AGREED_FOR, of_three);
        error_us.map(|us| us / 1000)
    }

    #[test]
    fn only_a_majority_that_agrees_reports_an_error() {
        assert_eq!(error_ms(HOUR, &[HOUR - 5, 0]), Some(HOUR), "the own clock is the most exact");
        assert_eq!(error_ms(0, &[-HOUR, -HOUR]), Some(-HOUR), "the leader is outnumbered");
        assert_eq!(error_ms(2 * HOUR, &[HOUR, HOUR]), Some(HOUR));
        assert_eq!(error_ms(900, &[500, 0]), Some(500), "the smaller step");
        assert_eq!(error_ms(HOUR, &[0, 0]), None);
        assert_eq!(error_ms(HOUR, &[]), None);
        assert_eq!(error_ms(0, &[HOUR, 2 * HOUR]), None, "two wrong clocks that disagree");
        assert_eq!(error_ms(0, &[HOUR, 0, HOUR]), None, "node 4 is no voter");
        assert_eq!(error_ms(40, &[40, 40]), None, "slewing removes it");
        assert_eq!(error_ms(0, &[-60, -60]), None, "the readings may just be late");
    }

    #[test]
    fn old_readings_do_not_count() {
        let (clocks, own) = clocks(0, &[HOUR, HOUR]);
        let own = OwnClock { now: NOW + 2 * AGREED_FOR, ..own };
        assert_eq!(clocks.agreed_error_us(own, own.wall_us, AGREED_FOR, of_three), None);
    }

    #[test]
    fn a_minority_cannot_lengthen_the_downtime() {
        let reached_ms = |own_ms, peers_ms: &[i64]| {
            let (clocks, own) = clocks(own_ms, peers_ms);
            (clocks.reached_by_majority(own, of_three) / 1000) as i64 - CLUSTER_MS
        };
        assert_eq!(reached_ms(HOUR, &[0]), 0);
        assert_eq!(reached_ms(0, &[HOUR]), 0);
        assert_eq!(reached_ms(-HOUR, &[0, 0]), 0);
        assert_eq!(reached_ms(0, &[-HOUR, -10]), 0);
        assert_eq!(reached_ms(0, &[-HOUR]), -HOUR, "either clock may be the right one");
    }

    #[test]
    fn an_error_must_last() {
        let mut clocks = WallClocks::default();
        let mut confirm = |ms, error_ms: Option<i64>| {
            clocks.confirm(Duration::from_millis(ms), error_ms.map(|ms| ms * 1000)).is_some()
        };
        assert!(!confirm(0, Some(HOUR)) && !confirm(900, None) && !confirm(1000, Some(HOUR)));
        assert!(!confirm(2000, Some(-HOUR)) && !confirm(2999, Some(-HOUR)));
        assert!(confirm(3000, Some(-HOUR)));
    }
}
