//! Validates a plan: the plan's fault class must allow all of its faults, the triggers must be
//! usable, and all referenced nodes must exist. Scenarios generate only valid plans, but a plan
//! file may have been edited by hand.

use std::collections::BTreeSet;

use super::{CutFrom, Fault, FaultClass, Plan, PlannedFault, Target, Trigger, VERSION, shard};
use crate::trace::TracedMessage;

/// An error from parsing or validating a plan.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The input is empty.
    #[error("the plan is empty")]
    Empty,
    /// The line with this number cannot be parsed.
    #[error("line {0}: {1}")]
    Line(usize, #[source] serde_json::Error),
    /// The plan's version differs from [`VERSION`].
    #[error(
        "the plan has version {0}, but this simulator supports version {VERSION}. Check out the \
         commit that wrote the plan"
    )]
    Version(u32),
    /// The plan has no nodes.
    #[error("the plan has no nodes: `clocks` needs one entry per node")]
    NoNodes,
    /// The plan refers to a node that does not exist. The fields are the node id and the number of
    /// nodes.
    #[error("`abandoned` or `corruptible` names node {0}, but there are only {1} nodes")]
    UnknownNode(u64, u64),
    /// So many nodes may fail permanently that no majority would remain. The fields are the number
    /// of such nodes and the total.
    #[error("`abandoned` and `corruptible` name {0} of {1} nodes; a majority must remain healthy")]
    NoMajority(usize, u64),
    /// All nodes are spares.
    #[error("`spares` leaves no node to form the cluster")]
    OnlySpares,
    /// The checkers of what applications see do not support the plan.
    #[error(
        "`checks_service` and `backup_ms` need workloads that the model supports, and `backup_ms` a fixed membership"
    )]
    UncheckableService,
    /// The shards are inconsistent, or the plan uses something that does not work with them.
    #[error("{0}")]
    Shards(String),
    /// Two faults have the same number.
    #[error(
        "two faults have the same number; numbers must be unique because they select each fault's \
         random stream"
    )]
    DuplicateFault,
    /// A fault cannot be injected. The fields are the fault number, the fault and the reason.
    #[error("fault {0} ({1}): {2}")]
    Fault(u32, Box<Fault>, String),
}

/// Checks that a plan is consistent.
pub(super) fn check(plan: &Plan) -> Result<(), PlanError> {
    let nodes = plan.nodes();
    if nodes == 0 {
        return Err(PlanError::NoNodes);
    }
    let lost: BTreeSet<u64> =
        plan.header.abandoned.iter().chain(&plan.header.corruptible).copied().collect();
    if let Some(unknown_id) = lost.iter().find(|id| !is_node(**id, nodes)) {
        return Err(PlanError::UnknownNode(*unknown_id, nodes));
    }
    if let Some(reason) = shard::invalid_reason(plan) {
        return Err(PlanError::Shards(reason));
    }
    let layout = plan.layout();
    for ids in layout.shards().map(|shard| layout.nodes(shard)) {
        let (lost, nodes) = (lost.range(ids.clone()).count(), ids.count() as u64);
        if lost as u64 * 2 >= nodes {
            return Err(PlanError::NoMajority(lost, nodes));
        }
    }
    if plan.header.spares >= nodes {
        return Err(PlanError::OnlySpares);
    }
    let header = &plan.header;
    let changes_members = header.spares > 0
        || plan.faults.iter().any(|it| matches!(it.fault, Fault::ChangeMembership { .. }));
    if (header.checks_service || header.backup_ms.is_some()) && !header.mix.is_modeled()
        || header.backup_ms.is_some() && changes_members
    {
        return Err(PlanError::UncheckableService);
    }
    let numbers: BTreeSet<u32> = plan.faults.iter().map(|planned| planned.number).collect();
    if numbers.len() < plan.faults.len() {
        return Err(PlanError::DuplicateFault);
    }
    let fault_error = |planned: &PlannedFault| {
        let reason = invalid_reason(planned, plan)?;
        Some(PlanError::Fault(planned.number, Box::new(planned.fault.clone()), reason))
    };
    plan.faults.iter().find_map(fault_error).map_or(Ok(()), Err)
}

fn is_node(id: u64, nodes: u64) -> bool {
    (1..=nodes).contains(&id)
}

/// Returns the reason why a fault is invalid in this plan, or `None` if it is valid.
fn invalid_reason(planned: &PlannedFault, plan: &Plan) -> Option<String> {
    let (class, nodes, corruptible) = (plan.header.class, plan.nodes(), &plan.header.corruptible);
    let required = min_class(&planned.fault);
    if class < required {
        return Some(format!(
            "not allowed in class {}; requires class {}",
            class.name(),
            required.name()
        ));
    }
    if let Some(unknown_id) = referenced_nodes(planned).find(|id| !is_node(*id, nodes)) {
        return Some(format!("node {unknown_id} does not exist; the plan has {nodes} nodes"));
    }
    let (layout, shard) = (plan.layout(), planned.shard);
    if !layout.shards().contains(&shard) {
        return Some(format!("shard {shard} does not exist"));
    }
    if let Some(id) = referenced_nodes(planned).find(|id| layout.shard_of(*id) != shard) {
        return Some(format!("node {id} is not in shard {shard}; set `shard` for the fault"));
    }
    if let Fault::Cut { from: CutFrom::Shard(other), .. } = planned.fault
        && (other == shard || !layout.shards().contains(&other))
    {
        return Some(format!("shard {other} is not another shard of the plan"));
    }
    if matches!(planned.fault, Fault::Throttle { ms: 100.., .. }) {
        return Some("the node would never run; use `pause` instead".to_owned());
    }
    let has_cause = matches!(
        planned.when,
        Trigger::Io { .. } | Trigger::Message { .. } | Trigger::LeaderElected(_)
    );
    if planned.fault.target() == Some(Target::Cause) && !has_cause {
        return Some("the target is `cause`, but its `when` is not triggered by a node".to_owned());
    }
    if let Some(Target::Node(id)) = planned.fault.target()
        && tampers_with_disk(&planned.fault)
        && !corruptible.contains(&id)
    {
        return Some(format!("node {id} is not listed in `corruptible`"));
    }
    match &planned.when {
        Trigger::Io { node, .. } if !kills_node(&planned.fault, *node) => Some(format!(
            "its `when` stops node {node} during a disk operation, so the fault must be a kill or \
             power cut of that node"
        )),
        Trigger::Message { kind, .. } if TracedMessage::kind_named(kind).is_none() => {
            Some(format!("unknown Raft message type {kind}"))
        }
        _ => None,
    }
}

/// Returns whether the fault changes the contents of a disk without the node's knowledge.
fn tampers_with_disk(fault: &Fault) -> bool {
    matches!(fault, Fault::Corruption { .. } | Fault::Wipe { .. } | Fault::RestoreBackup { .. })
}

/// Returns the lowest class that allows `fault`. Each class allows all faults of the lower ones.
pub(super) fn min_class(fault: &Fault) -> FaultClass {
    match fault {
        Fault::ClockJump { .. }
        | Fault::ClockRate { .. }
        | Fault::ClockFrozen { .. }
        | Fault::Suspend { .. } => FaultClass::WildClocks,
        Fault::EmptyMajority { .. } => FaultClass::StorageCorruption,
        fault if tampers_with_disk(fault) => FaultClass::StorageCorruption,
        _ => FaultClass::BoundedClocks,
    }
}

/// Returns the ids of all nodes that a fault or its trigger names.
fn referenced_nodes(planned: &PlannedFault) -> impl Iterator<Item = u64> {
    let target = match planned.fault.target() {
        Some(Target::Node(id)) => Some(id),
        _ => None,
    };
    let trigger_node = match &planned.when {
        Trigger::Io { node, .. } => Some(*node),
        _ => None,
    };
    let other = match &planned.fault {
        Fault::Cut { from: CutFrom::Node(id), .. } => Some(*id),
        _ => None,
    };
    let listed: Vec<Option<u64>> = match &planned.fault {
        Fault::ChangeMembership { change } => <[_; 2]>::from(change.added_and_removed()).into(),
        Fault::Poison(it) => it.nodes.iter().chain(&it.after_restart).copied().map(Some).collect(),
        _ => Vec::new(),
    };
    [target, trigger_node, other].into_iter().chain(listed).flatten()
}

/// Returns whether `fault` kills the process of `node`, which is blocked in a disk operation. A
/// shutdown request does not count, because the process could not handle it.
fn kills_node(fault: &Fault, node: u64) -> bool {
    match fault {
        Fault::Kill { node: target } | Fault::PowerCut { node: target, .. } => {
            [Target::Cause, Target::Node(node)].contains(target)
        }
        Fault::PowerCutAll => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::FileClass;
    use crate::ports::disk::IoPhase;
    use crate::scenario;

    fn validation_error(change: impl FnOnce(&mut Plan)) -> Option<String> {
        let mut plan = scenario::find("calm").expect("the scenario exists").plan(1);
        assert_eq!((plan.nodes(), plan.header.class), (3, FaultClass::BoundedClocks));
        check(&plan).expect("scenarios generate valid plans");
        change(&mut plan);
        check(&plan).err().map(|error| error.to_string())
    }

    fn error_with_fault(class: FaultClass, when: Trigger, fault: Fault) -> Option<String> {
        validation_error(|plan| {
            plan.header.class = class;
            plan.faults.push(PlannedFault { number: 9, shard: 0, when, duration_ms: 100, fault });
        })
    }

    #[test]
    fn class_limits_allowed_faults() {
        let (node, at) = (Target::Leader, Trigger::At(1000));
        let (jump, wipe) = (Fault::ClockJump { node, ms: 5000 }, Fault::Wipe { node });
        for (class, fault, is_valid) in [
            (FaultClass::BoundedClocks, &jump, false),
            (FaultClass::StorageCorruption, &jump, false),
            (FaultClass::WildClocks, &jump, true),
            (FaultClass::BoundedClocks, &wipe, false),
            (FaultClass::StorageCorruption, &wipe, true),
            (FaultClass::WildClocks, &wipe, true),
            (FaultClass::BoundedClocks, &Fault::Kill { node }, true),
        ] {
            let error = error_with_fault(class, at.clone(), fault.clone());
            assert_eq!(error.is_none(), is_valid, "{class:?} {fault:?}: {error:?}");
        }
        let text =
            error_with_fault(FaultClass::BoundedClocks, at, jump).expect("the plan is rejected");
        assert!(text.contains("fault 9") && text.contains("requires class wild-clocks"), "{text}");
    }

    #[test]
    fn io_trigger_must_kill_its_node() {
        let io = |node| Trigger::Io {
            node,
            kind: None,
            files: FileClass::Any,
            nth: 1,
            moment: IoPhase::During,
        };
        let kill = |node| Fault::Kill { node };
        for (when, fault, is_valid) in [
            (io(2), kill(Target::Cause), true),
            (io(2), kill(Target::Node(2)), true),
            (io(2), Fault::PowerCutAll, true),
            (io(2), kill(Target::Node(1)), false),
            (io(2), kill(Target::Leader), false),
            (io(2), Fault::Shutdown { node: Target::Cause }, false),
            (io(2), Fault::Pause { node: Target::Cause }, false),
            (io(4), kill(Target::Cause), false),
        ] {
            let error = error_with_fault(FaultClass::BoundedClocks, when.clone(), fault.clone());
            assert_eq!(error.is_none(), is_valid, "{when:?} {fault:?}: {error:?}");
        }
    }

    /// Covers an unknown message type, a `cause` without a triggering node, and a disk that may not
    /// be corrupted.
    #[test]
    fn ineffective_faults_are_rejected() {
        let message = |kind: &str| Trigger::Message { kind: kind.to_owned(), nth: 1 };
        let (cause, wipe) = (Fault::Kill { node: Target::Cause }, |node| Fault::Wipe { node });
        for (when, fault, is_valid) in [
            (message("MsgAppend"), &cause, true),
            (message("MsgApend"), &cause, false),
            (Trigger::LeaderElected(1), &cause, true),
            (Trigger::At(1), &cause, false),
            (Trigger::At(1), &wipe(Target::Node(2)), true),
            (Trigger::At(1), &wipe(Target::Node(3)), false),
        ] {
            let error = validation_error(|plan| {
                (plan.header.class, plan.header.corruptible) =
                    (FaultClass::StorageCorruption, vec![2]);
                let (when, fault) = (when.clone(), fault.clone());
                plan.faults.push(PlannedFault {
                    number: 9,
                    shard: 0,
                    when,
                    duration_ms: 100,
                    fault,
                });
            });
            assert_eq!(error.is_none(), is_valid, "{when:?} {fault:?}: {error:?}");
        }
    }

    /// Covers unknown nodes, a missing majority and duplicate fault numbers.
    #[test]
    fn invalid_header_or_fault_list_is_rejected() {
        assert!(validation_error(|plan| plan.header.clocks.clear()).is_some());
        assert!(validation_error(|plan| plan.header.corruptible = vec![3]).is_none());
        assert!(validation_error(|plan| plan.header.corruptible = vec![4]).is_some());
        assert!(validation_error(|plan| plan.header.abandoned = vec![1, 2]).is_some());
        let kill = PlannedFault {
            number: 1,
            shard: 0,
            when: Trigger::At(9),
            duration_ms: 9,
            fault: Fault::Kill { node: Target::Node(3) },
        };
        assert!(validation_error(|plan| plan.faults.push(kill.clone())).is_none());
        assert!(
            validation_error(|plan| plan.faults.extend([kill.clone(), kill.clone()])).is_some()
        );
        let (at, node) = (Trigger::At(9), Target::Node(4));
        assert!(error_with_fault(FaultClass::BoundedClocks, at, Fault::Kill { node }).is_some());
    }
}
