//! Repair of a diverged state (docs/decisions/2026-12-26-diverged-replicas-heal.md).
//!
//! A diverged node serves no client and sends no snapshot, but it goes on appending, voting and applying. It asks the leader for a snapshot
//! from after the divergence. That snapshot bypasses raft, whose install would discard the log: it replaces the node's snapshots on disk
//! and its state, and the node then applies the entries after it again from its own log.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft::ProgressState;
use raft::eraftpb::MessageType;
use steadfast_core::base::coverage::{self, Mark};

use super::io::Output;
use super::{COMMITTED_BYTES_MAX, Node, NodeError, RepeatedDivergence, ready};
use crate::types::{Checkpoint, Committed, LogEntry, ReportKind, Role, SnapshotMeta};
use crate::wire::{self, RaftMessage};

/// The context of a snapshot message that carries a repair and is not meant for raft.
const REPAIR_CONTEXT: &[u8] = b"repair";
/// Ticks between two reports of a diverged node, and the silence after which its peers no longer count it as diverged.
const REPORT_TICKS: u64 = 4;
const REPORT_EXPIRY_TICKS: u64 = 4 * REPORT_TICKS;
/// Election timeouts without a leader after which a diverged node stands for election. Its log may be the only one that can win.
const LEADERLESS_TIMEOUTS: u64 = 8;
/// A node stops when it diverges this many times within `REPEAT_WINDOW`.
pub(super) const DIVERGENCES_MAX: usize = 3;
const REPEAT_WINDOW: Duration = Duration::from_secs(3600);

/// What a node knows about its own divergence and about diverged peers.
#[derive(Default)]
pub(super) struct Repair {
    /// The checkpoint that won against this node's state, until that state is replaced.
    winner: Option<Checkpoint>,
    phase: Phase,
    /// The last tick at which this node knew a leader.
    leader_seen_at: u64,
    peers: BTreeMap<u64, DivergedPeer>,
    /// The ticks at which this node diverged within `REPEAT_WINDOW`.
    recent: Vec<u64>,
    divergences: u64,
    repairs: u64,
}

/// The steps of a repair, in order.
#[derive(Default)]
enum Phase {
    /// The node has no snapshot to repair its state with, or has not diverged.
    #[default]
    Waiting,
    /// A snapshot has arrived, and waits until the log has reached its index.
    Received { meta: SnapshotMeta, received: u64 },
    /// The log writer replaces the snapshots on disk.
    Saving,
    /// The state machine loads the snapshot of this index.
    Restoring { index: u64 },
    /// The state machine applies the log again; it has been sent the entries up to `sent`.
    Replaying { sent: u64, is_busy: bool },
    /// The replay waits for the log writer to read the entries from `first` on, which are no longer in memory.
    Reading { first: u64 },
    /// The state machine has been sent all committed entries.
    Finishing,
}

/// A peer that has reported its divergence.
#[derive(Default)]
struct DivergedPeer {
    reported_at: u64,
    /// The tick from which it may be sent a snapshot; `u64::MAX` during a transfer.
    send_from: u64,
}

impl Repair {
    /// `winner` is the checkpoint that won against the state on disk, if the node had diverged before this start.
    pub(super) fn new(winner: Option<Checkpoint>) -> Self {
        Self { winner, ..Self::default() }
    }

    pub(super) const fn is_diverged(&self) -> bool {
        self.winner.is_some()
    }

    /// Whether the state machine still holds the diverged state.
    pub(super) const fn has_wrong_state(&self) -> bool {
        let is_replaced = matches!(
            self.phase,
            Phase::Replaying { .. } | Phase::Reading { .. } | Phase::Finishing
        );
        self.is_diverged() && !is_replaced
    }

    /// Whether newly committed entries are left to the replay, which delivers them in order.
    pub(super) const fn is_replaying(&self) -> bool {
        matches!(
            self.phase,
            Phase::Restoring { .. } | Phase::Replaying { .. } | Phase::Reading { .. }
        )
    }

    /// Whether this node may take a snapshot. One of a diverged state is only worth the space that it frees on a full disk.
    pub(super) const fn allows_snapshot(&self, is_disk_full: bool) -> bool {
        !self.is_diverged() || is_disk_full && matches!(self.phase, Phase::Waiting)
    }

    pub(super) fn has_diverged(&self, peer: u64) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(super) fn has_diverged_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn note_diverged_peer(&mut self, peer: u64, tick: u64) {
        self.peers.entry(peer).or_default().reported_at = tick;
    }

    pub(super) fn forget_peer(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }

    /// A transfer to `peer` has ended. Its requests that are still in flight must not start another one.
    pub(super) fn note_snapshot_sent(&mut self, peer: u64, tick: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.send_from = tick + REPORT_EXPIRY_TICKS;
        }
    }

    /// Raft installs a snapshot, which overtakes a repair in progress. Nothing vouches for that snapshot, so the repair starts again.
    pub(super) fn note_install(&mut self) {
        if !matches!(self.phase, Phase::Received { .. }) {
            self.phase = Phase::Waiting;
        }
    }

    /// The state machine has applied the entries up to `index`.
    pub(super) const fn note_applied(&mut self, index: u64) {
        if let Phase::Replaying { sent, is_busy } = &mut self.phase
            && index >= *sent
        {
            *is_busy = false;
        }
    }
}

/// Whether a snapshot message carries a repair.
pub(super) fn is_repair(message: &RaftMessage) -> bool {
    message.context == REPAIR_CONTEXT
}

impl Node {
    /// The checkpoint that won against this node's state, until that state is replaced. It must be stored, so that a restart knows it.
    pub const fn lost_to(&self) -> Option<Checkpoint> {
        self.repair.winner
    }

    /// How often this node has diverged since its start, and how often its state was repaired.
    pub const fn divergences_and_repairs(&self) -> (u64, u64) {
        (self.repair.divergences, self.repair.repairs)
    }

    /// Whether divergence keeps this node from standing for election.
    pub(super) fn is_unfit_to_lead(&self) -> bool {
        let timeout = LEADERLESS_TIMEOUTS * self.config.election_ticks as u64;
        self.repair.is_diverged() && self.ticks < self.repair.leader_seen_at + timeout
    }

    /// This node's digest has lost against `winner`.
    pub(super) fn diverge(&mut self, winner: Checkpoint) {
        coverage::reached(Mark::StateDiverged);
        let (id, index, now) = (self.config.node_id, winner.index, self.ticks);
        let window = REPEAT_WINDOW.div_duration_f64(self.config.tick) as u64;
        self.checkpoints.withdraw_own();
        let repair = &mut self.repair;
        repair.winner = Some(winner);
        repair.divergences += 1;
        repair.recent.retain(|tick| now - tick < window);
        repair.recent.push(now);
        if repair.recent.len() >= DIVERGENCES_MAX {
            self.ended = true;
            let error = RepeatedDivergence { node_id: id, index };
            return self.outputs.push_back(Output::RepeatedDivergence(error));
        }
        tracing::error!(
            "the state of node {id} differs from the cluster's at entry {index}: it stops serving until a snapshot from the leader has \
             replaced its state. Replies that it gave shortly before may have been wrong"
        );
        self.report_divergence();
    }

    /// Runs the timers of a repair, at each tick.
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
        let is_settled = self.admitted.is_some() && matches!(self.repair.phase, Phase::Waiting);
        if is_settled && self.undiverged_voters().is_empty() {
            tracing::error!("every voter has diverged, so the state of this leader wins");
            self.checkpoints.withdraw_own();
            self.repair.winner = None;
        } else {
            self.step_aside();
        }
    }

    fn report_divergence(&mut self) {
        let Some(winner) = self.repair.winner else { return };
        let is_needed = matches!(self.repair.phase, Phase::Waiting) && !self.taking_snapshot;
        let snapshot_from = if is_needed { self.repair_snapshot_min() } else { 0 };
        self.tell_peers(winner, ReportKind::Diverged { snapshot_from });
    }

    /// The lowest index of a snapshot that repairs this node: it is from after the divergence, a restart prefers it to the node's own
    /// snapshots, and the log reaches back to it.
    fn repair_snapshot_min(&self) -> u64 {
        let before_log = self.raw.store().before_first();
        self.repair
            .winner
            .map_or(0, |winner| winner.index)
            .max(self.snapshot_index())
            .max(before_log)
    }

    /// Answers the request of a diverged peer, if this node leads and its own state has won at or after `diverged_at`.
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
            self.snapshot_wanted |= !self.taking_snapshot && self.applied >= snapshot_from;
            return;
        }
        let (now, peer) = (self.ticks, self.repair.peers.get_mut(&to));
        let Some(peer) = peer.filter(|peer| peer.send_from <= now) else { return };
        peer.send_from = u64::MAX;
        let message = RaftMessage {
            msg_type: MessageType::MsgSnapshot as i32,
            to,
            from: self.config.node_id,
            term: self.term(),
            snapshot: Some(wire::Snapshot::default()), // the driver describes the file that it sends
            context: Bytes::from_static(REPAIR_CONTEXT),
            ..RaftMessage::default()
        };
        self.outputs.push_back(Output::SendSnapshot { message });
    }

    /// A snapshot for a repair has arrived, and is on disk under the number `received`.
    pub(super) fn repair_received(&mut self, meta: SnapshotMeta, received: u64) {
        if self.repair.is_diverged() && matches!(self.repair.phase, Phase::Waiting) {
            self.repair.phase = Phase::Received { meta, received };
        } else {
            self.outputs.push_back(Output::Discard { received });
        }
    }

    /// Takes the next step of a repair, if it is due. Runs at the end of each turn.
    pub(super) fn advance_repair(&mut self) {
        match &self.repair.phase {
            Phase::Received { meta, received } if meta.index < self.repair_snapshot_min() => {
                self.outputs.push_back(Output::Discard { received: *received });
                self.repair.phase = Phase::Waiting;
            }
            // Not while another state is being loaded, and not while a snapshot of the diverged state could still get its name.
            Phase::Received { meta, received }
                if meta.index <= self.handed_out
                    && self.committed.is_some()
                    && !self.taking_snapshot =>
            {
                let (meta, received) = (meta.clone(), *received);
                self.outputs.push_back(Output::ReplaceSnapshots { meta, received });
                self.repair.phase = Phase::Saving;
            }
            Phase::Replaying { sent, is_busy: false } => self.replay_after(*sent),
            _ => {}
        }
    }

    /// The snapshot of a repair is the only one on disk and the state machine is about to load it; none if the disk had no room.
    pub(super) fn snapshots_replaced(&mut self, meta: Option<SnapshotMeta>) {
        if !matches!(self.repair.phase, Phase::Saving) {
            return;
        }
        self.repair.phase = Phase::Waiting;
        let Some(meta) = meta else { return };
        self.outputs.retain(|output| !matches!(output, Output::Apply { .. })); // they would follow the snapshot with a gap
        self.repair.phase = Phase::Restoring { index: meta.index };
        self.raw.mut_store().set_snapshot(meta);
    }

    /// The state machine has loaded the snapshot of `index`, or has finished a replay there.
    pub(super) fn repair_restored(&mut self, index: u64) {
        match self.repair.phase {
            Phase::Restoring { index: expected } if index == expected => {
                self.checkpoints.withdraw_own();
                self.repair.phase = Phase::Replaying { sent: index, is_busy: false };
            }
            Phase::Finishing => {
                coverage::reached(Mark::StateRepaired);
                tracing::warn!(
                    "the diverged state was replaced: this node serves again from entry {index}"
                );
                (self.repair.winner, self.repair.phase) = (None, Phase::Waiting);
                self.repair.repairs += 1;
                self.query_peers();
            }
            _ => {}
        }
    }

    /// Sends the state machine the next entries after `sent`, one batch at a time so that memory stays bounded.
    fn replay_after(&mut self, sent: u64) {
        let store = self.raw.store();
        if sent < store.base_index() {
            let Some(range) = store.range_on_disk(sent + 1) else {
                return self.fatal(NodeError::RepairRead(sent + 1));
            };
            self.repair.phase = Phase::Reading { first: sent + 1 };
            return self.outputs.push_back(Output::ReadEntries { range });
        }
        let bytes_max = COMMITTED_BYTES_MAX.min(self.config.held_bytes / 8);
        let entries = store.held_entries(sent + 1, self.handed_out, bytes_max);
        self.replay(sent, entries.into_iter().map(ready::committed).collect());
    }

    fn replay(&mut self, after: u64, entries: Vec<Committed>) {
        let sent = entries.last().map_or(after, |last| last.index);
        if !entries.is_empty() {
            self.outputs.push_back(Output::Apply { entries });
        }
        self.repair.phase = Phase::Replaying { sent, is_busy: true };
        if sent >= self.handed_out {
            self.repair.phase = Phase::Finishing;
            self.outputs.push_back(Output::Replayed);
        }
    }

    /// Whether the replay waits for the entries from `first` on to be read from disk.
    pub(super) const fn replay_awaits(&self, first: u64) -> bool {
        matches!(self.repair.phase, Phase::Reading { first: awaited } if awaited == first)
    }

    /// The entries that the replay waited for were read; none if the log cannot be read.
    pub(super) fn replay_read(&mut self, first: u64, entries: Vec<LogEntry>) {
        if entries.is_empty() {
            return self.fatal(NodeError::RepairRead(first));
        }
        let entries = entries.into_iter().map(wire::raft_entry).map(ready::committed);
        self.replay(first - 1, entries.collect());
    }
}
