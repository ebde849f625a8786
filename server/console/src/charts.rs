//! The charts of the Cluster page. Samples are taken only while the page is open, and belong to the
//! session, so an idle node does no work and a user sees only the replies to their own commands.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::time::{Duration, Instant};

use maud::{Markup, html};

use crate::info::Info;
use crate::text::{self, UNKNOWN};

/// The time that a chart covers.
const WINDOW: Duration = Duration::from_secs(60);
/// The shortest time between two samples, which limits their number.
const INTERVAL_MIN: Duration = Duration::from_millis(400);
/// A longer time between two samples means that the page was closed in between.
const INTERVAL_MAX: Duration = Duration::from_secs(6);
/// The size of a chart's coordinate system. The style sheet stretches it.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;

/// The INFO fields that only increase while a node runs.
const COUNTERS: [&str; 6] = [
    "total_commands_processed",
    "raft_committed_proposals",
    "raft_commit_usec",
    "keyspace_hits",
    "keyspace_misses",
    "evicted_keys",
];

/// The title of a chart, and the function that formats its values.
type Chart = (&'static str, fn(f64) -> String);

const CHARTS: [Chart; 5] = [
    ("Throughput", |value| format!("{} ops/s", text::count(value.round() as u64))),
    ("Write latency", |value| format!("{:.1} ms", value / 1000.0)),
    ("Memory", |value| text::bytes(value as u64)),
    ("Hit ratio", |value| format!("{:.0}%", value * 100.0)),
    ("Evictions", |value| format!("{} keys/s", text::count(value.round() as u64))),
];

struct Sample {
    at: Instant,
    /// One value for each of [`CHARTS`]. A ratio has none while its denominator is 0.
    values: [Option<f64>; CHARTS.len()],
    /// Whether a leader was elected since the previous sample.
    follows_election: bool,
}

/// The recent samples of one session.
#[derive(Default)]
pub(crate) struct Timeline {
    samples: VecDeque<Sample>,
    /// The [`COUNTERS`] at the last sample, by `run_id`, which changes when a node restarts.
    counters: BTreeMap<String, [u64; COUNTERS.len()]>,
    /// The last term that had a leader.
    term: u64,
}

impl Timeline {
    /// Whether the page was open just before `now`.
    pub(crate) fn is_current(&self, now: Instant) -> bool {
        self.samples.back().is_some_and(|last| now < last.at + INTERVAL_MAX)
    }

    /// Adds a sample from the nodes that replied. `term` is the leader's term, if there is a leader.
    pub(crate) fn record(&mut self, nodes: &[&Info], term: Option<u64>, now: Instant) {
        let elapsed = self.samples.back().map_or(Duration::MAX, |last| now - last.at);
        if elapsed < INTERVAL_MIN {
            return;
        }
        let read =
            |it: &&Info| (it.text("run_id").to_owned(), COUNTERS.map(|name| it.number(name)));
        let before = std::mem::replace(&mut self.counters, nodes.iter().map(read).collect());
        let increases = |index: usize| {
            let increase = |(run, counters): (&String, &[u64; COUNTERS.len()])| {
                Some(counters[index].saturating_sub(before.get(run)?[index]))
            };
            let all = self.counters.iter().filter(|_| elapsed < INTERVAL_MAX);
            all.filter_map(increase).collect::<Vec<u64>>()
        };
        let sum = |index| increases(index).iter().sum::<u64>() as f64;
        let rate = |total: f64| (!increases(0).is_empty()).then(|| total / elapsed.as_secs_f64());
        let ratio = |part: f64, whole: f64| (whole > 0.0).then(|| part / whole);
        // Every node stores all keys and applies all evictions, so these two are not added up.
        let memory = nodes.iter().map(|node| node.number("used_memory")).max();
        let evicted = increases(5).into_iter().max().unwrap_or(0);
        let values = [
            rate(sum(0)),
            ratio(sum(2), sum(1)),
            memory.map(|bytes| bytes as f64),
            ratio(sum(3), sum(3) + sum(4)),
            rate(evicted as f64),
        ];
        let follows_election = elapsed < INTERVAL_MAX && term.is_some_and(|it| it != self.term);
        self.term = term.unwrap_or(self.term);
        self.samples.retain(|sample| now - sample.at <= WINDOW);
        self.samples.push_back(Sample { at: now, values, follows_election });
    }

    pub(crate) fn render(&self) -> Markup {
        html! { .charts { @for index in 0..CHARTS.len() { (self.chart(index)) } } }
    }

    fn chart(&self, index: usize) -> Markup {
        let (title, format) = CHARTS[index];
        let values = || self.samples.iter().map(|sample| sample.values[index]);
        let (latest, peak) = (values().next_back().flatten(), values().flatten().reduce(f64::max));
        let (line, area) = self.paths(index, peak.filter(|peak| *peak > 0.0).unwrap_or(1.0));
        let elections = self.samples.iter().filter(|sample| sample.follows_election);
        let marks: Vec<_> = elections.map(|it| format!("M{:.1} 0V{HEIGHT}", self.x(it))).collect();
        html! {
            figure.chart {
                figcaption {
                    span.muted { (title) }
                    strong { (latest.map_or_else(|| UNKNOWN.to_owned(), format)) }
                }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none"
                    aria-hidden="true" {
                    path.area d=(area) {}
                    path.line d=(line) {}
                    path.election d=(marks.concat()) {}
                }
                small.muted {
                    @if let Some(peak) = peak { "peak " (format(peak)) } @else { "no data yet" }
                }
            }
        }
    }

    fn x(&self, sample: &Sample) -> f64 {
        let age = self.samples.back().map_or(Duration::ZERO, |last| last.at - sample.at);
        WIDTH * (1.0 - age.div_duration_f64(WINDOW))
    }

    /// Returns the SVG paths of a chart's line and of the area below it. Both have gaps where values
    /// are missing.
    fn paths(&self, index: usize, peak: f64) -> (String, String) {
        let samples: Vec<&Sample> = self.samples.iter().collect();
        let (mut line, mut area) = (String::new(), String::new());
        let is_joined = |one: &&Sample, next: &&Sample| {
            one.values[index].and(next.values[index]).is_some() && next.at - one.at < INTERVAL_MAX
        };
        for run in samples.chunk_by(is_joined).filter(|run| run[0].values[index].is_some()) {
            let point = |sample: &&Sample| {
                let height = sample.values[index].unwrap_or(0.0) / peak * (HEIGHT - 6.0);
                format!("{:.1} {:.1}", self.x(sample), HEIGHT - 1.0 - height)
            };
            let points = run.iter().map(point).collect::<Vec<_>>().join("L");
            let (left, right) = (self.x(run[0]), self.x(run[run.len() - 1]));
            write!(line, "M{points}h0").expect("writing to a string does not fail");
            write!(area, "M{left:.1} {HEIGHT}L{points}L{right:.1} {HEIGHT}Z")
                .expect("writing to a string does not fail");
        }
        (line, area)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_ignore_a_restarted_node_and_a_closed_page() {
        let (mut timeline, start) = (Timeline::default(), Instant::now());
        let mut throughput = |second, nodes: [(&str, u64); 2]| {
            let info = |(run, count)| format!("run_id:{run}\ntotal_commands_processed:{count}");
            let nodes = nodes.map(|node| Info::parse(&info(node)));
            timeline.record(&nodes.each_ref(), Some(1), start + Duration::from_secs(second));
            timeline.samples.back().unwrap().values[0]
        };
        assert_eq!(throughput(0, [("a", 100), ("b", 500)]), None);
        assert_eq!(throughput(2, [("a", 120), ("b", 540)]), Some(30.0));
        assert_eq!(throughput(3, [("a", 130), ("c", 9000)]), Some(10.0));
        assert_eq!(throughput(30, [("a", 999), ("c", 9999)]), None);
    }
}
