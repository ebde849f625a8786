//! Runs a request within its memory budget, as one unit that is applied completely or not at all.
//!
//! A request that exceeds the replicated limits is rolled back. Under an evicting policy the state machine evicts keys and runs it again.
//! Otherwise the request gets an `OOM` error.
//!
//! A replica also holds memory that the others may not: deleted values that are not freed yet, buffers of its clients, and old values for
//! a snapshot in progress. If only those are in the way, the replica rolls the request back, releases them, and runs it again. The
//! rollback is exact, so the outcome is the same on every replica.

use alloc::format;

use super::{Sink, StateMachine};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_planted};
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::entry::Body;
use crate::state::{Limits, Savepoint};

/// Bytes by which the state may grow between two steps of a snapshot, however much the snapshot holds. That amount is overestimated for
/// collections, which share most of their memory with the state.
const SNAPSHOT_TOLERANCE_BYTES: u64 = 4 << 20;
/// Bytes that a snapshot may always copy between two of its steps.
const SNAPSHOT_COPIES_BYTES_MIN: u64 = 1 << 20;
/// The least that is evicted for a request, so that a script that needs ever more memory runs only a few times.
const EVICTED_BYTES_MIN: u64 = 8 << 20;

const PANICKED: ReplyError =
    ReplyError::fixed("ERR internal error: the command was stopped and nothing of it was applied");
const TOO_SLOW: ReplyError = ReplyError::fixed(
    "ERR the transaction has used up its budget of instructions (script-instructions-max); it was not applied. Split it into smaller ones",
);
/// The reply to a request whose parts were discarded as they arrived.
pub(super) const REQUEST_TOO_LARGE: ReplyError = ReplyError::fixed(
    "OOM the request is too large for the available memory; it was not applied. Send smaller values or batches, delete keys, or give \
     the nodes more memory",
);
/// The reply to a read that exceeds the budget of its node.
pub(super) const READ_TOO_LARGE: ReplyError = ReplyError::fixed(
    "OOM the read needs more memory than this node has available. Ask for less at once, for example with SCAN or a range, or give the \
     node more memory",
);

/// The reply to a read that has panicked.
pub(super) const READ_PANICKED: ReplyError =
    ReplyError::fixed("ERR internal error: the command was stopped; it had nothing to apply");

/// The memory limits of this replica alone. They never change the outcome of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalLimits {
    /// The most that the state, a request and a snapshot in progress may take together.
    total_max: u64,
    /// The least that the state has held since the last step of the snapshot in progress.
    stored_min: u64,
    /// The part of `total_max` that the node's clients use at present.
    lent: u64,
    /// Snapshots that were abandoned to free memory since one was last completed.
    abandoned_snapshots: u32,
}

impl Default for LocalLimits {
    fn default() -> Self {
        Self { total_max: u64::MAX, stored_min: 0, lent: 0, abandoned_snapshots: 0 }
    }
}

impl LocalLimits {
    pub(super) const fn note_snapshot_written(&mut self) {
        self.abandoned_snapshots = 0;
    }
}

/// Why a request is rolled back, other than for memory.
#[derive(Clone, Copy, Debug)]
pub(super) enum Aborted {
    /// A command panicked.
    Panicked,
    /// A transaction has used up its budget of instructions.
    TooSlow,
}

/// One run of a request.
struct Attempt {
    limits: Limits,
    start: Savepoint,
    deliveries: usize,
}

impl StateMachine {
    /// Sets the bytes that this node has for the state, one request and a snapshot in progress together. When a request needs memory
    /// that a snapshot holds, the snapshot is abandoned. The limit is not replicated and does not survive a restore.
    pub const fn limit_memory(&mut self, bytes: u64) {
        self.local_limits.total_max = bytes;
    }

    /// Sets the part of [`Self::limit_memory`] that this node's clients use at present. A request that needs it calls
    /// [`Sink::recall_memory`] first.
    pub const fn lend_memory(&mut self, bytes: u64) {
        self.local_limits.lent = bytes;
    }

    /// Sets the bytes that a read may allocate on this node, for its reply and for temporary tables. A read that needs more gets an `OOM`
    /// error. The limit is not replicated, does not apply to scripts that all replicas run, and does not survive a restore.
    pub fn limit_reads(&self, bytes: u64) {
        self.read_bytes_max.set(bytes);
    }

    /// The most that the last request or read was charged, in bytes, in addition to what the state held before it.
    pub fn last_charge(&self) -> u64 {
        self.state.budget().peak().saturating_sub(self.charged_from.get())
    }

    /// Runs `request` and commits its changes, or rolls all of them back. `body` names keys that must not be evicted for it; without it,
    /// nothing is evicted. `request` may run several times.
    ///
    /// # Errors
    /// The request exceeded its budget, or panicked.
    #[inline]
    pub(super) fn atomically<T>(
        &mut self,
        body: Option<&Body<'_>>,
        sink: &mut dyn Sink,
        mut request: impl FnMut(&mut Self, &mut dyn Sink) -> Result<T, Aborted>,
    ) -> Result<T> {
        let mut evicted = 0;
        loop {
            let attempt = self.begin_attempt();
            let outcome = request(self, sink);
            let stored = self.state.stored_bytes();
            let fits = !self.state.budget().is_exceeded() && stored <= attempt.limits.stored_max;
            match outcome {
                Ok(outcome) if fits => {
                    self.state.commit();
                    return Ok(outcome);
                }
                outcome => self.retry(&attempt, outcome.err(), body, &mut evicted, sink)?,
            }
        }
    }

    #[inline]
    fn begin_attempt(&mut self) -> Attempt {
        self.state.assert_committed();
        let mut limits = self.state.limits();
        if is_planted(Canary::BudgetOfReplica) {
            limits.total_max = self.local_limits.total_max;
            limits.stored_max = limits.total_max;
        }
        self.state.budget().start(limits.stored, limits.total_max);
        if self.holds_local_memory() {
            let limit = self.local_limit(limits.stored);
            self.state.budget().restrict(limit);
        }
        self.charged_from.set(limits.stored);
        Attempt { limits, start: self.state.savepoint(), deliveries: self.deliveries.len() }
    }

    const fn holds_local_memory(&self) -> bool {
        self.state.holds_local_memory() || self.local_limits.lent > 0
    }

    /// The most that the state and a request may take without releasing the memory that only this replica holds.
    fn local_limit(&mut self, stored: u64) -> u64 {
        let local = &mut self.local_limits;
        local.stored_min = local.stored_min.min(stored);
        let snapshot =
            self.state.keyspace.frozen_bytes() + self.state.keyspace.snapshot_copies_left();
        let parts = self.state.gateways.partial_bytes();
        let beside_snapshot = local.total_max.saturating_sub(snapshot);
        let limit = beside_snapshot.max(local.stored_min + SNAPSHOT_TOLERANCE_BYTES);
        limit.saturating_sub(self.state.unfreed_bytes() + local.lent + parts)
    }

    /// Snapshots that were abandoned to free memory since one was last completed. If this keeps growing, the caller should stop applying
    /// entries until the next snapshot is written.
    pub const fn abandoned_snapshots(&self) -> u32 {
        self.local_limits.abandoned_snapshots
    }

    pub(super) fn abandon_snapshot_for_memory(&mut self) {
        self.local_limits.abandoned_snapshots += 1;
        self.abandon_snapshot();
    }

    /// Gives the snapshot in progress half of the free memory for copies, until its next step.
    pub(super) fn renew_snapshot_allowance(&mut self) {
        let stored = self.state.stored_bytes();
        self.local_limits.stored_min = stored;
        let free =
            self.local_limits.total_max.saturating_sub(stored + self.state.keyspace.frozen_bytes());
        self.state.allow_snapshot_copies((free / 2).max(SNAPSHOT_COPIES_BYTES_MIN));
    }

    /// Rolls a failed attempt back, and makes room for another one.
    ///
    /// # Errors
    /// Another attempt would fail as well.
    #[cold]
    fn retry(
        &mut self,
        attempt: &Attempt,
        aborted: Option<Aborted>,
        body: Option<&Body<'_>>,
        evicted: &mut u64,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let Limits { stored, stored_max, total_max } = attempt.limits;
        let (needed, grown) = (self.state.budget().needed(), self.state.stored_bytes());
        self.state.rewind(attempt.start);
        self.state.commit();
        self.state.local.script_report.clear();
        self.deliveries.truncate(attempt.deliveries);
        self.deferred.clear();
        let (shortfall, available) = match needed {
            Some(needed) if needed <= total_max => {
                self.release_local_memory(needed, sink);
                return Ok(());
            }
            Some(needed) => (needed - total_max, total_max - stored),
            None => match aborted {
                Some(Aborted::Panicked) => {
                    self.statistics.contained_panics += 1;
                    return Err(PANICKED);
                }
                Some(Aborted::TooSlow) => return Err(TOO_SLOW),
                None => (grown - stored_max, stored_max - stored),
            },
        };
        let wanted = shortfall.max(EVICTED_BYTES_MIN).max(*evicted);
        let body = body.filter(|_| self.can_evict_in_time(*evicted + shortfall));
        let freed =
            body.map_or(0, |body| self.evict_for_request(shortfall, wanted, Some(body), sink));
        *evicted += freed;
        if freed >= shortfall {
            return Ok(());
        }
        self.statistics.refused_full += 1;
        coverage::reached(Mark::OverBudget);
        Err(ReplyError::made(format!(
            "OOM the request needs more than the {} bytes of memory that are available; it was not applied. Use smaller values or \
             batches, delete keys, or give the nodes more memory",
            available + freed
        )))
    }

    /// Releases the memory that only this replica holds, as far as `bytes` more would not fit beside it.
    pub(super) fn release_local_memory_for(&mut self, bytes: u64, sink: &mut dyn Sink) {
        let stored = self.state.stored_bytes();
        while self.holds_local_memory() && stored + bytes > self.local_limit(stored) {
            self.release_local_memory(stored + bytes, sink);
        }
    }

    /// Releases one kind of memory that only this replica holds, the cheapest first, because the state and a request need `bytes`.
    fn release_local_memory(&mut self, bytes: u64, sink: &mut dyn Sink) {
        let lent = self.local_limits.lent;
        if self.state.unfreed_bytes() > 0 {
            while !self.state.reclaim(usize::MAX) {}
        } else if self.state.holds_local_memory() {
            self.abandon_snapshot_for_memory();
        } else {
            let left = sink.recall_memory(bytes + self.state.gateways.partial_bytes());
            // If the node could free nothing, the request must run all the same.
            self.local_limits.lent = if left < lent { left } else { 0 };
        }
    }

    /// Runs a read that is part of a request. Only the client's node runs it, so it uses that node's budget for reads. `earlier` is the
    /// memory that earlier reads of the same transaction still hold.
    ///
    /// # Errors
    /// The read exceeded its budget.
    pub(super) fn within_read_budget<T>(
        &mut self,
        earlier: u64,
        read: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (request, held) = (Budget::clone(self.state.budget()), self.state.held_bytes());
        self.state.budget().start(held, held.saturating_add(self.read_bytes_max.get()));
        self.state.budget().admits(earlier as usize);
        let outcome = read(self);
        let is_exceeded = self.state.budget().is_exceeded();
        self.state.budget().resume(&request);
        if is_exceeded { Err(READ_TOO_LARGE) } else { outcome }
    }
}
