//! Discovers the nodes of a cluster, starting from the seed node given on the command line.
//!
//! The seed is contacted at the given address, and the other nodes at their announced client
//! addresses. Even if those addresses are unreachable from this machine, the tool can still
//! identify the leader.

use std::io;
use std::time::Duration;

use steadfast_console::{HealthProblem, Info};
use steadfast_server::config::{address, parse_address};
use steadfast_server::resp::Frame;

use super::error::ClusterError;
use crate::client::args::{NodeArgs, password};
use crate::client::{Connection, Endpoint, io_error_message, is_no_password_error};

/// The timeout for connecting to a node, and for each reply.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The error kind used when a node accepts the connection but does not report its state. Any other
/// kind may simply mean that the node is unreachable from this machine.
pub(super) const NO_REPORT: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// A node as listed by `RAFT NODES`.
#[derive(Debug)]
pub(super) struct ListedNode {
    pub(super) id: u64,
    /// The address at which the tool contacts the node.
    pub(super) host_port: (String, u16),
    /// Whether this is the seed node.
    is_seed: bool,
}

impl ListedNode {
    /// Creates a node that is not the seed.
    #[cfg(test)]
    pub(super) fn at(id: u64, host: &str) -> Self {
        Self { id, host_port: (host.to_owned(), 6379), is_seed: false }
    }

    /// Returns `host:port`.
    pub(super) fn address(&self) -> String {
        address(&self.host_port.0, self.host_port.1)
    }
}

/// The state that a node reports in `INFO`.
#[derive(Debug, Default)]
pub(super) struct NodeReport {
    pub(super) id: u64,
    pub(super) role: String,
    pub(super) term: u64,
    /// The ID of the leader according to this node, or 0 if it knows of no leader.
    pub(super) leader: u64,
    pub(super) applied: u64,
    pub(super) digest: String,
    /// The Steadfast version. Digests of different versions may not be comparable.
    pub(super) release: String,
    /// The cluster's semantics level, or 0 if the node does not know it yet.
    pub(super) level: u64,
    /// The highest semantics level of the node's release.
    pub(super) supported_level: u64,
    /// The ID of each member, and whether it is a voter.
    pub(super) members: Vec<(u64, bool)>,
    /// The ticket and reason of each membership change that the node rejected.
    pub(super) rejected_changes: Vec<(i64, String)>,
    /// The members that the node is not connected to.
    pub(super) links_down: Vec<u64>,
    /// The health problems that the node reports.
    pub(super) problems: Vec<HealthProblem>,
    /// Whether the node is restoring its log from its peers. It does not vote until that is
    /// complete.
    pub(super) is_rejoining: bool,
    /// Whether the node has the setting `refuse-when-unavailable`.
    pub(super) refuses_when_unavailable: bool,
    /// The name of the node's shard, in a sharded cluster.
    pub(super) shard: Option<String>,
}

impl NodeReport {
    /// Returns the reason why the node is not ready, if there is one.
    pub(super) fn not_serving(&self) -> Option<&str> {
        self.problems.iter().find(|it| !it.is_warning).map(|it| it.message.as_str())
    }

    pub(super) fn is_leader(&self) -> bool {
        self.role == "leader"
    }
}

/// A node, and its report or the error from fetching it.
pub(super) type ProbedNode = (ListedNode, io::Result<NodeReport>);

/// A connection to the leader, and the report that the leader sent when the connection was opened.
pub(super) struct Leader {
    pub(super) id: u64,
    pub(super) report: NodeReport,
    connection: Connection,
}

impl Leader {
    /// Sends a command to the leader and returns the reply.
    pub(super) fn call(&mut self, command: &[&str]) -> Result<Frame, ClusterError> {
        self.connection
            .call(command)
            .map_err(|source| ClusterError::LeaderLost { id: self.id, source })
    }

    /// Fetches a new report from the leader.
    pub(super) fn refresh(&mut self) -> Result<NodeReport, ClusterError> {
        fetch_report(&mut self.connection)
            .map_err(|source| ClusterError::LeaderLost { id: self.id, source })
    }
}

/// Returns all nodes that the seed lists, with their reports, ordered by ID.
pub(super) fn probe_all(args: &NodeArgs) -> Result<Vec<ProbedNode>, ClusterError> {
    let (mut connection, seed_report) = connect_to_seed(args)?;
    let nodes = nodes(args, &mut connection)?;
    let mut unused_seed_report = Some(seed_report);
    let with_report = |node: ListedNode| {
        let seed_report = if node.is_seed { unused_seed_report.take() } else { None };
        let result = seed_report.map_or_else(|| probe(args, &node).map(|(_, report)| report), Ok);
        (node, result)
    };
    Ok(nodes.into_iter().map(with_report).collect())
}

/// Connects to the leader. Tries the seed, then the leader that the seed reports, then all other
/// nodes.
///
/// # Errors
/// Fails if the seed does not respond, there is no leader, or the leader is unreachable from here.
pub(super) fn leader(args: &NodeArgs) -> Result<Leader, ClusterError> {
    let (mut connection, report) = connect_to_seed(args)?;
    if report.is_leader() {
        return Ok(Leader { id: report.id, report, connection });
    }
    let mut others = nodes(args, &mut connection)?;
    others.retain(|node| !node.is_seed);
    others.sort_by_key(|node| (node.id != report.leader, node.id));
    let mut probed = Vec::new();
    for node in others {
        let result = match probe(args, &node) {
            Ok((connection, report)) if report.is_leader() => {
                return Ok(Leader { id: report.id, report, connection });
            }
            other => other.map(|(_, report)| report),
        };
        probed.push((node, result));
    }
    let reported_leader = unreachable_leader(&probed, Some(&report));
    Err(reported_leader
        .map_or(ClusterError::NoLeader, |(node, error)| leader_unreachable_error(node, error)))
}

/// If the leader is unreachable from this machine, returns it along with its connection error. If
/// the reports disagree about the leader, the one with the highest term wins.
pub(super) fn unreachable_leader<'a>(
    probed: &'a [ProbedNode],
    seed: Option<&NodeReport>,
) -> Option<(&'a ListedNode, &'a io::Error)> {
    let reports = probed.iter().filter_map(|(_, result)| result.as_ref().ok()).chain(seed);
    let latest = reports.filter(|report| report.leader != 0).max_by_key(|report| report.term)?;
    let (node, result) = probed.iter().find(|(node, _)| node.id == latest.leader)?;
    result.as_ref().err().map(|error| (node, error))
}

pub(super) fn leader_unreachable_error(node: &ListedNode, error: &io::Error) -> ClusterError {
    ClusterError::LeaderUnreachable {
        id: node.id,
        address: node.address(),
        reason: error.to_string(),
    }
}

/// Returns a copy of `args` that uses a node other than `leaving` as the seed, if one is reachable.
/// This is needed because a node stops responding once it is removed.
pub(super) fn avoid_node(args: &NodeArgs, leaving: u64) -> NodeArgs {
    let others = connect_to_seed(args).and_then(|(mut connection, report)| {
        if report.id == leaving { nodes(args, &mut connection) } else { Ok(Vec::new()) }
    });
    let mut others = others.unwrap_or_default().into_iter().filter(|node| !node.is_seed);
    let staying = others.find(|node| probe(args, node).is_ok());
    let (host, port) =
        staying.map_or_else(|| (args.host.clone(), args.port), |node| node.host_port);
    args.with_address(host, port)
}

/// Returns the name of the seed's shard, or `None` if it has none or does not respond.
pub(super) fn shard_name(args: &NodeArgs) -> Option<String> {
    connect_to_seed(args).ok()?.1.shard
}

/// Connects to the seed node and fetches its report.
fn connect_to_seed(args: &NodeArgs) -> Result<(Connection, NodeReport), ClusterError> {
    let reply = connect(args, &args.host, args.port).and_then(|mut connection| {
        let report = fetch_report(&mut connection)?;
        Ok((connection, report))
    });
    reply.map_err(|error| seed_error(args, error))
}

fn seed_error(args: &NodeArgs, source: io::Error) -> ClusterError {
    let address = address(&args.host, args.port);
    match parse_loading_error(&source.to_string()) {
        Some(reason) => ClusterError::Loading { address, reason: reason.to_owned() },
        None => ClusterError::NoNodeList { address, source },
    }
}

/// Returns the nodes that the seed lists, ordered by ID.
fn nodes(args: &NodeArgs, connection: &mut Connection) -> Result<Vec<ListedNode>, ClusterError> {
    let text = query_text(connection, &["RAFT", "NODES"]);
    let text = text.map_err(|error| seed_error(args, error))?;
    let mut nodes: Vec<ListedNode> = text.lines().filter_map(parse_node_line).collect();
    // Keep using the seed's address from the command line, not the address that it announces.
    let seeds = nodes.iter_mut().filter(|node| node.is_seed);
    seeds.for_each(|node| node.host_port = (args.host.clone(), args.port));
    nodes.sort_by_key(|node| node.id);
    Ok(nodes)
}

/// Parses `name host:port@port flags ...`. The name ends with the node ID in hex.
fn parse_node_line(line: &str) -> Option<ListedNode> {
    let mut fields = line.split(' ');
    let (name, client_address, flags) = (fields.next()?, fields.next()?, fields.next()?);
    let id = u64::from_str_radix(name.get(32..)?, 16).ok()?;
    let host_port = parse_address(client_address.split_once('@')?.0)?;
    Some(ListedNode { id, host_port, is_seed: flags.split(',').any(|flag| flag == "myself") })
}

/// Connects to a node at its announced address and fetches its report. Also checks the node ID,
/// because port mapping may route the address to a different node.
fn probe(args: &NodeArgs, node: &ListedNode) -> io::Result<(Connection, NodeReport)> {
    let mut connection = connect(args, &node.host_port.0, node.host_port.1)?;
    let report = fetch_report(&mut connection).map_err(|error| io::Error::new(NO_REPORT, error))?;
    if report.id != node.id {
        return Err(io::Error::other(format!("this address belongs to node {}", report.id)));
    }
    Ok((connection, report))
}

fn fetch_report(connection: &mut Connection) -> io::Result<NodeReport> {
    let text = query_text(connection, &["INFO", "server", "health", "raft"]);
    let info = Info::parse(&text.map_err(|error| with_loading_reason(connection, error))?);
    let field = |name: &str| {
        let value = info.get(name).map(str::to_owned);
        value.ok_or_else(|| io::Error::other(format!("INFO has no field {name}")))
    };
    let number = |name: &str| {
        field(name)?
            .parse()
            .map_err(|_| io::Error::other(format!("INFO field {name} is not a number")))
    };
    // Each member has the form `peer=host:port,link=up,votes=yes`.
    let members = info.numbered("raft_member_");
    let without_link = members.iter().filter(|(_, member)| member.contains(",link=down"));
    let rejected = info.numbered("raft_change_refused_").into_iter();
    Ok(NodeReport {
        id: number("raft_node_id")?,
        role: field("raft_role")?,
        term: number("raft_term")?,
        leader: number("raft_leader_id")?,
        applied: number("raft_applied_index")?,
        digest: field("raft_state_digest")?,
        release: field("steadfast_version")?,
        level: info.number("raft_semantics_level"),
        supported_level: info.number("raft_supported_level"),
        members: members.iter().map(|(id, member)| (*id, member.ends_with("votes=yes"))).collect(),
        rejected_changes: rejected
            .map(|(ticket, reason)| (ticket as i64, reason.to_owned()))
            .collect(),
        links_down: without_link.map(|(id, _)| *id).collect(),
        problems: info.health_problems(),
        is_rejoining: info.text("raft_rejoining") == "1",
        refuses_when_unavailable: info.text("health_refuse_when_unavailable") == "1",
        shard: info.get("shard_name").map(str::to_owned),
    })
}

/// If `error` is `LOADING`, replaces it with the node's reply to `RAFT NODES`, which has the reason.
fn with_loading_reason(connection: &mut Connection, error: io::Error) -> io::Error {
    if parse_loading_error(&error.to_string()).is_none() {
        return error;
    }
    let detailed = query_text(connection, &["RAFT", "NODES"]).err();
    let detailed = detailed.filter(|it| parse_loading_error(&it.to_string()).is_some());
    io::Error::new(error.kind(), detailed.unwrap_or(error))
}

/// Extracts the reason from a `LOADING` error. Returns `None` for other errors.
pub(super) fn parse_loading_error(error: &str) -> Option<&str> {
    error.strip_prefix("LOADING ")?.split("; nothing was applied").next()
}

/// Sends a command and returns its text reply.
fn query_text(connection: &mut Connection, command: &[&str]) -> io::Result<String> {
    let reply = connection
        .call(command)
        .map_err(|error| io::Error::new(error.kind(), io_error_message(&error)))?;
    match reply {
        Frame::Bulk(_) | Frame::Verbatim(..) => Ok(reply.lossy_text()),
        Frame::Error(_) => Err(io::Error::other(reply.lossy_text())),
        _ => Err(io::Error::other("unexpected reply type")),
    }
}

/// Connects to a node and logs in, with the credentials and the TLS options of `args`.
pub(crate) fn connect(args: &NodeArgs, host: &str, port: u16) -> io::Result<Connection> {
    let endpoint = Endpoint::tcp(host.to_owned(), port, args.tls.clone(), Some(NODE_TIMEOUT));
    let mut connection = Connection::open(&endpoint)?;
    if let Some(password) = password(args.password.as_ref()) {
        let command = [Some("AUTH"), args.user.as_deref(), Some(&password)];
        let argv: Vec<&str> = command.into_iter().flatten().collect();
        let reply = connection
            .call(&argv)
            .map_err(|error| io::Error::new(NO_REPORT, io_error_message(&error)))?;
        if let Frame::Error(text) = reply {
            let error = String::from_utf8_lossy(&text).into_owned();
            let can_continue = if parse_loading_error(&error).is_some() {
                // A member that is still starting up cannot check passwords. It does serve INFO if
                // no password is required.
                query_text(&mut connection, &["INFO", "raft"]).is_ok()
            } else {
                // A password from the environment may be meant for a different server.
                args.password.is_none() && is_no_password_error(&text)
            };
            if !can_continue {
                return Err(with_loading_reason(&mut connection, io::Error::new(NO_REPORT, error)));
            }
        }
    }
    Ok(connection)
}
