//! The driver's part in the repair of a diverged state (`node/repair.rs`): it publishes and stores whether the state may be served.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Running;
use crate::api::{FatalError, Outlet};
use crate::node::io::Input;
use crate::ports::{Clock, Net};
use crate::types::{SnapshotMeta, StateHealth, StateReport};
use crate::wire::{PeerFrame, StateDigest};

impl<N: Net, C: Clock> Running<N, C> {
    /// Publishes the health of the state, and stores a divergence or its end. Runs in each turn before any entry goes to the event loop.
    pub(super) fn note_divergence(&mut self) -> Result<(), FatalError> {
        let (before, health) = (self.status.state_health(), self.node.state_health());
        let (divergences, repairs) = self.node.divergences_and_repairs();
        self.status.set_divergences(divergences);
        self.status.set_repairs(repairs);
        if health != before {
            self.status.set_state_health(health);
            self.out(Outlet::StatusChanged);
            log_change(before, health);
        }
        if self.meta.lost_to == self.node.lost_to() {
            return Ok(());
        }
        self.meta.lost_to = self.node.lost_to();
        // On a full disk the save is retried. Stopping would be worse: the next start would serve the diverged state.
        self.save_meta(false)
    }

    pub(super) fn send_report(&self, to: u64, report: StateReport) {
        let checkpoint = Some(StateDigest::of(report));
        self.links.send(to, &PeerFrame { checkpoint, ..PeerFrame::default() });
    }

    /// Hands the snapshot of a repair to the state machine, if the log writer has stored it.
    pub(super) fn snapshots_replaced(
        &mut self,
        snapshot: Option<(SnapshotMeta, mpsc::Receiver<Bytes>)>,
    ) {
        let meta = snapshot.map(|(meta, pieces)| {
            self.out(Outlet::Restore { index: meta.index, pieces });
            meta
        });
        self.step(Input::SnapshotsReplaced(meta));
    }
}

fn log_change(before: StateHealth, now: StateHealth) {
    match (before, now) {
        (_, StateHealth::Disputed) => tracing::error!(
            "the state of this node differs from that of another voter, and too few voters have reported to tell which is right: this \
             node stops serving. Start the missing voters, or remove those that are gone for good (steadfast cluster remove)"
        ),
        (_, StateHealth::Diverged) => {
            tracing::warn!(
                "this node waits for a snapshot from the leader to replace its diverged state"
            );
        }
        (StateHealth::Disputed, StateHealth::Healthy) => {
            tracing::warn!("the state of this node is no longer disputed: it serves again");
        }
        (_, StateHealth::Healthy) => {}
    }
}
