//! The faults of the swarm, over jobs in a stream that a group of workers shares, who wait for them, some of them for long.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = vec![Kind::Jobs];
    plan.head.mix.long_wait_percent = 20;
    plan.head.mix.resp3 = false; // there the reply of a group is a map
    plan
}
