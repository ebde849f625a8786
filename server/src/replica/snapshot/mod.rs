//! Saves the state as a snapshot, restores it from one, and streams it to clients as an RDB file.
//!
//! Saving and restoring run in steps between iterations of the event loop (`event_loop/tasks.rs`). A snapshot is the state at the index
//! where it began: the state machine keeps whatever changes before it is written. Installing a snapshot skips replies and messages, so the
//! requests that it covers are answered "applied, reply lost", and subscribers are disconnected.

mod rdb_stream;
mod receivers;
mod replay_cost;
mod restore;
mod save;

use std::rc::Rc;

use bytes::Bytes;
use steadfast_replication::storage::Piece;
use tokio::sync::{Notify, mpsc};

pub(crate) use save::Pace;

use rdb_stream::Dumps;
use receivers::SnapshotCopies;
use replay_cost::ReplayWork;
use restore::Restore;

/// The snapshot that is being saved, and the one that is being restored.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    /// Whether a snapshot was requested, and none has begun since.
    is_requested: bool,
    /// Where the snapshot that is being encoded goes.
    output: Option<mpsc::Sender<Piece>>,
    copies: SnapshotCopies,
    dumps: Dumps,
    replay_work: ReplayWork,
    restore: Option<Restore>,
    begun: Rc<Notify>,
}

impl Snapshots {
    /// Whether the state is being encoded.
    pub(crate) const fn is_encoding(&self) -> bool {
        self.output.is_some()
    }

    /// Where the snapshot that is being encoded goes.
    pub(crate) fn output(&self) -> Option<mpsc::Sender<Piece>> {
        self.output.clone()
    }

    /// Is notified when a snapshot begins.
    pub(crate) fn begun(&self) -> Rc<Notify> {
        Rc::clone(&self.begun)
    }

    /// A receiver of a copy that cannot take the next bytes yet.
    pub(crate) fn full_receiver(&self) -> Option<mpsc::Sender<Bytes>> {
        self.copies.full_receiver().cloned()
    }

    /// Adds applied entries, which had `payload_bytes` and cost `instructions`, to the work of a replay.
    pub(super) const fn note_applied(&mut self, payload_bytes: usize, instructions: u64) {
        self.replay_work.add(payload_bytes, instructions);
    }

    /// Returns the bytes of the snapshot that has just begun, for the RDB file.
    pub(super) fn copy_to_file(&mut self) -> mpsc::Receiver<Bytes> {
        self.copies.add_for_file()
    }

    pub(super) fn cancel_file_copy(&mut self) {
        self.copies.cancel_file();
    }
}
