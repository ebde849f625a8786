//! The requests that nodes add to the log themselves, as protobuf messages. No client can send one.
//! `control_requests.rs` applies them.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use prost::Message;
use prost::bytes::Bytes;

use crate::base::stamp::UnixMillis;
use crate::entry::{self, RequestBody};
use crate::shard::steps::{MoveStep, StepMessage};
use crate::state::eviction::Victim;

/// A request that a node issues itself.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Control {
    /// Evicts the keys that the leader has chosen. Each value is the revision of the key's last
    /// change. A key that has changed since is kept.
    #[prost(message, tag = "1")]
    Evict(KeyList),
    /// Reports keys that a follower's clients have read. Each value is the key's LRU or LFU data.
    #[prost(message, tag = "2")]
    ReportReads(KeyList),
    /// Asks the leader to keep this many bytes free for the node's large requests and replies. It
    /// holds until the node's next such request or large request is applied, and is ignored if
    /// eviction cannot provide that much.
    #[prost(uint64, tag = "3")]
    MakeRoom(u64),
    /// Records how much data the node can hold.
    #[prost(message, tag = "4")]
    SetCapacity(Capacity),
    /// Deletes the capacity of the node with this id, which has left the cluster. The capacity of a
    /// node that is merely down still counts, because it must be able to hold the state again.
    #[prost(uint64, tag = "5")]
    ClearCapacity(u64),
    /// Records the node's new client address.
    #[prost(string, tag = "6")]
    Announce(String),
    /// Applies the flags and config files of a starting node.
    #[prost(message, tag = "7")]
    Configure(StartConfig),
    /// Returns the reply of the enclosing `ONCE` request if it has run, and cancels it otherwise.
    #[prost(message, tag = "8")]
    Settle(Settle),
    /// Makes a new group a shard with this name and without slots.
    #[prost(string, tag = "9")]
    NameShard(String),
    /// Records the addresses of this shard's nodes. See [`crate::shard::Shard::nodes`].
    #[prost(string, tag = "10")]
    SetShardNodes(String),
    /// Installs a copy of the users, settings, queue rules and indexes, if it is newer.
    #[prost(message, tag = "11")]
    InstallDefinitions(DefinitionsCopy),
    /// Adds what the encoded layout of another shard says about shards and slots.
    #[prost(bytes = "bytes", tag = "12")]
    MergeLayout(Bytes),
    /// Takes one step of a move of slots.
    #[prost(message, tag = "13")]
    Move(StepMessage),
    /// Makes all later fencing tokens of this shard higher than this revision of another shard.
    #[prost(uint64, tag = "14")]
    RaiseRevision(u64),
    /// Reports what has become of the replies to the node's blocking pops.
    #[prost(message, tag = "15")]
    ReportPops(PopReport),
}

#[derive(Clone, PartialEq, Eq, Message)]
struct ControlMessage {
    #[prost(oneof = "Control", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15")]
    control: Option<Control>,
}

impl Control {
    /// Returns the eviction of `victims`, which must all be in one database.
    pub fn evict(victims: &[Victim]) -> Self {
        let db = victims.first().map_or(0, |victim| victim.db);
        Self::Evict(KeyList::new(db, victims.iter().map(|it| (&it.key[..], it.revision))))
    }

    /// Decodes a request. Returns `None` if it has another kind, or is malformed.
    pub fn of(body: &RequestBody<'_>) -> Option<Self> {
        let RequestBody::Control(bytes) = *body else { return None };
        ControlMessage::decode(bytes).ok()?.control
    }

    /// Appends the request to a batch. It may be applied only until log time `latest`.
    pub fn push(&self, batch: &mut Vec<u8>, client: u64, latest: UnixMillis) {
        entry::push_control(batch, client, latest, |batch| {
            batch.reserve(self.encoded_len());
            self.encode(batch);
        });
    }
}

impl From<MoveStep> for Control {
    fn from(step: MoveStep) -> Self {
        Self::Move(step.into())
    }
}

/// Describes the request in a few words, without any key or value.
impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Evict(_) => f.write_str("evict keys"),
            Self::ReportPops(_) => f.write_str("report which jobs were sent"),
            Self::ReportReads(_) => f.write_str("report reads"),
            Self::MakeRoom(bytes) => write!(f, "make room for {bytes} bytes"),
            Self::SetCapacity(capacity) => {
                write!(f, "report a capacity of {} bytes", capacity.bytes)
            }
            Self::ClearCapacity(node) => write!(f, "delete the capacity of node {node}"),
            Self::Announce(address) => write!(f, "announce {address}"),
            Self::Configure(_) => f.write_str("apply flags and config files"),
            Self::Settle(_) => f.write_str("settle a ONCE request"),
            Self::NameShard(name) => write!(f, "become shard {name}"),
            Self::SetShardNodes(_) => f.write_str("record the nodes of this shard"),
            Self::InstallDefinitions(copy) => write!(f, "install definitions {}", copy.version),
            Self::MergeLayout(_) => f.write_str("merge the layout of another shard"),
            Self::RaiseRevision(revision) => write!(f, "raise the revision to {revision}"),
            Self::Move(StepMessage { step }) => f.write_str(match step {
                Some(MoveStep::Freeze(())) => "freeze a batch of slots",
                Some(MoveStep::Stage(_)) => "stage a batch of slots",
                Some(MoveStep::Commit(_)) => "commit a batch of slots",
                Some(MoveStep::Abort(_)) => "abort a batch of slots",
                Some(MoveStep::Activate(_)) => "activate a batch of slots",
                Some(MoveStep::Discard(_)) => "discard a batch of slots",
                Some(MoveStep::Finish(_)) => "finish a batch of slots",
                Some(MoveStep::Repair(_)) => "repair the layout",
                Some(MoveStep::TakeSlots(_)) => "take the slots of a lost shard",
                None => "an unknown step of a move",
            }),
        }
    }
}

/// Keys of one database, each with a number. The names share one buffer, so that decoding does not
/// allocate for each key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyList {
    /// The database of the keys.
    #[prost(uint32, tag = "1")]
    pub db: u32,
    #[prost(bytes = "bytes", tag = "2")]
    names: Bytes,
    #[prost(fixed32, repeated, tag = "3")]
    lengths: Vec<u32>,
    #[prost(fixed64, repeated, tag = "4")]
    values: Vec<u64>,
}

impl KeyList {
    /// Creates a list from the name and the value of each key.
    pub fn new<'k>(db: u16, keys: impl Iterator<Item = (&'k [u8], u64)> + Clone) -> Self {
        let lengths: Vec<u32> = keys.clone().map(|(name, _)| name.len() as u32).collect();
        let mut names = Vec::with_capacity(lengths.iter().map(|it| *it as usize).sum());
        keys.clone().for_each(|(name, _)| names.extend_from_slice(name));
        let values = keys.map(|(_, value)| value).collect();
        Self { db: db.into(), names: names.into(), lengths, values }
    }

    /// Returns the name and the value of each key.
    pub fn keys(&self) -> impl Iterator<Item = (&[u8], u64)> + Clone {
        let mut names = &self.names[..];
        let pairs = self.lengths.iter().zip(&self.values);
        pairs.map_while(move |(length, value)| Some((names.split_off(..*length as usize)?, *value)))
    }
}

/// The arguments of [`Control::ReportPops`]. Each list has [request numbers](super::request_number).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PopReport {
    /// The incarnation that has logged the pops.
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    /// The whole reply was written to the socket, so the pop is final.
    #[prost(uint64, repeated, tag = "2")]
    pub sent: Vec<u64>,
    /// The whole reply has not been written and never will be, so the jobs return.
    #[prost(uint64, repeated, tag = "3")]
    pub unsent: Vec<u64>,
    /// The node cannot tell, so the jobs are set aside.
    #[prost(uint64, repeated, tag = "4")]
    pub unknown: Vec<u64>,
}

/// The arguments of [`Control::SetCapacity`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Capacity {
    /// The bytes of data that the node can hold.
    #[prost(uint64, tag = "1")]
    pub bytes: u64,
    /// The ids of the voters. Without any, the node is never too small.
    #[prost(uint64, repeated, tag = "2")]
    pub voters: Vec<u64>,
    /// Whether the node can place memory in a file.
    #[prost(bool, tag = "3")]
    pub can_spill: bool,
}

/// The arguments of [`Control::Configure`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StartConfig {
    /// The node's start record, or `None` if the node belongs to another shard.
    #[prost(bytes = "vec", optional, tag = "1")]
    pub record: Option<Vec<u8>>,
    /// The values to change.
    #[prost(message, repeated, tag = "2")]
    pub values: Vec<StartValue>,
}

/// A value from the flags or the config files of a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StartValue {
    /// The name of a setting or of an [`crate::acl::AclPart`].
    #[prost(string, tag = "1")]
    pub name: String,
    /// The value. That of an ACL part is encoded by [`crate::acl::Users::write`].
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
    /// If set, the SHA-256 of the value that the cluster must still have.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub expected: Option<Vec<u8>>,
}

/// The arguments of [`Control::Settle`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Settle {
    /// On a shard, a key in the slot of the request.
    #[prost(bytes = "vec", optional, tag = "1")]
    pub key: Option<Vec<u8>>,
}

/// The arguments of [`Control::InstallDefinitions`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DefinitionsCopy {
    /// See [`crate::shard::Layout::version`].
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The encoded definitions.
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}
