//! Incremental work that a node does between entries: writing snapshots, scrubbing memory and
//! freeing deleted values. This module also restores snapshots, and prepares a state for the
//! offline tools.

use alloc::vec::Vec;

use super::departures::{Gone, remove_clients};
use super::jobs::return_and_report;
use super::pops::end_all_pops;
use super::{Sink, StateMachine};
use crate::base::stamp::Stamp;
use crate::snapshot::{self, SnapshotDecoder, SnapshotError};
use crate::state::load::RecordedWrite;
use crate::state::scrub::Corruption;
use crate::state::tables::TableId;
use crate::state::tables::jobs::sort_for_return;

impl StateMachine {
    /// Encodes the whole state in a single call, passing each chunk to `emit`.
    pub fn snapshot(&self, emit: &mut dyn FnMut(Vec<u8>)) {
        snapshot::encode(&self.state, emit);
    }

    /// Returns the effects of the entries since the last call. The first call starts the recording.
    pub fn take_writes(&mut self) -> Vec<RecordedWrite> {
        self.state.local.writes.begin_replay();
        self.state.local.writes.take()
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
        self.state.local.lazy_free.step(keys)
    }

    /// Moves up to about 1 MiB of small values to new allocations, so that the gaps between them
    /// merge. Call it after applying entries, and again while [`Self::is_fragmented`] holds. The total
    /// is proportional to the larger values that have replaced smaller ones. Returns the number of
    /// bytes copied.
    pub fn defragment(&mut self) -> u64 {
        self.state.defragment()
    }

    /// Returns whether the last call of [`Self::defragment`] has left values to copy.
    pub fn is_fragmented(&self) -> bool {
        self.state.is_fragmented()
    }

    /// The number of databases and tree nodes that are queued for [`Self::reclaim`].
    pub fn unfreed(&self) -> usize {
        self.state.local.lazy_free.len()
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

    /// Returns all pending jobs to their queues.
    fn return_all_jobs(&mut self, sink: &mut dyn Sink) {
        let mut jobs: Vec<_> =
            self.state.tables.get(TableId::PendingJobs).keys().cloned().collect();
        sort_for_return(&mut jobs);
        jobs.iter().for_each(|job| return_and_report(&mut self.state, job, sink));
    }

    /// Turns this state into the initial state of a new cluster. Keys, scripts, functions, users
    /// and settings are kept. The old members are removed, along with their blocked clients,
    /// subscriptions, partially received requests and memory limits. Pending jobs go back to their
    /// queues, and unconfirmed pops are set aside. A shard is detached from its deployment.
    ///
    /// `newest_stamp` is the latest known stamp of the old cluster, even if its entry was not
    /// applied here. Log time and fencing tokens continue from this stamp. The stamp's wall offset
    /// is kept too. If an older offset were used, any later clock step would be mistaken for
    /// downtime.
    pub fn move_to_new_cluster(
        &mut self,
        cluster_id: u128,
        newest_stamp: Stamp,
        sink: &mut dyn Sink,
    ) {
        self.return_all_jobs(sink);
        end_all_pops(&mut self.state, sink);
        for node in self.state.gateways_mut().clear() {
            remove_clients(&mut self.state, node, Gone::Process, sink);
        }
        self.state.move_to_cluster(cluster_id, newest_stamp);
        super::shard::detach(&mut self.state);
    }
}
