//! Clients write values that span several proposals. Nodes take frequent snapshots and are killed
//! right after taking one. A partially received request is part of the state, so snapshots must
//! include it.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, FileClass, Plan, Target, Trigger};
use crate::ports::disk::{IoKind, IoPhase};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "big-values", 3);
    builder.set_register_commands(&["SET", "GET", "STRLEN"]);
    builder.header.mix.big_percent = builder.rng.pick(&[4, 30]);
    builder.header.mix.kilobytes = false;
    builder.header.mix.depth_max = 6;
    builder.header.request_timeout_ms = 5000;
    for node in 1..=3 {
        for _ in 0..3 {
            let nth = builder.rng.between(1, 5);
            let (kind, files) = (Some(IoKind::Rename), FileClass::Snapshots);
            let when = Trigger::Io { node, kind, files, nth, moment: IoPhase::After };
            builder.add(when, 50, Fault::Kill { node: Target::Cause });
        }
    }
    builder.build()
}

/// Returns a plan in which such values meet full disks on a majority, for several request timeouts.
pub(super) fn on_full_disks(seed: u64) -> Plan {
    let (nodes, full) = [(3, 2), (3, 3), (1, 1)][seed as usize % 3];
    let mut builder = PlanBuilder::new(seed, "big-values-full-disks", nodes);
    builder.set_register_commands(&["SET", "GET", "STRLEN"]);
    let header = &mut builder.header;
    (header.mix.big_percent, header.mix.kilobytes) = (4, false);
    header.mix.depth_max = 6; // with deeper pipelines, the search for a valid order often gives up
    (header.segment_bytes, header.snapshot_log_bytes) = (1 << 20, 64 << 20);
    (header.request_timeout_ms, header.heal_ms) = (2000, FORMED_MS + 9000);
    let at = FORMED_MS + builder.rng.below(500);
    for node in (1..=full).map(Target::Node) {
        builder.add(Trigger::At(at), 8000, Fault::DiskFull { node, free_bytes: 0 });
    }
    builder.build()
}
