//! Takes pending jobs away from clients that are gone or too slow.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Sink;
use super::reports::report_changes;
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::state::State;
use crate::state::tables::TableId;
use crate::state::tables::jobs::{
    JobDestination, jobs_of, return_job, return_job_later, sort_for_return,
};

/// The maximum number of due jobs that one entry sorts. A connection holds at most one job.
const DUE_JOBS_MAX: usize = 32_000;

/// Returns the jobs whose timeout has passed to their queues.
#[inline(never)]
pub(super) fn return_overdue_jobs(state: &mut State, sink: &mut dyn Sink) {
    // The order of a queue is restored only if the newest of all due jobs goes back first.
    let jobs = state.tables.get(TableId::PendingJobs).due(state.stamp.time.0);
    let mut jobs: Vec<_> = jobs.take(DUE_JOBS_MAX).cloned().collect();
    sort_for_return(&mut jobs);
    return_jobs(state, &jobs, sink);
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
