//! Clients that keep copies of what they read, while others write and keys end: under the faults of the swarm, and on followers that are
//! cut off from their peers again and again, for so long that they need a snapshot, and so briefly that their clients stay.

use super::sketch::{FORMED_MS, Sketch, cut};
use super::swarm;
use crate::plan::{Kind, Plan, Target, Ways, When};

const WORK: [Kind; 4] = [Kind::Copies, Kind::Copies, Kind::Registers, Kind::Expiry];

pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.head.mix.kinds = WORK.to_vec();
    plan
}

pub(super) fn skip_changes(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "copies-behind", 3);
    sketch.work(&WORK);
    sketch.head.snapshot_log_bytes = 2048;
    sketch.head.mix.kilobytes = true;
    sketch.head.request_timeout_ms = 5000;
    let mut at = FORMED_MS;
    while at + 1000 < sketch.head.heal_ms {
        let lasts = sketch.draws.between(500, 1500);
        sketch.add(When::At(at), lasts, cut(Target::Follower, Ways::Both));
        at += lasts + sketch.draws.between(300, 1000);
    }
    sketch.plan()
}
