//! State changes that only offline tools make: skipping a request, returning all pending jobs, and
//! moving a state into a new cluster.

use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::stamp::Stamp;
use crate::commands::resolve;
use crate::entry::{Call, Request, RequestBody};
use crate::state::tables::TableId;
use crate::state::tables::jobs::sort_for_return;

impl StateMachine {
    /// Accounts for a request that [`Sink::should_skip`] has excluded. Each skipped write still
    /// consumes its revision, because later `WATCH` preconditions and `FENCED` commands in the log
    /// refer to revisions.
    #[cold]
    pub(super) fn skip(&mut self, request: &Request<'_>) {
        let is_write = |call: &Call<'_>| {
            let mut argv = Vec::new();
            call.argv_into(&mut argv);
            resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_none())
        };
        let writes = match &request.body {
            RequestBody::Command(call) => u64::from(is_write(call)),
            RequestBody::Transaction(transaction) => {
                transaction.calls().filter(is_write).count() as u64
            }
            RequestBody::Unblock { .. } => 0,
        };
        self.state.skip_revisions(writes);
    }

    /// Returns all pending jobs to their queues, so that a copy of the keys includes them.
    pub fn return_all_jobs(&mut self, sink: &mut dyn Sink) {
        let mut jobs: Vec<_> =
            self.state.tables.get(TableId::PendingJobs).keys().cloned().collect();
        sort_for_return(&mut jobs);
        jobs.iter().for_each(|job| self.return_job(job, sink));
    }

    /// Turns this state into the initial state of a new cluster. Keys, scripts, functions, users
    /// and settings are kept. The old members are removed, along with their blocked clients,
    /// subscriptions, partially received requests and memory limits. Pending jobs go back to their
    /// queues.
    ///
    /// `newest_stamp` is the latest known stamp of the old cluster, even if its entry was not
    /// applied here. Log time and fencing tokens continue from this stamp. The stamp's wall offset
    /// is kept too. If an older offset were used, any later clock step would be mistaken for
    /// downtime.
    pub fn move_to_new_cluster(
        &mut self,
        cluster_id: u128,
        newest_stamp: Stamp,
        sink: &mut dyn Sink,
    ) {
        self.return_all_jobs(sink);
        for node in self.state.gateways_mut().clear() {
            self.state.resume_scripts_of_node(node);
            self.cancel_waiters(node, sink);
            self.state.unsubscribe_node(node);
        }
        self.state.move_to_cluster(cluster_id, newest_stamp);
    }
}
