//! The steps of an iteration of the event loop, in their order: handle the Raft driver's events, settle what waited for them, and flush
//! new requests to the driver. Also the steps of a shutdown.

use steadfast_replication::api::Outlet;
use steadfast_replication::types::Committed;

use super::EventLoop;
use super::busy::NodeParts;
use crate::lifecycle::FatalError;
use crate::replica::{ApplyContext, Startup, UserEvents};
use crate::stats::Stats;

impl EventLoop {
    /// Handles one event of the Raft driver. [`Self::settle`] must follow the last one of an iteration.
    pub(super) fn handle_event(&mut self, event: Outlet) {
        self.replica.follow_state_health(&mut self.front);
        if self.replica.is_restoring() && !matches!(event, Outlet::Fatal(_) | Outlet::Stopped) {
            return; // the snapshot could not be read
        }
        match event {
            Outlet::Apply { entries } => self.apply(&entries),
            Outlet::Restore { .. } => {
                unreachable!("the task that receives events reads snapshots itself")
            }
            Outlet::Replayed => self.replica.report_restored(&self.front.env),
            Outlet::ReadIndex { round, index } => {
                self.replica.finish_read_round(round, index);
                self.run_reached_reads();
            }
            Outlet::TakeSnapshot { pieces } => {
                let is_for_file = self.rdb_saves.awaits_snapshot();
                if let Some((index, reads)) =
                    self.replica.begin_snapshot(&mut self.front, pieces, is_for_file)
                {
                    self.rdb_saves.copy_snapshot_to_file(
                        &mut self.replica,
                        &self.front,
                        index,
                        reads,
                    );
                }
            }
            Outlet::SnapshotRead(reading) => self.replica.begin_dump(&self.front, reading),
            Outlet::Holders { question, holders } => {
                self.waits.note_match_indexes(question, holders);
            }
            Outlet::StatusChanged => {
                self.announce_leader();
                self.front.env.request_flush();
            }
            Outlet::Fatal(error) => self.stop(Err(error.into())),
            Outlet::Stopped => self.stop(Ok(())),
        }
    }

    fn apply(&mut self, entries: &[Committed]) {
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
        let cx =
            ApplyContext { env, clients, activity, counters, tracking: &mut self.front.tracking };
        let applied = self.replica.apply(cx, &mut self.scripts.monitored(node), entries);
        let (denials, users) = match applied {
            Ok(effects) => effects,
            Err(error) => return self.stop(Err(error)),
        };
        self.scripts.end_busy(&mut self.front);
        self.note_denials(denials);
        self.follow_users(&users);
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.broadcast(&cx);
    }

    /// Replaces the state by the snapshot that was read.
    pub(super) fn end_restore(&mut self) {
        let Some(before) = self.replica.end_restore(self.front.env.config()) else { return };
        self.rdb_saves.note_new_state(self.replica.machine());
        self.follow_users(&UserEvents::between(&before, self.machine()));
        self.replica.resume_after_restore(&mut self.front, before);
    }

    /// Reports to the Raft driver how far the state has come, and runs what waited for that.
    pub(super) fn settle(&mut self) {
        self.timers.wake();
        self.replica.report_applied();
        self.advance_startup();
        for transaction in self.replica.take_transactions() {
            self.finish_exec(transaction);
        }
        self.poll_waits(false);
        self.run_ready_reads();
        self.run_reached_reads();
        self.replica.take_ticked_reads().for_each(|to| self.run_reads(&to.client));
        if self.machine().next_deadline().is_some_and(|due| due <= self.machine().last_stamp().time)
        {
            self.replica.request_tick(); // one entry deletes a bounded number of due keys
        }
        self.replica.begin_freeing();
        self.update_budget();
        self.evictor.report_room(&mut self.replica, &self.front);
        self.evictor.log_refusals(&self.replica, &self.front);
        if self.replica.proposals().has_waiting() {
            self.front.env.request_flush(); // after the replies, which may bring more writes at once
        } else {
            self.flush();
        }
        self.close_log_if_drained();
    }

    /// Ends an iteration: sends the control requests, begins a read round, and proposes queued writes as far as the limits allow.
    pub(super) fn flush(&mut self) {
        self.buffers.note_flush();
        if self.replica.raft().is_overloaded() {
            return self.stop(Err(FatalError::ReplicationOverloaded));
        }
        if self.front.lifecycle.is_shutdown_requested() {
            self.begin_shutdown();
        }
        for client in self.front.clients.take_departed() {
            self.replica.clean_up_client(&self.front.env, &client);
        }
        let (tracking, cx) = self.front.split_tracking(self.replica.machine());
        tracking.trim(&cx);
        self.replica.raft().flush(self.front.env.config());
        self.replica.begin_read_round();
        if self.replica.may_send_proposals(&self.front) {
            if self.replica.snapshot_strain(self.config()) >= 1.0
                || self.evictor.make_room(&mut self.replica, &self.front)
            {
                return; // the next applied entry, or the next step of the snapshot, flushes again
            }
            if !self.replica.send_proposals(&self.front.env) {
                return;
            }
        }
        self.backpressure.unpark(&self.replica, &self.front);
        self.budget().set_queue_bytes(self.replica.proposals().memory_bytes());
        self.budget().serve_waiters();
    }

    pub(super) fn advance_startup(&mut self) {
        if self.startup.advance(&mut self.replica, &mut self.front) {
            self.rdb_saves.start_counting(self.replica.machine());
            self.greet_early();
            Startup::announce_ready(&self.replica, &self.front);
        }
    }

    /// Answers the deferred commands that are done. If `repeats`, the others query the leader again.
    pub(super) fn poll_waits(&mut self, repeats: bool) {
        self.waits.poll(&mut self.replica, &self.front, &mut self.rdb_saves, repeats);
    }

    /// Tells the budget how much memory the data and the shared client state use, and offers free memory to waiting connections.
    pub(super) fn update_budget(&mut self) {
        let budget = self.budget();
        // The size of a state that is being restored is not known yet.
        let data = if self.replica.is_restoring() {
            self.config().room_bytes()
        } else {
            self.machine().stored_bytes() + self.machine().frozen_bytes()
        };
        budget.set_queue_bytes(self.replica.proposals().memory_bytes());
        budget.grow_data(data);
        if self.machine().unfreed() == 0 && budget.shrink_data(data) {
            self.front.env.process().release_memory();
        }
        budget.set_tracking_bytes(self.front.tracking.memory_bytes());
        budget.set_evictable(self.machine().evictable_bytes());
        budget.serve_waiters();
        if let Some(bytes) = budget.bytes_to_evict() {
            self.evictor.evict_for_client(&mut self.replica, &self.front, bytes);
        }
    }

    /// Refuses further commands, finishes those in flight, and then closes the log.
    pub(crate) fn begin_shutdown(&mut self) {
        if !self.front.lifecycle.is_closing() {
            self.replica.clean_up_all_clients(&self.front);
        }
        self.front.lifecycle.begin_closing();
        self.replica.begin_shutdown(self.front.env.now());
        self.poll_waits(false);
        self.close_log_if_drained();
    }

    /// Closes the log once no write waits for its reply. Without a quorum, that is when all of them have timed out.
    pub(super) fn close_log_if_drained(&mut self) {
        if self.front.lifecycle.is_draining()
            && !self.replica.proposals().owes_answers()
            && !self.rdb_saves.delays_shutdown(&mut self.replica, &self.front)
            && !self.replica.awaits_last_snapshot(&self.front)
        {
            self.replica.close_log(&mut self.front.lifecycle);
        }
    }
}
