//! This node's clients that are blocked or subscribed in the replicated state.
//!
//! A blocked command and its deadline are part of the state, and the write that feeds its key serves it there, on every node. This module
//! remembers who gets that reply. When a connection ends, it proposes requests that end the blocked command and the subscriptions, and
//! repeats them until they are applied.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_planted};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Unblock};
use steadfast_core::machine::StateMachine;

use super::Replica;
use crate::client::block_state::RequestId;
use crate::client::{Client, Clients, ExecPlan, Planned, ReplyTo, Slot};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::resp::Protocol;

/// The tickets of the requests that end the blocked command and the subscriptions of a closed connection. They have no reply slot.
pub(super) const UNBLOCK_TICKET: u64 = u64::MAX - 1;
const UNSUBSCRIBE_TICKET: u64 = u64::MAX;
/// The commands that end all subscriptions of a client.
const UNSUBSCRIBE_ALL: [&[u8]; 3] = [b"UNSUBSCRIBE", b"PUNSUBSCRIBE", b"SUNSUBSCRIBE"];

/// Whether a ticket belongs to a request that cleans up after a closed connection.
pub(super) const fn is_cleanup(ticket: u64) -> bool {
    ticket >= UNBLOCK_TICKET
}

/// The requests of this node that are blocked on keys.
pub(super) struct Blocked {
    requests: BTreeMap<RequestId, ReplyTo>,
    /// When the state was last known to follow the log, and its applied index then.
    followed: (Duration, u64),
}

impl Blocked {
    pub(super) const fn new(now: Duration) -> Self {
        Self { requests: BTreeMap::new(), followed: (now, 0) }
    }

    /// Records that the state machine has blocked a request. If its connection is gone, the request that unblocks it is on its way.
    pub(super) fn insert(&mut self, request: RequestId, to: ReplyTo) {
        if to.client.is_gone() {
            return;
        }
        to.client.block_state.block_on_keys(to.ticket, request);
        to.client.replies.borrow_mut().wake(); // the connection may have seen its end before this was known
        self.requests.insert(request, to);
    }

    /// Records that a request is no longer blocked, and returns who gets its reply.
    pub(super) fn remove(&mut self, request: RequestId) -> Option<ReplyTo> {
        self.requests.remove(&request).inspect(|to| to.client.block_state.unblock_from_keys())
    }

    /// Closes the connections of blocked clients, which get `error` first, of subscribers, and of clients that cache what they read.
    pub(super) fn disconnect_all(&self, clients: &Clients, error: &ReplyError) {
        let reply = Reply::Error(error.clone());
        for to in self.requests.values() {
            to.client.replies.borrow_mut().close_after_replies();
            to.send(clients, &reply);
        }
        for client in clients.iter() {
            if client.is_replicated_subscriber() || client.session.borrow().tracking.is_some() {
                client.replies.borrow_mut().miss_messages();
            }
        }
    }
}

impl Replica {
    /// The number of this node's clients that are blocked on keys.
    pub(crate) fn blocked_count(&self) -> usize {
        self.blocked.requests.len()
    }

    /// Runs RESET for a client that may have subscriptions: they end in the log, and then this node runs the rest.
    pub(crate) fn reset_subscriber(
        &mut self,
        front: &mut Frontend,
        client: &Rc<Client>,
        protocol: Protocol,
    ) {
        let mut calls: Vec<Planned> = UNSUBSCRIBE_ALL.iter().map(|_| Planned::Logged).collect();
        calls.push(Planned::Here(vec![b"RESET".to_vec()]));
        let exec = Some(Box::new(ExecPlan { calls, answers_last: true }));
        self.propose(front, client, Slot::Pending { protocol, exec }, |batch, latest| {
            push_unsubscribe(batch, client.id, latest);
        });
        client.replies.borrow_mut().stall(); // later commands must find the connection reset
    }

    /// Ends the blocked command and the subscriptions of a client, because its connection has ended or the node shuts down.
    pub(crate) fn clean_up_client(&mut self, env: &Env, client: &Rc<Client>) {
        if client.block_state.blocking_ticket().is_some() {
            self.propose_cleanup(env, ReplyTo::new(client, UNBLOCK_TICKET));
        }
        if client.is_replicated_subscriber() {
            self.propose_cleanup(env, ReplyTo::new(client, UNSUBSCRIBE_TICKET));
        }
    }

    /// Queues the cleanup request that the ticket of `to` stands for. A client that is still connected may be served before it applies.
    pub(super) fn propose_cleanup(&mut self, env: &Env, to: ReplyTo) {
        assert!(is_cleanup(to.ticket), "the ticket names the request");
        let (id, unblocks) = (to.client.id, to.ticket == UNBLOCK_TICKET);
        if unblocks
            && to.client.is_gone()
            && let Some(request) = to.client.block_state.blocked_request()
        {
            self.blocked.requests.remove(&request);
        }
        self.proposals.push(env.deadline(), to, |open| {
            if unblocks {
                entry::push_unblock(open, id, UnixMillis(u64::MAX), id, Unblock::Gone);
            } else {
                push_unsubscribe(open, id, UnixMillis(u64::MAX));
            }
        });
        env.request_flush();
    }

    /// Cleans up after all clients at the start of a shutdown, if there is a leader. Subscribers get no further messages.
    pub(crate) fn clean_up_all_clients(&mut self, front: &Frontend) {
        for client in front.clients.iter() {
            if client.is_subscriber() {
                client.replies.borrow_mut().mute();
            }
            if self.status().leader_id() != 0 {
                self.clean_up_client(&front.env, client);
            }
        }
    }

    /// Disconnects blocked clients, subscribers and caching clients if this node has not followed the log for a whole session. The other
    /// nodes have dropped its blocked commands and subscriptions, or soon will.
    pub(crate) fn check_session(&mut self, front: &Frontend, now: Duration) {
        let applied = self.machine.applied_index();
        let is_led = self.status().leader_id() != 0;
        let follows = applied >= self.status().commit_index() || applied != self.blocked.followed.1;
        // During a restore this node answers its leader, so its session does not expire.
        if self.is_restoring() || is_led && follows {
            self.blocked.followed = (now, applied);
        }
        if now <= self.blocked.followed.0 + front.env.config().session_time() {
            return;
        }
        self.blocked.followed.0 = now;
        self.blocked.disconnect_all(&front.clients, &errors::unknown_outcome());
    }

    /// Ends the connections of subscribers who missed messages because a snapshot took the place of the state `before`: at once, since the
    /// confirmation of an UNSUBSCRIBE that is under way would tell that nothing is missing. Those at the sentinel's port missed nothing.
    pub(super) fn close_subscribers(&self, clients: &Clients, before: &StateMachine) {
        if is_planted(Canary::SubscribersKept) {
            return;
        }
        for client in clients.iter().filter(|client| client.is_replicated_subscriber()) {
            let who = clients.subscriber(client.id);
            let had = !before.subscriptions_of(who).is_empty();

            if had || !self.machine.subscriptions_of(who).is_empty() {
                client.disconnect();
            }
        }
    }

    /// Takes over from an installed snapshot which of this node's requests are blocked. The replies of the others are lost.
    pub(super) fn restore_blocked(&mut self, clients: &Clients) {
        let still: BTreeSet<RequestId> =
            self.machine.waiting(self.node_id(), self.incarnation()).into_iter().collect();
        for &(sequence, position) in &still {
            if let Some(to) = self.proposals.settle(sequence, position) {
                self.blocked.insert((sequence, position), to);
            }
        }
        let requests = std::mem::take(&mut self.blocked.requests).into_iter();
        let (kept, lost) = requests.partition(|(request, _)| still.contains(request));
        self.blocked.requests = kept;
        for to in lost.into_values() {
            coverage::reached(Mark::ReplyLost);
            to.client.block_state.unblock_from_keys();
            to.send(clients, &Reply::Error(errors::reply_lost()));
        }
    }
}

fn push_unsubscribe(batch: &mut Vec<u8>, client: u64, latest: UnixMillis) {
    let calls: Vec<(u16, Vec<Vec<u8>>)> =
        UNSUBSCRIBE_ALL.iter().map(|name| (0, vec![name.to_vec()])).collect();
    entry::push_transaction(batch, client, latest, &[], &calls);
}
