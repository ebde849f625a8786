//! The registry of a node's clients, and CLIENT PAUSE.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::machine::StateMachine;
use steadfast_core::state::pubsub::{Counts, Subscriber};

use super::Client;
use super::budget::{Account, Budget};
use super::session::Session;

/// Clients of one node before their numbers run into those of the next.
const CLIENTS_BITS: u32 = 40;
/// Nodes before their clients' numbers repeat. Together they stay below 2^53, which is all that JavaScript counts exactly.
const NODES: u64 = 1 << 13;

/// The ID of a node's first client. IDs are unique in the cluster, so that CLIENT KILL and CLIENT UNBLOCK on another node cannot hit the
/// wrong client. Those of node 1 begin with 1, as in Redis.
const fn first_id(node: u64) -> u64 {
    ((node.wrapping_sub(1) % NODES) << CLIENTS_BITS) + 1
}

/// The commands that CLIENT PAUSE holds back.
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
    /// Shared, because connections are also accepted while an entry with a long script is applied.
    next_id: Cell<u64>,
    budget: Rc<Budget>,
    /// Clients with a read at the head of their reply queue, which the event loop has yet to run.
    ready: RefCell<Vec<Rc<Client>>>,
    /// Disconnected clients that may still be subscribed or blocked in the replicated state.
    departed: Vec<Rc<Client>>,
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
            ready: RefCell::default(),
            departed: Vec::new(),
            pause: None,
        }
    }

    /// The memory that all clients share.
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

    /// All clients, in the order of their IDs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Rc<Client>> {
        self.by_id.values()
    }

    /// Whether an ID is in the range of this node's clients.
    pub(crate) const fn is_own_id(&self, id: u64) -> bool {
        id >> CLIENTS_BITS == first_id(self.node) >> CLIENTS_BITS
    }

    pub(crate) fn allocate_id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    /// Creates a client and charges its connection to the budget. [`Self::insert`] must follow.
    pub(crate) fn create(&self, session: Session, connection_bytes: usize) -> Rc<Client> {
        let account = Account::new(&self.budget, session.id, connection_bytes);
        let client = Rc::new(Client::new(session, account));
        self.budget.register(&client);
        client
    }

    pub(crate) fn insert(&mut self, client: Rc<Client>) {
        let previous = self.by_id.insert(client.id, client);
        assert!(previous.is_none(), "client IDs are unique");
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<Rc<Client>> {
        self.by_id.remove(&id)
    }

    /// Remembers a disconnected client until the next flush ends its subscriptions and its blocked command.
    pub(crate) fn mark_departed(&mut self, client: Rc<Client>) {
        self.departed.push(client);
    }

    pub(crate) fn take_departed(&mut self) -> Vec<Rc<Client>> {
        std::mem::take(&mut self.departed)
    }

    /// Makes the event loop run the reads at the head of the client's reply queue.
    pub(crate) fn mark_ready(&self, client: &Rc<Client>) {
        self.ready.borrow_mut().push(Rc::clone(client));
    }

    /// The clients that were marked as ready, in that order.
    pub(crate) fn take_ready(&self) -> Vec<Rc<Client>> {
        self.ready.take()
    }

    /// The name of a client in the replicated state.
    pub(crate) const fn subscriber(&self, client: u64) -> Subscriber {
        Subscriber { node: self.node, client }
    }

    /// The numbers of a client's subscriptions, in the state and at the sentinel's port.
    pub(crate) fn subscriptions(&self, machine: &StateMachine, session: &Session) -> Counts {
        let (logged, own) =
            (machine.subscriptions_of(self.subscriber(session.id)), session.events.counts());
        Counts {
            channels: logged.channels + own.channels,
            patterns: logged.patterns + own.patterns,
            shards: logged.shards,
        }
    }

    /// The commands that are held back now. The log, and the clients of other nodes, go on.
    #[inline]
    pub(crate) fn pause_mode(&self) -> Option<PauseMode> {
        self.pause.map(|(mode, _)| mode)
    }

    /// CLIENT PAUSE. Two pauses combine to the stricter mode and the later end.
    pub(crate) fn pause(&mut self, mode: PauseMode, now: Duration, duration: Duration) {
        let new = (mode, now.saturating_add(duration));
        let both = self.pause.map_or(new, |old| (old.0.max(new.0), old.1.max(new.1)));
        self.pause = Some(both).filter(|(_, until)| *until > now);
    }

    /// CLIENT UNPAUSE.
    pub(crate) fn unpause(&mut self) {
        if self.pause.take().is_some() {
            self.iter().for_each(|client| client.replies.borrow_mut().go_on());
        }
    }

    /// Ends the pause if its time is over.
    pub(crate) fn expire_pause(&mut self, now: Duration) {
        if self.pause.is_some_and(|(_, until)| until <= now) {
            self.unpause();
        }
    }

    /// Whether a command of the client is waiting for the pause to end.
    pub(crate) fn is_paused(&self, client: &Client) -> bool {
        self.pause.is_some() && client.block_state.is_paused()
    }

    /// The number of clients that are waiting for the pause to end.
    pub(crate) fn paused_count(&self) -> usize {
        self.pause.map_or(0, |_| self.iter().filter(|client| self.is_paused(client)).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients of a node on its own are numbered as Redis does it, and none has a number that another node gives, or that is not exact
    /// as a double.
    #[test]
    fn clients_have_numbers_of_their_own() {
        let first = first_id;
        assert_eq!((first(1), first(2)), (1, (1 << 40) + 1));
        let nodes = (1..=NODES).map(first);
        assert!(nodes.is_sorted_by(|one, next| next - one == 1 << CLIENTS_BITS));
        assert!(first(NODES) + (1 << CLIENTS_BITS) <= (1 << 53) + 1);
        assert_eq!(first(u64::from(u32::MAX)) >> CLIENTS_BITS, NODES - 2);
    }
}
