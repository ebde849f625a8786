//! The text formats of Prometheus (0.0.4) and OpenMetrics (1.0.0), which differ only slightly. This
//! module defines no metrics.

use std::collections::BTreeMap;
use std::fmt::Write;

use steadfast_replication::histogram::{BOUNDS_US, LatencyHistogram};

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricType {
    /// A value that can go up and down.
    Gauge,
    /// A value that only increases until the node restarts.
    Counter,
    /// Observations counted in buckets.
    Histogram,
}

/// The text format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum ExpositionFormat {
    Prometheus,
    OpenMetrics,
}

/// Metrics by name. Both formats require all series of a metric to be adjacent.
#[derive(Default)]
pub(in crate::http) struct MetricFamilies {
    by_name: BTreeMap<&'static str, MetricFamily>,
    shard: Option<String>,
}

struct MetricFamily {
    kind: MetricType,
    help: String,
    /// One line per series, without the leading metric name.
    series: Vec<String>,
}

impl MetricFamilies {
    /// Creates an empty set. On a shard, every series gets its name as the label `shard`.
    pub(in crate::http) const fn new(shard: Option<String>) -> Self {
        Self { by_name: BTreeMap::new(), shard }
    }

    /// Adds a series to a metric. `help` is used only for the metric's first series.
    pub(super) fn add(
        &mut self,
        name: &'static str,
        kind: MetricType,
        help: &str,
        labels: &[(&str, &str)],
        value: f64,
    ) {
        let line = format!("{} {}", self.format_labels(labels), format_value(value));
        self.family(name, kind, help).series.push(line);
    }

    /// Adds a gauge without labels.
    pub(in crate::http) fn gauge(&mut self, name: &'static str, help: &str, value: f64) {
        self.add(name, MetricType::Gauge, help, &[], value);
    }

    /// Adds a counter without labels.
    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: f64) {
        self.add(name, MetricType::Counter, help, &[], value);
    }

    /// Adds a histogram of durations, in seconds.
    pub(super) fn histogram(
        &mut self,
        name: &'static str,
        help: &str,
        durations: &LatencyHistogram,
    ) {
        let counts = durations.counts();
        let bounds = BOUNDS_US.iter().map(|micros| format!("{:?}", *micros as f64 / 1e6));
        let mut sum = 0;
        let mut series: Vec<String> = Vec::new();
        for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(counts) {
            sum += count;
            series.push(format!("_bucket{} {sum}", self.format_labels(&[("le", &bound)])));
        }
        let labels = self.format_labels(&[]);
        series.push(format!("_count{labels} {sum}"));
        series.push(format!("_sum{labels} {}", format_value(durations.sum().as_secs_f64())));
        self.family(name, MetricType::Histogram, help).series = series;
    }

    fn family(&mut self, name: &'static str, kind: MetricType, help: &str) -> &mut MetricFamily {
        let new = || MetricFamily { kind, help: help.to_owned(), series: Vec::new() };
        self.by_name.entry(name).or_insert_with(new)
    }

    fn format_labels(&self, labels: &[(&str, &str)]) -> String {
        let shard = self.shard.as_deref().map(|name| ("shard", name));
        let format_label = |(name, value): &(&str, &str)| format!("{name}=\"{}\"", escape(value));
        let all: Vec<String> = shard.iter().chain(labels).map(format_label).collect();
        if all.is_empty() { String::new() } else { format!("{{{}}}", all.join(",")) }
    }

    /// Returns all metrics as text.
    pub(in crate::http) fn write(&self, format: ExpositionFormat) -> String {
        let mut out = String::new();
        for (name, family) in &self.by_name {
            let (family_name, kind) = match (format, family.kind) {
                (_, MetricType::Gauge) => (*name, "gauge"),
                (_, MetricType::Histogram) => (*name, "histogram"),
                (ExpositionFormat::Prometheus, MetricType::Counter) => (*name, "counter"),
                // OpenMetrics requires the suffix `_total` on a counter's samples, and omits it
                // from the family name.
                (ExpositionFormat::OpenMetrics, MetricType::Counter) => {
                    match name.strip_suffix("_total") {
                        Some(stem) => (stem, "counter"),
                        None => (*name, "unknown"),
                    }
                }
            };
            let help = escape(&family.help);
            let written = writeln!(out, "# HELP {family_name} {help}\n# TYPE {family_name} {kind}");
            written.expect("writing to a string does not fail");
            family.series.iter().for_each(|line| out.extend([name, line.as_str(), "\n"]));
        }
        if format == ExpositionFormat::OpenMetrics {
            out.push_str("# EOF\n");
        }
        out
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\"")
}

fn format_value(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    value.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn output_matches_both_formats() {
        let mut families = MetricFamilies::default();
        families.add("b_total", MetricType::Counter, "calls", &[("cmd", "get")], 3.0);
        families.gauge("a", "a \"b\"\\\n", f64::INFINITY);
        families.add("b_total", MetricType::Counter, "", &[("cmd", "x\"y")], 0.5);
        families.counter("c", "no ending", 1e15);
        let text = "# HELP a a \\\"b\\\"\\\\\\n\n# TYPE a gauge\na +Inf\n\
            # HELP b_total calls\n# TYPE b_total counter\nb_total{cmd=\"get\"} 3\nb_total{cmd=\"x\\\"y\"} 0.5\n\
            # HELP c no ending\n# TYPE c counter\nc 1000000000000000\n";
        assert_eq!(families.write(ExpositionFormat::Prometheus), text);
        let open = text.replace("HELP b_total", "HELP b").replace("TYPE b_total", "TYPE b");
        let open = open.replace("TYPE c counter", "TYPE c unknown") + "# EOF\n";
        assert_eq!(families.write(ExpositionFormat::OpenMetrics), open);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let (mut families, durations) = (MetricFamilies::default(), LatencyHistogram::default());
        for millis in [1, 1, 1_000, 60_000] {
            durations.record(Duration::from_millis(millis));
        }
        families.histogram("t_seconds", "time", &durations);
        let text = families.write(ExpositionFormat::Prometheus);
        for line in [
            "t_seconds_bucket{le=\"0.0001\"} 0\n",
            "t_seconds_bucket{le=\"0.001\"} 2\n",
            "t_seconds_bucket{le=\"1.0\"} 3\n",
            "t_seconds_bucket{le=\"+Inf\"} 4\nt_seconds_count 4\nt_seconds_sum 61.002\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }
}
