//! Decides when a run ends, records the latency of each unit, and formats the result.

use std::time::{Duration, Instant};

use crate::Options;

/// The progress and the latencies of one run.
pub(crate) struct Recorder {
    began: Instant,
    /// In a closed loop with `--seconds`, no new units start after this time.
    deadline: Option<Instant>,
    limit: u64,
    started: u64,
    latencies: Vec<Duration>,
}

impl Recorder {
    /// Starts the clock.
    pub(crate) fn new(options: &Options) -> Self {
        let (limit, duration) = match (options.seconds, options.rate) {
            (None, _) => (options.units.get(), None),
            (Some(seconds), Some(rate)) => (seconds.get() * rate.get(), None),
            (Some(seconds), None) => (u64::MAX, Some(Duration::from_secs(seconds.get()))),
        };
        let latencies = Vec::with_capacity(limit.min(1 << 24) as usize);
        let began = Instant::now();
        Self { began, deadline: duration.map(|it| began + it), limit, started: 0, latencies }
    }

    fn has_more(&self) -> bool {
        self.started < self.limit && self.deadline.is_none_or(|it| Instant::now() < it)
    }

    /// Returns when the next unit of an open loop is due, or `None` if all units have started.
    pub(crate) fn next_due(&self, rate: u64) -> Option<Instant> {
        self.has_more()
            .then(|| self.began + Duration::from_nanos(self.started * 1_000_000_000 / rate))
    }

    /// Counts a unit as started and returns its sequence number, or returns `None` if all units
    /// have started.
    pub(crate) fn start(&mut self) -> Option<u64> {
        self.has_more().then(|| {
            self.started += 1;
            self.started - 1
        })
    }

    /// Records a unit that succeeded.
    pub(crate) fn complete(&mut self, latency: Duration) {
        self.latencies.push(latency);
    }

    /// Returns whether all units have started and completed.
    pub(crate) fn is_finished(&self) -> bool {
        self.latencies.len() as u64 == self.started && !self.has_more()
    }

    /// Stops the clock and returns the result as JSON. `rate` is in units per second, and latencies
    /// are in milliseconds.
    pub(crate) fn report(&mut self) -> String {
        let (seconds, units) = (self.began.elapsed().as_secs_f64(), self.latencies.len());
        let rate = units as f64 / seconds;
        self.latencies.sort_unstable();
        let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|quantile| {
            self.latencies[((units - 1) as f64 * quantile) as usize].as_secs_f64() * 1e3
        });
        let throughput = format!(r#""units": {units}, "seconds": {seconds:.6}, "rate": {rate:.1}"#);
        format!(
            r#"{{{throughput}, "p50": {p50:.4}, "p99": {p99:.4}, "p999": {p999:.4}, "max": {max:.4}}}"#
        )
    }
}
