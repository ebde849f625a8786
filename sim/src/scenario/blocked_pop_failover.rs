//! Clients block on queues while successive leaders are killed, paused or partitioned. Waiters must
//! be served exactly once and in arrival order, whichever node is the leader.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "blocked-pop-failover", 3);
    builder.set_workloads(&[WorkloadKind::Queues]);
    builder.header.request_timeout_ms = 5000; // blocked commands outlast each failover
    builder.header.mix.long_wait_percent = 50;
    let mut at = FORMED_MS;
    while at + 1500 < builder.header.heal_ms {
        let node = Target::Leader;
        let fault = match builder.rng.below(4) {
            0 => Fault::Pause { node },
            1 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: true },
            _ => cut(node, CutDirection::Both),
        };
        let duration_ms = builder.rng.between(300, 1500);
        builder.add(Trigger::At(at), duration_ms, fault);
        at += duration_ms + builder.rng.between(200, 1200);
    }
    builder.build()
}
