//! The leader's disk becomes slow for good. The other two nodes could serve every client, so the leader must transfer its leadership.

use super::sketch::Sketch;
use crate::plan::{Fault, Kind, Plan, Target, Ways, When, Whom};

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "slow-leader", 3);
    sketch.work(&[Kind::Counters]); // many writes stay open, and only counters can be checked then
    let slow = sketch.node();
    sketch.head.abandoned = vec![slow];
    sketch.head.heal_ms = 13_000; // the run must last until the transfer is due
    // An election while the other two cannot reach each other usually makes this node the leader.
    let [one, other] = [1, 2].map(|by| (slow + by - 1) % 3 + 1);
    let (node, from) = (Target::Node(one), Whom::Node(other));
    sketch.add(When::At(1500), 4000, Fault::Cut { node, ways: Ways::Both, from, held: false });
    let lasts = sketch.draws.between(2000, 2500);
    sketch.add(When::At(1700), lasts, Fault::Pause { node: Target::Leader });
    let ms = sketch.draws.between(1500, 2500);
    sketch.add(When::At(6000), 60_000, Fault::SlowDisk { node: Target::Node(slow), ms });
    sketch.plan()
}
