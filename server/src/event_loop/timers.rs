//! Checks deadlines periodically. The interval is longer while the node is idle, so that an idle
//! node uses little CPU.

use std::rc::Rc;
use std::time::Duration;

use steadfast_replication::histogram::LatencyHistogram;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{EventLoop, SharedEventLoop};
use crate::info::{health, status};
use crate::stats::Counter;
use crate::stats::timeline::Sample;

/// How often the deadlines of requests and keys are checked.
const TICK_EVERY: Duration = Duration::from_millis(20);
/// How often deadlines are checked while the node is idle.
const IDLE_TICK_EVERY: Duration = Duration::from_millis(100);
/// How often connections are checked for unused buffers and idle timeouts, and how often the node
/// sends its status to its peers.
const CONNECTION_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The state of the timer task.
pub(super) struct Timers {
    /// Set while the task uses the idle interval. Cleared when a command or an entry arrives.
    is_idle: bool,
    woken: Rc<Notify>,
    connections_checked_at: Duration,
    /// Whether the node was serving when it last sent its status, and its leader. `None` if the status is due.
    announced: Option<(bool, u64)>,
}

impl Timers {
    pub(super) fn new(now: Duration) -> Self {
        Self { is_idle: false, woken: Rc::default(), connections_checked_at: now, announced: None }
    }

    /// Switches back to the normal tick interval, because a command or an entry has arrived.
    #[inline]
    pub(super) fn wake(&mut self) {
        if std::mem::take(&mut self.is_idle) {
            self.woken.notify_one();
        }
    }
}

/// Ticks for as long as the node runs.
pub(super) async fn run(event_loop: SharedEventLoop) {
    let woken = Rc::clone(&event_loop.borrow().timers.woken);
    loop {
        event_loop.borrow_mut().tick();
        let is_idle = event_loop.borrow().is_idle();
        event_loop.borrow_mut().timers.is_idle = is_idle;
        if is_idle {
            tokio::select! {
                biased; // the order does not matter
                () = woken.notified() => {}
                () = sleep(IDLE_TICK_EVERY) => continue,
            }
        }
        sleep(TICK_EVERY).await;
    }
}

impl EventLoop {
    /// Fails the requests that have timed out, and runs one step of each background job.
    fn tick(&mut self) {
        let Self { front, replica, .. } = self;
        let now = front.env.now();
        replica.raft().send_applied();
        replica.update_health(front);
        let waited = replica.check_progress(front, now);
        self.backpressure.unpark(replica);
        self.update_listeners();
        self.budget().check_uploads(waited, self.config().request_timeout() / 10);
        self.budget().limit_unauthenticated();
        self.budget().resume_unauthenticated(TICK_EVERY);
        self.update_shard();
        self.update_budget();
        self.budget().measure_demand();
        self.replica.update_room(&self.front);
        self.expire_memory_waits(waited);
        self.poll_deferred_commands(true);
        self.replica.return_jobs(&self.front.env, now);
        if !self.front.lifecycle.is_closing() {
            self.replica.report_pops(&self.front, false);
        }
        self.replica.forget_failed_subscriptions(&self.front.env, &self.front.clients);
        self.front.clients.expire_pause(self.front.env.now());
        self.run_ready_reads();
        self.replica.request_tick_if_due(&self.front.env);
        if self.replica.proposals().has_waiting()
            || self.machine().exceeds_limit()
            || self.machine().room_shortfall() > 0
        {
            self.flush(); // there may be keys to evict by now
        }
        self.sample_stats(now);
        self.scrubber.step(&mut self.replica, &mut self.front, now);
        if self.rdb_saves.advance(&mut self.replica, &mut self.front, now) {
            self.poll_deferred_commands(false);
        }
        self.replica.limit_replay_work(&self.front);
        if now >= self.timers.connections_checked_at + CONNECTION_CHECK_EVERY {
            self.check_connections(now);
            self.timers.announced = None;
        }
        self.announce_status();
        self.front.evict_clients(self.replica.machine());
        self.announce_leader();
        self.replica.update_evicted_prefixes(&self.front);
        if self.health_log.is_due(now) {
            self.health_log.record(health::problems(self.view()));
        }
        self.loading_log.tick(&self.replica, &self.front, now);
        if !self.front.lifecycle.has_started() {
            self.advance_startup(); // a leader that is too small may get no further event
        }
        if !self.front.lifecycle.is_serving() {
            self.resume_early_logins();
        }
        self.replica.report_reads(&self.front);
        self.advance_shutdown();
    }

    /// Sends this node's status to its peers, if it is due or has an important change.
    fn announce_status(&mut self) {
        let current = (self.front.lifecycle.is_serving(), self.replica.status().leader_id());
        if self.timers.announced.replace(current) == Some(current) {
            return;
        }
        if let Some(at_ms) = self.front.env.process().file_report().archived_ms {
            self.replica.status().record_backup(at_ms, self.front.env.wall_ms());
        }
        if !self.config().members.is_empty() {
            self.replica.status().announce_summary(status::node_status(self.view()).to_json());
        }
    }

    /// Times out clients that are waiting for memory, if no memory has been released for half of
    /// `request-timeout`. The time in which the leader makes room for them does not count.
    fn expire_memory_waits(&self, elapsed: Duration) {
        if self.replica.clients_await_room(&self.front) {
            return;
        }
        let has_large_backlog = self.replica.proposals().memory_bytes() > self.budget().limit() / 4
            || self.backpressure.has_parked();
        self.budget().expire_waiters(
            elapsed,
            self.config().request_timeout() / 2,
            has_large_backlog && !self.replica.has_timed_out(&self.front.env),
        );
    }

    fn sample_stats(&mut self, now: Duration) {
        let (stats, status) = (&mut self.front.stats, self.replica.status());
        stats.sample(&self.front.env, self.replica.machine().used_bytes(), now);
        let is_saving = self.replica.snapshots().log_output().is_some() || status.is_saving();
        stats.activity.saves.update(is_saving, status.last_save_ms(), now);
        let events = &mut stats.activity.events;
        events.observe_leader(status.leader_id(), status.term(), || self.front.env.wall_ms());
        events.observe_snapshot(status.last_save_ms(), status.snapshot_index());
        // The replay at startup would appear as a burst of hits and evictions.
        if stats.timeline.is_due(now) && self.front.lifecycle.has_started() {
            let machine = self.replica.machine();
            let (lookups, evicted) = (machine.stats().lookups(), machine.statistics().evicted_keys);
            let commands = stats.counters.get(Counter::CommandsReceived);
            stats.timeline.record(&Sample {
                at: now,
                term: status.term(),
                used_bytes: machine.used_bytes(),
                counters: [commands, lookups.hits, lookups.misses, evicted],
                commits: status.commit_latency().counts(),
                syncs: status.sync_latency().map_or_default(LatencyHistogram::counts),
            });
        }
    }

    fn check_connections(&mut self, now: Duration) {
        self.timers.connections_checked_at = now;
        self.front.stats.activity.sync_wall_clock(now, self.front.env.wall_ms());
        let timeout = Some(self.config().timeout).filter(|timeout| !timeout.is_zero());
        self.front.clients.iter().for_each(|client| client.check_idle(now, timeout));
        self.front.cursors.expire(now);
        self.front.enforce_output_limits(self.machine());
        debug_assert!(
            self.budget().is_balanced(),
            "the memory used by clients equals the sum of their charges"
        );
    }

    /// Whether the node has no work due soon, assuming that no command or entry arrives.
    fn is_idle(&self) -> bool {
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
            || self.rdb_saves.started_at().is_some();
        is_in_service && !is_due && !is_busy
    }
}
