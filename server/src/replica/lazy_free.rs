//! Frees what has been deleted: a step in each turn, and as long as something is left, one each millisecond. So no client waits for long,
//! whoever shares the processor has his turn, and some 200 MB are freed in a second.

use std::rc::Rc;
use std::time::Duration;

use steadfast_replication::ports::Clock;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::event_loop::{SharedShell, Shell};

/// So much is freed at a time, in keys: well below a millisecond (`server/bench/event_loop_stalls.py`).
pub const KEYS_AT_ONCE: usize = 2048;
/// Rest between two steps.
const REST: Duration = Duration::from_millis(1);

/// Goes on where a turn has left something.
pub(crate) async fn go_on<C: Clock>(shell: SharedShell<C>, left: Rc<Notify>) {
    loop {
        left.notified().await;
        while !shell.borrow_mut().machine.reclaim(KEYS_AT_ONCE) {
            sleep(REST).await;
        }
    }
}

impl<C: Clock> Shell<C> {
    /// One step.
    pub(crate) fn reclaim(&mut self) {
        if !self.machine.reclaim(KEYS_AT_ONCE) {
            self.wakes.reclaim.notify_one();
        }
    }
}
