//! What goes into the node and what comes out of it. Closed enums: the node's behaviour can be read in one place.

use std::time::Duration;

use bytes::Bytes;
use steadfast_core::base::stamp::Stamp;

pub use super::rejoin::Known;

use super::{LostEntries, NodeError, RepeatedDivergence};
use crate::membership::{Change, ChangeError};
use crate::types::{
    Checkpoint, ClockReading, Committed, EntryRange, HardState, LogEntry, SnapshotMeta,
    StateReport, TimeSample,
};
use crate::wire::{RaftMessage, RejoinReply};

/// What happens to a node.
#[derive(Debug)]
pub enum Input {
    /// One tick interval has passed.
    Tick,
    /// A raft message of a peer, with log time if it leads or answers a candidate.
    Peer {
        /// The message.
        message: RaftMessage,
        /// Log time at the sender, if it said.
        word: Option<TimeSample>,
    },
    /// A peer has reported its wall clock.
    PeerClock {
        /// The peer.
        from: u64,
        /// What its clock showed.
        reading: ClockReading,
    },
    /// Ops of a peer's gateway, for the leader.
    Forwarded {
        /// The peer.
        from: u64,
        /// Encoded ops.
        ops: Vec<Bytes>,
    },
    /// A parcel of the own gateway.
    Parcel {
        /// Its number.
        sequence: u64,
        /// The encoded op.
        op: Bytes,
    },
    /// The own gateway wants a read index.
    Read {
        /// Name of the round.
        round: u64,
    },
    /// A key is due by the log clock.
    TickWanted,
    /// The state machine has applied up to `index`.
    Applied {
        /// Applied index.
        index: u64,
        /// Last own parcel passed.
        passed: u64,
        /// Whether the own incarnation is registered.
        registered: bool,
    },
    /// The state machine has this digest at that index.
    Checkpoint(Checkpoint),
    /// A peer reports on its state.
    PeerState {
        /// The peer.
        from: u64,
        /// The report.
        report: StateReport,
    },
    /// The result of `Output::ReplaceSnapshots`: the snapshot that the state machine loads now, or none if the disk had no room.
    SnapshotsReplaced(Option<SnapshotMeta>),
    /// A peer's release knows semantics levels up to this one.
    PeerLevel {
        /// The peer.
        peer: u64,
        /// Its incarnation: what an earlier one said comes late, perhaps.
        incarnation: u64,
        /// The level.
        level: u32,
    },
    /// The state machine was restored from a snapshot and knows these gateways: (node, incarnation, last parcel).
    Restored {
        /// Index of the snapshot.
        index: u64,
        /// The last stamp in it.
        stamp: Stamp,
        /// What entries mean from there on.
        level: u32,
        /// The gateways.
        gateways: Vec<(u64, u64, u64)>,
    },
    /// Everything up to this number is durable: as told by `Persist`, or by `Install` for what came before it.
    Persisted {
        /// The number.
        number: u64,
    },
    /// The log has no room (true) or has room again (false).
    NoSpace(bool),
    /// The disk has so many bytes free, now that a snapshot is saved.
    FreeBytes(u64),
    /// From now on a node may be silent for so long.
    SessionTime(Duration),
    /// This node is about to stop, or was asked to step down: if it leads, another is to lead.
    HandOver {
        /// Who; none for whoever has most of the log.
        to: Option<u64>,
    },
    /// The own state is being encoded as it was at this index.
    SnapshotBegun {
        /// Applied index of the state.
        index: u64,
    },
    /// The own snapshot came to nothing, and nobody is to blame: the state was replaced while it was encoded.
    SnapshotAbandoned,
    /// The own snapshot is durable.
    SnapshotSaved {
        /// What it is.
        meta: SnapshotMeta,
        /// Segments hold nothing below any more.
        compacted_to: u64,
    },
    /// The own snapshot could not be saved.
    SnapshotFailed,
    /// What `ReadEntries` asked for: its first entries, or none if they can't be read.
    EntriesRead {
        /// As asked.
        first: u64,
        /// The entries.
        entries: Vec<LogEntry>,
    },
    /// Somebody wants a snapshot, however little log there is.
    SnapshotAsked,
    /// The own newest snapshot can't be read: another is needed, however little log there is.
    SnapshotUnreadable,
    /// A snapshot came from the leader, verified, with the message that announced it.
    SnapshotReceived {
        /// The message.
        message: RaftMessage,
        /// What it is.
        meta: SnapshotMeta,
        /// The number under which the log has its state.
        received: u64,
    },
    /// A snapshot was sent to a peer, or could not be.
    SnapshotSent {
        /// The peer.
        to: u64,
        /// Whether it arrived.
        arrived: bool,
    },
    /// An operator wants other members.
    Change {
        /// By which he hears of it if it is refused.
        ticket: u64,
        /// What he wants.
        change: Change,
    },
    /// A peer has lost its log, and asks in this start of it what it needs to know.
    RejoinAsked {
        /// The peer.
        from: u64,
        /// Its incarnation.
        incarnation: u64,
    },
    /// A peer has answered to that.
    RejoinTold {
        /// The peer.
        from: u64,
        /// What it says.
        word: RejoinReply,
    },
    /// The identity says that this node has all again.
    RejoinEnded,
    /// The link to a peer is down.
    Unreachable {
        /// The peer.
        peer: u64,
    },
}

/// What the driver must do, in this order.
#[derive(Debug)]
pub enum Output {
    /// Append to the log; report `Persisted` when it is durable.
    Persist {
        /// The number to report.
        number: u64,
        /// Entries.
        entries: Vec<LogEntry>,
        /// Hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether the commit index in it must not be lost.
        vital: bool,
    },
    /// Only the commit index has moved. Nothing waits for it: it may reach the log later, but before whatever comes behind it.
    Hint {
        /// As of a `Persist`. It may be reported, and need not be.
        number: u64,
        /// With the term and the vote that are durable.
        hard_state: HardState,
    },
    /// Make a received snapshot durable, hand it to the state machine, report `Persisted`.
    Install {
        /// The number to report. Entries behind the snapshot have one of their own.
        number: u64,
        /// What it is.
        meta: SnapshotMeta,
        /// The number under which the log has its state.
        received: u64,
        /// Hard state, if it changed.
        hard_state: Option<HardState>,
    },
    /// Remove a received snapshot that raft has not taken on.
    Discard {
        /// The number of its state.
        received: u64,
    },
    /// Send a raft message to a peer.
    Send {
        /// The message (its receiver is in it).
        message: RaftMessage,
        /// Log time, if this node leads or answers a candidate and knows it.
        word: Option<TimeSample>,
    },
    /// Send ops of the own gateway to the leader.
    Forward {
        /// The leader.
        to: u64,
        /// Encoded ops.
        ops: Vec<Bytes>,
        /// Whether they were sent to this leader before.
        is_repeat: bool,
    },
    /// Send the newest snapshot to a peer, with this message.
    SendSnapshot {
        /// The message.
        message: RaftMessage,
    },
    /// Read entries again that a peer lacks, as many as is worth it; report `EntriesRead`.
    ReadEntries {
        /// Which.
        range: EntryRange,
    },
    /// Committed entries for the state machine.
    Apply {
        /// The entries.
        entries: Vec<Committed>,
    },
    /// The read index of a round.
    ReadIndex {
        /// The round.
        round: u64,
        /// The index.
        index: u64,
    },
    /// Ask the event loop to encode the state.
    TakeSnapshot,
    /// It encodes a state that is of no use any more.
    AbandonSnapshot,
    /// Save the state that it encodes.
    SaveSnapshot {
        /// Index, term, membership.
        meta: SnapshotMeta,
        /// Entries above this index are kept for followers.
        compact_to: u64,
    },
    /// What an operator wanted is not done.
    ChangeRefused {
        /// His ticket.
        ticket: u64,
        /// Why the change was refused.
        why: ChangeError,
    },
    /// Tell a peer the own state at an index.
    Tell {
        /// The peer.
        to: u64,
        /// The report.
        report: StateReport,
    },
    /// Make a received snapshot the only one on disk and keep the log; hand it to the state machine, and report `SnapshotsReplaced`.
    ReplaceSnapshots {
        /// The snapshot.
        meta: SnapshotMeta,
        /// The number under which the log has its state.
        received: u64,
    },
    /// The state machine has been sent all entries after the snapshot of a repair: have it report `Restored`.
    Replayed,
    /// Ask all peers: this node has lost its log.
    AskRejoin,
    /// Answer one that has.
    TellRejoin {
        /// The peer.
        to: u64,
        /// What it has to know.
        word: RejoinReply,
    },
    /// This node has all again: write that down, and report `RejoinEnded`.
    Rejoined,
    /// The log lacks what this node has confirmed: it must stop.
    LogLost(LostEntries),
    /// The state has diverged too often: store `Node::lost_to`, then stop.
    RepeatedDivergence(RepeatedDivergence),
    /// The node must stop.
    Fatal(NodeError),
}
