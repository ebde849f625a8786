//! How often each command ran, how long it took, and how often it was refused or failed; and errors by their first word. It is counted for
//! every command: this must stay cheap.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use steadfast_core::base::error::ReplyError;
use steadfast_core::script::report::CallCount;

/// Bounds of what is told apart, in nanoseconds, and in how many digits: as Redis has them, so that percentiles are the same.
const NANOS_MAX: u64 = 1_000_000_000;
const DIGITS: u8 = 2;
/// Up to twice this each nanosecond has a bucket of its own; from there on each power of two has this many buckets: as in a histogram of so
/// many digits.
const BUCKETS_PER_POWER: usize = 128;
const BUCKETS: usize = 24 * BUCKETS_PER_POWER;
/// Places to remember where a command's figures stand.
const PLACES: usize = 256;
/// Kinds of errors that are told apart, and bytes of their names: scripts may make up any.
const ERRORS_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;
/// Where the others are counted.
const OTHER_ERRORS: &str = "ERRORSTATS_OVERFLOW";

/// Figures of one command.
#[derive(Debug, Clone)]
pub(crate) struct CommandFigures {
    /// Its name in the table, in upper case.
    pub(crate) name: &'static str,
    /// Times that it ran.
    pub(crate) calls: u64,
    /// How long it took, in nanoseconds.
    pub(crate) nanos: u64,
    /// Times that it was refused before it ran.
    pub(crate) rejected: u64,
    /// Times that it answered an error.
    pub(crate) failed: u64,
    /// How long it took each time, in nanoseconds. Empty while `latency-tracking` is off.
    pub(crate) times: Option<Times>,
}

/// How often something took how long. Counted in a few instructions, and made a histogram when somebody asks.
#[derive(Debug, Clone)]
pub(crate) struct Times(Box<[u64]>);

impl Times {
    fn new() -> Self {
        Self(vec![0; BUCKETS].into_boxed_slice())
    }

    fn note(&mut self, nanos: u64) {
        let nanos = nanos.min(NANOS_MAX);
        let power = (nanos | 0xFF).ilog2() as usize - 7;
        let bucket = power * BUCKETS_PER_POWER + (nanos >> power) as usize;
        if let Some(count) = self.0.get_mut(bucket) {
            *count += 1;
        }
    }

    fn histogram(&self) -> Histogram<u64> {
        let made = Histogram::new_with_bounds(1, NANOS_MAX, DIGITS);
        let mut histogram = made.expect("the bounds are sound");
        for (bucket, count) in self.0.iter().enumerate().filter(|(_, count)| **count > 0) {
            let power = (bucket / BUCKETS_PER_POWER).saturating_sub(1);
            let least = (bucket - power * BUCKETS_PER_POWER) as u64;
            histogram.saturating_record_n(least << power, *count);
        }
        histogram
    }
}

/// Statistics by command and by error code.
#[derive(Debug)]
pub(crate) struct Commands {
    all: Vec<CommandFigures>,
    /// By a name's address. The same name may stand at several, so this is a hint: the name is compared.
    places: Box<[u8; PLACES]>,
    errors: BTreeMap<String, u64>,
    errors_in_all: u64,
    pub(super) is_tracking: bool,
}

impl Default for Commands {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            places: Box::new([0; PLACES]),
            errors: BTreeMap::new(),
            errors_in_all: 0,
            is_tracking: true,
        }
    }
}

impl Commands {
    /// Figures of the commands that ran, or were refused, since they were counted anew; by name.
    pub(crate) fn all(&self) -> Vec<&CommandFigures> {
        let mut all: Vec<_> = self.all.iter().collect();
        all.sort_unstable_by_key(|figures| figures.name);
        all
    }

    /// Errors that were answered, by their first word.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&str, u64)> {
        self.errors.iter().map(|(code, count)| (&**code, *count))
    }

    /// How many there were.
    pub(crate) const fn errors_in_all(&self) -> u64 {
        self.errors_in_all
    }

    fn of(&mut self, name: &'static str) -> &mut CommandFigures {
        let address = name.as_ptr().addr();
        let place = (address ^ (address >> 8)) % PLACES;
        let hint = usize::from(self.places[place]);
        let fits = |own: &CommandFigures| std::ptr::eq(own.name, name);
        let at = if self.all.get(hint).is_some_and(fits) { hint } else { self.find(name, place) };
        &mut self.all[at]
    }

    #[cold]
    fn find(&mut self, name: &'static str, place: usize) -> usize {
        let known = self.all.iter().position(|own| own.name == name);
        let at = known.unwrap_or_else(|| {
            let (calls, nanos, rejected, failed) = (0, 0, 0, 0);
            self.all.push(CommandFigures { name, calls, nanos, rejected, failed, times: None });
            self.all.len() - 1
        });
        self.all[at].name = name; // found at this address next time
        self.places[place] = u8::try_from(at).unwrap_or(0);
        at
    }

    pub(super) fn count(&mut self, name: &'static str, nanos: u64, has_failed: bool) {
        let is_tracking = self.is_tracking;
        let own = self.of(name);
        own.calls += 1;
        own.nanos += nanos;
        own.failed += u64::from(has_failed);
        if is_tracking {
            own.times.get_or_insert_with(Times::new).note(nanos);
        }
    }

    /// Counts a script's calls of one command. They are not timed, because the state machine has no clock.
    pub(super) fn count_script_calls(&mut self, count: &CallCount) {
        let own = self.of(count.name);
        own.calls += count.calls;
        own.failed += count.failed;
        own.rejected += count.rejected;
    }

    pub(super) fn refuse(&mut self, name: &'static str) {
        self.of(name).rejected += 1;
    }

    /// A command that was counted when it began to wait has answered an error.
    pub(crate) fn fail(&mut self, name: &'static str, error: &ReplyError) {
        self.of(name).failed += 1;
        self.note_error(error);
    }

    /// An error was answered.
    pub(crate) fn note_error(&mut self, error: &ReplyError) {
        self.count_errors(error.text(), 1);
    }

    /// Counts `times` errors whose code is the first word of `text`.
    pub(super) fn count_errors(&mut self, text: &[u8], times: u64) {
        self.errors_in_all += times;
        // A script may say anything.
        let code = text.split(|byte| *byte == b' ').next();
        let code = code.filter(|code| code.len() <= CODE_BYTES_MAX).unwrap_or(b"ERR");
        let code = String::from_utf8_lossy(code);
        if let Some(count) = self.errors.get_mut(&*code) {
            *count += times;
            return;
        }
        let code = if self.errors.len() < ERRORS_MAX { &*code } else { OTHER_ERRORS };
        *self.errors.entry(code.to_owned()).or_default() += times;
    }

    pub(super) fn reset(&mut self) {
        *self = Self { is_tracking: self.is_tracking, ..Self::default() };
    }
}

impl CommandFigures {
    /// How long it took at the most in so many percent of all calls, in microseconds.
    pub(crate) fn percentiles(&self, percents: &[f64]) -> Vec<f64> {
        let Some(times) = self.times.as_ref().map(Times::histogram) else { return Vec::new() };
        let micros = |percent: &f64| times.value_at_percentile(*percent) as f64 / 1000.0;
        percents.iter().map(micros).collect()
    }

    /// LATENCY HISTOGRAM: for each power of two that has some, in microseconds, how many calls took that long at the most.
    pub(crate) fn distribution(&self) -> Vec<(u64, u64)> {
        let Some(times) = self.times.as_ref().map(Times::histogram) else { return Vec::new() };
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

    /// Calls are counted under their names, wherever those stand in memory; and begin anew.
    #[test]
    fn calls_are_counted() {
        let mut commands = Commands::default();
        let other: &'static str = String::from("GET").leak();
        for (name, micros) in [("GET", 1), (other, 3), ("SET", 5000), ("GET", 3)] {
            commands.count(name, micros * 1000, micros == 5000);
        }
        commands.refuse("GET");
        let all = commands.all();
        let figures =
            |own: &CommandFigures| (own.name, own.calls, own.nanos, own.rejected, own.failed);
        let found: Vec<_> = all.iter().copied().map(figures).collect();
        assert_eq!(found, [("GET", 3, 7000, 1, 0), ("SET", 1, 5_000_000, 0, 1)]);
        assert_eq!(all[0].distribution(), [(1, 1), (4, 3)]);
        assert_eq!(all[0].percentiles(&[50.0, 99.0]), [3.007, 3.007]);
        commands.reset();
        assert!(commands.all().is_empty());
    }

    /// More commands than there are places to remember them by are told apart all the same.
    #[test]
    fn many_commands_are_told_apart() {
        let mut commands = Commands::default();
        let names: Vec<&'static str> =
            (0..2 * PLACES).map(|number| &*format!("C{number}").leak()).collect();
        for _ in 0..2 {
            names.iter().for_each(|name| commands.count(name, 0, false));
        }
        assert_eq!(commands.all().len(), names.len());
        assert!(commands.all().iter().all(|own| own.calls == 2));
    }

    /// What was counted by buckets is what a histogram of the same digits would have counted.
    #[test]
    fn times_are_a_histogram() {
        let mut times = Times::new();
        let made = Histogram::<u64>::new_with_bounds(1, NANOS_MAX, DIGITS);
        let mut expected = made.expect("the bounds are sound");
        let mut nanos = 0;
        while nanos < 3 * NANOS_MAX {
            times.note(nanos);
            expected.saturating_record(nanos.min(NANOS_MAX));
            nanos += 1 + nanos / 50;
        }
        assert_eq!(times.histogram(), expected);
    }

    /// Errors are told apart by their first words, up to a bound.
    #[test]
    fn errors_are_bounded() {
        let mut commands = Commands::default();
        for number in 0..2 * ERRORS_MAX {
            commands.note_error(&ReplyError::made(format!("E{number} it failed")));
            commands.note_error(&ReplyError::fixed("E0 it failed"));
        }
        let errors: Vec<_> = commands.errors().collect();
        assert_eq!(errors.len(), ERRORS_MAX + 1);
        assert!(errors.contains(&("E0", 2 * ERRORS_MAX as u64 + 1)));
        assert!(errors.contains(&(OTHER_ERRORS, ERRORS_MAX as u64)));
        assert_eq!(commands.errors_in_all(), 4 * ERRORS_MAX as u64);
        commands.reset();
        commands.note_error(&ReplyError::made("x".repeat(CODE_BYTES_MAX + 1)));
        assert!(commands.errors().eq([("ERR", 1)]));
    }
}
