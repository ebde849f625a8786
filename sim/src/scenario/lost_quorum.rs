//! Two of three nodes, including the leader, are down for a long time, and clients query the
//! remaining node for the leader's address.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

/// The time at which faults end. Each fault lasts well beyond the time that nodes need to detect
/// it.
const LONG_MS: u64 = 24_000;

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "lost-quorum", 3);
    builder.set_workloads(&[
        WorkloadKind::Discovery,
        WorkloadKind::Discovery,
        WorkloadKind::Counters,
        WorkloadKind::Registers,
    ]);
    builder.header.request_timeout_ms = 800;
    builder.header.mix.stale_percent = 50;
    builder.header.heal_ms = LONG_MS;
    let mut at = FORMED_MS;
    while at + 7500 < LONG_MS {
        let duration_ms = builder.rng.between(4500, 7000);
        // The second node to fail may have been elected in the meantime.
        let gap_ms = builder.rng.pick(&[0, 0, 50, 1500]);
        let first = random_stop(&mut builder, Target::Leader);
        let second = random_stop(&mut builder, Target::Follower);
        let first = builder.add(Trigger::At(at), duration_ms, first);
        builder.add_after(first, gap_ms, duration_ms, second);
        at += gap_ms + duration_ms + builder.rng.between(500, 1500);
    }
    builder.build()
}

/// Returns a fault that stops the node, with or without closing its connections.
fn random_stop(builder: &mut PlanBuilder, node: Target) -> Fault {
    match builder.rng.below(3) {
        0 => Fault::Kill { node },
        1 => Fault::PowerCut { node, silent: false },
        _ => Fault::PowerCut { node, silent: true },
    }
}
