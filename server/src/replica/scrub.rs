//! Incrementally verifies the in-memory state, and stops the node if it finds corruption
//! (`core::state::scrub`).
//!
//! The scrubber checks 100 MB of keys in two minutes. Each step blocks requests, so steps are kept
//! as short as the timer resolution allows. Snapshots do not rely on the scrubber: a snapshot
//! verifies its own contents, and completes only if they are intact.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};

use super::Replica;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Bytes checked per millisecond since the last step, and the maximum for one step.
const BYTES_PER_MILLISECOND: u128 = 1 << 10;
const STEP_BYTES_MAX: u128 = 64 << 10;
/// The pause after a complete round.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// Paces the verification of the in-memory state.
pub(crate) struct Scrubber {
    /// The next step checks an amount of data proportional to the time elapsed since this point.
    due_since: Duration,
}

impl Scrubber {
    pub(crate) const fn new(now: Duration) -> Self {
        Self { due_since: now }
    }

    /// Checks the next part of the state if a step is due. Stops the node if the state is
    /// corrupted.
    pub(crate) fn step(&mut self, replica: &mut Replica, front: &mut Frontend, now: Duration) {
        let Some(elapsed) = now.checked_sub(self.due_since) else { return };
        let bytes = (elapsed.as_millis() * BYTES_PER_MILLISECOND).min(STEP_BYTES_MAX);
        match replica.machine.step_scrub(bytes as usize) {
            Ok(true) => {
                coverage::reached(Mark::StateScrubbed);
                front.stats.counters.add(Counter::ScrubRounds, 1);
                self.due_since = now + ROUND_INTERVAL;
            }
            Ok(false) => self.due_since = now,
            Err(corruption) => replica.stop(front, Err(corruption.into())),
        }
    }
}
