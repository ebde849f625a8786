//! Swarm faults with clients that wait for locks with `BSETNX`. In a third of the seeds, some of
//! them use `ONCE`. In another third, memory is always full.

use super::swarm;
use crate::base::rng::SimRng;
use crate::plan::{Plan, WorkloadKind};
use crate::workload::cache;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.header.mix;
    (mix.kinds, mix.long_wait_percent) = (vec![WorkloadKind::FairLocks], 30);
    match SimRng::new(seed, "fair-locks").below(3) {
        0 => mix.kinds.push(WorkloadKind::Once),
        1 => {
            // A step of the lock workload takes much longer than a step of the cache workload.
            mix.kinds.extend([WorkloadKind::Cache; 6]);
            plan.header.maxmemory = cache::MAXMEMORY;
        }
        _ => {}
    }
    plan
}
