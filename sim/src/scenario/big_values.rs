//! Clients write values that span several proposals. Nodes take frequent snapshots and are killed
//! right after taking one. A partially received request is part of the state, so snapshots must
//! include it.

use super::builder::PlanBuilder;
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
