//! Runs a request atomically within its memory budget.
//!
//! A request that exceeds the replicated limits is rolled back. A script or a removal runs again with
//! a reserve, because it may free memory. If the request still does not fit and the policy allows
//! eviction, the state machine evicts keys and retries it. That is rare, because a gateway waits for
//! room if it can tell the size of a request. Otherwise the request fails with an `OOM` error.
//!
//! Each replica also holds memory of its own (`local_memory.rs`). If the request would fit without
//! that memory, the replica rolls the request back, releases the memory and retries. The rollback
//! is exact, so the outcome is the same on every replica.

use alloc::format;

use super::Executor;
use super::eviction::{argument_bytes, can_evict_in_time, evict_for_request, may_free_memory};
use super::handler::AbortReason;
use super::request_memory::RequestMemory;
use crate::base::cost::EXCESS_MAX;
use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::commands::lookup;
use crate::entry::RequestBody;
use crate::shard::Rejection;
use crate::spec::Flags;
use crate::state::{MemoryLimits, Savepoint};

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
/// The reply to a read that panicked.
pub(super) const READ_PANICKED: ReplyError =
    ReplyError::from_static("ERR internal error: the read was aborted; nothing was changed");

/// Returns whether the command with this name only deletes keys, and may therefore use
/// [`crate::state::memory::deletion_bytes_max`].
pub fn only_deletes(name: &[u8]) -> bool {
    lookup(name).is_some_and(|spec| spec.flags.contains(Flags::ONLY_DELETES))
}

/// One attempt to run a request.
struct Attempt {
    limits: MemoryLimits,
    start: Savepoint,
    /// The size of the keys and indexes before the request.
    data_bytes: u64,
}

/// What the earlier attempts of a request have done to make it fit.
#[derive(Default)]
struct Retries {
    evicted_bytes: u64,
    has_reserve: bool,
}

impl Executor<'_> {
    /// Runs `request` and either commits or rolls back all of its changes. `request` may be called
    /// several times. Keys named in `body` are never evicted to make room. If `body` is `None`,
    /// nothing is evicted.
    ///
    /// # Errors
    /// The request exceeded its budget, panicked, or needs a slot that this shard does not serve.
    #[inline]
    pub(super) fn atomically<T>(
        &mut self,
        body: Option<&RequestBody<'_>>,
        mut request: impl FnMut(&mut Self) -> Result<T, AbortReason>,
    ) -> Result<T, Rejection> {
        let mut retries = Retries::default();
        loop {
            let attempt = self.begin_attempt(body, &retries);
            let outcome = request(self);
            // A cache keeps the result even if the data grew, because the leader evicts the excess.
            let misuses_reserve = retries.has_reserve
                && !self.state.evicts()
                && self.state.charged_bytes() > attempt.data_bytes;
            let fits = !self.state.budget().is_exceeded()
                && self.state.stored_bytes() <= attempt.limits.stored_max
                && !misuses_reserve;
            match outcome {
                Ok(outcome) if fits => {
                    self.state.commit();
                    if self.state.request.time.is_read() {
                        self.state.advance_time();
                    }
                    return Ok(outcome);
                }
                outcome => self.prepare_retry(&attempt, outcome.err(), body, &mut retries)?,
            }
            self.state.request.is_script_exhausted = false;
        }
    }

    #[inline]
    fn begin_attempt(&mut self, body: Option<&RequestBody<'_>>, retries: &Retries) -> Attempt {
        self.state.assert_committed();
        self.state.request.time.begin_attempt();
        let mut limits = self.state.limits();
        if self.state.gateways.partial_bytes() > 0
            && let Some(RequestBody::Command(call)) = body
            && call.arguments().next().is_some_and(only_deletes)
        {
            limits.total_max = limits.total_max.saturating_add(self.state.deletion_bytes_max());
        } else if retries.has_reserve {
            limits.total_max += self.state.reserve_bytes();
        }
        self.memory.begin_request(self.state, &mut limits);
        if let Some((_, bytes)) = self.state.request.expanded {
            self.state.budget().try_reserve(bytes);
        }
        Attempt { limits, start: self.state.savepoint(), data_bytes: self.state.charged_bytes() }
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
        Retries { evicted_bytes: evicted, has_reserve }: &mut Retries,
    ) -> Result<(), Rejection> {
        let MemoryLimits { stored, stored_max, total_max } = attempt.limits;
        let (needed, grown) = (self.state.budget().needed(), self.state.stored_bytes());
        let failure = self.state.budget().failure();
        self.memory.save_charge(self.state);
        self.state.rewind(attempt.start);
        self.state.commit();
        self.state.local.script_report.clear();
        self.deferred.clear();
        let reserve = if *has_reserve { self.state.reserve_bytes() } else { 0 };
        let (shortfall, available) = match needed {
            Some(_) if let Some(error) = failure => {
                return Err(ReplyError::from_static(error).into());
            }
            Some(needed) if needed <= total_max => {
                self.memory.release_local_memory(self.state, needed, self.sink);
                return Ok(());
            }
            Some(_)
                if !*has_reserve
                    && self.state.reserve_bytes() > 0
                    && body.is_some_and(may_free_memory) =>
            {
                *has_reserve = true;
                return Ok(());
            }
            // The reserve shrinks as memory is freed, so eviction has to replace all of it.
            Some(needed) => (needed - total_max + reserve, total_max - stored),
            None => match aborted {
                Some(AbortReason::Panicked) => {
                    self.state.local.counters.contained_panics += 1;
                    return Err(PANICKED.into());
                }
                Some(AbortReason::InstructionLimit) => {
                    return Err(INSTRUCTION_LIMIT_EXCEEDED.into());
                }
                Some(AbortReason::NotServed(slot)) => return Err(Rejection::NotServed(slot)),
                Some(AbortReason::OutOfMemory) | None if grown > stored_max => {
                    (grown - stored_max, stored_max - stored)
                }
                Some(AbortReason::OutOfMemory) | None => (reserve, total_max - reserve - stored),
            },
        };
        let target_min = if needed.is_some() { EVICTED_BYTES_MIN.max(*evicted) } else { 0 };
        let target = shortfall.max(target_min);
        let body = body.filter(|body| {
            RequestMemory::of(self.state, body, argument_bytes(body)).is_some()
                && can_evict_in_time(self.state, evicted.saturating_add(shortfall))
        });
        let start = self.state.work().mark();
        let freed = body.map_or(0, |body| {
            let bytes = argument_bytes(body);
            evict_for_request(self.state, bytes, shortfall, target, Some(body), self.sink)
        });
        // Once an eviction has used up its work, the request gets no further one.
        *evicted =
            if self.state.work().is_below(start, EXCESS_MAX) { *evicted + freed } else { u64::MAX };
        if freed >= shortfall {
            return Ok(());
        }
        self.state.local.counters.rejected_oom += 1;
        coverage::reached(Mark::OverBudget);
        Err(out_of_memory(available + freed).into())
    }
}

fn out_of_memory(available_bytes: u64) -> ReplyError {
    ReplyError::new(format!(
        "OOM the request needs more than the {available_bytes} bytes of memory that are available; it \
         was not applied. Use smaller values or batches, delete keys, or give the nodes more memory"
    ))
}
