//! What a node is told when it is made.

use std::collections::VecDeque;
use std::time::Duration;

use super::io::Known;
use crate::membership::Membership;
use crate::types::{Checkpoint, HardState, LogEntry, SnapshotMeta};

/// Settings of a node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// Own id.
    pub node_id: u64,
    /// This start's incarnation.
    pub incarnation: u64,
    /// Where clients find this node, `host:port`; empty to say nothing.
    pub announced: String,
    /// Ticks in the election timeout, 3 at the least. An election begins after two more, or up to twice as many, drawn. Leases rely on all
    /// nodes having the same.
    pub election_ticks: usize,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Length of a tick. Ticks may come late, never early.
    pub tick: Duration,
    /// Whether a leader answers reads by itself while its lease holds.
    pub lease_reads: bool,
    /// See `ReplicationConfig::session_time`.
    pub session_time: Duration,
    /// Bytes of log after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// See `ReplicationConfig::snapshot_log_grows`.
    pub snapshot_log_grows: bool,
    /// Entries kept behind a snapshot for slow followers, in bytes.
    pub tail_bytes: u64,
    /// See `ReplicationConfig::held_bytes`.
    pub held_bytes: u64,
    /// The encoded settings of the first entry, if this node bootstraps the cluster.
    pub settings: Vec<u8>,
    /// The encoded ACL users of that entry.
    pub users: Vec<u8>,
    /// The highest semantics level that this release knows.
    pub level: u32,
    /// What is known besides the log, if that was lost and began anew.
    pub rejoins: Option<Known>,
    /// The checkpoint that won against the state on disk, if the node had diverged when it stopped.
    pub lost_to: Option<Checkpoint>,
    /// Seed of all that is drawn: election timeouts, cluster id, hash key, stamp seeds.
    pub seed: u64,
}

/// What a node starts from.
#[derive(Debug)]
pub struct NodeStart {
    /// Hard state.
    pub hard_state: HardState,
    /// Membership by the snapshot, or as the cluster was formed.
    pub membership: Membership,
    /// Newest snapshot; the state machine is restored from it before anything is applied.
    pub snapshot: Option<SnapshotMeta>,
    /// Committed entries behind it that the state machine gets without raft; none of them changes who is a member.
    pub replayed: Option<Replayed>,
    /// Entries behind those.
    pub entries: Vec<LogEntry>,
}

/// Entries of which raft is told only where they end. `Input::Restored` says that they are applied.
#[derive(Debug, Clone)]
pub struct Replayed {
    /// Index and term of the last one.
    pub last: (u64, u64),
    /// The first entry of each term.
    pub terms: VecDeque<(u64, u64)>,
    /// Their payloads.
    pub bytes: u64,
    /// Their highest stamp, in milliseconds.
    pub stamp_ms: u64,
}
