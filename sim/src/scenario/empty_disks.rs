//! Nodes restart with empty disks and their usual flags, as pods do after losing their volumes.

use super::builder::{FORMED_MS, HEAL_MS, PlanBuilder, cut};
use crate::base::rng::SimRng;
use crate::plan::{CutDirection, Fault, FaultClass, Plan, Target, Trigger};

/// The name of the scenario in which a minority loses its disks.
pub(crate) const MINORITY: &str = "empty-minority";
/// The name of the scenario in which a majority runs on empty disks.
pub(crate) const MAJORITY: &str = "empty-majority";

/// A minority loses its disks repeatedly, sometimes at the same time and sometimes while it is
/// still rejoining. Meanwhile the other nodes are killed, partitioned and paused. All nodes must be
/// healthy at the end.
pub(super) fn minority(seed: u64) -> Plan {
    let nodes = SimRng::new(seed, "empty-minority nodes").pick(&[3, 3, 5]);
    let mut builder = PlanBuilder::new(seed, MINORITY, nodes);
    builder.header.class = FaultClass::StorageCorruption;
    let first = builder.random_node();
    let corruptible: Vec<u64> = (0..nodes / 2).map(|n| (first + n - 1) % nodes + 1).collect();
    builder.header.corruptible.clone_from(&corruptible);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[8 << 10, 64 << 10, 4 << 20]);
    let mut at = FORMED_MS;
    while at < HEAL_MS - 1000 {
        let (node, down_ms) = (builder.rng.pick(&corruptible), builder.rng.between(20, 400));
        let wipe = builder.add(Trigger::At(at), down_ms, Fault::Wipe { node: Target::Node(node) });
        let node = if builder.rng.chance(50) {
            Target::Leader
        } else {
            Target::Node(builder.random_node())
        };
        let fault = match builder.rng.below(4) {
            0 => Fault::Kill { node },
            1 => Fault::PowerCut { node, silent: false },
            2 => cut(node, CutDirection::Both),
            _ => Fault::Pause { node },
        };
        if builder.rng.chance(60) {
            let (after_ms, duration_ms) = (builder.rng.below(1200), builder.rng.between(50, 1500));
            builder.add_after(wipe, after_ms, duration_ms, fault);
        }
        at += builder.rng.pick(&[10, 500, 1500, 2500]);
    }
    builder.build()
}

/// All nodes but one run on empty disks for a while. They must neither form a new cluster nor get
/// their empty disks registered, so that the cluster continues when the original disks return.
pub(super) fn majority(seed: u64) -> Plan {
    let nodes = SimRng::new(seed, "empty-majority nodes").pick(&[3, 3, 5]);
    let mut builder = PlanBuilder::new(seed, MAJORITY, nodes);
    builder.header.class = FaultClass::StorageCorruption;
    let at = FORMED_MS + builder.rng.below(1000);
    let node =
        if builder.rng.chance(70) { Target::Leader } else { Target::Node(builder.random_node()) };
    let duration_ms = builder.rng.between(500, 4000);
    let emptied = builder.add(Trigger::At(at), duration_ms, Fault::EmptyMajority { node });
    if builder.rng.chance(30) {
        // The empty nodes cannot learn from the intact one that the cluster exists.
        builder.add_after(emptied, 0, duration_ms, cut(node, CutDirection::Both));
    }
    builder.build()
}
