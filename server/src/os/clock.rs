//! The system clocks. No other module reads them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use steadfast_replication::ports::Clock;

use super::platform;

/// A monotonic clock that keeps counting while the machine sleeps, and the wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        platform::time_since_boot()
    }

    #[allow(clippy::disallowed_methods)] // the only allowed use
    fn wall_us(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }
}
