//! How a node is, for whoever watches it from outside of the protocol. `http` answers by HTTP on a thread of its own and asks the event
//! loop, which answers between two of its turns: a long script holds up nobody who asks, and shows. What replication publishes is read
//! without it.
//!
//! `exposition` writes the text format, `redis` makes metrics of what INFO tells, `raft` those that no Redis has.

pub(super) mod exposition;
pub(super) mod raft;
pub(super) mod redis;

use std::sync::Arc;

use steadfast_replication::api::Status;
use steadfast_replication::ports::Clock;
use steadfast_replication::types::StateHealth;
use tokio::sync::{mpsc, oneshot};

use super::NotReady;
use crate::event_loop::{SharedShell, Shell};
use crate::info;

/// Asked by the port: where the answer goes.
pub struct Question(pub(super) oneshot::Sender<Report>);

/// What the event loop says of itself.
pub(super) struct Report {
    /// This node's id.
    pub(super) node: u64,
    /// All of INFO.
    pub(super) info: String,
    /// Whether clients' commands are taken now, or why not.
    pub(super) ready: Result<(), NotReady>,
    /// When the node began, in wall-clock milliseconds.
    started_ms: u64,
    applied_index: u64,
    /// Requests that were answered: surely not applied, and nobody knows.
    refused: u64,
    unknown: u64,
    /// Requests that wait until they can be handed over.
    waiting: usize,
    waiting_bytes: usize,
    /// Parcels handed over and not yet applied.
    underway: usize,
    pub(super) status: Arc<Status>,
}

/// Answers what the port asks, for as long as there is one.
pub(crate) async fn answer<C: Clock>(
    shell: SharedShell<C>,
    mut questions: mpsc::Receiver<Question>,
) {
    while let Some(Question(asker)) = questions.recv().await {
        // Whoever asked while a long command ran has given up by now.
        if !asker.is_closed() {
            let _ = asker.send(shell.borrow().report());
        }
    }
}

impl<C: Clock> Shell<C> {
    fn report(&self) -> Report {
        Report {
            node: self.origin.node,
            info: info::sections(self, None, &[b"everything"]),
            ready: self.is_ready(),
            started_ms: self.figures.started_ms,
            applied_index: self.machine.applied_index(),
            refused: self.figures.refused,
            unknown: self.figures.unknown,
            waiting: self.batches.waiting_count(),
            waiting_bytes: self.batches.waiting_bytes(),
            underway: self.batches.parcels_inflight(),
            status: Arc::clone(&self.status),
        }
    }

    /// Whether a client that comes now is served, reads and writes.
    fn is_ready(&self) -> Result<(), NotReady> {
        let waiting = self.status.waiting();
        if self.closing {
            Err(NotReady::ShuttingDown)
        } else if self.state_health == StateHealth::Diverged {
            Err(NotReady::Diverged)
        } else if self.state_health == StateHealth::Disputed {
            Err(NotReady::Disputed)
        } else if !self.serving && !waiting.is_empty() {
            Err(NotReady::Waiting(waiting))
        } else if self.status.leader_id() == 0 {
            Err(NotReady::NoLeader)
        } else if !self.knows_users() {
            Err(NotReady::Joining)
        } else if self.restore.is_some() {
            Err(NotReady::Restoring)
        } else {
            Ok(())
        }
    }
}
