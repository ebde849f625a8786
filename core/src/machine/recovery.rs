//! State changes that only offline recovery (`steadfast recover`) makes: skipping a request, and moving a state into a new cluster.

use alloc::vec::Vec;

use super::{Sink, StateMachine};
use crate::base::stamp::Stamp;
use crate::commands::resolve;
use crate::entry::{Body, Call, Request};

impl StateMachine {
    /// Accounts for a request that [`Sink::skips`] leaves out. Later `WATCH` preconditions and `FENCED` commands in the log name
    /// revisions, so each skipped write still uses up the revision that it would have got.
    #[cold]
    pub(super) fn skip(&mut self, request: &Request<'_>) {
        let is_write = |call: &Call<'_>| {
            let mut argv = Vec::new();
            call.argv_into(&mut argv);
            resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_none())
        };
        let writes = match &request.body {
            Body::Command(call) => u64::from(is_write(call)),
            Body::Transaction(transaction) => transaction.calls().filter(is_write).count() as u64,
            Body::Unblock { .. } => 0,
        };
        self.state.skip_revisions(writes);
    }

    /// Turns this state into the first state of a new cluster. Keys, scripts, functions, users and settings stay. The old members go,
    /// with their blocked clients, subscriptions, partly received requests and memory limits.
    ///
    /// `newest_stamp` is the latest stamp of the old cluster that is known, including in entries that were not applied here. Log time and
    /// fencing tokens continue after it. Its wall offset is kept too: an older one would count a later step of the clocks as downtime.
    pub fn move_to_new_cluster(
        &mut self,
        cluster_id: u128,
        newest_stamp: Stamp,
        sink: &mut dyn Sink,
    ) {
        for node in self.state.gateways_mut().clear() {
            self.forget_waiters(node, sink);
            self.state.unsubscribe_node(node);
        }
        self.state.move_to_cluster(cluster_id, newest_stamp);
    }
}
