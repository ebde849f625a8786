//! Writes the state down while commands go on: in steps between turns of the event loop, each small enough that no client notices,
//! and no faster than the disk takes them. What changes meanwhile is kept as it was by the state machine: the more that is, the more is
//! written at a time, and where it takes more memory than there is beside the data, the snapshot comes first.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::coverage::{self, Mark};
use steadfast_replication::api::Intake;
use steadfast_replication::ports::Clock;
use steadfast_replication::storage::{PIECES_MAX, Piece};
use tokio::sync::{Notify, mpsc};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::receivers;
use crate::config::Config;
use crate::event_loop::{SharedShell, Shell};
use crate::redis_format::Reads;

/// Rest after a step, in multiples of what the step took: the event loop spends at most a quarter of its time on a snapshot, but for what
/// writes make it owe.
const REST: u32 = 3;
const REST_MIN: Duration = Duration::from_millis(1);
/// Where much is owed a step is so many times as long as usual.
const STEP_FACTOR_MAX: usize = 4;
/// After this many snapshots in a row were abandoned to free memory, writes wait until the next one is complete.
const ABANDONED_MAX: u32 = 2;

/// Writes one snapshot after another, as they begin.
pub(crate) async fn write<C: Clock>(shell: SharedShell<C>, begun: Rc<Notify>) {
    loop {
        begun.notified().await;
        let mut owed = 0;
        loop {
            let Some(pieces) = shell.borrow().snapshot.clone() else { break };
            receivers::wait_for_capacity(&shell).await;
            let room = pieces.clone().reserve_owned().await;
            let bytes = next_step(&shell.borrow().config, &mut owed);
            let took = shell.borrow_mut().step_snapshot(&pieces, room.ok(), bytes);
            shell.borrow_mut().reclaim(); // what was kept for it, and is written
            let strain = shell.borrow().snapshot_strain();
            shell.borrow().wakes.snapshot_stepped.notify_one();
            if shell.borrow().batches.has_waiting() {
                shell.borrow().wakes.flush.notify_one(); // they may have waited for this step
            }
            let Some(took) = took else { break };
            if owed > 0 {
                continue;
            }
            let kept = shell.borrow().machine.frozen_bytes();
            let strain = if shell.borrow().closing { 1.0 } else { strain }; // no client needs the pause
            match (took * REST).max(REST_MIN).mul_f64(1.0 - strain.min(1.0)) {
                Duration::ZERO => yield_now().await,
                rest => sleep(rest).await,
            }
            let shell = shell.borrow();
            owed = owed_for(&shell.config, shell.machine.frozen_bytes().saturating_sub(kept));
        }
        shell.borrow_mut().snapshot_copies.clear();
    }
}

/// Bytes that are written without a rest, because so many were kept in the last one. To keep a key costs several times what it costs to
/// write it: under many writes a snapshot that takes a step a turn would end with nearly all of them copied.
fn owed_for(config: &Config, kept: u64) -> usize {
    let most = PIECES_MAX * STEP_FACTOR_MAX * config.snapshot_step_bytes;
    usize::try_from(kept.saturating_mul(config.snapshot_pace)).map_or(most, |owed| owed.min(most))
}

/// Bytes of the next step, which are taken off what is owed.
fn next_step(config: &Config, owed: &mut usize) -> usize {
    let usual = config.snapshot_step_bytes;
    let bytes = (*owed).clamp(usual, STEP_FACTOR_MAX * usual);
    *owed = owed.saturating_sub(bytes);
    bytes
}

/// Waits until the next entries may change the state: where memory is short, each of them comes behind the next step of the snapshot.
pub(crate) async fn come_first<C: Clock>(shell: &SharedShell<C>, stepped: &Notify) {
    while shell.borrow().snapshot_strain() >= 1.0 {
        stepped.notified().await;
    }
}

impl<C: Clock> Shell<C> {
    /// Begins to write down the state as it is now.
    pub(crate) fn begin_snapshot(&mut self, pieces: mpsc::Sender<Piece>) {
        if self.batches.parcels_inflight() > 0 {
            coverage::reached(Mark::SnapshotWhileWriting);
        }
        if self.machine.next_deadline().is_some() {
            coverage::reached(Mark::SnapshotWithDeadlines);
        }
        self.save_asked = false;
        let is_read = self.rdb_saves.awaits_snapshot() || self.dumps.are_promised();
        if self.config.persistence.is_off() && !is_read {
            return self.skip_snapshot(&pieces);
        }
        let began = self.clock.monotonic();
        self.machine.limit_memory(self.config.apply_bytes_max());
        let index = self.machine.begin_snapshot();
        self.note_step(began);
        self.replay_work.begin_snapshot(index, self.status.snapshot_index());
        let reads = Reads::of(&self.machine);
        self.snapshot_copies.clear();
        self.copy_snapshot_to_file(index, reads);
        self.note_snapshot_for_dumps(index, reads);
        self.activity.saves.begin(began);
        self.send(Intake::SnapshotBegun { index });
        self.snapshot = Some(pieces);
        self.wakes.snapshot.notify_one();
    }

    /// Hands replication an empty snapshot, after which it forgets its log. A node without persistence would never read a real one.
    fn skip_snapshot(&mut self, pieces: &mpsc::Sender<Piece>) {
        let index = self.machine.applied_index();
        self.replay_work.reset();
        self.send(Intake::SnapshotBegun { index });
        drop(pieces.try_send(Piece { bytes: Bytes::new(), is_last: true })); // fails only if replication has ended
    }

    /// How much of the memory is used up that what a snapshot under way keeps may take: from 1 on writes wait for it, and the nearer to
    /// that, the faster it is written. Otherwise a node whose data fill its memory would need as much again.
    pub(crate) fn snapshot_strain(&self) -> f64 {
        if self.snapshot.is_some() && self.machine.abandoned_snapshots() >= ABANDONED_MAX {
            return 1.0;
        }
        let kept = self.machine.frozen_bytes();
        let Some(limit) = self.config.snapshot_room_bytes().filter(|_| kept > 0) else {
            return 0.0;
        };
        let used = self.machine.used_bytes();
        kept as f64 / (limit.saturating_sub(used) as f64).max(1.0)
    }

    /// One step of the snapshot that goes into `pieces`; answers what it took, or none at the end, or if that one is of no use any more.
    fn step_snapshot(
        &mut self,
        pieces: &mpsc::Sender<Piece>,
        room: Option<mpsc::OwnedPermit<Piece>>,
        bytes: usize,
    ) -> Option<Duration> {
        let current = self.snapshot.as_ref()?;
        if !current.same_channel(pieces) {
            return Some(Duration::ZERO); // another has begun meanwhile
        }
        let Some(room) = room else {
            self.machine.abandon_snapshot();
            self.snapshot = None;
            return None;
        };
        let began = self.clock.monotonic();
        let Some(step) = self.machine.step_snapshot(bytes) else {
            tracing::info!(
                "the snapshot in progress was abandoned because a request needed its memory; starting another"
            );
            self.snapshot = None;
            self.save_asked = true;
            self.send(Intake::Save);
            return None;
        };
        let (bytes, is_last) = match step {
            Ok(step) => step,
            Err(decay) => {
                self.snapshot = None;
                self.decayed(decay);
                return None;
            }
        };
        let took = self.note_step(began);
        self.note_snapshot_progress();
        self.activity.saves.keeps(self.machine.frozen_bytes());
        if !bytes.is_empty() || is_last {
            let bytes = Bytes::from(bytes);
            self.snapshot_copies.send(&bytes);
            room.send(Piece { bytes, is_last });
        }
        if is_last {
            self.snapshot = None;
            return None;
        }
        Some(took)
    }

    pub(crate) fn note_step(&mut self, began: Duration) -> Duration {
        let now = self.clock.monotonic();
        let took = now.saturating_sub(began);
        self.activity.note_event("snapshot-step", took, now);
        self.figures.snapshot_step_max = self.figures.snapshot_step_max.max(took);
        took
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
            let mut owed = owed_for(&config, kept);
            let mut steps = vec![next_step(&config, &mut owed) >> 10];
            while owed > 0 {
                steps.push(next_step(&config, &mut owed) >> 10);
            }
            steps
        };
        assert_eq!(kibibytes(0), [64]);
        assert_eq!(kibibytes(16 << 10), [64]);
        assert_eq!(kibibytes(100 << 10), [256, 144]);
        assert_eq!(kibibytes(u64::MAX), [256; PIECES_MAX]);
    }
}
