//! The messages between the driver and the log writer.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::receive::IncomingSnapshot;
use super::worker::{SnapshotStream, StateChunk};
use crate::storage::error::StoreError;
use crate::storage::format::meta::NodeMeta;
use crate::storage::history::retention::{HistoryPolicy, HistorySummary};
use crate::types::{Checkpoint, DatabaseSet, EntryRange, HardState, LogEntry, SnapshotMeta};

/// A request from the driver to the log writer.
#[derive(Debug)]
pub enum LogRequest {
    /// Appends entries and the hard state. An entry replaces any existing entries at or after its
    /// index.
    Append {
        /// An increasing request number, echoed in the response.
        number: u64,
        /// The entries, which must be contiguous.
        entries: Vec<LogEntry>,
        /// The hard state, if it changed.
        hard_state: Option<HardState>,
        /// Whether everything must be synced, including the commit index, which is otherwise only a
        /// hint.
        must_sync: bool,
    },
    /// Saves a local snapshot in the background, then removes obsolete files. Only one save runs at
    /// a time.
    SaveSnapshot {
        /// The index, term and membership. The writer fills in the size and checksum.
        meta: SnapshotMeta,
        /// The chunks of the encoded state.
        chunks: mpsc::Receiver<StateChunk>,
        /// Entries above this index are kept for followers.
        compact_to: u64,
    },
    /// Streams a snapshot from the leader to disk.
    Receive(IncomingSnapshot),
    /// Removes a received snapshot that is not needed.
    Discard {
        /// The number of the received snapshot.
        received: u64,
    },
    /// Makes a received, verified snapshot the newest one. Entries appended later follow it.
    Install {
        /// The request number, echoed in the response.
        number: u64,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The number of the received snapshot (`ReceiveOutcome::Stored`).
        received: u64,
        /// The hard state to persist with the snapshot.
        hard_state: Option<HardState>,
    },
    /// Replaces all snapshots on disk with a received, verified one. The log is kept, and must
    /// already contain the snapshot's last entry.
    ReplaceSnapshots {
        /// The snapshot's metadata. No other snapshot on disk may have a higher index.
        meta: SnapshotMeta,
        /// The number of the received snapshot (`ReceiveOutcome::Stored`).
        received: u64,
    },
    /// Reads the newest snapshot, for a peer or for this node itself.
    LoadSnapshot {
        /// The id of the destination node, echoed in the response.
        to: u64,
    },
    /// Reads one batch of committed entries from disk.
    ReadEntries {
        /// The entries to read.
        range: EntryRange,
    },
    /// Replaces the node's metadata.
    SaveMeta {
        /// The new metadata.
        meta: NodeMeta,
        /// Whether a full disk is a fatal error. If not, the old metadata stays in place when the
        /// disk is full.
        must_sync: bool,
    },
    /// Syncs all written data, regardless of the `Fsync` mode.
    Sync {
        /// The index of an entry that has been written, echoed in the response.
        index: u64,
    },
    /// Stores the digest of a confirmed state in the next record.
    RecordState(Checkpoint),
    /// Stores a flush of these databases, and the digest of the removed keys, in the next record.
    RecordFlush(Checkpoint, DatabaseSet),
    /// Trims the retained history. The time in the policy also becomes the save time of the
    /// snapshots that follow.
    TrimHistory(HistoryPolicy),
    /// Removes the history now, and all older snapshots and segments after the next snapshot.
    PurgeHistory {
        /// Identifies the purge in `LogEvent::Purged`.
        ticket: u64,
    },
    /// Allocates space for later appends.
    ReserveSpace {
        /// Identifies the request in `LogEvent::SpaceReserved`.
        ticket: u64,
        /// The total size of the payloads.
        bytes: u64,
    },
    /// Syncs the log and stops the writer.
    Close,
}

/// An event from the log writer to the driver.
#[derive(Debug)]
pub enum LogEvent {
    /// All appends up to `number` are as durable as the `Fsync` mode guarantees.
    Appended {
        /// The highest completed request number.
        number: u64,
    },
    /// The writer begins or ends the seal of an idle log. Appends wait for its sync.
    Sealing(bool),
    /// There is no space for a new segment, so client writes must stop. Submitted appends stay
    /// buffered.
    NoSpace,
    /// Disk space is available again.
    SpaceAvailable,
    /// The local snapshot is durable.
    SnapshotSaved {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// Entries up to this index may be discarded.
        compacted_to: u64,
        /// The free disk space, or 0 if it is unknown.
        free_bytes: u64,
    },
    /// The local snapshot could not be saved. The log continues without it.
    SnapshotFailed {
        /// The cause.
        error: StoreError,
    },
    /// The local snapshot was abandoned, because its chunk stream ended early or a received
    /// snapshot superseded it.
    SnapshotAbandoned,
    /// A received snapshot is durable.
    Installed {
        /// The number from the request.
        number: u64,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The chunks of the state. The last chunk is withheld if the file is unreadable or
        /// corrupted.
        chunks: mpsc::Receiver<Bytes>,
    },
    /// The result of `ReplaceSnapshots`: the snapshot and the chunks of its state, or `None` if the
    /// disk is full.
    SnapshotsReplaced(Option<(SnapshotMeta, mpsc::Receiver<Bytes>)>),
    /// The response to `LoadSnapshot`.
    SnapshotLoading {
        /// The id of the destination node.
        to: u64,
        /// The snapshot to send, or `None` if the newest one cannot be opened and a new one is
        /// needed.
        snapshot: Option<SnapshotStream>,
    },
    /// The snapshot that was being loaded is corrupted or unreadable. A new one is needed.
    SnapshotUnreadable,
    /// The first batch of the requested entries.
    EntriesRead {
        /// The first index from the request.
        first: u64,
        /// The entries; empty if they could not be read.
        entries: Vec<LogEntry>,
    },
    /// A scrub pass has finished.
    Scrubbed {
        /// Whether it found a corrupted file that a new snapshot would make obsolete.
        needs_snapshot: bool,
    },
    /// A requested sync has finished.
    Synced {
        /// The index from the request.
        index: u64,
    },
    /// The size or extent of the retained history has changed.
    History(HistorySummary),
    /// A purge needs a local snapshot.
    PurgeStarted {
        /// The lowest index that the snapshot may have.
        index: u64,
    },
    /// A purge is complete.
    Purged {
        /// The ticket of the latest request.
        ticket: u64,
    },
    /// The result of `LogRequest::ReserveSpace`.
    SpaceReserved {
        /// The ticket of the request.
        ticket: u64,
        /// Whether the disk had the space.
        fits: bool,
    },
    /// The metadata is durable.
    MetaSaved,
    /// The metadata was not saved because the disk is full. The previous version is intact.
    MetaNoSpace,
    /// The log has failed, and the node must stop.
    Fatal(StoreError),
    /// The log is synced and closed.
    Closed,
}
