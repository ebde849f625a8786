//! Nodes are upgraded one at a time, and some are downgraded again, while they are killed, shut
//! down, partitioned and paused. The new semantics level must take effect exactly once, at the same
//! entry on all nodes, and only when all nodes support it. With an even seed, the operator tries
//! to finalize the upgrade from the start, so one node keeps the old release until the end. With an
//! odd seed the operator waits, and nodes are downgraded even after all have been upgraded.

use super::builder::{FORMED_MS, HEAL_MS, PlanBuilder, cut};
use crate::plan::{CutDirection, Fault, Plan, PlannedMemberChange, Target, Trigger};

pub(super) fn plan(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "upgrade-roulette", 3);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 8192, 64 << 10]);
    let last = builder.random_node();
    let (mut at, finalizes_early) = (FORMED_MS, seed.is_multiple_of(2));
    let all_but_last: Vec<u64> = (1..=3).filter(|id| *id != last).collect();
    let mut is_upgraded = [false; 4];
    while at < HEAL_MS - 3000 {
        let id =
            if finalizes_early { builder.rng.pick(&all_but_last) } else { builder.random_node() };
        let next = &mut is_upgraded[id as usize];
        *next = !*next;
        let next = *next;
        restart_with_release(&mut builder, at, id, next);
        if builder.rng.chance(50) {
            add_random_fault(&mut builder, at);
        }
        at += builder.rng.between(150, 900);
    }
    // Upgrade all remaining nodes, ending with `last`. Later faults hit the new release.
    let missing: Vec<u64> =
        all_but_last.into_iter().filter(|id| !is_upgraded[*id as usize]).chain([last]).collect();
    for id in missing {
        restart_with_release(&mut builder, at, id, true);
        add_random_fault(&mut builder, at);
        at += builder.rng.between(100, 600);
    }
    let finalize = Fault::ChangeMembership { change: PlannedMemberChange::FinalizeUpgrade };
    builder.add(Trigger::At(if finalizes_early { FORMED_MS } else { at }), 0, finalize);
    while at < HEAL_MS {
        add_random_fault(&mut builder, at);
        at += builder.rng.between(200, 800);
    }
    builder.build()
}

/// Kills or shuts down a node, and restarts it with the next or the current release.
fn restart_with_release(builder: &mut PlanBuilder, at: u64, id: u64, next: bool) {
    let node = Target::Node(id);
    let release = builder.add(Trigger::At(at), 0, Fault::Release { node, next });
    let graceful = builder.rng.chance(50);
    let stop = if graceful { Fault::Shutdown { node } } else { Fault::Kill { node } };
    let down_ms = builder.rng.between(20, 500);
    builder.add_after(release, 1, down_ms, stop);
}

fn add_random_fault(builder: &mut PlanBuilder, at: u64) {
    let node = Target::Node(builder.random_node());
    let fault = match builder.rng.below(4) {
        0 => Fault::Kill { node },
        1 => Fault::PowerCut { node, silent: builder.rng.chance(30) },
        2 => Fault::Pause { node },
        _ => cut(node, CutDirection::Both),
    };
    let start_at = at + builder.rng.below(400);
    let duration_ms = builder.rng.between(50, 1200);
    builder.add(Trigger::At(start_at), duration_ms, fault);
}
