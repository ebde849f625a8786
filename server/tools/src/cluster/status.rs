//! `steadfast cluster status`: the state of each node and the health of the cluster.
//! docs/membership.md defines the health levels.

use std::fmt::Write as _;
use std::io;
use std::process::ExitCode;

use serde_json::{Value, json};
use steadfast_console::HealthProblem;
use steadfast_replication::membership::bootstrap::LOST_DISK_MESSAGE;

use super::discovery::{self, NO_REPORT, NodeReport, ProbedNode};
use crate::client::args::NodeArgs;

/// The health of a cluster. The values are exit codes that follow the monitoring plugin convention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy = 0,
    /// The cluster is serving, but a member has a problem.
    Degraded = 1,
    /// The cluster is not serving, or its nodes contradict each other.
    Critical = 2,
    /// The seed node does not respond, or does not belong to a cluster.
    Unknown = 3,
}

impl Health {
    /// Returns the health of a cluster that has parts with these two levels.
    pub(crate) const fn worse(self, other: Self) -> Self {
        match (self, other) {
            (Self::Critical, _) | (_, Self::Critical) => Self::Critical,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Degraded, _) | (_, Self::Degraded) => Self::Degraded,
            (Self::Healthy, Self::Healthy) => Self::Healthy,
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
            Self::Unknown => "unknown",
        }
    }
}

/// The state of one node, and its problem if it has one.
#[derive(Debug)]
struct NodeState {
    name: &'static str,
    problem: Option<String>,
}

/// The cluster's health, derived from the nodes' reports.
#[derive(Debug)]
struct Assessment {
    health: Health,
    leader: Option<u64>,
    /// One state per node, in the same order as the probed nodes.
    states: Vec<NodeState>,
    /// The reasons why the cluster is not healthy.
    problems: Vec<String>,
    /// A note that does not affect the health.
    note: Option<String>,
}

/// The nodes and the health of one Raft group: a cluster without shards, or one shard.
#[derive(Debug)]
pub(crate) struct GroupStatus {
    nodes: Vec<ProbedNode>,
    assessment: Assessment,
}

impl GroupStatus {
    /// Probes all nodes of the group to which the node at `seed` belongs.
    pub(crate) fn take(seed: &NodeArgs) -> Self {
        match discovery::probe_all(seed) {
            Ok(nodes) => Self { assessment: assess(&nodes), nodes },
            Err(error) => {
                let (health, problems) = (Health::Unknown, vec![error.to_string()]);
                let assessment =
                    Assessment { health, leader: None, states: Vec::new(), problems, note: None };
                Self { nodes: Vec::new(), assessment }
            }
        }
    }

    pub(crate) const fn health(&self) -> Health {
        self.assessment.health
    }

    pub(crate) const fn leader(&self) -> Option<u64> {
        self.assessment.leader
    }

    pub(crate) fn problems(&self) -> &[String] {
        &self.assessment.problems
    }

    /// Returns the ID, the host and the port of each node that has sent its report.
    pub(crate) fn responding(&self) -> impl Iterator<Item = (u64, String, u16)> {
        let responding = self.nodes.iter().filter(|(_, result)| result.is_ok());
        responding.map(|(node, _)| (node.id, node.host_port.0.clone(), node.host_port.1))
    }

    /// Returns the ID, the host and the port of each node, whether or not it responds.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, String, u16)> {
        self.nodes.iter().map(|(node, _)| (node.id, node.host_port.0.clone(), node.host_port.1))
    }

    /// Returns the message of the health problem `name`, if any node reports it.
    pub(crate) fn reported_problem(&self, name: &str) -> Option<&str> {
        let mut problems = reports(&self.nodes).flat_map(|report| &report.problems);
        problems.find(|problem| problem.name == name).map(|problem| &*problem.message)
    }

    /// Returns a JSON object for each node.
    pub(crate) fn nodes_to_json(&self) -> Vec<Value> {
        let describe = |((node, result), state): (&ProbedNode, &NodeState)| {
            let report = result.as_ref().ok();
            json!({
                "id": node.id,
                "address": node.address(),
                "state": state.name,
                "problem": state.problem,
                "role": report.map(role),
                "term": report.map(|report| report.term),
                "applied": report.map(|report| report.applied),
                "behind": report.map(|report| max_applied_index(&self.nodes) - report.applied),
                "version": report.map(|report| &report.release),
                "digest": report.map(|report| &report.digest),
            })
        };
        self.nodes.iter().zip(&self.assessment.states).map(describe).collect()
    }
}

/// Prints the status and returns the health as an exit code.
pub(super) fn run(args: &NodeArgs, as_json: bool) -> ExitCode {
    let status = GroupStatus::take(args);
    let GroupStatus { nodes, assessment } = &status;
    let shard = reports(nodes).find_map(|report| report.shard.as_deref());
    if as_json {
        let mut object = json!({
            "health": assessment.health.name(),
            "leader": assessment.leader,
            "problems": assessment.problems,
            "nodes": status.nodes_to_json(),
        });
        if let Some(name) = shard {
            object["shard"] = name.into();
            object["shard_problems"] = shard_problems(nodes).collect();
        }
        println!("{object}");
    } else {
        println!("{}health: {}", table(nodes, &assessment.states), assessment.health.name());
        assessment.problems.iter().chain(&assessment.note).for_each(|line| println!("{line}"));
        if let Some(name) = shard {
            shard_problems(nodes).for_each(|line| println!("{line}"));
            println!(
                "this covers only shard {name}. For all shards, run `steadfast shard status`."
            );
        }
    }
    ExitCode::from(assessment.health as u8)
}

fn table(nodes: &[ProbedNode], states: &[NodeState]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut table = format!(
        "{:<6}{:<28}{:<13}{:<11}{:<8}{:<12}{:<9}{:<10}version\n",
        "node", "address", "state", "role", "term", "applied", "behind", "digest"
    );
    for ((node, result), state) in nodes.iter().zip(states) {
        let details = match result {
            Ok(report @ NodeReport { term, applied, digest, release, .. }) => {
                let (role, behind) = (role(report), max_applied_index(nodes) - applied);
                let digest = digest.get(..8).unwrap_or(digest);
                format!("{role:<11}{term:<8}{applied:<12}{behind:<9}{digest:<10}{release}")
            }
            Err(error) if discovery::parse_loading_error(&error.to_string()).is_some() => {
                "no details: the node does not accept logins until it is serving".to_owned()
            }
            Err(error) => format!("not responding: {error}"),
        };
        writeln!(table, "{:<6}{:<27} {:<13}{details}", node.id, node.address(), state.name)
            .expect("writing to a String cannot fail");
    }
    table
}

fn reports(nodes: &[ProbedNode]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter_map(|(_, result)| result.as_ref().ok())
}

fn max_applied_index(nodes: &[ProbedNode]) -> u64 {
    reports(nodes).map(|report| report.applied).max().unwrap_or(0)
}

/// Returns the node's role. A node that belongs to no cluster, for example after losing its disk,
/// has the role `none` even though INFO reports it as a follower.
fn role(report: &NodeReport) -> &str {
    if report.members.is_empty() { "none" } else { &report.role }
}

fn assess(nodes: &[ProbedNode]) -> Assessment {
    let mut leaders: Vec<&NodeReport> =
        reports(nodes).filter(|report| report.is_leader()).collect();
    leaders.sort_by_key(|report| report.term);
    // Accept a leader that is unreachable from this machine, as long as other nodes follow it and
    // are connected to it.
    let remote = discovery::unreachable_leader(nodes, None).filter(|_| leaders.is_empty());
    let remote = remote
        .filter(|(node, error)| error.kind() != NO_REPORT && is_connected_to_peers(nodes, node.id));
    let leader_report = leaders.last().copied();
    let leader = leader_report.map(|it| it.id).or_else(|| remote.map(|(node, _)| node.id));
    let states: Vec<_> =
        nodes.iter().map(|node| state(nodes, node, leader, leader_report)).collect();

    let mut problems = Vec::new();
    problems.extend(find_multiple_leaders(&leaders));
    problems.extend(find_divergence(nodes));
    let may_serve = |(_, result): &ProbedNode| match result {
        Ok(report) => report.not_serving().is_none(),
        Err(error) => discovery::parse_loading_error(&error.to_string()).is_none(),
    };
    if leader.is_none() {
        problems.push(
            "there is no leader: reads and writes fail, but no acknowledged \
             write is lost. Start the nodes that are down, or repair the network between them."
                .to_owned(),
        );
    } else if !nodes.iter().any(may_serve) {
        problems.push("no node is serving clients.".to_owned());
    }
    let is_critical = !problems.is_empty();
    for ((node, _), state) in nodes.iter().zip(&states) {
        problems.extend(state.problem.iter().map(|problem| format!("node {}: {problem}", node.id)));
    }
    if problems.is_empty() {
        // For example, a link between two followers is down, or an unchecked node has a problem.
        for report in reports(nodes) {
            problems.extend(describe_problems(report, |it| !is_about_shards(it)));
        }
    }
    let health = match (is_critical, problems.is_empty()) {
        _ if reports(nodes).all(|report| report.members.is_empty()) => Health::Unknown,
        (true, _) => Health::Critical,
        (false, false) => Health::Degraded,
        (false, true) => Health::Healthy,
    };
    let note =
        remote.map(|(node, error)| discovery::leader_unreachable_error(node, error).to_string());
    Assessment { health, leader, states, problems, note: note.or_else(|| upgrade_note(nodes)) }
}

fn upgrade_note(nodes: &[ProbedNode]) -> Option<String> {
    reports(nodes).any(|report| (1..report.supported_level).contains(&report.level)).then(|| {
        "an upgrade is not final, so you can still roll back. Once every node runs the new \
         release, run `steadfast cluster finalize-upgrade`."
            .to_owned()
    })
}

fn is_about_peer(problem: &HealthProblem) -> bool {
    problem.name.starts_with("peer-")
}

/// Such a problem does not affect the health, because a shard that is down must not block the
/// maintenance of the others. `steadfast shard status` assesses the links between shards.
fn is_about_shards(problem: &HealthProblem) -> bool {
    problem.name.starts_with("shard-")
}

fn shard_problems(nodes: &[ProbedNode]) -> impl Iterator<Item = String> {
    reports(nodes).flat_map(|report| describe_problems(report, is_about_shards))
}

fn describe_problems(
    report: &NodeReport,
    is_wanted: fn(&HealthProblem) -> bool,
) -> impl Iterator<Item = String> {
    let wanted = report.problems.iter().filter(move |it| is_wanted(it));
    wanted.map(|it| format!("node {}: {}", report.id, it.message))
}

/// Returns whether any responding node is connected to this member.
fn is_connected_to_peers(nodes: &[ProbedNode], id: u64) -> bool {
    let lists = |report: &NodeReport| report.members.iter().any(|(member, _)| *member == id);
    reports(nodes).any(|report| lists(report) && !report.links_down.contains(&id))
}

/// Returns the state of one of `nodes`. `leader_report` is `None` if the leader did not respond.
fn state(
    nodes: &[ProbedNode],
    (node, result): &ProbedNode,
    leader: Option<u64>,
    leader_report: Option<&NodeReport>,
) -> NodeState {
    let problem = |name, text: &str| NodeState { name, problem: Some(text.to_owned()) };
    let report = match result {
        Ok(report) => report,
        Err(error) if error.kind() != NO_REPORT && is_connected_to_peers(nodes, node.id) => {
            if error.kind() == io::ErrorKind::ConnectionRefused
                && reports(nodes).any(|report| report.refuses_when_unavailable)
            {
                return problem(
                    "not-serving",
                    "running, but refusing connections. Its log and its /readyz give the reason",
                );
            }
            return NodeState { name: "unchecked", problem: None };
        }
        Err(error) => {
            return match discovery::parse_loading_error(&error.to_string()) {
                Some(reason) if reason.contains(LOST_DISK_MESSAGE) => problem("not-joined", reason),
                Some(reason) => problem("not-serving", reason),
                None => problem("down", &format!("not responding: {error}")),
            };
        }
    };
    let reason = report.not_serving();
    let own_problems: Vec<_> =
        report.problems.iter().filter(|it| !is_about_peer(it) && !is_about_shards(it)).collect();
    let has_no_link = leader_report.is_some_and(|it| it.links_down.contains(&node.id));
    if report.members.is_empty() {
        problem("not-joined", reason.unwrap_or("not a member of any cluster"))
    } else if report.is_rejoining {
        problem(
            "rejoining",
            "restoring its log from its peers, and not voting until that is complete",
        )
    } else if has_no_link || leader.is_some_and(|leader| leader != report.leader) {
        problem(
            "cut-off",
            "no contact with the leader. Check the network, and check the node's log for cluster \
             secret errors",
        )
    } else if let Some(first) = own_problems.first() {
        let messages: Vec<&str> = own_problems.iter().map(|it| it.message.as_str()).collect();
        let name = match first.name.as_str() {
            _ if reason.is_some() => "not-serving",
            "disk-full" => "disk-full",
            _ => "warning",
        };
        problem(name, &messages.join("; "))
    } else {
        NodeState { name: "ok", problem: None }
    }
}

/// Returns a problem description if there is more than one leader. `leaders` must be sorted by
/// term.
fn find_multiple_leaders(leaders: &[&NodeReport]) -> Option<String> {
    let [.., earlier, later] = leaders else { return None };
    Some(format!(
        "nodes {} and {} both claim to be the leader. Node {} is the current leader: its term {} \
         is later than {}. Node {} has not seen the new term, so its requests block or are \
         rejected, but no acknowledged write is lost. If this lasts more than a few seconds, \
         repair the network between them.",
        earlier.id, later.id, later.id, later.term, earlier.term, earlier.id
    ))
}

/// Returns a problem description if two nodes running the same version have different digests at
/// the same applied index.
fn find_divergence(nodes: &[ProbedNode]) -> Option<String> {
    reports(nodes).find_map(|one| {
        let is_comparable =
            |other: &NodeReport| other.applied == one.applied && other.release == one.release;
        let other =
            reports(nodes).find(|other| is_comparable(other) && other.digest != one.digest)?;
        Some(format!(
            "nodes {} and {} have different states at entry {}, so one of them is wrong. A \
             diverged node stops serving and repairs its state automatically. Until then, trust \
             neither node, and check their logs.",
            one.id, other.id, one.applied
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a responsive node that belongs to a three-node cluster and has applied entry 9.
    /// `change` modifies its report.
    fn responding(
        id: u64,
        term: u64,
        leader: u64,
        change: impl FnOnce(&mut NodeReport),
    ) -> ProbedNode {
        let role = if leader == id { "leader" } else { "follower" }.to_owned();
        let members = vec![(1, true), (2, true), (3, true)];
        let mut report =
            NodeReport { id, role, term, leader, applied: 9, members, ..NodeReport::default() };
        change(&mut report);
        (discovery::ListedNode::at(id, "redis"), Ok(report))
    }

    fn has(name: &str, is_warning: bool) -> impl Fn(&mut NodeReport) + Copy {
        move |report| {
            let (name, message) = (name.to_owned(), String::new());
            report.problems.push(HealthProblem { name, is_warning, message });
        }
    }

    fn unresponsive(id: u64, kind: io::ErrorKind) -> ProbedNode {
        (discovery::ListedNode::at(id, "redis"), Err(io::Error::new(kind, "no route")))
    }

    /// Assesses a leader, a follower and `third`. Returns the health and the third node's state.
    fn assess_third_node(third: ProbedNode, links_down: &[u64]) -> (Health, &'static str) {
        let links = |report: &mut NodeReport| report.links_down = links_down.to_vec();
        let assessment = assess(&[responding(1, 4, 1, links), responding(2, 4, 1, links), third]);
        (assessment.health, assessment.states[2].name)
    }

    #[test]
    fn unhealthy_member_degrades_the_cluster() {
        assert_eq!(assess_third_node(responding(3, 4, 1, |_| {}), &[]), (Health::Healthy, "ok"));
        for (third, links_down, state) in [
            (responding(3, 0, 0, |it| it.members.clear()), &[3][..], "not-joined"),
            (responding(3, 4, 1, |it| it.is_rejoining = true), &[], "rejoining"),
            (responding(3, 4, 0, |_| {}), &[], "cut-off"),
            (responding(3, 4, 1, |_| {}), &[3], "cut-off"),
            (responding(3, 4, 1, has("loading", false)), &[], "not-serving"),
            (responding(3, 4, 1, has("disk-full", true)), &[], "disk-full"),
            (responding(3, 4, 1, has("memory-full", true)), &[], "warning"),
            (responding(3, 4, 1, has("peer-unreachable", true)), &[], "ok"),
            (unresponsive(3, io::ErrorKind::Other), &[3], "down"),
            (unresponsive(3, NO_REPORT), &[], "down"),
        ] {
            assert_eq!(assess_third_node(third, links_down), (Health::Degraded, state));
        }
    }

    #[test]
    fn unreachable_node_is_healthy_while_linked_to_its_peers() {
        let unreachable = |id| unresponsive(id, io::ErrorKind::Other);
        assert_eq!(assess_third_node(unreachable(3), &[]), (Health::Healthy, "unchecked"));
        let linked = assess(&[responding(1, 4, 3, |_| {}), unreachable(2), unreachable(3)]);
        assert_eq!((linked.health, linked.leader), (Health::Healthy, Some(3)));
        assert!(linked.note.is_some_and(|note| note.contains("at redis:6379: no route")));
        let lost =
            [responding(1, 4, 3, |it| it.links_down = vec![3]), unreachable(2), unreachable(3)];
        assert_eq!(assess(&lost).health, Health::Critical);
    }

    #[test]
    fn refused_connection_is_a_problem_if_unavailable_nodes_refuse() {
        for (refuses, state) in [(false, "unchecked"), (true, "not-serving")] {
            let leader = responding(1, 4, 1, |it| it.refuses_when_unavailable = refuses);
            let assessment = assess(&[leader, unresponsive(2, io::ErrorKind::ConnectionRefused)]);
            assert_eq!(assessment.states[1].name, state);
        }
    }

    #[test]
    fn upgrade_that_is_not_final_is_noted_but_healthy() {
        for (level, is_noted) in [(0, false), (1, true), (2, false)] {
            let found =
                assess(&[responding(1, 4, 1, |it| (it.level, it.supported_level) = (level, 2))]);
            assert_eq!((found.health, found.note.is_some()), (Health::Healthy, is_noted));
        }
    }

    /// The leader with the higher term is reported, regardless of node order.
    #[test]
    fn two_leaders_are_critical() {
        for (first, second, later) in [(4, 5, 2), (5, 4, 1)] {
            let assessment =
                assess(&[responding(1, first, 1, |_| {}), responding(2, second, 2, |_| {})]);
            assert_eq!((assessment.health, assessment.leader), (Health::Critical, Some(later)));
            assert!(assessment.problems[0].contains("its term 5 is later than 4"));
        }
    }

    #[test]
    fn no_leader_no_service_and_different_states_are_critical() {
        let loading = has("loading", false);
        for (nodes, problem) in [
            ([responding(1, 4, 2, |_| {}), responding(2, 4, 0, |_| {})], "no leader"),
            ([responding(1, 4, 1, loading), responding(2, 4, 1, loading)], "no node is serving"),
            (
                [responding(1, 4, 1, |_| {}), responding(2, 4, 1, |it| it.digest.push('b'))],
                "different states",
            ),
        ] {
            let assessment = assess(&nodes);
            assert_eq!(assessment.health, Health::Critical);
            assert!(assessment.problems[0].contains(problem), "{assessment:?}");
        }
    }
}
