//! Frees deleted values in steps, so that no client waits for long: one step per event loop iteration, and while more is left, one per
//! millisecond (`event_loop/tasks.rs`).

use std::rc::Rc;

use tokio::sync::Notify;

use super::Replica;

/// So much is freed at a time, in keys: well below a millisecond (`server/bench/event_loop_stalls.py`).
pub const KEYS_AT_ONCE: usize = 2048;

impl Replica {
    /// Frees some deleted values. Returns whether none are left.
    pub(crate) fn free_step(&mut self) -> bool {
        self.machine.reclaim(KEYS_AT_ONCE)
    }

    /// Frees some deleted values, and leaves the rest to the task that waits for [`Self::has_garbage`].
    pub(crate) fn begin_freeing(&mut self) {
        if !self.free_step() {
            self.has_garbage.notify_one();
        }
    }

    /// Is notified when deleted values are left to be freed.
    pub(crate) fn has_garbage(&self) -> Rc<Notify> {
        Rc::clone(&self.has_garbage)
    }
}
