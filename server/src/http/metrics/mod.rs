//! Metrics and health checks for external monitoring.
//!
//! The `http` module serves them from its own thread. For each scrape it requests a report from the
//! event loop, which responds between iterations. The replication status is read directly, without
//! involving the event loop. A long-running script therefore shows up in the metrics but does not
//! block the scrape.
//!
//! `exposition` writes the text format, `redis` converts INFO fields to metrics, and `raft` defines
//! the metrics that are specific to Steadfast. `shard` adds those of a shard, and `prefixes` those
//! by prefix.

pub(super) mod exposition;
pub(super) mod prefixes;
pub(super) mod raft;
pub(super) mod redis;
pub(super) mod shard;

use std::sync::Arc;

use steadfast_replication::api::Status;
use steadfast_status::{Problem, Severity};
use tokio::sync::{mpsc, oneshot};

use crate::event_loop::SharedEventLoop;
use crate::info::health;
use crate::info::{self, InfoField, NodeView};
use crate::stats::Counter;

/// A request from the HTTP thread for a report.
pub(super) struct ReportRequest {
    /// A health check needs no metrics by prefix.
    pub(super) has_prefixes: bool,
    pub(super) sender: oneshot::Sender<NodeReport>,
}

/// The state of the node, as reported by the event loop.
pub(super) struct NodeReport {
    /// This node's id.
    pub(super) node: u64,
    /// The fields of all sections of INFO.
    pub(super) info: Vec<InfoField>,
    problems: Vec<Problem>,
    /// The node's start time, in Unix milliseconds.
    started_ms: u64,
    applied_index: u64,
    /// Number of requests that were rejected and not applied. `unknown` counts those with an
    /// unknown outcome.
    rejected: u64,
    unknown: u64,
    /// Number of requests that are waiting to be proposed.
    waiting: usize,
    waiting_bytes: usize,
    /// Number of proposals that have been submitted but not yet applied.
    proposals_in_flight: usize,
    pub(super) status: Arc<Status>,
    pub(super) shard: Option<shard::ShardReport>,
    pub(super) prefixes: prefixes::PrefixValues,
}

impl NodeReport {
    /// Returns the reason why the node is not ready, if there is one.
    pub(super) fn readiness_problem(&self) -> Option<&Problem> {
        self.problems.iter().find(|problem| problem.severity != Severity::Warning)
    }
}

/// Responds to report requests until the HTTP thread closes the channel.
pub(super) async fn serve_reports(
    event_loop: SharedEventLoop,
    mut requests: mpsc::Receiver<ReportRequest>,
) {
    let mut metrics = prefixes::PrefixMetrics::default();
    while let Some(ReportRequest { has_prefixes, sender }) = requests.recv().await {
        // Skip requests that timed out while a long command was running.
        if !sender.is_closed() {
            let event_loop = event_loop.borrow();
            let prefixes = has_prefixes.then(|| metrics.update(event_loop.view()));
            let _ = sender.send(report(event_loop.view(), prefixes.unwrap_or_default()));
        }
    }
}

fn report(node: NodeView<'_>, prefixes: prefixes::PrefixValues) -> NodeReport {
    let sections = info::fields(node, None, &[b"everything"]);
    NodeReport {
        node: node.replica.node_id(),
        info: sections.into_iter().flat_map(|(_, fields)| fields).collect(),
        problems: health::problems(node),
        started_ms: node.front.stats.samples().started_ms,
        applied_index: node.replica.machine().applied_index(),
        rejected: node.front.stats.counters.get(Counter::Refused),
        unknown: node.front.stats.counters.get(Counter::UnknownOutcomes),
        waiting: node.replica.proposals().waiting_count(),
        waiting_bytes: node.replica.proposals().waiting_bytes(),
        proposals_in_flight: node.replica.proposals().proposals_inflight(),
        status: node.replica.shared_status(),
        shard: shard::ShardReport::take(node),
        prefixes,
    }
}
