//! A node loses power while log records are being synced, so only some of their sectors reach the
//! disk. Values are longer than a sector.

use super::builder::PlanBuilder;
use crate::plan::{Fault, FileClass, Plan, Target, Trigger};
use crate::ports::disk::{IoKind, IoPhase};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "torn-tail", 3);
    builder.set_register_commands(&["SET", "GETSET", "GET", "MSET"]);
    builder.header.mix.kilobytes = true;
    builder.header.segment_bytes = 1 << 20;
    for node in 1..=3 {
        for _ in 0..4 {
            let nth = builder.rng.between(20, 120);
            let moment = builder.rng.pick(&[IoPhase::Before, IoPhase::During]);
            let (kind, files) = (Some(IoKind::Sync), FileClass::Segments);
            let when = Trigger::Io { node, kind, files, nth, moment };
            let duration_ms = builder.rng.between(50, 400);
            builder.add(when, duration_ms, Fault::PowerCut { node: Target::Cause, silent: false });
        }
    }
    builder.build()
}
