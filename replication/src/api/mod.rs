//! The interface between the event loop, which owns the state machine and the clients, and the driver, which owns Raft, the log and the
//! peers. It consists of two bounded channels (`Intake` and `Outlet`) and the shared `Status`.
//!
//! Neither side waits for the other. The protocol limits the number of messages in flight, so a full channel is a broken invariant.

mod error;
mod status;

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::stamp::Stamp;
use tokio::sync::mpsc;

pub use error::{FatalError, FencedError};
pub use status::Status;

use crate::membership::{Goal, Member};
use crate::storage::{Piece, Reading};
use crate::types::{Checkpoint, Committed};

/// Capacity of both channels, in messages. Larger than all that the protocol lets be under way at once: the parts of one request
/// cross together, and those of the largest that may be (1 GiB by default) are some 4,100.
pub const CHANNEL_MESSAGES_MAX: usize = 16 * 1024;
/// Parcels that the event loop may have handed over and not yet seen applied.
pub const PARCELS_INFLIGHT_MAX: usize = 64;
/// Bytes of those parcels, after which the event loop keeps requests to itself.
pub const PARCELS_INFLIGHT_BYTES_MAX: usize = 16 << 20;

/// From the event loop to replication.
#[derive(Debug)]
pub enum Intake {
    /// A numbered parcel of this gateway: `op` is an encoded parcel op (`steadfast_core::entry`), bound to its number
    /// for the incarnation's life. Replication keeps it and sends it again until `Applied` says that it was passed.
    Parcel {
        /// The number; starts at 1 and has no gaps within an incarnation.
        sequence: u64,
        /// The encoded op.
        op: Bytes,
    },
    /// Wants a read index for everything that was invoked before this message. At most one is under way;
    /// `round` is never used twice, also not for a retry (replication makes fresh raft contexts of its own).
    Read {
        /// Name of the round, answered by `Outlet::ReadIndex`.
        round: u64,
    },
    /// A deadline has passed by the log clock: the leader proposes a tick. Ignored elsewhere.
    Tick,
    /// Wants to know which member has how much of the log on its disk. The leader says it; without one, or if a message gets lost, nobody
    /// does: whoever wants to know asks again.
    Holders {
        /// Named in the answer. Numbers rise.
        question: u64,
    },
    /// Wants the log synced, up to an entry that was applied: for nodes that answer before they sync.
    Sync {
        /// The entry.
        index: u64,
    },
    /// The state machine has applied all entries up to `index`.
    Applied {
        /// Applied index.
        index: u64,
        /// Highest of this incarnation's sequence numbers that the state machine has passed.
        passed: u64,
        /// Whether this node's incarnation is registered in the state.
        registered: bool,
    },
    /// The state machine has applied an entry at which all nodes compare their states (`is_checkpoint`).
    Checkpoint(Checkpoint),
    /// The state was restored from a snapshot, or from the log as it was found, and knows these gateways.
    Restored {
        /// Index of the state.
        index: u64,
        /// The last stamp in it.
        stamp: Stamp,
        /// What entries mean from there on: the state's semantics level.
        level: u32,
        /// (node, incarnation, last parcel passed).
        gateways: Vec<(u64, u64, u64)>,
    },
    /// It could not be: its pieces are no state, or ended too early, as they do where the log ends.
    RestoreFailed {
        /// Why this node must stop, unless it does already.
        why: Box<dyn Error + Send + Sync>,
    },
    /// The pieces asked for by `Outlet::TakeSnapshot` are those of the state at `index`.
    SnapshotBegun {
        /// Index that the state is at.
        index: u64,
    },
    /// Take a snapshot, however little log there is.
    Save,
    /// Wants to read the newest snapshot; answered by `Outlet::SnapshotRead`, in the order of the questions.
    ReadSnapshot,
    /// From now on a node may be silent for so long (`ReplicationConfig::session_time`).
    SessionTime(Duration),
    /// If this node leads, another is to lead, and this one goes on. Nothing happens if nobody can.
    HandOver {
        /// Who; none for whoever has most of the log.
        to: Option<u64>,
    },
    /// If this node leads: other members.
    Change {
        /// Names it in `Status::change_refusals`.
        ticket: u64,
        /// Which.
        change: MembershipChange,
    },
    /// Sync, hand over what can be handed over, stop.
    Shutdown,
}

/// What an operator asks of the leader.
#[derive(Debug, Clone)]
pub enum MembershipChange {
    /// Calls a new node, and adds it once it has said which disk it has.
    Add {
        /// Who it is, and where.
        member: Member,
        /// What it is to become.
        goal: Goal,
    },
    /// A learner is to become a voter.
    Promote {
        /// Its id.
        id: u64,
    },
    /// A member goes.
    Remove {
        /// Its id.
        id: u64,
    },
}

/// A member, as the event loop knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownMember {
    /// Its id.
    pub id: u64,
    /// Host for peers; empty if nobody has said.
    pub host: String,
    /// Port for peers.
    pub port: u16,
    /// Whether it is a voter; otherwise it learns.
    pub votes: bool,
}

/// From replication to the event loop.
#[derive(Debug)]
pub enum Outlet {
    /// Committed entries that are durable here, in order, without gaps.
    Apply {
        /// The entries. An empty payload is raft's own and only moves the applied index.
        entries: Vec<Committed>,
    },
    /// The state of a snapshot replaces the own one (a start, an install from the leader, or a repair, which may lower the index).
    Restore {
        /// Index of the state.
        index: u64,
        /// The snapshot's bytes, verified, in order. The last of them are missing if they can't be read any more.
        pieces: mpsc::Receiver<Bytes>,
    },
    /// The log was replayed, at a start or after a repair: answer `Intake::Restored`, as after `Restore`.
    Replayed,
    /// Answer to `Intake::Read`: the state at `index` or later may answer the reads of the round.
    ReadIndex {
        /// The round.
        round: u64,
        /// Commit index, confirmed after the round began: by a quorum, or by a leader's lease.
        index: u64,
    },
    /// Answer to `Intake::Holders`.
    Holders {
        /// What was asked.
        question: u64,
        /// Each member, and up to which committed entry its disk has the log at least.
        holders: Vec<(u64, u64)>,
    },
    /// Send `Intake::SnapshotBegun`, and the state as it is then into `pieces`, in order, while commands go on. Once `pieces` is closed
    /// nobody wants it any more; who drops it before the last piece gives it up.
    TakeSnapshot {
        /// Where the state goes.
        pieces: mpsc::Sender<Piece>,
    },
    /// Answer to `Intake::ReadSnapshot`; none if there is none, or it can't be read, and another is needed.
    SnapshotRead(Option<Reading>),
    /// Role, leader or space changed: look at `Status` again.
    StatusChanged,
    /// This node must stop.
    Fatal(FatalError),
    /// Answer to `Intake::Shutdown`: the log is synced and closed.
    Stopped,
}
