//! Redis's optional limits for clients: `client-query-buffer-limit`, `client-output-buffer-limit`
//! and `maxmemory-clients`. A client that exceeds one of them is disconnected. The node's overall
//! memory limit is enforced separately, in `client/budget`.

use std::rc::Rc;

use steadfast_core::entry::INTERNAL_CLIENT;
use steadfast_core::machine::StateMachine;

use super::Frontend;
use crate::client::Client;
use crate::config::limits::OutputLimit;
use crate::stats::Counter;

/// Returns the clients to disconnect, largest first, so that the remaining clients fit within
/// `limit`. Each item of `all` is `(bytes, is_evictable, client)`.
fn select_for_eviction<T>(mut all: Vec<(usize, bool, T)>, limit: u64) -> impl Iterator<Item = T> {
    let mut remaining: u64 = all.iter().map(|(bytes, ..)| *bytes as u64).sum();
    all.retain(|(_, is_evictable, _)| *is_evictable);
    all.sort_by_key(|(bytes, ..)| std::cmp::Reverse(*bytes));
    let should_evict = move |(bytes, _, client): (usize, bool, T)| {
        let goes = remaining > limit;
        remaining -= bytes as u64;
        goes.then_some(client)
    };
    all.into_iter().map_while(should_evict)
}

impl Frontend {
    /// Returns true, and logs a warning, if a client's unread input and queued transaction exceed
    /// `client-query-buffer-limit`.
    pub(crate) fn exceeds_query_limit(
        &mut self,
        machine: &StateMachine,
        client: &Client,
        unread: usize,
    ) -> bool {
        let limit = self.env.config().query_buffer_limit;
        let session = client.session.borrow();
        let is_within_limit = unread.saturating_add(session.transaction.queued_bytes()) <= limit;
        if is_within_limit || client.id == INTERNAL_CLIENT {
            return false;
        }
        self.stats.counters.add(Counter::QueryLimitDisconnections, 1);
        let description = self.clients.describe(&self.env, machine, &session);
        tracing::warn!(
            "Closing client that reached max query buffer length (client-query-buffer-limit is {limit}): {}",
            description.trim_end()
        );
        true
    }

    /// Disconnects the largest clients while their total memory exceeds `maxmemory-clients`.
    pub(crate) fn evict_clients(&mut self, machine: &StateMachine) {
        let Some(limit) = self.env.config().maxmemory_clients.bytes(machine.memory_limit()) else {
            return;
        };
        let now = self.env.now();
        let measure = |client: &Rc<Client>| {
            let (usage, is_abandoned) = (client.usage(now), client.replies.borrow().is_abandoned());
            let session = client.session.borrow();
            // A client that is already closing will release its memory.
            let bytes = if is_abandoned { 0 } else { session.bytes(usage) };
            let is_evictable =
                !session.no_evict && !is_abandoned && !self.lifecycle.is_importer(client.id);
            (bytes, is_evictable, Rc::clone(client))
        };
        let all = self
            .clients
            .iter()
            .filter(|it| !it.account.is_unauthenticated())
            .map(measure)
            .collect();
        for client in select_for_eviction(all, limit) {
            self.stats.counters.add(Counter::EvictedClients, 1);
            let description = self.clients.describe(&self.env, machine, &client.session.borrow());
            tracing::info!(
                "Evicting client (maxmemory-clients is {limit}): {}",
                description.trim_end()
            );
            client.disconnect();
        }
    }

    /// Closes connections whose output has exceeded the soft limit for too long.
    pub(crate) fn enforce_output_limits(&self, machine: &StateMachine) {
        let now = self.env.now();
        for client in self.clients.iter() {
            let limit = self.output_limit(machine, client);
            client.replies.borrow_mut().enforce_limit(limit, now);
        }
    }

    /// Closes a client's connection if its unsent output exceeds the hard limit.
    #[cold]
    pub(crate) fn enforce_hard_limit(&self, machine: &StateMachine, client: &Client) {
        let (limit, mut replies) =
            (self.output_limit(machine, client), client.replies.borrow_mut());
        if limit.hard_bytes > 0 && replies.unsent() as u64 > limit.hard_bytes {
            replies.enforce_limit(limit, self.env.now());
        }
    }

    /// Returns the `client-output-buffer-limit` for a client's class. The internal import client
    /// has no limit.
    fn output_limit(&self, machine: &StateMachine, client: &Client) -> OutputLimit {
        let (limits, session) = (self.env.config().output_limits, client.session.borrow());
        if self.lifecycle.is_importer(client.id) {
            OutputLimit::default()
        } else if session.rdb_only {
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

    /// Only as many clients as necessary are evicted. Exempt clients are never evicted.
    #[test]
    fn largest_clients_are_evicted_first() {
        let all = vec![(5, true, 'a'), (50, false, 'b'), (20, true, 'c'), (30, true, 'd')];
        let evicted = |limit| select_for_eviction(all.clone(), limit).collect::<String>();
        assert_eq!(evicted(105), "");
        assert_eq!(evicted(104), "d");
        assert_eq!(evicted(74), "dc");
        assert_eq!(evicted(1), "dca");
    }
}
