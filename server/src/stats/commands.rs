//! Per-command call counts, durations, rejections and failures, and error counts by error code.
//! This runs for every command, so it must stay cheap.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::script::report::CallCount;

/// The histogram's upper bound in nanoseconds, and its significant digits. Both match Redis, so
/// that the reported percentiles match too.
const NANOS_MAX: u64 = 1_000_000_000;
const DIGITS: u8 = 2;
/// The number of buckets per power of two, as in an HDR histogram with `DIGITS` significant digits.
/// Values below twice this number have one bucket per nanosecond.
const BUCKETS_PER_POWER: usize = 128;
const BUCKETS: usize = 24 * BUCKETS_PER_POWER;
/// The size of the cache that maps a command name's address to its statistics.
const CACHE_SLOTS: usize = 256;
/// Limits on the number and length of distinct error codes, because scripts can return arbitrary
/// codes.
const ERRORS_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;
/// The overflow code for errors with new codes once `ERRORS_MAX` distinct codes are tracked.
const OTHER_ERRORS: &str = "ERRORSTATS_OVERFLOW";

/// The statistics of one command.
#[derive(Debug, Clone)]
pub(crate) struct CommandStats {
    /// The name in the command table, in upper case.
    pub(crate) name: &'static str,
    /// The number of calls.
    pub(crate) calls: u64,
    /// The total duration in nanoseconds.
    pub(crate) nanos: u64,
    /// Calls that were rejected before they ran.
    pub(crate) rejected: u64,
    /// Calls that returned an error.
    pub(crate) failed: u64,
    /// The distribution of durations. Not recorded while `latency-tracking` is off.
    pub(crate) times: Option<LatencyBuckets>,
}

/// Counts of durations by bucket. Recording takes only a few instructions, and the histogram is
/// built on demand.
#[derive(Debug, Clone)]
pub(crate) struct LatencyBuckets(Box<[u64]>);

impl LatencyBuckets {
    fn new() -> Self {
        Self(vec![0; BUCKETS].into_boxed_slice())
    }

    fn record(&mut self, nanos: u64) {
        let nanos = nanos.min(NANOS_MAX);
        let power = (nanos | 0xFF).ilog2() as usize - 7;
        let bucket = power * BUCKETS_PER_POWER + (nanos >> power) as usize;
        if let Some(count) = self.0.get_mut(bucket) {
            *count += 1;
        }
    }

    fn histogram(&self) -> Histogram<u64> {
        let created = Histogram::new_with_bounds(1, NANOS_MAX, DIGITS);
        let mut histogram = created.expect("the bounds are valid");
        for (bucket, count) in self.0.iter().enumerate().filter(|(_, count)| **count > 0) {
            let power = (bucket / BUCKETS_PER_POWER).saturating_sub(1);
            let lower_bound = (bucket - power * BUCKETS_PER_POWER) as u64;
            histogram.saturating_record_n(lower_bound << power, *count);
        }
        histogram
    }
}

/// Statistics by command and by error code.
#[derive(Debug)]
pub(crate) struct CommandStatsTable {
    all: Vec<CommandStats>,
    /// Indexes into `all`, keyed by the address of the name. A name can have several addresses and
    /// slots can collide, so each hit is verified.
    index_cache: Box<[u8; CACHE_SLOTS]>,
    errors: BTreeMap<String, u64>,
    total_errors: u64,
    pub(super) is_tracking: bool,
}

impl Default for CommandStatsTable {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            index_cache: Box::new([0; CACHE_SLOTS]),
            errors: BTreeMap::new(),
            total_errors: 0,
            is_tracking: true,
        }
    }
}

impl CommandStatsTable {
    /// Returns the statistics of all commands that ran or were rejected since the last reset,
    /// sorted by name.
    pub(crate) fn all(&self) -> Vec<&CommandStats> {
        let mut all: Vec<_> = self.all.iter().collect();
        all.sort_unstable_by_key(|stats| stats.name);
        all
    }

    /// Returns the number of error replies for each error code.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&str, u64)> {
        self.errors.iter().map(|(code, count)| (&**code, *count))
    }

    /// Returns the total number of error replies.
    pub(crate) const fn total_errors(&self) -> u64 {
        self.total_errors
    }

    fn stats_mut(&mut self, name: &'static str) -> &mut CommandStats {
        let address = name.as_ptr().addr();
        let slot = (address ^ (address >> 8)) % CACHE_SLOTS;
        let hint = usize::from(self.index_cache[slot]);
        let is_match = |stats: &CommandStats| std::ptr::eq(stats.name, name);
        let at =
            if self.all.get(hint).is_some_and(is_match) { hint } else { self.find(name, slot) };
        &mut self.all[at]
    }

    #[cold]
    fn find(&mut self, name: &'static str, slot: usize) -> usize {
        let known = self.all.iter().position(|stats| stats.name == name);
        let at = known.unwrap_or_else(|| {
            let (calls, nanos, rejected, failed) = (0, 0, 0, 0);
            self.all.push(CommandStats { name, calls, nanos, rejected, failed, times: None });
            self.all.len() - 1
        });
        self.all[at].name = name; // the next lookup with this address hits the cache
        self.index_cache[slot] = u8::try_from(at).unwrap_or(0);
        at
    }

    pub(super) fn count(&mut self, name: &'static str, nanos: u64, has_failed: bool) {
        let is_tracking = self.is_tracking;
        let stats = self.stats_mut(name);
        stats.calls += 1;
        stats.nanos += nanos;
        stats.failed += u64::from(has_failed);
        if is_tracking {
            stats.times.get_or_insert_with(LatencyBuckets::new).record(nanos);
        }
    }

    /// Counts the calls that a script made to one command. They are not timed, because the state
    /// machine has no clock.
    pub(super) fn count_script_calls(&mut self, count: &CallCount) {
        let stats = self.stats_mut(count.name);
        stats.calls += count.calls;
        stats.failed += count.failed;
        stats.rejected += count.rejected;
    }

    pub(super) fn count_rejection(&mut self, name: &'static str) {
        self.stats_mut(name).rejected += 1;
    }

    /// Counts the failure of a command whose call was already counted when it blocked.
    pub(crate) fn count_late_failure(&mut self, name: &'static str, error: &ReplyError) {
        self.stats_mut(name).failed += 1;
        self.record_error(error);
    }

    /// Counts an error reply.
    pub(crate) fn record_error(&mut self, error: &ReplyError) {
        self.count_errors(error.text(), 1);
    }

    /// Counts `times` errors whose code is the first word of `text`.
    pub(super) fn count_errors(&mut self, text: &[u8], times: u64) {
        self.total_errors += times;
        // A script can return any text as an error. As in Redis, a single word is not a code.
        let word = text.split(|byte| *byte == b' ').next();
        let word = word.filter(|word| word.len() <= CODE_BYTES_MAX).unwrap_or(b"ERR");
        let code = String::from_utf8_lossy(word).replace(['#', ':'], "_");
        let code = match &*code {
            code if Code::of(code.as_bytes()).is_some() => code,
            _ if word == text => "ERR",
            code if self.errors.len() < ERRORS_MAX || self.errors.contains_key(code) => code,
            _ => OTHER_ERRORS,
        };
        *self.errors.entry(code.to_owned()).or_default() += times;
    }

    pub(super) fn reset(&mut self) {
        *self = Self { is_tracking: self.is_tracking, ..Self::default() };
    }
}

impl CommandStats {
    /// Returns the duration at each of the given percentiles, in microseconds.
    pub(crate) fn percentiles(&self, percents: &[f64]) -> Vec<f64> {
        let Some(times) = self.times.as_ref().map(LatencyBuckets::histogram) else {
            return Vec::new();
        };
        let micros = |percent: &f64| times.value_at_percentile(*percent) as f64 / 1000.0;
        percents.iter().map(micros).collect()
    }

    /// Returns the data for LATENCY HISTOGRAM as `(upper bound in microseconds, cumulative calls)`
    /// for each non-empty power-of-two bucket.
    pub(crate) fn distribution(&self) -> Vec<(u64, u64)> {
        let Some(times) = self.times.as_ref().map(LatencyBuckets::histogram) else {
            return Vec::new();
        };
        let mut found: Vec<(u64, u64)> = Vec::new();
        let (mut bound, mut below) = (1024, 0);
        while below < times.len() {
            let bucket = times.highest_equivalent(bound);
            let count = times.count_between(0, bucket);
            if count > below {
                found.push((bucket / 1000, count));
            }
            below = count;
            bound *= 2;
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls are counted by name, regardless of the name's address, until a reset.
    #[test]
    fn calls_are_counted() {
        let mut commands = CommandStatsTable::default();
        let other: &'static str = String::from("GET").leak();
        for (name, micros) in [("GET", 1), (other, 3), ("SET", 5000), ("GET", 3)] {
            commands.count(name, micros * 1000, micros == 5000);
        }
        commands.count_rejection("GET");
        let all = commands.all();
        let summarize = |stats: &CommandStats| {
            (stats.name, stats.calls, stats.nanos, stats.rejected, stats.failed)
        };
        let found: Vec<_> = all.iter().copied().map(summarize).collect();
        assert_eq!(found, [("GET", 3, 7000, 1, 0), ("SET", 1, 5_000_000, 0, 1)]);
        assert_eq!(all[0].distribution(), [(1, 1), (4, 3)]);
        assert_eq!(all[0].percentiles(&[50.0, 99.0]), [3.007, 3.007]);
        commands.reset();
        assert!(commands.all().is_empty());
    }

    #[test]
    fn more_commands_than_cache_slots_are_counted_separately() {
        let mut commands = CommandStatsTable::default();
        let names: Vec<&'static str> =
            (0..2 * CACHE_SLOTS).map(|number| &*format!("C{number}").leak()).collect();
        for _ in 0..2 {
            names.iter().for_each(|name| commands.count(name, 0, false));
        }
        assert_eq!(commands.all().len(), names.len());
        assert!(commands.all().iter().all(|stats| stats.calls == 2));
    }

    #[test]
    fn buckets_match_hdr_histogram() {
        let mut times = LatencyBuckets::new();
        let created = Histogram::<u64>::new_with_bounds(1, NANOS_MAX, DIGITS);
        let mut expected = created.expect("the bounds are valid");
        let mut nanos = 0;
        while nanos < 3 * NANOS_MAX {
            times.record(nanos);
            expected.saturating_record(nanos.min(NANOS_MAX));
            nanos += 1 + nanos / 50;
        }
        assert_eq!(times.histogram(), expected);
    }

    #[test]
    fn error_codes_are_bounded() {
        let mut commands = CommandStatsTable::default();
        for number in 0..2 * ERRORS_MAX {
            commands.record_error(&ReplyError::new(format!("E{number} it failed")));
            commands.record_error(&ReplyError::from_static("E0 it failed"));
        }
        let errors: Vec<_> = commands.errors().collect();
        assert_eq!(errors.len(), ERRORS_MAX + 1);
        assert!(errors.contains(&("E0", 2 * ERRORS_MAX as u64 + 1)));
        assert!(errors.contains(&(OTHER_ERRORS, ERRORS_MAX as u64)));
        assert_eq!(commands.total_errors(), 4 * ERRORS_MAX as u64);
        commands.reset();
        commands.record_error(&ReplyError::new("x".repeat(CODE_BYTES_MAX + 1)));
        assert!(commands.errors().eq([("ERR", 1)]));
    }
}
