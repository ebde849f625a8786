//! Nodes are killed or lose power while they share a generated secret and form their cluster. All
//! of them must become members.

use super::builder::PlanBuilder;
use crate::plan::{Fault, Plan, Target, Trigger};

/// The scenario's name.
pub(crate) const NAME: &str = "interrupted-formation";

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, NAME, if seed.is_multiple_of(4) { 5 } else { 3 });
    let mut at = 0;
    for _ in 0..6 {
        at += builder.rng.between(5, 250);
        let node = Target::Node(builder.random_node());
        let fault = match builder.rng.below(4) {
            0 => Fault::Kill { node },
            1 => Fault::PowerCutAll,
            _ => Fault::PowerCut { node, silent: builder.rng.chance(30) },
        };
        let duration_ms = builder.rng.between(10, 200);
        builder.add(Trigger::At(at), duration_ms, fault);
    }
    // Restart all nodes once more after they have become members. At that point no peer would
    // resend the secret.
    builder.add(Trigger::At(5_000), 100, Fault::PowerCutAll);
    builder.build()
}
