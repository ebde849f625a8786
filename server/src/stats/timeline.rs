//! The last hour of this node's load, latency and memory, which `INSPECT SAMPLES` reports for the
//! charts of the web console. It takes about 100 KB.

use std::collections::VecDeque;
use std::time::Duration;

use steadfast_replication::histogram::BOUNDS_US;

type Buckets = [u64; BOUNDS_US.len() + 1];

/// How far back a series of samples reaches.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Period {
    Minute,
    Hour,
}

impl Period {
    /// Returns the length of an interval in seconds, and the number of intervals.
    const fn intervals(self) -> (u64, usize) {
        match self {
            Self::Minute => (1, 60),
            Self::Hour => (15, 240),
        }
    }
}

/// The statistics at one moment. The counters are totals since startup or `CONFIG RESETSTAT`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sample {
    /// The time on the monotonic clock.
    pub(crate) at: Duration,
    pub(crate) term: u64,
    pub(crate) used_bytes: u64,
    /// The numbers of commands, keyspace hits, keyspace misses and evicted keys.
    pub(crate) counters: [u64; 4],
    pub(crate) commits: Buckets,
    pub(crate) syncs: Buckets,
}

/// For each period, the last sample of every interval, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Timeline([VecDeque<Sample>; 2]);

impl Timeline {
    /// Returns whether the current second has no sample yet.
    pub(crate) fn is_due(&self, now: Duration) -> bool {
        self.0[Period::Minute as usize].back().is_none_or(|last| last.at.as_secs() < now.as_secs())
    }

    pub(crate) fn record(&mut self, sample: &Sample) {
        for period in [Period::Minute, Period::Hour] {
            let ((seconds, count), samples) = (period.intervals(), &mut self.0[period as usize]);
            let interval = |sample: &Sample| sample.at.as_secs() / seconds;
            // The first sample stays, as the start of the first interval.
            if samples.len() > 1 && samples.back().map(interval) == Some(interval(sample)) {
                samples.pop_back();
            } else if samples.len() > count {
                samples.pop_front();
            }
            samples.push_back(*sample);
        }
    }

    /// Describes each interval, oldest first. docs/console.md lists the columns.
    pub(crate) fn intervals(
        &self,
        period: Period,
        now: Duration,
    ) -> impl Iterator<Item = [u64; 13]> {
        let ((seconds, _), samples) = (period.intervals(), &self.0[period as usize]);
        samples.iter().zip(samples.iter().skip(1)).map(move |(start, end)| {
            let [commands, hits, misses, evicted] = increases(&start.counters, &end.counters);
            let commits = increases(&start.commits, &end.commits);
            let syncs = increases(&start.syncs, &end.syncs);
            [
                end.at.as_secs() / seconds,
                now.saturating_sub(end.at).as_millis() as u64,
                end.at.saturating_sub(start.at).as_millis() as u64,
                end.term,
                end.used_bytes,
                commands,
                hits,
                misses,
                evicted,
                percentile_us(&commits, 50),
                percentile_us(&commits, 99),
                percentile_us(&syncs, 50),
                percentile_us(&syncs, 99),
            ]
        })
    }
}

/// A counter that has decreased was reset, and has counted from zero.
fn increases<const N: usize>(start: &[u64; N], end: &[u64; N]) -> [u64; N] {
    std::array::from_fn(|at| end[at].checked_sub(start[at]).unwrap_or(end[at]))
}

/// Estimates a percentile by linear interpolation within its bucket. Returns 0 without samples.
fn percentile_us(buckets: &Buckets, percent: u64) -> u64 {
    let (mut rank, mut lower) = (buckets.iter().sum::<u64>() * percent, 0);
    for (count, upper) in buckets.iter().map(|count| count * 100).zip(BOUNDS_US) {
        if rank <= count {
            return lower + ((upper - lower) * rank).checked_div(count).unwrap_or(0);
        }
        (rank, lower) = (rank - count, upper);
    }
    lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_and_its_intervals_have_no_gaps() {
        let mut timeline = Timeline::default();
        for second in 0..7200 {
            let (at, counters) = (Duration::from_secs(second), [3 * second, 0, 0, 0]);
            timeline.record(&Sample { at, counters, ..Sample::default() });
        }
        let commands = |period| {
            timeline
                .intervals(period, Duration::from_secs(7200))
                .map(|row| row[5])
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (commands(Period::Minute), commands(Period::Hour)),
            (vec![3; 60], vec![45; 240])
        );
    }

    #[test]
    fn percentiles_are_interpolated() {
        let mut buckets = Buckets::default();
        assert_eq!(percentile_us(&buckets, 99), 0);
        (buckets[3], buckets[9]) = (98, 2);
        assert_eq!([49, 99].map(|it| percentile_us(&buckets, it)), [750, 75_000]);
        buckets[15] = 100;
        assert_eq!(percentile_us(&buckets, 99), 10_000_000);
    }
}
