//! The faults of the swarm, over clients many of whose writes change nothing, and are answered without the log where a read would be.

use super::swarm;
use crate::plan::{Kind, Plan};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.head.mix;
    mix.kinds = vec![Kind::Registers, Kind::Registers, Kind::Locks, Kind::Queues, Kind::Expiry];
    mix.registers = vec!["SET NX", "SETNX", "DEL", "UNLINK", "GET"];
    plan
}
