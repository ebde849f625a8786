//! The log clock, which provides the time in stamps. A leader anchors it to its monotonic clock
//! once per term and slews it by small amounts. It is never stepped and never runs backwards. All
//! wall clock values here already have the cluster's wall offset subtracted (`node/time.rs`).
//!
//! Followers keep a lower and an upper bound on log time, derived from the leader's samples and
//! their maximum delay (Cristian, "Probabilistic clock synchronization", 1989). Times are
//! microseconds internally and milliseconds in stamps and messages. All arithmetic uses integers,
//! so that the same history always gives the same stamps.

use std::time::Duration;

use crate::types::{LogTimeReading, TimeSample};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

/// The maximum slew rate is one part in this many (500 ppm).
const SLEW_DIVISOR: u64 = 2000;
/// Log time slews towards the leader's wall clock only if the two differ by at most this much. A
/// larger difference means that either the wall clock is wrong or the wall offset has to be
/// stepped.
pub(crate) const SLEWED_MAX_US: u64 = 50_000;
/// The bounds widen at a rate of one part in this many (2000 ppm). This exceeds the leader's slew
/// rate plus the drift of two clocks, but adds little uncertainty even over a long pause.
const DRIFT_DIVISOR: u64 = 500;
/// A gap this long between steps means that the process was paused, because ticks are far more
/// frequent. Buffered messages may then be arbitrarily old, and a stale first sample could set log
/// time back permanently. After a pause, the leader's samples are therefore ignored for
/// `PAUSE_THRESHOLD`.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(500);

/// The smallest difference that coverage marks count as a wall clock jump.
const JUMP_US: u64 = 1_000_000;

/// Samples have a resolution of one millisecond.
const ROUNDING_US: i64 = 1000;

/// The source of log time on a leader, and its estimate on other nodes.
#[derive(Debug, Default)]
pub(crate) struct LogClock {
    /// The highest stamp in the local log, in milliseconds.
    last_stamp_ms: u64,
    /// The estimate of log time from peers' samples.
    estimate: Option<ClockEstimate>,
    /// The last estimate of an earlier process on this machine. It may be very old, so it serves
    /// only to limit the downtime, and is never sent to peers.
    earlier_estimate: Option<ClockEstimate>,
    /// Set on a leader: `(log time, corresponding monotonic time)`, both in microseconds.
    leading: Option<(u64, u64)>,
    /// Elapsed microseconds that are carried over to the next call, because they are too few to
    /// allow one microsecond of slew.
    unslewed_us: u64,
    last_step: Option<Duration>,
    /// The leader's samples are ignored until this time.
    ignore_until: Duration,
}

/// Bounds on a remote clock (log time or a peer's wall clock), as offsets from local monotonic time
/// in microseconds. Network delay and local pauses make every sample somewhat stale, so the highest
/// sample is the best lower bound. A sample's maximum delay gives an upper bound.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockEstimate {
    pub(crate) low: i64,
    /// `None` if there is no upper bound.
    pub(crate) high: Option<i64>,
    /// The monotonic time at which the bounds were valid, in microseconds.
    pub(crate) at: u64,
}

impl ClockEstimate {
    /// Returns the bounds widened by the possible clock drift up to `now_us`, for comparison with a
    /// new sample. Without a new sample, the stored lower bound remains the best estimate. Drift of
    /// less than one microsecond is carried over.
    fn widened(self, now_us: u64) -> Self {
        let widened = now_us.saturating_sub(self.at) / DRIFT_DIVISOR;
        let low = self.low.saturating_sub(widened as i64);
        let high = self.high.map(|high| high.saturating_add(widened as i64));
        Self { low, high, at: self.at + widened * DRIFT_DIVISOR }
    }

    /// Returns the bounds for a sample of `time_ms` that arrives now and is at most `age_max` old.
    pub(crate) fn from_sample(now: Duration, time_ms: u64, age_max: Option<Duration>) -> Self {
        let at = micros(now);
        let time_us = i64::try_from(time_ms.saturating_mul(1000)).unwrap_or(i64::MAX);
        let low = time_us.saturating_sub(at as i64);
        let high = age_max.map(|age| {
            let age_us = i64::try_from(age.as_micros()).unwrap_or(i64::MAX);
            low.saturating_add(age_us).saturating_add(ROUNDING_US)
        });
        Self { low, high, at }
    }

    /// Returns the intersection of two estimates, or `None` if they contradict each other.
    pub(crate) fn intersect(self, received: Self) -> Option<Self> {
        let known = self.widened(received.at);
        let low = known.low.max(received.low);
        let high = known.high.into_iter().chain(received.high).min();
        high.is_none_or(|high| high >= low).then_some(Self { low, high, at: known.at })
    }
}

pub(crate) fn micros(now: Duration) -> u64 {
    u64::try_from(now.as_micros()).unwrap_or(u64::MAX)
}

impl LogClock {
    pub(crate) fn new(earlier: Option<LogTimeReading>) -> Self {
        let earlier_estimate = earlier.map(|reading| {
            let [at, slack] = [reading.monotonic_ms, reading.slack_ms].map(Duration::from_millis);
            ClockEstimate::from_sample(at, reading.log_time_ms, Some(slack))
        });
        Self { earlier_estimate, ..Self::default() }
    }

    /// Detects process pauses. Must be called at each step of the node.
    pub(crate) fn step(&mut self, now: Duration) {
        if self.last_step.is_some_and(|last| now.saturating_sub(last) >= PAUSE_THRESHOLD) {
            self.ignore_until = now + PAUSE_THRESHOLD;
        }
        self.last_step = Some(now);
    }

    /// Records a stamp that was appended to the local log.
    pub(crate) fn observe_stamp(&mut self, stamp_ms: u64) {
        self.last_stamp_ms = self.last_stamp_ms.max(stamp_ms);
    }

    /// Records that entries were removed from the local log, and that the last remaining stamp is
    /// `stamp_ms`. The removed entries were never committed, so their stamps are not log time.
    pub(crate) fn truncate(&mut self, stamp_ms: u64) {
        self.last_stamp_ms = stamp_ms;
    }

    /// Records a sample from the leader, unless this node has just resumed from a pause.
    pub(crate) fn record_leader_sample(&mut self, now: Duration, sample: TimeSample) {
        if now >= self.ignore_until || is_injected(Canary::StaleSamplesTrusted) {
            self.record_sample(now, sample);
        } else {
            coverage::reached(Mark::StaleSamplesDropped);
        }
    }

    /// Records a sample, even after a pause. Vote responses bypass the pause check because they
    /// reply to this node's own request. Without their samples, a new leader would have only its
    /// own wall clock.
    pub(crate) fn record_sample(&mut self, now: Duration, sample: TimeSample) {
        if now < self.ignore_until {
            coverage::reached(Mark::VoterSamplesTrusted);
        }
        // A reading that is ahead of the local clock was taken before a reboot, so it provides no
        // bound.
        let delay = sample.sent_after.and_then(|after| now.checked_sub(after));
        let injected_delay = is_injected(Canary::SampleDelayIgnored).then_some(Duration::ZERO);
        let effective_delay = injected_delay.or(delay);
        let received = ClockEstimate::from_sample(
            now,
            sample.log_time_ms,
            sample.slack.zip(effective_delay).map(|(slack, delay)| slack + delay),
        );
        let known = self.estimate.filter(|_| !is_injected(Canary::SampleDelayIgnored));
        let intersection = known.and_then(|known| known.intersect(received));
        if known.is_some() && intersection.is_none() {
            coverage::reached(Mark::LogTimeBehind);
        }
        // If the sample contradicts the estimate, the sample wins. The leader defines log time,
        // even if its machine was frozen and log time has fallen behind.
        self.estimate = Some(intersection.unwrap_or(received));
    }

    /// Anchors log time when this node becomes leader. Does nothing if it is already anchored. Log
    /// time starts at the local wall clock, `wall_us`, clamped to the estimated bounds. If no voter
    /// has an estimate, the whole cluster was down. Log time then continues from `majority_us`, the
    /// latest time that a majority of the wall clocks have reached.
    pub(crate) fn become_leader(&mut self, now: Duration, wall_us: u64, majority_us: u64) {
        if self.leading.is_some() {
            return;
        }
        let own_clock =
            is_injected(Canary::LeaderTrustsItsClock) || is_injected(Canary::ClockStepsBack);
        let known = self.estimate.filter(|_| !own_clock);
        if known.is_none() && self.last_stamp_ms > 0 {
            coverage::reached(Mark::LogTimeFromWallClocks);
        }
        let now_us = micros(now);
        let majority_us = self.without_forward_step(now_us, majority_us);
        let begin_us = known.map_or(if own_clock { wall_us } else { majority_us }, |known| {
            let at = |offset: i64| now_us.saturating_add_signed(offset);
            let (low, high) = (at(known.low), known.widened(now_us).high.map(at));
            if wall_us > low && high.is_some_and(|high| high > low) {
                coverage::reached(Mark::WallWithinBounds);
            }
            // Use the lower bound if the wall clock is clearly wrong, or if there is no upper bound
            // to check it against.
            let high = high.filter(|high| wall_us <= high.saturating_add(SLEWED_MAX_US));
            high.map_or(low, |high| wall_us.clamp(low, high.max(low)))
        });
        let last = if is_injected(Canary::ClockStepsBack) { 0 } else { self.last_stamp_ms };
        if begin_us < last.saturating_mul(1000) {
            coverage::reached(Mark::StampHeldBack);
        }
        let begin_us = begin_us.max(last.saturating_mul(1000));
        self.leading = Some((begin_us, now_us));
    }

    /// Returns `wall_us`, unless the monotonic clock shows that less time has passed since the
    /// earlier process ran. The wall clocks were then set forward, which must not count as downtime.
    fn without_forward_step(&self, now_us: u64, wall_us: u64) -> u64 {
        let at = |offset: i64| now_us.saturating_add_signed(offset);
        let contradicts = |earlier: &ClockEstimate| {
            let latest = earlier.widened(now_us).high.map_or(u64::MAX, at);
            earlier.at <= now_us
                && wall_us > latest.saturating_add(SLEWED_MAX_US)
                && !is_injected(Canary::ClockStepCountsAsDowntime)
        };
        self.earlier_estimate.filter(contradicts).map_or(wall_us, |earlier| at(earlier.low))
    }

    /// Ends the term as leader, and keeps the leader's log time as the estimate.
    pub(crate) fn step_down(&mut self) {
        if let Some((log_us, at_us)) = self.leading.take() {
            let offset_us = log_us as i64 - at_us as i64;
            self.estimate =
                Some(ClockEstimate { low: offset_us, high: Some(offset_us), at: at_us });
        }
    }

    /// Moves a leader's log time towards its wall clock. The adjustment is limited by the maximum
    /// slew rate and the time since the last call.
    pub(crate) fn slew(&mut self, now: Duration, wall_us: u64) {
        let Some((log_us, at_us)) = &mut self.leading else { return };
        let elapsed = micros(now).saturating_sub(*at_us);
        let slewing = self.unslewed_us + elapsed;
        self.unslewed_us = slewing % SLEW_DIVISOR;
        let raw = log_us.saturating_add(elapsed);
        let difference = wall_us.abs_diff(raw);
        if difference >= JUMP_US {
            coverage::reached(Mark::JumpClamped);
        }
        let adjustment =
            if difference <= SLEWED_MAX_US { difference.min(slewing / SLEW_DIVISOR) } else { 0 };
        let correction =
            if is_injected(Canary::ClockFollowsJumps) { difference } else { adjustment };
        *log_us = if wall_us > raw { raw + correction } else { raw - correction };
        *at_us += elapsed;
    }

    /// Returns the log time for an entry that the leader proposes now, in milliseconds.
    pub(crate) fn stamp(&mut self, now: Duration) -> u64 {
        if let Some(log_ms) = self.leading_ms(now) {
            let last = if is_injected(Canary::ClockStepsBack) { 0 } else { self.last_stamp_ms };
            self.last_stamp_ms = last.max(log_ms);
        }
        self.last_stamp_ms
    }

    /// Like [`Self::stamp`], in microseconds.
    pub(crate) fn stamp_us(&mut self, now: Duration) -> u64 {
        self.stamp(now).saturating_mul(1000).max(self.leading_us(now).unwrap_or(0))
    }

    /// Returns the sample that a leader sends to its peers, or `None` if log time is not anchored.
    pub(crate) fn leader_sample(&self, now: Duration) -> Option<TimeSample> {
        let log_time_ms = self.leading_ms(now)?;
        Some(TimeSample { log_time_ms, slack: Some(Duration::ZERO), sent_after: None })
    }

    /// Returns a sample of log time, or `None` if this node has neither been the leader nor
    /// received a sample since startup.
    pub(crate) fn sample(&self, now: Duration) -> Option<TimeSample> {
        let received = || {
            let known = self.estimate?;
            let slack = known.widened(micros(now)).high.map(|high| {
                Duration::from_micros(u64::try_from(high.saturating_sub(known.low)).unwrap_or(0))
            });
            Some(TimeSample {
                log_time_ms: self.estimated_us(now)? / 1000,
                slack,
                sent_after: None,
            })
        };
        self.leader_sample(now).or_else(received)
    }

    /// Returns this node's estimate of log time, in microseconds.
    pub(crate) fn now_us(&self, now: Duration) -> u64 {
        let known = self.leading_us(now).or_else(|| self.estimated_us(now));
        known.unwrap_or(0).max(self.last_stamp_ms.saturating_mul(1000))
    }

    fn now_ms(&self, now: Duration) -> u64 {
        (self.now_us(now) / 1000).max(self.last_stamp_ms)
    }

    /// Returns the log time since the last stamp, in milliseconds.
    pub(crate) fn idle_ms(&self, now: Duration) -> u64 {
        self.now_ms(now) - self.last_stamp_ms
    }

    fn leading_us(&self, now: Duration) -> Option<u64> {
        let (log_us, at_us) = self.leading?;
        Some(log_us.saturating_add(micros(now).saturating_sub(at_us)))
    }

    fn leading_ms(&self, now: Duration) -> Option<u64> {
        Some(self.leading_us(now)? / 1000)
    }

    fn estimated_us(&self, now: Duration) -> Option<u64> {
        Some(micros(now).saturating_add_signed(self.estimate?.low))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Returns a leader's sample with an unknown delay.
    fn sample(log_time_ms: u64) -> TimeSample {
        TimeSample { log_time_ms, slack: Some(Duration::ZERO), sent_after: None }
    }

    /// Returns a leader's sample that was sent after the receiver's clock read `after_ms`.
    fn sample_after(log_time_ms: u64, after_ms: u64) -> TimeSample {
        TimeSample { sent_after: Some(at(after_ms)), ..sample(log_time_ms) }
    }

    fn become_leader(clock: &mut LogClock, now: Duration, wall_ms: u64) {
        clock.become_leader(now, wall_ms * 1000, wall_ms * 1000);
    }

    #[test]
    fn downtime_is_measured_by_majority_clocks() {
        let mut clock = LogClock::default();
        clock.observe_stamp(5_000);
        clock.become_leader(at(50), u64::MAX / 4, 900_000_000_000_000);
        assert_eq!(clock.stamp(at(50)), 900_000_000_000);
    }

    #[test]
    fn monotonic_clock_limits_the_downtime() {
        let earlier = LogTimeReading { monotonic_ms: 100, log_time_ms: 5_000, slack_ms: 200 };
        for (wall_ms, expected_ms) in [(5_500, 5_500), (6_240, 6_240), (6_300, 6_000)] {
            let mut clock = LogClock::new(Some(earlier));
            become_leader(&mut clock, at(1_100), wall_ms);
            assert_eq!(clock.stamp(at(1_100)), expected_ms);
        }
    }

    fn estimate_ms(clock: &LogClock, now: Duration) -> Option<u64> {
        clock.sample(now).map(|sample| sample.log_time_ms)
    }

    /// A small error is corrected by slewing. A wall clock jump of an hour in either direction does
    /// not affect stamps.
    #[test]
    fn only_small_errors_are_slewed() {
        let mut clock = LogClock::default();
        become_leader(&mut clock, at(0), 5_000_000);
        let mut stamp = |ms, wall_ms: u64| {
            clock.slew(at(ms), wall_ms * 1000);
            clock.stamp(at(ms))
        };
        assert_eq!(stamp(10_000, 5_010_000 + 3_600_000), 5_010_000);
        assert_eq!(stamp(20_000, 5_020_000 - 3_600_000), 5_020_000);
        assert_eq!(stamp(30_000, 5_030_040), 5_030_005);
        assert_eq!(stamp(40_000, 5_040_003), 5_040_003);
    }

    #[test]
    fn slew_is_independent_of_step_size() {
        let mut clock = LogClock::default();
        become_leader(&mut clock, at(0), 1_000_000);
        for step in 1..=50_000_u64 {
            clock.slew(Duration::from_micros(step * 200), 1_000_040_000 + step * 200);
        }
        assert_eq!(clock.stamp(at(10_000)), 1_010_005);
    }

    #[test]
    fn stamps_are_monotonic_across_leaders() {
        let mut clock = LogClock::default();
        clock.observe_stamp(5_000_000);
        become_leader(&mut clock, at(50), 1_000);
        assert_eq!(clock.stamp(at(50)), 5_000_000);
        assert_eq!(clock.stamp(at(60)), 5_000_010, "log time advances with the monotonic clock");
    }

    #[test]
    fn new_leader_continues_from_its_estimate() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(100), sample(7_000));
        assert_eq!(clock.now_ms(at(350)), 7_250);
        become_leader(&mut clock, at(400), 99_000_000);
        assert_eq!(clock.stamp(at(400)), 7_300);
    }

    #[test]
    fn stale_sample_does_not_rewind_estimate() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(100), sample(7_000));
        clock.record_leader_sample(at(5_100), sample(7_050));
        assert_eq!(
            clock.now_ms(at(5_100)),
            11_990,
            "a five-second pause lowers the estimate by ten milliseconds"
        );
        clock.record_leader_sample(at(5_101), sample(12_001));
        assert_eq!(clock.now_ms(at(5_101)), 12_001);
    }

    #[test]
    fn samples_are_ignored_after_pause() {
        let mut clock = LogClock::default();
        for ms in [0, 100, 200, 5_200] {
            clock.step(at(ms));
        }
        clock.record_leader_sample(at(5_200), sample(7_050));
        assert_eq!(estimate_ms(&clock, at(5_200)), None);
        clock.step(at(5_300));
        clock.record_leader_sample(at(5_300), sample(7_060));
        assert_eq!(estimate_ms(&clock, at(5_300)), None);
        clock.record_leader_sample(at(5_700), sample(12_001));
        assert_eq!(estimate_ms(&clock, at(5_700)), Some(12_001));
    }

    #[test]
    fn estimate_follows_slower_leader() {
        let mut clock = LogClock::default();
        for second in 0..10_000 {
            clock.record_leader_sample(at(second * 1000), sample(second * 999));
        }
        assert_eq!(clock.now_ms(at(9_999_000)), 9_999 * 999);
    }

    #[test]
    fn drift_allowance_is_independent_of_message_rate() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(0), sample(1_000));
        for step in 1..=50_000_u64 {
            clock.record_leader_sample(Duration::from_micros(step * 200), sample(0));
        }
        assert_eq!(clock.now_ms(at(10_000)), 10_980);
    }

    #[test]
    fn voter_samples_are_accepted_after_pause() {
        let mut clock = LogClock::default();
        clock.step(at(0));
        clock.step(at(5_000));
        clock.record_leader_sample(at(5_000), sample(7_000));
        clock.record_sample(at(5_010), sample(12_000));
        become_leader(&mut clock, at(5_010), 99_000_000);
        assert_eq!(clock.leading_ms(at(5_010)), Some(12_000));
    }

    #[test]
    fn restarted_leader_takes_log_time_from_votes() {
        let mut clock = LogClock::default();
        assert_eq!((estimate_ms(&clock, at(100)), clock.leading_ms(at(100))), (None, None));
        clock.record_sample(at(100), sample(9_000));
        clock.record_sample(at(100), sample(7_000));
        become_leader(&mut clock, at(150), 99_000_000);
        assert_eq!(clock.leading_ms(at(150)), Some(9_050));
    }

    /// Regression test for swarm seeds 10999 and 12950 at 712606a, where log time lagged by the
    /// delay of the first samples.
    #[test]
    fn new_leader_clamps_wall_clock_to_bounds() {
        let start_ms = |wall_ms| {
            let mut clock = LogClock::default();
            clock.record_leader_sample(at(1300), sample_after(7_000, 100));
            become_leader(&mut clock, at(1400), wall_ms);
            clock.leading_ms(at(1400))
        };
        assert_eq!(start_ms(7_350), Some(7_350), "the wall clock is within the bounds");
        assert_eq!(start_ms(6_000), Some(7_100), "clamped to the lower bound");
        assert_eq!(start_ms(8_320), Some(8_301), "clamped to the upper bound");
        assert_eq!(start_ms(99_000_000), Some(7_100), "the clock is wrong");
    }

    #[test]
    fn tightest_bounds_are_kept_and_widen_with_drift() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(1000), sample_after(7_000, 500));
        clock.record_leader_sample(at(1100), sample_after(7_110, 1090));
        clock.record_leader_sample(at(1200), sample_after(7_150, 900));
        let slack = |clock: &LogClock, now| clock.sample(at(now)).and_then(|it| it.slack);
        assert_eq!(estimate_ms(&clock, at(1200)), Some(7_209));
        assert_eq!(slack(&clock, 1200), Some(Duration::from_micros(11_400)));
        assert_eq!(slack(&clock, 11_200), Some(Duration::from_micros(31_400)));
        clock.record_leader_sample(at(11_200), sample(17_000));
        assert_eq!(
            slack(&clock, 11_200),
            Some(Duration::from_micros(51_400)),
            "the sample has no upper bound"
        );
    }

    /// If a leader's machine is frozen and its clocks stop, its log time falls behind. Followers
    /// must still adopt that log time.
    #[test]
    fn contradicting_sample_replaces_estimate() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(1000), sample_after(7_000, 990));
        clock.record_leader_sample(at(2000), sample_after(7_200, 1990));
        assert_eq!(estimate_ms(&clock, at(2000)), Some(7_200));
        clock.record_leader_sample(at(2100), sample_after(9_000, 2090));
        assert_eq!(
            estimate_ms(&clock, at(2100)),
            Some(9_000),
            "a sample above the bounds also replaces the estimate"
        );
    }

    #[test]
    fn voter_sample_adds_delay_to_its_slack() {
        let mut voter = LogClock::default();
        voter.record_leader_sample(at(1000), sample_after(7_000, 900));
        let voter_sample = voter.sample(at(1000)).expect("the voter has received a sample");
        let mut clock = LogClock::default();
        clock.record_sample(at(50), TimeSample { sent_after: Some(at(30)), ..voter_sample });
        let slack = clock.sample(at(50)).and_then(|sample| sample.slack);
        assert_eq!(slack, Some(Duration::from_millis(122)));
        clock.record_sample(
            at(60),
            TimeSample { slack: None, sent_after: Some(at(55)), log_time_ms: 7_000 },
        );
        let slack = clock.sample(at(50)).and_then(|sample| sample.slack);
        assert_eq!(slack, Some(Duration::from_micros(122_040)), "the sample has no upper bound");
    }

    #[test]
    fn clock_reading_from_before_reboot_is_ignored() {
        let mut clock = LogClock::default();
        clock.record_leader_sample(at(100), sample_after(7_000, 9_000_000));
        assert_eq!(clock.sample(at(100)).map(|sample| sample.slack), Some(None));
    }
}
