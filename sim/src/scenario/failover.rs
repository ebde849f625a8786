//! Scenarios in which a leader must be replaced quickly, or must not be replaced at all.

use super::builder::{FORMED_MS, PlanBuilder, hold};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

/// The time from one failure to the next, in which the failed node returns and catches up.
const ROUND_MS: u64 = 3000;
const DOWN_MS: u64 = 1000;

/// Leaders fail in different ways on a fast network. `check/failover.rs` times each failover.
pub(super) fn timed(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "failover", if seed % 4 == 3 { 5 } else { 3 });
    builder.set_workloads(&[WorkloadKind::Counters]);
    let header = &mut builder.header;
    (header.latency_ms, header.clients, header.heal_ms) = (2, 3, 5 * ROUND_MS);
    // New segments and snapshots take several syncs, and are rare with real sizes.
    (header.segment_bytes, header.snapshot_log_bytes) = (1 << 20, 4 << 20);
    for round in 1..5 {
        let when = Trigger::At(round * ROUND_MS + builder.rng.below(100));
        let node = Target::Leader;
        match builder.rng.below(5) {
            0 => builder.add(when, DOWN_MS, Fault::Pause { node }),
            1 => builder.add(when, DOWN_MS, hold(node)),
            2 => {
                // The kernel frees a killed process's memory before it closes the connections.
                let closes_ms = builder.rng.between(50, 200);
                let dying = builder.add(when, DOWN_MS, Fault::Pause { node });
                builder.add_after(dying, closes_ms, DOWN_MS, Fault::Kill { node })
            }
            _ => builder.add(when, DOWN_MS, Fault::Kill { node }),
        };
    }
    builder.build()
}

/// The leader pauses briefly. Then the leader, or every node, uses up a quarter of a core. No
/// election may follow.
pub(super) fn throttled(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "throttled", 3);
    builder.add(Trigger::At(FORMED_MS + 800), 180, Fault::Pause { node: Target::Leader });
    let all = [1, 2, 3].map(Target::Node);
    for node in if seed.is_multiple_of(2) { &[Target::Leader][..] } else { &all } {
        builder.add(Trigger::At(2 * FORMED_MS), 60_000, Fault::Throttle { node: *node, ms: 75 });
    }
    builder.build()
}
