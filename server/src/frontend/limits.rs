//! Redis's optional limits for clients: `client-query-buffer-limit`, `client-output-buffer-limit` and `maxmemory-clients`. A client that
//! exceeds one is disconnected. The limit that keeps the node within its memory is `client/budget`.

use std::rc::Rc;

use steadfast_core::entry::NODE_ITSELF;
use steadfast_core::machine::StateMachine;

use super::Frontend;
use crate::client::Client;
use crate::config::limits::OutputLimit;
use crate::stats::Counter;

/// The clients to disconnect, largest first, so that the rest fits into `limit`. Each item has a size and whether it may be disconnected.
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

impl Frontend {
    /// Whether a client's unread input and queued transaction exceed `client-query-buffer-limit`. Logs it if so.
    pub(crate) fn exceeds_query_limit(
        &mut self,
        machine: &StateMachine,
        client: &Client,
        unread: usize,
    ) -> bool {
        let limit = self.env.config().query_buffer_limit;
        let session = client.session.borrow();
        let is_fine = unread.saturating_add(session.queued_bytes()) <= limit;
        if is_fine || client.id == NODE_ITSELF {
            return false;
        }
        self.stats.counters.add(Counter::QueryLimitDisconnections, 1);
        let about = self.describe_client(machine, &session);
        tracing::warn!(
            "Closing client that reached max query buffer length (client-query-buffer-limit is {limit}): {}",
            about.trim_end()
        );
        true
    }

    /// Disconnects the largest clients while all together exceed `maxmemory-clients`.
    pub(crate) fn evict_clients(&mut self, machine: &StateMachine) {
        let Some(limit) = self.env.config().maxmemory_clients.bytes(machine.memory_limit()) else {
            return;
        };
        let now = self.env.now();
        let taken = |client: &Rc<Client>| {
            let (usage, is_abandoned) = (client.usage(now), client.replies.borrow().is_abandoned());
            let session = client.session.borrow();
            // One that ends already gives back what it has.
            let bytes = if is_abandoned { 0 } else { session.bytes(usage) };
            let may_go =
                !session.no_evict && !is_abandoned && !self.lifecycle.is_importer(client.id);
            (bytes, may_go, Rc::clone(client))
        };
        let all = self.clients.iter().map(taken).collect();
        for client in excess(all, limit) {
            self.stats.counters.add(Counter::EvictedClients, 1);
            let about = self.describe_client(machine, &client.session.borrow());
            tracing::info!("Evicting client (maxmemory-clients is {limit}): {}", about.trim_end());
            client.disconnect();
        }
    }

    /// Ends connections whose output has been beyond the soft limit for too long.
    pub(crate) fn bound_outputs(&self, machine: &StateMachine) {
        let now = self.env.now();
        for client in self.clients.iter() {
            let limit = self.output_limit(machine, client);
            client.replies.borrow_mut().bound(limit, now);
        }
    }

    /// Closes a client's connection if its unsent output exceeds the hard limit.
    #[cold]
    pub(crate) fn enforce_hard_limit(&self, machine: &StateMachine, client: &Client) {
        let (limit, mut replies) =
            (self.output_limit(machine, client), client.replies.borrow_mut());
        if limit.hard_bytes > 0 && replies.unsent() as u64 > limit.hard_bytes {
            replies.bound(limit, self.env.now());
        }
    }

    /// The `client-output-buffer-limit` of a client's class. The node's own import has none.
    fn output_limit(&self, machine: &StateMachine, client: &Client) -> OutputLimit {
        let (limits, session) = (self.env.config().output_limits, client.session.borrow());
        if self.lifecycle.is_importer(client.id) {
            OutputLimit::default()
        } else if session.takes_dump {
            limits.replica
        } else if client.is_subscriber()
            && !self.clients.subscriptions(machine, &session).is_empty()
        {
            limits.pubsub
        } else {
            limits.normal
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
