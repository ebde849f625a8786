//! The disk of one follower is slow, and all others write on: it is always behind. Streams break now and then, so that it is sent anew what
//! it has not confirmed. It gets the log, and never a snapshot.

use super::sketch::{FORMED_MS, Sketch};
use crate::plan::{Fault, Kind, Plan, Target, Trouble, When};
use crate::ports::net::Streams;

pub(super) fn plan(seed: u64) -> Plan {
    let mut sketch = Sketch::new(seed, "slow-follower", 3);
    sketch.work(&[Kind::Counters, Kind::Registers]);
    sketch.head.snapshot_log_bytes = 64 << 10;
    sketch.head.request_timeout_ms = 5000;
    sketch.head.heal_ms = 14_000;
    let lasts = sketch.head.heal_ms - FORMED_MS;
    let ms = sketch.draws.between(800, 1600);
    sketch.add(When::At(FORMED_MS), lasts, Fault::SlowDisk { node: Target::Follower, ms });
    let trouble = Trouble::Reset(sketch.draws.pick(&[30_000, 60_000]));
    let breaks = Fault::Streams { node: Target::Leader, over: Streams::Peers, trouble };
    sketch.add(When::At(FORMED_MS), lasts, breaks);
    sketch.plan()
}
