//! Snapshots: when one of the own state is due, how much of the log is kept behind it, and those that a leader sends.

use std::time::Duration;

use raft::{SnapshotStatus, StateRole, Storage as _};
use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};

use super::io::Output;
use super::{Node, NodeConfig, marks, repair};
use crate::types::SnapshotMeta;
use crate::wire::RaftMessage;

/// Ticks before a snapshot is tried again that could not be saved, or made no room.
const SNAPSHOT_RETRY_TICKS: u64 = 100;
/// Log kept for members that are connected and behind, in multiples of what makes the first snapshot due.
const CONNECTED_TAIL_SNAPSHOTS: u64 = 4;
/// Of a log that grows with the state memory holds so many times what makes the first snapshot due.
const HELD_SPANS: u64 = 2;
/// And it grows to so many times that: a start applies it, and has all of its segments open.
const GROWTH_MAX: u64 = 16;
/// It takes one of so many parts of what the disk has free beside another snapshot: that grows with it, and takes its time.
const FREE_PARTS: u64 = 4;

impl Node {
    /// Whether a snapshot of the state as it is now is of use. On a full disk it may be what makes room: after it the log can go.
    pub(super) fn is_snapshot_due(&self) -> bool {
        if !self.repair.allows_snapshot(self.no_space) {
            return false;
        }
        let is_long = self.log_bytes > self.snapshot_due_at() || self.no_space;
        let (applied, saved) = (self.applied, self.snapshot_index());
        is_long && applied > saved || self.snapshot_wanted && applied >= saved.max(1)
    }

    /// Bytes of log after which this node takes one. Members have the same log and would all be busy with it at one time, every time, while
    /// clients wait for a quorum of them: each waits for an eighth more than the one before.
    fn snapshot_due_at(&self) -> u64 {
        let own = self.config.node_id;
        let before = self.raw.raft.prs().iter().filter(|(id, _)| **id < own).count() as u64;
        self.snapshot_span() / 8 * (8 + before % 8)
    }

    /// Bytes of log that a snapshot is worth. Where that grows with the state, snapshots take no more of the disk's time than the log
    /// does (Ongaro's thesis, 5.1.2). It does not grow behind a change of members: a start holds all of that in memory.
    fn snapshot_span(&self) -> u64 {
        let (least, last) = (self.config.snapshot_log_bytes, self.snapshot_bytes());
        if !self.config.snapshot_log_grows || self.raw.store().has_changed_members() {
            return least;
        }
        let room = self.free_bytes.saturating_sub(last) / FREE_PARTS;
        last.min(room).clamp(least, least.saturating_mul(GROWTH_MAX))
    }

    /// Bytes of applied entries that stay in memory at the most: a log that grows with the state does so on the disk alone.
    pub(super) fn held_bytes_max(&self) -> u64 {
        let NodeConfig { held_bytes, snapshot_log_bytes, snapshot_log_grows, .. } = self.config;
        let spans = snapshot_log_bytes.saturating_mul(HELD_SPANS);
        if snapshot_log_grows { held_bytes.min(spans) } else { held_bytes }
    }

    /// Whether one of the own state is being written.
    pub const fn is_taking_snapshot(&self) -> bool {
        self.taking_snapshot
    }

    /// The own state is being encoded: has it written down.
    pub(super) fn snapshot_begun(&mut self, index: u64) {
        assert!(index <= self.handed_out, "a snapshot holds only entries that were handed out");
        let store = self.raw.store();
        let Ok(term) = store.term(index) else {
            self.taking_snapshot = false;
            self.outputs.push_back(Output::AbandonSnapshot);
            return;
        };
        let members_at = if is_planted(Canary::SnapshotOfEarlierMembers) { 0 } else { index };
        let membership = store.membership_at(members_at).clone();
        let meta = SnapshotMeta { index, term, membership, bytes: 0, checksum: 0 };
        let compact_to = self.tail_start(index);
        assert!(compact_to <= index, "compaction keeps the entries after the snapshot");
        self.log_bytes_covered = self.log_bytes;
        self.outputs.push_back(Output::SaveSnapshot { meta, compact_to });
    }

    /// The index up to which entries may be forgotten when the state at `index` is safe: a tail is kept, and a leader keeps
    /// a longer one for members that it hears of and that have not got so far, so that none of them needs snapshot after
    /// snapshot under load.
    fn tail_start(&self, index: u64) -> u64 {
        let store = self.raw.store();
        let leads =
            self.raw.raft.state == StateRole::Leader && !is_planted(Canary::LaggardsForgotten);
        let patience = self.config.election_ticks as u64;
        let heard = |id| self.heard.get(id).is_some_and(|at| at + patience > self.ticks);
        let heard = self.raw.raft.prs().iter().filter(|(id, _)| leads && heard(*id));
        let reached = heard.map(|(_, progress)| progress.matched.max(progress.pending_snapshot));
        let needed = reached.min().unwrap_or(index);
        let kept_max = self.config.snapshot_log_bytes * CONNECTED_TAIL_SNAPSHOTS;
        let (mut kept, mut first) = (0, index);
        for (begins, ends, bytes) in store.sizes(index) {
            kept += bytes;
            if kept > self.config.tail_bytes && (ends <= needed || kept > kept_max) {
                break;
            }
            first = begins - 1;
        }
        first
    }

    /// A leader's snapshot has come, with the message that announced it.
    pub(super) fn snapshot_received(
        &mut self,
        now: Duration,
        message: RaftMessage,
        meta: SnapshotMeta,
        received: u64,
    ) {
        if repair::is_repair(&message) {
            return self.repair_received(meta, received);
        }
        let earlier = self.received.replace((meta, received));
        self.peer(now, message, None);
        // Raft takes on what is newer than all it has; what it took on in this very turn may be the earlier one.
        let taken = self.raw.snap().map(|snapshot| snapshot.get_metadata().index);
        for (meta, received) in self.received.take().into_iter().chain(earlier) {
            if self.received.is_none() && Some(meta.index) == taken {
                self.received = Some((meta, received));
            } else {
                self.outputs.push_back(Output::Discard { received });
            }
        }
    }

    /// The transfer of a snapshot to a peer has ended.
    pub(super) fn snapshot_sent(&mut self, to: u64, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to, status);
        self.repair.note_snapshot_sent(to, self.ticks);
    }

    /// A leader's snapshot took its place.
    pub(super) const fn snapshot_abandoned(&mut self) {
        self.taking_snapshot = false;
    }

    /// It could not be written down.
    pub(super) fn snapshot_failed(&mut self) {
        self.taking_snapshot = false;
        self.snapshot_from = self.ticks + SNAPSHOT_RETRY_TICKS;
    }

    /// It is durable: the log before it may go, and has gone from the disk up to `compacted_to`.
    pub(super) fn snapshot_saved(&mut self, meta: SnapshotMeta, compacted_to: u64) {
        self.taking_snapshot = false;
        self.snapshot_from = if self.no_space { self.ticks + SNAPSHOT_RETRY_TICKS } else { 0 };
        if meta.index < self.snapshot_index() {
            // A leader's snapshot was taken on while the own one was being saved: the log does not reach back to the own one.
            coverage::reached(Mark::SnapshotOvertaken);
            return;
        }
        // Raft may still look at what it has not been told to be applied.
        let compact_to = self.tail_start(meta.index).min(self.applied);
        let store = self.raw.mut_store();
        store.leaves_disk(compacted_to);
        store.set_snapshot(meta);
        store.compact(compact_to);
        self.log_bytes = self.log_bytes.saturating_sub(self.log_bytes_covered);
        marks::compacted(&self.raw.raft, compact_to);
    }
}
