//! Derives the health of a Raft group from what its members report.

use crate::NO_QUORUM;
use crate::node::{NodeStatus, Problem, Role, StatusReply};

/// The health of a cluster. The values are exit codes that follow the monitoring plugin convention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// No member has a problem.
    Healthy = 0,
    /// The cluster is serving, but a member has a problem.
    Degraded = 1,
    /// The cluster is not serving, or its nodes contradict each other.
    Critical = 2,
    /// No member of a cluster has replied.
    Unknown = 3,
}

impl Health {
    /// Returns the health of a cluster that has parts with these two levels.
    #[must_use]
    pub const fn worse(self, other: Self) -> Self {
        match (self, other) {
            (Self::Critical, _) | (_, Self::Critical) => Self::Critical,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Degraded, _) | (_, Self::Degraded) => Self::Degraded,
            (Self::Healthy, Self::Healthy) => Self::Healthy,
        }
    }

    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
            Self::Unknown => "unknown",
        }
    }
}

/// An attempt to get the status of one member.
#[derive(Debug, Clone)]
pub struct Probe {
    /// The node ID.
    pub id: u64,
    /// The `host:port` for clients.
    pub address: String,
    /// The result.
    pub contact: Contact,
}

impl Probe {
    /// Returns the member's own reply, if it has sent one.
    pub fn reply(&self) -> Option<&StatusReply> {
        if let Contact::Replied(reply) = &self.contact { Some(reply) } else { None }
    }
}

/// The result of asking a member for its status. Each text is the reason for the failure.
#[derive(Debug, Clone)]
pub enum Contact {
    /// The member has replied.
    Replied(Box<StatusReply>),
    /// The member is starting, and cannot check passwords yet.
    Loading(String),
    /// Like `Loading`, but the member has lost its disk.
    Empty(String),
    /// The member is stopped, or accepts connections but does not reply.
    Failed(String),
    /// The caller cannot reach the member, which may still be running.
    Unreachable(String),
}

/// The condition of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// It serves clients, and has no problem.
    Ok,
    /// The caller cannot reach it, but it reports no problem to the other members.
    Unchecked,
    /// It serves clients, but has a problem.
    Warning,
    /// It has no disk space for writes.
    DiskFull,
    /// It is running, but is not ready.
    NotServing,
    /// It is restoring its log from its peers.
    Rejoining,
    /// It has no contact with the leader.
    CutOff,
    /// It is running, but belongs to no cluster.
    NotJoined,
    /// It does not respond.
    Down,
}

impl Condition {
    /// Returns the name in lower case, such as `not-serving`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unchecked => "unchecked",
            Self::Warning => "warning",
            Self::DiskFull => "disk-full",
            Self::NotServing => "not-serving",
            Self::Rejoining => "rejoining",
            Self::CutOff => "cut-off",
            Self::NotJoined => "not-joined",
            Self::Down => "down",
        }
    }

    /// Returns whether a member in this condition serves clients.
    pub const fn is_serving(self) -> bool {
        matches!(self, Self::Ok | Self::Unchecked | Self::Warning | Self::DiskFull)
    }
}

/// One member in an [`Assessment`].
#[derive(Debug, Clone)]
pub struct AssessedNode {
    /// The node ID.
    pub id: u64,
    /// The `host:port` for clients.
    pub address: String,
    /// False for a learner.
    pub is_voter: bool,
    /// Whether the member itself has sent its status to the caller.
    pub has_replied: bool,
    /// The member's condition.
    pub condition: Condition,
    /// The reasons for that condition.
    pub problems: Vec<String>,
    /// The status in the member's reply, or else the one that it last sent to another member.
    pub status: Option<NodeStatus>,
}

/// The health of one Raft group: a node, a cluster without shards, or one shard.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The health of the group. Problems between shards do not affect it, because a shard that is down
    /// must not block the maintenance of the others.
    pub health: Health,
    /// The ID of the leader.
    pub leader: Option<u64>,
    /// The members, in the order of their probes.
    pub nodes: Vec<AssessedNode>,
    /// The reasons why the group is not healthy. A problem that several members have appears once.
    pub problems: Vec<String>,
    /// What an operator should know, although it does not affect the health.
    pub notes: Vec<String>,
}

impl Assessment {
    /// Returns the assessment of a group whose members are not known.
    pub fn without_nodes(health: Health, problem: String) -> Self {
        Self { health, leader: None, nodes: Vec::new(), problems: vec![problem], notes: Vec::new() }
    }

    /// Adds problems that have this effect on the health, if there are any.
    pub fn add(&mut self, (health, problems): (Health, Vec<String>)) {
        if !problems.is_empty() {
            self.health = self.health.worse(health);
            self.problems.extend(problems);
        }
    }

    /// Returns the status of each member that has one.
    pub fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        statuses(&self.nodes)
    }

    /// Returns the Unix time in milliseconds at which any member was last backed up or archived.
    pub fn last_backup_ms(&self) -> Option<u64> {
        self.statuses().filter_map(|status| status.last_backup_ms).max()
    }

    /// Returns the warnings about the application's data, which are no reason to postpone maintenance.
    pub fn data_problems(&self) -> (Health, Vec<String>) {
        (Health::Degraded, reported(&self.nodes, &is_about_data))
    }

    /// Returns the problems that involve other shards, and the health of a deployment that has them. A
    /// caller that `asks_all_shards` finds the causes of broken links itself, so those are left out.
    pub fn shard_problems(&self, asks_all_shards: bool) -> (Health, Vec<String>) {
        let effect = |problem: &Problem| match &*problem.name {
            "shard-unreachable" | "shard-outdated" if asks_all_shards => None,
            "shard-recovering" | "shard-without-slots" => Some(Health::Critical),
            name => name.starts_with("shard-").then_some(Health::Degraded),
        };
        let effects = self.statuses().flat_map(|it| &it.problems).filter_map(effect);
        (
            effects.fold(Health::Healthy, Health::worse),
            reported(&self.nodes, &|it| effect(it).is_some()),
        )
    }
}

/// Assesses a Raft group. `probes` has one element for each member.
pub fn assess(probes: &[Probe]) -> Assessment {
    let replies: Vec<&StatusReply> = probes.iter().filter_map(Probe::reply).collect();
    let mut leaders: Vec<&NodeStatus> =
        replies.iter().map(|it| &it.node).filter(|node| node.role == Role::Leader).collect();
    leaders.sort_by_key(|node| node.term);
    let leader =
        leaders.last().map(|node| node.id).or_else(|| unreachable_leader(probes, &replies));
    let nodes: Vec<_> = probes.iter().map(|probe| assess_node(probe, &replies, leader)).collect();

    let is_known = replies.iter().any(|reply| !reply.members.is_empty());
    let mut problems = Vec::new();
    problems.extend(find_multiple_leaders(&leaders));
    problems.extend(find_divergence(&replies));
    if is_known && leader.is_none() {
        problems.push(
            "there is no leader: reads and writes fail, but no acknowledged write is lost. Start the \
             nodes that are down, or repair the network between them"
                .to_owned(),
        );
    } else if is_known && !nodes.iter().any(|node| node.condition.is_serving()) {
        problems.push("no node is serving clients".to_owned());
    }
    let is_critical = !problems.is_empty();
    let all = statuses(&nodes).flat_map(|status| &status.problems);
    let implied: Vec<_> = all
        .filter(|it| {
            is_critical && leader.is_none() && [NO_QUORUM, "electing"].contains(&&*it.name)
        })
        .collect();
    let of_nodes =
        nodes.iter().flat_map(|node| node.problems.iter().map(|text| (node.id, &**text)));
    problems.extend(list_once(
        "node",
        of_nodes.filter(|(_, text)| implied.iter().all(|it| it.message != *text)),
    ));
    if nodes.iter().all(|node| node.condition.is_serving()) {
        // For example, the link between two followers is down.
        problems.extend(reported(&nodes, &|problem| problem.name.starts_with("peer-")));
    }
    let health = match (is_critical, problems.is_empty()) {
        _ if !is_known => Health::Unknown,
        (true, _) => Health::Critical,
        (false, false) => Health::Degraded,
        (false, true) => Health::Healthy,
    };
    Assessment { health, leader, notes: notes(&nodes), nodes, problems }
}

fn statuses(nodes: &[AssessedNode]) -> impl Iterator<Item = &NodeStatus> {
    nodes.iter().filter_map(|node| node.status.as_ref())
}

fn is_linked(replies: &[&StatusReply], id: u64) -> bool {
    replies.iter().filter_map(|reply| reply.member(id)).any(|member| member.is_linked)
}

/// Returns the leader that the other members follow, if only the caller cannot reach it.
fn unreachable_leader(probes: &[Probe], replies: &[&StatusReply]) -> Option<u64> {
    let (_, id) = replies.iter().filter_map(|it| Some((it.node.term, it.node.leader?))).max()?;
    let probe = probes.iter().find(|probe| probe.id == id)?;
    (matches!(probe.contact, Contact::Unreachable(_)) && is_linked(replies, id)).then_some(id)
}

fn assess_node(probe: &Probe, replies: &[&StatusReply], leader: Option<u64>) -> AssessedNode {
    let id = probe.id;
    let status = match &probe.contact {
        Contact::Replied(reply) => Some(&reply.node),
        Contact::Unreachable(_) => replies.iter().find_map(|reply| reply.status_of(id)),
        Contact::Loading(_) | Contact::Empty(_) | Contact::Failed(_) => None,
    };
    let in_leader =
        replies.iter().find(|it| Some(it.node.id) == leader).and_then(|it| it.member(id));
    let one = |condition, text: &str| (condition, vec![text.to_owned()]);
    let (condition, problems) = match (&probe.contact, status) {
        (Contact::Replied(reply), _) => {
            let has_other_leader = leader.is_some() && reply.node.leader != leader;
            condition_of(&reply.node, has_other_leader || in_leader.is_some_and(|it| !it.is_linked))
        }
        // This status may date from before the last election.
        (_, Some(status)) => match condition_of(status, false) {
            (Condition::Ok, none) => (Condition::Unchecked, none),
            other => other,
        },
        (Contact::Loading(reason), _) => one(Condition::NotServing, reason),
        (Contact::Empty(reason), _) => one(Condition::NotJoined, reason),
        (Contact::Unreachable(_), _) if is_linked(replies, id) => one(
            Condition::NotServing,
            "connected to the other nodes, but has not reported its status yet",
        ),
        (Contact::Failed(reason) | Contact::Unreachable(reason), _) => one(
            Condition::Down,
            &format!(
                "not responding: {reason}. Start the nodes that are down, or repair the network"
            ),
        ),
    };
    let listed = in_leader.or_else(|| replies.iter().find_map(|reply| reply.member(id)));
    let (address, is_voter) = (probe.address.clone(), listed.is_none_or(|member| member.is_voter));
    AssessedNode {
        id,
        address,
        is_voter,
        has_replied: probe.reply().is_some(),
        condition,
        problems,
        status: status.cloned(),
    }
}

fn is_about_data(problem: &Problem) -> bool {
    matches!(&*problem.name, "evicting-without-ttl" | "jobs-set-aside")
}

fn condition_of(status: &NodeStatus, is_cut_off: bool) -> (Condition, Vec<String>) {
    let is_own = |it: &&Problem| {
        !it.name.starts_with("peer-") && !it.name.starts_with("shard-") && !is_about_data(it)
    };
    let own: Vec<&Problem> = status.problems.iter().filter(is_own).collect();
    let messages = || own.iter().map(|problem| problem.message.clone()).collect();
    let (condition, text) = match own.first() {
        _ if status.role == Role::None => {
            (Condition::NotJoined, status.not_serving().unwrap_or("not a member of any cluster"))
        }
        _ if status.is_rejoining => (
            Condition::Rejoining,
            "restoring its log from its peers, and not voting until that is complete",
        ),
        _ if is_cut_off => (
            Condition::CutOff,
            "no contact with the leader. Check the network, and check the node's log for cluster \
             secret or TLS errors",
        ),
        _ if status.not_serving().is_some() => return (Condition::NotServing, messages()),
        Some(first) if first.name == "disk-full" => return (Condition::DiskFull, messages()),
        Some(_) => return (Condition::Warning, messages()),
        None => return (Condition::Ok, Vec::new()),
    };
    (condition, vec![text.to_owned()])
}

/// Lists the selected problems that the members report.
fn reported(nodes: &[AssessedNode], is_selected: &dyn Fn(&Problem) -> bool) -> Vec<String> {
    list_once(
        "node",
        statuses(nodes).flat_map(|status| {
            status.problems.iter().filter(|it| is_selected(it)).map(|it| (status.id, &*it.message))
        }),
    )
}

/// Takes pairs of a node or a shard and a text, and returns each text once, such as `nodes 1, 2: text`.
/// `noun` is `node` or `shard`.
pub fn list_once(
    noun: &str,
    texts: impl Iterator<Item = (impl ToString, impl ToString)>,
) -> Vec<String> {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    for (owner, text) in texts.map(|(owner, text)| (owner.to_string(), text.to_string())) {
        match groups.iter_mut().find(|(known, _)| *known == text) {
            Some((_, owners)) => owners.push(owner),
            None => groups.push((text, vec![owner])),
        }
    }
    let plural = |owners: &[String]| if owners.len() == 1 { "" } else { "s" };
    groups
        .iter()
        .map(|(text, owners)| format!("{noun}{} {}: {text}", plural(owners), owners.join(", ")))
        .collect()
}

fn notes(nodes: &[AssessedNode]) -> Vec<String> {
    let mut notes = list_once(
        "node",
        statuses(nodes).flat_map(|it| it.notes.iter().map(|text| (it.id, &**text))),
    );
    if nodes.iter().filter(|node| node.is_voter).count() == 2 {
        notes.push(
            "a cluster with two voters stops if either of them fails. Add a third".to_owned(),
        );
    }
    if statuses(nodes).any(|status| (1..status.supported_level).contains(&status.level)) {
        notes.push(
            "an upgrade is not final, so you can still roll back, and some fixes of the new release \
             are not in effect. Eviction does not yet guarantee the quarter of the keys without a TTL, \
             the whole share of the locks, SETNX locks, or that a reply takes no queue. Once every \
             node runs it, run `steadfast cluster finalize-upgrade`"
                .to_owned(),
        );
    }
    notes
}

/// Describes the conflict if there are several leaders. `leaders` must be sorted by term.
fn find_multiple_leaders(leaders: &[&NodeStatus]) -> Option<String> {
    let [.., earlier, later] = leaders else { return None };
    Some(format!(
        "nodes {} and {} both claim to be the leader. Node {} is the current leader: its term {} \
         is later than {}. Node {} has not seen the new term, so its requests block or are \
         rejected, but no acknowledged write is lost. If this lasts more than a few seconds, \
         repair the network between them",
        earlier.id, later.id, later.id, later.term, earlier.term, earlier.id
    ))
}

/// Describes two nodes of the same version that have different states at the same index.
fn find_divergence(replies: &[&StatusReply]) -> Option<String> {
    let nodes = || replies.iter().map(|reply| &reply.node);
    nodes().find_map(|one| {
        let other = nodes().find(|it| {
            it.applied == one.applied && it.version == one.version && it.digest != one.digest
        })?;
        Some(format!(
            "nodes {} and {} have different states at entry {}, so one of them is wrong. A \
             diverged node stops serving and repairs its state automatically. Until then, trust \
             neither node, and check their logs",
            one.id, other.id, one.applied
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{ListedMember, Severity};

    /// Returns a member of a three-node cluster that has replied. `change` modifies its reply.
    fn replied(id: u64, term: u64, leader: u64, change: impl FnOnce(&mut StatusReply)) -> Probe {
        let status = |id| {
            let role = if leader == id { Role::Leader } else { Role::Follower };
            NodeStatus {
                id,
                role,
                term,
                leader: (leader > 0).then_some(leader),
                ..NodeStatus::default()
            }
        };
        let member = |id| ListedMember {
            id,
            is_voter: true,
            is_linked: true,
            status: Some(status(id)),
            address: String::new(),
        };
        let members = (1..=3).map(member).collect();
        let mut reply = StatusReply { node: status(id), members, rejected_changes: Vec::new() };
        change(&mut reply);
        Probe { id, address: String::new(), contact: Contact::Replied(reply.into()) }
    }

    fn has(name: &str, severity: Severity) -> impl Fn(&mut StatusReply) + Copy {
        move |reply| reply.node.problems.push(severity.problem(name, name))
    }

    fn failed(id: u64, contact: fn(String) -> Contact) -> Probe {
        Probe { id, address: String::new(), contact: contact("no route".to_owned()) }
    }

    fn unlink_third(reply: &mut StatusReply) {
        (reply.members[2].is_linked, reply.members[2].status) = (false, None);
    }

    /// Assesses a leader, a follower and `third`. `change` modifies the replies of the first two.
    fn assess_third(third: Probe, change: fn(&mut StatusReply)) -> (Health, &'static str) {
        let assessment = assess(&[replied(1, 4, 1, change), replied(2, 4, 1, change), third]);
        (assessment.health, assessment.nodes[2].condition.name())
    }

    #[test]
    fn unhealthy_member_degrades_the_cluster() {
        let linked: fn(&mut StatusReply) = |_| {};
        assert_eq!(assess_third(replied(3, 4, 1, linked), linked), (Health::Healthy, "ok"));
        for (third, change, condition) in [
            (replied(3, 4, 1, |it| it.node.is_rejoining = true), linked, "rejoining"),
            (replied(3, 0, 0, |it| it.node.role = Role::None), unlink_third, "not-joined"),
            (replied(3, 4, 0, linked), linked, "cut-off"),
            (replied(3, 4, 1, linked), unlink_third, "cut-off"),
            (replied(3, 4, 1, has("loading", Severity::Notice)), linked, "not-serving"),
            (replied(3, 4, 1, has("disk-full", Severity::Warning)), linked, "disk-full"),
            (replied(3, 4, 1, has("memory-full", Severity::Warning)), linked, "warning"),
            (replied(3, 4, 1, has("peer-unreachable", Severity::Warning)), linked, "ok"),
            (failed(3, Contact::Unreachable), unlink_third, "down"),
            (failed(3, Contact::Unreachable), |it| it.members[2].status = None, "not-serving"),
            (failed(3, Contact::Failed), linked, "down"),
        ] {
            assert_eq!(assess_third(third, change), (Health::Degraded, condition));
        }
    }

    #[test]
    fn unreachable_member_is_assessed_by_what_it_tells_its_peers() {
        let unreachable = |id| failed(id, Contact::Unreachable);
        assert_eq!(assess_third(unreachable(3), |_| {}), (Health::Healthy, "unchecked"));
        let warns = |reply: &mut StatusReply| {
            let problem = Severity::Warning.problem("restart-unsafe", "");
            reply.members[2].status.as_mut().unwrap().problems.push(problem);
        };
        assert_eq!(assess_third(unreachable(3), warns), (Health::Degraded, "warning"));
        let linked = assess(&[replied(1, 4, 3, |_| {}), unreachable(2), unreachable(3)]);
        assert_eq!((linked.health, linked.leader), (Health::Healthy, Some(3)));
        let lost = [replied(1, 4, 3, unlink_third), unreachable(2), unreachable(3)];
        assert_eq!(assess(&lost).health, Health::Critical);
    }

    #[test]
    fn problem_is_listed_once() {
        let full = [1, 2, 3].map(|id| replied(id, 4, 1, has("memory-full", Severity::Warning)));
        assert_eq!(assess(&full).problems, ["nodes 1, 2, 3: memory-full"]);
        let no_leader = [1, 2, 3].map(|id| replied(id, 4, 0, has("no-quorum", Severity::Error)));
        assert_eq!(assess(&no_leader).problems.len(), 1);
    }

    #[test]
    fn upgrade_that_is_not_final_is_noted_but_healthy() {
        for (level, notes) in [(0, 0), (1, 1), (2, 0)] {
            let found = assess(&[replied(1, 4, 1, |it| {
                (it.node.level, it.node.supported_level) = (level, 2);
            })]);
            assert_eq!((found.health, found.notes.len()), (Health::Healthy, notes));
        }
    }

    /// The leader with the higher term is reported, regardless of node order.
    #[test]
    fn two_leaders_are_critical() {
        for (first, second, later) in [(4, 5, 2), (5, 4, 1)] {
            let assessment = assess(&[replied(1, first, 1, |_| {}), replied(2, second, 2, |_| {})]);
            assert_eq!((assessment.health, assessment.leader), (Health::Critical, Some(later)));
            assert!(assessment.problems[0].contains("its term 5 is later than 4"));
        }
    }

    #[test]
    fn no_leader_no_service_and_different_states_are_critical() {
        let loading = has("loading", Severity::Notice);
        for (nodes, problem) in [
            ([replied(1, 4, 2, |_| {}), replied(2, 4, 0, |_| {})], "no leader"),
            ([replied(1, 4, 1, loading), replied(2, 4, 1, loading)], "no node is serving"),
            (
                [replied(1, 4, 1, |_| {}), replied(2, 4, 1, |it| it.node.digest.push('b'))],
                "different states",
            ),
        ] {
            let assessment = assess(&nodes);
            assert_eq!(assessment.health, Health::Critical);
            assert!(assessment.problems[0].contains(problem), "{assessment:?}");
        }
    }
}
