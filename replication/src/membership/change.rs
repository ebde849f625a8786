//! A request to change the membership, and the reasons for refusing it.

use super::{Listed, Member};
use crate::secret::HOW_TO_PROVIDE;

/// A membership change that an operator requests from the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Adds a node as a learner. Its `Goal` says what it becomes once it has caught up.
    Add {
        /// An id that was never used.
        id: u64,
        /// The node's disk, address and goal.
        listed: Listed,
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
}

/// Why a membership change was refused. A refused change has no effect.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The leader's queue of changes is full.
    #[error("too many changes wait already")]
    QueueFull,
    /// The change has timed out behind another one.
    #[error("another change took too long")]
    TimedOut,
    /// This node is not the leader.
    #[error("this node does not lead any more: ask whoever does")]
    NotLeader,
    /// A member with another disk has this id.
    #[error("node {0} is a member already, with another disk")]
    IdInUse(u64),
    /// A former member had this id.
    #[error(
        "node {0} was a member once, and what it promised then must not be forgotten: choose an id that was never used"
    )]
    IdRetired(u64),
    /// This new node does not know the semantics level of the log.
    #[error(
        "node {0} runs an older release, which does not know what the log means by now: start it with the release that the others run"
    )]
    OlderRelease(u64),
    /// The list of members and former members is full.
    #[error("too many nodes were members already")]
    TooManyIds,
    /// No member has this id.
    #[error("there is no node {0}")]
    UnknownNode(u64),
    /// This node is the last voter.
    #[error("node {0} is the only voter: nobody would be left")]
    LastVoter(u64),
    /// Without this node, too few voters would be reachable.
    #[error(
        "without node {0} the nodes that answer would be no majority of those that are left, and writes would stop"
    )]
    NoQuorumLeft(u64),
    /// Raft has dropped the proposal.
    #[error("raft did not take it: {0}")]
    Dropped(#[source] raft::Error),
    /// A request to add another node came before this new node had answered.
    #[error("another node was to be added")]
    Superseded,
    /// The new node has not proven the cluster secret.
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
    /// The new node does not answer.
    #[error(
        "nobody answers as the new node {id} at {host}:{port}: start it there with --node-id {id}, --join, an empty directory and \
         the cluster secret, which `steadfast cluster secret DIR` prints on a member",
        id = node.id,
        host = node.host,
        port = node.port
    )]
    Unreachable {
        /// The new node.
        node: Member,
    },
}
