//! Bounds the time of a restart. Replication takes a snapshot when the log is long. This module requests one when the log is expensive to
//! apply, however short it is, and takes a last one during a clean shutdown.

use std::time::Duration;

use steadfast_core::base::cost::INSTRUCTIONS_PER_SECOND;
use steadfast_replication::api::Intake;

use crate::frontend::Frontend;
use crate::replica::Replica;

/// The estimated instructions to write one byte of the state to a snapshot.
const SNAPSHOT_INSTRUCTIONS_PER_BYTE: u64 = 1;
/// A snapshot is due when a replay would take this much work...
const DUE_INSTRUCTIONS: u64 = 2 * INSTRUCTIONS_PER_SECOND;
/// ...plus this multiple of the snapshot's own work, so that snapshots of a large state stay a small part of all work.
const DUE_SNAPSHOT_MULTIPLE: u64 = 8;
/// A shutdown takes a snapshot if that saves this much work at the next start.
const SHUTDOWN_SAVING_INSTRUCTIONS: u64 = INSTRUCTIONS_PER_SECOND / 10;
/// A shutdown waits for a snapshot until this long after it began. `docker stop` kills the process after ten seconds.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Estimates the work, in script instructions, of replaying the log after the newest snapshot.
#[derive(Debug, Default)]
pub(super) struct ReplayWork {
    instructions: u64,
    /// The index of the snapshot that began last, and the part of `instructions` that it covers once it is durable.
    snapshot: Option<(u64, u64)>,
    shutdown: Option<Shutdown>,
}

#[derive(Debug)]
struct Shutdown {
    deadline: Duration,
    has_requested_snapshot: bool,
}

impl ReplayWork {
    /// Adds applied entries that had `payload_bytes` and whose commands cost `instructions`.
    pub(super) const fn add(&mut self, payload_bytes: usize, instructions: u64) {
        self.instructions =
            self.instructions.saturating_add(instructions.saturating_add(payload_bytes as u64));
    }

    /// Records that a snapshot of the state at `index` has begun.
    pub(super) fn begin_snapshot(&mut self, index: u64, durable_index: u64) {
        self.snapshot = Some((index, self.remaining(durable_index)));
    }

    /// Records that a snapshot has replaced the state.
    pub(super) const fn reset(&mut self) {
        (self.instructions, self.snapshot) = (0, None);
    }

    /// Records that a shutdown has begun, unless one has begun before.
    pub(super) fn begin_shutdown(&mut self, now: Duration) {
        self.shutdown.get_or_insert(Shutdown {
            deadline: now + SHUTDOWN_WAIT_MAX,
            has_requested_snapshot: false,
        });
    }

    /// The work of a replay, given the index of the newest durable snapshot.
    fn remaining(&mut self, durable_index: u64) -> u64 {
        if let Some((_, covered)) = self.snapshot.take_if(|(index, _)| *index <= durable_index) {
            self.instructions -= covered;
        }
        self.instructions
    }
}

/// Whether a running node should take a snapshot.
const fn is_due(replay_instructions: u64, state_bytes: u64, node_id: u64) -> bool {
    let limit =
        DUE_INSTRUCTIONS + DUE_SNAPSHOT_MULTIPLE * SNAPSHOT_INSTRUCTIONS_PER_BYTE * state_bytes;
    // All members count the same work. Different limits keep them from writing their snapshots at the same time.
    replay_instructions > limit / 8 * (8 + node_id.wrapping_sub(1) % 8)
}

/// Whether a snapshot during a shutdown saves more work than it costs, and is likely to finish in time.
const fn is_due_at_shutdown(replay_instructions: u64, state_bytes: u64) -> bool {
    let snapshot_instructions = SNAPSHOT_INSTRUCTIONS_PER_BYTE * state_bytes;
    replay_instructions > SHUTDOWN_SAVING_INSTRUCTIONS + snapshot_instructions
        && snapshot_instructions < SHUTDOWN_WAIT_MAX.as_secs() * INSTRUCTIONS_PER_SECOND
}

impl Replica {
    /// Requests a snapshot if the log has become expensive to replay.
    pub(crate) fn limit_replay_work(&mut self, front: &Frontend) {
        // Replication publishes a snapshot's index before it reports the end of the snapshot, so the index is read second.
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

    /// Starts the time for which a shutdown may wait for a snapshot, unless it is running already.
    pub(crate) fn begin_shutdown(&mut self, now: Duration) {
        self.snapshots.replay_work.begin_shutdown(now);
    }

    /// Whether the shutdown should keep the log open for a snapshot. Requests that snapshot, once.
    pub(crate) fn awaits_last_snapshot(&mut self, front: &Frontend) -> bool {
        if front.env.config().persistence.is_off() {
            return false;
        }
        if self.check_health().is_err() {
            return false; // a replay from the older snapshot may still give the right state
        }
        let is_saving = self.is_saving();
        let work = self.snapshots.replay_work.remaining(self.status().snapshot_index());
        let is_restoring = self.is_restoring();
        let shutdown = self.snapshots.replay_work.shutdown.as_mut();
        let Some(shutdown) = shutdown else { return false }; // the node has failed
        let is_possible =
            front.lifecycle.has_started() && !is_restoring && front.env.now() < shutdown.deadline;
        if !is_possible || !is_due_at_shutdown(work, self.machine.used_bytes()) {
            return false;
        }
        if is_saving {
            return true;
        }
        if std::mem::replace(&mut shutdown.has_requested_snapshot, true) {
            return false; // the snapshot has failed, or other nodes have written more since it began
        }
        tracing::info!("saving a snapshot to shorten the next start");
        self.raft.send(Intake::HandOver { to: None }); // clients that follow the leader need not wait for the snapshot
        self.request_snapshot();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Work counts until a snapshot that covers it is durable. A snapshot that fails covers nothing.
    #[test]
    fn only_durable_snapshots_reduce_the_work() {
        let mut work = ReplayWork::default();
        work.add(10, 90);
        work.begin_snapshot(5, 0);
        work.add(0, 20);
        assert_eq!(work.remaining(0), 120);
        work.begin_snapshot(8, 0);
        work.add(0, 3);
        work.begin_snapshot(9, 8);
        assert_eq!((work.remaining(8), work.remaining(9)), (3, 0));
    }

    /// A large state needs more work for a snapshot to be due, and a very large one never delays a shutdown.
    #[test]
    fn the_size_of_the_state_raises_the_limits() {
        let seconds = |seconds| seconds * INSTRUCTIONS_PER_SECOND;
        assert!(is_due(seconds(3), 1 << 20, 1) && !is_due(seconds(3), 1 << 30, 1));
        assert!(!is_due(seconds(3), 1 << 20, 8));
        assert!(
            is_due_at_shutdown(seconds(1), 1 << 20) && !is_due_at_shutdown(seconds(1), 500 << 20)
        );
        assert!(!is_due_at_shutdown(seconds(1000), 10 << 30));
    }
}
