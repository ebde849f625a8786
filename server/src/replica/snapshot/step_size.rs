//! The size and the cost of a snapshot's steps. Writes make them larger, so that the snapshot finishes before
//! the log or the retained data has grown by much.

use steadfast_replication::storage::CHUNKS_MAX;

use crate::config::Config;

/// The maximum step size while catching up, as a multiple of the normal size.
const STEP_FACTOR_MAX: usize = 4;
/// A higher weight would let the pauses of a busy node stretch a save to many minutes.
const WEIGHT_MAX: u64 = 5;

/// Returns the CPU time of a step for an RDB file, as a multiple of that without compression. The
/// file's writer expands each compressed string, and compresses it again.
pub(super) fn file_step_weight(stored_bytes: u64, saved_bytes: u64) -> u32 {
    (1 + 3 * saved_bytes / stored_bytes.max(1)).min(WEIGHT_MAX) as u32
}

#[derive(Debug, Default)]
pub(super) struct StepSize {
    /// The bytes to write before the next pause.
    pending_bytes: usize,
    /// The retained and the applied bytes when the last pause began.
    paused_at: Option<(u64, u64)>,
}

impl StepSize {
    /// Returns the size of the next step, in bytes.
    pub(super) fn next_step(&mut self, config: &Config) -> usize {
        let normal_bytes = config.snapshot_step_bytes;
        let bytes = self.pending_bytes.clamp(normal_bytes, STEP_FACTOR_MAX * normal_bytes);
        self.pending_bytes = self.pending_bytes.saturating_sub(bytes);
        bytes
    }

    pub(super) const fn is_catching_up(&self) -> bool {
        self.pending_bytes > 0
    }

    /// Takes the bytes that are retained for the snapshot, and those that the node has applied.
    pub(super) const fn begin_pause(&mut self, totals: (u64, u64)) {
        self.paused_at = Some(totals);
    }

    /// Makes the next steps catch up with the writes since [`Self::begin_pause`].
    pub(super) fn end_pause(&mut self, config: &Config, (retained, applied): (u64, u64)) {
        if let Some(before) = self.paused_at.take() {
            self.catch_up(config, retained.saturating_sub(before.0).max(applied - before.1));
        }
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
    fn weight_grows_with_the_bytes_that_compression_saves() {
        let sizes = [(0, 0), (100, 0), (100, 70), (100, 180), (100, 1500)];
        assert_eq!(sizes.map(|(stored, saved)| file_step_weight(stored, saved)), [1, 1, 3, 5, 5]);
    }

    #[test]
    fn step_size_grows_with_write_load() {
        let config = Config::default();
        let kibibytes = |retained| {
            let mut pace = StepSize::default();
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
