//! Two of three nodes are gone for long, the leader among them, and clients ask whoever is left where to go.

use super::sketch::{FORMED_MS, Sketch};
use crate::plan::{Fault, Kind, Plan, Target, When};

/// When the faults end: each lasts until everybody must know of it, and then some time.
const LONG_MS: u64 = 24_000;

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "lost-quorum", 3);
    sketch.work(&[Kind::Seekers, Kind::Seekers, Kind::Counters, Kind::Registers]);
    sketch.head.request_timeout_ms = 800;
    sketch.head.mix.stale_percent = 50;
    sketch.head.heal_ms = LONG_MS;
    let mut at = FORMED_MS;
    while at + 7500 < LONG_MS {
        let lasts = sketch.draws.between(4500, 7000);
        // Whoever goes second may have been elected meanwhile.
        let between = sketch.draws.pick(&[0, 0, 50, 1500]);
        let first = ends(&mut sketch, Target::Leader);
        let second = ends(&mut sketch, Target::Follower);
        let first = sketch.add(When::At(at), lasts, first);
        sketch.after(first, between, lasts, second);
        at += between + lasts + sketch.draws.between(500, 1500);
    }
    sketch.plan()
}

/// With a word to its peers, or without.
fn ends(sketch: &mut Sketch, node: Target) -> Fault {
    match sketch.draws.below(3) {
        0 => Fault::Kill { node },
        1 => Fault::PowerCut { node, silent: false },
        _ => Fault::PowerCut { node, silent: true },
    }
}
