//! Writes the state down while commands go on: in steps between turns of the event loop, each small enough that no client notices,
//! and no faster than the disk takes them. What changes meanwhile is kept as it was by the state machine: the more that is, the more is
//! written at a time, and where it takes more memory than there is beside the data, the snapshot comes first.

use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_replication::api::Intake;
use steadfast_replication::storage::{PIECES_MAX, Piece};
use tokio::sync::mpsc;

use super::Snapshots;
use crate::config::Config;
use crate::frontend::Frontend;
use crate::redis_format::Reads;
use crate::replica::Replica;

/// Rest after a step, in multiples of what the step took: the event loop spends at most a quarter of its time on a snapshot, but for what
/// writes make it owe.
const REST: u32 = 3;
const REST_MIN: Duration = Duration::from_millis(1);
/// Where much is owed a step is so many times as long as usual.
const STEP_FACTOR_MAX: usize = 4;
/// After this many snapshots in a row were abandoned to free memory, writes wait until the next one is complete.
const ABANDONED_MAX: u32 = 2;

/// Decides how large the steps of a snapshot are, and how long the pauses between them.
#[derive(Default)]
pub(crate) struct Pace {
    /// The bytes to write before the next pause.
    owed: usize,
}

impl Pace {
    /// The bytes of the next step.
    pub(crate) fn next_step(&mut self, config: &Config) -> usize {
        let usual = config.snapshot_step_bytes;
        let bytes = self.owed.clamp(usual, STEP_FACTOR_MAX * usual);
        self.owed = self.owed.saturating_sub(bytes);
        bytes
    }

    /// The pause after a step that `took` this long, given [`Replica::snapshot_strain`]. `None` if the next step follows at once.
    pub(crate) fn pause(&self, took: Duration, strain: f64) -> Option<Duration> {
        (self.owed == 0).then(|| (took * REST).max(REST_MIN).mul_f64(1.0 - strain.min(1.0)))
    }

    /// Records that writes made the state keep `bytes` during a pause. Keeping a key costs several times as much as writing it: under many
    /// writes, a snapshot that took one step per pause would end up copying nearly all keys.
    pub(crate) fn note_kept(&mut self, config: &Config, bytes: u64) {
        let most = PIECES_MAX * STEP_FACTOR_MAX * config.snapshot_step_bytes;
        self.owed = usize::try_from(bytes.saturating_mul(config.snapshot_pace))
            .map_or(most, |owed| owed.min(most));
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

    /// Whether a snapshot is requested, being encoded, or not yet durable.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshots.is_requested || self.snapshots.is_encoding() || self.status().is_saving()
    }

    /// Records that the snapshot has waited for a receiver of a copy. A client that delays writes or a shutdown for long is dropped.
    pub(crate) fn note_snapshot_delay(&mut self, front: &Frontend, delay: Duration) {
        if self.snapshot_strain(front.env.config()) >= 1.0 || front.lifecycle.is_closing() {
            self.snapshots.copies.note_write_delay(delay);
        }
    }

    /// Closes the channels of all copies, because the snapshot has ended.
    pub(crate) fn end_snapshot_copies(&mut self) {
        self.snapshots.copies.clear();
    }

    /// Begins to encode the present state into `pieces`. Returns its index and which Redis can read it, unless the snapshot is skipped.
    pub(crate) fn begin_snapshot(
        &mut self,
        front: &mut Frontend,
        pieces: mpsc::Sender<Piece>,
        is_for_file: bool,
    ) -> Option<(u64, Reads)> {
        if self.proposals.parcels_inflight() > 0 {
            coverage::reached(Mark::SnapshotWhileWriting);
        }
        if self.machine.next_deadline().is_some() {
            coverage::reached(Mark::SnapshotWithDeadlines);
        }
        self.snapshots.is_requested = false;
        let is_read = is_for_file || self.snapshots.dumps.are_promised();
        if front.env.config().persistence.is_off() && !is_read {
            self.skip_snapshot(&pieces);
            return None;
        }
        let began = front.env.now();
        self.machine.limit_memory(front.env.config().apply_bytes_max());
        let index = self.machine.begin_snapshot();
        front.stats.note_snapshot_step(began, front.env.now());
        self.snapshots.replay_work.begin_snapshot(index, self.status().snapshot_index());
        let reads = Reads::of(&self.machine);
        self.snapshots.copies.clear();
        self.note_snapshot_for_dumps(front, index, reads);
        front.stats.activity.saves.begin(began);
        self.raft.send(Intake::SnapshotBegun { index });
        self.snapshots.output = Some(pieces);
        self.snapshots.begun.notify_one();
        Some((index, reads))
    }

    /// Hands replication an empty snapshot, after which it forgets its log. A node without persistence would never read a real one.
    fn skip_snapshot(&mut self, pieces: &mpsc::Sender<Piece>) {
        let index = self.machine.applied_index();
        self.snapshots.replay_work.reset();
        self.raft.send(Intake::SnapshotBegun { index });
        drop(pieces.try_send(Piece { bytes: Bytes::new(), is_last: true })); // fails only if replication has ended
    }

    /// How much of the memory is used up that what a snapshot under way keeps may take: from 1 on writes wait for it, and the nearer to
    /// that, the faster it is written. Otherwise a node whose data fill its memory would need as much again.
    pub(crate) fn snapshot_strain(&self, config: &Config) -> f64 {
        if self.snapshots.is_encoding() && self.machine.abandoned_snapshots() >= ABANDONED_MAX {
            return 1.0;
        }
        let kept = self.machine.frozen_bytes();
        let Some(limit) = config.snapshot_room_bytes().filter(|_| kept > 0) else {
            return 0.0;
        };
        let used = self.machine.used_bytes();
        kept as f64 / (limit.saturating_sub(used) as f64).max(1.0)
    }

    /// Encodes about `bytes` of the snapshot that goes into `pieces`. Returns how long that took, or `None` if the snapshot has ended.
    pub(crate) fn step_snapshot(
        &mut self,
        front: &mut Frontend,
        pieces: &mpsc::Sender<Piece>,
        room: Option<mpsc::OwnedPermit<Piece>>,
        bytes: usize,
    ) -> Option<Duration> {
        let current = self.snapshots.output.as_ref()?;
        if !current.same_channel(pieces) {
            return Some(Duration::ZERO); // another has begun meanwhile
        }
        let Some(room) = room else {
            self.machine.abandon_snapshot();
            self.snapshots.output = None;
            return None;
        };
        let began = front.env.now();
        let Some(step) = self.machine.step_snapshot(bytes) else {
            tracing::info!(
                "the snapshot in progress was abandoned because a request needed its memory; starting another"
            );
            self.snapshots.output = None;
            self.snapshots.is_requested = true;
            self.raft.send(Intake::Save);
            return None;
        };
        let (bytes, is_last) = match step {
            Ok(step) => step,
            Err(decay) => {
                self.snapshots.output = None;
                self.stop(front, Err(decay.into()));
                return None;
            }
        };
        let took = front.stats.note_snapshot_step(began, front.env.now());
        if self.snapshot_strain(front.env.config()) >= 1.0 {
            self.progress.note(); // writes are waiting for this snapshot
        }
        front.stats.activity.saves.keeps(self.machine.frozen_bytes());
        if !bytes.is_empty() || is_last {
            let bytes = Bytes::from(bytes);
            self.snapshots.copies.send(&bytes);
            room.send(Piece { bytes, is_last });
        }
        if is_last {
            self.snapshots.output = None;
            return None;
        }
        Some(took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Few writes leave steps as short as they are without any; many make them longer, and more of them, within a bound.
    #[test]
    fn steps_keep_pace_with_writes() {
        let config = Config::default();
        let kibibytes = |kept| {
            let mut pace = Pace::default();
            pace.note_kept(&config, kept);
            let mut steps = vec![pace.next_step(&config) >> 10];
            while pace.owed > 0 {
                steps.push(pace.next_step(&config) >> 10);
            }
            steps
        };
        assert_eq!(kibibytes(0), [64]);
        assert_eq!(kibibytes(16 << 10), [64]);
        assert_eq!(kibibytes(100 << 10), [256, 144]);
        assert_eq!(kibibytes(u64::MAX), [256; PIECES_MAX]);
    }
}
