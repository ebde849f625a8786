//! Which nodes there are, where clients find them, and who leads: what CLUSTER, SENTINEL and ROLE answer from. To a client that asks
//! for a cluster, they are one shard that owns all slots; to one that asks for sentinels, one master with replicas. Every node takes
//! reads and writes all the same: whoever follows these answers saves a hop, and whoever does not misses nothing.

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_replication::api::{KnownMember, Status};
use steadfast_replication::types::Role;

use super::NodeView;
use crate::client::session::{Address, Ends, Session};
use crate::config::{Announced, Config, address};

/// A node as clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownNode {
    /// Its id.
    pub(crate) id: u64,
    /// Where clients find it: the host.
    pub(crate) host: String,
    /// The port for the client that asks: that for TLS if it speaks it.
    pub(crate) port: u16,
    /// Its port for TLS; 0 if none is known.
    pub(crate) tls_port: u16,
    /// Its port without; 0 if it has none.
    pub(crate) plain_port: u16,
    /// Whether it leads. If nobody is known to, it is who led last, or the node that was asked if that one is down: it takes what is
    /// asked and waits for a leader, where a client that is sent to a dead node could only give up.
    pub(crate) leads: bool,
    /// Whether it is the one that was asked.
    pub(crate) is_own: bool,
    /// Whether the node that was asked has a link to it.
    pub(crate) is_up: bool,
}

impl KnownNode {
    /// `host:port`.
    pub(crate) fn address(&self) -> String {
        address(&self.host, self.port)
    }
}

/// A node's role, as ROLE and INFO report it.
pub(crate) enum ReportedRole {
    /// A master with these connected replicas.
    Master(Vec<KnownNode>),
    /// A replica of this master.
    Replica { master: KnownNode, is_connected: bool },
}

/// Returns the role that ROLE and INFO report. Every node is a master without replicas, unless [`Config::reports_replicas`].
pub(crate) fn role(node: NodeView<'_>, session: Option<&Session>) -> ReportedRole {
    if !node.config().reports_replicas() {
        return ReportedRole::Master(Vec::new());
    }
    let mut nodes = nodes_for(node, session.map(|session| &session.ends)).into_iter();
    match nodes.next() {
        Some(master) if !master.is_own => {
            let status = node.status();
            let follows = matches!(status.role(), Role::Follower | Role::Learner);
            ReportedRole::Replica { master, is_connected: follows && status.leader_id() != 0 }
        }
        _ => ReportedRole::Master(nodes.filter(|replica| replica.is_up).collect()),
    }
}

/// Whether [`role`] is that of a replica, for callers that have no access to the state.
pub(crate) fn is_replica(config: &Config, status: &Status, own: u64) -> bool {
    let leader = named_leader(status, own);
    config.reports_replicas() && leader != own && status.members().iter().any(|it| it.id == leader)
}

/// The node that clients are sent to: see [`KnownNode::leads`].
fn named_leader(status: &Status, own: u64) -> u64 {
    let lives = |id| status.is_connected(id) || is_planted(Canary::DeadLeaderNamed);
    match (status.leader_id(), status.last_leader_id()) {
        (0, last) if last == 0 || !lives(last) => own,
        (0, last) => last,
        (leader, _) => leader,
    }
}

/// All nodes, the leader first, then by id. There is one that leads.
pub(crate) fn nodes(node: NodeView<'_>, session: &Session) -> Vec<KnownNode> {
    nodes_for(node, Some(&session.ends))
}

fn nodes_for(node: NodeView<'_>, ends: Option<&Ends>) -> Vec<KnownNode> {
    let (own, status) = (node.replica.node_id(), node.status());
    let leader = named_leader(status, own);
    let members = status.members();
    let others = members.iter().filter(|member| member.id != own);
    let known_at = |id, at: Announced| KnownNode {
        id,
        port: at.port_for(ends.is_some_and(|ends| ends.speaks_tls)),
        tls_port: at.tls_port,
        plain_port: at.port,
        host: at.host,
        leads: id == leader,
        is_own: id == own,
        is_up: id == own || status.is_connected(id),
    };
    let known = |member: &KnownMember| known_at(member.id, place(node, member));
    let mut nodes: Vec<KnownNode> = others.map(known).collect();
    // Whoever leads may be known by hearsay, and an own removal may not have come yet.
    let leads = !nodes.iter().any(|node| node.leads);
    nodes.push(KnownNode { leads, ..known_at(own, own_place(node, ends)) });
    nodes.sort_by_key(|node| (!node.leads, node.id));
    nodes
}

/// Where another node is: as it said, or else on its host, at the ports that this one has.
fn place(node: NodeView<'_>, member: &KnownMember) -> Announced {
    let announced = node.machine().announced(member.id).and_then(Announced::parse);
    let config = node.config();
    let (port, tls_port) = (config.port, config.tls.port);
    announced.unwrap_or_else(|| Announced { host: member.host.clone(), port, tls_port })
}

/// Where the own node is: as it announces itself, or else where this very client has reached it.
fn own_place(node: NodeView<'_>, ends: Option<&Ends>) -> Announced {
    let config = node.config();
    Announced::parse(&config.announced()).unwrap_or_else(|| {
        let reached = ends.and_then(|ends| ends.own.as_ref()).and_then(Address::ip);
        let first = || config.hosts().next().unwrap_or_default().0.to_owned();
        config.announced_at(reached.map_or_else(first, |ip| ip.to_string()))
    })
}

/// The name of a node in cluster answers: 40 hexadecimal digits that are the same on every node.
pub(crate) fn cluster_name(node: NodeView<'_>, id: u64) -> String {
    // Ids fit into 8 digits: see `parse_cluster`.
    format!("{:032x}{id:08x}", node.machine().cluster_id())
}
