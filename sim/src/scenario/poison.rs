//! A request kills some or all nodes whenever they apply it. If every node can still tell what its
//! clients have seen, the request stays fatal and the cluster must recover by itself. Otherwise it
//! becomes harmless after a while, as if the nodes had been given more memory.

use super::builder::{FORMED_MS, PlanBuilder, cut, hold};
use crate::plan::{
    CutDirection, Fault, FaultClass, FileClass, Plan, PlannedMemberChange, Poison, Target, Trigger,
};
use crate::ports::disk::{IoKind, IoPhase, RestoreMode};

/// The time at which the request is chosen.
const START_MS: u64 = FORMED_MS + 1000;
/// How long a request stays fatal if it is not permanently so.
const FATAL_MS: u64 = 8000;
/// The time after which a node on hold has stopped and restarted by itself.
const HOLD_MS: u64 = 12_000;

pub(super) fn plan(seed: u64) -> Plan {
    let size = [3, 1, 3, 5, 2][(seed / 8 % 5) as usize];
    let (nodes, add_faults): (u64, fn(&mut PlanBuilder)) = match seed % 8 {
        0 | 1 => (size, all_die),
        2 => (size.max(3), some_die),
        3 => (size, die_after_restart),
        4 | 5 => (size, crashes_during_recovery),
        6 => (4, members_change),
        _ => (3, one_node_recovers),
    };
    let mut builder = PlanBuilder::new(seed, "poison-request", nodes);
    builder.header.heal_ms = START_MS + FATAL_MS + 2000;
    builder.header.request_timeout_ms = builder.rng.pick(&[800, 1500]);
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 8192, 1 << 20]);
    add_faults(&mut builder);
    builder.build()
}

fn all_nodes(builder: &PlanBuilder) -> Vec<u64> {
    (1..=builder.header.clocks.len() as u64).collect()
}

/// Returns a permanent fault that kills `nodes` in one of the next requests.
fn kills(builder: &mut PlanBuilder, nodes: Vec<u64>) -> Poison {
    let after_requests = builder.rng.below(6);
    Poison {
        nodes,
        after_restart: Vec::new(),
        after_cancellation: Vec::new(),
        after_requests,
        is_permanent: true,
    }
}

/// Adds a fault that ends after `FATAL_MS`. Usually an operator then restarts the nodes.
fn add_temporary(builder: &mut PlanBuilder, poison: Poison) {
    // With other faults, a node can start a second hold, which lasts much longer.
    let may_time_out = !poison.after_restart.is_empty();
    let poison = Poison { is_permanent: false, ..poison };
    builder.add(Trigger::At(START_MS), FATAL_MS, Fault::Poison(poison));
    if may_time_out && builder.rng.chance(25) {
        builder.header.heal_ms += HOLD_MS;
        return;
    }
    // A node that has just died for the second time starts on hold, and needs another restart.
    for at in [START_MS + FATAL_MS, START_MS + FATAL_MS + 1000] {
        for id in all_nodes(builder) {
            builder.add(Trigger::At(at), 50, Fault::Kill { node: Target::Node(id) });
        }
    }
}

/// Adds faults that delay the recovery, but stop no process.
fn add_delays(builder: &mut PlanBuilder) {
    for _ in 0..builder.rng.below(4) {
        let node = Target::Node(builder.random_node());
        let fault = match builder.rng.below(4) {
            0 => cut(node, CutDirection::Both),
            1 => hold(node),
            2 => Fault::Pause { node },
            _ => Fault::SlowDisk { node, ms: 50 },
        };
        let (at, duration_ms) = (START_MS - 200 + builder.rng.below(4000), builder.rng.below(1500));
        builder.add(Trigger::At(at), duration_ms, fault);
    }
}

/// All nodes die, one of them perhaps in an earlier request. This happens once or twice.
fn all_die(builder: &mut PlanBuilder) {
    let mut poison = kills(builder, all_nodes(builder));
    poison.after_cancellation.extend(poison.nodes.iter().filter(|_| builder.rng.chance(30)));
    builder.add(Trigger::At(START_MS), 0, Fault::Poison(poison.clone()));
    let percent = builder.rng.below(100);
    if percent < 30 {
        let nodes = vec![builder.random_node()];
        let earlier = Poison { nodes, after_requests: 0, ..poison };
        builder.add(Trigger::At(START_MS), 0, Fault::Poison(earlier));
    } else if percent < 50 {
        builder.add(Trigger::At(START_MS + FATAL_MS), 0, Fault::Poison(poison));
        builder.header.heal_ms += FATAL_MS;
    } else if percent < 75 {
        // A client retries at once, before all nodes serve again.
        let after_requests = poison.after_requests + builder.rng.between(1, 4);
        builder.add(Trigger::At(START_MS), 0, Fault::Poison(Poison { after_requests, ..poison }));
        builder.header.heal_ms += FATAL_MS;
    } else {
        // A node dies just before its first snapshot would replace the cancelled request.
        builder.header.snapshot_log_bytes = 1 << 20;
        let (node, kind, files) = (builder.random_node(), IoKind::Rename, FileClass::Snapshots);
        let when = Trigger::Io { node, kind: Some(kind), files, nth: 1, moment: IoPhase::Before };
        builder.add(when, 100, Fault::Kill { node: Target::Cause });
    }
    add_delays(builder);
}

/// At least one node survives, and must repair the others although it is cut off for a while.
fn some_die(builder: &mut PlanBuilder) {
    let (mut nodes, survivor) = (all_nodes(builder), builder.random_node());
    nodes.retain(|id| *id != survivor && builder.rng.chance(80));
    let poison = kills(builder, nodes);
    let number = builder.add(Trigger::At(START_MS), 0, Fault::Poison(poison));
    let (after_ms, duration_ms) = (builder.rng.below(1500), builder.rng.below(5000));
    builder.add_after(
        number,
        after_ms,
        duration_ms,
        cut(Target::Node(survivor), CutDirection::Both),
    );
}

/// Some nodes finish the request once, so it must not be cancelled, even after a power cut.
fn die_after_restart(builder: &mut PlanBuilder) {
    let (after_restart, nodes) = all_nodes(builder).iter().partition(|_| builder.rng.chance(70));
    let poison = Poison { after_restart, ..kills(builder, nodes) };
    // As fault number 1, this hits only the volumes, so the nodes still trust their records.
    if builder.rng.chance(50) {
        let at = START_MS + builder.rng.below(400);
        builder.add(Trigger::At(at), 300, Fault::PowerCutAll);
    }
    add_temporary(builder, poison);
}

/// All nodes die, and around the time of the decision they lose power or a disk. For one node, the
/// request may become harmless earlier.
fn crashes_during_recovery(builder: &mut PlanBuilder) {
    let (mut nodes, chosen) = (all_nodes(builder), builder.random_node());
    let (count, early) = (nodes.len(), kills(builder, vec![chosen]));
    nodes.retain(|id| *id != chosen);
    add_temporary(builder, Poison { nodes, ..early.clone() });
    let duration_ms = builder.rng.between(1000, FATAL_MS);
    let early = Poison { is_permanent: false, ..early };
    builder.add(Trigger::At(START_MS), duration_ms, Fault::Poison(early));
    if count > 2 {
        builder.header.class = FaultClass::StorageCorruption;
        builder.header.corruptible = vec![chosen];
    }
    for _ in 0..builder.rng.between(1, 4) {
        let node = Target::Node(builder.random_node());
        let fault = match builder.rng.below(if count > 2 { 8 } else { 6 }) {
            0 | 1 => Fault::Kill { node },
            2 => Fault::Kill { node: Target::Leader },
            3 => Fault::Shutdown { node },
            4 => Fault::PowerCut { node, silent: false },
            5 => Fault::PowerCutAll,
            6 => Fault::Wipe { node: Target::Node(chosen) },
            _ => Fault::RestoreBackup { node: Target::Node(chosen), mode: RestoreMode::default() },
        };
        let at = START_MS + builder.rng.between(600, if count == 1 { 900 } else { 6000 });
        builder.add(Trigger::At(at), 100, fault);
    }
    add_delays(builder);
}

/// All nodes die except a learner, or except a node that is just being added or removed.
fn members_change(builder: &mut PlanBuilder) {
    let just_before = START_MS - builder.rng.below(150);
    let (spares, at, change) = match builder.rng.below(3) {
        0 => (1, FORMED_MS, PlannedMemberChange::AddLearner(4)),
        1 => (1, just_before, PlannedMemberChange::Add(4)),
        _ => (0, just_before, PlannedMemberChange::Remove(4)),
    };
    builder.header.spares = spares;
    builder.add(Trigger::At(at), 0, Fault::ChangeMembership { change });
    let poison = kills(builder, vec![1, 2, 3]);
    add_temporary(builder, poison);
}

/// Nodes 1 and 2 are on hold while node 3 is away. Node 1 then restarts, finishes the request and is
/// cut off, so that its old report is all that the others have.
fn one_node_recovers(builder: &mut PlanBuilder) {
    let (first, third) = (Target::Node(1), Target::Node(3));
    let (restart_ms, serving_ms) = (5500, builder.rng.between(200, 600));
    let poison = kills(builder, vec![2, 3]);
    let early = Poison { nodes: vec![1], is_permanent: false, ..poison.clone() };
    let number = builder.add(Trigger::At(START_MS), restart_ms, Fault::Poison(early));
    builder.add(Trigger::At(START_MS), 0, Fault::Poison(poison));
    // Node 3 must die in the request once, or it could not prove that its clients have not seen it.
    let away_ms = builder.rng.between(400, 2000);
    builder.add_after(
        number,
        away_ms,
        restart_ms + serving_ms - away_ms,
        Fault::Kill { node: third },
    );
    builder.add_after(number, restart_ms, 10, Fault::Kill { node: first });
    builder.add_after(number, restart_ms + serving_ms, 3500, cut(first, CutDirection::Both));
    builder.header.heal_ms += 2000;
}
