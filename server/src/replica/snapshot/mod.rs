//! Saves the state as a snapshot, restores it from one, and streams it to clients as an RDB file.
//!
//! Saving and restoring run in the steps of background jobs (`event_loop/jobs.rs`).
//! A snapshot is a point-in-time copy of the state at the index where it began. If data changes
//! before it has been written, the state machine retains the old version.
//!
//! Installing a snapshot skips entries, along with their replies and messages. Requests in those
//! entries get an "applied, reply lost" error, and subscribers are disconnected.

mod rdb_stream;
mod receivers;
mod replay_cost;
mod restore;
mod save;
mod step_size;

use std::time::Duration;

use bytes::Bytes;
use steadfast_replication::storage::StateChunk;
use tokio::sync::mpsc;

use rdb_stream::DumpRequests;
use receivers::SnapshotCopies;
use replay_cost::ReplayWork;
use restore::ActiveRestore;
use step_size::StepSize;

/// The snapshot that is being saved, and the one that is being restored.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// Set if a snapshot was requested and has not begun yet.
    is_requested: bool,
    encoding: Option<Encoding>,
    copies: SnapshotCopies,
    dumps: DumpRequests,
    replay_work: ReplayWork,
    /// The size of all entries that this process has applied.
    applied_bytes: u64,
    restore: Option<ActiveRestore>,
}

/// A snapshot that is being encoded.
#[derive(Debug)]
struct Encoding {
    /// The channel to the log writer, or `None` if the snapshot is only for the RDB file.
    log_output: Option<mpsc::Sender<StateChunk>>,
    /// The bytes that are encoded so far.
    bytes: u64,
    /// When a shutdown began to measure its speed, on the monotonic clock, and `bytes` at that time.
    measured_from: Option<(Duration, u64)>,
    steps: StepSize,
    /// See [`step_size::file_step_weight`].
    file_step_weight: u32,
    /// Set while a receiver holds it up. The time up to which that delay is recorded.
    delayed_until: Option<Duration>,
}

impl Snapshots {
    /// Returns the CPU time of a step of the snapshot in progress, as a multiple of the usual.
    pub(crate) fn step_weight(&self) -> u32 {
        self.encoding
            .as_ref()
            .filter(|_| self.copies.has_file())
            .map_or(1, |it| it.file_step_weight)
    }

    /// Returns true if a snapshot is being encoded.
    pub(crate) const fn is_encoding(&self) -> bool {
        self.encoding.is_some()
    }

    /// Returns the channel to the log writer, if it stores the snapshot that is being encoded.
    pub(crate) fn log_output(&self) -> Option<&mpsc::Sender<StateChunk>> {
        self.encoding.as_ref()?.log_output.as_ref()
    }

    /// Ends the encoding, and closes the channels of its copies. Returns whether there was one.
    fn end_encoding(&mut self) -> bool {
        self.copies.clear();
        self.encoding.take().is_some()
    }

    /// Adds the size and instruction cost of applied entries to the replay estimate.
    pub(super) const fn record_applied(&mut self, payload_bytes: usize, instructions: u64) {
        self.replay_work.add(payload_bytes, instructions);
        self.applied_bytes += payload_bytes as u64;
    }

    /// Returns a channel with a copy of the snapshot that has just begun, for writing the RDB file.
    pub(super) fn copy_to_file(&mut self) -> mpsc::Receiver<Bytes> {
        self.copies.add_for_file()
    }

    pub(super) fn cancel_file_copy(&mut self) {
        self.copies.cancel_file();
    }
}
