//! Encodes a snapshot while commands keep running.
//!
//! Encoding runs in small steps between other work, no faster than the disk
//! accepts the output. If data changes in the meantime, the state machine retains the old version
//! (copy-on-write). If the retained data exceeds the spare memory, writes wait for the snapshot.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_replication::api::DriverRequest;
use steadfast_replication::storage::StateChunk;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::replay_cost::{is_due, is_due_at_shutdown, is_due_with_save};
use super::step_size::file_step_weight;
use super::{Encoding, Snapshots, StepSize};
use crate::config::Config;
use crate::env::Env;
use crate::frontend::Frontend;
use crate::redis_format::RdbCompatibility;
use crate::replica::Replica;

/// Once this many consecutive snapshots have been abandoned to free memory, writes wait until the
/// next snapshot is complete.
const ABANDONED_MAX: u32 = 2;
/// How long a snapshot runs before its speed is used to estimate its end.
const ESTIMATE_AFTER: Duration = Duration::from_secs(1);

impl Replica {
    pub(crate) const fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Requests a snapshot, which begins as soon as none is in progress.
    pub(crate) fn request_snapshot(&mut self, env: &Env) {
        self.snapshots.is_requested = true;
        self.raft(env).request_snapshot();
    }

    /// Returns true if a snapshot for the log is requested, being encoded, or not yet durable.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshots.is_requested
            || self.snapshots.log_output().is_some()
            || self.status().is_saving()
    }

    /// Returns true if the snapshot for an RDB file should also be stored, to shorten the next start.
    pub(crate) fn is_snapshot_due_with_save(&mut self) -> bool {
        let work = self.snapshots.replay_work.remaining(self.status().snapshot_index());
        is_due_with_save(work, self.machine.used_bytes())
    }

    /// Estimates the time until the snapshot in progress is encoded, from its speed since the first
    /// call. Returns zero if there is none, or if that call was too recent.
    pub(crate) fn remaining_snapshot_time(&mut self, now: Duration) -> Duration {
        // Each of these can be much larger than the encoding. A low estimate only costs time.
        let total = self.machine.used_bytes().min(self.status().snapshot_bytes());
        let Some(Encoding { bytes, measured_from, .. }) = &mut self.snapshots.encoding else {
            return Duration::ZERO;
        };
        let (since, bytes_then) = *measured_from.get_or_insert((now, *bytes));
        let (elapsed, encoded) = (now.saturating_sub(since), *bytes - bytes_then);
        if elapsed < ESTIMATE_AFTER || encoded == 0 {
            return Duration::ZERO;
        }
        elapsed.mul_f64(total.saturating_sub(*bytes) as f64 / encoded as f64)
    }

    /// Returns how badly the snapshot must go on. From 1, writes or a shutdown are waiting for it. Evicted
    /// keys free their memory only once the snapshot has written them.
    pub(crate) fn snapshot_urgency(&self, front: &Frontend) -> f64 {
        if front.lifecycle.is_closing() || self.clients_await_room(front) {
            return 1.0;
        }
        self.snapshot_pressure(front.env.config())
    }

    /// Returns a future that waits for a full channel of the snapshot, or `None` if all have room. A client
    /// is dropped if it holds up an urgent snapshot for too long.
    pub(crate) fn wait_for_snapshot_room(
        &mut self,
        front: &Frontend,
    ) -> Option<Pin<Box<dyn Future<Output = ()>>>> {
        let (now, is_urgent) = (front.env.now(), self.snapshot_urgency(front) >= 1.0);
        let Snapshots { encoding, copies, .. } = &mut self.snapshots;
        let encoding = encoding.as_mut()?;
        if let Some(since) = encoding.delayed_until.take().filter(|_| is_urgent) {
            copies.record_write_delay(now.saturating_sub(since));
        }
        if let Some(full) = copies.full_receiver().cloned() {
            encoding.delayed_until = Some(now);
            return Some(Box::pin(async move { drop(full.reserve().await) }));
        }
        let log = encoding.log_output.clone().filter(|it| it.capacity() == 0 && !it.is_closed())?;
        Some(Box::pin(async move { drop(log.reserve().await) }))
    }

    /// Encodes the part of the snapshot that is due before the next pause, as far as its channels have
    /// room. Returns the duration of the last step.
    pub(crate) fn advance_snapshot(&mut self, front: &mut Frontend) -> Duration {
        let totals = |it: &Self| (it.machine.frozen_bytes(), it.snapshots.applied_bytes);
        loop {
            let before = totals(self);
            let Some(Encoding { steps, .. }) = &mut self.snapshots.encoding else { break };
            steps.end_pause(front.env.config(), before);
            let bytes = steps.next_step(front.env.config());
            let took = self.step_snapshot(front, bytes);
            self.reclaim_step(); // frees the values that were retained for this step
            let after = totals(self);
            let (Some(took), Some(encoding)) = (took, &mut self.snapshots.encoding) else { break };
            if !encoding.steps.is_catching_up() {
                encoding.steps.begin_pause(after);
                return took;
            }
            if self.wait_for_snapshot_room(front).is_some() {
                break;
            }
        }
        Duration::ZERO
    }

    /// Starts encoding the current state into `chunks`, instead of any snapshot in progress. Returns
    /// its index and RDB compatibility, or `None` if the snapshot is skipped.
    pub(crate) fn begin_snapshot(
        &mut self,
        front: &mut Frontend,
        chunks: mpsc::Sender<StateChunk>,
        is_for_file: bool,
    ) -> Option<(u64, RdbCompatibility)> {
        if self.proposals.proposals_inflight() > 0 {
            coverage::reached(Mark::SnapshotWhileWriting);
        }
        if self.machine.next_deadline().is_some() {
            coverage::reached(Mark::SnapshotWithDeadlines);
        }
        self.snapshots.is_requested = false;
        let is_read = is_for_file || self.snapshots.dumps.has_waiting();
        if front.env.config().persistence.is_off() && !is_read {
            self.skip_snapshot(&chunks);
            return None;
        }
        front.stats.activity.saves.begin(front.env.now());
        let (index, compatibility) = self.begin_encoding(front, Some(chunks));
        self.snapshots.replay_work.begin_snapshot(index, self.status().snapshot_index());
        self.record_snapshot_for_dumps(front, index, compatibility);
        self.raft
            .send(DriverRequest::SnapshotStarted { index, state_bytes: self.machine.used_bytes() });
        Some((index, compatibility))
    }

    /// Starts encoding the current state, and returns its index and RDB compatibility. Without
    /// `log_output`, the snapshot continues only while the RDB file receives a copy.
    pub(crate) fn begin_encoding(
        &mut self,
        front: &mut Frontend,
        log_output: Option<mpsc::Sender<StateChunk>>,
    ) -> (u64, RdbCompatibility) {
        let began = front.env.now();
        self.machine.limit_memory(front.env.config().apply_bytes_max());
        let index = self.machine.begin_snapshot();
        front.stats.record_snapshot_step(began, front.env.now());
        front.stats.activity.saves.reset_frozen_bytes();
        self.snapshots.copies.clear();
        let saved_bytes = self.machine.memory_stats().saved_bytes;
        self.snapshots.encoding = Some(Encoding {
            log_output,
            bytes: 0,
            measured_from: None,
            steps: StepSize::default(),
            file_step_weight: file_step_weight(self.machine.stored_bytes(), saved_bytes),
            delayed_until: None,
        });
        front.env.wake();
        (index, RdbCompatibility::of(&self.machine))
    }

    /// Sends an empty snapshot so that the replication layer can compact its log. A node without
    /// persistence would never read the snapshot back.
    fn skip_snapshot(&mut self, chunks: &mpsc::Sender<StateChunk>) {
        let index = self.machine.applied_index();
        self.snapshots.replay_work.reset();
        self.raft.send(DriverRequest::SnapshotStarted { index, state_bytes: 0 });
        // fails only if the Raft driver has stopped
        drop(chunks.try_send(StateChunk { bytes: Bytes::new(), is_last: true }));
    }

    /// Returns the size of the data retained for the snapshot, as a fraction of the spare memory.
    /// The snapshot speeds up as this approaches 1. At 1 or above, writes wait. Without this limit,
    /// a snapshot could double the memory use of a node that is already full.
    pub(crate) fn snapshot_pressure(&self, config: &Config) -> f64 {
        if self.snapshots.is_encoding() && self.machine.abandoned_snapshots() >= ABANDONED_MAX {
            return 1.0;
        }
        let retained = self.machine.frozen_bytes();
        let Some(plan) = (retained > 0).then(|| config.memory_plan()).flatten() else { return 0.0 };
        retained as f64 / plan.retained_bytes_max(self.machine.stored_bytes()).max(1) as f64
    }

    /// Encodes about `bytes` of the snapshot. All receivers must have room for a chunk. Returns the
    /// elapsed time, or `None` if the snapshot has ended.
    fn step_snapshot(&mut self, front: &mut Frontend, bytes: usize) -> Option<Duration> {
        let log_output = self.snapshots.encoding.as_ref()?.log_output.clone();
        let has_file = self.snapshots.copies.has_file();
        if log_output.as_ref().map_or(!has_file, mpsc::Sender::is_closed) {
            self.machine.abandon_snapshot();
            self.snapshots.end_encoding();
            return None;
        }
        let started = front.env.now();
        let Some(step) = self.machine.step_snapshot(bytes) else {
            tracing::info!(
                "the snapshot in progress was abandoned because a request needed its memory; starting another"
            );
            self.snapshots.end_encoding();
            // A save begins its next attempt by itself.
            if log_output.is_some() {
                self.snapshots.is_requested = true;
                self.raft.send(DriverRequest::Save);
            }
            return None;
        };
        let (bytes, is_last) = match step {
            Ok(step) => step,
            Err(corruption) => {
                self.snapshots.end_encoding();
                self.stop(front, Err(corruption.into()));
                return None;
            }
        };
        let elapsed = front.stats.record_snapshot_step(started, front.env.now());
        if self.snapshot_pressure(front.env.config()) >= 1.0 {
            self.progress.record_progress(); // writes are waiting for this snapshot
        }
        front.stats.activity.saves.record_frozen_bytes(self.machine.frozen_bytes());
        self.snapshots.encoding.as_mut()?.bytes += bytes.len() as u64;
        if !bytes.is_empty() || is_last {
            let bytes = Bytes::from(bytes);
            self.snapshots.copies.send(&bytes);
            let sent = log_output.map(|log| log.try_send(StateChunk { bytes, is_last }));
            assert!(!matches!(sent, Some(Err(TrySendError::Full(_)))), "no chunk is lost");
        }
        if is_last {
            self.snapshots.end_encoding();
            return None;
        }
        Some(elapsed)
    }

    /// Requests a snapshot if the log has become expensive to replay.
    pub(crate) fn limit_replay_work(&mut self, front: &Frontend) {
        // The replication layer publishes a snapshot's index before it reports that the snapshot
        // has ended. Check for a running snapshot first, and read the index afterwards.
        if front.lifecycle.is_closing()
            || self.is_restoring()
            || self.is_saving()
            || self.check_health().is_err()
        {
            return;
        }
        let work = self.snapshots.replay_work.remaining(self.status().snapshot_index());
        if is_due(work, self.machine.used_bytes(), self.node_id()) {
            self.request_snapshot(&front.env);
        }
    }

    /// Starts the deadline for the shutdown snapshot, unless it is already set.
    pub(crate) fn begin_shutdown(&mut self, now: Duration) {
        self.snapshots.replay_work.begin_shutdown(now);
    }

    /// Returns true if shutdown should keep the log open for a snapshot. Requests that snapshot at
    /// most once.
    pub(crate) fn awaits_last_snapshot(&mut self, front: &Frontend) -> bool {
        if front.env.config().persistence.is_off() {
            return false;
        }
        if self.check_health().is_err() {
            return false; // replaying from the older snapshot may still produce the correct state
        }
        let is_saving = self.is_saving();
        let work = self.snapshots.replay_work.remaining(self.status().snapshot_index());
        let is_possible = front.lifecycle.has_started()
            && !self.is_restoring()
            && self.snapshots.replay_work.may_wait_at_shutdown(front.env.now());
        if !is_possible || !is_due_at_shutdown(work, self.machine.used_bytes()) {
            return false;
        }
        if is_saving {
            return true;
        }
        if !self.snapshots.replay_work.claim_shutdown_snapshot() {
            // the snapshot has failed, or other nodes have written more since it began
            return false;
        }
        tracing::info!("saving a snapshot to shorten the next start");
        // so that clients of the leader do not have to wait for the snapshot
        self.raft.send(DriverRequest::TransferLeadership { to: None });
        self.request_snapshot(&front.env);
        true
    }
}
