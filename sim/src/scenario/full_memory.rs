//! Swarm faults in a cluster whose memory is always full, so that every write causes an eviction.
//! The lock takes up more than the share of memory allowed for lock-like keys. Even so, it must not
//! be evicted, because it is listed in `evict-protect-keys`.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

/// A limit too small to hold all of the workloads' keys.
const MAXMEMORY_BYTES: u64 = 380;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.maxmemory = MAXMEMORY_BYTES;
    // Counters and account balances cannot tolerate eviction, and the checkers that do not use the
    // log would report an evicted register as a lost write.
    plan.header.mix.kinds = vec![
        WorkloadKind::Expiry,
        WorkloadKind::Expiry,
        WorkloadKind::Locks,
        WorkloadKind::WatchedExpiry,
    ];
    plan
}
