//! Publishes the node's state in `Status`.

use super::RunningDriver;
use crate::api::DriverEvent;
use crate::types::Role;
use crate::wire::{NodeSummary, PeerFrame, ProgressReport};

impl RunningDriver {
    /// Publishes and logs what a node that is rejoining or on hold is waiting for.
    pub(super) fn publish_wait_reason(&mut self) {
        let reason = self.node.wait_reason().unwrap_or_default();
        let had_reason = std::mem::replace(&mut self.has_wait_reason, !reason.is_empty());
        let has_changed =
            (had_reason || self.has_wait_reason) && self.status.set_wait_reason(&reason);
        if has_changed && self.has_wait_reason {
            tracing::warn!("{reason}");
        }
    }

    pub(super) fn publish_progress(&mut self) {
        if self.status.set_progress(self.node.progress()) {
            self.emit(DriverEvent::StatusChanged);
        }
    }

    pub(super) fn send_progress_report(&self, report: ProgressReport) {
        let last_backup_ms = self.status.last_backup_ms();
        let summary =
            self.status.take_summary().map(|text| NodeSummary { text, last_backup_ms }.into());
        self.links.send_all(&PeerFrame { progress: Some(report), summary, ..PeerFrame::default() });
    }

    /// Updates `Status`. Returns whether the role, the leader or the sole-voter flag has changed.
    pub(super) fn publish(&self) -> bool {
        let (node, raft, status) = (&self.node, self.node.raft(), &self.status);
        let changed = raft.role() != status.role()
            || raft.leader_id() != status.leader_id()
            || raft.is_sole_leader() != status.sole_voter();
        assert!(raft.term() >= status.term(), "the published term never decreases");
        assert!(
            raft.commit_index() >= status.commit_index(),
            "the published commit index never decreases"
        );
        status.set_role(raft.role());
        status.set_leader_id(raft.leader_id());
        if raft.leader_id() != 0 {
            status.set_last_leader_id(raft.leader_id());
        }
        status.set_term(raft.term());
        status.set_commit_index(raft.commit_index());
        // During a repair, the node must accept a snapshot even if its commit index is already
        // higher.
        let is_diverged = node.winning_checkpoint().is_some();
        self.links.set_commit_index(if is_diverged { 0 } else { raft.commit_index() });
        status.set_last_index(raft.last_index());
        status.set_snapshot_index(raft.snapshot_index());
        status.set_snapshot_bytes(raft.snapshot_bytes());
        status.set_incoming_snapshot_percent(self.links.incoming_snapshot_percent());
        status.set_log_bytes(node.log_bytes());
        status.set_checked_index(node.checked_index());
        status.set_saving(node.is_taking_snapshot());
        status.set_sole_voter(raft.is_sole_leader());
        status.set_rejoining(raft.is_rejoining());
        if let Some(level) = node.level().filter(|level| *level != status.level()) {
            status.set_level(level);
            self.links.set_level(level);
        }
        status.set_lease(node.lease_until());
        let now = self.clock.monotonic();
        status.set_time(now, node.log_time_us(now), node.wall_offset());
        status.set_log_time_slack(node.log_time_slack(now));
        if changed && raft.role() == Role::Leader {
            tracing::info!("node {} is the leader in term {}", self.meta.node_id, raft.term());
        }
        changed
    }
}
