//! A single node with a slow disk restarts repeatedly. It becomes the leader immediately, but must
//! not serve clients until it has applied all acknowledged writes.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "lone-node", 1);
    let (node, ms) = (Target::Node(1), builder.rng.between(5, 100));
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 8192, 1 << 20]);
    let mut at = FORMED_MS;
    let duration_ms = builder.header.heal_ms - at;
    builder.add(Trigger::At(at), duration_ms, Fault::SlowDisk { node, ms });
    while at + 800 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(1, 100);
        builder.add(Trigger::At(at), duration_ms, Fault::Kill { node });
        at += builder.rng.between(300, 900);
    }
    builder.build()
}
