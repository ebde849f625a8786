//! Runs a request atomically within its memory budget.
//!
//! A request that exceeds the replicated limits is rolled back. If the policy allows eviction, the
//! state machine evicts keys and retries the request. Otherwise the request fails with an `OOM`
//! error.
//!
//! Each replica also holds memory of its own: deleted values that have not been freed yet, client
//! buffers, and old values retained for a snapshot in progress. If the request would fit without
//! this replica-local memory, the replica rolls the request back, releases the memory and retries.
//! The rollback is exact, so the outcome is the same on every replica.

use alloc::format;

use super::{Sink, StateMachine};
use crate::base::budget::Budget;
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::EXCESS_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::commands::lookup;
use crate::entry::RequestBody;
use crate::spec::Flags;
use crate::state::gateways::PART_COPIES;
use crate::state::{MemoryLimits, Savepoint};
use crate::txn::temporary_bytes_min;

const TOO_MUCH_INDEXING: ReplyError = ReplyError::from_static(
    "ERR updating the search indexes exceeds the limit of about two seconds of work; the request was \
     not applied. Write less at once, or drop some of the indexes that cover these keys",
);

/// The state may always grow by this many bytes between two snapshot steps, no matter how much
/// memory the snapshot retains. The snapshot's memory usage is overestimated for collections,
/// because they share most of their memory with the live state.
const SNAPSHOT_TOLERANCE_BYTES: u64 = 4 << 20;
/// The minimum number of bytes that a snapshot may copy between two steps.
const SNAPSHOT_COPIES_BYTES_MIN: u64 = 1 << 20;
/// The minimum number of bytes to evict for a request. This limits the retries of a script whose
/// memory use keeps growing.
const EVICTED_BYTES_MIN: u64 = 8 << 20;

const PANICKED: ReplyError =
    ReplyError::from_static("ERR internal error: the command was aborted and not applied");
const INSTRUCTION_LIMIT_EXCEEDED: ReplyError = ReplyError::from_static(
    "ERR the transaction exceeded its budget of instructions (script-instructions-max); it was \
     not applied. Split it into smaller transactions",
);
/// The reply to a multipart request that was too large to buffer.
pub(super) const REQUEST_TOO_LARGE: ReplyError = ReplyError::from_static(
    "OOM the request is too large for the available memory; it was not applied. Send smaller values or batches, delete keys, or give \
     the nodes more memory",
);
/// The reply to a read that exceeds the node's memory budget.
pub(super) const READ_TOO_LARGE: ReplyError = ReplyError::from_static(
    "OOM the read needs more memory than this node has available. Read less at a time, for \
     example with SCAN or a range, or give the node more memory",
);

/// The reply to a read that panicked.
pub(super) const READ_PANICKED: ReplyError =
    ReplyError::from_static("ERR internal error: the read was aborted; nothing was changed");

/// This replica's local memory limits. They never change the outcome of a write.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalLimits {
    /// The maximum combined size of the state, a request and a snapshot in progress.
    total_max: u64,
    /// The state's low-water mark, in bytes, since the last snapshot step.
    stored_min: u64,
    /// The part of `total_max` that the node's clients currently use.
    client_bytes: u64,
    /// The number of snapshots abandoned to free memory since the last completed snapshot.
    abandoned_snapshots: u32,
}

impl Default for LocalLimits {
    fn default() -> Self {
        Self { total_max: u64::MAX, stored_min: 0, client_bytes: 0, abandoned_snapshots: 0 }
    }
}

impl LocalLimits {
    pub(super) const fn note_snapshot_written(&mut self) {
        self.abandoned_snapshots = 0;
    }
}

/// The reasons for rolling back a request, other than running out of memory.
#[derive(Clone, Copy, Debug)]
pub(super) enum AbortReason {
    /// A command panicked.
    Panicked,
    /// A transaction exceeded its instruction budget.
    InstructionLimit,
}

/// Returns whether the command with this name only deletes keys, and may therefore use
/// [`crate::state::memory::deletion_bytes_max`].
pub fn only_deletes(name: &[u8]) -> bool {
    lookup(name).is_some_and(|spec| spec.flags.contains(Flags::ONLY_DELETES))
}

/// Returns the least memory that a write of `request_bytes` needs in order to run, if it has the
/// given command name and an argument of `argument_bytes`. Returns `None` if the command is unknown
/// or only reads.
pub fn request_bytes_min(name: &[u8], request_bytes: usize, argument_bytes: usize) -> Option<u64> {
    let spec = lookup(name).filter(|spec| spec.handler.is_write())?;
    let temporary = temporary_bytes_min(spec, argument_bytes);
    Some((PART_COPIES + 1) * request_bytes as u64 + temporary as u64)
}

/// One attempt to run a request.
struct Attempt {
    limits: MemoryLimits,
    start: Savepoint,
    deliveries: usize,
}

impl StateMachine {
    /// Sets this node's memory limit in bytes. The limit covers the state, one request and any
    /// snapshot in progress. If a request needs memory that a snapshot holds, the snapshot is
    /// abandoned. The limit is not replicated and does not survive a restore.
    pub const fn limit_memory(&mut self, bytes: u64) {
        self.local_limits.total_max = bytes;
    }

    /// Sets how many bytes of the memory limit (see [`Self::limit_memory`]) this node's clients
    /// currently use. If a request needs that memory, [`Sink::recall_memory`] is called first.
    pub const fn set_client_memory(&mut self, bytes: u64) {
        self.local_limits.client_bytes = bytes;
    }

    /// Sets how many bytes a read may allocate on this node for its reply and temporary tables. A
    /// read that needs more fails with an `OOM` error. The limit is not replicated and does not
    /// survive a restore. It does not apply to scripts that run on all replicas.
    pub fn limit_reads(&self, bytes: u64) {
        self.read_bytes_max.set(bytes);
    }

    /// Returns the peak memory charged to the last request or read, in bytes. Memory that the state
    /// already held is not included.
    pub fn last_charge(&self) -> u64 {
        self.state.budget().peak().saturating_sub(self.charged_from.get())
    }

    /// Like [`Self::last_charge`], but returns the highest charge among a request, its retries, the
    /// waiters that it served and the work between requests. Call this after each request.
    pub fn take_peak_charge(&mut self) -> u64 {
        let earlier = core::mem::take(&mut self.earlier_charge).max(self.state.take_due_bytes());
        earlier.max(self.last_charge())
    }

    /// Keeps the current charge for [`Self::take_peak_charge`] before the budget starts again.
    pub(super) fn save_charge(&mut self) {
        self.earlier_charge = self.take_peak_charge();
    }

    /// Runs `request` and either commits or rolls back all of its changes. `request` may be called
    /// several times. Keys named in `body` are never evicted to make room. If `body` is `None`,
    /// nothing is evicted.
    ///
    /// # Errors
    /// The request exceeded its budget or panicked.
    #[inline]
    pub(super) fn atomically<T>(
        &mut self,
        body: Option<&RequestBody<'_>>,
        sink: &mut dyn Sink,
        mut request: impl FnMut(&mut Self, &mut dyn Sink) -> Result<T, AbortReason>,
    ) -> Result<T> {
        let mut evicted = 0;
        loop {
            let attempt = self.begin_attempt(body);
            let outcome = request(self, sink);
            let stored = self.state.stored_bytes();
            let fits = !self.state.budget().is_exceeded() && stored <= attempt.limits.stored_max;
            match outcome {
                Ok(outcome) if fits => {
                    self.state.commit();
                    return Ok(outcome);
                }
                outcome => self.prepare_retry(&attempt, outcome.err(), body, &mut evicted, sink)?,
            }
            self.state.replace_script_exhausted(false);
        }
    }

    #[inline]
    fn begin_attempt(&mut self, body: Option<&RequestBody<'_>>) -> Attempt {
        self.state.assert_committed();
        let mut limits = self.state.limits();
        if self.state.gateways.partial_bytes() > 0
            && let Some(RequestBody::Command(call)) = body
            && call.arguments().next().is_some_and(only_deletes)
        {
            limits.total_max = limits.total_max.saturating_add(self.state.deletion_bytes_max());
        }
        if is_injected(Canary::ReplicaDependentBudget) {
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
        self.state.holds_local_memory() || self.local_limits.client_bytes > 0
    }

    /// Returns the maximum combined size of the state and a request. Above this size, replica-local
    /// memory must be released.
    fn local_limit(&mut self, stored: u64) -> u64 {
        let snapshot = self.frozen_bytes() + self.state.keyspace.snapshot_copy_budget();
        let local = &mut self.local_limits;
        local.stored_min = local.stored_min.min(stored);
        let parts = self.state.gateways.partial_bytes();
        let without_snapshot = local.total_max.saturating_sub(snapshot);
        let limit = without_snapshot.max(local.stored_min + SNAPSHOT_TOLERANCE_BYTES);
        limit.saturating_sub(self.state.unfreed_bytes() + local.client_bytes + parts)
    }

    /// Returns the number of snapshots abandoned to free memory since the last completed snapshot.
    /// If the count keeps growing, the caller should stop applying entries until a snapshot
    /// completes.
    pub const fn abandoned_snapshots(&self) -> u32 {
        self.local_limits.abandoned_snapshots
    }

    pub(super) fn abandon_snapshot_for_memory(&mut self) {
        self.local_limits.abandoned_snapshots += 1;
        self.abandon_snapshot();
    }

    /// Lets the snapshot in progress use half of the free memory for copy-on-write until its next
    /// step.
    pub(super) fn renew_snapshot_allowance(&mut self) {
        let stored = self.state.stored_bytes();
        self.local_limits.stored_min = stored;
        let free = self.local_limits.total_max.saturating_sub(stored + self.frozen_bytes());
        self.state.set_snapshot_copy_budget((free / 2).max(SNAPSHOT_COPIES_BYTES_MIN));
    }

    /// Rolls back a failed attempt and frees memory for a retry.
    ///
    /// # Errors
    /// Fails if a retry could not succeed either.
    #[cold]
    fn prepare_retry(
        &mut self,
        attempt: &Attempt,
        aborted: Option<AbortReason>,
        body: Option<&RequestBody<'_>>,
        evicted: &mut u64,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let MemoryLimits { stored, stored_max, total_max } = attempt.limits;
        let (needed, grown) = (self.state.budget().needed(), self.state.stored_bytes());
        let is_out_of_time = self.state.budget().is_out_of_time();
        self.save_charge();
        self.state.rewind(attempt.start);
        self.state.commit();
        self.state.local.script_report.clear();
        self.deliveries.truncate(attempt.deliveries);
        self.deferred.clear();
        let (shortfall, available) = match needed {
            Some(_) if is_out_of_time => return Err(TOO_MUCH_INDEXING),
            Some(needed) if needed <= total_max => {
                self.release_local_memory(needed, sink);
                return Ok(());
            }
            Some(needed) => (needed - total_max, total_max - stored),
            None => match aborted {
                Some(AbortReason::Panicked) => {
                    self.statistics.contained_panics += 1;
                    return Err(PANICKED);
                }
                Some(AbortReason::InstructionLimit) => return Err(INSTRUCTION_LIMIT_EXCEEDED),
                None => (grown - stored_max, stored_max - stored),
            },
        };
        let target = shortfall.max(EVICTED_BYTES_MIN).max(*evicted);
        let body = body.filter(|_| self.can_evict_in_time(evicted.saturating_add(shortfall)));
        let start = self.state.work().mark();
        let freed = body.map_or(0, |body| {
            let bytes = super::eviction::argument_bytes(body);
            self.evict_for_request(bytes, shortfall, target, Some(body), sink)
        });
        // Once an eviction has used up its work, the request gets no further one.
        *evicted =
            if self.state.work().is_below(start, EXCESS_MAX) { *evicted + freed } else { u64::MAX };
        if freed >= shortfall {
            return Ok(());
        }
        self.statistics.rejected_oom += 1;
        coverage::reached(Mark::OverBudget);
        Err(ReplyError::new(format!(
            "OOM the request needs more than the {} bytes of memory that are available; it was not applied. Use smaller values or \
             batches, delete keys, or give the nodes more memory",
            available + freed
        )))
    }

    /// Releases replica-local memory until there is room for `bytes` additional bytes.
    pub(super) fn release_local_memory_for(&mut self, bytes: u64, sink: &mut dyn Sink) {
        let stored = self.state.stored_bytes();
        while self.holds_local_memory() && stored + bytes > self.local_limit(stored) {
            self.release_local_memory(stored + bytes, sink);
        }
    }

    /// Releases one kind of replica-local memory, cheapest first. `bytes` is the total that the
    /// state and the request need.
    fn release_local_memory(&mut self, bytes: u64, sink: &mut dyn Sink) {
        let client_bytes = self.local_limits.client_bytes;
        if self.state.unfreed_bytes() > 0 {
            while !self.state.reclaim(usize::MAX) {}
        } else if self.state.holds_local_memory() {
            self.abandon_snapshot_for_memory();
        } else {
            let remaining = sink.recall_memory(bytes + self.state.gateways.partial_bytes());
            // The request must run even if the node could not free anything.
            self.local_limits.client_bytes = if remaining < client_bytes { remaining } else { 0 };
        }
    }

    /// Runs a read that is part of a request. The read runs only on the client's node, so it is
    /// charged to that node's read budget. `earlier` is the number of bytes still held by earlier
    /// reads in the same transaction.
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
        self.state.budget().try_reserve(earlier as usize);
        let outcome = read(self);
        let is_exceeded = self.state.budget().is_exceeded();
        if is_exceeded {
            // A transaction pays for a read by the size of its reply, but this reply is discarded.
            self.state
                .work()
                .write(self.state.budget().peak().saturating_sub(held + earlier) as usize);
        }
        self.state.budget().resume(&request);
        if is_exceeded { Err(READ_TOO_LARGE) } else { outcome }
    }
}
