//! Nodes with blocked clients and subscribers are down or partitioned for longer than the session
//! timeout. The cluster must drop their waiters and subscriptions, and nodes that were only
//! partitioned must recover.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};

/// The time at which faults end. It leaves enough time for several sessions to expire.
const LONG_MS: u64 = 20_000;

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "silent-gateway", 3);
    builder.set_workloads(&[
        WorkloadKind::Queues,
        WorkloadKind::Queues,
        WorkloadKind::Messages,
        WorkloadKind::Counters,
    ]);
    builder.header.request_timeout_ms = 800;
    builder.header.heal_ms = LONG_MS;
    builder.header.mix.long_wait_percent = 20;
    let mut at = FORMED_MS;
    while at + 3000 < LONG_MS {
        let node = builder.rng.pick(&[Target::Follower, Target::Follower, Target::Leader]);
        let duration_ms = builder.rng.between(2500, 9000);
        let fault = match builder.rng.below(3) {
            0 => cut(node, CutDirection::Both),
            _ => Fault::Kill { node },
        };
        builder.add(Trigger::At(at), duration_ms, fault);
        at += duration_ms + builder.rng.between(500, 1500);
    }
    builder.build()
}
