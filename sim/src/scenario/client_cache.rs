//! Clients cache the values that they read, while other clients write and keys expire. One scenario
//! uses swarm faults. The other repeatedly partitions followers from their peers, long enough that
//! they need a snapshot but not so long that their clients disconnect.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use super::swarm;
use crate::plan::{CutDirection, Plan, Target, Trigger, WorkloadKind};

const WORKLOADS: [WorkloadKind; 4] = [
    WorkloadKind::ClientCache,
    WorkloadKind::ClientCache,
    WorkloadKind::Registers,
    WorkloadKind::Expiry,
];

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = WORKLOADS.to_vec();
    plan
}

pub(super) fn with_snapshots(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "copies-behind", 3);
    builder.set_workloads(&WORKLOADS);
    builder.header.snapshot_log_bytes = 2048;
    builder.header.mix.kilobytes = true;
    builder.header.request_timeout_ms = 5000;
    let mut at = FORMED_MS;
    while at + 1000 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(500, 1500);
        builder.add(Trigger::At(at), duration_ms, cut(Target::Follower, CutDirection::Both));
        at += duration_ms + builder.rng.between(300, 1000);
    }
    builder.build()
}
