//! Saves the state as a snapshot, restores it from one, and streams it to clients as an RDB file.
//!
//! Saving and restoring run in steps between iterations of the event loop (`event_loop/tasks.rs`).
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

use std::rc::Rc;

use bytes::Bytes;
use steadfast_replication::storage::StateChunk;
use tokio::sync::{Notify, mpsc};

pub(crate) use save::SnapshotPacer;

use rdb_stream::DumpRequests;
use receivers::SnapshotCopies;
use replay_cost::ReplayWork;
use restore::ActiveRestore;

/// The snapshot that is being saved, and the one that is being restored.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// Set if a snapshot was requested and has not begun yet.
    is_requested: bool,
    /// The destination of the snapshot that is being encoded.
    output: Option<mpsc::Sender<StateChunk>>,
    copies: SnapshotCopies,
    dumps: DumpRequests,
    replay_work: ReplayWork,
    restore: Option<ActiveRestore>,
    started_notify: Rc<Notify>,
}

impl Snapshots {
    /// Returns true if a snapshot is being encoded.
    pub(crate) const fn is_encoding(&self) -> bool {
        self.output.is_some()
    }

    /// Returns the destination of the snapshot that is being encoded.
    pub(crate) fn output(&self) -> Option<mpsc::Sender<StateChunk>> {
        self.output.clone()
    }

    /// Returns a handle that is notified when a snapshot begins.
    pub(crate) fn started_notify(&self) -> Rc<Notify> {
        Rc::clone(&self.started_notify)
    }

    /// Returns the channel of a snapshot receiver that has no free capacity, if there is one.
    pub(crate) fn full_receiver(&self) -> Option<mpsc::Sender<Bytes>> {
        self.copies.full_receiver().cloned()
    }

    /// Adds the size and instruction cost of applied entries to the replay estimate.
    pub(super) const fn record_applied(&mut self, payload_bytes: usize, instructions: u64) {
        self.replay_work.add(payload_bytes, instructions);
    }

    /// Returns a channel with a copy of the snapshot that has just begun, for writing the RDB file.
    pub(super) fn copy_to_file(&mut self) -> mpsc::Receiver<Bytes> {
        self.copies.add_for_file()
    }

    pub(super) fn cancel_file_copy(&mut self) {
        self.copies.cancel_file();
    }
}
