//! Decides when to sync the log if replies do not wait for it (`Fsync::EverySecond`, `Fsync::No`).
//!
//! These syncs run in the background and block neither appends nor the event loop. With
//! `EverySecond` they run twice a second, so that no write stays unsynced for more than a second.
//! In both modes a sync also starts after a few megabytes. That threshold shrinks toward the end of
//! a segment, because appends wait for the final sync of a full segment.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::syncer::SyncResult;
use crate::storage::config::Fsync;

const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum age of an unsynced write. Once a write is older than this, further writes wait for a
/// sync.
const UNSYNCED_AGE_MAX: Duration = Duration::from_secs(1);
/// A sync starts when the number of unsynced bytes reaches a threshold. The threshold is the
/// segment's remaining space, clamped to this range.
const SYNC_THRESHOLD_BYTES: RangeInclusive<u64> = 128 << 10..=4 << 20;

/// Tracks the writes that are not known to be durable.
#[derive(Debug)]
pub(super) struct UnsyncedWrites {
    fsync: Fsync,
    /// The time of the oldest write that no sync covers yet, and the total size of such writes.
    since: Option<Instant>,
    bytes: u64,
    /// Whether a sync should start as soon as possible.
    is_urgent: bool,
    pending: Option<PendingSync>,
}

/// A sync in progress.
#[derive(Debug)]
pub(super) struct PendingSync {
    /// The last group that the sync covers.
    pub(super) group: u64,
    /// The time of the oldest write that the sync covers.
    since: Instant,
    pub(super) synced: oneshot::Receiver<SyncResult>,
}

impl UnsyncedWrites {
    pub(super) const fn new(fsync: Fsync) -> Self {
        Self { fsync, since: None, bytes: 0, is_urgent: false, pending: None }
    }

    /// Records a write of `bytes` that leaves `remaining` bytes free in the segment.
    pub(super) fn record_write(&mut self, bytes: u64, remaining: u64) {
        if self.fsync != Fsync::Always {
            self.since.get_or_insert_with(Instant::now);
            self.bytes += bytes;
            self.is_urgent |= self.bytes
                >= remaining.clamp(*SYNC_THRESHOLD_BYTES.start(), *SYNC_THRESHOLD_BYTES.end());
        }
    }

    /// Requests an early sync of all unsynced writes.
    pub(super) const fn request_sync(&mut self) {
        self.is_urgent = self.since.is_some();
    }

    /// Returns when the next sync should start. Only one sync runs at a time.
    pub(super) fn due(&self) -> Option<Instant> {
        let since = self.since.filter(|_| self.pending.is_none())?;
        if self.is_urgent {
            return Some(since);
        }
        (self.fsync == Fsync::EverySecond).then(|| since + SYNC_INTERVAL)
    }

    /// Returns whether a sync must finish before the next write.
    pub(super) fn is_overdue(&self) -> bool {
        let oldest = self.pending.as_ref().map(|pending| pending.since).or(self.since);
        self.fsync == Fsync::EverySecond
            && oldest.is_some_and(|since| since.elapsed() >= UNSYNCED_AGE_MAX)
    }

    /// Starts tracking a sync of all groups up to `group`. Returns the sender for its result.
    pub(super) fn begin(&mut self, group: u64) -> oneshot::Sender<SyncResult> {
        let (sender, synced) = oneshot::channel();
        let since = self.since.take().unwrap_or_else(Instant::now);
        (self.bytes, self.is_urgent) = (0, false);
        self.pending = Some(PendingSync { group, since, synced });
        sender
    }

    pub(super) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Returns the sync in progress.
    pub(super) const fn pending(&mut self) -> &mut Option<PendingSync> {
        &mut self.pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a small amount of data is unsynced when a segment fills up, at the cost of a few extra
    /// syncs.
    #[tokio::test]
    async fn syncs_are_more_frequent_near_segment_end() {
        let (mut unsynced, mut syncs) = (UnsyncedWrites::new(Fsync::No), 0);
        for groups_left in (1..3950).rev() {
            unsynced.record_write(4096, groups_left * 4096);
            if unsynced.due().is_some() {
                drop(unsynced.begin(0));
                *unsynced.pending() = None;
                syncs += 1;
            }
        }
        assert!(
            unsynced.bytes < *SYNC_THRESHOLD_BYTES.start() && syncs < 10,
            "{} {syncs}",
            unsynced.bytes
        );
    }
}
