//! Passes the applied layout and the status of this node to the links to the other shards.

use std::time::Duration;

use steadfast_replication::types::Role;

use super::jobs::Jobs;
use crate::info::{NodeView, topology};

/// How often the members' addresses and health are checked for changes.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The event loop's own state as part of a shard.
pub(in crate::event_loop) struct Sharding {
    jobs: Jobs,
    /// The leader, the term, the digest of the slot map and the version in the last status.
    announced: (u64, u64, u64, u64),
    next_status_at: Duration,
    /// The number of the last batch that this shard is known to have frozen.
    last_batch: u64,
}

impl Sharding {
    pub(super) const fn new(jobs: Jobs) -> Self {
        Self { jobs, announced: (0, 0, 0, 0), next_status_at: Duration::ZERO, last_batch: 0 }
    }

    pub(in crate::event_loop) const fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Updates the links if the status has changed or is due. Returns whether the shard has frozen
    /// another batch of slots since the last call.
    pub(in crate::event_loop) fn update(&mut self, node: NodeView<'_>, now: Duration) -> bool {
        let NodeView { front, replica, .. } = node;
        let Some(links) = &front.links else { return false };
        self.jobs.charged.update(front, links);
        // Until the node has registered, the log can still cancel requests that it has applied.
        let Some(layout) = replica.machine().shard().filter(|_| replica.is_registered()) else {
            return false;
        };
        let status = replica.status();
        let summary = (status.leader_id(), status.term(), layout.map_digest(), layout.version());
        let is_moving =
            layout.plan().is_some_and(|plan| plan.is_running) || layout.outgoing().is_some();
        if (is_moving || !layout.is_serving() || layout.lost_owner().is_some())
            && status.role() == Role::Leader
        {
            links.notify_changed();
        }
        if std::mem::replace(&mut self.announced, summary) != summary || now >= self.next_status_at
        {
            self.next_status_at = now + STATUS_INTERVAL;
            if layout.is_removed() || layout.is_detached() {
                // They would wait for messages that no longer come.
                let subscribers = front.clients.iter().filter(|it| it.is_replicated_subscriber());
                subscribers.for_each(|client| client.replies.borrow_mut().mute_and_close());
            }
            links.update(layout, topology::shard_status(node));
        }
        let last_batch = layout.local_index().map_or(0, |at| layout.last_batch_of(at));
        std::mem::replace(&mut self.last_batch, last_batch) != last_batch
    }
}
