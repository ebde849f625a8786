//! The driver side of repairing a diverged state (see `node/repair.rs`). Publishes and persists
//! whether the state may be served.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::RunningDriver;
use crate::api::{DriverEvent, FatalError};
use crate::node::io::Input;
use crate::types::{HoldReport, SnapshotMeta, StateHealth, StateReport};
use crate::wire::{PeerFrame, StateDigest};

impl RunningDriver {
    /// Publishes the state's health, and persists the start or end of a divergence. Runs in each
    /// iteration before any entry is sent to the event loop.
    pub(super) fn update_divergence(&mut self) -> Result<(), FatalError> {
        let (before, health) = (self.status.state_health(), self.node.state_health());
        let (divergences, repairs) = self.node.divergences_and_repairs();
        self.status.set_divergences(divergences);
        self.status.set_repairs(repairs);
        if health != before {
            self.status.set_state_health(health);
            self.emit(DriverEvent::StatusChanged);
            log_change(before, health);
        }
        if self.meta.diverged_from == self.node.winning_checkpoint() {
            return Ok(());
        }
        self.meta.diverged_from = self.node.winning_checkpoint();
        // If the disk is full, the save is retried instead of stopping the node. A node that
        // stopped without saving would serve the diverged state after a restart.
        self.save_meta(false)
    }

    pub(super) fn send_report(&self, to: u64, report: StateReport) {
        let checkpoint = Some(StateDigest::from_report(report));
        self.links.send(to, &PeerFrame { checkpoint, ..PeerFrame::default() });
    }

    pub(super) fn send_hold_report(&self, report: HoldReport) {
        self.links.send_all(&PeerFrame { hold: Some(report.into()), ..PeerFrame::default() });
    }

    /// Passes a repair snapshot to the state machine, if the log writer has stored it.
    pub(super) fn snapshots_replaced(
        &mut self,
        snapshot: Option<(SnapshotMeta, mpsc::Receiver<Bytes>)>,
    ) {
        let meta = snapshot.map(|(meta, chunks)| {
            self.emit(DriverEvent::Restore { index: meta.index, chunks });
            meta
        });
        self.step(Input::SnapshotsReplaced(meta));
    }
}

fn log_change(before: StateHealth, now: StateHealth) {
    match (before, now) {
        (_, StateHealth::Disputed) => tracing::error!(
            "the state of this node differs from that of another voter, and too few voters have \
             reported to decide which is correct, so this node stops serving. Start the missing \
             voters, or remove those that are permanently lost (steadfast cluster remove)"
        ),
        (_, StateHealth::Diverged) => {
            tracing::warn!(
                "waiting for a snapshot from the leader to replace this node's diverged state"
            );
        }
        (StateHealth::Disputed, StateHealth::Healthy) => {
            tracing::warn!("the state of this node is no longer disputed; serving again");
        }
        (_, StateHealth::Healthy) => {}
    }
}
