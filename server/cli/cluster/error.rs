//! The errors of `steadfast cluster`.

use std::io;

use steadfast_replication::storage::StoreError;
use steadfast_server::config::ValueError;
use steadfast_server::os::DirectoryError;
use thiserror::Error;

/// Why the tool could not inspect or change the cluster.
#[derive(Debug, Error)]
pub(super) enum ClusterError {
    #[error(
        "{address} does not serve, and accepts no login until it does: {reason}. Ask another node about the cluster."
    )]
    Loading { address: String, reason: String },
    #[error("{address} does not say who the nodes are: {source}")]
    NoNodeList { address: String, source: io::Error },
    #[error("nobody leads.")]
    NoLeader,
    #[error(
        "node {id} leads, by what the others say, and can't be reached from here at {address}: {reason}. Run this where that address can \
         be reached, such as on the machine or in the container of a node, or name that node itself with --host and --port."
    )]
    LeaderUnreachable { id: u64, address: String, reason: String },
    #[error("node {id} does not answer any more: {source}. See `steadfast cluster status`.")]
    LeaderLost { id: u64, source: io::Error },
    /// No leader has accepted the request.
    #[error("{0} Nothing was changed.")]
    NotStarted(#[source] Box<Self>),
    /// The leader's own explanation.
    #[error("{0}")]
    Rejected(String),
    #[error("there is no node {id}; the nodes are {known:?}. Nothing was changed.")]
    UnknownNode { id: u64, known: Vec<u64> },
    #[error("node {id} leads in term {term}, though another was asked for")]
    OtherLeader { id: u64, term: u64 },
    #[error(
        "node {0} still leads: the other may lack entries that it could not get in time, or be out of reach. Nothing was lost; see \
         `steadfast cluster status`, and ask again."
    )]
    StillLeader(u64),
    #[error(transparent)]
    MemberSyntax(#[from] ValueError),
    #[error("`{0}` names more than one node: add one after the other")]
    SeveralMembers(String),
    #[error(
        "node {id} was not added yet: it may not be reachable at {address} from the leader. Nothing else was changed; see the leader's \
         log, and ask again."
    )]
    NotAdded { id: u64, address: String },
    #[error(
        "node {0} is a learner and still catches up. It becomes a voter by itself as soon as it has; see `steadfast cluster status`."
    )]
    StillLearner(u64),
    #[error(
        "node {0} is still a member. Nothing was lost; see `steadfast cluster status`, and ask again."
    )]
    StillMember(u64),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "{0} holds no cluster secret. Name the data directory of a member that has been started and has joined its cluster."
    )]
    NoSecret(String),
}
