//! Clients use redis-py-style locks while leaders and followers are paused, as if by a garbage
//! collector. A lock must never have two holders, expire early or fail to expire.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "lock-under-gc", 3);
    builder.set_workloads(&[WorkloadKind::Locks]);
    let mut at = FORMED_MS;
    while at + 500 < builder.header.heal_ms {
        let node = builder.rng.pick(&[Target::Leader, Target::Leader, Target::Follower]);
        let duration_ms = builder.rng.between(100, 2000);
        builder.add(Trigger::At(at), duration_ms, Fault::Pause { node });
        at += builder.rng.between(300, 1500);
    }
    builder.build()
}
