//! Limits the memory and the work of updating indexes.

use core::cell::Cell;

use crate::base::budget::Budget;
use crate::base::cost::{EXCESS_MAX, Work};
use crate::base::error::Result;
use crate::base::meter::Meter;

/// The limits on all index updates that one command or one backfill step causes: a memory budget,
/// and about two seconds of work.
pub(crate) struct UpdateLimits<'a> {
    pub(super) budget: &'a Budget,
    pub(super) work: &'a Work,
    pub(super) level: u32,
    pub(super) cause: UpdateCause,
    start: Cell<u64>,
}

/// Why a document is updated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UpdateCause {
    /// A command has written fields, and its client can be told that the index does not take them.
    Write,
    /// The value exists, and must not be lost. It comes from a backfill, a snapshot, a load or another key.
    Build,
    /// Work between requests, for which no budget pays.
    Upkeep,
}

impl<'a> UpdateLimits<'a> {
    pub(crate) fn new(budget: &'a Budget, work: &'a Work, level: u32, cause: UpdateCause) -> Self {
        Self { budget, work, level, cause, start: Cell::new(work.mark()) }
    }

    /// Returns a meter for one part of an update. Its limit does not depend on the other parts, so
    /// whether a value exceeds it depends only on that value.
    pub(super) const fn meter(&self) -> Meter<'a> {
        Meter::new(self.budget, self.work)
    }

    /// Returns the units of work that count toward the limit (see [`crate::base::cost`]).
    pub(super) fn spent(&self) -> u64 {
        self.work.mark().wrapping_sub(self.start.get())
    }

    /// Runs `operation`. Its work is charged, but does not count toward the limit.
    pub(super) fn exempt<T>(&self, operation: impl FnOnce() -> T) -> T {
        let (spent, outcome) = (self.spent(), operation());
        self.start.set(self.work.mark().wrapping_sub(spent));
        outcome
    }

    /// Fails the request if it has reached the work limit.
    pub(super) fn check_work(&self) -> Result<()> {
        if self.spent() >= EXCESS_MAX {
            self.budget.run_out_of_time();
            return Err(Budget::EXCEEDED);
        }
        Ok(())
    }
}
