//! The text formats of Prometheus (0.0.4) and OpenMetrics (1.0.0), which differ in a few words. Knows no metric by name.

use std::collections::BTreeMap;
use std::fmt::Write;

use steadfast_replication::histogram::{BOUNDS_US, Durations};

/// What a metric is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It goes up and down.
    Gauge,
    /// It goes up, until the node starts again.
    Counter,
    /// Counts in buckets.
    Histogram,
}

/// Which of the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum Format {
    Prometheus,
    OpenMetrics,
}

/// Metrics by name, each with all its series: they have to stand together.
#[derive(Default)]
pub(in crate::http) struct Families(BTreeMap<&'static str, Family>);

struct Family {
    kind: Kind,
    help: String,
    /// What stands behind the name, each a line.
    series: Vec<String>,
}

impl Families {
    /// Adds a series of a metric. `help` counts when the metric is new.
    pub(super) fn put(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &str,
        labels: &[(&str, &str)],
        value: f64,
    ) {
        let line = format!("{} {}", in_braces(labels), shown(value));
        self.family(name, kind, help).series.push(line);
    }

    /// A gauge without labels.
    pub(in crate::http) fn gauge(&mut self, name: &'static str, help: &str, value: f64) {
        self.put(name, Kind::Gauge, help, &[], value);
    }

    /// A counter without labels.
    pub(super) fn counter(&mut self, name: &'static str, help: &str, value: f64) {
        self.put(name, Kind::Counter, help, &[], value);
    }

    /// A histogram, in seconds.
    pub(super) fn histogram(&mut self, name: &'static str, help: &str, durations: &Durations) {
        let counts = durations.counts();
        let bounds = BOUNDS_US.iter().map(|micros| format!("{:?}", *micros as f64 / 1e6));
        let mut sum = 0;
        let mut series: Vec<String> = Vec::new();
        for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(counts) {
            sum += count;
            series.push(format!("_bucket{} {sum}", in_braces(&[("le", &bound)])));
        }
        series.push(format!("_count {sum}"));
        series.push(format!("_sum {}", shown(durations.sum().as_secs_f64())));
        self.family(name, Kind::Histogram, help).series = series;
    }

    fn family(&mut self, name: &'static str, kind: Kind, help: &str) -> &mut Family {
        let new = || Family { kind, help: help.to_owned(), series: Vec::new() };
        self.0.entry(name).or_insert_with(new)
    }

    /// All of them as text.
    pub(in crate::http) fn write(&self, format: Format) -> String {
        let mut out = String::new();
        for (name, family) in &self.0 {
            let (told, kind) = match (format, family.kind) {
                (_, Kind::Gauge) => (*name, "gauge"),
                (_, Kind::Histogram) => (*name, "histogram"),
                (Format::Prometheus, Kind::Counter) => (*name, "counter"),
                // There a counter's name has the ending by rule, and is told without it.
                (Format::OpenMetrics, Kind::Counter) => match name.strip_suffix("_total") {
                    Some(stem) => (stem, "counter"),
                    None => (*name, "unknown"),
                },
            };
            let help = escaped(&family.help);
            let written = writeln!(out, "# HELP {told} {help}\n# TYPE {told} {kind}");
            written.expect("writing to a string does not fail");
            family.series.iter().for_each(|line| out.extend([name, line.as_str(), "\n"]));
        }
        if format == Format::OpenMetrics {
            out.push_str("# EOF\n");
        }
        out
    }
}

fn in_braces(labels: &[(&str, &str)]) -> String {
    let one = |(name, value): &(&str, &str)| format!("{name}=\"{}\"", escaped(value));
    let all: Vec<String> = labels.iter().map(one).collect();
    if all.is_empty() { String::new() } else { format!("{{{}}}", all.join(",")) }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "\\\"")
}

fn shown(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    value.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Both formats, to the letter.
    #[test]
    fn two_formats() {
        let mut families = Families::default();
        families.put("b_total", Kind::Counter, "calls", &[("cmd", "get")], 3.0);
        families.gauge("a", "a \"b\"\\\n", f64::INFINITY);
        families.put("b_total", Kind::Counter, "", &[("cmd", "x\"y")], 0.5);
        families.counter("c", "no ending", 1e15);
        let text = "# HELP a a \\\"b\\\"\\\\\\n\n# TYPE a gauge\na +Inf\n\
            # HELP b_total calls\n# TYPE b_total counter\nb_total{cmd=\"get\"} 3\nb_total{cmd=\"x\\\"y\"} 0.5\n\
            # HELP c no ending\n# TYPE c counter\nc 1000000000000000\n";
        assert_eq!(families.write(Format::Prometheus), text);
        let open = text.replace("HELP b_total", "HELP b").replace("TYPE b_total", "TYPE b");
        let open = open.replace("TYPE c counter", "TYPE c unknown") + "# EOF\n";
        assert_eq!(families.write(Format::OpenMetrics), open);
    }

    /// Buckets hold all that took no longer than their bound.
    #[test]
    fn histograms_add_up() {
        let (mut families, durations) = (Families::default(), Durations::default());
        for millis in [1, 1, 1_000, 60_000] {
            durations.record(Duration::from_millis(millis));
        }
        families.histogram("t_seconds", "time", &durations);
        let text = families.write(Format::Prometheus);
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
