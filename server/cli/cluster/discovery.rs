//! How the tool sees a cluster: by the node that it was told of, at the address that it was given, and by the others where they announce
//! themselves to clients. From where the tool runs these may be out of reach; who leads is known all the same.

use std::io;
use std::time::Duration;

use steadfast_server::config::{address, parse_address};
use steadfast_server::resp::Frame;

use super::args::ClusterArgs;
use super::error::ClusterError;
use crate::client::args::{NodeArgs, password};
use crate::client::{Link, Place, plain};

/// How long a node may take to answer.
const PATIENCE: Duration = Duration::from_secs(3);
/// The kind of error for a node that accepts the connection but does not report its state. With any other kind it may just be unreachable
/// from here.
pub(super) const NO_REPORT: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// A node, by its line of RAFT NODES.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) id: u64,
    /// Where it was reached, or would be.
    pub(super) place: (String, u16),
    /// Whether it is the one that was asked.
    is_asked: bool,
}

impl Listed {
    /// One that was not asked for the others.
    #[cfg(test)]
    pub(super) fn at(id: u64, host: &str) -> Self {
        Self { id, place: (host.to_owned(), 6379), is_asked: false }
    }

    /// `host:port`.
    pub(super) fn address(&self) -> String {
        address(&self.place.0, self.place.1)
    }
}

/// What a node says of itself.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) id: u64,
    pub(super) role: String,
    pub(super) term: u64,
    /// Whom it follows (itself, if it leads), 0 for nobody.
    pub(super) leader: u64,
    pub(super) applied: u64,
    pub(super) digest: String,
    /// Its release: digests of different ones may not be comparable.
    pub(super) release: String,
    /// The members as it knows them, and whether they vote.
    pub(super) members: Vec<(u64, bool)>,
    /// Changes of members that it did not make, by ticket, and why.
    pub(super) refusals: Vec<(i64, String)>,
    /// The members to which it has no link.
    pub(super) links_down: Vec<u64>,
    /// Why it refuses clients, if it does.
    pub(super) not_serving: Option<String>,
    /// Whether it is getting its log back from the others, and does not vote until then.
    pub(super) is_rejoining: bool,
    /// Whether it refuses writes because its disk is full.
    pub(super) is_disk_full: bool,
}

impl Report {
    pub(super) fn leads(&self) -> bool {
        self.role == "leader"
    }
}

/// A node, and what it says, or why it says nothing.
pub(super) type Seen = (Listed, io::Result<Report>);

/// A line to the node that leads, and what it said last.
pub(super) struct Leader {
    pub(super) id: u64,
    pub(super) report: Report,
    connection: Link,
}

impl Leader {
    /// Has it do something.
    pub(super) fn call(&mut self, words: &[&str]) -> Result<Frame, ClusterError> {
        self.connection
            .call(words)
            .map_err(|source| ClusterError::LeaderLost { id: self.id, source })
    }

    /// Asks it again.
    pub(super) fn ask(&mut self) -> Result<Report, ClusterError> {
        ask(&mut self.connection).map_err(|source| ClusterError::LeaderLost { id: self.id, source })
    }
}

/// All nodes in the order of their ids, as the one that was named lists them, and what each says.
pub(super) fn all(args: &ClusterArgs) -> Result<Vec<Seen>, ClusterError> {
    let (mut connection, own) = named(args)?;
    let nodes = nodes(args, &mut connection)?;
    let mut own = Some(own);
    let say = |node: Listed| {
        let own = if node.is_asked { own.take() } else { None };
        let said = own.map_or_else(|| reach(args, &node).map(|(_, report)| report), Ok);
        (node, said)
    };
    Ok(nodes.into_iter().map(say).collect())
}

/// Who leads: the node that was named, more often than not, or whom it follows, or any other that says so.
///
/// # Errors
/// The named node does not answer, there is no leader, or the leader cannot be reached from here.
pub(super) fn leader(args: &ClusterArgs) -> Result<Leader, ClusterError> {
    let (mut connection, report) = named(args)?;
    if report.leads() {
        return Ok(Leader { id: report.id, report, connection });
    }
    let mut others = nodes(args, &mut connection)?;
    others.retain(|node| !node.is_asked);
    others.sort_by_key(|node| (node.id != report.leader, node.id));
    let mut seen = Vec::new();
    for node in others {
        let said = match reach(args, &node) {
            Ok((connection, report)) if report.leads() => {
                return Ok(Leader { id: report.id, report, connection });
            }
            said => said.map(|(_, report)| report),
        };
        seen.push((node, said));
    }
    let by_hearsay = followed(&seen, Some(&report));
    Err(by_hearsay.map_or(ClusterError::NoLeader, |(node, why)| out_of_reach(node, why)))
}

/// Whom the others follow though it can't be reached from here, and why not. Who answers is believed before those who speak of it; of
/// those the one with the latest term is.
pub(super) fn followed<'a>(
    seen: &'a [Seen],
    named: Option<&Report>,
) -> Option<(&'a Listed, &'a io::Error)> {
    let reports = seen.iter().filter_map(|(_, said)| said.as_ref().ok()).chain(named);
    let latest = reports.filter(|report| report.leader != 0).max_by_key(|report| report.term)?;
    let (node, said) = seen.iter().find(|(node, _)| node.id == latest.leader)?;
    said.as_ref().err().map(|why| (node, why))
}

/// What to do about a leader that can't be reached.
pub(super) fn out_of_reach(node: &Listed, why: &io::Error) -> ClusterError {
    ClusterError::LeaderUnreachable {
        id: node.id,
        address: node.address(),
        reason: why.to_string(),
    }
}

/// The cluster as a node sees it that is to stay, where one can be reached: who goes says nothing any more in the end.
pub(super) fn without(args: &ClusterArgs, leaving: u64) -> ClusterArgs {
    let others = named(args).and_then(|(mut connection, report)| {
        if report.id == leaving { nodes(args, &mut connection) } else { Ok(Vec::new()) }
    });
    let mut others = others.unwrap_or_default().into_iter().filter(|node| !node.is_asked);
    let staying = others.find(|node| reach(args, node).is_ok());
    let (host, port) =
        staying.map_or_else(|| (args.node.host.clone(), args.node.port), |node| node.place);
    ClusterArgs { node: NodeArgs { host, port, ..args.node.clone() }, ..args.clone() }
}

/// The node that was named, and what it says.
fn named(args: &ClusterArgs) -> Result<(Link, Report), ClusterError> {
    let answer = connect(args, &args.node.host, args.node.port).and_then(|mut connection| {
        let report = ask(&mut connection)?;
        Ok((connection, report))
    });
    answer.map_err(|why| tells_nothing(args, why))
}

fn tells_nothing(args: &ClusterArgs, source: io::Error) -> ClusterError {
    let address = address(&args.node.host, args.node.port);
    match reason_of_loading(&source.to_string()) {
        Some(reason) => ClusterError::Loading { address, reason: reason.to_owned() },
        None => ClusterError::NoNodeList { address, source },
    }
}

/// The nodes by the one that was named, in the order of their ids.
fn nodes(args: &ClusterArgs, connection: &mut Link) -> Result<Vec<Listed>, ClusterError> {
    let text = text_of(connection, &["RAFT", "NODES"]);
    let text = text.map_err(|why| tells_nothing(args, why))?;
    let mut nodes: Vec<Listed> = text.lines().filter_map(listed).collect();
    // It was reached where it was named, whatever it announces.
    let asked = nodes.iter_mut().filter(|node| node.is_asked);
    asked.for_each(|node| node.place = (args.node.host.clone(), args.node.port));
    nodes.sort_by_key(|node| node.id);
    Ok(nodes)
}

/// `name host:port@port flags ...`; a name ends with the id of its node.
fn listed(line: &str) -> Option<Listed> {
    let mut words = line.split(' ');
    let (name, place, flags) = (words.next()?, words.next()?, words.next()?);
    let id = u64::from_str_radix(name.get(32..)?, 16).ok()?;
    let place = parse_address(place.split_once('@')?.0)?;
    Some(Listed { id, place, is_asked: flags.split(',').any(|flag| flag == "myself") })
}

/// A node where it announces itself. Where ports are mapped another one may be there, such as the one that was named.
fn reach(args: &ClusterArgs, node: &Listed) -> io::Result<(Link, Report)> {
    let mut connection = connect(args, &node.place.0, node.place.1)?;
    let report = ask(&mut connection).map_err(|why| io::Error::new(NO_REPORT, why))?;
    if report.id != node.id {
        return Err(io::Error::other(format!("node {} is there", report.id)));
    }
    Ok((connection, report))
}

fn ask(connection: &mut Link) -> io::Result<Report> {
    let text = text_of(connection, &["INFO", "server", "persistence", "raft"])?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.map(str::to_owned).ok_or_else(|| io::Error::other(format!("it tells no {name}")))
    };
    let number = |name: &str| {
        field(name)?.parse().map_err(|_| io::Error::other(format!("its {name} is no number")))
    };
    let is = |name: &str, value: &str| field(name).is_ok_and(|found| found == value);
    let without_link = text.lines().filter(|line| line.contains(",link=down"));
    let not_serving = is("loading", "1").then(|| loading_reason(connection));
    Ok(Report {
        id: number("raft_node_id")?,
        role: field("raft_role")?,
        term: number("raft_term")?,
        leader: number("raft_leader_id")?,
        applied: number("raft_applied_index")?,
        digest: field("raft_state_digest")?,
        release: field("steadfast_version")?,
        members: text.lines().filter_map(member).collect(),
        refusals: text.lines().filter_map(refusal).collect(),
        links_down: without_link.filter_map(member).map(|(id, _)| id).collect(),
        not_serving,
        is_rejoining: is("raft_rejoining", "1"),
        is_disk_full: is("aof_last_write_status", "err"),
    })
}

/// Why a node does not serve, from the error that it gives its clients.
fn loading_reason(connection: &mut Link) -> String {
    let error = match connection.call(&["PING"]) {
        Ok(Frame::Error(text)) => String::from_utf8_lossy(&text).into_owned(),
        _ => String::new(),
    };
    reason_of_loading(&error).unwrap_or("it is loading its data").to_owned()
}

/// What a node waits for, if the error is `LOADING`.
pub(super) fn reason_of_loading(error: &str) -> Option<&str> {
    error.strip_prefix("LOADING ")?.split("; nothing was applied").next()
}

/// `raft_member_ID:peer=host:port,link=up,votes=yes`.
fn member(line: &str) -> Option<(u64, bool)> {
    let (id, facts) = line.strip_prefix("raft_member_")?.split_once(':')?;
    Some((id.parse().ok()?, facts.trim_end().ends_with("votes=yes")))
}

/// `raft_change_refused_TICKET:why`.
fn refusal(line: &str) -> Option<(i64, String)> {
    let (ticket, why) = line.strip_prefix("raft_change_refused_")?.split_once(':')?;
    Some((ticket.parse().ok()?, why.trim_end().to_owned()))
}

/// The text that a command answers.
fn text_of(connection: &mut Link, words: &[&str]) -> io::Result<String> {
    let answer = connection.call(words).map_err(|why| io::Error::new(why.kind(), plain(&why)))?;
    let text = String::from_utf8_lossy(answer.text().unwrap_or_default()).into_owned();
    match answer {
        Frame::Bulk(_) | Frame::Verbatim(..) => Ok(text),
        Frame::Error(_) => Err(io::Error::other(text)),
        _ => Err(io::Error::other("it answers something else")),
    }
}

fn connect(args: &ClusterArgs, host: &str, port: u16) -> io::Result<Link> {
    let place = Place {
        host: host.to_owned(),
        port,
        socket: None,
        tls: args.node.tls.clone(),
        patience: Some(PATIENCE),
        answers_within: Some(PATIENCE),
        prefers_ipv4: None,
    };
    let mut connection = Link::open(&place)?;
    if let Some(password) = password(args.node.password.as_ref()) {
        let words = [Some("AUTH"), args.node.user.as_deref(), Some(&password)];
        let words: Vec<&str> = words.into_iter().flatten().collect();
        let answer =
            connection.call(&words).map_err(|why| io::Error::new(NO_REPORT, plain(&why)))?;
        if let Frame::Error(text) = answer {
            let error = String::from_utf8_lossy(&text).into_owned();
            let can_go_on = if reason_of_loading(&error).is_some() {
                // A starting member checks no password, but one that knows of none answers INFO.
                text_of(&mut connection, &["INFO", "raft"]).is_ok()
            } else {
                // A password of the environment may be for another server; this one needs none.
                args.node.password.is_none() && needs_none(&text)
            };
            if !can_go_on {
                return Err(io::Error::new(NO_REPORT, error));
            }
        }
    }
    Ok(connection)
}

fn needs_none(error: &[u8]) -> bool {
    error.starts_with(b"ERR AUTH <password> called without any password configured")
}
