//! Bursts of connections hit one node after another, with no other faults. Every request must be
//! answered, and the regular clients must make progress.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "storms", 3);
    builder.header.request_timeout_ms = 5000;
    let mut at = FORMED_MS;
    while at + 500 < builder.header.heal_ms {
        let node = builder.rng.pick(&[Target::Leader, Target::Follower]);
        let clients = builder.rng.pick(&[50, 200, 1000]);
        let duration_ms = builder.rng.between(100, 3000);
        builder.add(Trigger::At(at), duration_ms, Fault::Storm { node, clients });
        at += builder.rng.between(200, 2000);
    }
    builder.build()
}
