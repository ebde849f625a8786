//! What goes over clients' connections, and how much of anything there was in the last moments.

use std::cell::Cell;
use std::time::Duration;

/// How often is looked, and how many looks make a rate: as in Redis.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const LOOKS: usize = 16;

/// Counted by the connections themselves.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Bytes received.
    pub(crate) received: Cell<u64>,
    /// Bytes sent.
    pub(crate) sent: Cell<u64>,
    /// Times that something was received.
    pub(crate) reads: Cell<u64>,
    /// Times that something was sent.
    pub(crate) writes: Cell<u64>,
}

impl Traffic {
    /// Bytes have come.
    pub(crate) fn receive(&self, bytes: usize) {
        self.received.set(self.received.get() + bytes as u64);
        self.reads.set(self.reads.get() + 1);
    }

    /// Bytes have left.
    pub(crate) fn send(&self, bytes: usize) {
        self.sent.set(self.sent.get() + bytes as u64);
        self.writes.set(self.writes.get() + 1);
    }

    pub(super) fn reset(&self) {
        for figure in [&self.received, &self.sent, &self.reads, &self.writes] {
            figure.set(0);
        }
    }
}

/// The mean of the last looks at something that is counted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    looked: Duration,
    count: u64,
    looks: [f64; LOOKS],
    next: usize,
}

impl Rate {
    pub(crate) const fn new(now: Duration) -> Self {
        Self { looked: now, count: 0, looks: [0.0; LOOKS], next: 0 }
    }

    /// Looks at the count, if it is time.
    pub(crate) fn look(&mut self, count: u64, now: Duration) {
        let passed = now.saturating_sub(self.looked);
        if passed < LOOK_EVERY {
            return;
        }
        self.looks[self.next] = count.saturating_sub(self.count) as f64 / passed.as_secs_f64();
        self.next = (self.next + 1) % LOOKS;
        (self.looked, self.count) = (now, count);
    }

    /// How many there are in a second.
    pub(crate) fn per_second(&self) -> f64 {
        self.looks.iter().sum::<f64>() / LOOKS as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A steady stream has its rate once it was looked at often enough; a look that comes too soon changes nothing.
    #[test]
    fn rates_are_means() {
        let at = Duration::from_millis;
        let mut rate = Rate::new(at(0));
        for look in 1..=LOOKS as u64 {
            rate.look(look * 50, at(look * 100));
            rate.look(look * 1000, at(look * 100 + 1));
        }
        assert!((rate.per_second() - 500.0).abs() < 1e-6, "{}", rate.per_second());
    }
}
