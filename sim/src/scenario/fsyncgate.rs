//! A sync fails, the kernel marks the unwritten pages as clean, and the power fails soon
//! afterwards. This catches a node that acknowledges writes whose sync failed.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{DiskError, Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "fsyncgate", 3);
    let mut at = FORMED_MS;
    while at + 1000 < builder.header.heal_ms {
        let node = Target::Node(builder.random_node());
        let error = Fault::DiskError { node, error: DiskError::Sync };
        let fails = builder.add(Trigger::At(at), 0, error);
        let delay_ms = builder.rng.between(10, 120);
        let silent = builder.rng.chance(50);
        builder.add_after(fails, delay_ms, 300, Fault::PowerCut { node, silent });
        at += builder.rng.between(700, 1500);
    }
    builder.build()
}
