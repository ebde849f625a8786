//! The timer of the turn. It ticks less often while the node is idle, so that an idle node uses little CPU.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::EventLoop;

/// How often the deadlines of requests and keys are checked.
pub(super) const TICK_EVERY: Duration = Duration::from_millis(20);
const IDLE_TICK_EVERY: Duration = Duration::from_millis(100);

pub(super) struct Timer {
    sleep: Pin<Box<Sleep>>,
    is_idle: bool,
}

impl Timer {
    pub(super) fn new() -> Self {
        Self { sleep: Box::pin(sleep(Duration::ZERO)), is_idle: false }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Returns whether a tick is due. It stays due until [`Self::restart`].
    pub(super) fn poll_tick(&mut self, context: &mut Context<'_>) -> bool {
        self.sleep.as_mut().poll(context).is_ready()
    }

    pub(super) fn restart(&mut self, is_idle: bool, context: &mut Context<'_>) {
        self.is_idle = is_idle;
        let interval = if is_idle { IDLE_TICK_EVERY } else { TICK_EVERY };
        self.sleep.as_mut().reset(Instant::now() + interval);
        if self.poll_tick(context) {
            context.waker().wake_by_ref();
        }
    }

    /// Returns to the normal interval, because a command or an entry has arrived.
    pub(super) fn end_idling(&mut self, context: &mut Context<'_>) {
        if self.is_idle {
            self.restart(false, context);
        }
    }
}

impl EventLoop {
    /// Whether the node has no work due soon, assuming that no command or entry arrives.
    pub(super) fn is_idle(&self) -> bool {
        let Self { front, replica, .. } = self;
        let until = replica.log_time(&front.env).0 + IDLE_TICK_EVERY.as_millis() as u64;
        let is_due = replica.machine().next_deadline().is_some_and(|due| due.0 <= until);
        let is_in_service = front.lifecycle.has_started()
            && !front.lifecycle.is_stopping()
            && !replica.is_unavailable()
            && replica.status().leader_id() != 0;
        let is_busy = replica.has_pending_requests()
            || replica.has_jobs_to_return()
            || self.budget().has_waiters()
            || !self.deferred_commands.is_empty()
            || front.clients.pause_mode().is_some()
            || replica.snapshots().is_encoding()
            || self.rdb_saves.started_at().is_some();
        is_in_service && !is_due && !is_busy
    }
}
