//! Upkeep of the memory that clients may use, and of the room for large requests.

use std::time::Duration;

use super::EventLoop;
use crate::client::budget::Demand;

impl EventLoop {
    pub(super) fn update_memory(&mut self, is_tick: bool) {
        self.update_budget();
        if is_tick {
            self.budget().measure_demand();
            self.replica.update_room(&self.front);
            self.front.evict_clients(self.replica.machine());
            self.replica.report_reads(&self.front);
            self.replica.update_evicted_prefixes(&self.front);
            self.evictor.log_rejections(&self.replica, &self.front);
        }
    }

    /// Updates the budget with the memory used by the data and the shared client state, and offers
    /// free memory to waiting connections.
    fn update_budget(&mut self) {
        self.front.cursors.shrink(self.front.clients.budget().available());
        self.search_runner().charge_searches();
        let is_room_reserved = self.replica.has_large_request();
        let budget = self.budget();
        budget.set_room_reserved(is_room_reserved);
        // The size of a state that is being restored is not known yet.
        let data = if self.replica.is_restoring() {
            self.config().data_limit_bytes()
        } else {
            self.machine().stored_bytes() + self.machine().frozen_bytes()
        };
        budget.set_queue_bytes(self.replica.proposals().memory_bytes());
        budget.lower_after_deletion();
        budget.grow_data(data);
        if self.machine().unfreed() == 0 && budget.shrink_data(data) {
            self.front.env.process().release_memory();
        }
        budget.set_tracking_bytes(self.front.tracking.memory_bytes());
        budget.set_data_min(self.machine().evicts().then(|| self.machine().stored_bytes_min()));
        budget.serve_waiters();
        // The timer notices a new demand. An old one must end as soon as its request has run.
        if budget.demand() != Demand::default() {
            budget.measure_demand();
        }
    }

    /// Lets the connections go on that have waited for room in the batch or for memory.
    pub(super) fn resume_connections(&mut self) {
        self.backpressure.unpark(&self.replica);
        self.budget().set_queue_bytes(self.replica.proposals().memory_bytes());
        self.budget().serve_waiters();
    }

    /// Times out clients that are waiting for memory, if no memory has been released for half of
    /// `request-timeout`. The time in which the leader makes room for them does not count.
    pub(super) fn expire_memory_waits(&self, elapsed: Duration) {
        if self.replica.clients_await_room(&self.front) {
            return;
        }
        let has_large_backlog = self.replica.proposals().memory_bytes() > self.budget().limit() / 4
            || self.backpressure.has_parked();
        self.budget().expire_waiters(
            elapsed,
            self.config().request_timeout() / 2,
            has_large_backlog && !self.replica.has_timed_out(&self.front.env),
        );
    }
}
