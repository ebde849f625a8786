//! Statistics of this node's snapshots: when the current one began, and how long the last one took.

use std::time::Duration;

/// Statistics of the snapshots of this node.
#[derive(Debug, Default)]
pub(crate) struct SaveStats {
    /// The number of snapshots that became durable.
    pub(crate) count: u64,
    /// Whether the last snapshot failed.
    pub(crate) has_failed: bool,
    /// The duration of the last successful snapshot.
    pub(crate) last_duration: Option<Duration>,
    /// When the snapshot in progress began, on the monotonic clock.
    pub(crate) began: Option<Duration>,
    /// When the last snapshot became durable, as reported by the replication layer.
    last_save_ms: u64,
    /// The peak copy-on-write bytes of the newest snapshot and of the one before it.
    peak_frozen_bytes: [u64; 2],
}

impl SaveStats {
    /// Records the start of a snapshot.
    pub(crate) fn begin(&mut self, now: Duration) {
        self.began = Some(now);
    }

    /// Records the start of any copy-on-write, including one that is only for the RDB file.
    pub(crate) fn reset_frozen_bytes(&mut self) {
        self.peak_frozen_bytes = [0, self.peak_frozen_bytes[0]];
    }

    /// Records how many bytes the state currently retains for the snapshot.
    pub(crate) fn record_frozen_bytes(&mut self, bytes: u64) {
        self.peak_frozen_bytes[0] = self.peak_frozen_bytes[0].max(bytes);
    }

    /// Returns the peak retained bytes of the snapshot in progress and of the last finished one.
    pub(crate) fn peak_frozen_bytes(&self, is_encoding: bool) -> (u64, u64) {
        if is_encoding {
            (self.peak_frozen_bytes[0], self.peak_frozen_bytes[1])
        } else {
            (0, self.peak_frozen_bytes[0])
        }
    }

    /// Checks whether the snapshot in progress has become durable or was abandoned.
    pub(crate) fn update(&mut self, is_saving: bool, last_save_ms: u64, now: Duration) {
        if is_saving {
            return;
        }
        let Some(began) = self.began.take() else { return };
        self.has_failed = last_save_ms == self.last_save_ms;
        if !self.has_failed {
            self.last_save_ms = last_save_ms;
            self.count += 1;
            self.last_duration = Some(now.saturating_sub(began));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_durable_snapshots_count() {
        let at = Duration::from_secs;
        let mut saves = SaveStats::default();
        saves.begin(at(1));
        saves.update(true, 0, at(2));
        saves.record_frozen_bytes(300);
        saves.record_frozen_bytes(200);
        assert_eq!((saves.count, saves.peak_frozen_bytes(true)), (0, (300, 0)));
        saves.update(false, 9, at(4));
        assert_eq!(saves.count, 1);
        assert_eq!(
            (saves.last_duration, saves.began, saves.has_failed),
            (Some(at(3)), None, false)
        );
        saves.begin(at(5));
        saves.update(false, 9, at(6));
        assert_eq!((saves.count, saves.has_failed), (1, true));
    }
}
