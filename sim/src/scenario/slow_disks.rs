//! Syncs on all disks take longer than an election timeout, as when every node saves a large
//! snapshot. Commits stall for a while, but followers must keep answering heartbeats, so that no
//! election starts.

use super::builder::{FORMED_MS, PlanBuilder};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "slow-disks", 3);
    // too many writes are in flight at once to check registers for linearizability
    builder.set_workloads(&[WorkloadKind::Counters]);
    builder.header.heal_ms = 14_000;
    let mut at = FORMED_MS;
    while at + 4000 < builder.header.heal_ms {
        let duration_ms = builder.rng.between(2000, 4000);
        for node in 1..=3 {
            let ms = builder.rng.between(1500, 2500);
            builder.add(
                Trigger::At(at),
                duration_ms,
                Fault::SlowDisk { node: Target::Node(node), ms },
            );
        }
        at += duration_ms + builder.rng.between(1600, 2500);
    }
    builder.build()
}
