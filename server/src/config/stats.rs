//! Settings for SLOWLOG and LATENCY.

use std::time::Duration;

use super::error::ValueError;

/// Slow log and latency settings, in the units of CONFIG GET.
#[derive(Debug, Clone, PartialEq)]
pub struct StatsSettings {
    /// The slow log threshold in microseconds. A negative value disables the slow log.
    pub slowlog_log_slower_than: i64,
    /// The maximum number of slow log entries.
    pub slowlog_max_len: usize,
    /// The latency monitor threshold in milliseconds. 0 disables the monitor.
    pub latency_monitor_threshold: u64,
    /// Whether per-command latencies are recorded.
    pub latency_tracking: bool,
    /// The latency percentiles that INFO reports.
    pub percentiles: Vec<f64>,
}

impl Default for StatsSettings {
    fn default() -> Self {
        Self {
            slowlog_log_slower_than: 10_000,
            slowlog_max_len: 128,
            latency_monitor_threshold: 0,
            latency_tracking: true,
            percentiles: vec![50.0, 99.0, 99.9],
        }
    }
}

impl StatsSettings {
    /// Returns the slow log threshold, or `None` if the slow log is disabled.
    pub(crate) fn slowlog_threshold(&self) -> Option<Duration> {
        u64::try_from(self.slowlog_log_slower_than).ok().map(Duration::from_micros)
    }

    /// Returns the latency monitor threshold, or `Duration::MAX` if the monitor is disabled.
    pub(crate) const fn latency_threshold(&self) -> Duration {
        match self.latency_monitor_threshold {
            0 => Duration::MAX,
            millis => Duration::from_millis(millis),
        }
    }

    pub(super) fn show_percentiles(&self) -> String {
        self.percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }

    /// Sets the percentiles from a space-separated list.
    pub(super) fn set_percentiles(&mut self, text: &str) -> Result<(), ValueError> {
        let numbers = text.split_ascii_whitespace().map(str::parse::<f64>);
        let numbers: Result<Vec<f64>, _> = numbers.collect();
        let numbers = numbers.map_err(|_| {
            ValueError::Invalid("Invalid latency-tracking-info-percentiles parameters")
        })?;
        if !numbers.iter().all(|number| (0.0..=100.0).contains(number)) {
            return Err(ValueError::Invalid(
                "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
            ));
        }
        self.percentiles = numbers;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles() {
        let mut settings = StatsSettings::default();
        assert_eq!(settings.show_percentiles(), "50 99 99.9");
        assert_eq!(settings.set_percentiles("0 99.99 100"), Ok(()));
        assert_eq!(settings.show_percentiles(), "0 99.99 100");
        assert!(
            settings
                .set_percentiles("101")
                .is_err_and(|error| error.to_string().contains("sit between"))
        );
        assert!(
            settings
                .set_percentiles("nan")
                .is_err_and(|error| error.to_string().contains("sit between"))
        );
        assert!(
            settings.set_percentiles("x").is_err_and(|error| error.to_string().contains("Invalid"))
        );
        assert_eq!(settings.set_percentiles(""), Ok(()));
        assert_eq!(settings.show_percentiles(), "");
    }
}
