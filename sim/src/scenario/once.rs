//! Swarm faults with clients that retry their requests under `ONCE`, on any node.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Once];
    plan.header.mix.long_wait_percent = 10;
    plan
}
