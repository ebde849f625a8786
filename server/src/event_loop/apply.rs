//! Phase 1 of a turn: handles the events of the Raft driver, in order.

use std::task::{Context, Poll};
use std::time::Duration;

use steadfast_replication::api::DriverEvent;
use steadfast_replication::types::CommittedEntry;
use tokio::sync::mpsc;

use super::EventLoop;
use super::busy::NodeParts;
use super::jobs::{Jobs, RestoreProgress};
use crate::lifecycle::FatalError;
use crate::replica::{ApplyContext, UserEvents};
use crate::stats::Stats;

/// A turn takes no further event after this long. Many can accumulate during a restore.
const ITERATION_MAX: Duration = Duration::from_millis(1);

pub(super) struct DriverEvents {
    receiver: mpsc::Receiver<DriverEvent>,
    /// The next event, if it has had to wait.
    held: Option<DriverEvent>,
}

/// The result of the phase.
#[derive(Default)]
pub(super) struct Applied {
    pub(super) has_events: bool,
    /// Whether the next turn can go on at once.
    pub(super) has_more: bool,
}

impl DriverEvents {
    pub(super) const fn new(receiver: mpsc::Receiver<DriverEvent>) -> Self {
        Self { receiver, held: None }
    }

    /// Events wait behind a restore, and entries also for the jobs that hold up writes.
    pub(super) fn apply(
        &mut self,
        node: &mut EventLoop,
        jobs: &mut Jobs,
        context: &mut Context<'_>,
    ) -> Applied {
        let (mut applied, mut until) = (Applied::default(), None);
        match jobs.take_finished_restore() {
            RestoreProgress::Running => return applied,
            RestoreProgress::Read => {
                node.end_restore();
                applied.has_events = true;
            }
            RestoreProgress::None => {}
        }
        while let Some(event) = self.next(node, context) {
            let now = node.front.env.now();
            let is_restore = matches!(event, DriverEvent::Restore { .. });
            // The replies to earlier entries must not wait for a restore.
            applied.has_more =
                now > *until.get_or_insert(now + ITERATION_MAX) || is_restore && applied.has_events;
            let must_wait = matches!(event, DriverEvent::Apply { .. })
                && node.replica.writes_await_background_work(node.config());
            if applied.has_more || must_wait {
                self.held = Some(event);
                break;
            }
            if let DriverEvent::Restore { index, chunks } = event {
                node.replica.begin_restore(node.front.env.config(), index);
                jobs.begin_restore(chunks);
                break;
            }
            node.handle_event(event);
            applied.has_events = true;
        }
        if applied.has_events {
            node.replica.report_applied();
            node.replica.reclaim_step();
        }
        applied
    }

    fn next(&mut self, node: &mut EventLoop, context: &mut Context<'_>) -> Option<DriverEvent> {
        self.held.take().or_else(|| {
            let Poll::Ready(event) = self.receiver.poll_recv(context) else { return None };
            if event.is_none() {
                // a no-op if the driver has already reported why it ended
                node.stop(Err(FatalError::ReplicationGone));
            }
            event
        })
    }
}

impl EventLoop {
    fn handle_event(&mut self, event: DriverEvent) {
        self.replica.update_health(&mut self.front);
        if self.replica.is_restoring()
            && !matches!(event, DriverEvent::Fatal(_) | DriverEvent::Stopped)
        {
            return; // the snapshot could not be read
        }
        match event {
            DriverEvent::Apply { entries } => self.apply(&entries),
            DriverEvent::Restore { .. } => unreachable!("a restore becomes a job"),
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
        let settings = self.replica.machine().settings().clone();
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
        // Nodes check logins and answer CONFIG GET without a read index.
        let machine = self.machine();
        if machine.users().digest() != users_digest
            || !users.disconnected.is_empty()
            || *machine.settings() != settings
        {
            self.replica.announce_commit();
        }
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
}
