//! Client traffic counters, and recent per-second rates.

use std::cell::Cell;
use std::time::Duration;

/// The sampling interval and the number of samples per rate, as in Redis.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_COUNT: usize = 16;

/// Traffic counters that the connections update directly.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Bytes received.
    pub(crate) received: Cell<u64>,
    /// Bytes sent.
    pub(crate) sent: Cell<u64>,
    /// Socket reads that returned data.
    pub(crate) reads: Cell<u64>,
    /// Socket writes.
    pub(crate) writes: Cell<u64>,
}

impl Traffic {
    /// Records a read of `bytes` bytes.
    pub(crate) fn receive(&self, bytes: usize) {
        self.received.set(self.received.get() + bytes as u64);
        self.reads.set(self.reads.get() + 1);
    }

    /// Records a write of `bytes` bytes.
    pub(crate) fn send(&self, bytes: usize) {
        self.sent.set(self.sent.get() + bytes as u64);
        self.writes.set(self.writes.get() + 1);
    }

    pub(super) fn reset(&self) {
        for counter in [&self.received, &self.sent, &self.reads, &self.writes] {
            counter.set(0);
        }
    }
}

/// The rate of a counter, as a moving average of recent samples.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    sampled_at: Duration,
    count: u64,
    samples: [f64; SAMPLE_COUNT],
    next: usize,
}

impl Rate {
    pub(crate) const fn new(now: Duration) -> Self {
        Self { sampled_at: now, count: 0, samples: [0.0; SAMPLE_COUNT], next: 0 }
    }

    /// Samples the counter if the sampling interval has passed.
    pub(crate) fn sample(&mut self, count: u64, now: Duration) {
        let elapsed = now.saturating_sub(self.sampled_at);
        if elapsed < SAMPLE_INTERVAL {
            return;
        }
        self.samples[self.next] = count.saturating_sub(self.count) as f64 / elapsed.as_secs_f64();
        self.next = (self.next + 1) % SAMPLE_COUNT;
        (self.sampled_at, self.count) = (now, count);
    }

    /// Returns the average increase per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.samples.iter().sum::<f64>() / SAMPLE_COUNT as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A steady stream yields its exact rate after enough samples. Samples that come too early are
    /// ignored.
    #[test]
    fn rate_is_mean_of_samples() {
        let at = Duration::from_millis;
        let mut rate = Rate::new(at(0));
        for sample in 1..=SAMPLE_COUNT as u64 {
            rate.sample(sample * 50, at(sample * 100));
            rate.sample(sample * 1000, at(sample * 100 + 1));
        }
        assert!((rate.per_second() - 500.0).abs() < 1e-6, "{}", rate.per_second());
    }
}
