//! Swarm faults with many scripts that run until their budget ends. The nodes serve their clients
//! during those scripts, and reject most commands with `BUSY`. No rejected command may be applied,
//! and no transaction may run in part or without its `WATCH`.

use super::swarm;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    let mix = &mut plan.header.mix;
    mix.kinds = vec![WorkloadKind::Transactions; 6];
    mix.kinds.extend([WorkloadKind::Counters, WorkloadKind::Registers, WorkloadKind::Queues]);
    mix.pipelined_watch_percent = 50;
    mix.stale_percent = 0; // the clients expect CLIENT CONSISTENCY to succeed
    plan
}
