//! Incremental work that a node does between entries: writing snapshots, scrubbing memory and
//! freeing deleted values. This module also restores snapshots.

use alloc::vec::Vec;

use super::StateMachine;
use crate::snapshot::{self, SnapshotDecoder, SnapshotEncoder, SnapshotError};
use crate::state::scrub::Corruption;

impl StateMachine {
    /// Starts a snapshot of the current state, and returns its index. [`Self::step_snapshot`] then
    /// writes it incrementally while entries continue to be applied. Any snapshot that is already
    /// in progress is abandoned.
    pub fn begin_snapshot(&mut self) -> u64 {
        self.snapshot_encoder = Some(SnapshotEncoder::begin(&mut self.state));
        self.renew_snapshot_allowance();
        self.state.applied
    }

    /// Encodes about `budget` more bytes of the snapshot in progress. Returns the chunk and whether
    /// it is the last one. A chunk holds at most 256 KiB plus one key, but the first chunk also
    /// holds all partially received requests. Returns `None` if no snapshot is in progress,
    /// including when it was abandoned to free memory.
    ///
    /// # Errors
    /// The data does not match its digest. The snapshot is abandoned, and its final chunk is never
    /// returned.
    pub fn step_snapshot(&mut self, budget: usize) -> Option<Result<(Vec<u8>, bool), Corruption>> {
        if self.state.keyspace.has_snapshot_overflowed() {
            self.abandon_snapshot_for_memory();
        }
        let step = self.snapshot_encoder.as_mut()?.step_frozen(&mut self.state, budget);
        match step {
            Err(_) => self.abandon_snapshot(),
            Ok((_, true)) => {
                self.snapshot_encoder = None;
                self.local_limits.note_snapshot_written();
            }
            Ok(_) => self.renew_snapshot_allowance(),
        }
        Some(step)
    }

    /// Abandons the snapshot in progress, if there is one.
    pub fn abandon_snapshot(&mut self) {
        self.snapshot_encoder = None;
        self.state.thaw();
    }

    /// Encodes the whole state in a single call, passing each chunk to `emit`.
    pub fn snapshot(&self, emit: &mut dyn FnMut(Vec<u8>)) {
        snapshot::encode(&self.state, emit);
    }

    /// Restores a whole snapshot in a single call. Use [`SnapshotDecoder`] to restore
    /// incrementally.
    ///
    /// # Errors
    /// The bytes are not a snapshot, are corrupt, or do not match their digest.
    pub fn restore(chunks: &mut dyn Iterator<Item = &[u8]>) -> Result<Self, SnapshotError> {
        let mut decoder = SnapshotDecoder::default();
        for chunk in chunks {
            decoder.feed(chunk)?;
        }
        decoder.finish().map(Self::from)
    }

    /// Verifies about `budget` more bytes of data against the stored digests. Returns true when a
    /// full pass completes.
    ///
    /// # Errors
    /// Memory is corrupt.
    pub fn step_scrub(&mut self, budget: usize) -> Result<bool, Corruption> {
        self.scrub.step(&self.state.keyspace, budget)
    }

    /// Frees deleted values, doing about as much work as freeing `keys` keys. Returns true if
    /// nothing is left to free.
    pub fn reclaim(&mut self, keys: usize) -> bool {
        self.state.reclaim(keys)
    }

    /// Moves small values to new allocations, so that the gaps between them merge. Call it
    /// regularly: the work is proportional to the larger values that have replaced smaller ones
    /// since the last call. Returns the number of bytes copied.
    pub fn defragment(&mut self) -> u64 {
        self.state.defragment()
    }

    /// The number of databases and tree nodes that are queued for [`Self::reclaim`].
    pub fn unfreed(&self) -> usize {
        self.state.unfreed()
    }

    /// Queues all keys to be freed by [`Self::reclaim`]. Called when another state is about to
    /// replace this one.
    pub fn discard_keys(&mut self) {
        self.abandon_snapshot();
        self.state.discard_keys();
    }

    /// Queues `previous`, the state machine that this one replaced, to be freed by
    /// [`Self::reclaim`].
    pub fn defer_free(&mut self, previous: Self) {
        self.state.free_later(previous.state);
    }
}
