//! Takes pending jobs away from clients that are gone or too slow, and handles the other rows of
//! system tables that are due.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::reports::report_changes;
use super::{Executor, Sink};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::state::State;
use crate::state::load::deadlines::restore_deadlines;
use crate::state::tables::jobs::{
    JobDestination, jobs_of, return_job, return_job_later, sort_for_return,
};
use crate::state::tables::{TableId, delete_row};

/// The maximum number of expired rows of one table that an entry deletes.
const DUE_ROWS_MAX: usize = 1000;
/// The maximum number of due jobs that one entry sorts. A connection holds at most one job.
const DUE_JOBS_MAX: usize = 32_000;

impl Executor<'_> {
    /// Returns the jobs whose timeout has passed, deletes expired sessions and delivery counts, and
    /// continues the backfills of search indexes and the end of a load.
    #[inline(never)]
    pub(super) fn expire_rows(&mut self) {
        let due = |executor: &Self, table| -> Vec<Arc<[u8]>> {
            let keys = executor.state.tables.get(table).due(executor.state.stamp.time.0);
            keys.take(DUE_ROWS_MAX).cloned().collect()
        };
        for table in [TableId::Sessions, TableId::Deliveries] {
            due(self, table).iter().for_each(|key| drop(delete_row(self.state, table, key)));
        }
        self.state.commit();
        self.continue_backfills();
        self.set_center();
        restore_deadlines(self.state);
        // The order of a queue is restored only if the newest of all due jobs goes back first.
        let jobs = self.state.tables.get(TableId::PendingJobs).due(self.state.stamp.time.0);
        let mut jobs: Vec<_> = jobs.take(DUE_JOBS_MAX).cloned().collect();
        sort_for_return(&mut jobs);
        return_jobs(self.state, &jobs, self.sink);
    }
}

/// Returns the jobs of a node's clients, or only those of one `client`, to their queues. The
/// caller must serve the waiters afterwards.
pub(super) fn return_jobs_of(
    state: &mut State,
    node: u64,
    client: Option<u64>,
    sink: &mut dyn Sink,
) {
    let jobs = jobs_of(state, node, client);
    for job in return_jobs(state, &jobs, sink) {
        return_job_later(state, job);
        state.commit();
    }
}

/// Puts back as many of `jobs` as one entry may. The result holds the remaining jobs.
fn return_jobs<'j>(
    state: &mut State,
    mut jobs: &'j [Arc<[u8]>],
    sink: &mut dyn Sink,
) -> &'j [Arc<[u8]>] {
    let start = state.work().mark();
    while state.work().is_below(start, DUE_WORK_MAX)
        && let Some(job) = jobs.split_off_first()
    {
        return_and_report(state, job, sink);
    }
    jobs
}

pub(super) fn return_and_report(state: &mut State, row_key: &[u8], sink: &mut dyn Sink) {
    state.assert_committed();
    match return_job(state, row_key) {
        Some(JobDestination::Queue) => {
            coverage::reached(Mark::JobReturned);
            state.local.counters.returned_jobs += 1;
        }
        Some(JobDestination::DeadLetterList) => {
            coverage::reached(Mark::JobDead);
            state.local.counters.dead_jobs += 1;
        }
        None => {}
    }
    state.commit();
    report_changes(state, sink);
}
