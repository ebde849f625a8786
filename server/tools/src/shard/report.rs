//! Connects to the nodes of shards, and parses and checks their replies to `INSPECT SHARDS`.

use std::fmt;
use std::ops::Deref;

use steadfast_core::shard::{Layout, MovePlan, SlotSet};
use steadfast_server::config::address;
use steadfast_server::resp::Frame;
use steadfast_status::{ListedShard, ShardsReply};

use super::error::NodeError;
use crate::client::args::NodeArgs;
use crate::client::{Connection, io_error_message};
use crate::cluster::discovery;

/// A reply to `INSPECT SHARDS`, with its layout and its slots decoded.
#[derive(Debug)]
pub(super) struct ShardReport {
    reply: ShardsReply,
    /// Whether the group was founded without `--shard`, and has not become a shard yet.
    pub(super) is_unsharded: bool,
    /// It lists no shards until this one has joined a deployment.
    pub(super) layout: Layout,
    /// The slots that hold the stream of a feed.
    pub(super) feed_slots: SlotSet,
}

impl ShardReport {
    fn parse(reply: &Frame) -> Option<Self> {
        let reply = ShardsReply::from_json(reply.text()?)?;
        Some(Self {
            is_unsharded: reply.encoded_layout.is_none(),
            layout: Layout::decode(reply.encoded_layout.as_deref().unwrap_or_default())?,
            feed_slots: SlotSet::parse(&reply.encoded_feed_slots)?,
            reply,
        })
    }
}

impl Deref for ShardReport {
    type Target = ShardsReply;

    fn deref(&self) -> &ShardsReply {
        &self.reply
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

    /// Connects to any node of a shard that this node lists. Uses this node for its own shard, because
    /// the announced addresses may be unreachable from here.
    pub(super) fn connect_to_shard(&self, shard: &ListedShard) -> Result<Self, NodeError> {
        if self.report.name == shard.name {
            return Self::connect(&self.args);
        }
        let mut nodes: Vec<_> = shard.nodes.iter().collect();
        nodes.sort_by_key(|node| (!node.is_up, !node.is_leader));
        let mut first_error = None;
        for node in nodes {
            match Self::connect_at(&node.address, &shard.name, &self.args) {
                Ok(connected) => return Ok(connected),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(NodeError::no_address))
    }

    /// Connects to an announced address, and checks that it leads to the shard with this name.
    pub(super) fn connect_at(
        address: &str,
        shard: &str,
        options: &NodeArgs,
    ) -> Result<Self, NodeError> {
        let connected = Self::connect(&options.at(address).ok_or_else(NodeError::no_address)?)?;
        if connected.report.name != shard {
            let reason = format!("this address belongs to shard {}", connected.report.name);
            return Err(node_error(&connected.args, reason));
        }
        Ok(connected)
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
        let reply = self.call(&["INSPECT", "SLOTS", &first.to_string()])?;
        let size =
            |it: &Frame| if let Frame::Int(bytes) = it { u64::try_from(*bytes).ok() } else { None };
        let sizes: Option<Vec<u64>> = reply.list().iter().map(size).collect();
        let unexpected = || node_error(&self.args, "unexpected reply to INSPECT SLOTS".to_owned());
        sizes.filter(|sizes| !sizes.is_empty()).ok_or_else(unexpected)
    }

    /// Returns the bytes and the name of up to 1,000 keys of a slot in database 0.
    pub(super) fn key_sizes(&mut self, slot: u16) -> Result<Vec<(u64, String)>, NodeError> {
        let keys = self.call(&["CLUSTER", "GETKEYSINSLOT", &slot.to_string(), "1000"])?;
        let mut sizes = Vec::new();
        for key in keys.list().iter().filter_map(Frame::text) {
            if let Frame::Int(bytes) = self.call(&[&b"MEMORY"[..], b"USAGE", key])? {
                sizes.push((bytes.unsigned_abs(), key.escape_ascii().to_string()));
            }
        }
        Ok(sizes)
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
                || self.connect_to_shard(shard).is_ok_and(|node| node.synchronize().is_err())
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
