//! Discovers the nodes of a cluster, starting from the seed node given on the command line.
//!
//! The seed is contacted at the given address, and the other nodes at their announced client
//! addresses. Even if those addresses are unreachable from this machine, the tool can still
//! identify the leader.

use std::io;
use std::time::Duration;

use steadfast_core::base::error::Code;
use steadfast_server::config::{address, parse_address};
use steadfast_server::resp::Frame;
use steadfast_status::{
    Contact, ListedMember, LoadingCause, LoadingReason, NO_QUORUM, Probe, Role, StatusReply,
};

use super::error::ClusterError;
use crate::client::args::{NodeArgs, password};
use crate::client::{Connection, Endpoint, io_error_message, is_no_password_error};

/// The timeout for connecting to a node, and for each reply.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The error kind used when a node accepts the connection but does not report its state. Any other
/// kind may simply mean that the node is unreachable from this machine.
const NO_REPORT: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// A connection to the leader, and the report that the leader sent when the connection was opened.
pub(super) struct Leader {
    pub(super) id: u64,
    pub(super) report: StatusReply,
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
    pub(super) fn refresh(&mut self) -> Result<StatusReply, ClusterError> {
        fetch_report(&mut self.connection)
            .map_err(|source| ClusterError::LeaderLost { id: self.id, source })
    }
}

/// Asks the seed, and all members that it lists, for their status. The result is ordered by ID.
pub(super) fn probe_all(args: &NodeArgs) -> Result<Vec<Probe>, ClusterError> {
    let (_, seed) = connect_to_seed(args)?;
    let probes = others(&seed).map(|member| {
        let contact = match probe(args, member) {
            Ok((_, report)) => Contact::Replied(report.into()),
            Err(error) => failed_contact(&error),
        };
        Probe { id: member.id, address: member.address.clone(), contact }
    });
    let mut probes: Vec<Probe> = probes.collect();
    // Keep using the seed's address from the command line, not the address that it announces.
    let address = address(&args.host, args.port);
    probes.push(Probe { id: seed.node.id, address, contact: Contact::Replied(seed.into()) });
    probes.sort_by_key(|probe| probe.id);
    Ok(probes)
}

fn others(seed: &StatusReply) -> impl Iterator<Item = &ListedMember> {
    seed.members.iter().filter(|member| member.id != seed.node.id)
}

fn failed_contact(error: &io::Error) -> Contact {
    match loading_reason(error) {
        Some(LoadingReason { cause: LoadingCause::LostDisk, message }) => Contact::Empty(message),
        Some(reason) => Contact::Loading(reason.message),
        None if error.kind() == NO_REPORT => Contact::Failed(error.to_string()),
        None => Contact::Unreachable(error.to_string()),
    }
}

/// Connects to the leader. Tries the seed, then the leader that the seed reports, then all other
/// nodes.
///
/// # Errors
/// Fails if the seed does not respond, there is no leader, or the leader is unreachable from here.
pub(super) fn leader(args: &NodeArgs) -> Result<Leader, ClusterError> {
    let (connection, seed) = connect_to_seed(args)?;
    if seed.node.role == Role::Leader {
        return Ok(Leader { id: seed.node.id, report: seed, connection });
    }
    if let Some(message) = seed.node.not_serving().filter(|_| seed.members.is_empty()) {
        let has_no_quorum = seed.node.problems.iter().any(|problem| problem.name == NO_QUORUM);
        let cause = if has_no_quorum { LoadingCause::NoQuorum } else { LoadingCause::Other };
        let reason = LoadingReason { cause, message: message.to_owned() };
        return Err(ClusterError::Loading { address: address(&args.host, args.port), reason });
    }
    let mut members: Vec<_> = others(&seed).collect();
    members.sort_by_key(|member| Some(member.id) != seed.node.leader);
    let mut failure = ClusterError::NoLeader;
    for member @ &ListedMember { id, .. } in members {
        match probe(args, member) {
            Ok((connection, report)) if report.node.role == Role::Leader => {
                return Ok(Leader { id, report, connection });
            }
            Err(error) if Some(id) == seed.node.leader => {
                let (address, reason) = (member.address.clone(), error.to_string());
                failure = ClusterError::LeaderUnreachable { id, address, reason };
            }
            _ => {}
        }
    }
    Err(failure)
}

/// Returns a copy of `args` that uses a node other than `leaving` as the seed, if one is reachable.
/// This is needed because a node stops responding once it is removed.
pub(super) fn avoid_node(args: &NodeArgs, leaving: u64) -> NodeArgs {
    let seed = connect_to_seed(args).ok().filter(|(_, seed)| seed.node.id == leaving);
    let staying = seed.iter().flat_map(|(_, seed)| others(seed)).find(|it| probe(args, it).is_ok());
    staying.and_then(|member| args.at(&member.address)).unwrap_or_else(|| args.clone())
}

/// Returns the name of the seed's shard, or `None` if it has none or does not respond.
pub(super) fn shard_name(args: &NodeArgs) -> Option<String> {
    connect_to_seed(args).ok()?.1.node.shard
}

/// Connects to the seed node and fetches its report.
fn connect_to_seed(args: &NodeArgs) -> Result<(Connection, StatusReply), ClusterError> {
    let reply = connect(args, &args.host, args.port).and_then(|mut connection| {
        let report = fetch_report(&mut connection)?;
        Ok((connection, report))
    });
    reply.map_err(|error| seed_error(args, error))
}

fn seed_error(args: &NodeArgs, source: io::Error) -> ClusterError {
    let address = address(&args.host, args.port);
    match loading_reason(&source) {
        Some(reason) => ClusterError::Loading { address, reason },
        None => ClusterError::NoNodeList { address, source },
    }
}

/// Connects to a node at its announced address and fetches its report. Also checks the node ID,
/// because port mapping may route the address to a different node.
fn probe(args: &NodeArgs, member: &ListedMember) -> io::Result<(Connection, StatusReply)> {
    let (host, port) =
        parse_address(&member.address).ok_or_else(|| io::Error::other("it has no TCP port"))?;
    let mut connection = connect(args, &host, port)?;
    let report = fetch_report(&mut connection).map_err(|error| io::Error::new(NO_REPORT, error))?;
    if report.node.id != member.id {
        return Err(io::Error::other(format!("this address belongs to node {}", report.node.id)));
    }
    Ok((connection, report))
}

fn fetch_report(connection: &mut Connection) -> io::Result<StatusReply> {
    let text = query_text(connection, &["INSPECT", "STATUS"]);
    let text = text.map_err(|error| with_loading_reason(connection, error))?;
    StatusReply::from_json(text.as_bytes())
        .ok_or_else(|| io::Error::other("unexpected reply to INSPECT STATUS"))
}

/// If `error` is `LOADING`, replaces it with the node's reply to `RAFT NODES`, which has the reason.
fn with_loading_reason(connection: &mut Connection, error: io::Error) -> io::Error {
    if loading_reason(&error).is_none() {
        return error;
    }
    let detailed = query_text(connection, &["RAFT", "NODES"]).err();
    let detailed = detailed.filter(|it| loading_reason(it).is_some());
    io::Error::new(error.kind(), detailed.unwrap_or(error))
}

/// Extracts the reason from a `LOADING` error. Returns `None` for other errors.
fn loading_reason(error: &io::Error) -> Option<LoadingReason> {
    LoadingReason::from_error(&error.to_string())
}

/// Sends a command and returns its text reply.
pub(super) fn query_text(connection: &mut Connection, command: &[&str]) -> io::Result<String> {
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
            let can_continue = if Code::of(&text) == Some(Code::Loading) {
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
