//! Tracks this node's clients that are blocked or subscribed in the replicated state.
//!
//! A blocked command and its deadline are part of the replicated state, so a write to its key
//! unblocks it on every node. This module maps each blocked command to the client that gets the
//! reply. When a connection closes, the module proposes requests that cancel its blocked command
//! and subscriptions and return its pending job, and retries them until they are applied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::coverage::{self, Mark};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::entry::{self, Principal, UnblockMode};
use steadfast_core::machine::StateMachine;
use steadfast_core::state::pubsub::Subscriber;

use super::Replica;
use crate::client::block_state::RequestId;
use crate::client::{Client, Clients, ExecPlan, PlannedCall, ReplySlot, ReplyTo};
use crate::env::Env;
use crate::errors;
use crate::frontend::Frontend;
use crate::resp::Protocol;

/// The tickets of the cleanup requests that cancel a closed connection's blocked command and
/// subscriptions. These requests have no reply slot.
pub(super) const UNBLOCK_TICKET: u64 = u64::MAX - 1;
const UNSUBSCRIBE_TICKET: u64 = u64::MAX;
/// The commands that end all subscriptions of a client.
const UNSUBSCRIBE_ALL: [&[u8]; 3] = [b"UNSUBSCRIBE", b"PUNSUBSCRIBE", b"SUNSUBSCRIBE"];

/// How long the job of a closed connection stays pending. The connections of a dying process close
/// one by one, possibly on several nodes, and the job must not go to one of the others.
/// The delay covers one period of a CPU quota, for which that process may be suspended.
const JOB_RETURN_DELAY: Duration = Duration::from_millis(100);

/// Returns true if the ticket belongs to a cleanup request.
pub(super) const fn is_cleanup(ticket: u64) -> bool {
    ticket >= UNBLOCK_TICKET
}

/// A request of this node that is blocked on keys.
pub(super) struct BlockedRequest {
    pub(super) to: ReplyTo,
    /// On a shard, the encoded request, unless this node has seen it only in a snapshot.
    pub(super) encoded: Vec<u8>,
}

/// The requests of this node that are blocked on keys.
#[derive(Default)]
pub(super) struct BlockedRequests {
    requests: BTreeMap<RequestId, BlockedRequest>,
    /// The closed connections that hold a job, each with the time at which to return it.
    job_holders: VecDeque<(Duration, Rc<Client>)>,
}

impl BlockedRequests {
    /// Records that the state machine has blocked a request. If the connection has closed, a
    /// request to unblock it is already in flight.
    pub(super) fn insert(&mut self, request: RequestId, to: ReplyTo, encoded: Vec<u8>) {
        if to.client.is_closed() {
            return;
        }
        to.client.block_state.block_on_keys(to.ticket, request);
        to.client.replies.borrow_mut().wake(); // the connection may already have seen EOF
        if to.client.replies.borrow().drops_replies() {
            to.close_without_reply();
        }
        to.client.replies.borrow_mut().charge_request(encoded.len());
        self.requests.insert(request, BlockedRequest { to, encoded });
    }

    /// Removes a request that is no longer blocked.
    pub(super) fn remove(&mut self, request: RequestId) -> Option<BlockedRequest> {
        self.requests.remove(&request).inspect(|BlockedRequest { to, encoded }| {
            to.client.block_state.unblock_from_keys();
            to.client.replies.borrow_mut().release_request(encoded.len());
        })
    }

    /// Closes the connections of all blocked clients.
    pub(super) fn close_all(&self) {
        self.requests.values().for_each(|it| it.to.close_without_reply());
    }

    /// Closes a client's connection after the log has cancelled its blocked command, if it had one.
    pub(super) fn cancel(&mut self, client: &Client) {
        if let Some(it) = client.block_state.blocked_request().and_then(|it| self.remove(it)) {
            it.to.close_without_reply();
        }
    }
}

impl Replica {
    /// Returns the number of this node's clients that are blocked on keys.
    pub(crate) fn blocked_count(&self) -> usize {
        self.blocked.requests.len()
    }

    /// Runs RESET for a client that may have subscriptions. The unsubscribe commands go through the
    /// log, and the rest of the reset then runs on this node.
    pub(crate) fn reset_subscriber(
        &mut self,
        front: &mut Frontend,
        client: &Rc<Client>,
        protocol: Protocol,
    ) {
        let mut calls: Vec<PlannedCall> =
            UNSUBSCRIBE_ALL.iter().map(|_| PlannedCall::Logged).collect();
        calls.push(PlannedCall::Local(vec![b"RESET".to_vec()]));
        let exec = Some(Box::new(ExecPlan { calls, only_last_reply: true }));
        self.propose(front, client, ReplySlot::Pending { protocol, exec }, |batch, latest| {
            push_unsubscribe(batch, client.id, latest);
        });
        client.replies.borrow_mut().stall(); // later commands must run after the reset
    }

    /// Cancels a client's blocked command, load and subscriptions and returns its pending job,
    /// because its connection has closed or the node is shutting down.
    pub(crate) fn clean_up_client(&mut self, env: &Env, client: &Rc<Client>) {
        if client.block_state.blocking_ticket().is_some() || client.may_run_load() {
            self.propose_cleanup(env, ReplyTo::new(client, UNBLOCK_TICKET));
        } else if self.may_hold_job(client) {
            self.blocked.job_holders.push_back((env.now() + JOB_RETURN_DELAY, Rc::clone(client)));
        }
        if client.is_replicated_subscriber() {
            self.propose_cleanup(env, ReplyTo::new(client, UNSUBSCRIBE_TICKET));
        }
    }

    /// Returns true if the job of a closed connection waits for [`Self::return_jobs`].
    pub(crate) fn has_jobs_to_return(&self) -> bool {
        !self.blocked.job_holders.is_empty()
    }

    /// Proposes the return of the closed connections' jobs that are due at or before `until`.
    pub(crate) fn return_jobs(&mut self, env: &Env, until: Duration) {
        while self.blocked.job_holders.front().is_some_and(|(due, _)| *due <= until)
            && let Some((_, client)) = self.blocked.job_holders.pop_front()
        {
            self.propose_cleanup(env, ReplyTo { client, ticket: UNBLOCK_TICKET });
        }
    }

    /// Returns true if the client holds a pending job, or if the state cannot tell at the moment.
    fn may_hold_job(&self, client: &Client) -> bool {
        let subscriber = Subscriber { node: self.node_id(), client: client.id };
        client.block_state.has_proposed()
            && !is_injected(Canary::JobKeptAfterDisconnect)
            && (self.is_restoring()
                || self.check_health().is_err()
                || self.machine.holds_job(subscriber))
    }

    /// Queues the cleanup request identified by the ticket of `to`. If the client is still
    /// connected, its blocked command may still be served before the cleanup is applied.
    pub(super) fn propose_cleanup(&mut self, env: &Env, to: ReplyTo) {
        assert!(is_cleanup(to.ticket), "expected a cleanup ticket");
        let (id, ticket) = (to.client.id, to.ticket);
        if ticket == UNBLOCK_TICKET
            && to.client.is_closed()
            && let Some(request) = to.client.block_state.blocked_request()
        {
            self.blocked.requests.remove(&request);
        }
        // Entries that are already on their way can still give the client a job.
        let gets_no_reply = to.client.is_closed() || to.client.replies.borrow().drops_replies();
        let is_unanswered = gets_no_reply && !self.may_hold_job(&to.client);
        let mode = if is_unanswered { UnblockMode::Unanswered } else { UnblockMode::Disconnected };
        let latest = UnixMillis(u64::MAX);
        self.proposals.push(env.deadline(), to, |open| match ticket {
            UNBLOCK_TICKET => entry::push_unblock(open, id, latest, id, mode),
            _ => push_unsubscribe(open, id, latest),
        });
        env.wake();
    }

    /// Disconnects subscribers that missed messages because a snapshot was installed. `before` is
    /// the state that the snapshot replaced. The connections are closed immediately, because
    /// replying to an in-flight UNSUBSCRIBE would wrongly imply that no message was missed.
    /// Subscribers on the Sentinel port are not affected.
    pub(super) fn close_subscribers(&self, clients: &Clients, before: &StateMachine) {
        if is_injected(Canary::SubscribersKept) {
            return;
        }
        for client in clients.iter().filter(|client| client.is_replicated_subscriber()) {
            let subscriber = clients.subscriber(client.id);
            let had_subscriptions = !before.subscriptions().counts_of(subscriber).is_empty();

            if had_subscriptions || !self.machine.subscriptions().counts_of(subscriber).is_empty() {
                client.disconnect();
            }
        }
    }

    /// Rebuilds the set of blocked requests from an installed snapshot. The replies of requests
    /// that are no longer blocked are lost.
    pub(super) fn restore_blocked(&mut self, clients: &Clients) {
        let still_blocked: BTreeSet<RequestId> =
            self.machine.blocked_requests(self.node_id(), self.incarnation()).into_iter().collect();
        for &(sequence, position) in &still_blocked {
            if let Some(to) = self.proposals.take_owner(sequence, position) {
                self.blocked.insert((sequence, position), to, Vec::new());
            }
        }
        let requests = std::mem::take(&mut self.blocked.requests).into_iter();
        let (kept, lost) = requests.partition(|(request, _)| still_blocked.contains(request));
        self.blocked.requests = kept;
        lost.into_values().for_each(|it| report_lost_reply(clients, &it.to));
    }

    /// Logs the end of each closed connection whose scripts are suspended. This cannot be done when
    /// the connection closes, because its scripts may be applied later, or as part of a snapshot.
    #[cold]
    pub(crate) fn check_suspended_clients(&mut self, front: &Frontend) {
        if !front.lifecycle.has_started() {
            return; // the ids may be those of an earlier process
        }
        let mut ids = BTreeSet::from_iter(self.machine.suspended_clients(self.node_id()));
        ids.retain(|id| front.clients.get(*id).inspect(|it| it.suspend_scripts()).is_none());
        if ids.is_empty()
            || front.lifecycle.is_closing()
            || !self.may_send_proposals(front)
            || !self.proposals.is_applied(self.departure_sequence)
        {
            return;
        }
        // The departure must follow the client's scripts, and must not return its job early.
        let job_holders = self.blocked.job_holders.iter().map(|(_, client)| client);
        for client in self.proposals.owners().map(|to| &to.client).chain(job_holders) {
            ids.remove(&client.id);
        }
        let (latest, mode) = (UnixMillis(u64::MAX), UnblockMode::Disconnected);
        for id in ids {
            self.departure_sequence = self.propose_internal((Principal::INTERNAL, None), |batch| {
                entry::push_unblock(batch, entry::INTERNAL_CLIENT, latest, id, mode);
            });
        }
    }
}

/// Closes the connection of a request that was applied as part of a snapshot, which has no replies.
pub(super) fn report_lost_reply(clients: &Clients, to: &ReplyTo) {
    coverage::reached(Mark::ReplyLost);
    if to.client.block_state.blocking_ticket() == Some(to.ticket) {
        to.client.block_state.unblock_from_keys();
    }
    if is_injected(Canary::LostReplyRejected) {
        to.send(clients, &Reply::Error(errors::LOADING));
    } else if !is_cleanup(to.ticket) {
        to.close_without_reply();
    }
}

fn push_unsubscribe(batch: &mut Vec<u8>, client: u64, latest: UnixMillis) {
    let calls: Vec<(u16, Vec<Vec<u8>>)> =
        UNSUBSCRIBE_ALL.iter().map(|name| (0, vec![name.to_vec()])).collect();
    entry::push_transaction(batch, client, latest, &[], &calls);
}
