//! The links from this node to the nodes of the other shards.
//!
//! A node dials every node of the other shards on its `cluster-port`. Both ends of a link send
//! their [`Status`], from which each node learns the leaders and the addresses of all shards
//! (`directory.rs`). The dialer also sends the messages that its clients publish (`outbox.rs`). A
//! [`Request`] has a connection to itself, so that a large or slow one delays nothing else.
//!
//! Both ends must agree on which Raft groups they are, and the dialer must be at a known address.
//! Otherwise they only exchange their layouts.
//!
//! Nothing here is replicated, and no link can give a shard a slot. The event loop decides what to
//! send, and implements [`Receiver`] for what arrives (`event_loop/shard.rs`).

mod connection;
mod directory;
mod links;
mod outbox;
mod problems;
mod wire;

pub(crate) use directory::{ShardView, encode_nodes};
pub(crate) use links::{LINK_BYTES, Links, Receiver, RequestError};
pub(crate) use problems::LinkProblems;
pub(crate) use wire::{
    CHUNK_BYTES, Command, FRAME_BYTES_MAX, NodeStatus, Request, Response, Status,
};
