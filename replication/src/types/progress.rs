//! A node's view of whether it and its peers can serve clients (`node/progress.rs`).

use std::time::Duration;

/// How long a node may be stalled, cut off or without a quorum before it counts as unavailable.
pub const UNAVAILABLE_AFTER: Duration = Duration::from_secs(3);

/// The reason why a running node cannot serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unavailability {
    /// The node is in contact with neither a leader nor a majority of the voters.
    NoQuorum,
    /// The node is in contact with a majority, which has not elected a leader for a long time.
    NoLeader,
    /// Another node follows a leader with which this node has no contact.
    CutOff,
    /// The node's disk has not stored entries that a majority has.
    DiskStalled,
    /// The node's disk is full, and a majority can write without it.
    DiskFull,
    /// The node has not received entries that a majority has stored.
    Behind,
}

/// The progress of a node and its peers, as of the last tick.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools)] // the flags are independent
pub struct Progress {
    /// The reason why this node cannot serve clients, if there is one.
    pub unavailability: Option<Unavailability>,
    /// Whether a majority is reachable, but too few of its nodes have disk space.
    pub lacks_disk_space: bool,
    /// Whether a write to this node's log has been pending for at least a tick.
    pub awaits_disk: bool,
    /// Whether the oldest pending write has taken much longer than the writes of the other nodes.
    pub peers_have_faster_disks: bool,
    /// Whether a recent write took a second or more, on this node or on a peer that it needs for a
    /// majority.
    pub needs_slow_disk: bool,
    /// The last sequence number of this node's proposals that any node knows to be committed.
    pub committed_sequence: u64,
    /// The members with which messages no longer pass in both directions, sorted by id.
    pub silent_peers: Vec<u64>,
    /// The members that report that they are unavailable, sorted by id.
    pub unavailable_peers: Vec<u64>,
    /// The members that apply entries, but more slowly than they are committed, sorted by id.
    pub lagging_peers: Vec<u64>,
}
