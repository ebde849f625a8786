//! The shards of a plan: which nodes form each Raft group, and which slots it owns.
//!
//! Node ids are unique across shards, so an id identifies a host in the trace, in faults and in the
//! clients' history. A plan without shards has one group that serves all keys.

use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};
use steadfast_core::base::key_hash::SLOTS;
use steadfast_core::shard::tag_for_slot;

use super::validate::min_class;
use super::{CutFrom, Fault, Plan, PlannedFault, WorkloadKind};
use crate::ports::clock::{DRIFT_PPM, SKEW_MS};

/// The highest hash slot.
pub const LAST_SLOT: u16 = SLOTS as u16 - 1;

/// One shard in a plan file. Its nodes and its slots follow those of the previous shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedShard {
    /// The number of nodes.
    pub nodes: u64,
    /// The highest slot that the shard owns at first. A shard that follows the last slot has none,
    /// and is added during the run.
    pub last_slot: u16,
}

/// An outage of all nodes in which some shards lose their disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedRecovery {
    /// The time of the outage, unless the run ends earlier.
    pub outage_ms: u64,
    /// The number of each lost shard, and what the operator does about it.
    pub lost: Vec<(usize, Remedy)>,
    /// Whether the new groups get new hosts, and the old nodes start again once they are replaced.
    pub old_nodes_return: bool,
    /// What the operator starts on other hosts, beside the deployment.
    pub copies: Option<Copies>,
}

/// What an operator does about a lost shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remedy {
    /// Recovers its state at this time in milliseconds, and attaches that.
    Recover(u64),
    /// Attaches an empty group.
    StartEmpty,
    /// Lets the configuration shard take its slots.
    GiveUp,
}

/// Copies that run with the secrets of the deployment, and with other users and settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Copies {
    /// A copy of the disk of the first node of this shard.
    Plain(usize),
    /// This shard, recovered to its state at this time in milliseconds.
    Recovered(usize, u64),
    /// All shards, recovered to this time in milliseconds and attached as a new deployment.
    Drill(u64),
}

/// The Raft groups of a run, which are numbered from 0.
#[derive(Debug, Clone)]
pub struct Layout {
    groups: Vec<(RangeInclusive<u64>, RangeInclusive<u16>)>,
    is_sharded: bool,
    has_moves: bool,
}

impl Layout {
    /// Returns whether the nodes run with `--shard`.
    pub fn is_sharded(&self) -> bool {
        self.is_sharded
    }

    /// Returns the numbers of all groups.
    pub fn shards(&self) -> Range<usize> {
        0..self.groups.len()
    }

    /// Returns whether slots move. The other methods then describe the start of the run.
    pub fn has_moves(&self) -> bool {
        self.has_moves
    }

    /// Returns the numbers of the groups that have slots.
    pub fn owners(&self) -> Range<usize> {
        0..self.owner_of(LAST_SLOT) + 1
    }

    /// Returns the numbers of the shards that are added and removed during the run.
    pub fn added_shards(&self) -> Range<usize> {
        self.owners().end..self.groups.len()
    }

    /// Returns the ids of a group's nodes.
    pub fn nodes(&self, shard: usize) -> RangeInclusive<u64> {
        self.groups[shard].0.clone()
    }

    /// Returns the slots that a group owns.
    pub fn slots(&self, shard: usize) -> RangeInclusive<u16> {
        self.groups[shard].1.clone()
    }

    /// Returns the group of a node.
    pub fn shard_of(&self, node: u64) -> usize {
        self.groups.partition_point(|(nodes, _)| *nodes.end() < node)
    }

    /// Returns the group that owns a slot.
    pub fn owner_of(&self, slot: u16) -> usize {
        self.groups.partition_point(|(_, slots)| *slots.end() < slot)
    }

    /// Returns `key`, with a hash tag at its end if it needs one to belong to `shard`.
    pub fn key_on(&self, shard: usize, key: &[u8]) -> Vec<u8> {
        if self.is_sharded { key_in_slot(key, *self.slots(shard).start()) } else { key.to_vec() }
    }
}

/// Returns `key` followed by a hash tag for `slot`.
pub fn key_in_slot(key: &[u8], slot: u16) -> Vec<u8> {
    [key, b"{", tag_for_slot(slot).as_bytes(), b"}"].concat()
}

/// Returns the value of `--shard` for the shard with this number.
pub fn shard_name(shard: usize) -> String {
    format!("s{shard}")
}

impl Plan {
    /// Returns the Raft groups.
    pub fn layout(&self) -> Layout {
        let is_sharded = self.is_sharded();
        let whole = [PlannedShard { nodes: self.nodes(), last_slot: LAST_SLOT }];
        let (mut last_node, mut first_slot) = (0, 0);
        let groups = if is_sharded { &self.header.shards[..] } else { &whole }.iter().map(|it| {
            let group = (last_node + 1..=last_node + it.nodes, first_slot..=it.last_slot);
            (last_node, first_slot) = (last_node + it.nodes, it.last_slot.saturating_add(1));
            group
        });
        Layout { groups: groups.collect(), is_sharded, has_moves: self.header.moves_slots }
    }

    /// Returns whether the nodes run with `--shard`.
    pub fn is_sharded(&self) -> bool {
        !self.header.shards.is_empty()
    }

    /// Returns whether a TTL lasts as long in real time. It does if the clocks are bounded, apart
    /// from a constant offset for each shard.
    pub fn keeps_real_time(&self) -> bool {
        let is_steady = |shard| {
            let clocks = self.of_shard(shard).header.clocks;
            clocks.iter().all(|clock| {
                clock.drift_ppm.unsigned_abs() <= DRIFT_PPM
                    && clocks.iter().all(|it| it.skew_ms.abs_diff(clock.skew_ms) <= 2 * SKEW_MS)
            })
        };
        self.header.class.has_bounded_clocks()
            || self.is_sharded()
                && self.faults.iter().all(|it| min_class(&it.fault).has_bounded_clocks())
                && self.layout().shards().all(is_steady)
    }

    /// Returns what the checkers of one Raft group need to know about the plan. It has only the
    /// clocks and the faults of that group, because no other fault may disturb it. Node ids stay as
    /// they are, so the result cannot be run.
    #[must_use]
    pub fn of_shard(&self, shard: usize) -> Self {
        let (mut plan, nodes) = (self.clone(), self.layout().nodes(shard));
        let header = &mut plan.header;
        header.clocks = nodes.clone().map(|id| header.clocks[id as usize - 1]).collect();
        header.shards = header.shards.get(shard).copied().into_iter().collect();
        header.abandoned.retain(|id| nodes.contains(id));
        header.corruptible.retain(|id| nodes.contains(id));
        plan.faults.retain(|planned| planned.shard == shard && !planned.cuts_other_shard());
        plan
    }
}

impl PlannedFault {
    fn cuts_other_shard(&self) -> bool {
        matches!(self.fault, Fault::Cut { from: CutFrom::Shard(_), .. })
    }
}

/// Returns the reason why the simulator cannot run the shards of a plan, if there is one.
pub(super) fn invalid_reason(plan: &Plan) -> Option<String> {
    let header = &plan.header;
    let shards = &header.shards;
    let kinds = || header.mix.kinds.iter();
    if header.moves_slots && shards.len() < 2 {
        return Some("`moves_slots` needs two shards".to_owned());
    }
    let can_recover = kinds().any(|it| *it == WorkloadKind::ShardSearch) && plan.faults.is_empty();
    if header.recovery.is_some() && !can_recover {
        return Some(
            "`recovery` needs the workload `shard-search`, and excludes faults".to_owned(),
        );
    }
    let mut lost = header.recovery.iter().flat_map(|it| &it.lost);
    if lost
        .any(|(shard, remedy)| *shard >= shards.len() || (*shard, *remedy) == (0, Remedy::GiveUp))
    {
        return Some("`recovery` names an unknown shard, or gives up the first one".to_owned());
    }
    let Some(last) = shards.last() else {
        let kind = kinds().find(|kind| WorkloadKind::ONLY_SHARDED.contains(kind))?;
        return Some(format!("the workload {kind:?} needs shards"));
    };
    let is_supported = |kind: &&WorkloadKind| {
        [&WorkloadKind::ALL, WorkloadKind::ALSO_SHARDED, WorkloadKind::ONLY_SHARDED]
            .iter()
            .any(|all| all.contains(kind))
    };
    let is_supported_fault = |planned: &&PlannedFault| {
        !matches!(
            planned.fault,
            Fault::ChangeMembership { .. }
                | Fault::Release { .. }
                | Fault::EmptyMajority { .. }
                | Fault::Diverge { .. }
                | Fault::Poison(_)
        )
    };
    let is_ordered = |one: &PlannedShard, next: &PlannedShard| {
        one.last_slot < next.last_slot || header.moves_slots && next.last_slot == LAST_SLOT
    };
    let nodes: u64 = shards.iter().map(|shard| shard.nodes).sum();
    Some(if nodes != plan.nodes() || shards.iter().any(|shard| shard.nodes == 0) {
        "each shard needs a node, and `clocks` needs one entry per node".to_owned()
    } else if last.last_slot != LAST_SLOT || !shards.is_sorted_by(is_ordered) {
        format!("`last_slot` must increase from shard to shard, up to {LAST_SLOT}")
    } else if header.spares > 0 || header.backup_ms.is_some() {
        "`spares` and `backup_ms` are not supported with shards".to_owned()
    } else if let Some(kind) = kinds().find(|kind| !is_supported(kind)) {
        format!("the workload {kind:?} is not supported with shards")
    } else {
        let planned = plan.faults.iter().find(|planned| !is_supported_fault(planned))?;
        format!("fault {} ({}) is not supported with shards", planned.number, planned.fault)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Target;
    use crate::scenario;

    #[test]
    fn unsupported_sharded_plans_are_rejected() {
        let error = |change: fn(&mut Plan)| {
            let mut plan = scenario::find("shard-loss").expect("the scenario exists").plan(0);
            change(&mut plan);
            Plan::from_text(&plan.to_text()).expect_err("the plan is invalid").to_string()
        };
        assert!(error(|plan| plan.header.shards[0].nodes += 1).contains("one entry per node"));
        assert!(error(|plan| plan.header.shards[0].last_slot = LAST_SLOT).contains("increase"));
        assert!(error(|plan| plan.header.backup_ms = Some(1)).contains("backup_ms"));
        assert!(error(|plan| plan.header.mix.kinds.push(WorkloadKind::Search)).contains("Search"));
        assert!(error(|plan| plan.header.shards.clear()).contains("needs shards"));
        let diverge =
            |plan: &mut Plan| plan.add_fault(1, 1, Fault::Diverge { node: Target::Leader });
        assert!(error(diverge).contains("not supported with shards"));
        let kill = |plan: &mut Plan| plan.add_fault(1, 1, Fault::Kill { node: Target::Node(7) });
        assert!(error(kill).contains("not in shard 0"));
    }
}
