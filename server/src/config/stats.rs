//! Settings for what is kept of the commands that run: SLOWLOG and LATENCY go by them.

use std::time::Duration;

use super::error::ValueError;

/// As CONFIG tells them.
#[derive(Debug, Clone, PartialEq)]
pub struct Watching {
    /// Microseconds from which on a command is slow; below 0 none is.
    pub slowlog_log_slower_than: i64,
    /// Slow commands that are kept.
    pub slowlog_max_len: usize,
    /// Milliseconds from which on an event is kept; 0 for none.
    pub latency_monitor_threshold: u64,
    /// Whether it is kept how long each command took.
    pub latency_tracking: bool,
    /// What INFO tells of that, in percent.
    pub percentiles: Vec<f64>,
}

impl Default for Watching {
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

impl Watching {
    /// From when on a command is slow; none if none ever is.
    pub(crate) fn slower_than(&self) -> Option<Duration> {
        u64::try_from(self.slowlog_log_slower_than).ok().map(Duration::from_micros)
    }

    /// From when on an event is kept; the longest time there is, if none is.
    pub(crate) const fn latency_threshold(&self) -> Duration {
        match self.latency_monitor_threshold {
            0 => Duration::MAX,
            millis => Duration::from_millis(millis),
        }
    }

    pub(super) fn show_percentiles(&self) -> String {
        self.percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" ")
    }

    /// Takes numbers with blanks between them.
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

    /// Percentiles are shown as they are set, and refused in Redis's words.
    #[test]
    fn percentiles() {
        let mut watching = Watching::default();
        assert_eq!(watching.show_percentiles(), "50 99 99.9");
        assert_eq!(watching.set_percentiles("0 99.99 100"), Ok(()));
        assert_eq!(watching.show_percentiles(), "0 99.99 100");
        assert!(
            watching
                .set_percentiles("101")
                .is_err_and(|why| why.to_string().contains("sit between"))
        );
        assert!(
            watching
                .set_percentiles("nan")
                .is_err_and(|why| why.to_string().contains("sit between"))
        );
        assert!(
            watching.set_percentiles("x").is_err_and(|why| why.to_string().contains("Invalid"))
        );
        assert_eq!(watching.set_percentiles(""), Ok(()));
        assert_eq!(watching.show_percentiles(), "");
    }
}
