//! The checkers, which verify the guarantees that must hold in every run.

pub mod availability;
pub mod client_cache;
pub mod closed_connections;
pub mod corruption;
pub mod cycles;
pub mod deliveries;
pub mod departures;
pub mod discovery;
pub mod disk_usage;
pub mod divergence;
pub mod failover;
pub mod fair_locks;
pub mod feeds;
pub mod final_state;
pub mod linearizable;
pub mod log;
pub mod log_time;
pub mod memory;
pub mod messages;
pub mod observer;
pub mod once;
pub mod persistence;
pub mod rejections;
pub mod reliable_queues;
pub mod restore;
pub mod retained_history;
pub mod service;
pub mod sessions;
pub mod shard;
pub mod stability;
pub mod start_values;
mod unlogged_messages;
pub mod wall_time;

use std::borrow::Cow;

use crate::base::Violation;
use crate::history::{Operation, Outcome};

/// The results of the log checker and of the checkers that see only the clients' history.
///
/// The history checkers must accept whatever the log checker accepts. Otherwise one of the checkers
/// has a bug.
#[derive(Debug, Default)]
pub struct CheckerResults {
    /// Violations found by the log checker.
    pub log_violations: Vec<Violation>,
    /// Violations found by `linearizable.rs` and `cycles.rs`.
    pub history_violations: Vec<Violation>,
    /// The number of objects that `linearizable.rs` searched.
    pub searched: usize,
    /// The number of those searches that were abandoned.
    pub undecided: usize,
}

impl CheckerResults {
    /// Runs the history checkers. `unknown_as_not_applied` injects a checker bug that treats
    /// unknown outcomes as not applied.
    pub fn of(
        operations: &[Operation],
        log_violations: Vec<Violation>,
        unknown_as_not_applied: bool,
    ) -> Self {
        let mut operations = Cow::Borrowed(operations);
        if unknown_as_not_applied {
            for operation in operations.to_mut() {
                if let Outcome::Unknown(text) = &operation.outcome {
                    operation.outcome = Outcome::NotApplied(text.clone());
                }
            }
        }
        let linearizable::LinearizabilityResult {
            violations: mut history_violations,
            checked: searched,
            undecided,
        } = linearizable::check(&operations);
        history_violations.extend(cycles::check(&operations));
        Self { log_violations, history_violations, searched, undecided }
    }

    /// Returns all violations, plus one more if the checkers disagree.
    pub fn into_violations(self) -> Vec<Violation> {
        let Self { log_violations, history_violations, .. } = self;
        let disagreement =
            history_violations.first().filter(|_| log_violations.is_empty()).map(|violation| {
                let text = format!(
                    "the log checker accepts a history that \"{}\" rejects: {}",
                    violation.check, violation.text
                );
                Violation::new("checker-disagreement", text)
            });
        log_violations.into_iter().chain(history_violations).chain(disagreement).collect()
    }
}

/// Builds a history from `(sent at, request, outcome)`, for the checkers' tests. Each request takes
/// one millisecond, and all of them use one connection.
#[cfg(test)]
fn test_history(requests: Vec<(u64, crate::history::Request, Outcome)>) -> Vec<Operation> {
    let operation = |(ms, request, outcome)| Operation {
        client: "c1".to_owned(),
        connection: crate::history::ConnectionId { node: 1, incarnation: 1, client: 1 },
        request,
        invoked: std::time::Duration::from_millis(ms),
        applied_at_invocation: ms,
        returned: Some(std::time::Duration::from_millis(ms + 1)),
        applied_at_return: ms + 1,
        outcome,
    };
    requests.into_iter().map(operation).collect()
}
