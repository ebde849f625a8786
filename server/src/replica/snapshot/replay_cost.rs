//! Bounds the restart time. The replication layer takes a snapshot when the log gets long. This
//! module also requests one when even a short log would be expensive to replay, and takes a final
//! snapshot during a clean shutdown.

use std::time::Duration;

use steadfast_core::base::cost::INSTRUCTIONS_PER_SECOND;

/// The estimated number of instructions needed to write one byte of the state to a snapshot.
const SNAPSHOT_INSTRUCTIONS_PER_BYTE: u64 = 1;
/// The fixed part of the replay cost at which a snapshot becomes due.
const DUE_INSTRUCTIONS: u64 = 2 * INSTRUCTIONS_PER_SECOND;
/// The threshold also includes the snapshot's own cost times this factor, so that snapshotting a
/// large state remains a small fraction of the total work.
const DUE_SNAPSHOT_MULTIPLE: u64 = 8;
/// A snapshot is taken at shutdown if it saves at least this much work at the next startup.
const SHUTDOWN_SAVING_INSTRUCTIONS: u64 = INSTRUCTIONS_PER_SECOND / 10;
/// A save also stores its snapshot if the replay costs more than `1 / SAVE_DIVISOR` of it, or if the
/// state is smaller than `SMALL_STATE_BYTES`.
const SAVE_DIVISOR: u64 = 4;
const SMALL_STATE_BYTES: u64 = 4 << 20;
/// The maximum time to wait for a snapshot, measured from the start of the shutdown. `docker stop`
/// kills the process after ten seconds.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Estimates the work, in script instructions, of replaying the log after the newest snapshot.
#[derive(Debug, Default)]
pub(super) struct ReplayWork {
    instructions: u64,
    /// `(index, covered)` for the most recently started snapshot. Once the snapshot is durable,
    /// `covered` is subtracted from `instructions`.
    snapshot: Option<(u64, u64)>,
    /// When a shutdown stops waiting for a snapshot. `None` until the shutdown begins.
    shutdown_deadline: Option<Duration>,
    has_claimed_shutdown_snapshot: bool,
}

impl ReplayWork {
    /// Adds the size and instruction cost of applied entries.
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

    /// Starts the shutdown deadline, unless it is already set.
    pub(super) fn begin_shutdown(&mut self, now: Duration) {
        self.shutdown_deadline.get_or_insert(now + SHUTDOWN_WAIT_MAX);
    }

    /// Returns the replay work, given the index of the newest durable snapshot.
    pub(super) fn remaining(&mut self, durable_index: u64) -> u64 {
        if let Some((_, covered)) = self.snapshot.take_if(|(index, _)| *index <= durable_index) {
            self.instructions -= covered;
        }
        self.instructions
    }

    /// Returns whether a shutdown has begun, and may still wait for a snapshot.
    pub(super) fn may_wait_at_shutdown(&self, now: Duration) -> bool {
        self.shutdown_deadline.is_some_and(|deadline| now < deadline)
    }

    /// Returns true on the first call.
    pub(super) fn claim_shutdown_snapshot(&mut self) -> bool {
        !std::mem::replace(&mut self.has_claimed_shutdown_snapshot, true)
    }
}

/// Returns true if a running node should take a snapshot.
pub(super) const fn is_due(replay_instructions: u64, state_bytes: u64, node_id: u64) -> bool {
    let limit =
        DUE_INSTRUCTIONS + DUE_SNAPSHOT_MULTIPLE * SNAPSHOT_INSTRUCTIONS_PER_BYTE * state_bytes;
    // All members compute the same replay cost. Staggering the limits keeps them from writing their
    // snapshots at the same time.
    replay_instructions > limit / 8 * (8 + node_id.wrapping_sub(1) % 8)
}

/// Returns true if a snapshot that is encoded for an RDB file is worth writing a second time.
pub(super) const fn is_due_with_save(replay_instructions: u64, state_bytes: u64) -> bool {
    state_bytes < SMALL_STATE_BYTES
        || replay_instructions > SNAPSHOT_INSTRUCTIONS_PER_BYTE * state_bytes / SAVE_DIVISOR
}

/// Returns true if a snapshot at shutdown saves more work than it costs, and is likely to finish in
/// time.
pub(super) const fn is_due_at_shutdown(replay_instructions: u64, state_bytes: u64) -> bool {
    let snapshot_instructions = SNAPSHOT_INSTRUCTIONS_PER_BYTE * state_bytes;
    replay_instructions > SHUTDOWN_SAVING_INSTRUCTIONS + snapshot_instructions
        && snapshot_instructions < SHUTDOWN_WAIT_MAX.as_secs() * INSTRUCTIONS_PER_SECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replay work is counted until a snapshot that covers it is durable. A failed snapshot does
    /// not reduce the estimate.
    #[test]
    fn only_durable_snapshots_reduce_replay_work() {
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

    /// The larger the state, the more replay work it takes to trigger a snapshot. A very large
    /// state never delays a shutdown.
    #[test]
    fn larger_state_raises_snapshot_thresholds() {
        let seconds = |seconds| seconds * INSTRUCTIONS_PER_SECOND;
        assert!(is_due(seconds(3), 1 << 20, 1) && !is_due(seconds(3), 1 << 30, 1));
        assert!(!is_due(seconds(3), 1 << 20, 8));
        assert!(
            is_due_at_shutdown(seconds(1), 1 << 20) && !is_due_at_shutdown(seconds(1), 500 << 20)
        );
        assert!(!is_due_at_shutdown(seconds(1000), 10 << 30));
    }
}
