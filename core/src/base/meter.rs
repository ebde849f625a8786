//! Limits the work and the memory of an operation whose cost cannot be computed in advance, such as
//! evaluating a JSON path or a search query.

use core::cell::Cell;

use super::budget::Budget;
use super::cost::{EXCESS_MAX, Work};
use super::error::{ReplyError, Result};

const TOO_MUCH_WORK: ReplyError = ReplyError::from_static(
    "ERR the command exceeds the limit of about two seconds of work, or twenty for a search that \
     runs in steps; it was not applied. Use a simpler JSON path or a more selective query",
);

/// Charges an operation to the budget and the work counter of its request.
pub(crate) struct Meter<'a> {
    budget: &'a Budget,
    work: &'a Work,
    work_left: Cell<u64>,
}

impl<'a> Meter<'a> {
    /// Creates a meter that allows about two seconds of work.
    pub(crate) const fn new(budget: &'a Budget, work: &'a Work) -> Self {
        Self::with_limit(budget, work, EXCESS_MAX)
    }

    /// Creates a meter that allows `work_max` units of work (see [`super::cost`]).
    pub(crate) const fn with_limit(budget: &'a Budget, work: &'a Work, work_max: u64) -> Self {
        Self { budget, work, work_left: Cell::new(work_max) }
    }

    /// Counts units of work.
    ///
    /// # Errors
    /// The limit is exceeded. Exactly the limit has then been counted, so the count does not depend
    /// on the order in which a replica has done the work.
    #[inline]
    pub(crate) fn spend(&self, work: usize) -> Result<()> {
        let spent = self.work_left.get().min(work as u64);
        self.work_left.set(self.work_left.get() - spent);
        self.work.add_bytes(spent as usize);
        if spent == work as u64 { Ok(()) } else { Err(TOO_MUCH_WORK) }
    }

    pub(crate) const fn work_left(&self) -> u64 {
        self.work_left.get()
    }

    /// Reserves memory until the command ends, without counting work.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<()> {
        self.budget.reserve(bytes)
    }

    /// Returns the bytes that the request has reserved.
    pub(crate) const fn reserved(&self) -> usize {
        self.budget.reserved() as usize
    }

    /// Releases all that was reserved since [`Self::reserved`] returned `reserved`. Unlike
    /// [`Self::temporarily`], this works across an `await`.
    pub(crate) fn release_to(&self, reserved: usize) {
        self.release(self.reserved() - reserved);
    }

    /// Releases memory that the command has reserved.
    pub(crate) fn release(&self, bytes: usize) {
        self.budget.release(bytes);
    }

    /// Reserves memory until the command ends, and counts the work of filling it.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        self.budget.reserve(bytes)?;
        self.spend(bytes)
    }

    /// Runs `operation`, and then releases the memory that it has reserved.
    pub(crate) fn temporarily<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.budget.temporarily(operation)
    }
}
