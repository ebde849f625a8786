//! Checks that no job or lock goes to a waiter whose end the cluster could already know.
//!
//! The cluster could know in two cases: the entry that serves the waiter also records the end of
//! its connection or its node, or the waiter's node has restarted and created that entry itself.
//! Only a served waiter uses up a delivery of a job, which the log checker verifies.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_core::entry::{self, Op};

use super::observer::LogRecord;
use super::stability::Leadership;
use crate::base::Violation;
use crate::base::known_problems::Situation;
use crate::history::ConnectionId;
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
        let Ok(executed) = model.apply(*index, &record.payload, record.revision) else {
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
            let (situation, reason) = if model.has_just_closed(waiter.connection()) {
                (Situation::ClosedConnections, "its connection had closed")
            } else if ends_node_of(waiter.connection(), record) || is_from_successor(waiter) {
                (Situation::StoppedNodes, "its node was gone")
            } else {
                continue;
            };
            let text = format!("{} was served at entry {index}, but {reason}", waiter.readable());
            violations.push(Violation::new("departures", text).during([situation]));
        }
    }
    violations
}

/// Returns whether a waiter got something that no other client can get any more.
fn has_taken_data(waiter: &ExecutedRequest) -> bool {
    let only_reads = waiter.calls.iter().flatten().next().is_some_and(|name| name == b"XREAD");
    !only_reads && !matches!(waiter.reply, None | Some(Value::Nil | Value::Error(_)))
}

/// Returns whether an entry records that the process which had this connection is gone.
fn ends_node_of(connection: ConnectionId, record: &LogRecord) -> bool {
    let ops = entry::decode_entry(&record.payload).into_iter().flat_map(|(_, ops)| ops);
    ops.flatten().any(|op| match op {
        Op::Register { node, incarnation, .. } => {
            node == connection.node && incarnation > connection.incarnation
        }
        Op::Retire { node, incarnation }
        | Op::Unreachable { node, incarnation, is_unreachable: true } => {
            (node, incarnation) == (connection.node, connection.incarnation)
        }
        _ => false,
    })
}
