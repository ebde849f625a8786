//! Upkeep of a node that is part of a shard.

use steadfast_core::base::canary::{Canary, is_injected};

use super::redirects::Released;
use crate::event_loop::EventLoop;

impl EventLoop {
    /// On a shard, answers the requests that have waited for a move, and tells the other shards about
    /// changes. Most calls change nothing.
    #[inline]
    pub(in crate::event_loop) fn update_shard(&mut self) {
        let Some(mut sharding) = self.sharding.take() else { return };
        let (now, refused) = (self.front.env.now(), self.replica.take_refused());
        if let Some(config) = self.startup.take_shared_changes() {
            sharding.jobs().configure(config);
        }
        let (redirects, node) = self.split_redirects();
        let (Released { errors, mut retries }, has_new_batch) =
            (redirects.release(node, refused, now), sharding.update(node, now));
        self.sharding = Some(sharding);
        errors.iter().for_each(|error| self.front.stats.activity.commands.record_error(error));
        if is_injected(Canary::RetriesReversed) {
            retries.reverse();
        }
        retries.into_iter().for_each(|it| self.replica.propose_again(&self.front.env, it));
        if has_new_batch {
            // A client may have cached that a key is missing, and only the target will see it created.
            let (tracking, cx) = self.front.split_tracking(self.replica.machine());
            tracking.invalidate_all(&cx);
        }
        self.run_ready_reads();
    }
}
