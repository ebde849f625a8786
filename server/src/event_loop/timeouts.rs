//! Ends the waits that have timed out, and cleans up after clients.

use std::time::Duration;

use super::EventLoop;
use super::timer::TICK_EVERY;

/// How often connections are checked for unused buffers and idle timeouts.
const CONNECTION_CHECK_EVERY: Duration = Duration::from_secs(1);

impl EventLoop {
    pub(super) fn end_overdue_waits(&mut self) {
        let Self { front, replica, .. } = self;
        let now = front.env.now();
        replica.send_applied();
        replica.update_health(front);
        let waited = replica.check_progress(front, now);
        self.update_listeners();
        self.budget().check_uploads(waited, self.config().request_timeout() / 10);
        self.expire_memory_waits(waited);
        self.front.clients.expire_pause(now);
        if !self.front.lifecycle.is_serving() {
            self.resume_early_logins();
        }
    }

    pub(super) fn check_clients(&mut self) {
        let now = self.front.env.now();
        self.budget().limit_unauthenticated();
        self.budget().resume_unauthenticated(TICK_EVERY);
        self.replica.return_jobs(&self.front.env, now);
        if !self.front.lifecycle.is_closing() {
            self.replica.report_pops(&self.front, false);
        }
        self.replica.forget_failed_subscriptions(&self.front.env, &self.front.clients);
        if now >= self.connections_checked_at + CONNECTION_CHECK_EVERY {
            self.check_connections(now);
            self.update_passive();
        }
    }

    fn check_connections(&mut self, now: Duration) {
        self.connections_checked_at = now;
        self.front.stats.activity.sync_wall_clock(now, self.front.env.wall_ms());
        let timeout = Some(self.config().timeout).filter(|timeout| !timeout.is_zero());
        self.front.clients.check_all(now, timeout);
        self.front.cursors.expire(now);
        self.front.enforce_output_limits(self.machine());
        debug_assert!(
            self.budget().is_balanced(),
            "the memory used by clients equals the sum of their charges"
        );
    }

    /// Queues the requests that remove closed connections from the state.
    pub(super) fn clean_up_clients(&mut self) {
        for client in self.front.clients.take_disconnected() {
            self.replica.clean_up_client(&self.front.env, &client);
        }
        if self.machine().has_suspended_clients() {
            self.replica.check_suspended_clients(&self.front);
        }
    }
}
