//! Asks every reachable node for its status, and combines the replies into one view of the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use steadfast_status::{
    AssessedNode, Assessment, Condition, Contact, Health, Probe, Role, ShardsReply, StatusReply,
    assess,
};

use crate::charts::{Charts, Period};
use crate::failure::{Failure, Result};
use crate::info::Info;
use crate::page_request::PageRequest;
use crate::ports::{NodeState, Supervisor};
use crate::resp::Value;
use crate::text::capitalized;

const UNEXPECTED_REPLY: Failure =
    Failure::Rejected("The node's reply to INSPECT has an unknown form.");

/// The replies of one node.
struct Report {
    info: Info,
    status: StatusReply,
    lag: Result<Value>,
    events: Result<Value>,
    samples: Result<Value>,
    /// `None` without shards.
    shards: Option<Result<ShardsReply>>,
}

/// An event that a node has reported.
pub(crate) struct Event {
    pub(crate) reporter: u64,
    pub(crate) fields: Value,
}

/// The cluster, as far as the reachable nodes know it.
pub(crate) struct ClusterStatus {
    /// The first report is from the node that knows the most.
    reports: Vec<Report>,
    /// The processes of a development cluster, by node ID.
    processes: BTreeMap<u64, NodeState>,
    /// Includes the problems with other shards.
    pub(crate) group: Assessment,
}

/// Returns the label of a level of health, and the style class for it.
pub(crate) fn describe_health(health: Health) -> (String, &'static str) {
    let tone = match health {
        Health::Healthy => "good",
        Health::Degraded => "warn",
        Health::Critical | Health::Unknown => "bad",
    };
    (capitalized(health.name()), tone)
}

impl ClusterStatus {
    /// Describes the cluster's health with a CSS class, a label and a sentence.
    pub(crate) fn summary(&self) -> (&'static str, String, String) {
        let (label, tone) = describe_health(self.group.health);
        let detail = match self.group.leader.zip(self.reports.first()) {
            None => "Reads and writes wait until a majority has elected a leader.".to_owned(),
            Some(_) if self.is_single_node() => {
                "A single node, which tolerates no failure.".to_owned()
            }
            Some((id, best)) => {
                format!("Node {id} is the leader in term {}.", best.status.node.term)
            }
        };
        (tone, label, detail)
    }

    /// Returns the label of a node's condition, and the style class for it.
    pub(crate) fn describe(&self, node: &AssessedNode) -> (String, &'static str) {
        let (name, tone) = match (self.process(node.id), node.condition) {
            (Some(NodeState::Stopped), _) => ("stopped", "bad"),
            (Some(NodeState::Paused), _) => ("paused", "warn"),
            (_, Condition::Ok | Condition::Unchecked) => ("healthy", "good"),
            (_, Condition::Down) => ("down", "bad"),
            (_, other) => (other.name(), "warn"),
        };
        (capitalized(&name.replace('-', " ")), tone)
    }

    /// Returns the label of a node's role, unless the node has not reported its status.
    pub(crate) fn role(&self, node: &AssessedNode) -> Option<String> {
        let role = match node.status.as_ref()?.role {
            _ if self.group.leader == Some(node.id) => Role::Leader,
            Role::Leader => Role::Follower, // the status dates from before the election
            role => role,
        };
        Some(capitalized(role.name()))
    }

    /// Returns the state of a node's process, in a development cluster.
    pub(crate) fn process(&self, id: u64) -> Option<NodeState> {
        self.processes.get(&id).copied()
    }

    /// Returns how many committed entries a node lacks.
    pub(crate) fn lag(&self, id: u64) -> Option<u64> {
        let lags =
            self.reports.first()?.lag.as_ref().ok().filter(|_| self.group.leader.is_some())?;
        lags.pairs().iter().find(|[node, _]| node.number() == Some(id))?[1].number()
    }

    /// Fails if the node does not reply. In a development cluster, the supervisor still knows the
    /// nodes, so this fails only if the user has no access.
    pub(crate) async fn take(request: &PageRequest, period: Period) -> Result<Self> {
        let mut reports = Vec::new();
        for target in request.access.targets() {
            match report(request, target, period).await {
                Ok(report) => reports.push(report),
                Err(Failure::Unreachable(_) | Failure::Timeout) if target.is_some() => {}
                Err(failure) if target.is_some() && failure.is_loading() => {}
                Err(failure) => return Err(failure),
            }
        }
        let processes = request.access.supervisor().map(Supervisor::nodes);
        Ok(Self::combine(reports, processes.unwrap_or_default().into_iter().collect()))
    }

    fn combine(mut reports: Vec<Report>, processes: BTreeMap<u64, NodeState>) -> Self {
        reports
            .sort_by_key(|it| Reverse((it.status.node.term, it.status.node.role == Role::Leader)));
        let replies = || reports.iter().map(|report| &report.status);
        let listed = replies().take(1).flat_map(|best| &best.members).map(|member| member.id);
        let ids: BTreeSet<u64> =
            listed.chain(processes.keys().copied()).chain(replies().map(|it| it.node.id)).collect();
        let probe = |id: u64| {
            let contact = match (replies().find(|it| it.node.id == id), processes.get(&id)) {
                (_, Some(NodeState::Stopped | NodeState::Paused)) => {
                    Contact::Failed("the process is not running".to_owned())
                }
                (Some(reply), _) => Contact::Replied(reply.clone().into()),
                (None, _) => Contact::Unreachable("the link is down".to_owned()),
            };
            let address = replies().find_map(|reply| Some(reply.member(id)?.address.clone()));
            Probe { id, address: address.unwrap_or_default(), contact }
        };
        let mut group = assess(&ids.into_iter().map(probe).collect::<Vec<_>>());
        group.add(group.shard_problems(false));
        group.add(group.data_problems());
        if let Some(Report { shards: Some(Ok(reply)), .. }) = reports.first() {
            group.health = reply.shards.iter().fold(group.health, |all, it| all.worse(it.health()));
        }
        Self { reports, processes, group }
    }

    pub(crate) const fn is_single_node(&self) -> bool {
        self.group.nodes.len() == 1
    }

    /// Returns how many more voters can fail before the cluster loses its quorum.
    pub(crate) fn tolerated_failures(&self) -> usize {
        let voters = self.group.nodes.iter().filter(|node| node.is_voter);
        let serving = voters.clone().filter(|node| node.condition.is_serving()).count();
        serving.saturating_sub(voters.count() / 2 + 1)
    }

    pub(crate) fn charts(&self, period: Period) -> Result<Charts> {
        if let Some(Report { samples: Err(failure), .. }) = self.reports.first() {
            return Err(failure.clone());
        }
        Ok(Charts::new(period, self.reports.iter().flat_map(|report| &report.samples)))
    }

    /// Returns the ID of the best informed node, and its reply to `INSPECT SHARDS`.
    pub(crate) fn shards(&self) -> Option<(u64, &Result<ShardsReply>)> {
        self.reports.first().and_then(|it| Some((it.info.node_id(), it.shards.as_ref()?)))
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
    let info = node.info().await?;
    let status = node.call(&[b"INSPECT", b"STATUS"]).await?;
    let shards = if node.is_shard { Some(node.call(&[b"INSPECT", b"SHARDS"]).await) } else { None };
    Ok(Report {
        info,
        status: StatusReply::from_json(status.bytes()).ok_or(UNEXPECTED_REPLY)?,
        lag: node.call(&[b"INSPECT", b"LAG"]).await,
        events: node.call(&[b"INSPECT", b"EVENTS"]).await,
        samples: node.call(&[b"INSPECT", b"SAMPLES", period.name().as_bytes()]).await,
        shards: shards.map(|reply| ShardsReply::from_json(reply?.bytes()).ok_or(UNEXPECTED_REPLY)),
    })
}
