//! Workers on lists that have a `QUEUE` rule, while their nodes fail.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use super::swarm;
use crate::plan::{CutDirection, Fault, Plan, Target, Trigger, WorkloadKind};

/// Swarm faults.
pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = swarm::plan(seed);
    plan.header.mix.kinds = vec![WorkloadKind::ReliableQueues];
    plan.header.mix.long_wait_percent = 5;
    plan
}

/// Followers stop receiving entries while their workers pop jobs, and catch up from a snapshot that
/// lacks the replies. In the end, one node is away until its session expires.
pub(super) fn with_snapshots(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "queue-snapshots", 3);
    builder.set_workloads(&[WorkloadKind::ReliableQueues, WorkloadKind::Registers]);
    builder.header.mix.registers = vec!["SET"];
    builder.header.mix.kilobytes = true;
    builder.header.snapshot_log_bytes = 1024;
    builder.header.request_timeout_ms = 2500;
    builder.header.clients = 9;
    builder.header.heal_ms = 22_000;
    let (mut at, node) = (FORMED_MS, Target::Follower);
    while at < 12_000 {
        let duration_ms = builder.rng.between(900, 1600);
        builder.add(Trigger::At(at), duration_ms, cut(node, CutDirection::In));
        at += duration_ms + builder.rng.between(500, 1000);
    }
    let last =
        if builder.rng.chance(50) { Fault::Kill { node } } else { cut(node, CutDirection::Both) };
    builder.add(Trigger::At(at), builder.header.heal_ms - at, last);
    builder.build()
}
