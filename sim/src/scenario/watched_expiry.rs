//! Keys expire while they are watched, and WATCH is pipelined with the following commands. There
//! are no faults.

use super::builder::PlanBuilder;
use crate::plan::{Plan, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "watched-deadlines", 3);
    builder.set_workloads(&[WorkloadKind::WatchedExpiry]);
    builder.header.mix.pipelined_watch_percent = 50;
    builder.header.heal_ms = 4000;
    builder.build()
}
