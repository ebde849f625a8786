//! Checks that once a node has reported divergence in its status, it serves no data until its state
//! is replaced. This must hold across restarts.
//!
//! The `progress` checker ensures that the state is eventually replaced, because a run ends only
//! when all nodes have the same digest.

use std::time::Duration;

use super::corruption::Corruption;
use super::observer::Observations;
use crate::base::Violation;
use crate::history::Operation;

/// How long a process may take to persist the fact that it has diverged. If it is killed within
/// this time, it is allowed to serve requests again after the restart.
const STORED_WITHIN: Duration = Duration::from_millis(150);

/// Checks the operations of each node that was made to diverge.
pub fn check(operations: &[Operation], observations: &Observations) -> Vec<Violation> {
    let served_after_detection = |corruption: &Corruption| {
        let (detected_at, incarnation) = corruption.detected?;
        let until = corruption.replaced_at.unwrap_or(Duration::MAX);
        let alive = observations.alive_until.get(&(corruption.node, incarnation));
        let is_stored = alive.is_some_and(|alive| *alive >= detected_at + STORED_WITHIN);
        let served = operations.iter().find(|it| {
            it.connection.node == corruption.node
                && (is_stored || it.connection.incarnation == incarnation)
                && it.invoked > detected_at
                && it.returned.is_some_and(|returned| returned < until)
                && it.outcome.reply().is_some()
                && uses_data(it)
        })?;
        let text = format!(
            "n{} reported divergence at {detected_at:?}, but still served {}",
            corruption.node,
            served.readable()
        );
        Some(Violation::new("divergence", text))
    };
    observations.corruptions.all().iter().filter_map(served_after_detection).collect()
}

/// Returns whether the reply depends on the replicated state rather than only on the connection's
/// state.
fn uses_data(operation: &Operation) -> bool {
    ![&b"UNWATCH"[..], b"DISCARD"].contains(&operation.request.name())
}
