//! Builds the documents of `steadfast_status`, which the tools and the console assess.

use steadfast_core::shard::Layout;
use steadfast_core::state::load::LoadPhase;
use steadfast_replication::types;
use steadfast_status::{
    CrossSlotRequest, ListedMember, ListedNode, ListedShard, NodeStatus, OpenMove, Role,
    ShardMemory, ShardsReply, StatusReply, Usage,
};

use super::{NodeView, health, topology};
use crate::client::session::Session;
use crate::config::ImportMode;
use crate::replica::Startup;
use crate::shard::encode_nodes;

/// Well above the difference at which the cluster's time follows the leader's clock.
const CLOCK_SKEW_MS_MAX: u64 = 5000;

/// Returns the reply to `INSPECT STATUS`.
pub(crate) fn status_reply(node: NodeView<'_>, session: &Session) -> StatusReply {
    let (status, addresses) = (node.status(), topology::nodes(node, session));
    let (summaries, silent) = (status.peer_summaries(), status.progress().silent_peers);
    let members = status.members().into_iter().filter_map(|member| {
        let (id, listed) = (member.id, addresses.iter().find(|it| it.id == member.id)?);
        let is_linked = listed.is_self || status.is_connected(id) && !silent.contains(&id);
        let summary = summaries.get(&id).filter(|_| is_linked);
        let status = summary.and_then(|text| NodeStatus::from_json(text.as_bytes()));
        Some(ListedMember {
            id,
            address: listed.address(),
            is_voter: member.is_voter,
            is_linked,
            status,
        })
    });
    let rejected_changes = status.rejected_changes().into_iter().collect();
    StatusReply { node: node_status(node), members: members.collect(), rejected_changes }
}

/// Returns the state of this node, which it also sends to its peers.
pub(crate) fn node_status(node: NodeView<'_>) -> NodeStatus {
    let (status, config, process) = (node.status(), node.config(), node.front.env.process());
    let used = status.disk_used_bytes();
    let disk = Usage { used, limit: used.saturating_add(status.disk_free_bytes()) };
    NodeStatus {
        id: node.replica.node_id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        shard: config.shard.is_on().then(|| config.shard.name.clone()),
        role: if status.members().is_empty() { Role::None } else { role(node) },
        term: status.term(),
        leader: Some(status.leader_id()).filter(|id| *id != 0),
        applied: node.machine().applied_index(),
        digest: format!("{:032x}", node.machine().digest()),
        level: status.level(),
        supported_level: config.semantics_level,
        is_rejoining: status.is_rejoining(),
        problems: health::problems(node),
        notes: if node.front.lifecycle.is_serving() { notes(node) } else { Vec::new() },
        memory: Usage { used: process.usage().resident_bytes, limit: config.memory_bytes() },
        disk: (!config.persistence.is_off()).then_some(disk),
        last_backup_ms: Some(status.last_backup_ms()).filter(|ms| *ms > 0),
        trust: process.peer_trust(),
    }
}

pub(super) fn role(node: NodeView<'_>) -> Role {
    match node.status().role() {
        types::Role::Leader => Role::Leader,
        types::Role::Follower => Role::Follower,
        types::Role::Candidate => Role::Candidate,
        types::Role::Learner => Role::Learner,
    }
}

/// Describes what an operator should know, although the node works.
fn notes(node: NodeView<'_>) -> Vec<String> {
    let (mut notes, stamp) = (outdated_flags(node), node.machine().last_stamp());
    let cluster_ms = stamp.wall_ms() + (node.log_time().0 - stamp.time.0);
    if node.front.env.wall_ms().abs_diff(cluster_ms) > CLOCK_SKEW_MS_MAX {
        let text = "the clock differs from the cluster's time, so a reboot of all nodes could end locks \
                    early. Synchronize the clocks";
        notes.push(text.to_owned());
    }
    if matches!(node.machine().load_phase(), Some(LoadPhase::Running(_))) {
        notes.push(
            "a restore or an import is running, and can overwrite what applications write"
                .to_owned(),
        );
    }
    notes
}

/// Describes outdated flags. They are not health problems, because the remedy is a rolling restart,
/// which waits for a healthy cluster.
fn outdated_flags(node: NodeView<'_>) -> Vec<String> {
    let (config, mut notes) = (node.config(), Startup::differences(node.replica, node.front));
    let members = node.status().members();
    let lacks_member = members.iter().any(|member| {
        config
            .members
            .iter()
            .all(|it| it.id != member.id && (&it.host, it.port) != (&member.host, member.port))
    });
    if lacks_member && members.len() > 1 {
        let text = "--cluster does not list all members. Update it, so that a node finds them after it has lost its disk";
        notes.push(text.to_owned());
    }
    for (flag, is_set) in [
        ("--reapply-config", config.reapply_config),
        ("--adopt-copy", config.adopt_copy),
        ("--import-redis newer", config.import_redis == ImportMode::Newer),
    ] {
        notes.extend(
            is_set.then(|| {
                format!("{flag} turns off a safety check. Remove it before the next start")
            }),
        );
    }
    notes
}

/// Returns the reply to `INSPECT SHARDS`, or `None` if the node has no `--shard`.
pub(crate) fn shards_reply(node: NodeView<'_>, session: &Session) -> Option<ShardsReply> {
    // A group that was founded without `--shard` has no layout until it becomes the first shard.
    let (machine, settings) = (node.machine(), &node.config().shard);
    let layout = machine.shard();
    let name = layout.map(Layout::name).or_else(|| settings.is_on().then_some(&settings.name))?;
    let recorded = layout.iter().flat_map(|it| it.members().map(|at| &it.shards()[at]));
    let shards = recorded.zip(topology::members(node, session)).map(|(recorded, shard)| {
        let nodes = shard.nodes.iter().map(|member| ListedNode {
            id: member.id,
            address: member.address(),
            is_leader: member.is_leader,
            is_up: member.is_up,
            is_linked: shard.linked.contains(&member.id),
        });
        ListedShard {
            name: recorded.name.clone(),
            cluster_id: recorded.cluster_id.clone(),
            slots: shard.bounds().collect(),
            is_available: shard.is_available,
            definitions_version: shard.version,
            nodes: nodes.collect(),
        }
    });
    Some(ShardsReply {
        name: name.to_owned(),
        cluster_id: format!("{:032x}", machine.cluster_id()),
        definitions_digest: format!("{:032x}", machine.shared_definitions().digest()),
        definitions_version: layout.map_or(0, Layout::version),
        encoded_nodes: encode_nodes(&topology::shard_status(node).nodes),
        encoded_layout: layout.map(Layout::encode),
        last_cross_slot: node.front.stats.last_cross_slot.map(|(command, at)| CrossSlotRequest {
            command: command.to_owned(),
            age_seconds: node.front.env.now().saturating_sub(at).as_secs(),
        }),
        open_move: layout.and_then(topology::open_move).map(|(target, remaining)| OpenMove {
            target: target.to_owned(),
            remaining_slots: remaining.len() as u64,
        }),
        encoded_feed_slots: machine.feed_slots().to_string(),
        memory: ShardMemory {
            used: machine.used_bytes(),
            limit: machine.memory_limit(),
            evictable: machine.candidate_bytes(),
            stored: machine.stored_bytes(),
            capacity: machine.gateways().min_capacity(),
        },
        shards: shards.collect(),
    })
}
