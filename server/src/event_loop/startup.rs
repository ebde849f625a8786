//! Upkeep of a node that does not serve its clients yet, and of its listeners.

use super::EventLoop;
use super::listeners::current_scope;
use crate::replica::Startup;

impl EventLoop {
    pub(super) fn advance_startup(&mut self, has_events: bool) {
        // A leader that is too small may get no further event.
        if !has_events && self.front.lifecycle.has_started() {
            return;
        }
        self.capacity.advance(&mut self.replica, &self.front);
        if self.startup.advance(&mut self.replica, &mut self.front) {
            self.rdb_saves.start_counting(self.replica.machine());
            self.recheck_early_clients();
            self.update_listeners();
            Startup::announce_ready(&self.replica, &self.front);
        }
    }

    /// Closes or reopens the listeners as `refuse-when-unavailable` requires.
    #[inline]
    pub(super) fn update_listeners(&mut self) {
        let config = self.front.env.config();
        if config.refuse_when_unavailable {
            self.listeners.set_scope(config, current_scope(&self.front, &self.replica));
        }
    }
}
