//! Nodes are killed or lose power while they share a generated secret and form their cluster. All of them must become members.

use super::sketch::Sketch;
use crate::plan::{Fault, Plan, Target, When};

/// The scenario's name.
pub(crate) const NAME: &str = "interrupted-formation";

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, NAME, if seed.is_multiple_of(4) { 5 } else { 3 });
    let mut at = 0;
    for _ in 0..6 {
        at += sketch.draws.between(5, 250);
        let node = Target::Node(sketch.node());
        let fault = match sketch.draws.below(4) {
            0 => Fault::Kill { node },
            1 => Fault::PowerCutAll,
            _ => Fault::PowerCut { node, silent: sketch.draws.chance(30) },
        };
        let lasts = sketch.draws.between(10, 200);
        sketch.add(When::At(at), lasts, fault);
    }
    // Each node restarts once more as a member, when no peer would send it the secret again.
    sketch.add(When::At(5_000), 100, Fault::PowerCutAll);
    sketch.plan()
}
