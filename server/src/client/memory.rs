//! What clients may take in this node's memory with what they send and do not take: one of them by itself (`client-query-buffer-limit`),
//! and all together (`maxmemory-clients`). Beyond it connections end, as in Redis: that of the one, or those that take most until the
//! rest fits. These are Redis's optional limits. The limit that keeps the node within its memory is `crate::client::budget`, which this
//! module keeps up to date.

use std::rc::Rc;
use std::time::Duration;

use steadfast_core::entry::NODE_ITSELF;
use steadfast_replication::ports::Clock;

use super::Client;
use super::session::Usage;
use crate::commands::NodeFacts;
use crate::event_loop::Shell;

/// Who has to go, the largest first, so that what is left fits: of each client what it takes, and whether it may be ended.
fn excess<T>(mut all: Vec<(usize, bool, T)>, limit: u64) -> impl Iterator<Item = T> {
    let mut left: u64 = all.iter().map(|(bytes, ..)| *bytes as u64).sum();
    all.retain(|(_, may_go, _)| *may_go);
    all.sort_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    let goes = move |(bytes, _, client): (usize, bool, T)| {
        let goes = left > limit;
        left -= bytes as u64;
        goes.then_some(client)
    };
    all.into_iter().map_while(goes)
}

impl<C: Clock> Shell<C> {
    /// Tells the budget how much memory the data and the shared client state use, and offers free memory to waiting connections.
    pub(crate) fn update_budget(&mut self) {
        let budget = &self.budget;
        // The size of a state that is being restored is not known yet.
        let data = if self.restore.is_some() {
            self.config.room_bytes()
        } else {
            self.machine.stored_bytes() + self.machine.frozen_bytes()
        };
        budget.set_queue_bytes(self.batches.memory_bytes());
        budget.grow_data(data);
        if self.machine.unfreed() == 0 && budget.shrink_data(data) {
            self.process.release_memory();
        }
        budget.set_tracking_bytes(self.tracking.table.memory_bytes());
        budget.set_evictable(self.machine.evictable_bytes());
        budget.serve_waiters();
        if let Some(bytes) = budget.bytes_to_evict() {
            self.evict_for_client(bytes);
        }
    }

    /// Ends the waits for memory that have lasted half of `request-timeout` while none was released.
    pub(crate) fn expire_memory_waits(&self, elapsed: Duration) {
        let holds_much =
            self.batches.memory_bytes() > self.budget.limit() / 4 || self.backpressure.has_parked();
        self.budget.expire_waiters(
            elapsed,
            self.config.request_timeout() / 2,
            holds_much && !self.is_stalled(),
        );
    }

    /// Whether a client has sent more than it may without its being run, what it has queued for an EXEC counted in. It is in the log then.
    pub(crate) fn exceeds_query_limit(&mut self, client: &Client, unread: usize) -> bool {
        let limit = self.config.query_buffer_limit;
        let session = client.session.borrow();
        let is_fine = unread.saturating_add(session.queued_bytes()) <= limit;
        if is_fine || client.id == NODE_ITSELF {
            return false;
        }
        self.figures.ended_by_query += 1;
        let line = self.client_line(&session);
        tracing::warn!(
            "Closing client that reached max query buffer length (client-query-buffer-limit is {limit}): {}",
            line.trim_end()
        );
        true
    }

    /// Ends the connections of those clients that take most, if all together take more than they may.
    pub(crate) fn evict_clients(&mut self) {
        let Some(limit) = self.config.maxmemory_clients.bytes(self.machine.memory_limit()) else {
            return;
        };
        let now = self.clock.monotonic();
        let taken = |client: &Rc<Client>| {
            let ((unread, unread_free), line) = (client.input.get(), client.line.borrow());
            let usage = Usage { unread, unread_free, ..line.usage(now) };
            let session = client.session.borrow();
            // One that ends already gives back what it has.
            let bytes = if line.overrun { 0 } else { session.bytes(usage) };
            let may_go = !session.no_evict && !line.overrun && Some(client.id) != self.importer;
            (bytes, may_go, Rc::clone(client))
        };
        let all = self.clients.values().map(taken).collect();
        for client in excess(all, limit) {
            self.figures.evicted_clients += 1;
            let about = self.client_line(&client.session.borrow());
            tracing::info!("Evicting client (maxmemory-clients is {limit}): {}", about.trim_end());
            let mut line = client.line.borrow_mut();
            line.abandon();
            line.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Those that take most go first, no more of them than is needed, and nobody who is spared.
    #[test]
    fn the_largest_go() {
        let all = vec![(5, true, 'a'), (50, false, 'b'), (20, true, 'c'), (30, true, 'd')];
        let gone = |limit| excess(all.clone(), limit).collect::<String>();
        assert_eq!(gone(105), "");
        assert_eq!(gone(104), "d");
        assert_eq!(gone(74), "dc");
        assert_eq!(gone(1), "dca");
    }
}
