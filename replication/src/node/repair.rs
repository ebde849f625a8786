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

use super::consensus::Consensus;
use super::error::{NodeError, RepeatedDivergence};
use super::io::Output;
use super::proposals::Proposals;
use super::raft_log::to_committed;
use crate::types::{Checkpoint, CommittedEntry, LogEntry, ReportKind, SnapshotMeta};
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
    /// Whether the peers must be told about the divergence at the end of this iteration.
    is_report_due: bool,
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

    pub(super) const fn winning_checkpoint(&self) -> Option<Checkpoint> {
        self.winner
    }

    pub(super) const fn divergences_and_repairs(&self) -> (u64, u64) {
        (self.divergences, self.repairs)
    }

    /// Returns whether divergence prevents this node from campaigning.
    pub(super) fn is_unfit_to_lead(&self, raft: &Consensus) -> bool {
        let timeout = LEADERLESS_TIMEOUTS * raft.election_ticks();
        self.is_diverged() && raft.ticks() < self.leader_seen_at + timeout
    }

    /// Returns the sorted ids of the voters that are not known to have diverged. This node may be
    /// one of them.
    pub(super) fn undiverged_voters(&self, raft: &Consensus) -> Vec<u64> {
        let (own_id, ids) = (raft.id(), raft.tracker().conf().voters().ids());
        let counts = |id: &u64| {
            if *id == own_id { !self.is_diverged() } else { !self.has_diverged(*id) }
        };
        let mut voters: Vec<u64> = ids.iter().filter(counts).collect();
        voters.sort_unstable(); // Raft's order is not deterministic.
        voters
    }

    /// Marks this node as diverged because its digest lost against `winner`.
    pub(super) fn diverge(&mut self, raft: &mut Consensus, winner: Checkpoint) {
        coverage::reached(Mark::StateDiverged);
        let (id, index, now) = (raft.id(), winner.index, raft.ticks());
        let window = REPEAT_WINDOW.div_duration_f64(raft.config().tick) as u64;
        self.winner = Some(winner);
        self.divergences += 1;
        self.recent.retain(|tick| now - tick < window);
        self.recent.push(now);
        if self.recent.len() >= DIVERGENCES_MAX {
            let error = RepeatedDivergence { node_id: id, index };
            return raft.stop(Output::RepeatedDivergence(error));
        }
        tracing::error!(
            "the state of node {id} differs from the cluster's at entry {index}: it will not \
             serve requests until a snapshot from the leader has replaced its state. Its most \
             recent replies may have been wrong"
        );
        self.is_report_due = true;
    }

    /// Runs the timers. Returns whether this node's diverged state is declared correct, because it
    /// is the leader and every voter has diverged.
    pub(super) fn tick(&mut self, raft: &Consensus, proposals: &Proposals) -> bool {
        let now = raft.ticks();
        self.peers.retain(|_, peer| now < peer.reported_at + REPORT_EXPIRY_TICKS);
        if raft.leader_id() != 0 {
            self.leader_seen_at = now;
        }
        self.is_report_due |= self.is_diverged() && now.is_multiple_of(REPORT_TICKS);
        let wins = self.is_diverged()
            && proposals.admitted().is_some()
            && matches!(self.phase, RepairPhase::Waiting)
            && self.undiverged_voters(raft).is_empty();
        if wins {
            tracing::error!("every voter has diverged, so the state of this leader wins");
            self.winner = None;
        }
        wins
    }

    /// Returns the lowest snapshot index that can repair this node. The snapshot must have been
    /// taken after the divergence and be no older than the local snapshots. There must also be no
    /// gap between the snapshot and the local log.
    fn snapshot_min(&self, raft: &Consensus) -> u64 {
        let before_log = raft.store().before_first();
        self.winner.map_or(0, |winner| winner.index).max(raft.snapshot_index()).max(before_log)
    }

    /// Sends a snapshot to a diverged peer, if this node is the leader and has not diverged.
    /// Returns true if a newer snapshot must be taken first.
    pub(super) fn offer_snapshot(
        &mut self,
        raft: &mut Consensus,
        to: u64,
        snapshot_from: u64,
    ) -> bool {
        let progress = raft.tracker().get(to);
        let is_idle = progress.is_some_and(|progress| progress.state != ProgressState::Snapshot);
        if snapshot_from == 0 || !raft.is_leader() || self.is_diverged() || !is_idle {
            return false;
        }
        if raft.snapshot_index() < snapshot_from {
            return raft.applied_index() >= snapshot_from;
        }
        let (now, peer) = (raft.ticks(), self.peers.get_mut(&to));
        let Some(peer) = peer.filter(|peer| peer.next_send_at <= now) else { return false };
        peer.next_send_at = u64::MAX;
        let message = RaftMessage {
            msg_type: MessageType::MsgSnapshot as i32,
            to,
            from: raft.id(),
            term: raft.term(),
            // The driver fills in the metadata of the file that it sends.
            snapshot: Some(wire::RaftSnapshot::default()),
            context: Bytes::from_static(REPAIR_CONTEXT),
            ..RaftMessage::default()
        };
        raft.emit(Output::SendSnapshot { message });
        false
    }

    /// Handles a repair snapshot, which is stored on disk under the id `received`.
    pub(super) fn on_snapshot_received(
        &mut self,
        raft: &mut Consensus,
        meta: SnapshotMeta,
        received: u64,
    ) {
        if self.is_diverged() && matches!(self.phase, RepairPhase::Waiting) {
            self.phase = RepairPhase::Received { meta, received };
        } else {
            raft.emit(Output::DiscardSnapshot { received });
        }
    }

    /// Takes the next step of a repair, if one is due. Runs at the end of each iteration.
    pub(super) fn advance(
        &mut self,
        raft: &mut Consensus,
        proposals: &Proposals,
        is_taking_snapshot: bool,
    ) {
        if let Some(winner) = self.winner.filter(|_| std::mem::take(&mut self.is_report_due)) {
            let is_needed = matches!(self.phase, RepairPhase::Waiting) && !is_taking_snapshot;
            let snapshot_from = if is_needed { self.snapshot_min(raft) } else { 0 };
            raft.broadcast_report(winner, ReportKind::Diverged { snapshot_from });
        }
        match &self.phase {
            RepairPhase::Received { meta, received } if meta.index < self.snapshot_min(raft) => {
                raft.emit(Output::DiscardSnapshot { received: *received });
                self.phase = RepairPhase::Waiting;
            }
            // Wait while another state is being loaded, or while a snapshot of the diverged state
            // could still be published.
            RepairPhase::Received { meta, received }
                if meta.index <= raft.delivered()
                    && proposals.committed().is_some()
                    && !is_taking_snapshot =>
            {
                let (meta, received) = (meta.clone(), *received);
                raft.emit(Output::ReplaceSnapshots { meta, received });
                self.phase = RepairPhase::Saving;
            }
            RepairPhase::Replaying { sent, is_busy: false } => self.replay_after(raft, *sent),
            _ => {}
        }
    }

    /// Handles the result of `Output::ReplaceSnapshots`. `meta` is the snapshot that the state
    /// machine will load, or `None` if the disk is full.
    pub(super) fn on_snapshots_replaced(
        &mut self,
        raft: &mut Consensus,
        meta: Option<SnapshotMeta>,
    ) {
        if !matches!(self.phase, RepairPhase::Saving) {
            return;
        }
        self.phase = RepairPhase::Waiting;
        let Some(meta) = meta else { return };
        // These entries would leave a gap after the snapshot.
        raft.discard_applies();
        self.phase = RepairPhase::Restoring { index: meta.index };
        raft.store_mut().set_snapshot(meta);
    }

    /// Advances the repair after the state machine has loaded the snapshot at `index` or finished
    /// the replay. Returns whether the repair is complete.
    pub(super) fn on_restored(&mut self, index: u64) -> bool {
        match self.phase {
            RepairPhase::Restoring { index: expected } if index == expected => {
                self.phase = RepairPhase::Replaying { sent: index, is_busy: false };
            }
            RepairPhase::Finishing => {
                coverage::reached(Mark::StateRepaired);
                tracing::warn!(
                    "the diverged state was replaced: this node serves again from entry {index}"
                );
                (self.winner, self.phase) = (None, RepairPhase::Waiting);
                self.repairs += 1;
                return true;
            }
            _ => {}
        }
        false
    }

    /// Sends the entries after `sent` to the state machine, one batch at a time so that memory use
    /// stays bounded.
    fn replay_after(&mut self, raft: &mut Consensus, sent: u64) {
        let store = raft.store();
        if sent < store.base_index() {
            let Some(range) = store.range_on_disk(sent + 1) else {
                return raft.fatal(NodeError::RepairRead(sent + 1));
            };
            self.phase = RepairPhase::Reading { first: sent + 1 };
            return raft.emit(Output::ReadEntries { range });
        }
        let bytes_max = raft.config().apply_bytes_max();
        let entries = store.cached_entries(sent + 1, raft.delivered(), bytes_max);
        self.replay(raft, sent, entries.into_iter().map(to_committed).collect());
    }

    fn replay(&mut self, raft: &mut Consensus, after: u64, entries: Vec<CommittedEntry>) {
        let sent = entries.last().map_or(after, |last| last.index);
        if !entries.is_empty() {
            raft.emit(Output::Apply { entries });
        }
        self.phase = RepairPhase::Replaying { sent, is_busy: true };
        if sent >= raft.delivered() {
            self.phase = RepairPhase::Finishing;
            raft.emit(Output::Replayed);
        }
    }

    /// Returns whether the replay is waiting for a disk read that starts at `first`.
    pub(super) const fn is_replay_waiting_for(&self, first: u64) -> bool {
        matches!(self.phase, RepairPhase::Reading { first: awaited } if awaited == first)
    }

    /// Continues the replay with entries read from disk. `entries` is empty if the read failed.
    pub(super) fn on_replay_read(
        &mut self,
        raft: &mut Consensus,
        first: u64,
        entries: Vec<LogEntry>,
    ) {
        if entries.is_empty() {
            return raft.fatal(NodeError::RepairRead(first));
        }
        let entries = entries.into_iter().map(wire::raft_entry).map(to_committed);
        self.replay(raft, first - 1, entries.collect());
    }
}

/// Returns whether a snapshot message carries a repair.
pub(super) fn is_repair(message: &RaftMessage) -> bool {
    message.context == REPAIR_CONTEXT
}
