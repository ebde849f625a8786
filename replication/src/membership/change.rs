//! Membership change requests and their errors.

use super::{Member, MemberEntry};
use crate::secret::HOW_TO_PROVIDE;

/// A membership change that an operator requests from the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a node as a learner. Its `LearnerGoal` determines its role once it has caught up.
    Add {
        /// The new node's id, which must never have been used.
        id: u64,
        /// The node's disk, address and goal.
        info: MemberEntry,
    },
    /// Makes a learner a voter once it has caught up.
    Promote {
        /// The learner's id.
        id: u64,
    },
    /// Removes a member. Its id is never used again.
    Remove {
        /// The member's id.
        id: u64,
    },
    /// Raises the semantics level, so that no member can run an older release from then on.
    FinalizeUpgrade,
}

/// The reason why a membership change was rejected. A rejected change has no effect.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The leader's queue of changes is full.
    #[error("too many membership changes are pending")]
    QueueFull,
    /// The change timed out while waiting for another one.
    #[error("timed out waiting for another membership change")]
    TimedOut,
    /// This node is not the leader.
    #[error("this node is no longer the leader: send the request to the current leader")]
    NotLeader,
    /// The id belongs to a member with a different disk.
    #[error("node {0} is already a member, with another disk")]
    IdInUse(u64),
    /// A former member had this id.
    #[error(
        "node {0} is a former member, and node ids cannot be reused: choose an id that was never \
         used"
    )]
    IdRetired(u64),
    /// The new node does not support the semantics level of the log.
    #[error(
        "node {0} runs an older release that does not support the log's semantics level: start it \
         with the same release as the other nodes"
    )]
    OlderRelease(u64),
    /// The new node was started with another `--shard` than the leader.
    #[error(
        "node {0} does not have the same --shard as the leader: start it with the same flag and shard secret"
    )]
    OtherShard(u64),
    /// This member has not confirmed that it supports the new semantics level.
    #[error(
        "node {0} is unreachable or runs an older release, so the upgrade was not finalized: start \
         it with the new release, or remove it"
    )]
    NotUpgraded(u64),
    /// The data does not fit into the node's memory.
    #[error(
        "node {id} has memory for {capacity} bytes of data, but the cluster needs {required}: give \
         the node more memory, or lower `maxmemory` first"
    )]
    TooSmall {
        /// The node's id.
        id: u64,
        /// How many bytes of data the node can hold.
        capacity: u64,
        /// How many it would have to hold.
        required: u64,
    },
    /// The list of members and former members is full.
    #[error("the limit on current and former members has been reached")]
    TooManyIds,
    /// No member has this id.
    #[error("there is no node {0}")]
    UnknownNode(u64),
    /// This node is the last voter.
    #[error("node {0} is the only voter and cannot be removed")]
    LastVoter(u64),
    /// Removing this node would leave too few reachable voters for a quorum.
    #[error(
        "without node {0} there would be no majority of reachable voters, and writes would stop"
    )]
    NoQuorumLeft(u64),
    /// Raft dropped the proposal.
    #[error("Raft dropped the proposal: {0}")]
    Dropped(#[source] raft::Error),
    /// A request to add another node arrived before the new node responded.
    #[error("superseded by a request to add another node")]
    Superseded,
    /// The new node failed to authenticate with the cluster secret.
    #[error(
        "node {id} at {host}:{port} does not have this cluster's secret. It needs --join, an empty directory and the secret: \
         {HOW_TO_PROVIDE}",
        id = node.id,
        host = node.host,
        port = node.port
    )]
    NoSecret {
        /// The new node.
        node: Member,
    },
    /// The new node is not responding.
    #[error(
        "the new node {id} is not responding at {host}:{port}: start it there with --node-id \
         {id}, --join, an empty directory and the cluster secret, which `steadfast cluster secret \
         DIR` prints on a member",
        id = node.id,
        host = node.host,
        port = node.port
    )]
    Unreachable {
        /// The new node.
        node: Member,
    },
}
