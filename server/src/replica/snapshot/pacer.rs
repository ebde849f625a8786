//! Chooses the size of a snapshot's steps, and the pauses between them.
//!
//! A snapshot runs at full speed while there is room for it. It pauses while clients send commands,
//! and while the process is close to its CPU quota. Writes speed it up again, so that it finishes
//! before the log or the retained data has grown by much.

use std::time::Duration;

use steadfast_replication::storage::CHUNKS_MAX;

use crate::config::Config;
use crate::frontend::Frontend;
use crate::replica::Replica;
use crate::stats::Counter;

/// The pause for a step that may have delayed a command, as a multiple of its duration. A busy event
/// loop thus spends at most a quarter of its time on a snapshot, unless writes force it to catch up.
const PAUSE_FACTOR: u32 = 3;
/// Shorter pauses are added up, because a timer takes at least this long.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The maximum step size while catching up, as a multiple of the normal size.
const STEP_FACTOR_MAX: usize = 4;

/// The pace of one snapshot.
#[derive(Default)]
pub(crate) struct SnapshotPacer {
    /// The bytes to write before the next pause.
    pending_bytes: usize,
    /// The pause for clients that has not been taken yet.
    pending_pause: Duration,
    /// The totals when the last pause began.
    commands: u64,
    frozen_bytes: u64,
    applied_bytes: u64,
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
    pub(crate) fn begin_pause(
        &mut self,
        front: &Frontend,
        replica: &Replica,
        step: Duration,
    ) -> Option<Duration> {
        if self.pending_bytes > 0 {
            return None;
        }
        self.frozen_bytes = replica.machine.frozen_bytes();
        self.applied_bytes = replica.snapshots.applied_bytes;
        // During a shutdown, there is no need to pause for clients. Evicted keys free their memory
        // only once the snapshot has written them.
        if front.lifecycle.is_closing() || replica.clients_await_room(front) {
            return Some(Duration::ZERO);
        }
        let commands = front.stats.counters.get(Counter::CommandsReceived);
        let mut pause = front.env.process().pause_for_cpu_quota();
        if std::mem::replace(&mut self.commands, commands) != commands {
            self.pending_pause += step * PAUSE_FACTOR;
        }
        if pause.max(self.pending_pause) >= PAUSE_MIN {
            pause = pause.max(std::mem::take(&mut self.pending_pause));
        }
        Some(pause.mul_f64(1.0 - replica.snapshot_pressure(front.env.config()).min(1.0)))
    }

    /// Makes the next steps catch up with the writes of the pause that has just ended.
    pub(crate) fn end_pause(&mut self, config: &Config, replica: &Replica) {
        let retained = replica.machine.frozen_bytes().saturating_sub(self.frozen_bytes);
        self.catch_up(config, retained.max(replica.snapshots.applied_bytes - self.applied_bytes));
    }

    /// Schedules the steps for `bytes` that were retained or logged. Retaining a key costs several
    /// times as much as encoding it. Under heavy writes, a snapshot that took only one step per pause
    /// would end up copying nearly all keys.
    fn catch_up(&mut self, config: &Config, bytes: u64) {
        let max_bytes = CHUNKS_MAX * STEP_FACTOR_MAX * config.snapshot_step_bytes;
        self.pending_bytes = usize::try_from(bytes.saturating_mul(config.snapshot_pace))
            .map_or(max_bytes, |pending_bytes| pending_bytes.min(max_bytes));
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
            pace.catch_up(&config, retained);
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
