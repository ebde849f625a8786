//! The faults of the swarm, in a cache that is flooded with lock-like entries and expiring lists. No write is refused for memory, and the
//! lock, the queue and the keys of `evict-protect-keys` stay.

use super::swarm;
use crate::plan::{Kind, Plan};
use crate::workload::cache;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.maxmemory = cache::MAXMEMORY;
    // A lock is held for as long as many other steps take.
    plan.head.mix.kinds = [vec![Kind::Cache; 15], vec![Kind::Locks]].concat();
    plan
}
