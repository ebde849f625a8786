//! Checks that once a node has reported divergence to a client, it serves no data until its state
//! is replaced. This must hold across restarts.
//!
//! The `progress` checker ensures that the state is eventually replaced, because a run ends only
//! when all nodes have the same digest.

use std::time::Duration;

use super::corruption::Corruption;
use super::observer::Observations;
use crate::base::Violation;
use crate::history::{Operation, Outcome};

/// A fragment of the errors that a diverged node returns.
const DIVERGED: &str = "data has diverged";
/// How long a process may take to persist the fact that it has diverged. If it is killed within
/// this time, it is allowed to serve requests again after the restart.
const STORED_WITHIN: Duration = Duration::from_millis(150);

/// Checks the operations of each node that was made to diverge.
pub fn check(operations: &[Operation], observations: &Observations) -> Vec<Violation> {
    let served_after_rejection = |corruption: &Corruption| {
        let (from, until) =
            (corruption.applied_at?, corruption.replaced_at.unwrap_or(Duration::MAX));
        let while_diverged = operations.iter().filter(|it| {
            it.connection.node == corruption.node
                && it.invoked >= from
                && it.returned.is_some_and(|returned| returned < until)
        });
        let rejection = while_diverged
            .clone()
            .filter(|it| reports_divergence(it))
            .min_by_key(|it| it.returned)?;
        let (rejected_at, incarnation) = (rejection.returned?, rejection.connection.incarnation);
        let alive = observations.alive_until.get(&(corruption.node, incarnation));
        let is_stored = alive.is_some_and(|alive| *alive >= rejected_at + STORED_WITHIN);
        let served = while_diverged
            .filter(|it| it.outcome.reply().is_some() && uses_data(it))
            .find(|it| {
                it.invoked > rejected_at && (is_stored || it.connection.incarnation == incarnation)
            })?;
        let text = format!(
            "n{} reported divergence at {rejected_at:?}, but still served {}",
            corruption.node,
            served.readable()
        );
        Some(Violation::new("divergence", text))
    };
    observations.corruptions.all().iter().filter_map(served_after_rejection).collect()
}

fn reports_divergence(operation: &Operation) -> bool {
    match &operation.outcome {
        Outcome::NotApplied(text) | Outcome::Unknown(text) => text.contains(DIVERGED),
        Outcome::Reply(_) => false,
    }
}

/// Returns whether the reply depends on the replicated state rather than only on the connection's
/// state.
fn uses_data(operation: &Operation) -> bool {
    ![&b"UNWATCH"[..], b"DISCARD"].contains(&operation.request.name())
}
