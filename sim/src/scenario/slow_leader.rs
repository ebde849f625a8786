//! The leader's disk becomes permanently slow. The other two nodes could serve every client, so the
//! leader must transfer its leadership.

use super::builder::PlanBuilder;
use crate::plan::{CutDirection, CutFrom, Fault, Plan, Target, Trigger, WorkloadKind};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "slow-leader", 3);
    builder.set_workloads(&[WorkloadKind::Counters]); // with so many writes in flight, only counters can be checked
    let slow = builder.random_node();
    builder.header.abandoned = vec![slow];
    builder.header.heal_ms = 13_000; // the run must last until the transfer is due
    // Force an election while the other two nodes cannot reach each other. This usually makes
    // `slow` the leader.
    let [one, other] = [1, 2].map(|by| (slow + by - 1) % 3 + 1);
    let (node, from) = (Target::Node(one), CutFrom::Node(other));
    builder.add(
        Trigger::At(1500),
        4000,
        Fault::Cut { node, direction: CutDirection::Both, from, held: false },
    );
    let duration_ms = builder.rng.between(2000, 2500);
    builder.add(Trigger::At(1700), duration_ms, Fault::Pause { node: Target::Leader });
    let ms = builder.rng.between(1500, 2500);
    builder.add(Trigger::At(6000), 60_000, Fault::SlowDisk { node: Target::Node(slow), ms });
    builder.build()
}
