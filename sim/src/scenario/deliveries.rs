//! Workers on lists that have no rule, while their nodes fail.

use super::builder::{FORMED_MS, PlanBuilder};
use super::{shard, swarm};
use crate::plan::{Fault, Plan, Target, Trigger, WorkloadKind};

/// Swarm faults. In every fourth seed, slots move as well.
pub(super) fn plan(seed: u64) -> Plan {
    let mut plan = if seed % 4 == 2 { shard::moves(seed) } else { swarm::plan(seed) };
    plan.header.mix.kinds = vec![WorkloadKind::Deliveries];
    plan.header.mix.long_wait_percent = 5;
    plan
}

/// Nodes lose power or their volumes in quick succession. In every other seed, the last one stays away.
pub(super) fn with_lost_volumes(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "lost-volumes", 3);
    builder.set_workloads(&[WorkloadKind::Deliveries]);
    builder.header.clients = 9;
    let mut at = FORMED_MS;
    while at < 5000 {
        let (node, duration_ms) =
            (Target::Node(builder.random_node()), builder.rng.between(50, 300));
        builder.add(Trigger::At(at), duration_ms, Fault::PowerCut { node, silent: false });
        at += duration_ms + builder.rng.between(500, 900);
    }
    let last = builder.random_node();
    builder.header.abandoned.extend(seed.is_multiple_of(2).then_some(last));
    builder.add(
        Trigger::At(at),
        builder.header.heal_ms - at,
        Fault::Kill { node: Target::Node(last) },
    );
    builder.build()
}
