//! Scripts write random values while nodes restart. All replicas must generate the same values,
//! regardless of how much of the log each has applied since its restart.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "random-writes", 3);
    builder.set_workloads(&[WorkloadKind::Random, WorkloadKind::Counters]);
    builder.header.heal_ms = 5000;
    for round in 0..2 {
        let at = FORMED_MS + round * 1500 + builder.rng.between(0, 500);
        let node = Target::Node(builder.random_node());
        let duration_ms = builder.rng.between(50, 700);
        builder.add(Trigger::At(at), duration_ms, Fault::Kill { node });
    }
    builder.build()
}
