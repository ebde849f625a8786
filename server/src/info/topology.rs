//! The nodes, their client addresses and the leader, as reported by CLUSTER, SENTINEL and ROLE.
//!
//! Without shards, cluster clients see one shard that owns all slots, and Sentinel clients see one
//! master with replicas. Every node of a shard accepts reads and writes, so connecting to the leader
//! only saves a network hop.

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::shard::{Layout, SlotSet};
use steadfast_replication::api::{MemberInfo, Status};
use steadfast_replication::types::Role;

use super::NodeView;
use crate::client::session::{Address, Endpoints, Session};
use crate::config::{AnnouncedAddress, Config, address};
use crate::shard::{self, NodeStatus, ShardView};

/// A node as clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopologyNode {
    /// The node ID.
    pub(crate) id: u64,
    /// The host that clients connect to.
    pub(crate) host: String,
    /// The port for the calling client: the TLS port if that client uses TLS.
    pub(crate) port: u16,
    /// The TLS port; 0 if unknown.
    pub(crate) tls_port: u16,
    /// The plain-text port; 0 if there is none.
    pub(crate) plain_port: u16,
    /// The port for the nodes of other shards; 0 if there is none or it is unknown.
    pub(crate) cluster_port: u16,
    /// Whether the node is reported as the leader. If no leader is known, the last leader is
    /// reported. If the last leader is unreachable, the local node is reported instead: it accepts
    /// commands and waits for a new leader, whereas a client sent to a dead node would fail.
    pub(crate) is_leader: bool,
    /// Whether this is the local node.
    pub(crate) is_self: bool,
    /// Whether the local node is connected to the node.
    pub(crate) is_up: bool,
}

impl TopologyNode {
    /// Describes a node that is neither the leader nor the local node.
    fn new(id: u64, announced: AnnouncedAddress, uses_tls: bool, is_up: bool) -> Self {
        let port = announced.port_for(uses_tls);
        let AnnouncedAddress { host, port: plain_port, tls_port, cluster_port } = announced;
        let (is_leader, is_self) = (false, false);
        Self { id, host, port, tls_port, plain_port, cluster_port, is_leader, is_self, is_up }
    }

    /// Returns `host:port`.
    pub(crate) fn address(&self) -> String {
        address(&self.host, self.port)
    }
}

/// A node's role, as ROLE and INFO report it.
pub(crate) enum ReportedRole {
    /// A master with these connected replicas.
    Master(Vec<TopologyNode>),
    /// A replica of this master.
    Replica { master: TopologyNode, is_connected: bool },
}

/// Returns the role that ROLE and INFO report. Every node reports itself as a master without
/// replicas, unless [`Config::reports_replicas`] is true.
pub(crate) fn role(node: NodeView<'_>, session: Option<&Session>) -> ReportedRole {
    if !node.config().reports_replicas() {
        return ReportedRole::Master(Vec::new());
    }
    let mut nodes = nodes_for(node, session.map(|session| &session.endpoints)).into_iter();
    match nodes.next() {
        Some(master) if !master.is_self => {
            let status = node.status();
            let follows = matches!(status.role(), Role::Follower | Role::Learner);
            ReportedRole::Replica { master, is_connected: follows && status.leader_id() != 0 }
        }
        _ => ReportedRole::Master(nodes.filter(|replica| replica.is_up).collect()),
    }
}

/// Whether [`role`] would report a replica. This is for callers that have no access to the state.
pub(crate) fn is_replica(config: &Config, status: &Status, self_id: u64) -> bool {
    let leader = advertised_leader(status, self_id);
    config.reports_replicas()
        && leader != self_id
        && status.members().iter().any(|it| it.id == leader)
}

/// Returns the node that clients are directed to. See [`TopologyNode::is_leader`].
fn advertised_leader(status: &Status, self_id: u64) -> u64 {
    let is_reachable = |id| status.is_connected(id) || is_injected(Canary::DeadLeaderAdvertised);
    match (status.leader_id(), status.last_leader_id()) {
        (0, last) if last == 0 || !is_reachable(last) => self_id,
        (0, last) => last,
        (leader, _) => leader,
    }
}

/// Returns all nodes: the leader first, then the others by ID. Exactly one is reported as the
/// leader.
pub(crate) fn nodes(node: NodeView<'_>, session: &Session) -> Vec<TopologyNode> {
    nodes_for(node, Some(&session.endpoints))
}

fn nodes_for(node: NodeView<'_>, endpoints: Option<&Endpoints>) -> Vec<TopologyNode> {
    let (self_id, status) = (node.replica.node_id(), node.status());
    let leader = advertised_leader(status, self_id);
    let members = status.members();
    let others = members.iter().filter(|member| member.id != self_id);
    let progress = status.progress();
    let is_down =
        |id| progress.silent_peers.contains(&id) || progress.unavailable_peers.contains(&id);
    let uses_tls = endpoints.is_some_and(|caller| caller.is_tls);
    let node_at = |id, announced| {
        let is_up = id == self_id || status.is_connected(id) && !is_down(id);
        let node = TopologyNode::new(id, announced, uses_tls, is_up);
        TopologyNode { is_leader: id == leader, is_self: id == self_id, ..node }
    };
    let to_node = |member: &MemberInfo| node_at(member.id, member_address(node, member));
    let mut nodes: Vec<TopologyNode> = others.map(to_node).collect();
    // The leader may be missing from the member list, and this node may not have seen its own
    // removal yet.
    let is_leader = !nodes.iter().any(|node| node.is_leader);
    nodes.push(TopologyNode { is_leader, ..node_at(self_id, self_address(node, endpoints)) });
    nodes.sort_by_key(|node| (!node.is_leader, node.id));
    nodes
}

/// Returns another node's announced address. Falls back to its peer host combined with this node's
/// ports.
fn member_address(node: NodeView<'_>, member: &MemberInfo) -> AnnouncedAddress {
    let announced =
        node.machine().gateways().announced(member.id).and_then(AnnouncedAddress::parse);
    let config = node.config();
    let (port, tls_port) = (config.port, config.tls.port);
    announced.unwrap_or_else(|| AnnouncedAddress {
        host: member.host.clone(),
        port,
        tls_port,
        cluster_port: 0,
    })
}

/// Returns this node's announced address. Falls back to the address that the calling client
/// connected to.
fn self_address(node: NodeView<'_>, endpoints: Option<&Endpoints>) -> AnnouncedAddress {
    let config = node.config();
    AnnouncedAddress::parse(&config.announced()).unwrap_or_else(|| {
        let local_ip =
            endpoints.and_then(|endpoints| endpoints.local.as_ref()).and_then(Address::ip);
        let first = || config.hosts().next().unwrap_or_default().0.to_owned();
        config.announced_at(local_ip.map_or_else(first, |ip| ip.to_string()))
    })
}

/// Returns the name in CLUSTER replies of a node of this node's group.
pub(crate) fn cluster_name(node: NodeView<'_>, id: u64) -> String {
    name_in(&cluster_id(node), id)
}

/// Returns a node's name in CLUSTER replies: 40 hex digits that are the same on every node.
fn name_in(cluster_id: &str, id: u64) -> String {
    // Node IDs fit in 8 hex digits (see `parse_cluster`).
    format!("{cluster_id}{id:08x}")
}

fn cluster_id(node: NodeView<'_>) -> String {
    format!("{:032x}", node.machine().cluster_id())
}

/// A shard as clients see it.
#[derive(Debug)]
pub(crate) struct TopologyShard {
    cluster_id: String,
    pub(crate) term: u64,
    /// Whether the node that describes the shard serves clients and knows a leader.
    pub(crate) is_available: bool,
    pub(crate) slots: SlotSet,
    /// The leader first, then the others by ID.
    pub(crate) nodes: Vec<TopologyNode>,
    /// The version of the shard's definitions, or `None` if no node of it is linked.
    pub(crate) version: Option<u64>,
    /// The IDs of the nodes that get the messages which this node's clients publish.
    pub(crate) linked: Vec<u64>,
}

impl TopologyShard {
    /// Returns the first and the last slot of each range.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = [u16; 2]> {
        self.slots.ranges().map(|slots| [slots.start, slots.end - 1])
    }

    /// Returns the name of one of the shard's nodes in CLUSTER replies.
    pub(crate) fn name_of(&self, node: &TopologyNode) -> String {
        name_in(&self.cluster_id, node.id)
    }

    /// Returns the shard's ID in CLUSTER replies. No node has this name, because no node has ID 0.
    pub(crate) fn id(&self) -> String {
        name_in(&self.cluster_id, 0)
    }
}

/// Returns this node's own group. Without shards, it owns all slots.
pub(crate) fn local_shard(node: NodeView<'_>, session: &Session) -> TopologyShard {
    let (layout, nodes) = (node.machine().shard(), nodes(node, session));
    TopologyShard {
        cluster_id: cluster_id(node),
        term: node.status().term(),
        is_available: is_available(node),
        slots: layout.map_or_else(SlotSet::all, Layout::owned_slots),
        version: layout.map(Layout::version),
        linked: nodes.iter().map(|node| node.id).collect(),
        nodes,
    }
}

/// Returns the other shard at position `at` of the layout.
pub(crate) fn other_shard(node: NodeView<'_>, at: usize, uses_tls: bool) -> TopologyShard {
    let layout = node.machine().shard().expect("the caller has a layout");
    let recorded = &layout.shards()[at];
    let ShardView { status, version, linked } = match &node.front.links {
        Some(links) => links.view(at, recorded),
        None => ShardView::from(recorded),
    };
    let to_node = |it: &NodeStatus| {
        Some(TopologyNode::new(it.id, AnnouncedAddress::parse(&it.announced)?, uses_tls, it.is_up))
    };
    let mut nodes: Vec<TopologyNode> = status.nodes.iter().filter_map(to_node).collect();
    nodes.first_mut().into_iter().for_each(|first| first.is_leader = true);
    let (cluster_id, term, slots) = (status.cluster_id, status.term, layout.slots_of(at));
    let is_available = status.is_available;
    TopologyShard { cluster_id, term, is_available, slots, nodes, version, linked }
}

/// Returns the shards that clients may use. A detached group lists only itself, without slots.
pub(crate) fn shards(node: NodeView<'_>, session: &Session) -> Vec<TopologyShard> {
    if node.machine().shard().is_some_and(Layout::is_detached) {
        return vec![TopologyShard { slots: SlotSet::default(), ..local_shard(node, session) }];
    }
    members(node, session)
}

/// Returns the shards of [`Layout::members`]. Until slots are assigned, there is only this one.
pub(crate) fn members(node: NodeView<'_>, session: &Session) -> Vec<TopologyShard> {
    let layout = node.machine().shard().filter(|layout| !layout.shards().is_empty());
    let Some(layout) = layout else { return vec![local_shard(node, session)] };
    let shard = |at| match layout.local_index() {
        Some(local) if local == at => local_shard(node, session),
        _ => other_shard(node, at, session.endpoints.is_tls),
    };
    layout.members().map(shard).collect()
}

/// If this shard is moving slots, returns the name of their target and the slots that have not moved.
pub(crate) fn open_move(layout: &Layout) -> Option<(&str, SlotSet)> {
    let plan = layout.plan().filter(|plan| plan.is_running)?;
    Some((&layout.shards()[plan.target as usize].name, layout.remaining_slots()))
}

fn is_available(node: NodeView<'_>) -> bool {
    node.status().leader_id() != 0
        && node.front.lifecycle.has_started()
        && !node.replica.is_unavailable()
}

/// Describes this node's group to the other shards.
pub(crate) fn shard_status(node: NodeView<'_>) -> shard::Status {
    let (status, members) = (node.status(), node.status().members());
    let to_status = |it: TopologyNode| {
        let peer_host = members.iter().find(|member| member.id == it.id)?.host.clone();
        let TopologyNode { id, host, plain_port: port, tls_port, cluster_port, is_up, .. } = it;
        let announced = AnnouncedAddress { host, port, tls_port, cluster_port }.to_string();
        Some(NodeStatus { id, host: peer_host, announced, is_up })
    };
    shard::Status {
        node: node.replica.node_id(),
        cluster_id: cluster_id(node),
        term: status.term(),
        is_available: is_available(node),
        version: node.machine().shard().map_or(0, Layout::version),
        map_digest: node.machine().shard().map_or(0, Layout::map_digest),
        // Rounded up, so that the status changes only about once a minute.
        revision_max: node.machine().revision_max() | ((1 << 26) - 1),
        nodes: nodes_for(node, None).into_iter().filter_map(to_status).collect(),
    }
}
