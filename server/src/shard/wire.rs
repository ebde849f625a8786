//! The messages between shards. A later release may add fields that this one can ignore.

use bytes::Bytes;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::control::StartConfig;
use steadfast_core::shard::steps::{MoveFailure, StepMessage};
use steadfast_core::shard::{MESSAGE_BYTES_MAX, USERS_BYTES_MAX};

/// The most bytes of a search's reply in one frame.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;
/// The limit on the size of a frame. It leaves room for the settings, queue rules and indexes in a
/// copy of the definitions.
pub(crate) const FRAME_BYTES_MAX: usize = 2 << 20;
const _: () = assert!(2 * MESSAGE_BYTES_MAX <= FRAME_BYTES_MAX);
const _: () = assert!(2 * USERS_BYTES_MAX <= FRAME_BYTES_MAX);

/// One frame of a connection. A frame without a body is a heartbeat.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Frame {
    #[prost(oneof = "Body", tags = "1, 2, 3, 4, 5, 6")]
    pub(super) body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Body {
    /// The first frame of a link after the handshake. It is sent again whenever it changes.
    #[prost(message, tag = "1")]
    Status(Status),
    #[prost(message, tag = "2")]
    Published(Published),
    /// The first frame of a connection that is not a link. More can follow, each after the last response.
    #[prost(message, tag = "3")]
    Request(RequestFrame),
    #[prost(message, tag = "4")]
    Response(Response),
    /// Begins each connection. The listener accepts it with a heartbeat.
    #[prost(message, tag = "5")]
    Hello(Hello),
    /// Refuses a [`Hello`]. The dialer may answer with its own, and the connection ends.
    #[prost(message, tag = "6")]
    Refusal(Refusal),
}

/// The Raft group that is a shard, according to one layout.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Group {
    #[prost(string, tag = "1")]
    pub(super) cluster_id: String,
    #[prost(uint64, tag = "2")]
    pub(super) generation: u64,
}

/// Says who has dialled, and whom it expects.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Hello {
    #[prost(message, required, tag = "1")]
    pub(super) from: Group,
    #[prost(message, required, tag = "2")]
    pub(super) to: Group,
    /// The dialer's own addresses.
    #[prost(message, required, tag = "3")]
    pub(super) node: NodeStatus,
}

/// What a node tells one with which it has no link, because one of them may be outdated.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Refusal {
    /// The sender's layout. It is empty if the sender is detached.
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) layout: Bytes,
    /// The listener's status, if it does not know the dialer's addresses.
    #[prost(message, optional, tag = "2")]
    pub(super) status: Option<Status>,
}

/// A shard, as one of its nodes sees it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Status {
    /// The id of the node that reports.
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    /// The id of its Raft group, as 32 hexadecimal digits. A recovery changes it.
    #[prost(string, tag = "2")]
    pub(crate) cluster_id: String,
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
    /// Whether the node serves clients and knows a leader.
    #[prost(bool, tag = "4")]
    pub(crate) is_available: bool,
    /// The version of the definitions that the node has applied.
    #[prost(uint64, tag = "5")]
    pub(crate) version: u64,
    /// The members. The first is the one that clients are directed to.
    #[prost(message, repeated, tag = "6")]
    pub(crate) nodes: Vec<NodeStatus>,
    /// The digest of the slot map that the node has applied.
    #[prost(fixed64, tag = "7")]
    pub(crate) map_digest: u64,
    /// A revision that no fencing token of the shard has exceeded.
    #[prost(uint64, tag = "8")]
    pub(crate) revision_max: u64,
}

/// A member of a shard.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct NodeStatus {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// The host at which other nodes reach the member.
    #[prost(string, tag = "2")]
    pub(crate) host: String,
    /// The member's `AnnouncedAddress`, which includes its `cluster-port`.
    #[prost(string, tag = "3")]
    pub(crate) announced: String,
    #[prost(bool, tag = "4")]
    pub(crate) is_up: bool,
}

/// A message of `PUBLISH`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Published {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) channel: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) payload: Bytes,
}

/// A request of a later release has no kind.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RequestFrame {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5, 6")]
    pub(super) kind: Option<Request>,
}

/// What one shard asks of another.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum Request {
    /// Change the definitions.
    #[prost(message, tag = "1")]
    Change(Command),
    /// Run the shard's part of a search.
    #[prost(message, tag = "2")]
    Search(Command),
    /// Send a copy of the definitions.
    #[prost(message, tag = "3")]
    Definitions(()),
    /// Send the layout.
    #[prost(message, tag = "4")]
    Layout(()),
    /// Log a step of a move, and then send the layout.
    #[prost(message, tag = "5")]
    MoveStep(StepMessage),
    /// Apply the changed flags and config files of a starting node.
    #[prost(message, tag = "6")]
    Configure(StartConfig),
}

impl From<Request> for Body {
    fn from(request: Request) -> Self {
        Self::Request(RequestFrame { kind: Some(request) })
    }
}

/// A command for another shard.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Command {
    /// The ACL user whose permissions the command needs.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) user: Vec<u8>,
    /// If not empty, the hash of a password that the user must still have.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) password: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub(crate) db: u32,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(crate) argv: Vec<Bytes>,
}

impl Command {
    /// Returns an upper bound on the encoded size of the user's name and the arguments, in bytes.
    pub(crate) fn argument_bytes(&self) -> usize {
        self.user.len() + self.argv.iter().map(|argument| argument.len() + 8).sum::<usize>()
    }
}

/// The answer to a [`Request`]. A search has several, and ends with one that has no bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Response {
    /// If not empty, the request has failed with this error reply, and nothing was changed.
    #[prost(bytes = "vec", tag = "1")]
    error: Vec<u8>,
    /// The reply to a change, unless it is `OK`.
    #[prost(int64, optional, tag = "2")]
    integer: Option<i64>,
    /// The version of the copy, or a version that includes the change.
    #[prost(uint64, tag = "3")]
    pub(crate) version: u64,
    /// The copy, the layout, or the next bytes of a search's reply.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) bytes: Bytes,
    /// With a layout, a revision that no fencing token of the shard has exceeded.
    #[prost(uint64, tag = "5")]
    pub(crate) revision_max: u64,
    /// Set if a step of a move has failed.
    #[prost(enumeration = "MoveFailure", optional, tag = "6")]
    failure: Option<i32>,
    /// After a change, the names of the shards in the order of the layout, including removed ones.
    #[prost(string, repeated, tag = "7")]
    pub(crate) shard_names: Vec<String>,
}

impl Response {
    /// Creates the response to a change, whose reply is `OK`, an integer or an error.
    pub(crate) fn from_reply(reply: &Reply<'_>, version: u64, shard_names: Vec<String>) -> Self {
        let response = Self { version, shard_names, ..Self::default() };
        match reply {
            Reply::Error(error) => Self { error: error.text().to_vec(), ..response },
            Reply::Int(integer) => Self { integer: Some(*integer), ..response },
            _ => response,
        }
    }

    /// Creates the response to a step of a move.
    pub(crate) fn from_step(result: Result<(), MoveFailure>) -> Self {
        Self { failure: result.err().map(i32::from), ..Self::default() }
    }

    /// The inverse of [`Self::from_step`].
    pub(crate) fn step_result(&self) -> Result<(), MoveFailure> {
        self.failure.map_or(Ok(()), |_| Err(self.failure()))
    }

    pub(crate) fn from_copy(version: u64, definitions: Vec<u8>) -> Self {
        Self { version, bytes: definitions.into(), ..Self::default() }
    }

    pub(super) fn from_chunk(chunk: &[u8]) -> Self {
        Self { bytes: Bytes::copy_from_slice(chunk), ..Self::default() }
    }

    /// The inverse of [`Self::from_reply`].
    pub(crate) fn to_reply(&self) -> Result<Reply<'static>, ReplyError> {
        if !self.error.is_empty() {
            return Err(ReplyError::new(self.error.clone()));
        }
        Ok(self.integer.map_or(Reply::Ok, Reply::Int))
    }
}
