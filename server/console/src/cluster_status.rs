//! Asks every reachable node for its status, and combines the replies into one view of the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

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
    pub(crate) term: Option<u64>,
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
                (tone, status, format!("Node {id} is the leader in term {term}."))
            }
        }
    }

    /// Fails if the node does not reply. In a development cluster, the supervisor still knows the
    /// nodes, so this fails only if the user has no access.
    pub(crate) async fn take(request: &PageRequest) -> Result<Self> {
        let mut reports = Vec::new();
        for target in request.access.targets() {
            match report(request, target).await {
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
            let health = health(own, processes.get(&id).copied(), listing);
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
                term: own
                    .map(|info| info.number("raft_term"))
                    .or_else(|| (id == leader_id).then_some(term)),
                lag: lag.and_then(|[_, lag]| lag.number()),
            }
        };
        let members: Vec<Member> = ids.into_iter().map(member).collect();
        let is_led = members.iter().any(|it| it.id == leader_id && it.health.is_up());
        Self { reports, members, leader: is_led.then_some((leader_id, term)) }
    }

    /// Returns the health problems of the nodes that replied, each with the ID of its node.
    pub(crate) fn problems(&self) -> impl Iterator<Item = (u64, HealthProblem)> {
        self.reports.iter().flat_map(|Report { info, .. }| {
            info.health_problems().into_iter().map(|problem| (info.node_id(), problem))
        })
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

async fn report(request: &PageRequest, target: Option<u64>) -> Result<Report> {
    let mut node = request.connect(target).await?;
    let info = node.info().await?;
    let lag = node.call(&[b"INSPECT", b"LAG"]).await;
    Ok(Report { info, lag, events: node.call(&[b"INSPECT", b"EVENTS"]).await })
}

/// Combines a node's own report, the state of its process, and its entry in another node's member
/// list. Each of them may be missing.
fn health(own: Option<&Info>, process: Option<NodeState>, listing: &str) -> Health {
    match (own, process) {
        (_, Some(NodeState::Stopped)) => Health::Stopped,
        (_, Some(NodeState::Paused)) => Health::Paused,
        (Some(info), _) if info.number("raft_diverged") + info.number("raft_disputed") > 0 => {
            Health::Diverged
        }
        (Some(info), _) if info.number("loading") + info.number("raft_rejoining") > 0 => {
            Health::Loading
        }
        (Some(info), _) if info.text("health_ready") == "0" => Health::NotReady,
        (Some(_), _) => Health::Healthy,
        (None, None) if attribute(listing, ',', "link") == "up" => Health::Healthy,
        (None, _) => Health::Unreachable,
    }
}
