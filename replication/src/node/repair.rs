//! Repairs a diverged state.
//!
//! A diverged node serves no clients and sends no snapshots, but it continues to append, vote and
//! apply. It asks the leader for a snapshot taken after the divergence. That snapshot bypasses
//! Raft, because installing it through Raft would discard the log. The snapshot replaces the node's
//! state and its snapshots on disk. The node then replays the later entries from its own log.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::MessageType;
use steadfast_base::coverage::{self, Mark};

use super::io::Output;
use super::{COMMITTED_BYTES_MAX, Node, NodeError, RepeatedDivergence, ready};
use crate::types::{Checkpoint, CommittedEntry, LogEntry, ReportKind, Role, SnapshotMeta};
use crate::wire::{self, RaftMessage};

/// The context of a snapshot message that carries a repair and bypasses Raft.
const REPAIR_CONTEXT: &[u8] = b"repair";
/// The interval at which a diverged node reports its divergence, in ticks. After
/// `REPORT_EXPIRY_TICKS` without a report, its peers no longer consider it diverged.
const REPORT_TICKS: u64 = 4;
const REPORT_EXPIRY_TICKS: u64 = 4 * REPORT_TICKS;
/// A diverged node campaigns only after this many election timeouts without a leader. It must
/// campaign eventually, because it may be the only node whose log is up to date enough to win.
const LEADERLESS_TIMEOUTS: u64 = 8;
/// A node stops when it diverges this many times within `REPEAT_WINDOW`.
pub(super) const DIVERGENCES_MAX: usize = 3;
const REPEAT_WINDOW: Duration = Duration::from_secs(3600);

/// The divergence state of this node and its peers.
#[derive(Default)]
pub(super) struct Repair {
    /// Set from a divergence until the state is replaced. Contains the checkpoint that won the
    /// comparison.
    winner: Option<Checkpoint>,
    phase: RepairPhase,
    /// The last tick at which this node had a leader.
    leader_seen_at: u64,
    peers: BTreeMap<u64, DivergedPeer>,
    /// The ticks at which this node diverged within `REPEAT_WINDOW`.
    recent: Vec<u64>,
    divergences: u64,
    repairs: u64,
}

/// The steps of a repair, in order.
#[derive(Default)]
enum RepairPhase {
    /// The node is waiting for a repair snapshot, or has not diverged.
    #[default]
    Waiting,
    /// A snapshot has arrived. The node is waiting for its log to reach the snapshot's index.
    Received { meta: SnapshotMeta, received: u64 },
    /// The log writer is replacing the snapshots on disk.
    Saving,
    /// The state machine is loading the snapshot at this index.
    Restoring { index: u64 },
    /// The state machine is replaying the log. The entries up to `sent` have been sent to it.
    Replaying { sent: u64, is_busy: bool },
    /// The replay is waiting for the log writer to read evicted entries from disk, starting at
    /// `first`.
    Reading { first: u64 },
    /// All committed entries have been sent to the state machine.
    Finishing,
}

/// A peer that has reported its divergence.
#[derive(Default)]
struct DivergedPeer {
    reported_at: u64,
    /// The earliest tick at which a snapshot may be sent to the peer, or `u64::MAX` during a
    /// transfer.
    next_send_at: u64,
}

impl Repair {
    /// `winner` is set if the node's state had diverged before the restart. It is the checkpoint
    /// that won the comparison.
    pub(super) fn new(winner: Option<Checkpoint>) -> Self {
        Self { winner, ..Self::default() }
    }

    /// Asks for a snapshot from a leader whose state is confirmed at or after `winner`, unless a
    /// repair is in progress.
    pub(super) fn begin(&mut self, winner: Checkpoint) {
        self.winner.get_or_insert(winner);
    }

    pub(super) const fn is_diverged(&self) -> bool {
        self.winner.is_some()
    }

    /// Returns whether the state machine still holds the diverged state.
    pub(super) const fn has_wrong_state(&self) -> bool {
        let is_replaced = matches!(
            self.phase,
            RepairPhase::Replaying { .. } | RepairPhase::Reading { .. } | RepairPhase::Finishing
        );
        self.is_diverged() && !is_replaced
    }

    /// Returns whether a replay is in progress. Newly committed entries are then delivered by the
    /// replay, which keeps them in order.
    pub(super) const fn is_replaying(&self) -> bool {
        matches!(
            self.phase,
            RepairPhase::Restoring { .. }
                | RepairPhase::Replaying { .. }
                | RepairPhase::Reading { .. }
        )
    }

    /// Returns whether this node may take a snapshot. A snapshot of a diverged state is useful only
    /// to free space on a full disk.
    pub(super) const fn allows_snapshot(&self, is_disk_full: bool) -> bool {
        !self.is_diverged() || is_disk_full && matches!(self.phase, RepairPhase::Waiting)
    }

    pub(super) fn has_diverged(&self, peer: u64) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(super) fn has_diverged_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn record_diverged_peer(&mut self, peer: u64, tick: u64) {
        self.peers.entry(peer).or_default().reported_at = tick;
    }

    pub(super) fn forget_peer(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }

    /// Records the end of a transfer to `peer`. The next transfer is delayed, so that requests
    /// still in flight do not immediately trigger another one.
    pub(super) fn on_snapshot_sent(&mut self, peer: u64, tick: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.next_send_at = tick + REPORT_EXPIRY_TICKS;
        }
    }

    /// Restarts any repair in progress when Raft installs a snapshot. That snapshot does not count
    /// as a repair, because it is not known to be correct.
    pub(super) fn on_install(&mut self) {
        if !matches!(self.phase, RepairPhase::Received { .. }) {
            self.phase = RepairPhase::Waiting;
        }
    }

    /// Records that the state machine has applied the entries up to `index`.
    pub(super) const fn on_applied(&mut self, index: u64) {
        if let RepairPhase::Replaying { sent, is_busy } = &mut self.phase
            && index >= *sent
        {
            *is_busy = false;
        }
    }
}

/// Returns whether a snapshot message carries a repair.
pub(super) fn is_repair(message: &RaftMessage) -> bool {
    message.context == REPAIR_CONTEXT
}

impl Node {
    /// Returns the checkpoint that won the comparison if this node has diverged, or `None` once the
    /// state has been replaced. The caller must persist it across restarts.
    pub const fn winning_checkpoint(&self) -> Option<Checkpoint> {
        self.repair.winner
    }

    /// Returns the number of divergences and of completed repairs since startup.
    pub const fn divergences_and_repairs(&self) -> (u64, u64) {
        (self.repair.divergences, self.repair.repairs)
    }

    /// Returns whether divergence prevents this node from campaigning.
    pub(super) fn is_unfit_to_lead(&self) -> bool {
        let timeout = LEADERLESS_TIMEOUTS * self.config.election_ticks as u64;
        self.repair.is_diverged() && self.ticks < self.repair.leader_seen_at + timeout
            || self.progress.is_disk_stalled()
    }

    /// Marks this node as diverged because its digest lost against `winner`.
    pub(super) fn diverge(&mut self, winner: Checkpoint) {
        coverage::reached(Mark::StateDiverged);
        let (id, index, now) = (self.config.node_id, winner.index, self.ticks);
        let window = REPEAT_WINDOW.div_duration_f64(self.config.tick) as u64;
        self.checkpoints.clear_local();
        let repair = &mut self.repair;
        repair.winner = Some(winner);
        repair.divergences += 1;
        repair.recent.retain(|tick| now - tick < window);
        repair.recent.push(now);
        if repair.recent.len() >= DIVERGENCES_MAX {
            self.is_stopped = true;
            let error = RepeatedDivergence { node_id: id, index };
            return self.outputs.push_back(Output::RepeatedDivergence(error));
        }
        tracing::error!(
            "the state of node {id} differs from the cluster's at entry {index}: it will not \
             serve requests until a snapshot from the leader has replaced its state. Its most \
             recent replies may have been wrong"
        );
        self.report_divergence();
    }

    /// Runs the repair timers. Called at each tick.
    pub(super) fn tick_repair(&mut self) {
        let now = self.ticks;
        self.repair.peers.retain(|_, peer| now < peer.reported_at + REPORT_EXPIRY_TICKS);
        if self.leader_id() != 0 {
            self.repair.leader_seen_at = now;
        }
        if !self.repair.is_diverged() {
            return;
        }
        if now.is_multiple_of(REPORT_TICKS) {
            self.report_divergence();
        }
        if self.role() != Role::Leader {
            return;
        }
        let is_settled =
            self.admitted.is_some() && matches!(self.repair.phase, RepairPhase::Waiting);
        if is_settled && self.undiverged_voters().is_empty() {
            tracing::error!("every voter has diverged, so the state of this leader wins");
            self.checkpoints.clear_local();
            self.repair.winner = None;
        } else {
            self.transfer_to_successor();
        }
    }

    fn report_divergence(&mut self) {
        let Some(winner) = self.repair.winner else { return };
        let is_needed = matches!(self.repair.phase, RepairPhase::Waiting) && !self.taking_snapshot;
        let snapshot_from = if is_needed { self.repair_snapshot_min() } else { 0 };
        self.broadcast_report(winner, ReportKind::Diverged { snapshot_from });
    }

    /// Returns the lowest snapshot index that can repair this node. The snapshot must have been
    /// taken after the divergence and be no older than the local snapshots. There must also be no
    /// gap between the snapshot and the local log.
    fn repair_snapshot_min(&self) -> u64 {
        let before_log = self.raw.store().before_first();
        self.repair
            .winner
            .map_or(0, |winner| winner.index)
            .max(self.snapshot_index())
            .max(before_log)
    }

    /// Sends a snapshot to a diverged peer, if this node is the leader and its state was confirmed
    /// at or after `diverged_at`.
    pub(super) fn offer_snapshot(&mut self, to: u64, diverged_at: u64, snapshot_from: u64) {
        let is_trusted = !self.repair.is_diverged()
            && self.checkpoints.dispute().is_none()
            && self.checkpoints.checked() >= diverged_at;
        let progress = self.raw.raft.prs().get(to);
        let is_idle = progress.is_some_and(|progress| progress.state != ProgressState::Snapshot);
        if snapshot_from == 0 || self.role() != Role::Leader || !is_trusted || !is_idle {
            return;
        }
        if self.snapshot_index() < snapshot_from {
            self.snapshot_requested |= !self.taking_snapshot && self.applied >= snapshot_from;
            return;
        }
        let (now, peer) = (self.ticks, self.repair.peers.get_mut(&to));
        let Some(peer) = peer.filter(|peer| peer.next_send_at <= now) else { return };
        peer.next_send_at = u64::MAX;
        let message = RaftMessage {
            msg_type: MessageType::MsgSnapshot as i32,
            to,
            from: self.config.node_id,
            term: self.term(),
            // The driver fills in the metadata of the file that it sends.
            snapshot: Some(wire::RaftSnapshot::default()),
            context: Bytes::from_static(REPAIR_CONTEXT),
            ..RaftMessage::default()
        };
        self.outputs.push_back(Output::SendSnapshot { message });
    }

    /// Handles a repair snapshot, which is stored on disk under the id `received`.
    pub(super) fn on_repair_snapshot(&mut self, meta: SnapshotMeta, received: u64) {
        if self.repair.is_diverged() && matches!(self.repair.phase, RepairPhase::Waiting) {
            self.repair.phase = RepairPhase::Received { meta, received };
        } else {
            self.outputs.push_back(Output::DiscardSnapshot { received });
        }
    }

    /// Takes the next step of a repair, if one is due. Runs at the end of each iteration.
    pub(super) fn advance_repair(&mut self) {
        match &self.repair.phase {
            RepairPhase::Received { meta, received } if meta.index < self.repair_snapshot_min() => {
                self.outputs.push_back(Output::DiscardSnapshot { received: *received });
                self.repair.phase = RepairPhase::Waiting;
            }
            // Wait while another state is being loaded, or while a snapshot of the diverged state
            // could still be published.
            RepairPhase::Received { meta, received }
                if meta.index <= self.delivered
                    && self.committed.is_some()
                    && !self.taking_snapshot =>
            {
                let (meta, received) = (meta.clone(), *received);
                self.outputs.push_back(Output::ReplaceSnapshots { meta, received });
                self.repair.phase = RepairPhase::Saving;
            }
            RepairPhase::Replaying { sent, is_busy: false } => self.replay_after(*sent),
            _ => {}
        }
    }

    /// Handles the result of `Output::ReplaceSnapshots`. `meta` is the snapshot that the state
    /// machine will load, or `None` if the disk is full.
    pub(super) fn on_snapshots_replaced(&mut self, meta: Option<SnapshotMeta>) {
        if !matches!(self.repair.phase, RepairPhase::Saving) {
            return;
        }
        self.repair.phase = RepairPhase::Waiting;
        let Some(meta) = meta else { return };
        // These entries would leave a gap after the snapshot.
        self.outputs.retain(|output| !matches!(output, Output::Apply { .. }));
        self.repair.phase = RepairPhase::Restoring { index: meta.index };
        self.raw.mut_store().set_snapshot(meta);
    }

    /// Advances the repair after the state machine has loaded the snapshot at `index` or finished
    /// the replay.
    pub(super) fn on_repair_restored(&mut self, index: u64) {
        match self.repair.phase {
            RepairPhase::Restoring { index: expected } if index == expected => {
                self.checkpoints.clear_local();
                self.repair.phase = RepairPhase::Replaying { sent: index, is_busy: false };
            }
            RepairPhase::Finishing => {
                coverage::reached(Mark::StateRepaired);
                tracing::warn!(
                    "the diverged state was replaced: this node serves again from entry {index}"
                );
                (self.repair.winner, self.repair.phase) = (None, RepairPhase::Waiting);
                self.repair.repairs += 1;
                self.query_peers();
            }
            _ => {}
        }
    }

    /// Sends the entries after `sent` to the state machine, one batch at a time so that memory use
    /// stays bounded.
    fn replay_after(&mut self, sent: u64) {
        let store = self.raw.store();
        if sent < store.base_index() {
            let Some(range) = store.range_on_disk(sent + 1) else {
                return self.fatal(NodeError::RepairRead(sent + 1));
            };
            self.repair.phase = RepairPhase::Reading { first: sent + 1 };
            return self.outputs.push_back(Output::ReadEntries { range });
        }
        let bytes_max = COMMITTED_BYTES_MAX.min(self.config.held_bytes / 8);
        let entries = store.cached_entries(sent + 1, self.delivered, bytes_max);
        self.replay(sent, entries.into_iter().map(ready::to_committed).collect());
    }

    fn replay(&mut self, after: u64, entries: Vec<CommittedEntry>) {
        let sent = entries.last().map_or(after, |last| last.index);
        if !entries.is_empty() {
            self.outputs.push_back(Output::Apply { entries });
        }
        self.repair.phase = RepairPhase::Replaying { sent, is_busy: true };
        if sent >= self.delivered {
            self.repair.phase = RepairPhase::Finishing;
            self.outputs.push_back(Output::Replayed);
        }
    }

    /// Returns whether the replay is waiting for a disk read that starts at `first`.
    pub(super) const fn is_replay_waiting_for(&self, first: u64) -> bool {
        matches!(self.repair.phase, RepairPhase::Reading { first: awaited } if awaited == first)
    }

    /// Continues the replay with entries read from disk. `entries` is empty if the read failed.
    pub(super) fn on_replay_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        if entries.is_empty() {
            return self.fatal(NodeError::RepairRead(first));
        }
        let entries = entries.into_iter().map(wire::raft_entry).map(ready::to_committed);
        self.replay(first - 1, entries.collect());
    }
}
