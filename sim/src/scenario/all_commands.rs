//! Swarm faults with commands of all kinds. Each command must take effect exactly once on every
//! node, and its client must get the reply.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::Generated];
    plan.header.mix.resp3 = false; // the reply parser has only limited RESP3 support
    plan
}
