//! The interface between the event loop, which owns the state machine and the clients, and the
//! driver, which owns Raft, the log and the peers. It consists of two bounded channels
//! (`DriverRequest` and `DriverEvent`) and the shared `Status`.
//!
//! Neither side waits for the other. The protocol limits the number of messages in flight, so a
//! full channel is a broken invariant.

mod error;
mod status;

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use steadfast_base::stamp::Stamp;
use tokio::sync::mpsc;

pub use error::{FatalError, FencedError};
pub use status::Status;

use crate::membership::{LearnerGoal, Member};
use crate::storage::{HistoryLimits, SnapshotStream, StateChunk};
use crate::types::{Checkpoint, CommittedEntry, DatabaseSet};

/// The capacity of each channel, in messages. It exceeds the number of messages that the protocol
/// allows in flight. That number is large because all parts of a request are sent together, and the
/// largest request (1 GiB by default) has about 4,100 parts.
pub const CHANNEL_MESSAGES_MAX: usize = 16 * 1024;
/// Maximum number of proposals that the event loop has submitted but not yet applied.
pub const PROPOSALS_INFLIGHT_MAX: usize = 64;
/// Total size of in-flight proposals at which the event loop stops submitting more.
pub const PROPOSALS_INFLIGHT_BYTES_MAX: usize = 16 << 20;

/// A message from the event loop to the driver.
#[derive(Debug)]
pub enum DriverRequest {
    /// Submits a proposal from this gateway. Within an incarnation, a `sequence` always refers to
    /// the same `op` (see `steadfast_base::entry`). The driver resends the proposal until `Applied`
    /// reports that it was applied.
    Proposal {
        /// Starts at 1 and has no gaps within an incarnation.
        sequence: u64,
        /// The encoded op.
        op: Bytes,
    },
    /// Records that the state of this directory may be served, although it was copied.
    ConfirmCopy,
    /// Requests a read index for all reads that started before this message. At most one request is
    /// in flight. `round` is never reused, even for a retry. It is independent of the Raft read
    /// contexts, which the driver generates.
    Read {
        /// Identifies the request in `DriverEvent::ReadIndex`.
        round: u64,
    },
    /// A deadline has passed in log time, so the leader should propose a tick. Other nodes ignore
    /// this.
    Tick,
    /// Sets whether no client of this node waits for entries, so that the leader need not send it each commit
    /// index at once. A node starts active.
    SetPassive(bool),
    /// The state machine has applied an entry that concerns the clients of all nodes. The leader sends its
    /// commit index to the passive members too.
    AnnounceCommit,
    /// Requests each member's match index from the leader. There is no response if there is no
    /// leader or a message is lost, so the caller must retry.
    MatchIndexes {
        /// An increasing id, echoed in the response.
        query_id: u64,
    },
    /// Requests a log sync up to an applied entry. Used by nodes that reply to writes before
    /// syncing them.
    Sync {
        /// The index of that entry.
        index: u64,
    },
    /// The state machine has applied all entries up to `index`.
    Applied {
        /// Applied index.
        index: u64,
        /// The highest applied sequence number of this incarnation.
        applied_sequence: u64,
        /// Whether this node's incarnation is registered in the state.
        registered: bool,
    },
    /// The state machine has applied an entry at which all nodes compare their states
    /// (`is_checkpoint`).
    Checkpoint(Checkpoint),
    /// The state machine has applied an entry that flushed these databases. The digest is that of
    /// the removed keys.
    Flushed(Checkpoint, DatabaseSet),
    /// The state has been restored from a snapshot or by replaying the log.
    Restored {
        /// The applied index of the state.
        index: u64,
        /// The last stamp applied to the state.
        stamp: Stamp,
        /// The state's semantics level.
        level: u32,
        /// The registered gateways, as (node, incarnation, last applied sequence number).
        gateways: Vec<(u64, u64, u64)>,
    },
    /// A cancellation or a snapshot has ended this node's hold (`node/hold.rs`).
    HoldEnded,
    /// Set when the node closes all connections because it is unavailable, and cleared once the log
    /// records their end. In between, the leader lets no value be popped for this node's waiters.
    SetHasClosedClients(bool),
    /// The snapshot is invalid or truncated. Truncation is expected if the log was closed during
    /// the restore.
    RestoreFailed {
        /// The error to stop with, unless the node is already stopping.
        error: Box<dyn Error + Send + Sync>,
    },
    /// The snapshot requested by `DriverEvent::TakeSnapshot` has started.
    SnapshotStarted {
        /// The applied index that the snapshot captures.
        index: u64,
        /// An estimate of the size of the state, for which the history must leave disk space.
        state_bytes: u64,
    },
    /// Takes a snapshot regardless of the log size.
    Save,
    /// Opens the latest snapshot for reading. The `DriverEvent::SnapshotRead` responses arrive in
    /// request order.
    ReadSnapshot,
    /// Changes the session timeout (`NodeConfig::session_time`).
    SetSessionTimeout(Duration),
    /// Changes the limits of the retained history.
    SetHistoryLimits(HistoryLimits),
    /// Allocates space in the logs of this node and a majority. `DriverEvent::SpaceReserved` has the result.
    ReserveSpace {
        /// Identifies the request in the result.
        ticket: u64,
        /// The total size of the proposals that will be logged.
        bytes: u64,
    },
    /// Removes the history, takes a snapshot, and removes all older snapshots and entries.
    PurgeHistory {
        /// Becomes `Status::purged_ticket` once the files are gone.
        ticket: u64,
    },
    /// Transfers leadership and keeps this node running. Does nothing if this node is not the
    /// leader or there is no eligible voter.
    TransferLeadership {
        /// The target, or `None` for the most up-to-date voter.
        to: Option<u64>,
    },
    /// Requests a membership change. Only the leader can make one.
    Change {
        /// Identifies the change in `Status::rejected_changes`.
        ticket: u64,
        /// The change to make.
        change: MembershipChange,
    },
    /// Transfers leadership if possible, syncs the log and stops.
    Shutdown,
}

/// A membership change that an operator requests from the leader.
#[derive(Debug, Clone)]
pub enum MembershipChange {
    /// Dials a new node, and adds it once it has reported its storage id.
    Add {
        /// The node's id and address.
        member: Member,
        /// The node's target role.
        goal: LearnerGoal,
        /// How many bytes of data the node must be able to hold.
        required_bytes: u64,
    },
    /// Promotes a learner to a voter.
    Promote {
        /// The learner's id.
        id: u64,
    },
    /// Removes a member.
    Remove {
        /// The member's id.
        id: u64,
    },
    /// Raises the semantics level, so that no member can run an older release from then on.
    FinalizeUpgrade,
}

/// The event loop's view of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    /// The node id.
    pub id: u64,
    /// Host for peers; empty if unknown.
    pub host: String,
    /// Port for peers.
    pub port: u16,
    /// `true` for a voter, `false` for a learner.
    pub is_voter: bool,
}

/// A message from the driver to the event loop.
#[derive(Debug)]
pub enum DriverEvent {
    /// The node has lost its disk, and continues this run with the given incarnation, which exceeds
    /// those that it used on the lost disk. If this event is sent, it is the first one.
    IncarnationRaised(u64),
    /// Committed entries that are durable on this node, in order and without gaps.
    Apply {
        /// An entry with an empty payload is internal to Raft and only advances the applied index.
        entries: Vec<CommittedEntry>,
    },
    /// Replaces the state with a snapshot: at startup, after an install from the leader, or for a
    /// repair. A repair may lower the applied index.
    Restore {
        /// The snapshot's index.
        index: u64,
        /// The snapshot's verified bytes, in order. The channel closes early after a read error.
        chunks: mpsc::Receiver<Bytes>,
    },
    /// Log replay has finished, at startup or after a repair. The event loop responds with
    /// `DriverRequest::Restored`, as it does after `Restore`.
    Replayed,
    /// The response to `DriverRequest::Read`. The round's reads may run once `index` is applied.
    ReadIndex {
        /// The round from the request.
        round: u64,
        /// A commit index that a quorum or the leader's lease confirmed after the round began.
        index: u64,
    },
    /// The response to `DriverRequest::MatchIndexes`.
    MatchIndexes {
        /// The id from the request.
        query_id: u64,
        /// Pairs of a member id and a committed index that is durable on that member.
        match_indexes: Vec<(u64, u64)>,
    },
    /// Requests a snapshot. The event loop sends `DriverRequest::SnapshotStarted`, then streams a
    /// point-in-time copy of the state into `chunks` while it keeps running commands. Closing
    /// either end of the channel before the last chunk cancels the snapshot.
    TakeSnapshot {
        /// The destination of the snapshot data.
        chunks: mpsc::Sender<StateChunk>,
    },
    /// The response to `DriverRequest::ReadSnapshot`. `None` means that there is no readable
    /// snapshot and a new one must be taken.
    SnapshotRead(Option<SnapshotStream>),
    /// The role, the leader or the disk state in `Status` has changed.
    StatusChanged,
    /// The result of `DriverRequest::ReserveSpace`.
    SpaceReserved {
        /// The ticket of the request.
        ticket: u64,
        /// Whether those disks had the space.
        fits: bool,
    },
    /// This node must stop.
    Fatal(FatalError),
    /// The response to `DriverRequest::Shutdown`. The log is synced and closed.
    Stopped,
}
