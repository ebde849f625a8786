//! The faults of the swarm, with requests that need more memory than the nodes have. Every replica must refuse the same requests, before
//! it allocates the memory, although the nodes have different limits.

use super::swarm;
use crate::plan::{Kind, Plan};

const MEMORY_BYTES: u64 = 96 << 20;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.memory_limit = MEMORY_BYTES;
    plan.head.mix.kinds = vec![Kind::Oversized];
    plan.head.mix.resp3 = false; // the reference encodes its replies in RESP2
    plan
}
