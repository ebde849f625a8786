//! Encodes a snapshot while commands keep running.
//!
//! Encoding runs in small steps between iterations of the event loop, no faster than the disk
//! accepts the output. If data changes in the meantime, the state machine retains the old version
//! (copy-on-write). The more it retains, the larger the steps become. If the retained data exceeds
//! the spare memory, writes wait for the snapshot.

use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_replication::api::DriverRequest;
use steadfast_replication::storage::{CHUNKS_MAX, StateChunk};
use tokio::sync::mpsc;

use super::Snapshots;
use super::replay_cost::{is_due, is_due_at_shutdown};
use crate::config::Config;
use crate::frontend::Frontend;
use crate::redis_format::RdbCompatibility;
use crate::replica::Replica;

/// The pause after a step, as a multiple of the step's duration. The event loop thus spends at most
/// a quarter of its time on a snapshot, unless writes force it to catch up.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The maximum step size while catching up, as a multiple of the normal size.
const STEP_FACTOR_MAX: usize = 4;
/// Once this many consecutive snapshots have been abandoned to free memory, writes wait until the
/// next snapshot is complete.
const ABANDONED_MAX: u32 = 2;

/// Chooses the size of snapshot steps and the pauses between them.
#[derive(Default)]
pub(crate) struct SnapshotPacer {
    /// The bytes to write before the next pause.
    pending_bytes: usize,
}

impl SnapshotPacer {
    /// Returns the size of the next step, in bytes.
    pub(crate) fn next_step(&mut self, config: &Config) -> usize {
        let normal_bytes = config.snapshot_step_bytes;
        let bytes = self.pending_bytes.clamp(normal_bytes, STEP_FACTOR_MAX * normal_bytes);
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
        bytes
    }

    /// Returns the pause after a step of the given duration, shortened by
    /// [`Replica::snapshot_pressure`]. Returns `None` if the next step follows immediately.
    pub(crate) fn pause(&self, elapsed: Duration, pressure: f64) -> Option<Duration> {
        (self.pending_bytes == 0)
            .then(|| (elapsed * PAUSE_FACTOR).max(PAUSE_MIN).mul_f64(1.0 - pressure.min(1.0)))
    }

    /// Records that writes caused `bytes` to be retained during a pause, so that the next steps can
    /// catch up. Retaining a key costs several times as much as encoding it. Under heavy writes, a
    /// snapshot that took only one step per pause would end up copying nearly all keys.
    pub(crate) fn record_retained(&mut self, config: &Config, bytes: u64) {
        let max_bytes = CHUNKS_MAX * STEP_FACTOR_MAX * config.snapshot_step_bytes;
        self.pending_bytes = usize::try_from(bytes.saturating_mul(config.snapshot_pace))
            .map_or(max_bytes, |pending_bytes| pending_bytes.min(max_bytes));
    }
}

impl Replica {
    pub(crate) const fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// Requests a snapshot, which begins as soon as none is in progress.
    pub(crate) fn request_snapshot(&mut self) {
        self.snapshots.is_requested = true;
        self.raft.request_snapshot();
    }

    /// Returns true if a snapshot is requested, being encoded, or not yet durable.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshots.is_requested || self.snapshots.is_encoding() || self.status().is_saving()
    }

    /// Records that the snapshot waited for a slow receiver. A client is dropped if it holds up
    /// writes or a shutdown for too long.
    pub(crate) fn record_snapshot_delay(&mut self, front: &Frontend, delay: Duration) {
        if self.snapshot_pressure(front.env.config()) >= 1.0
            || front.lifecycle.is_closing()
            || self.clients_await_room(front)
        {
            self.snapshots.copies.record_write_delay(delay);
        }
    }

    /// Closes the channels of all copies, because the snapshot has ended.
    pub(crate) fn end_snapshot_copies(&mut self) {
        self.snapshots.copies.clear();
    }

    /// Starts encoding the current state into `chunks`. Returns its index and RDB compatibility, or
    /// `None` if the snapshot is skipped.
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
        let started = front.env.now();
        self.machine.limit_memory(front.env.config().apply_bytes_max());
        let index = self.machine.begin_snapshot();
        front.stats.record_snapshot_step(started, front.env.now());
        self.snapshots.replay_work.begin_snapshot(index, self.status().snapshot_index());
        let compatibility = RdbCompatibility::of(&self.machine);
        self.snapshots.copies.clear();
        self.record_snapshot_for_dumps(front, index, compatibility);
        front.stats.activity.saves.begin(started);
        self.raft
            .send(DriverRequest::SnapshotStarted { index, state_bytes: self.machine.used_bytes() });
        self.snapshots.output = Some(chunks);
        self.snapshots.started_notify.notify_one();
        Some((index, compatibility))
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

    /// Encodes about `bytes` of the snapshot into `chunks`. Returns the elapsed time, or `None` if
    /// the snapshot has ended.
    pub(crate) fn step_snapshot(
        &mut self,
        front: &mut Frontend,
        chunks: &mpsc::Sender<StateChunk>,
        permit: Option<mpsc::OwnedPermit<StateChunk>>,
        bytes: usize,
    ) -> Option<Duration> {
        let current = self.snapshots.output.as_ref()?;
        if !current.same_channel(chunks) {
            return Some(Duration::ZERO); // another snapshot has started
        }
        let Some(send_permit) = permit else {
            self.machine.abandon_snapshot();
            self.snapshots.output = None;
            return None;
        };
        let started = front.env.now();
        let Some(step) = self.machine.step_snapshot(bytes) else {
            tracing::info!(
                "the snapshot in progress was abandoned because a request needed its memory; starting another"
            );
            self.snapshots.output = None;
            self.snapshots.is_requested = true;
            self.raft.send(DriverRequest::Save);
            return None;
        };
        let (bytes, is_last) = match step {
            Ok(step) => step,
            Err(corruption) => {
                self.snapshots.output = None;
                self.stop(front, Err(corruption.into()));
                return None;
            }
        };
        let elapsed = front.stats.record_snapshot_step(started, front.env.now());
        if self.snapshot_pressure(front.env.config()) >= 1.0 {
            self.progress.record_progress(); // writes are waiting for this snapshot
        }
        front.stats.activity.saves.record_frozen_bytes(self.machine.frozen_bytes());
        if !bytes.is_empty() || is_last {
            let bytes = Bytes::from(bytes);
            self.snapshots.copies.send(&bytes);
            send_permit.send(StateChunk { bytes, is_last });
        }
        if is_last {
            self.snapshots.output = None;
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
            self.request_snapshot();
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
        self.request_snapshot();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_size_grows_with_write_load() {
        let config = Config::default();
        let kibibytes = |retained| {
            let mut pace = SnapshotPacer::default();
            pace.record_retained(&config, retained);
            let mut steps = vec![pace.next_step(&config) >> 10];
            while pace.pending_bytes > 0 {
                steps.push(pace.next_step(&config) >> 10);
            }
            steps
        };
        assert_eq!(kibibytes(0), [64]);
        assert_eq!(kibibytes(16 << 10), [64]);
        assert_eq!(kibibytes(100 << 10), [256, 144]);
        assert_eq!(kibibytes(u64::MAX), [256; CHUNKS_MAX]);
    }
}
