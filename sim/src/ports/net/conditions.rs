//! The network conditions of one node. The world changes them during a run, and each stream checks
//! them on every read and write.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::rng::SimRng;

/// Selects streams of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StreamScope {
    /// All streams.
    #[default]
    All,
    /// Streams to and from peers.
    Peers,
    /// Client streams.
    Clients,
}

/// The distribution of the extra delay of incoming data. Data within a stream stays in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Delay {
    /// No delay.
    #[default]
    None,
    /// A constant delay.
    Fixed(Duration),
    /// Uniformly distributed between the two values.
    Uniform(Duration, Duration),
    /// Exponentially distributed with this mean, and capped at 44 times the mean.
    Exponential(Duration),
    /// This delay in 99% of cases, and 50 times this delay otherwise.
    Bimodal(Duration),
}

impl Delay {
    /// Samples a delay from the distribution.
    pub fn sample(self, rng: &mut SimRng) -> Duration {
        let micros = |time: Duration| time.as_micros() as u64;
        match self {
            Self::None => Duration::ZERO,
            Self::Fixed(time) => time,
            Self::Uniform(from, to) => Duration::from_micros(rng.between(micros(from), micros(to))),
            Self::Exponential(mean) => {
                // Approximate -log2 of a uniform number below 1. The leading zeros give the integer
                // part, and the following bits are interpolated linearly.
                let bits = rng.next_u64() | 1;
                let zeroes = u64::from(bits.leading_zeros());
                let fraction = (bits << zeroes << 1) >> 54;
                let log2 = zeroes * 1024 + (1023 - fraction);
                Duration::from_micros(micros(mean) * log2 * 693 / 1_024_000)
            }
            Self::Bimodal(time) => time * if rng.chance(1) { 50 } else { 1 },
        }
    }
}

/// The faults that apply to a node's streams. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamFaults {
    /// The affected streams.
    pub scope: StreamScope,
    /// Each read or write transfers between 1 and this many bytes.
    pub split: Option<u64>,
    /// Incoming data is held for this long and then delivered together.
    pub coalesce: Duration,
    /// The maximum read rate in bytes per second.
    pub rate: Option<u64>,
    /// The extra delay of incoming data.
    pub delay: Delay,
    /// Nothing is read, but writes are still sent.
    pub stalled: bool,
    /// Nothing is read or sent, and neither side is notified, even if the stream is closed.
    /// Buffered writes are sent when the fault ends.
    pub silent: bool,
    /// Each stream is reset after a random number of bytes between 1 and this value, counting both
    /// directions.
    pub reset_within: Option<u64>,
}

#[derive(Default)]
struct ConditionsState {
    faults: StreamFaults,
    lookup_delay: Duration,
    lookups_fail: bool,
    /// Incremented on every change.
    version: u64,
    reset_next: Option<u64>,
    waiting: Vec<Waker>,
}

/// A shared handle to the stream faults of one node. Clones share the same state.
#[derive(Clone, Default)]
pub struct NetworkConditions(Arc<ConditionsInner>);

#[derive(Default)]
struct ConditionsInner {
    /// Whether any fault is active. Lets streams skip the mutex in the common case.
    has_faults: AtomicBool,
    state: Mutex<ConditionsState>,
}

impl NetworkConditions {
    fn state(&self) -> MutexGuard<'_, ConditionsState> {
        self.0.state.lock().expect("the network conditions mutex is not poisoned")
    }

    /// Replaces the active faults, and cancels any pending resets.
    pub fn set(&self, faults: StreamFaults) {
        let mut state = self.state();
        state.faults = faults;
        state.version += 1;
        state.reset_next = None;
        self.0.has_faults.store(faults != StreamFaults::default(), Ordering::Relaxed);
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Sets the time that each name lookup takes.
    pub fn delay_lookups(&self, delay: Duration) {
        self.state().lookup_delay = delay;
    }

    /// Sets whether name lookups fail.
    pub fn fail_lookups(&self, lookups_fail: bool) {
        self.state().lookups_fail = lookups_fail;
    }

    /// Takes as long as a name lookup, and fails if the lookup would.
    pub(super) async fn look_up_name(&self) -> io::Result<()> {
        let delay = self.state().lookup_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if self.state().lookups_fail {
            return Err(io::Error::other("failed to lookup address information"));
        }
        Ok(())
    }

    /// Returns the active faults.
    pub fn faults(&self) -> StreamFaults {
        self.state().faults
    }

    /// Schedules a reset for the next in-scope stream that reads or writes. The reset happens once
    /// that stream has transferred `after` more bytes in either direction.
    pub fn reset_next(&self, after: u64) {
        self.state().reset_next = Some(after);
        self.0.has_faults.store(true, Ordering::Relaxed);
    }

    /// Returns whether the reset requested by `reset_next` has not been assigned to a stream yet.
    pub fn is_reset_pending(&self) -> bool {
        self.state().reset_next.is_some()
    }

    pub(super) fn has_faults(&self) -> bool {
        self.0.has_faults.load(Ordering::Relaxed)
    }

    /// Returns the faults that apply to a peer or client stream, and the current version.
    pub(super) fn faults_for(&self, is_peer: bool) -> (StreamFaults, u64) {
        let state = self.state();
        (
            if is_in_scope(state.faults.scope, is_peer) {
                state.faults
            } else {
                StreamFaults::default()
            },
            state.version,
        )
    }

    /// Claims the pending reset if it applies to this kind of stream. Returns its byte limit.
    pub(super) fn take_reset(&self, is_peer: bool) -> Option<u64> {
        let mut state = self.state();
        if !is_in_scope(state.faults.scope, is_peer) {
            return None;
        }
        let after = state.reset_next.take();
        self.0.has_faults.store(state.faults != StreamFaults::default(), Ordering::Relaxed);
        after
    }

    /// Registers `waker` to be woken at the next change.
    pub(super) fn wake_on_change(&self, waker: &Waker) {
        let mut state = self.state();
        if !state.waiting.iter().any(|waiting| waiting.will_wake(waker)) {
            state.waiting.push(waker.clone());
        }
    }
}

fn is_in_scope(scope: StreamScope, is_peer: bool) -> bool {
    match scope {
        StreamScope::All => true,
        StreamScope::Peers => is_peer,
        StreamScope::Clients => !is_peer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEAN: Duration = Duration::from_millis(10);

    #[test]
    fn delays_have_expected_mean_and_tail() {
        let mut rng = SimRng::new(1, "delays");
        let mut samples = |delay: Delay| -> Vec<Duration> {
            let mut all: Vec<_> = (0..20_000).map(|_| delay.sample(&mut rng)).collect();
            all.sort_unstable();
            all
        };
        let mean = |all: &[Duration]| all.iter().sum::<Duration>() / all.len() as u32;
        let close = |actual: Duration, expected: Duration| {
            actual * 10 > expected * 9 && actual * 10 < expected * 11
        };
        let exponential = samples(Delay::Exponential(MEAN));
        assert!(close(mean(&exponential), MEAN), "{:?}", mean(&exponential));
        assert!(close(exponential[10_000], MEAN * 693 / 1000), "{:?}", exponential[10_000]);
        assert!(close(exponential[19_800], MEAN * 4605 / 1000), "{:?}", exponential[19_800]);
        let bimodal = samples(Delay::Bimodal(MEAN));
        assert_eq!((bimodal[19_000], bimodal[19_999]), (MEAN, MEAN * 50));
        let uniform = samples(Delay::Uniform(MEAN, MEAN * 3));
        assert!(close(mean(&uniform), MEAN * 2) && uniform[0] >= MEAN);
        assert_eq!(samples(Delay::Fixed(MEAN))[0], MEAN);
    }
}
