//! Figure 8 of the Raft paper: entries of old terms are stored on a majority without being
//! committed, and leaders of later terms overwrite them.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, CutFrom, Fault, Plan, Target, Trigger};

const LONG_MS: u64 = 14_000;

pub(super) fn plan(seed: u64) -> Plan {
    if seed.is_multiple_of(2) { five_nodes(seed) } else { three_nodes(seed) }
}

/// Each leader reaches only one other node, and is then killed.
fn five_nodes(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "figure-8", 5);
    builder.header.heal_ms = LONG_MS;
    for nth in 1..=7 {
        let mut last = None;
        // Partition the leader from all nodes but one. A partition between the leader and itself
        // has no effect.
        let spared = builder.random_node();
        let duration_ms = builder.rng.between(250, 600);
        for node in (1..=5).filter(|node| *node != spared) {
            let (direction, from) = (CutDirection::Both, CutFrom::Node(node));
            let fault = Fault::Cut { node: Target::Leader, direction, from, held: false };
            last = Some(builder.add(Trigger::LeaderElected(nth), duration_ms, fault));
        }
        if let Some(last) = last {
            let down = builder.rng.between(500, 2500);
            builder.add_after(last, duration_ms - 50, down, Fault::Kill { node: Target::Leader });
        }
    }
    builder.build()
}

/// Two successive leaders append entries that reach no follower, and are killed. The first leader
/// restarts, is re-elected, and replicates its old entries to one follower. It receives that
/// follower's acknowledgement and is then cut off. Finally, the second leader restarts with entries
/// from a later term.
fn three_nodes(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "figure-8", 3);
    builder.header.latency_ms = 20; // leaves time for a partition between two messages
    builder.header.heal_ms = LONG_MS;
    builder.add(Trigger::At(FORMED_MS), 400, Fault::Kill { node: Target::Leader });
    for (nth, down) in [(2, 3000), (3, 5500)] {
        let isolated =
            builder.add(Trigger::LeaderElected(nth), 700, cut(Target::Leader, CutDirection::Both));
        let write_ms = builder.rng.between(200, 400);
        builder.add_after(isolated, write_ms, down, Fault::Kill { node: Target::Leader });
    }
    let reelected = builder.add(
        Trigger::LeaderElected(4),
        400,
        Fault::SlowNetwork { node: Target::Leader, ms: 40 },
    );
    let replicate_ms = builder.rng.between(5, 45);
    builder.add_after(reelected, replicate_ms, 400, cut(Target::Leader, CutDirection::Out));
    builder.add_after(reelected, replicate_ms + 100, 4000, Fault::Kill { node: Target::Leader });
    builder.build()
}
