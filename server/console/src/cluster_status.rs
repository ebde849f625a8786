//! Asks every reachable node for its status, and combines the replies into one view of the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::charts::{Charts, Period};
use crate::failure::{Failure, Result};
use crate::info::{HealthProblem, Info, attribute};
use crate::page_request::PageRequest;
use crate::ports::{NodeState, Supervisor};
use crate::resp::Value;

/// The replies of one node.
struct Report {
    info: Info,
    lag: Result<Value>,
    events: Result<Value>,
    samples: Result<Value>,
    /// The reply to `INSPECT NODES`, or nil.
    peers: Value,
    /// The reply to `RAFT NODES`, or nil.
    addresses: Value,
    /// The reply to `INSPECT SHARDS`, or `None` without shards.
    shards: Option<Result<Value>>,
}

impl Report {
    fn peer_info(&self, id: u64) -> Option<Info> {
        let [_, text] = self.peers.pairs().iter().find(|[peer, _]| peer.number() == Some(id))?;
        Some(Info::parse(&text.text()))
    }

    /// Each line begins with `NAME HOST:PORT@PEER_PORT`, and the name ends with the node's ID.
    fn client_address(&self, id: u64) -> Option<String> {
        let (text, name_end) = (self.addresses.text(), format!("{id:08x}"));
        let mut lines = text.lines().filter_map(|line| line.split_once('@')?.0.split_once(' '));
        lines.find(|(name, _)| name.ends_with(&name_end)).map(|(_, address)| address.to_owned())
    }
}

/// The condition of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    Loading,
    Diverged,
    NotReady,
    Paused,
    Stopped,
    Unreachable,
}

impl Health {
    pub(crate) const fn is_up(self) -> bool {
        matches!(self, Self::Healthy | Self::Loading | Self::Diverged | Self::NotReady)
    }
}

/// One node of the cluster.
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) health: Health,
    pub(crate) is_voter: bool,
    /// The node's Raft role, unless it is down.
    pub(crate) role: Option<&'static str>,
    /// The address for clients.
    pub(crate) address: Option<String>,
    /// The node's own reply to `INFO`, or else the fields that it last sent to its peers.
    pub(crate) info: Option<Info>,
    /// How many committed entries the node lacks.
    pub(crate) lag: Option<u64>,
}

/// An event that a node has reported.
pub(crate) struct Event {
    pub(crate) reporter: u64,
    pub(crate) fields: Value,
}

/// The cluster, as far as the reachable nodes know it.
pub(crate) struct ClusterStatus {
    reports: Vec<Report>,
    pub(crate) members: Vec<Member>,
    /// The ID and the term of the leader, if it is up.
    pub(crate) leader: Option<(u64, u64)>,
}

impl ClusterStatus {
    /// Describes the cluster's health with a CSS class, a label and a sentence.
    pub(crate) fn summary(&self) -> (&'static str, &'static str, String) {
        let is_healthy = self.members.iter().all(|member| member.health == Health::Healthy)
            && self.problems().next().is_none();
        match self.leader {
            _ if !self.has_quorum() => {
                ("bad", "No quorum", "Reads and writes fail until a majority is back.".to_owned())
            }
            None => ("warn", "Electing a leader", "Commands wait for the election.".to_owned()),
            Some((id, term)) => {
                let (tone, status) =
                    if is_healthy { ("good", "Healthy") } else { ("warn", "Degraded") };
                let detail = if self.is_single_node() {
                    "A single node, which tolerates no failure.".to_owned()
                } else {
                    format!("Node {id} is the leader in term {term}.")
                };
                (tone, status, detail)
            }
        }
    }

    /// Fails if the node does not reply. In a development cluster, the supervisor still knows the
    /// nodes, so this fails only if the user has no access.
    pub(crate) async fn take(request: &PageRequest, period: Period) -> Result<Self> {
        let mut reports = Vec::new();
        for target in request.access.targets() {
            match report(request, target, period).await {
                Ok(report) => reports.push(report),
                Err(Failure::Unreachable(_) | Failure::Timeout) if target.is_some() => {}
                Err(Failure::Reply(text)) if target.is_some() && text.starts_with("LOADING") => {}
                Err(failure) => return Err(failure),
            }
        }
        let processes = request.access.supervisor().map(Supervisor::nodes);
        Ok(Self::combine(reports, &processes.unwrap_or_default().into_iter().collect()))
    }

    fn combine(mut reports: Vec<Report>, processes: &BTreeMap<u64, NodeState>) -> Self {
        // The first report is from the node that knows the most.
        reports.sort_by_key(|Report { info, .. }| {
            Reverse((info.number("raft_term"), info.text("raft_role") == "leader"))
        });
        let unknown = Info::default();
        let best = reports.first().map_or(&unknown, |report| &report.info);
        let listed = best.numbered("raft_member_");
        let reporters = reports.iter().map(|report| report.info.node_id());
        let ids: BTreeSet<u64> =
            listed.keys().chain(processes.keys()).copied().chain(reporters).collect();
        let lags = reports.first().and_then(|it| it.lag.as_ref().ok()).map(Value::pairs);
        let (leader_id, term) = (best.number("raft_leader_id"), best.number("raft_term"));
        let member = |id: u64| {
            let listing = listed.get(&id).copied().unwrap_or_default();
            let own = reports.iter().map(|report| &report.info).find(|info| info.node_id() == id);
            let info = own.cloned().or_else(|| reports.first()?.peer_info(id));
            let is_linked = processes.is_empty() && attribute(listing, ',', "link") == "up";
            let health =
                health(own.is_some() || is_linked, info.as_ref(), processes.get(&id).copied());
            let is_voter = attribute(listing, ',', "votes") != "no";
            let role = match own.map(|info| info.text("raft_role")) {
                _ if id == leader_id => "Leader",
                Some("candidate") => "Candidate",
                _ if is_voter => "Follower",
                _ => "Learner",
            };
            let lag = lags.into_iter().flatten().find(|[node, _]| node.number() == Some(id));
            Member {
                id,
                health,
                is_voter,
                role: health.is_up().then_some(role),
                address: reports.iter().find_map(|report| report.client_address(id)),
                info,
                lag: lag.and_then(|[_, lag]| lag.number()),
            }
        };
        let members: Vec<Member> = ids.into_iter().map(member).collect();
        let is_led = members.iter().any(|it| it.id == leader_id && it.health.is_up());
        Self { reports, members, leader: is_led.then_some((leader_id, term)) }
    }

    /// Returns the health problems of the nodes that are up, each with the ID of its node.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (u64, HealthProblem)> {
        self.members.iter().filter(|member| member.health.is_up()).flat_map(|member| {
            member.info.iter().flat_map(Info::health_problems).map(|problem| (member.id, problem))
        })
    }

    pub(crate) const fn is_single_node(&self) -> bool {
        self.members.len() == 1
    }

    /// Returns how many more voters can fail before the cluster loses its quorum.
    pub(crate) fn tolerated_failures(&self) -> usize {
        let voters = self.members.iter().filter(|member| member.is_voter);
        let healthy = voters.clone().filter(|member| member.health == Health::Healthy).count();
        healthy.saturating_sub(voters.count() / 2 + 1)
    }

    pub(crate) fn charts(&self, period: Period) -> Result<Charts> {
        if let Some(Report { samples: Err(failure), .. }) = self.reports.first() {
            return Err(failure.clone());
        }
        Ok(Charts::new(period, self.reports.iter().flat_map(|report| &report.samples)))
    }

    /// Returns the ID of the best informed node, and its reply to `INSPECT SHARDS`.
    pub(crate) fn shards(&self) -> Option<(u64, &Result<Value>)> {
        self.reports.first().and_then(|it| Some((it.info.node_id(), it.shards.as_ref()?)))
    }

    /// Whether a majority of the voters is up.
    pub(crate) fn has_quorum(&self) -> bool {
        let voters = self.members.iter().filter(|member| member.is_voter);
        2 * voters.clone().filter(|member| member.health.is_up()).count() > voters.count()
    }

    /// Returns the status of each node that replied, beginning with the best informed one.
    pub(crate) fn infos(&self) -> Vec<&Info> {
        self.reports.iter().map(|report| &report.info).collect()
    }

    /// Returns the events of all nodes, newest first. An event that several nodes have seen appears
    /// once, at its earliest time.
    pub(crate) fn events(&self) -> Result<Vec<Event>> {
        if let Some(Report { events: Err(failure), .. }) = self.reports.first() {
            return Err(failure.clone());
        }
        let mut events = Vec::new();
        for Report { info, events: reply, .. } in &self.reports {
            let oldest_first = reply.iter().flat_map(|reply| reply.items().iter().rev()).cloned();
            events.extend(oldest_first.map(|fields| Event { reporter: info.node_id(), fields }));
        }
        events.sort_by_key(|event| event.fields.field("time").number());
        let mut seen = BTreeSet::new();
        events.retain(|Event { reporter, fields }| {
            let name = fields.field("event").text().into_owned();
            let numbers = ["term", "index"].map(|name| fields.field(name).number());
            seen.insert(((name == "snapshot").then_some(*reporter), name, numbers))
        });
        events.reverse();
        Ok(events)
    }
}

async fn report(request: &PageRequest, target: Option<u64>, period: Period) -> Result<Report> {
    let mut node = request.connect(target).await?;
    Ok(Report {
        info: node.info().await?,
        lag: node.call(&[b"INSPECT", b"LAG"]).await,
        events: node.call(&[b"INSPECT", b"EVENTS"]).await,
        samples: node.call(&[b"INSPECT", b"SAMPLES", period.name().as_bytes()]).await,
        peers: node.call(&[b"INSPECT", b"NODES"]).await.unwrap_or(Value::Nil),
        addresses: node.call(&[b"RAFT", b"NODES"]).await.unwrap_or(Value::Nil),
        shards: if node.is_shard { Some(node.call(&[b"INSPECT", b"SHARDS"]).await) } else { None },
    })
}

/// Combines a node's last report and the state of its process. Each of them may be missing.
fn health(is_reachable: bool, info: Option<&Info>, process: Option<NodeState>) -> Health {
    match (info, process) {
        (_, Some(NodeState::Stopped)) => Health::Stopped,
        (_, Some(NodeState::Paused)) => Health::Paused,
        _ if !is_reachable => Health::Unreachable,
        (Some(info), _) if info.number("raft_diverged") + info.number("raft_disputed") > 0 => {
            Health::Diverged
        }
        (Some(info), _) if info.number("loading") + info.number("raft_rejoining") > 0 => {
            Health::Loading
        }
        (Some(info), _) if info.text("health_ready") == "0" => Health::NotReady,
        _ => Health::Healthy,
    }
}
