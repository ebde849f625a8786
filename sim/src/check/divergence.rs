//! A node that has told a client that its state has diverged serves nothing until that state is replaced, even if it restarts meanwhile.
//! That the state is replaced in the end is part of `progress`: a run ends only when all nodes have the same digest.

use std::time::Duration;

use super::corruption::Corruption;
use super::observer::Evidence;
use crate::base::Violation;
use crate::history::{Operation, Outcome};

/// Part of the errors that a diverged node answers.
const DIVERGED: &str = "data has diverged";
/// The time that a process has to store its divergence. If it is killed sooner, its next start cannot know.
const STORED_WITHIN: Duration = Duration::from_millis(150);

/// Checks the operations of each node that was made to diverge.
pub fn check(operations: &[Operation], evidence: &Evidence) -> Vec<Violation> {
    let served_after_refusal = |corruption: &Corruption| {
        let (from, until) =
            (corruption.applied_at?, corruption.replaced_at.unwrap_or(Duration::MAX));
        let meanwhile = operations.iter().filter(|it| {
            it.connection.node == corruption.node
                && it.invoked >= from
                && it.returned.is_some_and(|returned| returned < until)
        });
        let refusal =
            meanwhile.clone().filter(|it| reports_divergence(it)).min_by_key(|it| it.returned)?;
        let (refused_at, incarnation) = (refusal.returned?, refusal.connection.incarnation);
        let alive = evidence.alive_until.get(&(corruption.node, incarnation));
        let is_stored = alive.is_some_and(|alive| *alive >= refused_at + STORED_WITHIN);
        let served =
            meanwhile.filter(|it| it.outcome.reply().is_some() && uses_data(it)).find(|it| {
                it.invoked > refused_at && (is_stored || it.connection.incarnation == incarnation)
            })?;
        let text = format!(
            "n{} knew at {refused_at:?} that it had diverged, and still served {}",
            corruption.node,
            served.readable()
        );
        Some(Violation::new("divergence", text))
    };
    evidence.corruptions.all().iter().filter_map(served_after_refusal).collect()
}

fn reports_divergence(operation: &Operation) -> bool {
    match &operation.outcome {
        Outcome::NotApplied(text) | Outcome::Unknown(text) => text.contains(DIVERGED),
        Outcome::Reply(_) => false,
    }
}

/// Whether the reply comes from the state, and not from the connection alone.
fn uses_data(operation: &Operation) -> bool {
    ![&b"UNWATCH"[..], b"DISCARD"].contains(&operation.request.name())
}
