//! The registry of a node's clients, and CLIENT PAUSE.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::acl::DEFAULT;
use steadfast_core::state::State;
use steadfast_core::state::pubsub::{Subscriber, SubscriptionCounts};

use super::Client;
use super::budget::{Account, Budget};
use super::logins::Logins;
use super::session::{BufferUsage, Session, SessionCounts};
use crate::env::Env;

/// The width of each node's range of client IDs, in bits.
const CLIENT_ID_BITS: u32 = 40;
/// The number of distinct client ID ranges. All IDs stay within 2^53, the limit for exact integers
/// in JavaScript.
const NODE_ID_RANGES: u64 = 1 << 13;

/// Returns the ID of a node's first client. IDs are unique in the cluster, so that CLIENT KILL and
/// CLIENT UNBLOCK on another node cannot hit the wrong client. Node 1 starts at 1, as Redis does.
const fn first_id(node: u64) -> u64 {
    ((node.wrapping_sub(1) % NODE_ID_RANGES) << CLIENT_ID_BITS) + 1
}

/// The commands that CLIENT PAUSE delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseMode {
    Writes,
    All,
}

/// The connected clients of a node.
#[derive(Debug)]
pub(crate) struct Clients {
    node: u64,
    by_id: BTreeMap<u64, Rc<Client>>,
    /// Uses interior mutability because connections are also accepted while a long-running script
    /// is being applied.
    next_id: Cell<u64>,
    budget: Rc<Budget>,
    logins: RefCell<Logins>,
    totals: Rc<Cell<SessionCounts>>,
    /// The largest input and the largest output of any client at the last check, in bytes.
    largest_buffers: (usize, usize),
    /// Clients whose reply queue starts with a read that the event loop has not run yet.
    ready: RefCell<Vec<Rc<Client>>>,
    /// Disconnected clients that may still be subscribed or blocked in the replicated state.
    disconnected: RefCell<Vec<Rc<Client>>>,
    /// The mode of CLIENT PAUSE, and when it ends.
    pause: Option<(PauseMode, Duration)>,
}

impl Clients {
    pub(crate) fn new(node: u64, budget: Rc<Budget>) -> Self {
        Self {
            node,
            by_id: BTreeMap::new(),
            next_id: Cell::new(first_id(node)),
            budget,
            logins: RefCell::default(),
            totals: Rc::default(),
            largest_buffers: (0, 0),
            ready: RefCell::default(),
            disconnected: RefCell::default(),
            pause: None,
        }
    }

    /// Returns the memory budget shared by all clients.
    #[inline]
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: u64) -> Option<&Rc<Client>> {
        self.by_id.get(&id)
    }

    /// Iterates over all clients in ID order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Rc<Client>> {
        self.by_id.values()
    }

    /// Returns true if `id` is in this node's range of client IDs.
    pub(crate) const fn is_local_id(&self, id: u64) -> bool {
        id >> CLIENT_ID_BITS == first_id(self.node) >> CLIENT_ID_BITS
    }

    pub(crate) fn allocate_id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    /// Creates a client and charges its connection to the budget. The caller must then call
    /// [`Self::insert`].
    pub(crate) fn create(&self, session: Session, connection_bytes: usize) -> Rc<Client> {
        self.record_login(&session);
        let account = Account::new(&self.budget, session.id, connection_bytes);
        let client = Rc::new(Client::new(session, account, Rc::clone(&self.totals)));
        self.budget.register(&client);
        client
    }

    pub(crate) fn insert(&mut self, client: Rc<Client>) {
        let previous = self.by_id.insert(client.id, client);
        assert!(previous.is_none(), "client IDs are unique");
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Rc<Client>> {
        self.logins.get_mut().remove(id);
        self.by_id.remove(&id).inspect(|client| client.set_counts(SessionCounts::default()))
    }

    /// Call this after each login.
    pub(crate) fn record_login(&self, session: &Session) {
        if let Some(user) = session.login.user() {
            self.logins.borrow_mut().record(session.id, user);
        }
    }

    /// Returns the clients that may ever have been logged in as `user`.
    pub(crate) fn past_and_present_of(&self, user: &[u8]) -> Vec<&Rc<Client>> {
        if user == DEFAULT {
            return self.iter().collect();
        }
        self.logins.borrow().clients_of(user).into_iter().filter_map(|id| self.get(id)).collect()
    }

    pub(crate) fn totals(&self) -> SessionCounts {
        self.totals.get()
    }

    pub(crate) const fn largest_buffers(&self) -> (usize, usize) {
        self.largest_buffers
    }

    /// Calls [`Client::check_idle`] for each client, and records the largest buffers.
    pub(crate) fn check_all(&mut self, now: Duration, timeout: Option<Duration>) {
        let (mut input, mut output) = (0, 0);
        for client in self.iter() {
            let usage = client.usage(now);
            (input, output) = (input.max(usage.unread), output.max(usage.output + usage.held));
            client.check_idle(now, timeout);
        }
        self.largest_buffers = (input, output);
    }

    /// Records a disconnected client. The next turn removes its subscriptions and cancels its
    /// blocked command.
    pub(crate) fn mark_disconnected(&mut self, client: Rc<Client>) {
        self.disconnected.get_mut().push(client);
    }

    /// Closes a connection for CLIENT KILL. Its blocked command is cancelled without waiting for its
    /// task, because the caller's next command must not serve it.
    pub(crate) fn kill(&self, client: &Rc<Client>) {
        client.disconnect();
        if client.block_state.blocking_ticket().is_some() && !client.is_closed() {
            client.mark_closed();
            self.disconnected.borrow_mut().push(Rc::clone(client));
        }
    }

    pub(crate) fn take_disconnected(&mut self) -> Vec<Rc<Client>> {
        self.disconnected.take()
    }

    /// Makes the event loop run the reads at the head of the client's reply queue.
    pub(crate) fn mark_ready(&self, client: &Rc<Client>) {
        self.ready.borrow_mut().push(Rc::clone(client));
    }

    /// Takes the ready clients, in the order they were marked.
    pub(crate) fn take_ready(&self) -> Vec<Rc<Client>> {
        self.ready.take()
    }

    /// Returns the client's identity in the replicated state.
    pub(crate) const fn subscriber(&self, client: u64) -> Subscriber {
        Subscriber { node: self.node, client }
    }

    pub(crate) const fn node(&self) -> u64 {
        self.node
    }

    /// Counts a client's subscriptions, both replicated and on the Sentinel port.
    pub(crate) fn subscriptions(&self, state: &State, session: &Session) -> SubscriptionCounts {
        let (logged, sentinel) =
            (state.subscriptions().counts_of(self.subscriber(session.id)), session.events.counts());
        SubscriptionCounts {
            channels: logged.channels + sentinel.channels,
            patterns: logged.patterns + sentinel.patterns,
            shards: logged.shards,
        }
    }

    /// Returns a client's CLIENT LIST line.
    pub(crate) fn describe(&self, env: &Env, state: &State, session: &Session) -> String {
        let usage = self.get(session.id).map_or_else(BufferUsage::default, |client| {
            let is_blocked = client.block_state.is_blocked() || self.is_paused(client);
            BufferUsage { is_blocked, ..client.usage(env.now()) }
        });
        session.client_list_line(env.wall_ms(), self.subscriptions(state, session), usage)
    }

    /// Returns the current pause mode. A pause does not affect the log or the clients of other
    /// nodes.
    #[inline]
    pub(crate) fn pause_mode(&self) -> Option<PauseMode> {
        self.pause.map(|(mode, _)| mode)
    }

    /// Implements CLIENT PAUSE. Overlapping pauses use the stricter mode and the later deadline.
    pub(crate) fn pause(&mut self, mode: PauseMode, now: Duration, duration: Duration) {
        let new = (mode, now.saturating_add(duration));
        let both = self.pause.map_or(new, |old| (old.0.max(new.0), old.1.max(new.1)));
        self.pause = Some(both).filter(|(_, until)| *until > now);
    }

    /// Implements CLIENT UNPAUSE.
    pub(crate) fn unpause(&mut self) {
        if self.pause.take().is_some() {
            self.iter().for_each(|client| client.replies.borrow_mut().resume());
        }
    }

    /// Ends the pause if its deadline has passed.
    pub(crate) fn expire_pause(&mut self, now: Duration) {
        if self.pause.is_some_and(|(_, until)| until <= now) {
            self.unpause();
        }
    }

    /// Returns true if the client has a command waiting for the pause to end.
    pub(crate) fn is_paused(&self, client: &Client) -> bool {
        self.pause.is_some() && client.block_state.is_paused()
    }

    /// Returns the number of clients waiting for the pause to end.
    pub(crate) fn paused_count(&self) -> usize {
        self.pause.map_or(0, |_| self.iter().filter(|client| self.is_paused(client)).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_ids_are_unique_across_nodes_and_fit_in_a_double() {
        let first = first_id;
        assert_eq!((first(1), first(2)), (1, (1 << 40) + 1));
        let nodes = (1..=NODE_ID_RANGES).map(first);
        assert!(nodes.is_sorted_by(|one, next| next - one == 1 << CLIENT_ID_BITS));
        assert!(first(NODE_ID_RANGES) + (1 << CLIENT_ID_BITS) <= (1 << 53) + 1);
        assert_eq!(first(u64::from(u32::MAX)) >> CLIENT_ID_BITS, NODE_ID_RANGES - 2);
    }
}
