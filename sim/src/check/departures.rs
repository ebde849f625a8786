//! Checks that no job or lock goes to a waiter whose end the cluster could already know.
//!
//! A node that has restarted knows that its earlier clients are gone, so no entry that it creates
//! may serve them. The log checker verifies the other case: the model serves no waiter in the entry
//! that records the end of its connection or its node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::observer::LogRecord;
use super::stability::Leadership;
use crate::base::Violation;
use crate::history::value::Value;
use crate::model::{ExecutedRequest, Model};

/// Returns a violation for each such waiter. `leaders` is empty for a single node. `restarted_at`
/// has the time at which each (node, incarnation) was replaced by the node's next incarnation.
pub fn check(
    log: &BTreeMap<u64, LogRecord>,
    leaders: &[Leadership],
    restarted_at: &BTreeMap<(u64, u64), Duration>,
) -> Vec<Violation> {
    let (mut model, mut violations) = (Model::default(), Vec::new());
    for (index, record) in log {
        let Ok(executed) = record.apply_to(&mut model, *index) else {
            break; // the log checker reports this
        };
        let is_from_successor = |waiter: &ExecutedRequest| {
            let Some(at) = restarted_at.get(&(waiter.node, waiter.incarnation)) else {
                return false;
            };
            match leaders.iter().find(|leader| leader.term == record.term) {
                Some(leader) => leader.node == waiter.node && leader.at > *at,
                // A single node begins a new term only when it restarts.
                None => leaders.is_empty() && log[&waiter.at.0].term < record.term,
            }
        };
        for waiter in executed.iter().filter(|it| it.at.0 < *index && has_taken_data(it)) {
            if is_from_successor(waiter) {
                let text = format!(
                    "{} was served at entry {index}, but its node was gone",
                    waiter.readable()
                );
                violations.push(Violation::new("departures", text));
            }
        }
    }
    violations
}

/// Returns whether a waiter got something that no other client can get any more.
fn has_taken_data(waiter: &ExecutedRequest) -> bool {
    let only_reads = waiter.calls.iter().flatten().next().is_some_and(|name| name == b"XREAD");
    !only_reads && !matches!(waiter.reply, None | Some(Value::Nil | Value::Error(_)))
}
