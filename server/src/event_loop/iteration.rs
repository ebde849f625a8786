//! The steps of an event loop iteration, in order: handle the Raft driver's events, run the work
//! that waited for them, and flush new requests to the driver. Also contains the shutdown steps.

use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_replication::api::DriverEvent;
use steadfast_replication::types::CommittedEntry;

use super::EventLoop;
use super::busy::NodeParts;
use super::listeners::current_scope;
use super::shard::redirects::Released;
use crate::client::budget::Demand;
use crate::lifecycle::FatalError;
use crate::replica::{ApplyContext, Startup, UserEvents};
use crate::stats::Stats;

/// How long a node of a cluster keeps replicating after it has begun to shut down. If all nodes
/// stop together, each needs the others to commit its last requests. These include the return of
/// its jobs, which waits for the other nodes to report their own workers as gone.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);
/// The longest time for which a stopping node serves its other clients after its workers. The final
/// save comes after that, and `docker stop` kills the process after ten seconds.
const FINISHING_MAX: Duration = Duration::from_secs(2);

impl EventLoop {
    /// Handles one event from the Raft driver. Call [`Self::settle`] after the last event of an
    /// iteration.
    pub(super) fn handle_event(&mut self, event: DriverEvent) {
        self.replica.update_health(&mut self.front);
        if self.replica.is_restoring()
            && !matches!(event, DriverEvent::Fatal(_) | DriverEvent::Stopped)
        {
            return; // the snapshot could not be read
        }
        match event {
            DriverEvent::Apply { entries } => self.apply(&entries),
            DriverEvent::Restore { .. } => {
                unreachable!("the task that receives events reads snapshots itself")
            }
            DriverEvent::IncarnationRaised(incarnation) => {
                self.replica.raise_incarnation(incarnation);
            }
            DriverEvent::Replayed => self.replica.report_restored(&self.front.env),
            DriverEvent::ReadIndex { round, index } => {
                self.replica.finish_read_round(round, index);
                self.run_reached_reads();
            }
            DriverEvent::TakeSnapshot { chunks } => {
                let is_for_file = self.rdb_saves.awaits_snapshot();
                if let Some((index, compatibility)) =
                    self.replica.begin_snapshot(&mut self.front, chunks, is_for_file)
                {
                    self.rdb_saves.copy_snapshot_to_file(
                        &mut self.replica,
                        &self.front,
                        index,
                        compatibility,
                    );
                }
            }
            DriverEvent::SnapshotRead(stream) => self.replica.begin_dump(&self.front, stream),
            DriverEvent::MatchIndexes { query_id, match_indexes } => {
                self.deferred_commands.record_match_indexes(query_id, match_indexes);
            }
            DriverEvent::SpaceReserved { ticket, fits } => {
                self.replica.finish_reservation(&mut self.front, ticket, fits);
            }
            DriverEvent::StatusChanged => {
                self.replica.update_availability(&self.front);
                self.update_listeners();
                self.announce_leader();
                self.front.env.request_flush();
            }
            DriverEvent::Fatal(error) => {
                self.stop(Err(error.into()));
                self.update_listeners(); // the clients of a removed member reconnect before it exits
            }
            DriverEvent::Stopped => self.stop(Ok(())),
        }
    }

    fn apply(&mut self, entries: &[CommittedEntry]) {
        let (env, clients) = (&self.front.env, &self.front.clients);
        let Stats { counters, activity, acl_log, .. } = &mut self.front.stats;
        let users_digest = self.replica.machine().users().digest();
        let node = NodeParts {
            env,
            lifecycle: &self.front.lifecycle,
            clients,
            acl_log,
            users_digest,
            reading_client: None,
        };
        let (tracking, links) = (&mut self.front.tracking, self.front.links.as_deref());
        let has_started = self.front.lifecycle.has_started();
        let cx = ApplyContext { env, clients, activity, counters, tracking, links, has_started };
        let applied = self.replica.apply(cx, &mut self.scripts.monitored(node), entries);
        let (denials, users) = match applied {
            Ok(effects) => effects,
            Err(error) => return self.stop(Err(error)),
        };
        self.scripts.end_busy(&mut self.front);
        self.access().log_denials(denials);
        self.apply_user_events(&users);
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.broadcast(&cx);
    }

    /// Replaces the state with the snapshot that was read.
    pub(super) fn end_restore(&mut self) {
        let Some(before) = self.replica.end_restore(self.front.env.config()) else { return };
        self.replica.drop_early_messages(&self.front.env, &self.front.clients);
        self.rdb_saves.record_new_state(self.replica.machine());
        self.apply_user_events(&UserEvents::between(&before, self.machine()));
        self.replica.resume_after_restore(&mut self.front, before);
    }

    /// Reports the applied index to the Raft driver, and runs the work that was waiting for it.
    pub(super) fn settle(&mut self) {
        self.timers.wake();
        self.replica.report_applied();
        self.advance_startup();
        for transaction in self.replica.take_transactions() {
            self.finish_exec(transaction);
        }
        self.poll_deferred_commands(false);
        self.run_ready_reads();
        self.run_reached_reads();
        self.replica.take_ticked_reads().for_each(|to| self.run_reads(&to.client));
        if self.replica.has_due_work() {
            self.replica.request_tick(&self.front.env);
        }
        self.replica.begin_freeing();
        self.update_shard();
        self.update_budget();
        self.evictor.log_rejections(&self.replica, &self.front);
        if self.replica.proposals().has_waiting() {
            // flush after the replies are sent, because they may trigger more writes
            self.front.env.request_flush();
        } else {
            self.flush();
        }
        self.close_log_if_drained();
    }

    /// Closes or reopens the listeners as `refuse-when-unavailable` requires.
    #[inline]
    pub(super) fn update_listeners(&mut self) {
        let config = self.front.env.config();
        if config.refuse_when_unavailable {
            self.listeners.set_scope(config, current_scope(&self.front, &self.replica));
        }
    }

    /// Ends an iteration: sends the control requests, begins a read round, and proposes queued
    /// writes as far as the limits allow.
    pub(super) fn flush(&mut self) {
        self.buffers.record_flush();
        if self.replica.raft().is_overloaded() {
            return self.stop(Err(FatalError::ReplicationOverloaded));
        }
        if self.front.lifecycle.is_stopping() {
            self.advance_shutdown();
        }
        for client in self.front.clients.take_disconnected() {
            self.replica.clean_up_client(&self.front.env, &client);
            self.timers.wake();
        }
        if self.machine().has_suspended_clients() {
            self.replica.check_suspended_clients(&self.front);
        }
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.trim(&cx);
        self.replica.raft().flush(self.front.env.config());
        self.replica.begin_read_round();
        self.replica.send_queued_tick();
        if self.replica.may_send_proposals(&self.front) && !self.replica.keeps_batch_open() {
            self.replica.report_pops(&self.front, self.replica.proposals().has_waiting());
            self.replica.update_room(&self.front);
            if self.replica.writes_await_background_work(self.config())
                || self.evictor.evict_if_needed(&mut self.replica, &self.front)
            {
                return; // the next applied entry or background step triggers another flush
            }
            if !self.replica.send_proposals(&self.front.env) {
                return;
            }
        }
        self.backpressure.unpark(&self.replica);
        self.budget().set_queue_bytes(self.replica.proposals().memory_bytes());
        self.budget().serve_waiters();
    }

    pub(super) fn advance_startup(&mut self) {
        self.capacity.advance(&mut self.replica, &self.front);
        if self.startup.advance(&mut self.replica, &mut self.front) {
            self.rdb_saves.start_counting(self.replica.machine());
            self.recheck_early_clients();
            self.update_listeners();
            Startup::announce_ready(&self.replica, &self.front);
        }
    }

    /// On a shard, answers the requests that have waited for a move, and tells the other shards about
    /// changes. Most calls change nothing.
    #[inline]
    pub(super) fn update_shard(&mut self) {
        let Some(mut sharding) = self.sharding.take() else { return };
        let (now, refused) = (self.front.env.now(), self.replica.take_refused());
        if let Some(config) = self.startup.take_shared_changes() {
            sharding.jobs().configure(config);
        }
        let (redirects, node) = self.split_redirects();
        let (Released { errors, mut retries }, has_new_batch) =
            (redirects.release(node, refused, now), sharding.update(node, now));
        self.sharding = Some(sharding);
        errors.iter().for_each(|error| self.front.stats.activity.commands.record_error(error));
        if is_injected(Canary::RetriesReversed) {
            retries.reverse();
        }
        retries.into_iter().for_each(|it| self.replica.propose_again(&self.front.env, it));
        if has_new_batch {
            // A client may have cached that a key is missing, and only the target will see it created.
            let (tracking, cx) = self.front.split_tracking(self.replica.machine());
            tracking.invalidate_all(&cx);
        }
        self.run_ready_reads();
    }

    /// Updates the budget with the memory used by the data and the shared client state, and offers
    /// free memory to waiting connections.
    pub(super) fn update_budget(&mut self) {
        self.front.cursors.shrink(self.front.clients.budget().available());
        self.search_runner().charge_searches();
        let is_room_reserved = self.replica.has_large_request();
        let budget = self.budget();
        budget.set_room_reserved(is_room_reserved);
        // The size of a state that is being restored is not known yet.
        let data = if self.replica.is_restoring() {
            self.config().data_limit_bytes()
        } else {
            self.machine().stored_bytes() + self.machine().frozen_bytes()
        };
        budget.set_queue_bytes(self.replica.proposals().memory_bytes());
        budget.lower_after_deletion();
        budget.grow_data(data);
        if self.machine().unfreed() == 0 && budget.shrink_data(data) {
            self.front.env.process().release_memory();
        }
        budget.set_tracking_bytes(self.front.tracking.memory_bytes());
        budget.set_data_min(self.machine().evicts().then(|| self.machine().stored_bytes_min()));
        budget.serve_waiters();
        // The timer notices a new demand. An old one must end as soon as its request has run.
        if budget.demand() != Demand::default() {
            budget.measure_demand();
        }
    }

    /// Begins a graceful shutdown.
    pub(crate) fn begin_shutdown(&mut self) {
        self.front.lifecycle.request_shutdown();
        self.advance_shutdown();
    }

    /// Disconnects the blocked clients, then the others, and closes the log once the commands in
    /// flight have finished.
    ///
    /// A worker such as Celery's records a job only after it has received the job, and loses it if that
    /// write fails. A node with workers therefore serves its other connections a little longer.
    pub(super) fn advance_shutdown(&mut self) {
        let now = self.front.env.now();
        if self.front.lifecycle.is_shutdown_requested() {
            let has_workers = self.front.clients.iter().any(|it| it.block_state.has_proposed());
            let delay = (self.config().request_timeout() / 20).min(FINISHING_MAX);
            self.front.lifecycle.begin_finishing(now, delay * u32::from(has_workers));
            self.replica
                .close_clients(&self.front, |it| it.block_state.blocking_ticket().is_some());
            self.update_listeners();
            self.timers.wake();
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
