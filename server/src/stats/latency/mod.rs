//! The latency monitor (LATENCY): records events that blocked the event loop or the log for at
//! least `latency-monitor-threshold`. As in Redis, it keeps at most one sample per second for each
//! event.

mod graph;

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::time::Duration;

/// The number of samples kept for each event.
const SAMPLES_MAX: usize = 160;

/// The highest latency within one second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LatencySample {
    /// Seconds since the Unix epoch.
    pub(crate) second: u64,
    /// The latency in milliseconds.
    pub(crate) millis: u64,
}

/// The history of one type of event.
#[derive(Debug, Default)]
pub(crate) struct LatencyEvent {
    /// Oldest first; never empty.
    samples: VecDeque<LatencySample>,
    /// The highest latency since the last reset, in milliseconds.
    pub(crate) max_millis: u64,
}

/// The samples of the latency monitor, by event.
#[derive(Debug, Default)]
pub(crate) struct LatencyMonitor {
    events: BTreeMap<&'static str, LatencyEvent>,
    /// Shorter events are not recorded. `Duration::MAX` disables the monitor.
    pub(super) threshold: Duration,
}

impl LatencyEvent {
    /// Returns the samples, oldest first.
    pub(crate) fn samples(&self) -> impl ExactSizeIterator<Item = LatencySample> {
        self.samples.iter().copied()
    }

    /// Returns the newest sample.
    pub(crate) fn latest(&self) -> LatencySample {
        self.samples.back().copied().unwrap_or(LatencySample { second: 0, millis: 0 })
    }

    /// Returns `(mean, deviation, period)`: the mean latency and its mean absolute deviation in
    /// milliseconds, and the mean interval between samples in seconds.
    fn means(&self, now: u64) -> (u64, u64, f64) {
        let count = self.samples.len().max(1) as u64;
        let mean = self.samples().map(|sample| sample.millis).sum::<u64>() / count;
        let deviation =
            self.samples().map(|sample| sample.millis.abs_diff(mean)).sum::<u64>() / count;
        let first = self.samples.front().map_or(now, |sample| sample.second);
        (mean, deviation, now.saturating_sub(first) as f64 / count as f64)
    }
}

impl LatencyMonitor {
    pub(super) fn record(&mut self, event: &'static str, took: Duration, second: u64) {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        let event = self.events.entry(event).or_default();
        event.max_millis = event.max_millis.max(millis);
        if let Some(last) = event.samples.back_mut().filter(|last| last.second == second) {
            last.millis = last.millis.max(millis);
            return;
        }
        if event.samples.len() == SAMPLES_MAX {
            event.samples.pop_front();
        }
        event.samples.push_back(LatencySample { second, millis });
    }

    /// Whether the monitor is enabled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.threshold != Duration::MAX
    }

    /// Returns all recorded events, sorted by name.
    pub(crate) fn events(&self) -> impl ExactSizeIterator<Item = (&'static str, &LatencyEvent)> {
        self.events.iter().map(|(name, event)| (*name, event))
    }

    /// Returns the event with this name.
    pub(crate) fn event(&self, name: &[u8]) -> Option<(&'static str, &LatencyEvent)> {
        self.events().find(|(event_name, _)| event_name.as_bytes() == name)
    }

    /// Removes the named events, or all events if `names` is empty. Returns the number removed.
    pub(crate) fn reset(&mut self, names: &[&[u8]]) -> usize {
        let before = self.events.len();
        self.events
            .retain(|event_name, _| !names.is_empty() && !names.contains(&event_name.as_bytes()));
        before - self.events.len()
    }

    /// Returns the text of LATENCY GRAPH, or `None` if the event has no samples.
    pub(crate) fn graph(&self, name: &[u8], now: u64) -> Option<String> {
        let (name, event) = self.event(name)?;
        let all = || event.samples().map(|sample| sample.millis);
        let (high, low) = (all().max().unwrap_or(0), all().min().unwrap_or(0));
        let mut text = format!(
            "{name} - high {high} ms, low {low} ms (all time high {} ms)\n",
            event.max_millis
        );
        text.push_str(&"-".repeat(graph::COLUMNS));
        text.push('\n');
        graph::draw(&event.samples().collect::<Vec<_>>(), now, &mut text);
        Some(text)
    }

    /// Returns the text of LATENCY DOCTOR: the statistics of each event, followed by advice.
    pub(crate) fn report(&self, now: u64) -> String {
        if !self.is_enabled() && self.events.is_empty() {
            return REPORT_DISABLED.to_owned();
        }
        if self.events.is_empty() {
            return REPORT_NO_SPIKES.to_owned();
        }
        let mut text = REPORT_HEADER.to_owned();
        for (at, (name, event)) in self.events().enumerate() {
            let (mean, deviation, period) = event.means(now);
            let (number, spikes, max_millis) = (at + 1, event.samples.len(), event.max_millis);
            let written = writeln!(
                text,
                "{number}. {name}: {spikes} latency spikes, mean {mean} ms, mean deviation \
                 {deviation} ms, one every {period:.2} s, maximum {max_millis} ms."
            );
            written.expect("writing to a string does not fail");
        }
        text.push_str("\nAdvice:\n\n");
        for (_, advice) in ADVICE.iter().filter(|(name, _)| self.events.contains_key(name)) {
            text.push_str(advice);
        }
        text
    }
}

const REPORT_DISABLED: &str = "Latency monitoring is disabled. To enable it, set a threshold in milliseconds, for example \
     with CONFIG SET latency-monitor-threshold 100.\n";
const REPORT_NO_SPIKES: &str = "This node has recorded no latency spikes.\n";
const REPORT_HEADER: &str = "This node has recorded latency spikes for the following events:\n\n";

/// The advice for each type of event.
const ADVICE: [(&str, &str); 6] = [
    (
        "aof-fsync-always",
        "- Syncing the log to disk is slow, and every write waits for it. Put the data directory \
         on a dedicated or faster disk. On a single node, `appendfsync everysec` replies before \
         the sync, but may lose the last second of writes.\n",
    ),
    (
        "command",
        "- Some commands are slow and delay all other clients of this node. Run SLOWLOG GET to \
         find them.\n",
    ),
    ("expire-cycle", "- Many keys expire at the same time. Add random jitter to their TTLs.\n"),
    (
        "fast-command",
        "- Commands that are normally fast were slow. The machine is low on memory, or this \
         process is not getting enough CPU time.\n",
    ),
    (
        "search-step",
        "- A search delayed other commands. It had too little memory to pause, or this process is \
         not getting enough CPU time. Read large results in pages.\n",
    ),
    (
        "snapshot-step",
        "- Writing a snapshot briefly delayed commands. This process is not getting enough CPU \
         time.\n",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Each second keeps its highest sample, old samples are dropped, and the all-time maximum is
    /// retained.
    #[test]
    fn samples_are_bounded() {
        let mut latency = LatencyMonitor::default();
        let at = Duration::from_millis;
        for (millis, second) in [(5, 1), (900, 1), (7, 1), (3, 2)] {
            latency.record("command", at(millis), second);
        }
        let (_, event) = latency.event(b"command").expect("the event was recorded");
        let samples: Vec<_> =
            event.samples().map(|sample| (sample.second, sample.millis)).collect();
        assert_eq!((samples, event.max_millis), (vec![(1, 900), (2, 3)], 900));
        for second in 3..400 {
            latency.record("command", at(3), second);
        }
        let (_, event) = latency.event(b"command").expect("the event was recorded");
        assert_eq!((event.samples().len(), event.max_millis), (SAMPLES_MAX, 900));
        assert_eq!((latency.reset(&[b"other"]), latency.reset(&[])), (0, 1));
    }

    #[test]
    fn doctor_report_lists_events_and_advice() {
        let mut latency = LatencyMonitor { threshold: Duration::MAX, ..LatencyMonitor::default() };
        assert_eq!(latency.report(0), REPORT_DISABLED);
        latency.threshold = Duration::from_millis(1);
        assert_eq!(latency.report(0), REPORT_NO_SPIKES);
        latency.record("command", Duration::from_millis(4), 10);
        latency.record("command", Duration::from_millis(8), 12);
        let report = latency.report(20);
        let line = "1. command: 2 latency spikes, mean 6 ms, mean deviation 2 ms, one every 5.00 s, \
             maximum 8 ms.\n";
        assert!(report.contains(line) && report.contains("SLOWLOG GET"), "{report}");
    }
}
