//! Swarm faults with expiring hash fields and keys.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![
        WorkloadKind::Fields,
        WorkloadKind::Fields,
        WorkloadKind::Fields,
        WorkloadKind::Expiry,
    ];
    plan
}
