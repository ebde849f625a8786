//! Takes pending jobs away from clients that are gone or too slow, and handles the other rows of
//! system tables that are due.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::cost::DUE_WORK_MAX;
use crate::base::coverage::{self, Mark};
use crate::state::pubsub::Subscriber;
use crate::state::tables::TableId;
use crate::state::tables::jobs::{JobDestination, sort_for_return};

/// The maximum number of expired rows of one table that an entry deletes.
const DUE_ROWS_MAX: usize = 1000;
/// The maximum number of due jobs that one entry sorts. A connection holds at most one job.
const DUE_JOBS_MAX: usize = 32_000;

impl StateMachine {
    /// Returns whether a client holds a job that it has not acknowledged. When such a client
    /// disconnects, its gateway must propose an unblock request, which returns the job.
    pub fn holds_job(&self, client: Subscriber) -> bool {
        !self.state.jobs_of(client.node, Some(client.client)).is_empty()
    }

    /// Returns the jobs of a node's clients, or only those of one `client`, to their queues. The
    /// caller must serve the waiters afterwards.
    pub(super) fn return_jobs_of(&mut self, node: u64, client: Option<u64>, sink: &mut dyn Sink) {
        for job in self.return_jobs(&self.state.jobs_of(node, client), sink) {
            self.state.return_job_later(job);
            self.state.commit();
        }
    }

    /// Puts back as many of `jobs` as one entry may. The result holds the remaining jobs.
    fn return_jobs<'j>(
        &mut self,
        mut jobs: &'j [Arc<[u8]>],
        sink: &mut dyn Sink,
    ) -> &'j [Arc<[u8]>] {
        let start = self.state.work().mark();
        while self.state.work().is_below(start, DUE_WORK_MAX)
            && let Some(job) = jobs.split_off_first()
        {
            self.return_job(job, sink);
        }
        jobs
    }

    pub(super) fn return_job(&mut self, row_key: &[u8], sink: &mut dyn Sink) {
        self.state.assert_committed();
        match self.state.return_job(row_key) {
            Some(JobDestination::Queue) => {
                coverage::reached(Mark::JobReturned);
                self.statistics.returned_jobs += 1;
            }
            Some(JobDestination::DeadLetterList) => {
                coverage::reached(Mark::JobDead);
                self.statistics.dead_jobs += 1;
            }
            None => {}
        }
        self.state.commit();
        self.report_touched(None, sink);
        self.gather_deliveries(sink);
        self.deliver(sink);
    }

    /// Returns the jobs whose timeout has passed, deletes expired sessions and delivery counts, and
    /// continues the backfills of search indexes.
    #[inline(never)]
    pub(super) fn expire_rows(&mut self, sink: &mut dyn Sink) {
        let due = |machine: &Self, table| -> Vec<Arc<[u8]>> {
            let keys = machine.state.tables.get(table).due(machine.state.stamp.time.0);
            keys.take(DUE_ROWS_MAX).cloned().collect()
        };
        for table in [TableId::Sessions, TableId::Deliveries] {
            due(self, table).iter().for_each(|key| drop(self.state.delete_row(table, key)));
        }
        self.state.commit();
        self.continue_backfills(sink);
        // The order of a queue is restored only if the newest of all due jobs goes back first.
        let jobs = self.state.tables.get(TableId::PendingJobs).due(self.state.stamp.time.0);
        let mut jobs: Vec<_> = jobs.take(DUE_JOBS_MAX).cloned().collect();
        sort_for_return(&mut jobs);
        self.return_jobs(&jobs, sink);
    }
}
