//! Error types for `steadfast cluster`.

use std::io;

use steadfast_replication::storage::StoreError;
use steadfast_server::config::ValueError;
use steadfast_server::os::DirectoryError;
use steadfast_status::LoadingReason;
use thiserror::Error;

/// An error from inspecting or changing the cluster.
#[derive(Debug, Error)]
pub(super) enum ClusterError {
    #[error("{address} is not serving yet: {}. Try another node.", .reason.message)]
    Loading { address: String, reason: LoadingReason },
    #[error("cannot get the node list from {address}: {source}")]
    NoNodeList { address: String, source: io::Error },
    #[error("the cluster has no leader.")]
    NoLeader,
    #[error(
        "node {id} is reported to be the leader, but is unreachable from here at {address}: \
         {reason}. Run this command where that address is reachable, such as on a node's machine \
         or in its container, or connect to the leader directly with --host and --port."
    )]
    LeaderUnreachable { id: u64, address: String, reason: String },
    #[error("node {id} stopped responding: {source}. See `steadfast cluster status`.")]
    LeaderLost { id: u64, source: io::Error },
    /// No leader has accepted the request.
    #[error("{}. Nothing was changed.", .0.to_string().trim_end_matches('.'))]
    NotStarted(#[source] Box<Self>),
    /// The leader rejected the request with this message.
    #[error("{0}")]
    Rejected(String),
    #[error("there is no node {id}; the nodes are {known:?}. Nothing was changed.")]
    UnknownNode { id: u64, known: Vec<u64> },
    #[error("node {id} became the leader in term {term} instead of the requested node")]
    OtherLeader { id: u64, term: u64 },
    #[error(
        "node {0} is still the leader: the target may be unreachable, or may not have caught up \
         in time. Nothing was lost. Check `steadfast cluster status` and try again."
    )]
    StillLeader(u64),
    #[error(transparent)]
    MemberSyntax(#[from] ValueError),
    #[error("`{0}` specifies more than one node; add them one at a time")]
    SeveralMembers(String),
    #[error(
        "node {id} has not been added yet: the leader may be unable to reach it at {address}. \
         Nothing else was changed. Check the leader's log and try again."
    )]
    NotAdded { id: u64, address: String },
    #[error(
        "node {0} is a learner and is still catching up. It will be promoted automatically once \
         it has caught up. See `steadfast cluster status`."
    )]
    StillLearner(u64),
    #[error(
        "node {id} was added, but is not ready yet: {}. It keeps catching up. Check its log and \
         `steadfast status`.", .reason.trim_end_matches('.')
    )]
    NotReady { id: u64, reason: String },
    #[error(
        "node {0} is still a member. Nothing was lost. Check `steadfast cluster status` and try \
         again."
    )]
    StillMember(u64),
    #[error(
        "the leader has not confirmed the new semantics level, but it may still take effect. Do \
         not roll back. Check `steadfast cluster status` and try again."
    )]
    NotFinalized,
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "{0} contains no cluster secret. Specify the data directory of a member that has already \
         joined its cluster."
    )]
    NoSecret(String),
}
