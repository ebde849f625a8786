//! The memory budget of the running request.
//!
//! A command reserves memory before it allocates it. The first reservation that exceeds the limit
//! fails, and the budget remembers the failure. The state machine then discards the command's
//! result and rolls the request back, so a command that cannot return an error at that point may
//! simply stop early.
//!
//! Every amount is an estimate that depends only on the state and the request, never on capacities
//! or addresses. All replicas therefore agree on whether a write fits.

use alloc::vec::Vec;
use core::cell::Cell;

use super::error::{ReplyError, Result};
use super::reply::Reply;

/// The size of one reply element in bytes, excluding its contents.
pub const REPLY_BYTES: usize = 32;
/// The allocator's overhead per allocation, in bytes.
pub const ALLOCATION_BYTES: usize = 24;
/// A collection's overhead per element, in bytes.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// Bytes copied by one edit of a tree that is shared with the undo list: one leaf, plus a fraction
/// of its ancestors.
pub(crate) const EDIT_BYTES: usize = 1280;

/// How many copies of a key's name can exist while the key expires, is evicted or gets a job back.
pub(crate) const NAME_COPIES: usize = 5;
/// The memory that work between requests may use for one item. It is less
/// than the part of the headroom that stored data cannot take (`state/memory.rs`).
const DUE_BYTES_MAX: usize = 5 << 20;

/// Returns the memory that an item holds in reserve while it is stored, if work between requests needs
/// `bytes` to handle the item. Such work cannot fail, so the request that stores the item pays for it.
#[inline]
pub(crate) const fn reserved_in_advance(bytes: usize) -> usize {
    bytes.saturating_sub(DUE_BYTES_MAX)
}

const _: () = assert!(size_of::<Reply<'_>>() <= REPLY_BYTES);

/// Tracks the memory usage of the running request against a limit. Nothing fits into the
/// default budget until [`Self::start`] gives it a limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget {
    /// The limit on the sum of `held` and `reserved`.
    limit: Cell<u64>,
    /// The limit shared by all replicas. `limit` may be lower if this replica would first have to
    /// free some of its node-local memory.
    shared_limit: Cell<u64>,
    /// The size in bytes of the state and the undo list when the running command began.
    held: Cell<u64>,
    /// Bytes reserved by the running command and by the enclosing script or transaction.
    reserved: Cell<u64>,
    /// The total that the first failed reservation would have reached, or 0 if none has failed.
    needed: Cell<u64>,
    /// The error of a request that has failed for another reason than too little memory.
    failure: Cell<Option<&'static str>>,
    /// The highest total at the end of a command.
    peak: Cell<u64>,
}

/// The reservations that existed before a command began. They remain in place after the command
/// ends.
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub(crate) struct OuterReservations(u64);

impl Budget {
    /// The error for a failed reservation. The state machine replaces it with a message that
    /// includes the amounts.
    pub(crate) const EXCEEDED: ReplyError = ReplyError::from_static(
        "OOM the command needs more memory than is available; it was not applied",
    );

    /// Creates a budget for loading a snapshot or converting a file. Code that applies log entries may
    /// use it only to count memory that is [`reserved_in_advance`]. A test in `.ci/style`
    /// lists the callers.
    pub(crate) fn unlimited() -> Self {
        let budget = Self::default();
        budget.start(0, u64::MAX);
        budget
    }

    /// Starts a request. `held` is the current size of the state in bytes, and total usage may grow
    /// to `limit`.
    #[inline]
    pub(crate) fn start(&self, held: u64, limit: u64) {
        self.limit.set(limit);
        self.shared_limit.set(limit);
        self.held.set(held);
        self.reserved.set(0);
        self.needed.set(0);
        self.failure.set(None);
        self.peak.set(held);
    }

    /// Changes the limit of a search that runs in steps, which has a budget of its own.
    pub(crate) fn set_limit(&self, limit: u64) {
        self.limit.set(limit);
        self.shared_limit.set(limit);
    }

    /// Returns the bytes that are reserved.
    pub(crate) const fn reserved(&self) -> u64 {
        self.reserved.get()
    }

    /// Lowers the limit of the request on this replica only.
    pub(crate) fn restrict(&self, limit: u64) {
        self.limit.set(self.limit.get().min(limit));
    }

    /// Resumes a request from `saved`, an earlier clone of this budget.
    pub(crate) fn resume(&self, saved: &Self) {
        let inner_peak = self.peak();
        self.limit.set(saved.limit.get());
        self.shared_limit.set(saved.shared_limit.get());
        self.held.set(saved.held.get());
        self.reserved.set(saved.reserved.get());
        self.needed.set(saved.needed.get());
        self.failure.set(saved.failure.get());
        self.peak.set(saved.peak.get().max(inner_peak));
    }

    /// Starts a command of the request.
    #[inline]
    pub(crate) fn enter(&self) -> OuterReservations {
        OuterReservations(self.reserved.get())
    }

    /// Ends a command and releases its reservations. `held` now includes any memory that the
    /// command kept.
    ///
    /// # Errors
    /// A reservation has failed, or `held` is over the limit.
    #[inline]
    pub(crate) fn leave(&self, enclosing: OuterReservations, held: u64) -> Result<()> {
        debug_assert!(
            self.reserved.get() >= enclosing.0,
            "a command releases only its own reservations"
        );
        debug_assert!(
            self.limit.get() <= self.shared_limit.get(),
            "a replica can only lower the shared limit"
        );
        if self.is_exceeded() {
            return Err(Self::EXCEEDED);
        }
        self.peak.set(self.peak());
        self.reserved.set(enclosing.0);
        self.held.set(held);
        self.reserve(0)
    }

    /// Returns the bytes that can still be reserved, ignoring this replica's local restriction.
    pub(crate) const fn available(&self) -> u64 {
        self.shared_limit.get().saturating_sub(self.held.get() + self.reserved.get())
    }

    /// Releases bytes that the running command has reserved.
    pub(crate) fn release(&self, bytes: usize) {
        self.peak.set(self.peak());
        let reserved = self.reserved.get().checked_sub(bytes as u64);
        self.reserved.set(reserved.expect("only reserved bytes are released"));
    }

    /// Runs `operation`, and then releases the bytes that it has reserved.
    pub(crate) fn temporarily<T>(&self, operation: impl FnOnce() -> T) -> T {
        let before = self.reserved.get();
        let outcome = operation();
        self.release((self.reserved.get() - before) as usize);
        outcome
    }

    /// Reserves `bytes` until the command ends, and returns whether they fit.
    #[inline]
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let reserved = self.reserved.get().saturating_add(bytes as u64);
        let total = self.held.get().saturating_add(reserved);
        if self.is_exceeded() {
            return false;
        }
        if total > self.limit.get() {
            self.needed.set(total);
            return false;
        }
        self.reserved.set(reserved);
        true
    }

    /// Returns whether `bytes` would fit, without reserving them.
    pub(crate) const fn would_fit(&self, bytes: usize) -> bool {
        (self.held.get() + self.reserved.get()).saturating_add(bytes as u64) <= self.limit.get()
    }

    /// Reserves `bytes` until the command ends.
    #[inline]
    pub(crate) fn reserve(&self, bytes: usize) -> Result<()> {
        if self.try_reserve(bytes) { Ok(()) } else { Err(Self::EXCEEDED) }
    }

    /// Reserves `count` items of `bytes` each.
    #[inline]
    pub(crate) fn reserve_each(&self, count: usize, bytes: usize) -> Result<()> {
        self.reserve(count.saturating_mul(bytes))
    }

    /// Returns whether a temporary allocation of `bytes` fits. The caller frees it before the next
    /// reservation.
    pub(crate) fn try_reserve_temporary(&self, bytes: usize) -> bool {
        let before = self.reserved.get();
        let fits = self.try_reserve(bytes);
        self.peak.set(self.peak());
        self.reserved.set(before);
        fits
    }

    /// Returns whether there is enough memory to look up `member` in a collection. The lookup
    /// copies `member` into a search key.
    pub(crate) fn try_reserve_lookup(&self, member: &[u8]) -> bool {
        self.try_reserve_temporary(member.len())
    }

    /// Reserves memory for `copies` copies of a collection element of `length` bytes, and returns
    /// whether they fit.
    pub(crate) fn try_reserve_element(&self, length: usize, copies: usize) -> bool {
        // The collection first builds the entry in a buffer.
        self.try_reserve(copies * (length + ELEMENT_BYTES))
            && self.try_reserve_temporary(2 * length)
    }

    /// Reserves memory for a reply element that holds a copy of `bytes`, and returns whether it
    /// fits.
    pub(crate) fn try_reserve_copy(&self, bytes: &[u8]) -> bool {
        self.try_reserve(bytes.len() + ALLOCATION_BYTES + 2 * REPLY_BYTES)
    }

    /// Collects the elements of a reply until the budget is exceeded. The caller reserves memory
    /// for their contents.
    pub(crate) fn collect<'a>(&self, elements: impl Iterator<Item = Reply<'a>>) -> Vec<Reply<'a>> {
        elements.take_while(|_| self.try_reserve(REPLY_BYTES)).collect()
    }

    /// Copies the bytes that a reply borrows. Returns nil if the copies do not fit.
    pub(crate) fn to_owned_reply(&self, reply: Reply<'_>) -> Reply<'static> {
        if self.try_reserve(reply.borrowed_bytes()) { reply.into_owned() } else { Reply::Nil }
    }

    /// Fails the request because it takes too much work.
    pub(crate) fn run_out_of_time(&self) {
        self.fail_with(
            "ERR updating the search indexes exceeds the limit of about two seconds of work; the \
             request was not applied. Write less at once, or drop some of the indexes that cover \
             these keys",
        );
    }

    /// Fails the request like a reservation that can never fit, but with this error.
    pub(crate) fn fail_with(&self, error: &'static str) {
        if !self.is_exceeded() {
            self.needed.set(u64::MAX);
            self.failure.set(Some(error));
        }
    }

    /// Returns the error that [`Self::fail_with`] has set.
    pub(crate) const fn failure(&self) -> Option<&'static str> {
        self.failure.get()
    }

    /// Whether a reservation of this request has failed.
    #[inline]
    pub(crate) fn is_exceeded(&self) -> bool {
        self.needed.get() > 0
    }

    /// Returns the total that the first failed reservation would have reached.
    #[inline]
    pub(crate) fn needed(&self) -> Option<u64> {
        Some(self.needed.get()).filter(|needed| *needed > 0)
    }

    /// The highest total that this request has reached.
    pub(crate) fn peak(&self) -> u64 {
        self.peak.get().max(self.held.get() + self.reserved.get())
    }
}

/// Reserves capacity for `additional` bytes. The capacity grows by an eighth instead of doubling,
/// so large buffers waste little space.
pub(crate) fn grow(bytes: &mut Vec<u8>, additional: usize) {
    if bytes.capacity() - bytes.len() < additional {
        bytes.reserve_exact(additional.max(spare_bytes(bytes.len())));
    }
}

/// Returns the spare capacity that [`grow`] may add to a buffer of `length` bytes.
pub(crate) const fn spare_bytes(length: usize) -> usize {
    length / 8
}
