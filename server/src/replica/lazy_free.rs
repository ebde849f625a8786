//! Frees deleted values incrementally to keep latency low. One step runs in each event loop
//! iteration. While work remains, a background task also runs one step per millisecond
//! (`event_loop/tasks.rs`).

use std::rc::Rc;

use tokio::sync::Notify;

use super::Replica;

/// The number of keys freed per step. A step takes well under a millisecond
/// (`server/bench/event_loop_stalls.py`).
pub const KEYS_PER_STEP: usize = 2048;

impl Replica {
    /// Frees some deleted values. Returns true if none are left.
    pub(crate) fn free_step(&mut self) -> bool {
        self.machine.reclaim(KEYS_PER_STEP)
    }

    /// Frees some deleted values, and leaves the rest to the task that waits for
    /// [`Self::has_garbage`]. Also merges the gaps that the freed values have left.
    pub(crate) fn begin_freeing(&mut self) {
        self.machine.defragment();
        if !self.free_step() {
            self.has_garbage.notify_one();
        }
    }

    /// Returns a handle that is notified when deleted values remain to be freed.
    pub(crate) fn garbage_notify(&self) -> Rc<Notify> {
        Rc::clone(&self.has_garbage)
    }
}
