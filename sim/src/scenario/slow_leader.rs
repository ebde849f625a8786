//! One disk becomes slow for good, and its node may be the leader. The other two nodes could serve every client, so a leader with such a
//! disk must transfer its leadership.

use super::sketch::{FORMED_MS, Sketch};
use crate::plan::{Fault, Plan, Target, When};
use crate::workload::Kind;

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "slow-leader", 3);
    sketch.work(&[Kind::Counters]); // many writes stay open, and only counters can be checked then
    let slow = sketch.node();
    sketch.head.abandoned = vec![slow];
    // A follower that falls behind then needs entries or a snapshot from the leader's disk.
    let (follower, lasts) = (Target::Follower, sketch.draws.between(1500, 2500));
    sketch.add(When::At(FORMED_MS), lasts, Fault::Kill { node: follower });
    let ms = sketch.draws.between(800, 2000);
    sketch.add(
        When::At(FORMED_MS + 1000),
        60_000,
        Fault::SlowDisk { node: Target::Node(slow), ms },
    );
    sketch.plan()
}
