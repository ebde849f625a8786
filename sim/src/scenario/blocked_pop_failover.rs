//! Clients wait for elements of queues while leaders end, stand still or are cut off, one after the other. Who came first is served
//! first, once, whoever leads by then.

use super::sketch::{FORMED_MS, Sketch, cut};
use crate::plan::{Fault, Kind, Plan, Target, Ways, When};

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "blocked-pop-failover", 3);
    sketch.work(&[Kind::Queues]);
    sketch.head.request_timeout_ms = 5000; // what waits outlives each failover
    sketch.head.mix.long_wait_percent = 50;
    let mut at = FORMED_MS;
    while at + 1500 < sketch.head.heal_ms {
        let node = Target::Leader;
        let fault = match sketch.draws.below(4) {
            0 => Fault::Pause { node },
            1 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: true },
            _ => cut(node, Ways::Both),
        };
        let lasts = sketch.draws.between(300, 1500);
        sketch.add(When::At(at), lasts, fault);
        at += lasts + sketch.draws.between(200, 1200);
    }
    sketch.plan()
}
