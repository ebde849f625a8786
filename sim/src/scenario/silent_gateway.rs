//! Nodes on which clients wait and listen are gone, or cut off, for longer than a session. Nothing is kept for them, and those that live
//! all the same go on.

use super::sketch::{FORMED_MS, Sketch, cut};
use crate::plan::{Fault, Kind, Plan, Target, Ways, When};

/// When the faults end: each needs room for a session.
const LONG_MS: u64 = 20_000;

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "silent-gateway", 3);
    sketch.work(&[Kind::Queues, Kind::Queues, Kind::Messages, Kind::Counters]);
    sketch.head.request_timeout_ms = 800;
    sketch.head.heal_ms = LONG_MS;
    sketch.head.mix.long_wait_percent = 20;
    let mut at = FORMED_MS;
    while at + 3000 < LONG_MS {
        let node = sketch.draws.pick(&[Target::Follower, Target::Follower, Target::Leader]);
        let lasts = sketch.draws.between(2500, 9000);
        let fault = match sketch.draws.below(3) {
            0 => cut(node, Ways::Both),
            _ => Fault::Kill { node },
        };
        sketch.add(When::At(at), lasts, fault);
        at += lasts + sketch.draws.between(500, 1500);
    }
    sketch.plan()
}
