//! All machines lose power at the same time and restart independently. No acknowledged write may be
//! lost.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(5) { 1 } else { 3 };
    let mut builder = PlanBuilder::new(seed, "power-cut-all", nodes);
    let mut at = FORMED_MS + builder.rng.between(0, 500);
    while at + 500 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(50, 600);
        builder.add(Trigger::At(at), duration_ms, Fault::PowerCutAll);
        at += duration_ms + builder.rng.between(600, 2500);
    }
    builder.build()
}
