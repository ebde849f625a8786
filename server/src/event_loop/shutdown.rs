//! The steps of a graceful shutdown.

use std::time::Duration;

use super::EventLoop;

/// How long a node of a cluster keeps replicating after it has begun to shut down. If all nodes
/// stop together, each needs the others to commit its last requests. These include the return of
/// its jobs, which waits for the other nodes to report their own workers as gone.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);
/// The longest time for which a stopping node serves its other clients after its workers. The final
/// save comes after that, and `docker stop` kills the process after ten seconds.
const FINISHING_MAX: Duration = Duration::from_secs(2);

impl EventLoop {
    /// Begins a graceful shutdown.
    pub(crate) fn begin_shutdown(&mut self) {
        self.front.lifecycle.request_shutdown();
        self.front.env.wake();
    }

    /// Disconnects the blocked clients, then the others, and closes the log once the commands in
    /// flight have finished.
    ///
    /// A worker such as Celery's records a job only after it has received the job, and loses it if that
    /// write fails. A node with workers therefore serves its other connections a little longer, and
    /// so does a node that the cluster is about to remove.
    pub(super) fn advance_shutdown(&mut self) {
        if self.replica.status().is_leaving() && self.front.lifecycle.begin_leaving() {
            self.disconnect_workers();
        }
        if !self.front.lifecycle.is_stopping() {
            return;
        }
        let now = self.front.env.now();
        if self.front.lifecycle.is_shutdown_requested() {
            let has_workers = self.front.clients.iter().any(|it| it.block_state.has_proposed());
            let delay = (self.config().request_timeout() / 20).min(FINISHING_MAX);
            self.front.lifecycle.begin_finishing(now, delay * u32::from(has_workers));
            self.disconnect_workers();
            self.update_listeners();
        }
        if self.front.lifecycle.has_finished(now) {
            let has_peers = self.front.lifecycle.has_started() && !self.replica.is_sole_voter();
            let grace = if has_peers { SHUTDOWN_GRACE } else { Duration::ZERO };
            self.front.lifecycle.begin_closing(now, grace);
            self.replica.close_clients(&self.front, |_| true);
            self.replica.begin_shutdown(now);
            self.poll_deferred_commands(false);
        }
        self.close_log_if_drained();
    }

    fn disconnect_workers(&mut self) {
        self.replica.close_clients(&self.front, |it| it.block_state.blocking_ticket().is_some());
    }

    /// Closes the log once no request is waiting for its reply. Without a quorum, this happens when
    /// all of them have timed out.
    fn close_log_if_drained(&mut self) {
        if !self.front.lifecycle.may_close_log(|| self.front.env.now()) {
            return;
        }
        self.replica.return_jobs(&self.front.env, Duration::MAX);
        if !self.replica.finish_pops(&self.front)
            && !self.replica.has_requests_to_finish()
            && !self.rdb_saves.delays_shutdown(&mut self.replica, &self.front)
            && !self.replica.awaits_last_snapshot(&self.front)
        {
            self.replica.close_log(&mut self.front.lifecycle);
        }
    }
}
