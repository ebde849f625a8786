//! The faults of the swarm, in a cluster whose memory is always full: whatever is written, something else has to go. The lock stays: it
//! exceeds the share of lock-like keys here, but `evict-protect-keys` names it.

use super::swarm;
use crate::plan::{Kind, Plan};

/// Less than the keys take that clients use here.
const BYTES: u64 = 380;

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.maxmemory = BYTES;
    // What no key may miss, counters and money say, and what the judges without a log take for lost, registers do.
    plan.head.mix.kinds = vec![Kind::Expiry, Kind::Expiry, Kind::Locks, Kind::Watched];
    plan
}
