//! Controls whether a process can still affect the outside world. The process, its disk and its
//! streams share one gate. Closing the gate stops all of them at the same instant, so that code
//! running during teardown has no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

const OPEN: u8 = 0;
const CLOSED: u8 = 1;
const POWERED_OFF: u8 = 2;

/// The liveness flag of a process. It starts open, and clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Gate(Arc<AtomicU8>);

impl Gate {
    /// Marks the process as dead. Its kernel is still running, so peers are notified when its
    /// streams are dropped.
    pub fn close(&self) {
        self.0.fetch_max(CLOSED, Ordering::Relaxed);
    }

    /// Marks the machine as powered off. Peers are not notified.
    pub fn cut_power(&self) {
        self.0.fetch_max(POWERED_OFF, Ordering::Relaxed);
    }

    /// Returns whether the process is dead.
    pub fn is_closed(&self) -> bool {
        self.0.load(Ordering::Relaxed) != OPEN
    }

    /// Returns whether the machine has lost power.
    pub fn is_powered_off(&self) -> bool {
        self.0.load(Ordering::Relaxed) == POWERED_OFF
    }
}
