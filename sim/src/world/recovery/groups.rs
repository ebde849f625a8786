//! The Raft groups of the second world. The first ones run on the hosts of the first world, and each
//! further one has a single node on a new host.

use std::time::Duration;

use steadfast_replication::membership::Member;
use steadfast_server::config::Config;

use crate::plan::{ClockPlan, Copies, LAST_SLOT, Plan, PlannedRecovery, PlannedShard, Remedy};
use crate::ports::net::PEER_PORT;
use crate::workload::replacement::OUTSIDE_SETTING;
use crate::world::build::node_config;

/// One group of the second world.
#[derive(Debug, Clone, Copy)]
pub(super) struct SecondGroup {
    /// The number of the shard whose name it has.
    pub(super) shard: usize,
    pub(super) disks: Disks,
    pub(super) role: Role,
}

/// What a group starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disks {
    /// The disks of the shard at the outage.
    Kept,
    /// The output of `steadfast recover` for the state at this time.
    Recovered(Duration),
    Empty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is the shard, or becomes it.
    Member,
    /// It was the shard, and is down while the operator replaces it or gives it up.
    Old,
    /// It runs beside the deployment, and is never attached.
    Copy,
    /// It runs beside the deployment, and becomes a shard of a new one.
    Drill,
}

/// Returns the groups that follow the outage of `count` shards.
pub(super) fn groups_after(recovery: &PlannedRecovery, count: usize) -> Vec<SecondGroup> {
    let group = |shard, disks, role| SecondGroup { shard, disks, role };
    let recovered = |ms| Disks::Recovered(Duration::from_millis(ms));
    let mut groups: Vec<_> =
        (0..count).map(|shard| group(shard, Disks::Kept, Role::Member)).collect();
    for &(shard, remedy) in &recovery.lost {
        groups[shard].role = Role::Old;
        let new = match remedy {
            Remedy::Recover(ms) => group(shard, recovered(ms), Role::Member),
            Remedy::StartEmpty => group(shard, Disks::Empty, Role::Member),
            Remedy::GiveUp => continue,
        };
        if recovery.old_nodes_return { groups.push(new) } else { groups[shard] = new }
    }
    match recovery.copies {
        Some(Copies::Plain(shard)) => groups.push(group(shard, Disks::Kept, Role::Copy)),
        Some(Copies::Recovered(shard, ms)) => groups.push(group(shard, recovered(ms), Role::Copy)),
        Some(Copies::Drill(ms)) => {
            groups.extend((0..count).map(|shard| group(shard, recovered(ms), Role::Drill)));
        }
        None => {}
    }
    groups
}

/// Returns the plan of the second world. `clocks` has those of the nodes of `first` at its start.
pub(super) fn second_plan(first: &Plan, groups: &[SecondGroup], clocks: &[ClockPlan]) -> Plan {
    let (mut header, layout) = (first.header.clone(), first.layout());
    // The model cannot follow a shard that has lost a part of its log.
    (header.clocks, header.moves_slots) = (clocks.to_vec(), false);
    for group in &groups[layout.shards().len()..] {
        header.shards.push(PlannedShard { nodes: 1, last_slot: LAST_SLOT });
        header.clocks.push(clocks[*layout.nodes(group.shard).start() as usize - 1]);
    }
    Plan { header, faults: Vec::new() }
}

/// Returns the configuration of the host `id`, which belongs to `group`.
pub(super) fn configure(first: &Plan, group: SecondGroup, id: u64) -> Config {
    let original = *first.layout().nodes(group.shard).start();
    if group.disks == Disks::Kept && id <= first.nodes() {
        return node_config(id, first);
    }
    let (mut config, host) = (node_config(original, first), format!("n{id}"));
    if group.disks == Disks::Kept {
        (config.members[0].host, config.adopt_copy) = (host, true);
    } else {
        (config.node_id, config.members) = (1, vec![Member { id: 1, host, port: PEER_PORT }]);
    }
    // A shard that was removed could not apply a changed flag, and would wait for that.
    if group.role != Role::Member && first.layout().owners().contains(&group.shard) {
        config.replicated.insert(OUTSIDE_SETTING.0, OUTSIDE_SETTING.1.to_owned());
    }
    config
}
