//! Reads the state again, a little at a time, and ends the node where memory does not hold what was written to it (`core::state::scrub`).
//!
//! It reads 100 MB of keys in two minutes, in steps as short as the shell's looks at deadlines allow: requests wait for each. The disk
//! needs nothing of the kind to be trusted: a snapshot is only finished if what it holds is what memory had to hold.

use std::time::Duration;

use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::state::scrub::Decay;
use steadfast_replication::ports::Clock;

use crate::event_loop::Shell;

/// Bytes read for each millisecond since the last step, and in one step at the most.
const BYTES_PER_MILLISECOND: u128 = 1 << 10;
const STEP_BYTES_MAX: u128 = 64 << 10;
/// Rest after a round.
const ROUND_EVERY: Duration = Duration::from_secs(10);

impl<C: Clock> Shell<C> {
    /// One step, if it is time.
    pub(crate) fn scrub(&mut self, now: Duration) {
        let Some(passed) = now.checked_sub(self.scrub_from) else { return };
        let bytes = (passed.as_millis() * BYTES_PER_MILLISECOND).min(STEP_BYTES_MAX);
        match self.machine.step_scrub(bytes as usize) {
            Ok(is_round) => {
                if is_round {
                    coverage::reached(Mark::StateScrubbed);
                    self.figures.scrub_rounds += 1;
                }
                self.scrub_from = if is_round { now + ROUND_EVERY } else { now };
            }
            Err(decay) => self.decayed(decay),
        }
    }

    /// Nothing is read any more that may be wrong.
    pub(crate) fn decayed(&mut self, decay: Decay) {
        self.stop(Err(format!(
            "{decay}: the memory of this machine has failed, or this is a bug. The log and the newest snapshot on disk are as they were \
             written, and hold all that was acknowledged: test the memory of this machine, then start this node again."
        )));
    }
}
