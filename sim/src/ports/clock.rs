//! The simulated clock of a node. Monotonic time follows simulated time with some drift, and never
//! goes backwards. Wall time adds an offset that can jump. The drift can change during a run, and
//! either clock can be stopped.
//!
//! Methods that change the rate take the current time as an argument, because the world calls them
//! from outside the simulated hosts, where turmoil provides no time.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use steadfast_replication::ports::Clock;

/// Wall time at the start of every simulation, in milliseconds since the Unix epoch.
pub const EPOCH_MS: u64 = 1_800_000_000_000;

/// The maximum skew of a bounded wall clock, in milliseconds. After a full outage, log time resumes
/// from one of these clocks. The drift margin of a careful lock holder (`workload/locks.rs`) must
/// therefore be at least twice this value.
pub const SKEW_MS: u64 = 5;
/// The maximum drift of a bounded clock, in microseconds per second.
pub const DRIFT_PPM: u64 = 200;

/// The monotonic and wall clocks of one node. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct SimClock(Arc<Mutex<ClockState>>);

/// Monotonic time is piecewise linear. A new segment starts whenever the rate changes.
#[derive(Debug, Clone, Copy, Default)]
struct ClockState {
    drift_ppm: i64,
    /// The simulated time at the start of the current segment. `base_clock_us` is the clock's
    /// reading at that time.
    base_sim_us: u64,
    base_clock_us: u64,
    /// The latest reading returned to the host. When the world adjusts the clock, this reading can
    /// be up to one tick ahead of the world's time.
    last_read_us: u64,
    suspended: bool,
    wall_offset_ms: i64,
    /// The reading of the wall clock while it is frozen.
    frozen_wall_ms: Option<u64>,
    /// Injected bug: the host's real time leaks into the wall clock.
    leaks_host_time: bool,
}

impl ClockState {
    /// Returns the monotonic time at the simulated time `now`, in microseconds.
    fn monotonic(&self, now: u64) -> u64 {
        if self.suspended {
            return self.base_clock_us.max(self.last_read_us);
        }
        let micros = now.saturating_sub(self.base_sim_us) as i64;
        let gained =
            micros / 1_000_000 * self.drift_ppm + micros % 1_000_000 * self.drift_ppm / 1_000_000;
        (self.base_clock_us + u64::try_from(micros + gained).unwrap_or(0)).max(self.last_read_us)
    }

    fn wall_ms(&self, now: u64) -> u64 {
        let running_ms =
            (EPOCH_MS + self.monotonic(now) / 1000).saturating_add_signed(self.wall_offset_ms);
        self.frozen_wall_ms.unwrap_or(running_ms)
    }

    /// Starts a new linear segment at `now`.
    fn rebase(&mut self, now: u64) {
        self.base_clock_us = self.monotonic(now);
        self.base_sim_us = now.max(self.base_sim_us);
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

impl SimClock {
    /// Creates a clock that gains `drift_ppm` microseconds per second and has an initial wall clock
    /// offset of `offset_ms`.
    pub fn new(drift_ppm: i64, offset_ms: i64) -> Self {
        let state = ClockState { drift_ppm, wall_offset_ms: offset_ms, ..ClockState::default() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Enables or disables the injected bug that leaks the host's real time.
    #[must_use]
    pub fn with_host_time_leak(self, leaks_host_time: bool) -> Self {
        self.state().leaks_host_time = leaks_host_time;
        self
    }

    fn state(&self) -> MutexGuard<'_, ClockState> {
        self.0.lock().expect("the clock mutex is not poisoned")
    }

    /// Moves the wall clock by `by_ms` milliseconds, even if it is frozen.
    pub fn jump(&self, by_ms: i64) {
        let mut state = self.state();
        state.wall_offset_ms += by_ms;
        state.frozen_wall_ms = state.frozen_wall_ms.map(|at| at.saturating_add_signed(by_ms));
    }

    /// Sets the drift of both clocks from `now` on, in microseconds per second. A negative drift
    /// makes them slow.
    pub fn set_drift(&self, drift_ppm: i64, now: Duration) {
        let mut state = self.state();
        state.rebase(micros(now));
        state.drift_ppm = drift_ppm;
    }

    /// Returns the current drift in microseconds per second.
    pub fn drift_ppm(&self) -> i64 {
        self.state().drift_ppm
    }

    /// Freezes or unfreezes the wall clock. Once unfrozen, it reads as if it had never stopped.
    pub fn freeze_wall(&self, frozen: bool, now: Duration) {
        let mut state = self.state();
        let wall = state.wall_ms(micros(now));
        state.frozen_wall_ms = frozen.then_some(wall);
    }

    /// Stops both clocks, as on a suspended machine, or resumes them from where they stopped.
    pub fn suspend(&self, suspended: bool, now: Duration) {
        let mut state = self.state();
        state.rebase(micros(now));
        state.suspended = suspended;
    }

    /// Reads the monotonic time on behalf of the host, and remembers the reading.
    fn read(&self, now: Duration) -> Duration {
        let mut state = self.state();
        state.last_read_us = state.monotonic(micros(now));
        Duration::from_micros(state.last_read_us)
    }

    /// Returns the monotonic time at the simulated time `now`.
    pub fn monotonic_at(&self, now: Duration) -> Duration {
        Duration::from_micros(self.state().monotonic(micros(now)))
    }

    /// Returns the wall time at the simulated time `now`, in milliseconds since the Unix epoch.
    pub fn wall_ms_at(&self, now: Duration) -> u64 {
        self.state().wall_ms(micros(now))
    }
}

impl Clock for SimClock {
    fn monotonic(&self) -> Duration {
        self.read(turmoil::sim_elapsed().unwrap_or_default())
    }

    fn wall_us(&self) -> u64 {
        let leaked_ms = if self.state().leaks_host_time { host_time_noise_ms() } else { 0 };
        (self.wall_ms_at(turmoil::sim_elapsed().unwrap_or_default()) + leaked_ms) * 1000
    }
}

/// Returns a few milliseconds derived from real time, which makes a run nondeterministic.
#[allow(clippy::disallowed_methods)] // this injected bug breaks determinism on purpose
fn host_time_noise_ms() -> u64 {
    const SPAN_MS: u64 = 4;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |now| u64::from(now.subsec_micros()) % SPAN_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::SimRng;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A drifting clock never goes backwards, and drifts at its configured rate.
    #[test]
    fn drift_is_monotonic() {
        for ppm in [-500, 0, 500, 50_000] {
            let clock = SimClock::new(ppm, 0);
            let mut last = Duration::ZERO;
            for at in 0..5000 {
                let now = clock.monotonic_at(ms(at));
                assert!(now >= last);
                last = now;
            }
            let later = clock.monotonic_at(Duration::from_secs(10));
            assert_eq!(later.as_micros() as i64, 10_000_000 + 10 * ppm);
        }
    }

    /// After any adjustment, monotonic time continues from its last value at the new rate.
    #[test]
    fn adjustments_keep_time_monotonic() {
        for seed in 0..50 {
            let mut rng = SimRng::new(seed, "clock");
            let clock = SimClock::new(0, 0);
            let mut last = Duration::ZERO;
            for at in 0..3000 {
                match rng.below(40) {
                    0 => clock.set_drift(rng.below(100_000) as i64 - 50_000, ms(at)),
                    1 => clock.suspend(rng.chance(50), ms(at)),
                    2 => clock.freeze_wall(rng.chance(50), ms(at)),
                    3 => clock.jump(rng.below(2000) as i64 - 1000),
                    // The world's time is behind the host's last reading.
                    4 => clock.set_drift(-50_000, ms(at.saturating_sub(1))),
                    _ => {}
                }
                let now = clock.read(ms(at));
                assert!(now >= last, "seed {seed} at {at}");
                last = now;
            }
        }
        let clock = SimClock::new(0, 0);
        clock.set_drift(100_000, ms(1000));
        clock.set_drift(-100_000, ms(2000));
        assert_eq!(clock.monotonic_at(ms(3000)), ms(1000 + 1100 + 900));
    }

    /// Suspended clocks lag permanently. A frozen wall clock catches up, and monotonic time keeps
    /// running meanwhile.
    #[test]
    fn suspend_loses_time_but_freeze_does_not() {
        let clock = SimClock::new(0, 7);
        clock.freeze_wall(true, ms(100));
        assert_eq!(clock.wall_ms_at(ms(500)), EPOCH_MS + 107);
        assert_eq!(clock.monotonic_at(ms(500)), ms(500));
        clock.jump(-10);
        assert_eq!(clock.wall_ms_at(ms(500)), EPOCH_MS + 97);
        clock.freeze_wall(false, ms(600));
        assert_eq!(clock.wall_ms_at(ms(700)), EPOCH_MS + 697);
        clock.suspend(true, ms(1000));
        assert_eq!(clock.monotonic_at(ms(4000)), ms(1000));
        assert_eq!(clock.wall_ms_at(ms(4000)), EPOCH_MS + 997);
        clock.suspend(false, ms(5000));
        assert_eq!(clock.monotonic_at(ms(6000)), ms(2000));
        assert_eq!(clock.wall_ms_at(ms(6000)), EPOCH_MS + 1997);
    }
}
