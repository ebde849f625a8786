//! Swarm faults in a cache that is flooded with lock-like entries and expiring lists. No write may
//! be rejected for lack of memory. The lock, the queue, the balances and the keys in
//! `evict-protect-keys` must not be evicted.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};
use crate::workload::cache;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.maxmemory = cache::MAXMEMORY;
    // A step of the lock workload takes much longer than a step of the cache workload.
    plan.header.mix.kinds = [vec![WorkloadKind::Cache; 15], vec![WorkloadKind::Locks]].concat();
    plan
}
