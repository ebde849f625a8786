//! The reply to `INSPECT STATUS`.

use serde::{Deserialize, Serialize};

/// The name of the problem of a node that has no contact with a leader or a majority.
pub const NO_QUORUM: &str = "no-quorum";

/// What one node knows about itself and the other members of its Raft group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StatusReply {
    /// The node itself.
    pub node: NodeStatus,
    /// All members, ordered by ID. Empty until the node has joined a cluster.
    pub members: Vec<ListedMember>,
    /// The ticket and the reason of each membership change that the node has rejected as the leader.
    pub rejected_changes: Vec<(u64, String)>,
}

impl StatusReply {
    /// Returns the member with this ID.
    pub fn member(&self, id: u64) -> Option<&ListedMember> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the latest status of this node, or of a member to which it has a link.
    pub fn status_of(&self, id: u64) -> Option<&NodeStatus> {
        if id == self.node.id { Some(&self.node) } else { self.member(id)?.status.as_ref() }
    }
}

/// A member of a Raft group, as one node sees it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ListedMember {
    /// The node ID.
    pub id: u64,
    /// The announced `host:port` for clients.
    pub address: String,
    /// False for a learner.
    pub is_voter: bool,
    /// Whether the link to the member works. True for the node itself.
    pub is_linked: bool,
    /// The status that the member last sent over that link, about a second ago at most.
    pub status: Option<NodeStatus>,
}

/// The state of one node. It also sends this to its peers, so each field has a default for the peers
/// that run another version.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The node ID.
    pub id: u64,
    /// The version of Steadfast.
    pub version: String,
    /// The node's `--shard`.
    pub shard: Option<String>,
    /// The Raft role.
    pub role: Role,
    /// The Raft term.
    pub term: u64,
    /// The ID of the leader, if the node knows one.
    pub leader: Option<u64>,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The digest of the state after that entry, in hexadecimal.
    pub digest: String,
    /// The cluster's semantics level, or 0 if the node does not know it yet.
    pub level: u32,
    /// The highest semantics level of the node's version.
    pub supported_level: u32,
    /// Whether the node is restoring its log from its peers, and does not vote yet.
    pub is_rejoining: bool,
    /// The health problems. One that makes the node unready comes first.
    pub problems: Vec<Problem>,
    /// What an operator should know, such as an outdated flag. It does not affect the health.
    pub notes: Vec<String>,
    /// The memory of the process.
    pub memory: Usage,
    /// The data directory, whose limit is the size to which it could grow. `None` without persistence.
    pub disk: Option<Usage>,
    /// The Unix time in milliseconds at which any member was last backed up or archived.
    pub last_backup_ms: Option<u64>,
    /// `None` unless the peers use TLS.
    pub trust: Option<PeerTrust>,
}

impl NodeStatus {
    /// Returns the reason why the node is not ready, if there is one.
    pub fn not_serving(&self) -> Option<&str> {
        self.problems.iter().find(|it| it.severity != Severity::Warning).map(|it| &*it.message)
    }
}

/// The role of a node in Raft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node belongs to no cluster, for example after it has lost its disk.
    #[default]
    None,
    /// The node is the leader.
    Leader,
    /// The node is a voter that follows a leader, or waits for one.
    Follower,
    /// The node is asking for votes.
    Candidate,
    /// The node has a copy of the data, but no vote.
    Learner,
}

impl Role {
    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// The use of memory or disk space.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The bytes in use, or 0 if that is unknown.
    pub used: u64,
    /// The limit in bytes, or 0 if there is none.
    pub limit: u64,
}

/// The public keys that decide whether two nodes accept each other's TLS certificates. Each number is
/// the checksum of a key.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PeerTrust {
    /// For each certificate that the node presents, its own key and those of its issuers.
    pub chains: Vec<Vec<u64>>,
    /// The keys of the CAs that the node trusts.
    pub authorities: Vec<u64>,
}

impl PeerTrust {
    /// Returns whether this node has a CA for each certificate of `other`.
    pub fn trusts(&self, other: &Self) -> bool {
        other.chains.iter().all(|chain| chain.iter().any(|key| self.authorities.contains(key)))
    }
}

/// One health problem of a node. A node has at most one problem of each name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// A name from docs/monitoring.md, such as `disk-stalled`.
    pub name: String,
    /// The effect on the node's readiness.
    pub severity: Severity,
    /// The reason and the remedy. It has no changing numbers, because each change is logged.
    pub message: String,
}

/// The effect of a health problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The node is not ready because of a fault.
    Error,
    /// The node is not ready because of a routine step, such as loading its data.
    Notice,
    /// The problem needs attention, but does not affect readiness.
    Warning,
}

impl Severity {
    /// Returns the name in lower case.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Notice => "notice",
            Self::Warning => "warning",
        }
    }

    /// Returns a problem with this severity.
    pub fn problem(self, name: &str, message: impl Into<String>) -> Problem {
        Problem { name: name.to_owned(), severity: self, message: message.into() }
    }
}
