//! The reply to `INSPECT SHARDS`.

use serde::{Deserialize, Serialize};

use crate::assessment::Health;

/// What one node knows about its own shard and about the others.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ShardsReply {
    /// The name of the node's shard.
    pub name: String,
    /// The ID of the node's Raft group, in hexadecimal.
    pub cluster_id: String,
    /// A digest of the users, settings, queue rules and indexes, in hexadecimal.
    pub definitions_digest: String,
    /// The version of those definitions.
    pub definitions_version: u64,
    /// The shard's nodes, in the form that `CLUSTER ASSIGN` takes.
    pub encoded_nodes: String,
    /// The encoded layout. `None` if the group was founded without `--shard`, and has not become a
    /// shard yet.
    pub encoded_layout: Option<Vec<u8>>,
    /// Until then, the last request to this node whose keys were in several slots.
    pub last_cross_slot: Option<CrossSlotRequest>,
    /// The move that this shard is running.
    pub open_move: Option<OpenMove>,
    /// The slots that hold the stream of a feed, such as `0-99,200`.
    pub encoded_feed_slots: String,
    /// The memory for the shard's keys.
    pub memory: ShardMemory,
    /// All shards, beginning with the configuration shard. Empty until the slots are assigned.
    pub shards: Vec<ListedShard>,
}

impl ShardsReply {
    /// Returns the shard with this name.
    pub fn shard(&self, name: &str) -> Option<&ListedShard> {
        self.shards.iter().find(|shard| shard.name == name)
    }

    /// Describes the links to `others` that the reporting node lacks. Each of `others` is the name
    /// of a shard and the ID of a node that is running.
    pub fn missing_links(&self, others: &[(&str, u64)]) -> Option<String> {
        let is_linked = |name: &str, id: u64| {
            let mut nodes = self.shard(name).into_iter().flat_map(|shard| &shard.nodes);
            name == self.name || nodes.any(|node| node.id == id && node.is_linked)
        };
        let missing = others.iter().filter(|(name, id)| !is_linked(name, *id));
        let missing: Vec<_> =
            missing.map(|(name, id)| format!("node {id} of shard {name}")).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "no link to {}. The node's log gives the reason. All shards need the same shard \
                 secret, and access to each other's cluster-port",
                missing.join(", ")
            )
        })
    }

    /// Describes the difference if the reporting node's definitions do not have this version.
    pub fn other_definitions(&self, version: u64) -> Option<String> {
        (self.definitions_version != version).then(|| {
            format!(
                "its users, settings and queue rules have version {}, and those of the \
                 configuration shard have version {version}",
                self.definitions_version
            )
        })
    }
}

/// A request that a shard would have rejected with `CROSSSLOT`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CrossSlotRequest {
    /// The name of its command.
    pub command: String,
    /// How long ago it arrived.
    pub age_seconds: u64,
}

/// A running move of slots.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OpenMove {
    /// The name of the shard that gets the slots.
    pub target: String,
    /// The number of slots that have not moved yet.
    pub remaining_slots: u64,
}

/// The memory for the keys of a shard, in bytes.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct ShardMemory {
    /// The size of the data.
    pub used: u64,
    /// The limit on that size.
    pub limit: Option<u64>,
    /// The size of the keys that can be evicted.
    pub evictable: u64,
    /// The size of the whole state.
    pub stored: u64,
    /// How much of it the smallest node can hold.
    pub capacity: Option<u64>,
}

impl ShardMemory {
    /// Estimates how many of `bytes` of this shard's keys cannot be evicted.
    pub fn kept_of(self, bytes: u64) -> u64 {
        let kept = u128::from(self.used.saturating_sub(self.evictable));
        (u128::from(bytes) * kept / u128::from(self.used.max(1))) as u64
    }
}

/// A shard of the layout, as one node sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedShard {
    /// The shard's name.
    pub name: String,
    /// The ID of the Raft group to which the slots were assigned, in hexadecimal.
    pub cluster_id: String,
    /// The first and the last slot of each range.
    pub slots: Vec<[u16; 2]>,
    /// Whether the shard has a leader and serves clients.
    pub is_available: bool,
    /// `None` if the reporting node is connected to no node of this shard.
    pub definitions_version: Option<u64>,
    /// The leader first, then the others by ID.
    pub nodes: Vec<ListedNode>,
}

impl ListedShard {
    /// Formats the slots, such as `0-99,200`, or `none`.
    pub fn slot_ranges(&self) -> String {
        let ranges = self.slots.iter().map(|[first, last]| {
            if first == last { first.to_string() } else { format!("{first}-{last}") }
        });
        if self.slots.is_empty() { "none".to_owned() } else { ranges.collect::<Vec<_>>().join(",") }
    }

    /// Returns the health as far as the links between the shards show it. [`crate::assess`] can find
    /// more problems, but needs a reply from the shard itself.
    pub fn health(&self) -> Health {
        match self.is_available {
            false => Health::Critical,
            true if self.nodes.iter().all(|node| node.is_up && node.is_linked) => Health::Healthy,
            true => Health::Degraded,
        }
    }
}

/// A node of a listed shard.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedNode {
    /// The node ID.
    pub id: u64,
    /// The announced `host:port` for clients.
    pub address: String,
    /// Whether clients are sent to this node. One node is, even while the shard has no leader.
    pub is_leader: bool,
    /// Whether the node's own shard reports that it is up.
    pub is_up: bool,
    /// Whether the reporting node's link to this node is up.
    pub is_linked: bool,
}
