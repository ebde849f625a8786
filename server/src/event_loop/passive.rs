//! Tells replication whether any client of this node waits for entries. If none does, the leader need not
//! wake this node for each commit index (`replication/src/node/commits.rs`).

use super::EventLoop;
use crate::client::Client;
use crate::client::session::Consistency;

impl EventLoop {
    /// Makes the node active before a request leaves. Cheap enough for each turn.
    #[inline]
    pub(super) fn check_passive(&mut self) {
        if !self.has_awaited_entries && self.awaits_entries() {
            self.become_active();
        }
    }

    /// Like [`Self::check_passive`], after a node-local command of `client`.
    pub(super) fn check_passive_for(&mut self, client: &Client) {
        if !self.has_awaited_entries && (follows_log(client) || self.awaits_entries()) {
            self.become_active();
        }
    }

    fn become_active(&mut self) {
        self.has_awaited_entries = true;
        self.replica.set_passive(false);
    }

    /// Makes the node passive if nothing has waited since the last call. It looks at all connections.
    pub(super) fn update_passive(&mut self) {
        let is_awaited = std::mem::take(&mut self.has_awaited_entries)
            || self.awaits_entries()
            || self.front.clients.iter().any(|it| follows_log(it));
        self.replica.set_passive(!is_awaited && !self.replica.is_sole_voter());
    }

    /// A client can only begin to block or to subscribe with a proposal.
    fn awaits_entries(&self) -> bool {
        let Self { front, replica, .. } = self;
        !replica.proposals().is_empty()
            || replica.has_pending_requests()
            || front.tracking.is_on()
            || front.stats.activity.has_monitors()
            || !self.deferred_commands.is_empty()
            || self.budget().has_waiters()
            || !front.lifecycle.is_serving()
            || front.lifecycle.is_stopping()
            // The other shards wait for the versions that this node reports.
            || self.sharding.is_some()
    }
}

fn follows_log(client: &Client) -> bool {
    client.is_subscriber()
        || client.block_state.blocking_ticket().is_some()
        || client.session.borrow().consistency == Consistency::Stale
}
