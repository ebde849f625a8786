//! The nodes of a cluster with passwords restart often, sometimes several at once or during a partition.
//! Their operator forgets and changes flags (`world/flags.rs`).

use super::builder::{FORMED_MS, HEAL_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, super::FORGOTTEN_FLAGS, 3);
    builder.set_workloads(&[WorkloadKind::Registers, WorkloadKind::Counters]);
    // With more writes that get no reply, the search for a valid order would often give up.
    builder.header.mix.depth_max = 4;
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 64 << 10]);
    let mut at = FORMED_MS;
    while at < HEAL_MS {
        let node = Target::Node(builder.random_node());
        let fault = match builder.rng.below(6) {
            0 => cut(node, CutDirection::Both),
            1 => Fault::PowerCut { node, silent: false },
            2 => Fault::Shutdown { node },
            _ => Fault::Kill { node },
        };
        let duration_ms = builder.rng.between(20, 300);
        builder.add(Trigger::At(at), duration_ms, fault);
        at += builder.rng.between(100, 700);
    }
    builder.build()
}
