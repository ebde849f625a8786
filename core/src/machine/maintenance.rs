//! Work that a node does in steps between entries: writing snapshots, scrubbing memory and freeing deleted values. It also restores
//! snapshots.

use alloc::vec::Vec;

use super::StateMachine;
use crate::snapshot::{self, Encoding, Restoring, SnapshotError};
use crate::state::scrub::Decay;

impl StateMachine {
    /// Starts a snapshot of the current state, and returns its index. [`Self::step_snapshot`] writes it while further entries are
    /// applied. An earlier snapshot that is still in progress is abandoned.
    pub fn begin_snapshot(&mut self) -> u64 {
        self.encoding = Some(Encoding::begin(&mut self.state));
        self.renew_snapshot_allowance();
        self.state.applied
    }

    /// Returns about `budget` more bytes of the snapshot in progress, and whether they are the last. A step has at most 256 KiB and one
    /// key, except that the first also holds all partly received requests. `None` if no snapshot is in progress, or if it was abandoned
    /// to free memory.
    ///
    /// # Errors
    /// The data does not match its digest. The snapshot is abandoned, and its last bytes are never returned.
    pub fn step_snapshot(&mut self, budget: usize) -> Option<Result<(Vec<u8>, bool), Decay>> {
        if self.state.keyspace.has_snapshot_overflowed() {
            self.abandon_snapshot_for_memory();
        }
        let step = self.encoding.as_mut()?.step_frozen(&mut self.state, budget);
        match step {
            Err(_) => self.abandon_snapshot(),
            Ok((_, true)) => {
                self.encoding = None;
                self.local_limits.note_snapshot_written();
            }
            Ok(_) => self.renew_snapshot_allowance(),
        }
        Some(step)
    }

    /// Abandons the snapshot in progress, if there is one.
    pub fn abandon_snapshot(&mut self) {
        self.encoding = None;
        self.state.thaw();
    }

    /// Writes a snapshot of the whole state at once, in chunks.
    pub fn snapshot(&self, emit: &mut dyn FnMut(Vec<u8>)) {
        snapshot::encode(&self.state, emit);
    }

    /// Reads a whole snapshot at once. [`Restoring`] reads one in steps.
    ///
    /// # Errors
    /// The bytes are not a snapshot, are damaged, or do not match their digest.
    pub fn restore(chunks: &mut dyn Iterator<Item = &[u8]>) -> Result<Self, SnapshotError> {
        let mut restoring = Restoring::default();
        for chunk in chunks {
            restoring.feed(chunk)?;
        }
        restoring.finish().map(Self::from)
    }

    /// Checks about `budget` more bytes of memory against their digests. Returns true at the end of each pass over all data.
    ///
    /// # Errors
    /// Memory is corrupt.
    pub fn step_scrub(&mut self, budget: usize) -> Result<bool, Decay> {
        self.scrub.step(&self.state.keyspace, budget)
    }

    /// Frees deleted values, at about the cost of `keys` keys. Returns whether nothing is left.
    pub fn reclaim(&mut self, keys: usize) -> bool {
        self.state.reclaim(keys)
    }

    /// The number of databases and tree nodes that are queued for [`Self::reclaim`].
    pub fn unfreed(&self) -> usize {
        self.state.unfreed()
    }

    /// Queues all keys for [`Self::reclaim`], because another state is about to replace this one.
    pub fn give_up_keys(&mut self) {
        self.abandon_snapshot();
        self.state.discard_keys();
    }

    /// Queues the machine that this one has replaced for [`Self::reclaim`].
    pub fn bury(&mut self, before: Self) {
        self.state.free_later(before.state);
    }
}
