//! Databases are flushed while nodes move their obsolete files to the history. Nodes lose power
//! during these renames, and partitioned leaders write entries that are never committed.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, FileClass, Plan, Target, Trigger, WorkloadKind};
use crate::ports::disk::{IoKind, IoPhase};

pub(crate) const NAME: &str = "history";

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, NAME, 3);
    builder.set_workloads(&[WorkloadKind::Flushes, WorkloadKind::Appends]);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[8192, 16 << 10]);
    for node in 1..=3 {
        for files in [FileClass::Segments, FileClass::Segments, FileClass::Snapshots] {
            let (kind, nth) = (Some(IoKind::Rename), builder.rng.between(1, 8));
            let when = Trigger::Io { node, kind, files, nth, moment: IoPhase::After };
            builder.add(when, 100, Fault::PowerCut { node: Target::Cause, silent: false });
        }
    }
    for round in 0..2 {
        let at = FORMED_MS + round * 2000 + builder.rng.between(0, 500);
        let duration_ms = builder.rng.between(600, 1200);
        builder.add(Trigger::At(at), duration_ms, cut(Target::Leader, CutDirection::Both));
    }
    builder.build()
}
