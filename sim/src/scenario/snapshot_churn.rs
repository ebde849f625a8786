//! Frequent snapshots of large states. Nodes lose power while they write or receive a snapshot, and
//! are partitioned long enough to need one.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, FileClass, Plan, Target, Trigger};
use crate::ports::disk::IoPhase;

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "snapshot-churn", 3);
    builder.header.snapshot_log_bytes = 2048;
    builder.header.mix.kilobytes = true;
    builder.header.mix.big_percent = builder.rng.pick(&[0, 0, 1]);
    for node in 1..=3 {
        for _ in 0..2 {
            let (nth, files) = (builder.rng.between(1, 60), FileClass::Snapshots);
            let moment = builder.rng.pick(&[IoPhase::Before, IoPhase::During, IoPhase::After]);
            let when = Trigger::Io { node, kind: None, files, nth, moment };
            builder.add(when, 200, Fault::PowerCut { node: Target::Cause, silent: false });
        }
    }
    let mut at = FORMED_MS;
    while at + 1000 < builder.header.heal_ms {
        let node = builder.rng.pick(&[Target::Follower, Target::Follower, Target::Leader]);
        let duration_ms = builder.rng.between(500, 2000);
        builder.add(Trigger::At(at), duration_ms, cut(node, CutDirection::Both));
        at += duration_ms + builder.rng.between(100, 800);
    }
    builder.build()
}
