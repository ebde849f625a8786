//! Connects to the nodes of shards, and parses and checks their replies to `INSPECT SHARDS`.

use std::fmt;

use steadfast_core::shard::{Layout, MovePlan, SlotSet};
use steadfast_server::config::{address, parse_address};
use steadfast_server::resp::Frame;

use super::error::NodeError;
use crate::client::args::NodeArgs;
use crate::client::{Connection, io_error_message};
use crate::cluster::discovery;

/// What one node knows about its own shard and about the others.
#[derive(Debug)]
pub(super) struct ShardReport {
    pub(super) name: String,
    /// The ID under which the shard has, or will get, its slots.
    pub(super) cluster_id: String,
    pub(super) definitions_digest: String,
    pub(super) definitions_version: i64,
    /// The shard's nodes, in the form that `CLUSTER ASSIGN` takes.
    pub(super) encoded_nodes: String,
    /// Whether the group has data, and has not become a shard yet.
    pub(super) is_unsharded: bool,
    /// It lists no shards until this one has joined a deployment.
    pub(super) layout: Layout,
    /// The slots that hold the stream of a feed.
    pub(super) feed_slots: SlotSet,
    pub(super) memory: Memory,
    /// All shards, beginning with the configuration shard. Empty until the slots are assigned.
    pub(super) shards: Vec<ListedShard>,
}

/// The memory for the keys of a shard, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Memory {
    pub(super) used: u64,
    pub(super) limit: Option<u64>,
    /// The keys that the eviction policy covers.
    pub(super) evictable: u64,
}

impl Memory {
    /// Estimates how many of `bytes` of this shard's keys cannot be evicted.
    pub(super) fn kept_of(self, bytes: u64) -> u64 {
        let kept = u128::from(self.used.saturating_sub(self.evictable));
        (u128::from(bytes) * kept / u128::from(self.used.max(1))) as u64
    }
}

/// How far the last move of a shard has come.
pub(super) struct MoveState<'a> {
    pub(super) plan: &'a MovePlan,
    pub(super) target: &'a str,
    pub(super) slots: SlotSet,
    /// The slots of the plan that the source owns.
    pub(super) remaining: SlotSet,
    /// Whether the plan is running, or its last batch has not ended.
    pub(super) is_open: bool,
}

impl<'a> MoveState<'a> {
    pub(super) fn of(layout: &'a Layout) -> Option<Self> {
        let plan = layout.plan()?;
        Some(Self {
            plan,
            target: &layout.shards()[plan.target as usize].name,
            slots: SlotSet::parse(&plan.slots)?,
            remaining: layout.remaining_slots(),
            is_open: plan.is_running || layout.outgoing().is_some(),
        })
    }
}

impl fmt::Display for MoveState<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (total, target) = (self.slots.len(), self.target);
        let moved = total - self.remaining.len();
        if self.plan.is_running {
            return write!(
                f,
                "it is moving {total} slots to shard {target}, and {moved} have moved"
            );
        }
        if self.is_open {
            return write!(
                f,
                "its move has stopped, and the last batch is waiting for shard {target}"
            );
        }
        write!(f, "its move to shard {target} has ended after {moved} of {total} slots")?;
        match (&*self.plan.error, &*self.plan.skipped) {
            ("", "") => Ok(()),
            ("", skipped) => write!(f, ": slots {skipped} are too large"),
            (error, _) => write!(f, ": {error}"),
        }
    }
}

/// A shard of the layout.
#[derive(Debug)]
pub(super) struct ListedShard {
    pub(super) name: String,
    /// The ID of the Raft group to which the slots were assigned.
    pub(super) cluster_id: String,
    /// The first and the last slot of each range.
    pub(super) slots: Vec<[u16; 2]>,
    /// `None` if the reporting node is connected to no node of this shard.
    definitions_version: Option<i64>,
    pub(super) nodes: Vec<ListedNode>,
}

/// A node of a listed shard.
#[derive(Debug)]
pub(super) struct ListedNode {
    pub(super) id: u64,
    /// The client address, or `None` if the node has not announced one.
    host_port: Option<(String, u16)>,
    pub(super) is_leader: bool,
    /// Whether the node's own shard reports that it is up.
    pub(super) is_up: bool,
    /// Whether the reporting node's link to this node is up.
    pub(super) is_linked: bool,
}

impl ShardReport {
    fn parse(reply: &Frame) -> Option<Self> {
        let name = field(reply, "name")?.lossy_text();
        let shards = parse_each(field(reply, "shards")?, ListedShard::parse)?;
        let encoded = field(reply, "layout")?.text();
        let layout = Layout::decode(encoded.unwrap_or_default())?;
        // `steadfast recover` gives a group a new ID, but keeps its layout.
        let assigned_id = layout.local_index().map(|at| layout.shards()[at].cluster_id.clone());
        Some(Self {
            name,
            cluster_id: assigned_id.unwrap_or(field(reply, "cluster-id")?.lossy_text()),
            definitions_digest: field(reply, "definitions-digest")?.lossy_text(),
            definitions_version: number(field(reply, "definitions-version")?)?,
            encoded_nodes: field(reply, "nodes")?.lossy_text(),
            is_unsharded: encoded.is_none(),
            layout,
            feed_slots: SlotSet::parse(&field(reply, "feed-slots")?.lossy_text())?,
            memory: Memory {
                used: number(field(reply, "used-bytes")?)?,
                limit: number(field(reply, "limit-bytes")?),
                evictable: number(field(reply, "evictable-bytes")?)?,
            },
            shards,
        })
    }

    pub(super) fn shard(&self, name: &str) -> Option<&ListedShard> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// Describes the links to `others` that the reporting node lacks. Each of `others` is the name
    /// of a shard and the ID of a node that is running.
    pub(super) fn missing_links(&self, others: &[(&str, u64)]) -> Option<String> {
        let is_linked = |name: &str, id: u64| {
            let mut nodes = self.shard(name).into_iter().flat_map(|shard| &shard.nodes);
            name == self.name || nodes.any(|node| node.id == id && node.is_linked)
        };
        let missing = others.iter().filter(|(name, id)| !is_linked(name, *id));
        let missing: Vec<_> =
            missing.map(|(name, id)| format!("node {id} of shard {name}")).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "no link to {}. Check that all shards have the same shard secret, and can reach \
                 each other's cluster-port. The node's log gives the reason",
                missing.join(", ")
            )
        })
    }

    /// Describes the difference if the reporting node's definitions do not have this version.
    pub(super) fn other_definitions(&self, version: i64) -> Option<String> {
        (self.definitions_version != version).then(|| {
            format!(
                "its users, settings and queue rules have version {}, and those of the \
                 configuration shard have version {version}",
                self.definitions_version
            )
        })
    }
}

impl ListedShard {
    fn parse(reply: &Frame) -> Option<Self> {
        Some(Self {
            name: field(reply, "name")?.lossy_text(),
            cluster_id: field(reply, "cluster-id")?.lossy_text(),
            slots: parse_each(field(reply, "slots")?, number)?.as_chunks().0.to_vec(),
            definitions_version: number(field(reply, "definitions-version")?),
            nodes: parse_each(field(reply, "nodes")?, ListedNode::parse)?,
        })
    }

    /// Formats the slots, such as `0-99,200`, or `none`.
    pub(super) fn slot_ranges(&self) -> String {
        let slots: SlotSet = self.slots.iter().map(|[first, last]| *first..last + 1).collect();
        if slots.is_empty() { "none".to_owned() } else { slots.to_string() }
    }

    /// Returns the announced host and port of each node.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (String, u16)> {
        self.nodes.iter().filter_map(|node| node.host_port.clone())
    }

    /// Connects to any node of this shard. `seed` is the node that has sent the list, and is used
    /// for its own shard, because the announced addresses may be unreachable from here.
    pub(super) fn connect(&self, seed: &ShardNode) -> Result<ShardNode, NodeError> {
        if seed.report.name == self.name {
            return ShardNode::connect(&seed.args);
        }
        let mut nodes: Vec<_> = self.nodes.iter().collect();
        nodes.sort_by_key(|node| (!node.is_up, !node.is_leader));
        let mut first_error = None;
        for node in nodes {
            match self.connect_to(node, &seed.args) {
                Ok(connected) => return Ok(connected),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(NodeError::no_address))
    }

    /// Connects to one node of this shard at its announced address, and checks that the address
    /// leads to this shard.
    pub(super) fn connect_to(
        &self,
        node: &ListedNode,
        options: &NodeArgs,
    ) -> Result<ShardNode, NodeError> {
        let (host, port) = node.host_port.clone().ok_or_else(NodeError::no_address)?;
        let connected = ShardNode::connect(&options.with_address(host, port))?;
        if connected.report.name != self.name {
            let reason = format!("this address belongs to shard {}", connected.report.name);
            return Err(node_error(&connected.args, reason));
        }
        Ok(connected)
    }
}

impl ListedNode {
    fn parse(reply: &Frame) -> Option<Self> {
        let flag = |name| Some(*field(reply, name)? == Frame::Int(1));
        Some(Self {
            id: number(field(reply, "id")?)?,
            host_port: parse_address(&field(reply, "address")?.lossy_text()),
            is_leader: flag("leader")?,
            is_up: flag("up")?,
            is_linked: flag("linked")?,
        })
    }
}

/// A connection to a node of a shard, and the node's latest report.
#[derive(Debug)]
pub(crate) struct ShardNode {
    /// The address and the options of the connection.
    pub(super) args: NodeArgs,
    pub(super) report: ShardReport,
    connection: Connection,
}

impl ShardNode {
    /// Connects to a node and fetches its report. Fails if the node is not part of a shard.
    pub(crate) fn connect(args: &NodeArgs) -> Result<Self, NodeError> {
        let connected = discovery::connect(args, &args.host, args.port);
        let mut connection = connected.map_err(|it| node_error(args, io_error_message(&it)))?;
        let report = fetch_report(args, &mut connection)?;
        Ok(Self { args: args.clone(), report, connection })
    }

    /// Fetches a report that includes all writes that the shard has acknowledged. Fails if the shard
    /// has no quorum.
    pub(super) fn synchronize(mut self) -> Result<Self, NodeError> {
        self.refresh()?;
        Ok(self)
    }

    /// Like [`Self::synchronize`], but keeps the connection after a failure.
    pub(super) fn refresh(&mut self) -> Result<(), NodeError> {
        self.call(&["DBSIZE"])?;
        self.report = fetch_report(&self.args, &mut self.connection)?;
        Ok(())
    }

    /// Returns the estimated bytes of one or more slots, beginning with `first`.
    pub(super) fn slot_sizes(&mut self, first: u16) -> Result<Vec<u64>, NodeError> {
        let sizes = parse_each(&self.call(&["INSPECT", "SLOTS", &first.to_string()])?, number);
        let unexpected = || node_error(&self.args, "unexpected reply to INSPECT SLOTS".to_owned());
        sizes.filter(|sizes| !sizes.is_empty()).ok_or_else(unexpected)
    }

    /// Returns the keys of the feeds in database 0.
    pub(super) fn feed_keys(&mut self) -> Result<Vec<String>, NodeError> {
        let reply = self.call(&["FEED", "LIST"])?;
        let feeds = reply.list().iter().filter(|feed| field(feed, "db") == Some(&Frame::Int(0)));
        Ok(feeds.filter_map(|feed| field(feed, "key")).map(Frame::lossy_text).collect())
    }

    /// Returns the name of a shard to which this node is not connected, or that has no quorum. A
    /// shard that is only unreachable from this machine counts as available.
    pub(crate) fn unavailable_shard(&self) -> Option<&str> {
        let is_unavailable = |shard: &&ListedShard| {
            shard.definitions_version.is_none()
                || shard.connect(self).is_ok_and(|node| node.synchronize().is_err())
        };
        self.report.shards.iter().find(is_unavailable).map(|shard| &*shard.name)
    }

    /// Sends a command. An error reply is an error.
    pub(super) fn call(&mut self, command: &[impl AsRef<[u8]>]) -> Result<Frame, NodeError> {
        call(&self.args, &mut self.connection, command)
    }
}

fn fetch_report(args: &NodeArgs, connection: &mut Connection) -> Result<ShardReport, NodeError> {
    ShardReport::parse(&call(args, connection, &["INSPECT", "SHARDS"])?)
        .ok_or_else(|| node_error(args, "unexpected reply to INSPECT SHARDS".to_owned()))
}

fn call(
    args: &NodeArgs,
    connection: &mut Connection,
    command: &[impl AsRef<[u8]>],
) -> Result<Frame, NodeError> {
    match connection.call(command) {
        Ok(error @ Frame::Error(_)) => Err(node_error(args, error.lossy_text())),
        reply => reply.map_err(|error| node_error(args, io_error_message(&error))),
    }
}

pub(super) fn node_error(args: &NodeArgs, reason: String) -> NodeError {
    NodeError { address: address(&args.host, args.port), reason }
}

/// Returns a value of a map, which RESP2 sends as an array of names and values.
fn field<'a>(map: &'a Frame, name: &str) -> Option<&'a Frame> {
    let mut pairs = map.list().as_chunks().0.iter();
    pairs.find(|[key, _]| key.text() == Some(name.as_bytes())).map(|[_, value]| value)
}

fn number<T: TryFrom<i64>>(reply: &Frame) -> Option<T> {
    if let Frame::Int(number) = reply { T::try_from(*number).ok() } else { None }
}

fn parse_each<T>(array: &Frame, parse: fn(&Frame) -> Option<T>) -> Option<Vec<T>> {
    array.list().iter().map(parse).collect()
}
