//! Swarm faults with clients that publish and subscribe. Some subscriptions are for expiry
//! notifications. Nodes with subscribers are killed and partitioned, and skip messages when they
//! install a snapshot.

use super::{single_node, swarm};
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    with_messages(swarm::plan(seed))
}

/// Returns a plan for a single node, which logs only the messages of transactions.
pub(super) fn on_single_node(seed: u64) -> Plan {
    with_messages(single_node::plan(seed))
}

fn with_messages(mut plan: Plan) -> Plan {
    plan.header.mix.kinds = vec![
        WorkloadKind::Messages,
        WorkloadKind::Messages,
        WorkloadKind::Messages,
        WorkloadKind::Counters,
        WorkloadKind::Expiry,
    ];
    plan
}
