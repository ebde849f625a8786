//! The state of one node or of all nodes diverges, and nodes are killed or partitioned during the
//! repair.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Impairment, Plan, Target, Trigger, WorkloadKind};
use crate::ports::net::StreamScope;

/// A node's state diverges, and that node or another one fails around the time of the repair. This
/// happens once or twice per run.
pub(super) fn one_node(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "divergence", if seed % 4 == 3 { 5 } else { 3 });
    if seed % 5 >= 3 {
        // The history keeps a snapshot after half of its retention time. Here, that is around the
        // second divergence, and frequent snapshots let it get there before the repair.
        builder.header.history_ms = Some(2 * (FORMED_MS + builder.rng.between(2000, 3500)));
        builder.header.snapshot_log_bytes = 1024;
    }
    for round in 0..builder.rng.between(1, 2) {
        let node = Target::Node(builder.random_node());
        let at = FORMED_MS + round * 3000 + builder.rng.below(500);
        let diverges = builder.add(Trigger::At(at), 0, Fault::Diverge { node });
        if seed.is_multiple_of(2) {
            // Slow down the snapshot transfer, so that a fault can interrupt it.
            let slow = Fault::Streams {
                node,
                scope: StreamScope::Peers,
                impairment: Impairment::Coalesce(150),
            };
            builder.add_after(diverges, 0, 2000, slow);
        }
        let other = Target::Node(builder.random_node());
        let fault = match builder.rng.below(5) {
            0 | 1 => Fault::Kill { node },
            2 => Fault::PowerCut { node, silent: false },
            3 => Fault::Kill { node: other },
            _ => cut(other, CutDirection::Both),
        };
        let (after_ms, duration_ms) =
            (builder.rng.between(200, 1200), builder.rng.between(20, 600));
        builder.add_after(diverges, after_ms, duration_ms, fault);
    }
    builder.build()
}

/// No majority agrees on the state. Either all voters (two or three) have different states, or one
/// of three voters is down while the other two disagree.
pub(super) fn no_majority(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(3) { 2 } else { 3 };
    let mut builder = PlanBuilder::new(seed, "no-majority", nodes);
    let at = FORMED_MS + builder.rng.between(200, 700);
    if seed % 3 == 1 {
        let down = builder.random_node();
        let down_ms = builder.rng.between(2500, 5000);
        builder.add(Trigger::At(at - 100), down_ms, Fault::Kill { node: Target::Node(down) });
        builder.add(Trigger::At(at), 0, Fault::Diverge { node: Target::Node(down % 3 + 1) });
        return builder.build();
    }
    for id in 1..=nodes {
        builder.add(Trigger::At(at), 0, Fault::Diverge { node: Target::Node(id) });
    }
    let node = builder.rng.pick(&[Target::Leader, Target::Follower]);
    let (after_ms, duration_ms) = (builder.rng.below(1200), builder.rng.between(20, 1500));
    builder.add(Trigger::At(at + after_ms), duration_ms, Fault::PowerCut { node, silent: false });
    builder.build()
}

/// While no majority agrees, the nodes reject the `WATCH` of a client that is already connected.
pub(super) fn rejected_watch(seed: u64) -> Plan {
    let mut plan = no_majority(seed);
    let header = &mut plan.header;
    // A client that is watching a key at that moment is disconnected, so there are many.
    header.clients = 16;
    header.mix.kinds = [WorkloadKind::Counters, WorkloadKind::Transactions].repeat(3);
    header.mix.kinds.push(WorkloadKind::WatchedExpiry);
    header.mix.pipelined_watch_percent = 100;
    plan
}
