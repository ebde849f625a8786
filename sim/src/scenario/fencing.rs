//! The faults of the swarm, over clients that ask for the fencing tokens of their locks.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = vec![Kind::Fences, Kind::Fences, Kind::Fences, Kind::Counters];
    plan
}
