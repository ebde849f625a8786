//! The state of one node, or of all, diverges, and nodes are killed or cut off while it is being replaced.

use super::sketch::{FORMED_MS, Sketch, cut};
use crate::plan::{Fault, Plan, Target, Trouble, Ways, When};
use crate::ports::net::Streams;

/// One node diverges, up to twice, and it or another node has trouble around the time of the repair.
pub(super) fn one_node(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "divergence", if seed % 4 == 3 { 5 } else { 3 });
    for round in 0..sketch.draws.between(1, 2) {
        let node = Target::Node(sketch.node());
        let at = FORMED_MS + round * 3000 + sketch.draws.below(500);
        let diverges = sketch.add(When::At(at), 0, Fault::Diverge { node });
        if seed.is_multiple_of(2) {
            // The transfer of the snapshot then lasts long enough for a fault to interrupt it.
            let slow = Fault::Streams { node, over: Streams::Peers, trouble: Trouble::Glue(150) };
            sketch.after(diverges, 0, 2000, slow);
        }
        let other = Target::Node(sketch.node());
        let fault = match sketch.draws.below(5) {
            0 | 1 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: false },
            3 => Fault::Kill { node: other },
            _ => cut(other, Ways::Both),
        };
        let (after_ms, lasts_ms) = (sketch.draws.between(200, 1200), sketch.draws.between(20, 600));
        sketch.after(diverges, after_ms, lasts_ms, fault);
    }
    sketch.plan()
}

/// No state has a majority: each of two or three voters has its own, or one of three is down while the two others differ.
pub(super) fn no_majority(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(3) { 2 } else { 3 };
    let mut sketch = Sketch::new(seed, "no-majority", nodes);
    let at = FORMED_MS + sketch.draws.between(200, 700);
    if seed % 3 == 1 {
        let down = sketch.node();
        let down_ms = sketch.draws.between(2500, 5000);
        sketch.add(When::At(at - 100), down_ms, Fault::Kill { node: Target::Node(down) });
        sketch.add(When::At(at), 0, Fault::Diverge { node: Target::Node(down % 3 + 1) });
        return sketch.plan();
    }
    for id in 1..=nodes {
        sketch.add(When::At(at), 0, Fault::Diverge { node: Target::Node(id) });
    }
    let node = sketch.draws.pick(&[Target::Leader, Target::Follower]);
    let (after_ms, lasts_ms) = (sketch.draws.below(1200), sketch.draws.between(20, 1500));
    sketch.add(When::At(at + after_ms), lasts_ms, Fault::PowerCut { node, silent: false });
    sketch.plan()
}
