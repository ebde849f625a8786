//! The faults of the swarm, over commands of all kinds: whatever a command does, it does it once, on every node, and its client is told.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = vec![Kind::Drawn];
    plan.head.mix.resp3 = false; // the reader of replies knows little of it
    plan
}
