//! Swarm faults with clients that request fencing tokens for their locks.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![
        WorkloadKind::Fences,
        WorkloadKind::Fences,
        WorkloadKind::Fences,
        WorkloadKind::Counters,
    ];
    plan
}
