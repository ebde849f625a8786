//! The charts of the Overview page. They show the intervals that the nodes report with
//! `INSPECT SAMPLES`.

use std::collections::BTreeMap;

use maud::{Markup, html};
use serde::Deserialize;

use crate::resp::Value;
use crate::text::{self, UNKNOWN};

/// The size of a chart's coordinate system. The style sheet stretches it.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 200.0;

/// The time that the charts cover.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Period {
    Minute,
    Hour,
}

impl Period {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Minute => "minute",
            Self::Hour => "hour",
        }
    }

    /// Returns the length in milliseconds, and the unit of which it has sixty.
    const fn length(self) -> (f64, &'static str) {
        match self {
            Self::Minute => (60_000.0, "s"),
            Self::Hour => (3_600_000.0, "min"),
        }
    }
}

/// One interval of all nodes together. Latencies are in microseconds, or 0 without any request.
#[derive(Default)]
struct Interval {
    age_ms: f64,
    term: u64,
    used_bytes: f64,
    commands_per_second: f64,
    evictions_per_second: f64,
    hits: f64,
    misses: f64,
    /// The median and the 99th percentile of commits, followed by those of syncs.
    latencies: [f64; 4],
}

impl Interval {
    /// Adds one node's row. All nodes store and evict the same keys, so those values are not added
    /// up. Latencies are those of the slowest node.
    fn add(&mut self, row: &Value) {
        let [_, age_ms, length_ms, term, used, commands, hits, misses, evicted, latencies @ ..]: [f64; 13] =
            std::array::from_fn(|column| row.at(column).number().unwrap_or(0) as f64);
        let seconds = length_ms.max(1.0) / 1000.0;
        self.age_ms = age_ms;
        self.term = self.term.max(term as u64);
        self.used_bytes = self.used_bytes.max(used);
        self.commands_per_second += commands / seconds;
        self.evictions_per_second = self.evictions_per_second.max(evicted / seconds);
        self.hits += hits;
        self.misses += misses;
        self.latencies = std::array::from_fn(|at| self.latencies[at].max(latencies[at]));
    }

    fn latency_ms(&self, index: usize) -> Option<f64> {
        Some(self.latencies[index] / 1000.0).filter(|latency| *latency > 0.0)
    }
}

/// The label of a line, and its value in an interval.
type Line = (&'static str, fn(&Interval) -> Option<f64>);

/// The title, the unit and the lines of each chart.
const CHARTS: [(&str, &str, &[Line]); 6] = [
    ("Throughput", "ops/s", &[("", |it| Some(it.commands_per_second))]),
    ("Write latency", "ms", &[("p50", |it| it.latency_ms(0)), ("p99", |it| it.latency_ms(1))]),
    ("Disk sync", "ms", &[("p50", |it| it.latency_ms(2)), ("p99", |it| it.latency_ms(3))]),
    ("Memory", "MB", &[("", |it| Some(it.used_bytes / f64::from(1 << 20)))]),
    ("Hit ratio", "%", &[("", hit_percent)]),
    ("Evictions", "keys/s", &[("", |it| Some(it.evictions_per_second))]),
];

fn hit_percent(interval: &Interval) -> Option<f64> {
    let lookups = interval.hits + interval.misses;
    (lookups > 0.0).then(|| 100.0 * interval.hits / lookups)
}

/// The intervals of a period, oldest first.
pub(crate) struct Charts {
    period: Period,
    intervals: Vec<Interval>,
}

impl Charts {
    /// Combines the replies of nodes that run on one machine, and so number their intervals alike.
    pub(crate) fn new<'a>(period: Period, replies: impl Iterator<Item = &'a Value>) -> Self {
        let mut intervals: BTreeMap<_, Interval> = BTreeMap::new();
        for row in replies.flat_map(Value::items) {
            intervals.entry(row.at(0).number()).or_default().add(row);
        }
        let intervals = intervals.into_values().filter(|it| it.age_ms <= period.length().0);
        Self { period, intervals: intervals.collect() }
    }

    pub(crate) fn render(&self) -> Markup {
        html! { .charts { @for (title, unit, lines) in CHARTS { (self.chart(title, unit, lines)) } } }
    }

    fn chart(&self, title: &str, unit: &str, lines: &[Line]) -> Markup {
        let values = lines.iter().flat_map(|(_, value)| self.intervals.iter().filter_map(value));
        let peak = values.reduce(f64::max);
        let top = if unit == "%" { 100.0 } else { round_up(peak.unwrap_or(0.0)) };
        let elections = self.intervals.windows(2).filter(|pair| pair[1].term > pair[0].term);
        let marks: Vec<_> = elections.map(|it| format!("M{} 0V{HEIGHT}", self.x(&it[1]))).collect();
        let time_unit = self.period.length().1;
        html! {
            figure.chart {
                figcaption {
                    span.muted { (title) }
                    span.muted { @if let Some(peak) = peak { "peak " (number(peak)) " " (unit) } }
                    .latest {
                        @for (label, value) in lines {
                            @let latest = self.intervals.last().and_then(value);
                            strong {
                                small class=(label) { (label) } " "
                                @if let Some(it) = latest { (number(it)) " " (unit) } @else { (UNKNOWN) }
                            }
                        }
                    }
                }
                .y-axis { @for value in [top, top / 2.0, 0.0] { span { (number(value)) } } }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none"
                    aria-hidden="true" {
                    path.grid d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) } {}
                    path.election d=(marks.concat()) {}
                    @for line in lines { path class={ "line " (line.0) } d=(self.path(line, top)) {} }
                }
                .x-axis { span { "−60 " (time_unit) } span { "−30 " (time_unit) } span { "now" } }
            }
        }
    }

    fn x(&self, interval: &Interval) -> u32 {
        (WIDTH * (1.0 - interval.age_ms / self.period.length().0)) as u32
    }

    /// Returns the SVG path of a line. It has gaps where values are missing.
    fn path(&self, (_, value): &Line, top: f64) -> String {
        let point =
            |it| Some(format!("{} {}", self.x(it), (HEIGHT * (1.0 - value(it)? / top)) as u32));
        let runs = self.intervals.split(|it| value(it).is_none()).filter(|run| !run.is_empty());
        let runs = runs.map(|run| run.iter().filter_map(point).collect::<Vec<_>>().join("L"));
        runs.map(|points| ["M", &points, "h0"].concat()).collect()
    }
}

/// Returns a round number for the top of an axis. Its half is round too.
fn round_up(peak: f64) -> f64 {
    let power = 10_f64.powf(peak.max(1.0).log10().floor());
    let mut candidates = [1.0, 2.0, 3.0, 4.0, 6.0, 8.0].into_iter().map(|factor| factor * power);
    candidates.find(|top| *top >= peak).unwrap_or(10.0 * power)
}

fn number(value: f64) -> String {
    match value {
        ..1.0 => ((value * 100.0).round() / 100.0).to_string(),
        ..100.0 => ((value * 10.0).round() / 10.0).to_string(),
        _ => text::count(value.round() as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_nodes_are_added_but_their_evictions_are_not() {
        let reply = |length_ms, p99_us| {
            let row = [7, 0, length_ms, 1, 0, 30, 0, 0, 10, 0, p99_us, 0, 0];
            Value::Array(vec![Value::Array(row.map(Value::Int).into())])
        };
        let charts = Charts::new(Period::Minute, [reply(1000, 2500), reply(2000, 900)].iter());
        let shown = charts.render().into_string();
        for expected in ["peak 45 ops/s", "peak 10 keys/s", "peak 2.5 ms", "<span>60</span>"] {
            assert!(shown.contains(expected), "{expected}");
        }
    }
}
