//! The inputs and outputs of the node. These two enums are its complete I/O interface.

use std::time::Duration;

use bytes::Bytes;
use steadfast_base::stamp::Stamp;

use super::{LostEntries, NodeError, RepeatedDivergence};
use crate::membership::{ChangeError, MemberChange};
use crate::types::{
    Checkpoint, ClockReading, CommittedEntry, EntryRange, HardState, HoldReport, LogEntry,
    SnapshotMeta, StateReport, TimeSample,
};
use crate::wire::{ProgressReport, RaftMessage, RejoinReply};

/// An event that the driver passes to the node.
#[derive(Debug)]
pub enum Input {
    /// One tick interval has passed.
    Tick,
    /// A Raft message from a peer. It carries log time if the peer is the leader or is replying to
    /// a candidate.
    Peer {
        /// The message.
        message: RaftMessage,
        /// The sender's log time, if included.
        time_sample: Option<TimeSample>,
    },
    /// More data has arrived of a frame that takes long to receive.
    PartialFrame {
        /// The peer.
        from: u64,
    },
    /// A peer has reported its wall clock.
    PeerClock {
        /// The peer.
        from: u64,
        /// The clock reading.
        reading: ClockReading,
    },
    /// Ops that a peer's gateway has forwarded to the leader.
    Forwarded {
        /// The peer.
        from: u64,
        /// The encoded ops.
        ops: Vec<Bytes>,
    },
    /// A proposal from the local gateway.
    Proposal {
        /// The sequence number.
        sequence: u64,
        /// The encoded op.
        op: Bytes,
    },
    /// The local gateway requests a read index.
    Read {
        /// The id of the read round.
        round: u64,
    },
    /// Requests an entry that advances log time, because a key is due to expire.
    TickRequested,
    /// See `DriverRequest::SetPassive`.
    Passive(bool),
    /// See `DriverRequest::AnnounceCommit`.
    AnnounceCommit,
    /// A client has asked how far the members have stored the log, as `WAIT` does.
    ReplicasAwaited,
    /// The state machine has applied up to `index`.
    Applied {
        /// The applied index.
        index: u64,
        /// The sequence number of the last applied local proposal.
        applied_sequence: u64,
        /// Whether this node's incarnation is registered.
        registered: bool,
    },
    /// The state machine has reached a checkpoint.
    Checkpoint(Checkpoint),
    /// The peer with this id is on hold.
    PeerHold(u64, HoldReport),
    /// The state machine no longer skips requests, and its state is correct.
    HoldEnded,
    /// A progress report from the peer with this id.
    PeerProgress(u64, ProgressReport),
    /// Whether the state may have waiters of connections that this node has closed.
    HasClosedClients(bool),
    /// A state report from a peer.
    PeerState {
        /// The peer.
        from: u64,
        /// The report.
        report: StateReport,
    },
    /// The result of `Output::ReplaceSnapshots`: the snapshot that the state machine is loading, or
    /// `None` if the disk is full.
    SnapshotsReplaced(Option<SnapshotMeta>),
    /// A peer has reported the highest semantics level that its release supports.
    PeerLevel {
        /// The peer.
        peer: u64,
        /// The peer's incarnation, used to ignore late reports from an earlier one.
        incarnation: u64,
        /// The level.
        level: u32,
    },
    /// The state machine was restored from a snapshot.
    Restored {
        /// The index of the snapshot.
        index: u64,
        /// The last stamp in the snapshot.
        stamp: Stamp,
        /// The semantics level at that index.
        level: u32,
        /// (node, incarnation, last sequence number) for each gateway.
        gateways: Vec<(u64, u64, u64)>,
    },
    /// All writes up to this number are durable. The number comes from `Persist` or `Install`.
    Persisted {
        /// The write number.
        number: u64,
    },
    /// `true` when the log's disk becomes full, and `false` when it has free space again.
    NoSpace(bool),
    /// The free disk space in bytes, measured after a snapshot was saved.
    FreeBytes(u64),
    /// Sets how long a node may be unreachable before its session expires.
    SessionTime(Duration),
    /// Transfers leadership if this node is the leader. Sent before shutdown or at an operator's
    /// request.
    TransferLeadership {
        /// The target, or `None` for the voter with the longest log.
        to: Option<u64>,
    },
    /// The local state at this index is being encoded.
    SnapshotStarted {
        /// The applied index of the state.
        index: u64,
    },
    /// The local snapshot was cancelled because the state was replaced during encoding. This is not
    /// an error.
    SnapshotAbandoned,
    /// The local snapshot is durable.
    SnapshotSaved {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The index up to which entries were deleted from disk.
        compacted_to: u64,
    },
    /// A purge has begun.
    PurgeStarted {
        /// The entries up to this index are discarded as soon as a snapshot covers them.
        index: u64,
    },
    /// The local snapshot could not be saved.
    SnapshotFailed,
    /// The result of `ReadEntries`: a prefix of the requested range, or no entries if the read
    /// failed.
    EntriesRead {
        /// The first index of the requested range.
        first: u64,
        /// The entries.
        entries: Vec<LogEntry>,
    },
    /// A snapshot was requested, regardless of the log's size.
    SnapshotRequested,
    /// The newest local snapshot is unreadable. A new one is needed regardless of the log's size.
    SnapshotUnreadable,
    /// A snapshot from the leader has been received and verified.
    SnapshotReceived {
        /// The Raft message that came with the snapshot.
        message: RaftMessage,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The id under which the received data is stored.
        received: u64,
    },
    /// A snapshot transfer to a peer has ended.
    SnapshotSent {
        /// The peer.
        to: u64,
        /// Whether the transfer succeeded.
        arrived: bool,
    },
    /// An operator requests a membership change.
    Change {
        /// The request's id, which is returned in `ChangeRejected`.
        ticket: u64,
        /// The requested change.
        change: MemberChange,
    },
    /// A node that has the cluster secret and an empty disk has answered at a member's address,
    /// under that member's id. The transport repeats this input at each attempt to connect.
    EmptyDisk {
        /// The member.
        peer: u64,
        /// The id of the empty disk.
        storage_id: u128,
    },
    /// A peer has lost its log and requests the information that it needs to rejoin.
    RejoinRequest {
        /// The peer.
        from: u64,
        /// The peer's incarnation.
        incarnation: u64,
    },
    /// A peer has replied to this node's rejoin request.
    RejoinReply {
        /// The peer.
        from: u64,
        /// The reply.
        message: RejoinReply,
    },
    /// The node metadata file now records that this node has finished rejoining.
    RejoinPersisted,
    /// The link to a peer is down.
    Unreachable {
        /// The peer.
        peer: u64,
    },
}

/// An action for the driver. Outputs must be executed in order.
#[derive(Debug)]
pub enum Output {
    /// Append to the log, and report `Persisted` when the write is durable.
    Persist {
        /// The write number to report.
        number: u64,
        /// The entries to append.
        entries: Vec<LogEntry>,
        /// The hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether the commit index in the hard state must be synced.
        must_sync: bool,
    },
    /// Only the commit index has changed. Nothing waits for this write, so it may be delayed, but
    /// it must not be reordered with later writes.
    CommitHint {
        /// The write number, as in `Persist`. Reporting it is optional.
        number: u64,
        /// The hard state, whose term and vote are already durable.
        hard_state: HardState,
    },
    /// Make a received snapshot durable, pass it to the state machine, and report `Persisted`.
    Install {
        /// The write number to report. Entries after the snapshot have a separate number.
        number: u64,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The id under which the received data is stored.
        received: u64,
        /// The hard state, if it changed.
        hard_state: Option<HardState>,
    },
    /// Delete a received snapshot that will not be installed.
    DiscardSnapshot {
        /// The id under which the received data is stored.
        received: u64,
    },
    /// Send a Raft message to a peer.
    Send {
        /// The message, which includes its recipient.
        message: RaftMessage,
        /// A sample of log time. Included if log time is known, and this node is either the leader
        /// or replying to a candidate.
        time_sample: Option<TimeSample>,
    },
    /// Send ops of the local gateway to the leader.
    Forward {
        /// The leader.
        to: u64,
        /// The encoded ops.
        ops: Vec<Bytes>,
        /// Whether these ops were already sent to this leader.
        is_repeat: bool,
    },
    /// Send the newest snapshot to a peer, with this message.
    SendSnapshot {
        /// The message.
        message: RaftMessage,
    },
    /// Read entries from disk for a lagging peer or a repair, and report `EntriesRead`. A prefix of
    /// the range is enough.
    ReadEntries {
        /// The entries to read.
        range: EntryRange,
    },
    /// Committed entries for the state machine.
    Apply {
        /// The entries.
        entries: Vec<CommittedEntry>,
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
    /// Cancel the encoding of a state that is obsolete.
    AbandonSnapshot,
    /// Save the state that the event loop is encoding.
    SaveSnapshot {
        /// The snapshot's index, term and membership.
        meta: SnapshotMeta,
        /// Entries above this index are kept for followers.
        compact_to: u64,
    },
    /// A requested membership change was rejected.
    ChangeRejected {
        /// The ticket of the request.
        ticket: u64,
        /// The reason for the rejection.
        error: ChangeError,
    },
    /// Tell all peers that this node is on hold.
    SendHoldReport(HoldReport),
    /// Send a progress report to all peers.
    SendProgressReport(ProgressReport),
    /// Send a state report to a peer.
    SendStateReport {
        /// The peer.
        to: u64,
        /// The report.
        report: StateReport,
    },
    /// Replace all snapshots on disk with a received one, keeping the log. Then pass the snapshot
    /// to the state machine and report `SnapshotsReplaced`.
    ReplaceSnapshots {
        /// The snapshot.
        meta: SnapshotMeta,
        /// The id under which the received data is stored.
        received: u64,
    },
    /// All entries after a repair snapshot have been sent to the state machine. Ask the state
    /// machine to report `Restored`.
    Replayed,
    /// Send a rejoin request to all peers, because this node has lost its log.
    SendRejoinRequest,
    /// Reply to a peer's rejoin request.
    SendRejoinReply {
        /// The peer.
        to: u64,
        /// The reply.
        message: RejoinReply,
    },
    /// Record on disk that this node has finished rejoining, and report `RejoinPersisted`.
    Rejoined,
    /// The log is missing entries that this node has acknowledged. The node must stop.
    LogLost(LostEntries),
    /// The state has diverged too many times. Persist the checkpoint from
    /// `Node::winning_checkpoint`, then stop.
    RepeatedDivergence(RepeatedDivergence),
    /// The node must stop.
    Fatal(NodeError),
}
