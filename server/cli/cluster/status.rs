//! `steadfast cluster status`: the state of each node, and a verdict on the cluster. docs/membership.md defines the verdicts.

use std::fmt::Write as _;
use std::process::ExitCode;

use serde_json::{Value, json};
use steadfast_replication::membership::bootstrap::DISK_IS_LOST;

use super::args::ClusterArgs;
use super::discovery::{self, NO_REPORT, Report, Seen};

/// The verdict on a cluster. The numbers are the exit codes, as monitoring plugins use them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Healthy = 0,
    /// The cluster serves, but a member does not do its part.
    Degraded = 1,
    /// The cluster does not serve, or its nodes contradict each other.
    Critical = 2,
    /// The node that was asked does not answer, or belongs to no cluster.
    Unknown = 3,
}

impl Health {
    const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
            Self::Unknown => "unknown",
        }
    }
}

/// The state of one node, and what is wrong with it.
#[derive(Debug)]
struct NodeState {
    name: &'static str,
    problem: Option<String>,
}

/// What the tool makes of the nodes' reports.
#[derive(Debug)]
struct Assessment {
    health: Health,
    leader: Option<u64>,
    /// In the order of the nodes.
    states: Vec<NodeState>,
    /// The reasons for the verdict.
    problems: Vec<String>,
    /// A remark that does not change the verdict.
    note: Option<String>,
}

/// Prints the status, and returns the exit code of the verdict.
pub(super) fn run(args: &ClusterArgs, as_json: bool) -> ExitCode {
    let (nodes, assessment) = match discovery::all(args) {
        Ok(nodes) => {
            let assessment = assess(&nodes);
            (nodes, assessment)
        }
        Err(why) => {
            let (health, states, problems) = (Health::Unknown, Vec::new(), vec![why.to_string()]);
            (Vec::new(), Assessment { health, leader: None, states, problems, note: None })
        }
    };
    if as_json {
        println!("{}", to_json(&nodes, &assessment));
    } else {
        println!("{}health: {}", table(&nodes, &assessment.states), assessment.health.name());
        assessment.problems.iter().chain(&assessment.note).for_each(|line| println!("{line}"));
    }
    ExitCode::from(assessment.health as u8)
}

fn table(nodes: &[Seen], states: &[NodeState]) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut table = format!(
        "{:<6}{:<28}{:<13}{:<11}{:<8}{:<12}{:<9}digest\n",
        "node", "address", "state", "role", "term", "applied", "behind"
    );
    for ((node, said), state) in nodes.iter().zip(states) {
        let details = match said {
            Ok(report @ Report { term, applied, digest, .. }) => {
                let (role, behind) = (role(report), newest(nodes) - applied);
                let digest = digest.get(..8).unwrap_or(digest);
                format!("{role:<11}{term:<8}{applied:<12}{behind:<9}{digest}")
            }
            Err(why) if discovery::reason_of_loading(&why.to_string()).is_some() => {
                "no details: it accepts no login until it serves".to_owned()
            }
            Err(why) => format!("does not answer: {why}"),
        };
        writeln!(table, "{:<6}{:<27} {:<13}{details}", node.id, node.address(), state.name)
            .expect("a string takes everything");
    }
    table
}

fn to_json(nodes: &[Seen], assessment: &Assessment) -> Value {
    let describe = |((node, said), state): (&Seen, &NodeState)| {
        let report = said.as_ref().ok();
        json!({
            "id": node.id,
            "address": node.address(),
            "state": state.name,
            "problem": state.problem,
            "role": report.map(role),
            "term": report.map(|report| report.term),
            "applied": report.map(|report| report.applied),
            "behind": report.map(|report| newest(nodes) - report.applied),
            "digest": report.map(|report| &report.digest),
        })
    };
    json!({
        "health": assessment.health.name(),
        "leader": assessment.leader,
        "problems": assessment.problems,
        "nodes": nodes.iter().zip(&assessment.states).map(describe).collect::<Vec<_>>(),
    })
}

fn answers(nodes: &[Seen]) -> impl Iterator<Item = &Report> {
    nodes.iter().filter_map(|(_, said)| said.as_ref().ok())
}

fn newest(nodes: &[Seen]) -> u64 {
    answers(nodes).map(|report| report.applied).max().unwrap_or(0)
}

/// A node that belongs to no cluster, such as one that has lost its disk, has no role although INFO calls it a follower.
fn role(report: &Report) -> &str {
    if report.members.is_empty() { "none" } else { &report.role }
}

fn assess(nodes: &[Seen]) -> Assessment {
    let mut leaders: Vec<&Report> = answers(nodes).filter(|report| report.leads()).collect();
    leaders.sort_by_key(|report| report.term);
    // A leader that cannot be reached from here counts as long as the others follow it and have a link to it.
    let remote = discovery::followed(nodes, None).filter(|_| leaders.is_empty());
    let remote = remote.filter(|(node, why)| why.kind() != NO_REPORT && is_linked(nodes, node.id));
    let answering = leaders.last().copied();
    let leader = answering.map(|it| it.id).or_else(|| remote.map(|(node, _)| node.id));
    let states: Vec<_> = nodes.iter().map(|node| state(nodes, node, leader, answering)).collect();

    let mut problems = Vec::new();
    problems.extend(two_leaders(&leaders));
    problems.extend(different_states(nodes));
    let may_serve = |(_, said): &Seen| match said {
        Ok(report) => report.not_serving.is_none(),
        Err(why) => discovery::reason_of_loading(&why.to_string()).is_none(),
    };
    if leader.is_none() {
        problems.push(
            "no node leads: writes and reads wait or are refused, and nothing acknowledged is lost. Start the nodes that do not answer, \
             or repair the network between them."
                .to_owned(),
        );
    } else if !nodes.iter().any(may_serve) {
        problems.push("no node serves clients yet.".to_owned());
    }
    let is_critical = !problems.is_empty();
    for ((node, _), state) in nodes.iter().zip(&states) {
        problems.extend(state.problem.iter().map(|problem| format!("node {}: {problem}", node.id)));
    }
    let health = match (is_critical, problems.is_empty()) {
        _ if answers(nodes).all(|report| report.members.is_empty()) => Health::Unknown,
        (true, _) => Health::Critical,
        (false, false) => Health::Degraded,
        (false, true) => Health::Healthy,
    };
    let note = remote.map(|(node, why)| discovery::out_of_reach(node, why).to_string());
    Assessment { health, leader, states, problems, note }
}

/// Whether a node that answers has a link to this member.
fn is_linked(nodes: &[Seen], id: u64) -> bool {
    let lists = |report: &Report| report.members.iter().any(|(member, _)| *member == id);
    answers(nodes).any(|report| lists(report) && !report.links_down.contains(&id))
}

/// The state of one of `nodes`. `of_leader` is the leader's report, if the leader answers.
fn state(
    nodes: &[Seen],
    (node, said): &Seen,
    leader: Option<u64>,
    of_leader: Option<&Report>,
) -> NodeState {
    let problem = |name, text: &str| NodeState { name, problem: Some(text.to_owned()) };
    let report = match said {
        Ok(report) => report,
        Err(why) if why.kind() != NO_REPORT && is_linked(nodes, node.id) => {
            return NodeState { name: "unchecked", problem: None };
        }
        Err(why) => {
            return match discovery::reason_of_loading(&why.to_string()) {
                Some(reason) if reason.contains(DISK_IS_LOST) => problem("not-joined", reason),
                Some(reason) => problem("not-serving", reason),
                None => problem("down", &format!("it does not answer: {why}")),
            };
        }
    };
    let reason = report.not_serving.as_deref();
    let has_no_link = of_leader.is_some_and(|it| it.links_down.contains(&node.id));
    if report.members.is_empty() {
        problem("not-joined", reason.unwrap_or("it belongs to no cluster"))
    } else if report.is_rejoining {
        problem(
            "rejoining",
            "it is getting its log back from the others, and does not vote until then",
        )
    } else if has_no_link || leader.is_some_and(|leader| leader != report.leader) {
        problem(
            "cut-off",
            "it has no contact with the leader. Check the network, and its log for the cluster secret",
        )
    } else if let Some(reason) = reason {
        problem("not-serving", reason)
    } else if report.is_disk_full {
        problem("disk-full", "its disk is full. Make room there")
    } else {
        NodeState { name: "ok", problem: None }
    }
}

/// The problem, if two of these nodes, sorted by term, say that they lead.
fn two_leaders(leaders: &[&Report]) -> Option<String> {
    let [.., earlier, later] = leaders else { return None };
    Some(format!(
        "nodes {} and {} both say that they lead. Node {} does: its term {} is later than {}. Node {} has not heard of it: what it is \
         asked waits or is refused, and nothing acknowledged is lost. If it still says so in some seconds, repair the network between \
         them.",
        earlier.id, later.id, later.id, later.term, earlier.term, earlier.id
    ))
}

/// The problem, if two nodes of one release have different states at the same entry.
fn different_states(nodes: &[Seen]) -> Option<String> {
    answers(nodes).find_map(|one| {
        let is_comparable = |other: &Report| other.applied == one.applied && other.release == one.release;
        let other = answers(nodes).find(|other| is_comparable(other) && other.digest != one.digest)?;
        Some(format!(
            "nodes {} and {} have different states at entry {}: one of them is wrong. A diverged node stops serving and replaces its \
             state by itself; until then trust neither, and see their logs.",
            one.id, other.id, one.applied
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    /// A node of three that answers, with its state at entry 9, changed by `change`.
    fn seen(id: u64, term: u64, leader: u64, change: impl FnOnce(&mut Report)) -> Seen {
        let role = if leader == id { "leader" } else { "follower" }.to_owned();
        let members = vec![(1, true), (2, true), (3, true)];
        let mut report =
            Report { id, role, term, leader, applied: 9, members, ..Report::default() };
        change(&mut report);
        (discovery::Listed::at(id, "redis"), Ok(report))
    }

    fn silent(id: u64, kind: io::ErrorKind) -> Seen {
        (discovery::Listed::at(id, "redis"), Err(io::Error::new(kind, "no route")))
    }

    /// The verdict with this third node beside a leader and a follower, and that node's state.
    fn with_third(third: Seen, links_down: &[u64]) -> (Health, &'static str) {
        let links = |report: &mut Report| report.links_down = links_down.to_vec();
        let assessment = assess(&[seen(1, 4, 1, links), seen(2, 4, 1, links), third]);
        (assessment.health, assessment.states[2].name)
    }

    #[test]
    fn a_member_that_does_not_do_its_part_degrades_the_cluster() {
        assert_eq!(with_third(seen(3, 4, 1, |_| {}), &[]), (Health::Healthy, "ok"));
        for (third, links_down, state) in [
            (seen(3, 0, 0, |it| it.members.clear()), &[3][..], "not-joined"),
            (seen(3, 4, 1, |it| it.is_rejoining = true), &[], "rejoining"),
            (seen(3, 4, 0, |_| {}), &[], "cut-off"),
            (seen(3, 4, 1, |_| {}), &[3], "cut-off"),
            (seen(3, 4, 1, |it| it.not_serving = Some("loading".to_owned())), &[], "not-serving"),
            (seen(3, 4, 1, |it| it.is_disk_full = true), &[], "disk-full"),
            (silent(3, io::ErrorKind::Other), &[3], "down"),
            (silent(3, NO_REPORT), &[], "down"),
        ] {
            assert_eq!(with_third(third, links_down), (Health::Degraded, state));
        }
    }

    /// The links of the nodes that answer stand in for the nodes that the tool cannot reach.
    #[test]
    fn an_unreachable_node_counts_while_the_others_have_a_link_to_it() {
        let unreachable = |id| silent(id, io::ErrorKind::Other);
        assert_eq!(with_third(unreachable(3), &[]), (Health::Healthy, "unchecked"));
        let linked = assess(&[seen(1, 4, 3, |_| {}), unreachable(2), unreachable(3)]);
        assert_eq!((linked.health, linked.leader), (Health::Healthy, Some(3)));
        assert!(linked.note.is_some_and(|note| note.contains("at redis:6379: no route")));
        let lost = [seen(1, 4, 3, |it| it.links_down = vec![3]), unreachable(2), unreachable(3)];
        assert_eq!(assess(&lost).health, Health::Critical);
    }

    /// The leader with the later term is named, in whichever order they are listed.
    #[test]
    fn two_leaders_are_critical() {
        for (first, second, later) in [(4, 5, 2), (5, 4, 1)] {
            let assessment = assess(&[seen(1, first, 1, |_| {}), seen(2, second, 2, |_| {})]);
            assert_eq!((assessment.health, assessment.leader), (Health::Critical, Some(later)));
            assert!(assessment.problems[0].contains("its term 5 is later than 4"));
        }
    }

    #[test]
    fn no_leader_no_service_and_different_states_are_critical() {
        let loading = |report: &mut Report| report.not_serving = Some(String::new());
        for (nodes, problem) in [
            ([seen(1, 4, 2, |_| {}), seen(2, 4, 0, |_| {})], "no node leads"),
            ([seen(1, 4, 1, loading), seen(2, 4, 1, loading)], "no node serves"),
            ([seen(1, 4, 1, |_| {}), seen(2, 4, 1, |it| it.digest.push('b'))], "different states"),
        ] {
            let assessment = assess(&nodes);
            assert_eq!(assessment.health, Health::Critical);
            assert!(assessment.problems[0].contains(problem), "{assessment:?}");
        }
    }
}
