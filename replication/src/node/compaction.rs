//! Decides when to take a snapshot and how much log to keep, and handles snapshots from the leader.

use std::time::Duration;

use raft::{SnapshotStatus, StateRole, Storage as _};
use steadfast_base::canary::{Canary, is_injected};
use steadfast_base::coverage::{self, Mark};

use super::io::Output;
use super::{Node, NodeConfig, marks, repair};
use crate::types::SnapshotMeta;
use crate::wire::RaftMessage;

/// Ticks to wait before retrying a snapshot that failed or did not free enough disk space.
const SNAPSHOT_RETRY_TICKS: u64 = 100;
/// The maximum amount of log retained for connected members that are lagging, in multiples of
/// `snapshot_log_bytes`.
const CONNECTED_TAIL_SNAPSHOTS: u64 = 4;
/// The maximum amount of log kept in memory when the snapshot interval grows with the state, in
/// multiples of `snapshot_log_bytes`.
const CACHED_INTERVALS: u64 = 2;
/// The maximum snapshot interval, in multiples of `snapshot_log_bytes`. At startup, a node may have
/// to replay this much log and keep all of its segments open.
const GROWTH_MAX: u64 = 16;
/// The log may use `1 / FREE_SPACE_DIVISOR` of the disk space that would remain after another
/// snapshot. The rest is headroom: the next snapshot may be larger, and the log keeps growing while
/// the snapshot is written.
const FREE_SPACE_DIVISOR: u64 = 4;

impl Node {
    /// Returns whether a snapshot should be taken now. On a full disk, a snapshot may free space by
    /// allowing the log to be deleted.
    pub(super) fn is_snapshot_due(&self) -> bool {
        if !self.repair.allows_snapshot(self.no_space) || !self.holds.allows_snapshot(self.applied)
        {
            return false;
        }
        let is_long = self.log_bytes > self.snapshot_threshold() || self.no_space;
        let (applied, saved) = (self.applied, self.snapshot_index());
        // A new member must get a snapshot instead of cancelled requests, which it would run.
        let has_cancelled = saved < self.holds.cancelled_at();
        (is_long || has_cancelled) && applied > saved
            || self.snapshot_requested && applied >= saved.max(1)
    }

    /// Returns the log size in bytes at which this node takes a snapshot. The members' thresholds
    /// are staggered by 1/8 of the interval. Otherwise, all members would take their snapshots at
    /// the same time and delay the quorum.
    fn snapshot_threshold(&self) -> u64 {
        let own_id = self.config.node_id;
        let lower_ids = self.raw.raft.prs().iter().filter(|(id, _)| **id < own_id).count() as u64;
        self.snapshot_interval_bytes() / 8 * (8 + lower_ids % 8)
    }

    /// Returns the snapshot interval in bytes of log. Scaling the interval with the size of the
    /// state ensures that snapshots use no more disk bandwidth than the log (Raft thesis, section
    /// 5.1.2). The interval is not scaled after a membership change, because at startup the node
    /// would have to keep every entry that follows the change in memory.
    fn snapshot_interval_bytes(&self) -> u64 {
        let (min_bytes, last) = (self.config.snapshot_log_bytes, self.snapshot_bytes());
        if !self.config.snapshot_log_grows || self.raw.store().has_membership_changed() {
            return min_bytes;
        }
        let free_share = self.free_bytes.saturating_sub(last) / FREE_SPACE_DIVISOR;
        last.min(free_share).clamp(min_bytes, min_bytes.saturating_mul(GROWTH_MAX))
    }

    /// Returns the size limit in bytes for applied entries in memory. When the snapshot interval
    /// grows with the state, the additional log is kept only on disk.
    pub(super) fn cache_bytes_max(&self) -> u64 {
        let NodeConfig { held_bytes, snapshot_log_bytes, snapshot_log_grows, .. } = self.config;
        let cached_bytes = snapshot_log_bytes.saturating_mul(CACHED_INTERVALS);
        if snapshot_log_grows { held_bytes.min(cached_bytes) } else { held_bytes }
    }

    /// Returns whether a local snapshot is in progress.
    pub const fn is_taking_snapshot(&self) -> bool {
        self.taking_snapshot
    }

    /// Handles the start of a local snapshot at `index` by asking the driver to save it.
    pub(super) fn on_snapshot_started(&mut self, index: u64) {
        assert!(index <= self.delivered, "a snapshot holds only delivered entries");
        let store = self.raw.store();
        let Ok(term) = store.term(index) else {
            self.taking_snapshot = false;
            self.outputs.push_back(Output::AbandonSnapshot);
            return;
        };
        let members_at = if is_injected(Canary::SnapshotHasStaleMembers) { 0 } else { index };
        let membership = store.membership_at(members_at).clone();
        let meta = SnapshotMeta { index, term, membership, bytes: 0, checksum: 0 };
        let compact_to = self.compaction_index(index);
        assert!(compact_to <= index, "compaction keeps the entries after the snapshot");
        self.log_bytes_covered = self.log_bytes;
        self.outputs.push_back(Output::SaveSnapshot { meta, compact_to });
    }

    /// Returns the index up to which the log may be compacted once the snapshot at `index` is
    /// durable. A tail of the log is always retained. A leader retains a longer tail for active
    /// members that are lagging, so that they do not need repeated snapshots under load. The tail
    /// never includes purged entries.
    fn compaction_index(&self, index: u64) -> u64 {
        let store = self.raw.store();
        let is_leader = self.raw.raft.state == StateRole::Leader
            && !is_injected(Canary::CompactionIgnoresFollowers);
        let timeout = self.config.election_ticks as u64;
        let active = |id| self.last_active.get(id).is_some_and(|at| at + timeout > self.ticks);
        let active_members = self.raw.raft.prs().iter().filter(|(id, _)| is_leader && active(*id));
        let match_indexes =
            active_members.map(|(_, progress)| progress.matched.max(progress.pending_snapshot));
        let needed = match_indexes.min().unwrap_or(index);
        let kept_max = self.config.snapshot_log_bytes * CONNECTED_TAIL_SNAPSHOTS;
        let (mut kept, mut first) = (0, index);
        for (start, end, bytes) in store.sizes(index) {
            kept += bytes;
            if kept > self.config.tail_bytes && (end <= needed || kept > kept_max) {
                break;
            }
            first = start - 1;
        }
        // No member may receive purged data, or cancelled requests, which it would run.
        first.max(self.purge_index.max(self.holds.cancelled_at()).min(index))
    }

    /// Handles a snapshot from the leader, together with its Raft message.
    pub(super) fn on_snapshot_received(
        &mut self,
        now: Duration,
        message: RaftMessage,
        meta: SnapshotMeta,
        received: u64,
    ) {
        if repair::is_repair(&message) {
            return self.on_repair_snapshot(meta, received);
        }
        let earlier = self.received.replace((meta, received));
        self.peer(now, message, None);
        // Raft accepts only a snapshot that is newer than its log. Its pending snapshot may be an
        // earlier one from the same iteration.
        let accepted = self.raw.snap().map(|snapshot| snapshot.get_metadata().index);
        for (meta, received) in self.received.take().into_iter().chain(earlier) {
            if self.received.is_none() && Some(meta.index) == accepted {
                self.received = Some((meta, received));
            } else {
                self.outputs.push_back(Output::DiscardSnapshot { received });
            }
        }
    }

    /// Handles the end of a snapshot transfer to a peer.
    pub(super) fn on_snapshot_sent(&mut self, to: u64, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to, status);
        self.repair.on_snapshot_sent(to, self.ticks);
    }

    /// Handles a local snapshot that was superseded by one from the leader.
    pub(super) const fn on_snapshot_abandoned(&mut self) {
        self.taking_snapshot = false;
    }

    /// Schedules a retry after a snapshot could not be saved.
    pub(super) fn on_snapshot_failed(&mut self) {
        self.taking_snapshot = false;
        self.snapshot_retry_at = self.ticks + SNAPSHOT_RETRY_TICKS;
    }

    /// Compacts the log after a snapshot has become durable. Entries up to `compacted_to` are
    /// already deleted from disk.
    pub(super) fn on_snapshot_saved(&mut self, meta: SnapshotMeta, compacted_to: u64) {
        self.taking_snapshot = false;
        self.snapshot_retry_at = if self.no_space { self.ticks + SNAPSHOT_RETRY_TICKS } else { 0 };
        if meta.index < self.snapshot_index() {
            // A snapshot from the leader was installed while the local snapshot was being saved, so
            // the log no longer reaches back to the local snapshot's index.
            coverage::reached(Mark::SnapshotSuperseded);
            return;
        }
        // Raft may still read entries that have not been reported as applied.
        let compact_to = self.compaction_index(meta.index).min(self.applied);
        let store = self.raw.mut_store();
        store.mark_deleted(compacted_to);
        store.set_snapshot(meta);
        store.compact(compact_to);
        self.log_bytes = self.log_bytes.saturating_sub(self.log_bytes_covered);
        marks::after_compaction(&self.raw.raft, compact_to);
    }
}
