//! Takes pending jobs away from clients that are gone or too slow, and handles the other rows of
//! system tables that are due.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::coverage::{self, Mark};
use crate::state::pubsub::Subscriber;
use crate::state::tables::TableId;
use crate::state::tables::jobs::{JobDestination, sort_for_return};

/// The maximum number of rows of one table that are handled per entry because they are due.
const DUE_ROWS_MAX: usize = 1000;

impl StateMachine {
    /// Returns whether a client holds a job that it has not acknowledged. When such a client
    /// disconnects, its gateway must propose an unblock request, which returns the job.
    pub fn holds_job(&self, client: Subscriber) -> bool {
        !self.state.jobs_of(client.node, Some(client.client)).is_empty()
    }

    /// Returns the jobs of a node's clients, or only those of one `client`, to their queues. The
    /// caller must serve the waiters afterwards.
    pub(super) fn return_jobs_of(&mut self, node: u64, client: Option<u64>, sink: &mut dyn Sink) {
        self.state.jobs_of(node, client).iter().for_each(|job| self.return_job(job, sink));
    }

    fn return_job(&mut self, row_key: &[u8], sink: &mut dyn Sink) {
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
        let mut jobs = due(self, TableId::PendingJobs);
        sort_for_return(&mut jobs);
        jobs.iter().for_each(|job| self.return_job(job, sink));
    }
}
