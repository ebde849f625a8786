//! A node loses power or is killed while it writes a snapshot, which leaves a partial file.

use super::builder::PlanBuilder;
use crate::plan::{Fault, FileClass, Plan, Target, Trigger};
use crate::ports::disk::{IoKind, IoPhase};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "torn-snapshot", 3);
    builder.header.mix.kilobytes = true;
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 4096, 8192]);
    for node in 1..=3 {
        for _ in 0..3 {
            let nth = builder.rng.between(2, 12);
            let moment = builder.rng.pick(&[IoPhase::Before, IoPhase::During, IoPhase::After]);
            let kind = builder.rng.pick(&[Some(IoKind::Write), Some(IoKind::Sync), None]);
            let when = Trigger::Io { node, kind, files: FileClass::Snapshots, nth, moment };
            let duration_ms = builder.rng.between(50, 400);
            let node = Target::Cause;
            let fault = if builder.rng.chance(50) {
                Fault::Kill { node }
            } else {
                Fault::PowerCut { node, silent: false }
            };
            builder.add(when, duration_ms, fault);
        }
    }
    builder.build()
}
