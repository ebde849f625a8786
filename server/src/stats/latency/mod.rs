//! LATENCY: what has held up the event loop, or the log, for longer than `latency-monitor-threshold`, by kind. A sample a second at the
//! most, as in Redis.

mod graph;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

/// Samples kept of an event.
const SAMPLES_MAX: usize = 160;

/// The worst of a second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Seconds since the Unix epoch.
    pub(crate) second: u64,
    /// How long it took, in milliseconds.
    pub(crate) millis: u64,
}

/// One kind.
#[derive(Debug, Default)]
pub(crate) struct Event {
    /// The oldest first; there is always one.
    samples: VecDeque<Sample>,
    /// The worst since it was reset, in milliseconds.
    pub(crate) worst: u64,
}

/// The samples of the latency monitor, by event.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    events: BTreeMap<&'static str, Event>,
    /// What takes less is not noted; the longest time there is, if nothing is.
    pub(super) threshold: Duration,
}

impl Event {
    /// The last ones, the oldest first.
    pub(crate) fn samples(&self) -> impl ExactSizeIterator<Item = Sample> {
        self.samples.iter().copied()
    }

    /// The newest.
    pub(crate) fn latest(&self) -> Sample {
        self.samples.back().copied().unwrap_or(Sample { second: 0, millis: 0 })
    }

    /// Their mean, the mean deviation from it, and the mean distance of one to the next, in seconds.
    fn means(&self, now: u64) -> (u64, u64, f64) {
        let count = self.samples.len().max(1) as u64;
        let mean = self.samples().map(|sample| sample.millis).sum::<u64>() / count;
        let away = self.samples().map(|sample| sample.millis.abs_diff(mean)).sum::<u64>() / count;
        let first = self.samples.front().map_or(now, |sample| sample.second);
        (mean, away, now.saturating_sub(first) as f64 / count as f64)
    }
}

impl Latency {
    pub(super) fn note(&mut self, event: &'static str, took: Duration, second: u64) {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let event = self.events.entry(event).or_default();
        event.worst = event.worst.max(millis);
        if let Some(last) = event.samples.back_mut().filter(|last| last.second == second) {
            last.millis = last.millis.max(millis);
            return;
        }
        if event.samples.len() == SAMPLES_MAX {
            event.samples.pop_front();
        }
        event.samples.push_back(Sample { second, millis });
    }

    /// Whether anything is noted.
    pub(crate) fn is_on(&self) -> bool {
        self.threshold != Duration::MAX
    }

    /// All kinds that were noted, by name.
    pub(crate) fn events(&self) -> impl ExactSizeIterator<Item = (&'static str, &Event)> {
        self.events.iter().map(|(name, event)| (*name, event))
    }

    /// One kind.
    pub(crate) fn event(&self, name: &[u8]) -> Option<(&'static str, &Event)> {
        self.events().find(|(own, _)| own.as_bytes() == name)
    }

    /// Forgets these kinds, or all if none is named; answers how many there were.
    pub(crate) fn reset(&mut self, names: &[&[u8]]) -> usize {
        let before = self.events.len();
        self.events.retain(|own, _| !names.is_empty() && !names.contains(&own.as_bytes()));
        before - self.events.len()
    }

    /// LATENCY GRAPH; none for a kind that was not noted.
    pub(crate) fn graph(&self, name: &[u8], now: u64) -> Option<String> {
        let (name, event) = self.event(name)?;
        let all = || event.samples().map(|sample| sample.millis);
        let (high, low) = (all().max().unwrap_or(0), all().min().unwrap_or(0));
        let mut text =
            format!("{name} - high {high} ms, low {low} ms (all time high {} ms)\n", event.worst);
        text.push_str(&"-".repeat(graph::COLUMNS));
        text.push('\n');
        graph::draw(&event.samples().collect::<Vec<_>>(), now, &mut text);
        Some(text)
    }

    /// LATENCY DOCTOR: Redis's words, but for what is to be done, which is another thing here.
    pub(crate) fn report(&self, now: u64) -> String {
        if !self.is_on() && self.events.is_empty() {
            return IS_OFF.to_owned();
        }
        if self.events.is_empty() {
            return NOTHING.to_owned();
        }
        let mut text = FOUND.to_owned();
        for (at, (name, event)) in self.events().enumerate() {
            let (mean, away, period) = event.means(now);
            let (number, spikes, worst) = (at + 1, event.samples.len(), event.worst);
            let written = writeln!(
                text,
                "{number}. {name}: {spikes} latency spikes (average {mean}ms, mean deviation {away}ms, period {period:.2} sec). Worst all \
                 time event {worst}ms."
            );
            written.expect("writing to a string does not fail");
        }
        text.push_str("\nI have a few advices for you:\n\n");
        for (_, advice) in ADVICE.iter().filter(|(name, _)| self.events.contains_key(name)) {
            text.push_str(advice);
        }
        text
    }
}

const IS_OFF: &str = "I'm sorry, Dave, I can't do that. Latency monitoring is disabled in this Redis instance. You may use \"CONFIG SET latency-monitor-threshold <milliseconds>.\" in order to enable it. If we weren't in a deep space mission I'd suggest to take a look at https://redis.io/topics/latency-monitor.\n";
const NOTHING: &str = "Dave, no latency spike was observed during the lifetime of this Redis instance, not in the slightest bit. I honestly think you ought to sit down calmly, take a stress pill, and think things over.\n";
const FOUND: &str = "Dave, I have observed latency spikes in this Redis instance. You don't mind talking about it, do you Dave?\n\n";

/// What may be done about each kind.
const ADVICE: [(&str, &str); 5] = [
    (
        "aof-fsync-always",
        "- The disk takes long to make the log durable, and every write waits for that. Give the data directory a disk of its own, or a \
         faster one; on a node alone `appendfsync everysec` answers before, and may lose the last second.\n",
    ),
    (
        "command",
        "- Check your Slow Log to understand what are the commands you are running which are too slow to execute. Please check \
         https://redis.io/commands/slowlog for more information.\n",
    ),
    (
        "expire-cycle",
        "- Many keys end at the same moment. Add something random to their times to live.\n",
    ),
    (
        "fast-command",
        "- Commands that are fast by themselves took long: the machine has too little memory, or gives this process too little of its \
         processor.\n",
    ),
    (
        "snapshot-step",
        "- Writing a snapshot held up commands for a moment: the machine gives this process too little of its processor.\n",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// A second has one sample, the worst; the oldest go; what was worst of all stays known.
    #[test]
    fn samples_are_bounded() {
        let mut latency = Latency::default();
        let at = Duration::from_millis;
        for (millis, second) in [(5, 1), (900, 1), (7, 1), (3, 2)] {
            latency.note("command", at(millis), second);
        }
        let (_, event) = latency.event(b"command").expect("it was noted");
        let told: Vec<_> = event.samples().map(|one| (one.second, one.millis)).collect();
        assert_eq!((told, event.worst), (vec![(1, 900), (2, 3)], 900));
        for second in 3..400 {
            latency.note("command", at(3), second);
        }
        let (_, event) = latency.event(b"command").expect("it was noted");
        assert_eq!((event.samples().len(), event.worst), (SAMPLES_MAX, 900));
        assert_eq!((latency.reset(&[b"other"]), latency.reset(&[])), (0, 1));
    }

    /// The report names each kind, and says what can be done about it.
    #[test]
    fn the_doctor_has_advice() {
        let mut latency = Latency { threshold: Duration::MAX, ..Latency::default() };
        assert_eq!(latency.report(0), IS_OFF);
        latency.threshold = Duration::from_millis(1);
        assert_eq!(latency.report(0), NOTHING);
        latency.note("command", Duration::from_millis(4), 10);
        latency.note("command", Duration::from_millis(8), 12);
        let report = latency.report(20);
        let line = "1. command: 2 latency spikes (average 6ms, mean deviation 2ms, period 5.00 sec). Worst all time event 8ms.\n";
        assert!(report.contains(line) && report.contains("Slow Log"), "{report}");
    }
}
