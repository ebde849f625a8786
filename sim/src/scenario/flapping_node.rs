//! A follower is repeatedly partitioned for longer than an election timeout. The leader must not
//! change.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Plan, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "flapping-node", 3);
    let direction = builder.rng.pick(&[CutDirection::Both, CutDirection::Both, CutDirection::In]);
    let mut at = FORMED_MS + builder.rng.between(0, 500);
    while at + 2500 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(1500, 2200);
        builder.add(Trigger::At(at), duration_ms, cut(Target::Follower, direction));
        at += duration_ms + builder.rng.between(100, 600);
    }
    builder.build()
}
