//! Swarm faults with many writes that change nothing. Such writes bypass the log and are answered
//! like reads.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.header.mix;
    mix.kinds = vec![
        WorkloadKind::Registers,
        WorkloadKind::Registers,
        WorkloadKind::Locks,
        WorkloadKind::Queues,
        WorkloadKind::Expiry,
    ];
    mix.registers = vec!["SET NX", "SETNX", "DEL", "UNLINK", "GET"];
    plan
}
