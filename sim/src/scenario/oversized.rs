//! Swarm faults with requests that need more memory than the nodes have. Every replica must reject
//! the same requests before it allocates the memory, although the nodes have different limits.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

/// Chosen so that the memory plan puts `BETWEEN_LIMITS_BYTES` between the limits of the nodes.
const MEMORY_BYTES: u64 = 84 << 20;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.memory_limit = MEMORY_BYTES;
    plan.header.mix.kinds = vec![WorkloadKind::Oversized];
    plan.header.mix.resp3 = false; // the reference model encodes its replies in RESP2
    plan
}
