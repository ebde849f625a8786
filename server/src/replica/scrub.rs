//! Reads the state again, a little at a time, and ends the node where memory does not hold what was written to it (`core::state::scrub`).
//!
//! It reads 100 MB of keys in two minutes, in steps as short as the timers allow: requests wait for each. The disk
//! needs nothing of the kind to be trusted: a snapshot is only finished if what it holds is what memory had to hold.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};

use super::Replica;
use crate::frontend::Frontend;
use crate::stats::Counter;

/// Bytes read for each millisecond since the last step, and in one step at the most.
const BYTES_PER_MILLISECOND: u128 = 1 << 10;
const STEP_BYTES_MAX: u128 = 64 << 10;
/// Rest after a round.
const ROUND_EVERY: Duration = Duration::from_secs(10);

/// Paces the check of the state in memory.
pub(crate) struct Scrubber {
    /// The time from which the bytes of the next step are counted.
    due_since: Duration,
}

impl Scrubber {
    pub(crate) const fn new(now: Duration) -> Self {
        Self { due_since: now }
    }

    /// Checks the next part of the state if that is due, and stops the node if it is corrupted.
    pub(crate) fn step(&mut self, replica: &mut Replica, front: &mut Frontend, now: Duration) {
        let Some(elapsed) = now.checked_sub(self.due_since) else { return };
        let bytes = (elapsed.as_millis() * BYTES_PER_MILLISECOND).min(STEP_BYTES_MAX);
        match replica.machine.step_scrub(bytes as usize) {
            Ok(true) => {
                coverage::reached(Mark::StateScrubbed);
                front.stats.counters.add(Counter::ScrubRounds, 1);
                self.due_since = now + ROUND_EVERY;
            }
            Ok(false) => self.due_since = now,
            Err(corruption) => replica.stop(front, Err(corruption.into())),
        }
    }
}
