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
use steadfast_replication::types::StateHealth;
use tokio::sync::{mpsc, oneshot};

use super::NotReady;
use crate::event_loop::SharedEventLoop;
use crate::info::{self, NodeView};
use crate::stats::Counter;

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
pub(crate) async fn answer(event_loop: SharedEventLoop, mut questions: mpsc::Receiver<Question>) {
    while let Some(Question(asker)) = questions.recv().await {
        // Whoever asked while a long command ran has given up by now.
        if !asker.is_closed() {
            let _ = asker.send(report(event_loop.borrow().view()));
        }
    }
}

fn report(node: NodeView<'_>) -> Report {
    Report {
        node: node.replica.node_id(),
        info: info::sections(node, None, &[b"everything"]),
        ready: check_ready(node),
        started_ms: node.front.stats.samples().started_ms,
        applied_index: node.replica.machine().applied_index(),
        refused: node.front.stats.counters.get(Counter::Refused),
        unknown: node.front.stats.counters.get(Counter::UnknownOutcomes),
        waiting: node.replica.proposals().waiting_count(),
        waiting_bytes: node.replica.proposals().waiting_bytes(),
        underway: node.replica.proposals().parcels_inflight(),
        status: node.replica.shared_status(),
    }
}

/// Checks that a client which connects now can read and write.
fn check_ready(node: NodeView<'_>) -> Result<(), NotReady> {
    let (lifecycle, waiting) = (&node.front.lifecycle, node.status().waiting());
    Err(match node.replica.health() {
        _ if lifecycle.is_closing() => NotReady::ShuttingDown,
        StateHealth::Diverged => NotReady::Diverged,
        StateHealth::Disputed => NotReady::Disputed,
        _ if !lifecycle.has_started() && !waiting.is_empty() => NotReady::Waiting(waiting),
        _ if node.status().leader_id() == 0 => NotReady::NoLeader,
        _ if !lifecycle.is_serving() => NotReady::Joining,
        _ if node.replica.is_restoring() => NotReady::Restoring,
        StateHealth::Healthy => return Ok(()),
    })
}
