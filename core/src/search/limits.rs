//! Limits the memory and the work of updating indexes.

use core::cell::Cell;

use crate::base::budget::Budget;
use crate::base::cost::Work;
use crate::base::error::Result;

/// The limits on all index updates that one command or one backfill step causes.
pub(crate) struct UpdateLimits<'a> {
    pub(super) budget: &'a Budget,
    pub(super) work: &'a Work,
    start: u64,
    work_max: Cell<u64>,
}

impl<'a> UpdateLimits<'a> {
    /// Allows `work_max` more units of work (see [`crate::base::cost`]).
    pub(crate) fn new(budget: &'a Budget, work: &'a Work, work_max: u64) -> Self {
        Self { budget, work, start: work.mark(), work_max: Cell::new(work_max) }
    }

    pub(super) fn work_left(&self) -> u64 {
        self.work_max.get().saturating_sub(self.work.mark().wrapping_sub(self.start))
    }

    /// Counts the removal of postings, and raises the limit by the same amount. Otherwise a large
    /// document could never be replaced.
    pub(super) fn count_removals(&self, postings: usize) {
        let before = self.work.mark();
        self.work.insert(postings);
        self.work_max.update(|max| max.saturating_add(self.work.mark().wrapping_sub(before)));
    }

    /// Fails the request if it has reached the work limit.
    pub(super) fn check_work(&self) -> Result<()> {
        if self.work_left() == 0 {
            self.budget.run_out_of_time();
            return Err(Budget::EXCEEDED);
        }
        Ok(())
    }
}
