//! Decides when to take a snapshot and how much log to keep.

use raft::Storage as _;
use raft::eraftpb::Entry;
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::consensus::Consensus;
use super::hold::Holds;
use super::io::Output;
use super::marks;
use super::peers::Peers;
use super::repair::Repair;
use super::writes::Writes;
use crate::types::SnapshotMeta;

/// Ticks to wait before retrying a snapshot that failed or did not free enough disk space.
const SNAPSHOT_RETRY_TICKS: u64 = 100;
/// The maximum amount of log retained for connected members that are lagging, in multiples of
/// `snapshot_log_bytes`.
const CONNECTED_TAIL_SNAPSHOTS: u64 = 4;
/// The maximum snapshot interval, in multiples of `snapshot_log_bytes`. At startup, a node may have
/// to replay this much log and keep all of its segments open.
const GROWTH_MAX: u64 = 16;
/// The log may use `1 / FREE_SPACE_DIVISOR` of the disk space that would remain after another
/// snapshot. The rest is headroom: the next snapshot may be larger, and the log keeps growing while
/// the snapshot is written.
const FREE_SPACE_DIVISOR: u64 = 4;
/// The disk space of an append besides its entries. With small writes, it is a large part of the
/// log.
const RECORD_BYTES: u64 = 64;
/// The log writer seals a log that has been idle for about `IDLE_TICKS`, which fills up a sector.
const SEAL_BYTES: u64 = 384;
const IDLE_TICKS: u64 = 4;

/// The size of the log, and the state of the local snapshot.
#[derive(Default)]
pub(super) struct Compaction {
    /// Bytes of log written since the last snapshot.
    log_bytes: u64,
    /// How many of those bytes the snapshot in progress will cover.
    log_bytes_covered: u64,
    /// The tick of the last append.
    appended_at: u64,
    /// The free disk space when the last snapshot was saved, or 0 if none was saved since startup.
    free_bytes: u64,
    taking_snapshot: bool,
    /// Whether a snapshot is needed regardless of the log's size.
    snapshot_requested: bool,
    /// After a failed snapshot, the earliest tick at which to retry.
    snapshot_retry_at: u64,
    /// After a snapshot that left the disk full, the earliest tick for another while it stays full.
    full_disk_retry_at: u64,
    /// Compaction keeps no entry up to this index, not even for a lagging member.
    purge_index: u64,
}

impl Compaction {
    pub(super) fn new(log_bytes: u64) -> Self {
        Self { log_bytes, ..Self::default() }
    }

    pub(super) const fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    pub(super) const fn set_free_bytes(&mut self, bytes: u64) {
        self.free_bytes = bytes;
    }

    pub(super) const fn begin_purge(&mut self, index: u64) {
        self.purge_index = index;
    }

    /// Requests a snapshot regardless of the log's size.
    pub(super) const fn request_snapshot(&mut self) {
        self.snapshot_requested = true;
    }

    /// Counts the disk space of an append of at least one entry.
    pub(super) fn on_append(&mut self, raft: &Consensus, entries: &[Entry]) {
        let now = raft.ticks();
        let was_idle = now >= std::mem::replace(&mut self.appended_at, now) + IDLE_TICKS;
        self.log_bytes += RECORD_BYTES + if was_idle { SEAL_BYTES } else { 0 };
        self.log_bytes += entries.iter().map(|entry| entry.data.len() as u64 + 32).sum::<u64>();
    }

    /// Records that a snapshot from the leader has replaced the log.
    pub(super) const fn on_install(&mut self) {
        self.log_bytes = 0;
    }

    /// Starts a snapshot if one is due. Runs at the end of each iteration.
    pub(super) fn flush(
        &mut self,
        raft: &mut Consensus,
        writes: &Writes,
        repair: &Repair,
        holds: &Holds,
    ) {
        self.snapshot_requested |= raft.store().take_snapshot_request();
        let is_due = self.is_snapshot_due(raft, writes, repair, holds);
        let may_retry = raft.ticks() >= self.snapshot_retry_at
            && (raft.ticks() >= self.full_disk_retry_at || !writes.is_disk_full());
        if is_due && !self.taking_snapshot && may_retry {
            (self.taking_snapshot, self.snapshot_requested) = (true, false);
            raft.emit(Output::TakeSnapshot);
        }
    }

    /// Returns whether a snapshot should be taken now. On a full disk, a snapshot may free space by
    /// allowing the log to be deleted.
    fn is_snapshot_due(
        &self,
        raft: &Consensus,
        writes: &Writes,
        repair: &Repair,
        holds: &Holds,
    ) -> bool {
        if !repair.allows_snapshot(writes.is_disk_full())
            || !holds.allows_snapshot(raft.applied_index())
        {
            return false;
        }
        let is_long = self.log_bytes > self.snapshot_threshold(raft) || writes.is_disk_full();
        let (applied, saved) = (raft.applied_index(), raft.snapshot_index());
        // A new member must get a snapshot instead of cancelled requests, which it would run.
        let has_cancelled = saved < holds.cancelled_at();
        (is_long || has_cancelled) && applied > saved
            || self.snapshot_requested && applied >= saved.max(1)
    }

    /// Returns the log size in bytes at which this node takes a snapshot. The members' thresholds
    /// are staggered by 1/8 of the interval. Otherwise, all members would take their snapshots at
    /// the same time and delay the quorum.
    fn snapshot_threshold(&self, raft: &Consensus) -> u64 {
        let own_id = raft.id();
        let lower_ids = raft.tracker().iter().filter(|(id, _)| **id < own_id).count() as u64;
        self.snapshot_interval_bytes(raft) / 8 * (8 + lower_ids % 8)
    }

    /// Returns the snapshot interval in bytes of log. Scaling the interval with the size of the
    /// state ensures that snapshots use no more disk bandwidth than the log (Raft thesis, section
    /// 5.1.2). The interval is not scaled after a membership change, because at startup the node
    /// would have to keep every entry that follows the change in memory.
    fn snapshot_interval_bytes(&self, raft: &Consensus) -> u64 {
        let (min_bytes, last) = (raft.config().snapshot_log_bytes, raft.snapshot_bytes());
        if !raft.config().snapshot_log_grows || raft.store().has_membership_changed() {
            return min_bytes;
        }
        let free_share = self.free_bytes.saturating_sub(last) / FREE_SPACE_DIVISOR;
        last.min(free_share).clamp(min_bytes, min_bytes.saturating_mul(GROWTH_MAX))
    }

    pub(super) const fn is_taking_snapshot(&self) -> bool {
        self.taking_snapshot
    }

    /// Handles the start of a local snapshot at `index` by asking the driver to save it.
    pub(super) fn on_snapshot_started(
        &mut self,
        raft: &mut Consensus,
        peers: &Peers,
        holds: &Holds,
        index: u64,
    ) {
        assert!(index <= raft.delivered(), "a snapshot holds only delivered entries");
        let store = raft.store();
        let Ok(term) = store.term(index) else {
            self.taking_snapshot = false;
            raft.emit(Output::AbandonSnapshot);
            return;
        };
        let members_at = if is_injected(Canary::SnapshotHasStaleMembers) { 0 } else { index };
        let membership = store.membership_at(members_at).clone();
        let meta = SnapshotMeta { index, term, membership, bytes: 0, checksum: 0 };
        let compact_to = self.compaction_index(raft, peers, holds, index);
        assert!(compact_to <= index, "compaction keeps the entries after the snapshot");
        self.log_bytes_covered = self.log_bytes;
        raft.emit(Output::SaveSnapshot { meta, compact_to });
    }

    /// Returns the index up to which the log may be compacted once the snapshot at `index` is
    /// durable. A tail of the log is always retained. A leader retains a longer tail for active
    /// members that are lagging, so that they do not need repeated snapshots under load. The tail
    /// never includes purged entries.
    fn compaction_index(&self, raft: &Consensus, peers: &Peers, holds: &Holds, index: u64) -> u64 {
        let store = raft.store();
        let is_leader = raft.is_leader() && !is_injected(Canary::CompactionIgnoresFollowers);
        let active_members =
            raft.tracker().iter().filter(|(id, _)| is_leader && peers.is_active(raft, **id));
        let match_indexes =
            active_members.map(|(_, progress)| progress.matched.max(progress.pending_snapshot));
        let needed = match_indexes.min().unwrap_or(index);
        let kept_max = raft.config().snapshot_log_bytes * CONNECTED_TAIL_SNAPSHOTS;
        let (mut kept, mut first) = (0, index);
        for (start, end, bytes) in store.sizes(index) {
            kept += bytes;
            if kept > raft.config().tail_bytes && (end <= needed || kept > kept_max) {
                break;
            }
            first = start - 1;
        }
        // No member may receive purged data, or cancelled requests, which it would run.
        first.max(self.purge_index.max(holds.cancelled_at()).min(index))
    }

    /// Handles a local snapshot that was superseded by one from the leader.
    pub(super) const fn on_snapshot_abandoned(&mut self) {
        self.taking_snapshot = false;
    }

    /// Schedules a retry after a snapshot could not be saved.
    pub(super) fn on_snapshot_failed(&mut self, raft: &Consensus) {
        self.taking_snapshot = false;
        self.snapshot_retry_at = raft.ticks() + SNAPSHOT_RETRY_TICKS;
    }

    /// Compacts the log after a snapshot has become durable. Entries up to `compacted_to` are
    /// already deleted from disk.
    pub(super) fn on_snapshot_saved(
        &mut self,
        raft: &mut Consensus,
        writes: &Writes,
        peers: &Peers,
        holds: &Holds,
        meta: SnapshotMeta,
        compacted_to: u64,
    ) {
        self.taking_snapshot = false;
        self.full_disk_retry_at =
            if writes.is_disk_full() { raft.ticks() + SNAPSHOT_RETRY_TICKS } else { 0 };
        if meta.index < raft.snapshot_index() {
            // A snapshot from the leader was installed while the local snapshot was being saved, so
            // the log no longer reaches back to the local snapshot's index.
            coverage::reached(Mark::SnapshotSuperseded);
            return;
        }
        // Raft may still read entries that have not been reported as applied.
        let compact_to =
            self.compaction_index(raft, peers, holds, meta.index).min(raft.applied_index());
        let store = raft.store_mut();
        store.mark_deleted(compacted_to);
        store.set_snapshot(meta);
        store.compact(compact_to);
        self.log_bytes = self.log_bytes.saturating_sub(self.log_bytes_covered);
        marks::after_compaction(&raft.raw().raft, compact_to);
    }
}
