//! What this node knows about the other shards: the status that each linked node has last sent, and
//! otherwise the addresses in the replicated layout.

use std::collections::BTreeMap;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::shard::{Layout, Shard};
use steadfast_replication::transport::shard::ShardId;

use super::wire::{Group, Hello, NodeStatus, Status};
use crate::config::AnnouncedAddress;

/// Which end of a link this node is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Direction {
    Dialled,
    Accepted,
}

/// One link. A link that is opened later has a higher number.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) number: u64,
    /// The position of the other end's shard in the layout.
    pub(super) shard: usize,
    /// The generations of this node's group and of the other end's, when the link was opened.
    pub(super) generations: [u64; 2],
    pub(super) direction: Direction,
}

/// The shard, the node id and the direction of a link.
type ReportKey = (usize, u64, Direction);

/// What a listener does with a [`Hello`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    /// Serves the dialer, whose shard has this position.
    Accept(usize),
    /// The two layouts name different groups, so one of them is outdated.
    OtherGroup,
    /// No node of the dialer's group has been reached at, or has reported, its addresses. It may have
    /// been started from a copy of a directory.
    OtherAddress,
}

/// Another shard, as far as this node can tell.
#[derive(Debug)]
pub(crate) struct ShardView {
    /// The most trustworthy status. If no node is linked, all members are reported as down.
    pub(crate) status: Status,
    /// The highest version of the definitions on any linked node.
    pub(crate) version: Option<u64>,
    /// The ids of the nodes to which this node can send messages.
    pub(crate) linked: Vec<u64>,
}

impl From<&Shard> for ShardView {
    /// Describes a shard from its entry in the layout alone.
    fn from(recorded: &Shard) -> Self {
        let (cluster_id, nodes) = (recorded.cluster_id.clone(), decode_nodes(&recorded.nodes));
        let status = Status { cluster_id, nodes, ..Status::default() };
        Self { status, version: None, linked: Vec::new() }
    }
}

#[derive(Default)]
pub(super) struct Directory {
    shards: Vec<Shard>,
    deployment: u128,
    local: Option<usize>,
    others: Vec<usize>,
    /// The last status of each open link, with the link's number.
    reports: BTreeMap<ReportKey, (u64, Status)>,
    /// For each shard, the status that was in use when a link last ended.
    last_known: BTreeMap<usize, Status>,
}

impl Directory {
    /// Adopts the shards of `layout`, and returns whether they have changed.
    pub(super) fn set_layout(&mut self, layout: &Layout) -> bool {
        let deployment = layout.deployment_id().and_then(|id| u128::from_str_radix(id, 16).ok());
        let has_changed = self.shards != layout.shards()
            || !layout.others().eq(self.others())
            || deployment.is_some_and(|id| id != self.deployment);
        if has_changed {
            // Newly recorded addresses replace those that a link has reported.
            self.last_known.retain(|at, _| self.shards.get(*at) == layout.shards().get(*at));
            self.reports.retain(|(at, ..), _| {
                let is_same = self.shards[*at].generation == layout.shards()[*at].generation;
                is_same && layout.others().any(|other| other == *at)
            });
            (self.shards, self.local) = (layout.shards().to_vec(), layout.local_index());
            (self.others, self.deployment) = (layout.others().collect(), deployment.unwrap_or(0));
        }
        has_changed
    }

    pub(super) fn name_of(&self, shard: usize) -> &str {
        &self.shards[shard].name
    }

    pub(super) fn id_of(&self, shard: usize) -> ShardId {
        ShardId::new(self.deployment, self.name_of(shard))
    }

    pub(super) fn group_of(&self, shard: usize) -> Group {
        let Shard { cluster_id, generation, .. } = &self.shards[shard];
        Group { cluster_id: cluster_id.clone(), generation: *generation }
    }

    pub(super) fn local_group(&self) -> Option<Group> {
        self.local.map(|shard| self.group_of(shard))
    }

    /// Decides about a dialer that has proven to be a node of the shard `peer`.
    pub(super) fn admit(&self, peer: ShardId, hello: &Hello) -> Admission {
        let is_dialer = |at: &usize| self.id_of(*at) == peer && self.group_of(*at) == hello.from;
        let is_expected = self.local_group().as_ref() == Some(&hello.to);
        match self.others().find(is_dialer) {
            Some(shard) if is_injected(Canary::NameIsIdentity) => Admission::Accept(shard),
            Some(shard) if !self.knows_node(shard, &hello.node) => Admission::OtherAddress,
            Some(shard) if is_expected => Admission::Accept(shard),
            _ => Admission::OtherGroup,
        }
    }

    fn knows_node(&self, shard: usize, node: &NodeStatus) -> bool {
        let statuses = self.reports_of(shard).map(|(_, status)| status);
        let reported = statuses.chain(self.last_known.get(&shard)).flat_map(|it| &it.nodes);
        let recorded = decode_nodes(&self.shards[shard].nodes);
        is_injected(Canary::ShardAddressUnchecked)
            || reported.chain(&recorded).filter(|it| it.id == node.id).any(|it| {
                // A member that had not started yet was recorded without its addresses.
                it.host == node.host
                    && (it.announced == node.announced || cluster_port(it).is_none())
            })
    }

    /// Remembers the addresses in the status of a node that has refused a link.
    pub(super) fn record_unlinked(&mut self, shard: usize, status: Status) {
        if status.cluster_id == self.shards[shard].cluster_id {
            self.last_known.insert(shard, status);
        }
    }

    /// Returns whether the other end of `link` is still a shard that this one must be linked to.
    pub(super) fn is_wanted(&self, link: Link) -> bool {
        self.others.contains(&link.shard) && self.generations(link.shard) == link.generations
    }

    /// Returns the generations of this node's group and of `shard`.
    pub(super) fn generations(&self, shard: usize) -> [u64; 2] {
        [self.local.unwrap_or(shard), shard].map(|at| self.shards[at].generation)
    }

    pub(super) fn local_id(&self) -> Option<ShardId> {
        self.local.map(|shard| self.id_of(shard))
    }

    /// Returns the positions of the other shards in the layout.
    pub(super) fn others(&self) -> impl Iterator<Item = usize> {
        self.others.iter().copied()
    }

    pub(super) fn link_count(&self) -> usize {
        self.reports.len()
    }

    /// Stores the status that has arrived on `link`, unless a later link has replaced that link.
    pub(super) fn record(&mut self, link: Link, status: Status) {
        let key = (link.shard, status.node, link.direction);
        if self.reports.get(&key).is_none_or(|(number, _)| *number <= link.number) {
            self.reports.insert(key, (link.number, status));
        }
    }

    /// Returns whether `link` is the latest one of its direction to the node with this id.
    pub(super) fn is_current(&self, link: Link, node: u64) -> bool {
        let report = self.reports.get(&(link.shard, node, link.direction));
        report.is_some_and(|(number, _)| *number == link.number)
    }

    /// Forgets the status of a link that has ended.
    pub(super) fn remove(&mut self, link: Link) {
        if let Some(status) = self.best_report(link.shard) {
            self.last_known.insert(link.shard, status.clone());
        }
        self.reports.retain(|_, (number, _)| *number != link.number);
    }

    fn reports_of(&self, shard: usize) -> impl Iterator<Item = (Direction, &Status)> {
        let keys = (shard, 0, Direction::Dialled)..=(shard, u64::MAX, Direction::Accepted);
        self.reports.range(keys).map(|((.., direction), (_, status))| (*direction, status))
    }

    /// Returns whether there is a link to a node of `shard`, and one from such a node. Messages take
    /// only the direction in which their link was dialled.
    pub(super) fn is_linked(&self, shard: usize) -> bool {
        let has_link = |wanted| self.reports_of(shard).any(|(direction, _)| direction == wanted);
        has_link(Direction::Dialled) && has_link(Direction::Accepted)
    }

    /// A node that is cut off from its shard names itself as the leader, and a former leader that is
    /// paused has an old term.
    pub(super) fn best_report(&self, shard: usize) -> Option<&Status> {
        let is_leader = |it: &Status| it.nodes.first().is_some_and(|first| first.id == it.node);
        let reports = self.reports_of(shard).map(|(_, status)| status);
        reports.max_by_key(|it| (it.is_available, it.term, is_leader(it)))
    }

    /// Returns the highest version of the definitions on any linked node of `shard`.
    pub(super) fn version_of(&self, shard: usize) -> Option<u64> {
        self.reports_of(shard).map(|(_, status)| status.version).max()
    }

    /// Describes the shard at this position of the layout. `recorded` is its entry there.
    pub(super) fn view(&self, shard: usize, recorded: &Shard) -> ShardView {
        let status = match (self.best_report(shard), self.last_known.get(&shard)) {
            (Some(status), _) => status.clone(),
            (None, Some(last)) => {
                let nodes = last.nodes.iter().map(|it| NodeStatus { is_up: false, ..it.clone() });
                Status { is_available: false, nodes: nodes.collect(), ..last.clone() }
            }
            (None, None) => return ShardView::from(recorded),
        };
        let dialled = self.reports_of(shard).filter(|(it, _)| *it == Direction::Dialled);
        let linked = dialled.map(|(_, status)| status.node).collect();
        ShardView { status, version: self.version_of(shard), linked }
    }

    /// Returns the host and the `cluster-port` of each node of `shard`. The leader comes first, and
    /// the nodes that are down come last.
    pub(super) fn addresses_of(&self, shard: usize) -> Vec<(String, u16)> {
        let Some(recorded) = self.shards.get(shard) else { return Vec::new() };
        let mut nodes = self.view(shard, recorded).status.nodes;
        nodes.sort_by_key(|node| !node.is_up);
        nodes
            .into_iter()
            .filter_map(|node| cluster_port(&node).map(|port| (node.host, port)))
            .collect()
    }
}

fn cluster_port(node: &NodeStatus) -> Option<u16> {
    AnnouncedAddress::parse(&node.announced).map(|it| it.cluster_port).filter(|port| *port > 0)
}

/// Returns the addresses of a shard's members in the form that the layout stores: `id=host=announced`
/// for each member, sorted and separated by spaces.
pub(crate) fn encode_nodes(nodes: &[NodeStatus]) -> String {
    let encode = |node: &NodeStatus| format!("{}={}={}", node.id, node.host, node.announced);
    let mut nodes: Vec<String> = nodes.iter().map(encode).collect();
    nodes.sort_unstable();
    nodes.join(" ")
}

fn decode_nodes(text: &str) -> Vec<NodeStatus> {
    let decode = |node: &str| {
        let (id, addresses) = node.split_once('=')?;
        let (host, announced) = addresses.split_once('=')?;
        let (host, announced) = (host.to_owned(), announced.to_owned());
        Some(NodeStatus { id: id.parse().ok()?, host, announced, is_up: false })
    };
    text.split(' ').filter_map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeStatus {
        let announced = format!("client-{id}:6379,6380@16379");
        NodeStatus { id, host: format!("peer-{id}"), announced, is_up: true }
    }

    /// Returns the status in which node `from` names `leader`.
    fn status(from: u64, leader: u64, term: u64, is_available: bool) -> Status {
        Status { node: from, term, is_available, nodes: vec![node(leader)], ..Status::default() }
    }

    fn link(number: u64) -> Link {
        Link { number, shard: 1, generations: [0; 2], direction: Direction::Accepted }
    }

    #[test]
    fn leader_comes_from_the_available_node_with_the_highest_term() {
        let nodes = encode_nodes(&[node(9)]);
        let recorded = Shard { name: "b".to_owned(), nodes, ..Shard::default() };
        let leader = |directory: &Directory| directory.view(1, &recorded).status.nodes.remove(0);
        let mut directory = Directory::default();
        assert_eq!(leader(&directory), NodeStatus { is_up: false, ..node(9) });
        directory.record(link(1), status(1, 1, 4, true));
        directory.record(link(2), status(2, 2, 6, false));
        assert_eq!(leader(&directory), node(1));
        directory.record(link(3), status(3, 3, 5, true));
        assert_eq!(leader(&directory), node(3));
        (1..=3).for_each(|number| directory.remove(link(number)));
        assert_eq!(leader(&directory), NodeStatus { is_up: false, ..node(3) });
    }

    /// Otherwise the messages that were delayed on the earlier link could overtake newer ones.
    #[test]
    fn later_link_replaces_an_earlier_one() {
        let mut directory = Directory::default();
        directory.record(link(2), status(7, 7, 1, true));
        directory.record(link(1), status(7, 7, 1, true));
        assert!(!directory.is_current(link(1), 7));
        directory.remove(link(1));
        assert!(directory.is_current(link(2), 7));
    }
}
