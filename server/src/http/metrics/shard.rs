//! The metrics that only the node of a shard has.

use super::exposition::{MetricFamilies, MetricType};
use crate::info::{NodeView, topology};

/// The state of a shard's node, as reported by the event loop.
pub(in crate::http) struct ShardReport {
    slots: usize,
    moving_slots: usize,
    frozen_slots: usize,
    moved_bytes: u64,
    definitions_version: u64,
    link_overflows: u64,
    others: Vec<OtherShard>,
}

struct OtherShard {
    name: String,
    nodes: usize,
    linked_nodes: usize,
}

impl ShardReport {
    /// Returns `None` without shards, and until the node has loaded the layout.
    pub(super) fn take(node: NodeView<'_>) -> Option<Self> {
        let (layout, links) = (node.machine().shard()?, node.front.links.as_ref()?);
        let others = layout.others();
        let describe = |at: usize| {
            let shard = topology::other_shard(node, at, false);
            let linked_nodes =
                shard.nodes.iter().filter(|it| shard.linked.contains(&it.id)).count();
            let name = layout.shards()[at].name.clone();
            OtherShard { name, nodes: shard.nodes.len(), linked_nodes }
        };
        Some(Self {
            slots: layout.owned_slots().len(),
            moving_slots: topology::open_move(layout).map_or(0, |(_, remaining)| remaining.len()),
            frozen_slots: layout.frozen_slots().len(),
            moved_bytes: layout.plan().map_or(0, |plan| plan.moved_bytes),
            definitions_version: layout.version(),
            link_overflows: links.overflow_count(),
            others: others.map(describe).collect(),
        })
    }
}

pub(in crate::http) fn add(families: &mut MetricFamilies, report: &ShardReport) {
    let help = "Number of slots that this shard owns";
    families.gauge("steadfast_shard_slots", help, report.slots as f64);
    let help = "Number of slots that the running move has not taken from this shard yet";
    families.gauge("steadfast_shard_move_remaining_slots", help, report.moving_slots as f64);
    let help = "Number of slots whose requests are waiting for a move";
    families.gauge("steadfast_shard_move_frozen_slots", help, report.frozen_slots as f64);
    let help = "Memory that the running or the last move has taken from this shard";
    families.gauge("steadfast_shard_move_sent_bytes", help, report.moved_bytes as f64);
    let help = "Version of the users, settings, queue rules and indexes that this node has applied";
    families.gauge("steadfast_shard_definitions_version", help, report.definitions_version as f64);
    let help = "Total number of links that were closed because too many published messages were \
                waiting. Those messages are lost";
    families.counter("steadfast_shard_link_overflows_total", help, report.link_overflows as f64);
    for OtherShard { name, nodes, linked_nodes } in &report.others {
        let mut gauge = |metric, help, count: usize| {
            families.add(metric, MetricType::Gauge, help, &[("to", name)], count as f64);
        };
        gauge("steadfast_shard_nodes", "Number of nodes in another shard", *nodes);
        let help = "Number of nodes in another shard to which this node has a link";
        gauge("steadfast_shard_linked_nodes", help, *linked_nodes);
    }
}
