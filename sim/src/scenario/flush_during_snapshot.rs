//! Databases are flushed and keys change while snapshots are written incrementally. Nodes then
//! restart from these snapshots or receive them from the leader.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "flushed-state", 3);
    builder.set_workloads(&[WorkloadKind::Flushes, WorkloadKind::Flushes, WorkloadKind::Registers]);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 4096]);
    for round in 0..4 {
        let at = FORMED_MS + round * 1200 + builder.rng.between(0, 500);
        let node = Target::Node(builder.random_node());
        let duration_ms = builder.rng.between(100, 900);
        let kill = builder.rng.chance(60);
        let fault = if kill { Fault::Kill { node } } else { cut(node, CutDirection::Both) };
        builder.add(Trigger::At(at), duration_ms, fault);
    }
    builder.build()
}
