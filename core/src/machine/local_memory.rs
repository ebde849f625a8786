//! The memory that only this replica holds: deleted values that have not been freed yet, client
//! buffers, and old values retained for a snapshot in progress. It never changes the outcome of a
//! write, because it is released when a request needs it.

use alloc::vec::Vec;
use core::cell::Cell;

use super::{Sink, StateMachine};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::ReplyError;
use crate::base::error::Result;
use crate::snapshot::SnapshotEncoder;
use crate::state::scrub::Corruption;
use crate::state::{MemoryLimits, State};

/// The state may always grow by this many bytes between two snapshot steps, no matter how much
/// memory the snapshot retains. The snapshot's memory usage is overestimated for collections,
/// because they share most of their memory with the live state.
const SNAPSHOT_TOLERANCE_BYTES: u64 = 4 << 20;
/// How much deleted data is freed before a request checks again whether it fits.
const FREED_KEYS_PER_CHECK: usize = 64 << 10;
/// The minimum number of bytes that a snapshot may copy between two steps.
const SNAPSHOT_COPIES_BYTES_MIN: u64 = 1 << 20;

/// The reply to a read that exceeds the node's memory budget.
pub(super) const READ_TOO_LARGE: ReplyError = ReplyError::from_static(
    "OOM the read needs more memory than this node has available. Read less at a time, for \
     example with SCAN or a range, or give the node more memory",
);

/// This replica's memory limits, the charge of the last request, and the snapshot in progress.
#[derive(Debug)]
pub(super) struct LocalMemory {
    /// The maximum combined size of the state, a request and a snapshot in progress.
    total_max: u64,
    /// The state's low-water mark, in bytes, since the last snapshot step.
    stored_min: u64,
    /// The part of `total_max` that the node's clients currently use.
    client_bytes: u64,
    /// The budget's total at the start of the last request or read.
    charged_from: Cell<u64>,
    /// The highest charge that a retry or a served waiter has replaced in the budget.
    earlier_charge: u64,
    /// A snapshot that is being written between entries.
    snapshot_encoder: Option<SnapshotEncoder>,
    /// The number of snapshots abandoned to free memory since the last completed snapshot.
    abandoned_snapshots: u32,
}

impl LocalMemory {
    pub(super) const fn unlimited() -> Self {
        Self {
            total_max: u64::MAX,
            stored_min: 0,
            client_bytes: 0,
            charged_from: Cell::new(0),
            earlier_charge: 0,
            snapshot_encoder: None,
            abandoned_snapshots: 0,
        }
    }

    /// Starts the budget of a read outside the log.
    #[inline]
    pub(super) fn begin_read(&self, budget: &Budget, bytes_max: u64) {
        budget.start(0, bytes_max);
        self.charged_from.set(0);
    }

    /// Starts the budget of a request. It is lower than `limits` while this replica holds memory
    /// of its own.
    #[inline]
    pub(super) fn begin_request(&mut self, state: &State, limits: &mut MemoryLimits) {
        if is_injected(Canary::ReplicaDependentBudget) {
            (limits.total_max, limits.stored_max) = (self.total_max, self.total_max);
        }
        state.budget().start(limits.stored, limits.total_max);
        if self.holds_local_memory(state) {
            state.budget().restrict(self.local_limit(state, limits.stored));
        }
        self.charged_from.set(limits.stored);
    }

    fn last_charge(&self, state: &State) -> u64 {
        state.budget().peak().saturating_sub(self.charged_from.get())
    }

    fn take_peak_charge(&mut self, state: &mut State) -> u64 {
        let earlier = core::mem::take(&mut self.earlier_charge).max(state.request.take_due_bytes());
        earlier.max(self.last_charge(state))
    }

    /// Keeps the current charge for [`Self::take_peak_charge`] before the budget starts again.
    pub(super) fn save_charge(&mut self, state: &mut State) {
        self.earlier_charge = self.take_peak_charge(state);
    }

    fn holds_local_memory(&self, state: &State) -> bool {
        state.keyspace.is_frozen()
            || state.local.lazy_free.unfreed_bytes() > 0
            || self.client_bytes > 0
    }

    /// Returns the maximum combined size of the state and a request. Above this size, replica-local
    /// memory must be released.
    fn local_limit(&mut self, state: &State, stored: u64) -> u64 {
        let snapshot = self.frozen_bytes(state) + state.keyspace.snapshot_copy_budget();
        self.stored_min = self.stored_min.min(stored);
        let parts = state.gateways.partial_bytes();
        let without_snapshot = self.total_max.saturating_sub(snapshot);
        let limit = without_snapshot.max(self.stored_min + SNAPSHOT_TOLERANCE_BYTES);
        limit.saturating_sub(state.local.lazy_free.unfreed_bytes() + self.client_bytes + parts)
    }

    fn frozen_bytes(&self, state: &State) -> u64 {
        let rows = self.snapshot_encoder.as_ref().map_or(0, |it| it.retained_row_bytes(state));
        state.keyspace.frozen_bytes() + rows
    }

    fn abandon_snapshot(&mut self, state: &mut State) {
        self.snapshot_encoder = None;
        state.thaw();
    }

    fn abandon_snapshot_for_memory(&mut self, state: &mut State) {
        self.abandoned_snapshots += 1;
        self.abandon_snapshot(state);
    }

    /// Lets the snapshot in progress use half of the free memory for copy-on-write until its next
    /// step.
    fn renew_snapshot_allowance(&mut self, state: &mut State) {
        let stored = state.stored_bytes();
        self.stored_min = stored;
        let free = self.total_max.saturating_sub(stored + self.frozen_bytes(state));
        state.set_snapshot_copy_budget((free / 2).max(SNAPSHOT_COPIES_BYTES_MIN));
    }

    /// Releases replica-local memory until there is room for `bytes` additional bytes.
    pub(super) fn release_local_memory_for(
        &mut self,
        state: &mut State,
        bytes: u64,
        sink: &mut dyn Sink,
    ) {
        let stored = state.stored_bytes();
        while self.holds_local_memory(state) && stored + bytes > self.local_limit(state, stored) {
            self.release_local_memory(state, stored + bytes, sink);
        }
    }

    /// Releases replica-local memory, cheapest first. `bytes` is the total that the state and the
    /// request need. Call this again if they still do not fit.
    pub(super) fn release_local_memory(
        &mut self,
        state: &mut State,
        bytes: u64,
        sink: &mut dyn Sink,
    ) {
        let client_bytes = self.client_bytes;
        if state.local.lazy_free.unfreed_bytes() > 0 {
            // Freeing everything can take seconds. The request may need more than it has asked for.
            let stored = state.stored_bytes();
            let wanted = bytes.saturating_add(bytes.saturating_sub(stored));
            while !state.local.lazy_free.step(FREED_KEYS_PER_CHECK)
                && wanted > self.local_limit(state, stored)
            {}
            // A failed attempt can leave values to free, so freeing alone could repeat forever.
            if bytes <= self.local_limit(state, stored) {
                return;
            }
        }
        if state.keyspace.is_frozen() {
            self.abandon_snapshot_for_memory(state);
        } else if client_bytes > 0 {
            let remaining = sink.recall_memory(bytes + state.gateways.partial_bytes());
            // The request must run even if the node could not free anything.
            self.client_bytes = if remaining < client_bytes { remaining } else { 0 };
        }
    }
}

/// Runs a read that may allocate `bytes_max` bytes, and keeps the budget of the running request
/// unchanged. `earlier` is the number of bytes still held by earlier reads in the same transaction.
///
/// # Errors
/// The read exceeded its budget.
pub(super) fn within_read_budget<T>(
    state: &mut State,
    bytes_max: u64,
    earlier: u64,
    read: impl FnOnce(&mut State) -> Result<T>,
) -> Result<T> {
    let (request, held) = (Budget::clone(state.budget()), state.held_bytes());
    state.budget().start(held, held.saturating_add(bytes_max));
    state.budget().try_reserve(earlier as usize);
    let outcome = read(state);
    let is_exceeded = state.budget().is_exceeded();
    if is_exceeded {
        // A transaction pays for a read by the size of its reply, but this reply is discarded.
        state.work().write(state.budget().peak().saturating_sub(held + earlier) as usize);
    }
    state.budget().resume(&request);
    if is_exceeded { Err(READ_TOO_LARGE) } else { outcome }
}

impl StateMachine {
    /// Sets this node's memory limit in bytes. The limit covers the state, one request and any
    /// snapshot in progress. If a request needs memory that a snapshot holds, the snapshot is
    /// abandoned. The limit is not replicated and does not survive a restore.
    pub const fn limit_memory(&mut self, bytes: u64) {
        self.memory.total_max = bytes;
    }

    /// Sets how many bytes of the memory limit (see [`Self::limit_memory`]) this node's clients
    /// currently use. If a request needs that memory, [`Sink::recall_memory`] is called first.
    pub const fn set_client_memory(&mut self, bytes: u64) {
        self.memory.client_bytes = bytes;
    }

    /// Returns the number of snapshots abandoned to free memory since the last completed snapshot.
    /// If the count keeps growing, the caller should stop applying entries until a snapshot
    /// completes.
    pub const fn abandoned_snapshots(&self) -> u32 {
        self.memory.abandoned_snapshots
    }

    /// Returns the peak memory charged to the last request or read, in bytes. Memory that the state
    /// already held is not included.
    pub fn last_charge(&self) -> u64 {
        self.memory.last_charge(&self.state)
    }

    /// Like [`Self::last_charge`], but returns the highest charge among a request, its retries, the
    /// waiters that it served and the work between requests. Call this after each request.
    pub fn take_peak_charge(&mut self) -> u64 {
        self.memory.take_peak_charge(&mut self.state)
    }

    /// Estimates the memory, in bytes, that is retained only because a snapshot in progress has not
    /// written the data yet.
    pub fn frozen_bytes(&self) -> u64 {
        self.memory.frozen_bytes(&self.state)
    }

    /// Abandons the snapshot in progress, if there is one.
    pub fn abandon_snapshot(&mut self) {
        self.memory.abandon_snapshot(&mut self.state);
    }

    /// Starts a snapshot of the current state, and returns its index. [`Self::step_snapshot`] then
    /// writes it incrementally while entries continue to be applied. Any snapshot that is already
    /// in progress is abandoned.
    pub fn begin_snapshot(&mut self) -> u64 {
        self.memory.snapshot_encoder = Some(SnapshotEncoder::begin(&mut self.state));
        self.memory.renew_snapshot_allowance(&mut self.state);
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
        let Self { state, memory, .. } = self;
        if state.keyspace.has_snapshot_overflowed() {
            memory.abandon_snapshot_for_memory(state);
        }
        let step = memory.snapshot_encoder.as_mut()?.step_frozen(state, budget);
        match step {
            Err(_) => memory.abandon_snapshot(state),
            Ok((_, true)) => {
                (memory.snapshot_encoder, memory.abandoned_snapshots) = (None, 0);
            }
            Ok(_) => memory.renew_snapshot_allowance(state),
        }
        Some(step)
    }
}
