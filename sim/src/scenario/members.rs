//! Members are added, removed and replaced while nodes are killed, paused or partitioned. A node
//! that missed membership changes must find its cluster again. A removed node must learn of its
//! removal, but not while the others still need its vote. Two voter sets must never decide
//! independently.

use super::builder::{FORMED_MS, PlanBuilder, cut};
use crate::plan::{
    CutDirection, CutFrom, Fault, FaultClass, Plan, PlannedMemberChange, Target, Trigger,
};

const NODES: u64 = 6;
/// The time by which a node bootstrapping a single-node cluster is expected to be the leader. This
/// includes the initial wait in case an existing cluster contacts the node.
const BOOTSTRAPPED_MS: u64 = 3_000;

/// Random membership changes and faults at random times.
pub(super) fn churn(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "member-carousel", NODES);
    let initial_members = builder.rng.pick(&[1, 1, 3]);
    builder.header.spares = NODES - initial_members;
    builder.header.heal_ms = 12_000;
    builder.header.checks_service = true;
    builder.header.snapshot_log_bytes = builder.rng.pick(&[2048, 8192, 1 << 20]);
    let mut members: Vec<u64> = (1..=initial_members).collect();
    let mut unused_ids = initial_members + 1..=NODES;
    let mut at = if initial_members == 1 { BOOTSTRAPPED_MS } else { FORMED_MS };
    while at + 800 < builder.header.heal_ms {
        let fault_first = builder.rng.chance(60);
        if fault_first {
            add_random_fault(&mut builder, at, &members);
        }
        let member = builder.rng.pick(&members);
        let choice = if members.len() < 2 { 0 } else { builder.rng.below(4) };
        let change = match choice {
            0 | 1 => unused_ids.next().map(PlannedMemberChange::Add),
            2 => unused_ids.next().map(|new| PlannedMemberChange::Replace { old: member, new }),
            _ => Some(PlannedMemberChange::Remove(member)),
        };
        let Some(change) = change.filter(|_| members.len() < 5) else {
            at += 1000;
            continue;
        };
        match change {
            PlannedMemberChange::Add(id) | PlannedMemberChange::AddLearner(id) => members.push(id),
            PlannedMemberChange::FinalizeUpgrade => {}
            PlannedMemberChange::Remove(id) => members.retain(|other| *other != id),
            PlannedMemberChange::Replace { old, new } => {
                members.retain(|other| *other != old);
                members.push(new);
            }
        }
        let change_at = at + builder.rng.between(0, 600);
        builder.add(Trigger::At(change_at), 0, Fault::ChangeMembership { change });
        if !fault_first {
            let fault_ms = change_at + builder.rng.between(0, 500);
            add_random_fault(&mut builder, fault_ms, &members);
        }
        at = change_at + builder.rng.between(600, 1600);
    }
    builder.build()
}

/// Adds a fault that spans a membership change or starts during one.
fn add_random_fault(builder: &mut PlanBuilder, at: u64, members: &[u64]) {
    let (one, other) = (builder.rng.pick(members), builder.rng.pick(members));
    let duration_ms = builder.rng.between(100, 2500);
    let node = Target::Node(one);
    let fault = match builder.rng.below(8) {
        0 | 1 => Fault::Kill { node },
        2 => Fault::PowerCut { node, silent: builder.rng.chance(30) },
        3 => Fault::Pause { node },
        4 => cut(node, CutDirection::Both),
        5 if one != other => Fault::Cut {
            node,
            direction: CutDirection::Both,
            from: CutFrom::Node(other),
            held: false,
        },
        6 => Fault::SlowNetwork { node, ms: builder.rng.between(20, 120) },
        _ => Fault::SlowDisk { node, ms: builder.rng.between(10, 200) },
    };
    builder.add(Trigger::At(at), duration_ms, fault);
}

/// A node is unreachable until both of its peers have been replaced, so all other members are new
/// to it when it returns.
pub(super) fn all_peers_replaced(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "all-peers-replaced", 5);
    builder.header.spares = 2;
    builder.header.heal_ms = 10_000;
    builder.header.checks_service = true;
    let absent = builder.random_node().min(3);
    let at = FORMED_MS + builder.rng.between(0, 500);
    let fault = match builder.rng.below(3) {
        0 => Fault::Kill { node: Target::Node(absent) },
        1 => Fault::Pause { node: Target::Node(absent) },
        _ => cut(Target::Node(absent), CutDirection::Both),
    };
    let duration_ms = builder.header.heal_ms - at;
    builder.add(Trigger::At(at), duration_ms, fault);
    let others = (1..=3).filter(|id| *id != absent);
    for (old, new) in others.zip([4, 5]) {
        let change = PlannedMemberChange::Replace { old, new };
        builder.add(Trigger::At(at + 500), 0, Fault::ChangeMembership { change });
    }
    builder.build()
}

/// A member is replaced over a slow network. During the change, the leader's messages reach only
/// the new member.
pub(super) fn cut_while_joint(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "cut-while-joint", 6);
    builder.header.spares = 3;
    builder.header.heal_ms = 13_000;
    let mut members = vec![1, 2, 3];
    let mut at = FORMED_MS;
    for new in 4..=6 {
        let old = builder.rng.pick(&members);
        let change = Fault::ChangeMembership { change: PlannedMemberChange::Replace { old, new } };
        let change = builder.add(Trigger::At(at), 0, change);
        for node in &members {
            let (node, ms) = (Target::Node(*node), builder.rng.between(60, 120));
            builder.add(Trigger::At(at), 3000, Fault::SlowNetwork { node, ms });
        }
        let fault_ms = builder.rng.between(350, 900); // time for the new member to catch up
        for member in &members {
            let from = CutFrom::Node(*member);
            let partition = Fault::Cut {
                node: Target::Leader,
                direction: CutDirection::Out,
                from,
                held: false,
            };
            builder.add_after(change, fault_ms, 2200, partition);
        }
        members.retain(|other| *other != old);
        members.push(new);
        at += 3500;
    }
    builder.build()
}

/// A node bootstraps a cluster alone, and two members are added. Then it loses its disk and
/// restarts with its original flags, so it has no record that the cluster exists.
pub(super) fn wiped_initial_member(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "wiped-founder", 3);
    (builder.header.class, builder.header.corruptible) = (FaultClass::StorageCorruption, vec![1]);
    builder.header.spares = 2;
    builder.header.heal_ms = 12_000;
    for (id, at) in [(2, BOOTSTRAPPED_MS), (3, BOOTSTRAPPED_MS + 1500)] {
        builder.add(
            Trigger::At(at),
            0,
            Fault::ChangeMembership { change: PlannedMemberChange::Add(id) },
        );
    }
    let (at, down_ms) = (builder.rng.between(7000, 8000), builder.rng.between(1, 2000));
    builder.add(Trigger::At(at), down_ms, Fault::Wipe { node: Target::Node(1) });
    builder.build()
}

/// One of two nodes is removed, and the other is killed while it persists the new membership.
pub(super) fn shrink_to_one(seed: u64) -> Plan {
    let mut builder = PlanBuilder::new(seed, "shrinks", 2);
    let at = FORMED_MS + builder.rng.between(0, 1000);
    // The removed node may learn of its removal before the leader has persisted the change.
    let (node, ms) = (Target::Leader, builder.rng.between(200, 600));
    let duration_ms = builder.header.heal_ms - at;
    builder.add(Trigger::At(at), duration_ms, Fault::SlowDisk { node, ms });
    let removal = PlannedMemberChange::Remove(builder.random_node());
    let change = builder.add(Trigger::At(at), 0, Fault::ChangeMembership { change: removal });
    for _ in 0..2 {
        let (fault_ms, duration_ms) =
            (builder.rng.between(1000, 5500), builder.rng.between(200, 1000));
        builder.add_after(change, fault_ms, duration_ms, Fault::Kill { node: Target::Leader });
    }
    builder.build()
}
