//! The nodes, their client addresses and the leader, as reported by CLUSTER, SENTINEL and ROLE.
//!
//! Cluster clients see one shard that owns all slots. Sentinel clients see one master with
//! replicas. Every node still accepts reads and writes, so connecting to the leader only saves a
//! network hop.

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_replication::api::{MemberInfo, Status};
use steadfast_replication::types::Role;

use super::NodeView;
use crate::client::session::{Address, Endpoints, Session};
use crate::config::{AnnouncedAddress, Config, address};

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
    let node_at = |id, announced: AnnouncedAddress| TopologyNode {
        id,
        port: announced.port_for(endpoints.is_some_and(|caller| caller.is_tls)),
        tls_port: announced.tls_port,
        plain_port: announced.port,
        host: announced.host,
        is_leader: id == leader,
        is_self: id == self_id,
        is_up: id == self_id || status.is_connected(id) && !is_down(id),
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
    announced.unwrap_or_else(|| AnnouncedAddress { host: member.host.clone(), port, tls_port })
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

/// Returns a node's name in CLUSTER replies: 40 hex digits that are the same on every node.
pub(crate) fn cluster_name(node: NodeView<'_>, id: u64) -> String {
    // Node IDs fit in 8 hex digits (see `parse_cluster`).
    format!("{:032x}{id:08x}", node.machine().cluster_id())
}
