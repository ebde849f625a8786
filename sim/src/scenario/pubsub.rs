//! Swarm faults with clients that publish and subscribe. Some subscriptions are for expiry
//! notifications. Nodes with subscribers are killed and partitioned, and skip messages when they
//! install a snapshot.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![
        WorkloadKind::Messages,
        WorkloadKind::Messages,
        WorkloadKind::Messages,
        WorkloadKind::Counters,
        WorkloadKind::Expiry,
    ];
    plan
}
