//! Lets the requests for a moving slot wait, so that their clients see only a `MOVED`.
//!
//! While a batch is on its way, no shard serves its slots. A new command for them stays in its
//! connection's input. A write that was already on its way to the log is refused there, and its reply
//! waits. It is not proposed again, because it could land behind a later one.
//!
//! After an abort, a refused write gets `TRYAGAIN`. The commands that its client has sent behind it
//! must not overtake the retry, so they get it too.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::shard::{Layout, NO_SLOTS, Rejection};
use steadfast_core::spec::Flags;
use steadfast_core::txn::Handler;

use crate::client::transaction::QueuedCalls;
use crate::client::{Client, ReadRoute, ReplyTo, SearchTarget, WaitingRead};
use crate::commands::{LocalHandler, ResolvedCommand, parse_once_query};
use crate::event_loop::request::Request;
use crate::info::{NodeView, topology};

/// Requests wait only this long after a batch was frozen. A shard that has lost its quorum must not
/// delay the other commands of their connections.
const WAIT_MAX: Duration = Duration::from_secs(3);

const MOVE_DELAYED: ReplyError = ReplyError::from_static(
    "TRYAGAIN the hash slot is moving to another shard, which is taking long; the command was not \
     applied. Retry it, and see `steadfast shard status`",
);
/// This is no `MOVED` to this shard, because redis-py would then take the node for a replica.
const MOVE_ABORTED: ReplyError = ReplyError::from_static(
    "TRYAGAIN a move of the hash slot was aborted; the command was not applied. Retry it",
);

/// The connections that a move affects, by client id.
#[derive(Default)]
pub(in crate::event_loop) struct Redirects {
    /// The number of the frozen batch, and the time until which requests wait for it.
    until: Option<(u64, Duration)>,
    waiting: BTreeMap<u64, WaitingClient>,
    retrying: BTreeMap<u64, RetryingClient>,
}

/// A connection that waits for the end of a batch.
struct WaitingClient {
    client: Rc<Client>,
    /// The ticket and the slot of each refused write.
    refused: Vec<(u64, u16)>,
    /// Whether all its other writes have been applied since the batch was frozen.
    is_settled: bool,
}

/// A connection that must retry its refused writes on this shard.
struct RetryingClient {
    client: Rc<Client>,
    slots: Vec<u16>,
    /// The reads with a lower ticket were sent before the refusal.
    next_ticket: u64,
}

impl Redirects {
    /// Returns whether a request must stay in the input until the batch has ended. Its connection is
    /// then resumed.
    #[inline]
    pub(in crate::event_loop) fn holds(
        &mut self,
        node: NodeView<'_>,
        client: &Rc<Client>,
        request: &Request<'_>,
    ) -> bool {
        let is_held = self.may_wait(node) && needs_frozen_slot(node, client, request);
        if is_held {
            self.waiting_client(client);
        }
        is_held
    }

    /// Checks that a new command of a client may use `slot`.
    ///
    /// # Errors
    /// The slot is not served, or the command must follow the retry of an earlier one.
    #[inline]
    pub(super) fn check_slot(
        &self,
        node: NodeView<'_>,
        client: u64,
        slot: u16,
    ) -> Result<(), ReplyError> {
        let Some(layout) = layout(node) else { return Ok(()) };
        let follows_retry =
            self.retrying(client, slot).is_some_and(|it| it.client.block_state.is_redirecting());
        match layout.check_slot(Some(slot)) {
            Ok(()) if !follows_retry => Ok(()),
            Err(Rejection::Error(error)) => Err(error),
            _ => Err(redirect(node, client, slot)),
        }
    }

    /// Returns whether [`Self::check_slot`] may redirect a command although its slot is served.
    #[inline]
    pub(super) fn has_retrying_clients(&self) -> bool {
        !self.retrying.is_empty()
    }

    /// Checks the read with this ticket, which has reached its read index. Returns false if it must wait
    /// until the batch has ended.
    ///
    /// # Errors
    /// This shard does not serve the slot of the read.
    #[inline(never)]
    pub(in crate::event_loop) fn check_read(
        &mut self,
        node: NodeView<'_>,
        (client, ticket): (&Rc<Client>, u64),
        read: &WaitingRead,
        argv: &[&[u8]],
    ) -> Result<bool, ReplyError> {
        let Some(layout) = layout(node) else { return Ok(true) };
        let found = ResolvedCommand::of(read.route);
        let slot = match read.route {
            _ if is_injected(Canary::WaitingReadIgnoresMove) => return Ok(true),
            _ if is_injected(Canary::SlotOwnerUncheckedByReads) => return Ok(true),
            ReadRoute::Command(..) | ReadRoute::Script(_) | ReadRoute::Watch => found.slot(argv)?,
            ReadRoute::Search(_, SearchTarget::AllShards) | ReadRoute::Publish(_) => {
                return Ok(true);
            }
            ReadRoute::Search(..) => None,
            // A backup would claim slots that this shard may have given away.
            ReadRoute::Dump => return layout.check_not_repairing().map(|()| true),
        };
        let Err(rejection) =
            layout.check_slot(slot).and_then(|()| Ok(layout.check_all_slots(found.flags())?))
        else {
            let is_early = |slot: &u16| {
                self.retrying(client.id, *slot).is_some_and(|it| ticket < it.next_ticket)
            };
            return slot
                .filter(is_early)
                .map_or(Ok(true), |slot| Err(redirect(node, client.id, slot)));
        };
        let is_frozen = slot.is_none_or(|slot| layout.frozen_slots().contains(&slot));
        if is_frozen && self.may_wait(node) {
            self.waiting_client(client);
            return Ok(false);
        }
        Err(match rejection {
            Rejection::Error(error) => error,
            Rejection::NotServed(slot) => redirect(node, client.id, slot),
        })
    }

    /// Collects the writes that the state machine has `refused`, each with its slot, and lets the
    /// connections continue that need not wait any longer. Marks those clients as ready, and returns the
    /// errors that they got.
    pub(in crate::event_loop) fn release(
        &mut self,
        node: NodeView<'_>,
        refused: Vec<(ReplyTo, u16)>,
        now: Duration,
    ) -> Vec<ReplyError> {
        let (frozen, may_wait, mut errors) = (frozen_batch(node), self.may_wait(node), Vec::new());
        let slots = layout(node).filter(|_| may_wait).map_or(0..0, Layout::frozen_slots);
        let is_same_batch = self.until.map(|(number, _)| number) == frozen;
        if !is_same_batch {
            self.until = frozen.map(|number| (number, now + WAIT_MAX));
        }
        self.retrying.retain(|_, it| {
            let is_before = |ticket| ticket < it.next_ticket;
            let has_read = it.client.replies.borrow().first_outstanding().is_some_and(is_before);
            !it.client.is_closed() && (it.client.block_state.is_redirecting() || has_read)
        });
        for (to, slot) in refused {
            to.client.replies.borrow_mut().stall();
            self.waiting_client(&to.client).refused.push((to.ticket, slot));
        }
        for (id, mut it) in std::mem::take(&mut self.waiting) {
            let is_frozen = it.refused.iter().all(|(_, slot)| slots.contains(slot));
            if is_frozen && may_wait && (is_same_batch || !it.refused.is_empty()) {
                it.is_settled = it.client.replies.borrow().pending_count() == it.refused.len();
                self.waiting.insert(id, it);
            } else {
                self.resume(node, it, &mut errors);
            }
        }
        errors
    }

    /// Answers the refused writes of a connection, and lets it continue.
    fn resume(&mut self, node: NodeView<'_>, waiting: WaitingClient, errors: &mut Vec<ReplyError>) {
        let WaitingClient { client, refused, is_settled } = waiting;
        let is_served = |slot: &u16| layout(node).is_some_and(|layout| layout.serves(*slot));
        let slots: Vec<u16> = refused.iter().map(|(_, slot)| *slot).filter(is_served).collect();
        let next_ticket = client.replies.borrow().next_ticket();
        let has_later =
            refused.first().is_some_and(|(first, _)| next_ticket - first > refused.len() as u64);
        // A later write may have been logged after the abort. No reply may then claim an order.
        let is_out_of_order = !slots.is_empty() && has_later && !is_settled;
        for (ticket, slot) in refused {
            let (to, error) = (ReplyTo::new(&client, ticket), redirect(node, client.id, slot));
            errors.push(error.clone());
            if is_out_of_order {
                to.close_without_reply();
            } else {
                to.send(&node.front.clients, &Reply::Error(error));
            }
        }
        if !slots.is_empty() {
            client.block_state.begin_redirects();
            let retrying = RetryingClient { client: Rc::clone(&client), slots, next_ticket };
            self.retrying.insert(client.id, retrying);
        }
        node.front.clients.mark_ready(&client);
        client.replies.borrow_mut().resume();
    }

    fn waiting_client(&mut self, client: &Rc<Client>) -> &mut WaitingClient {
        let new =
            || WaitingClient { client: Rc::clone(client), refused: Vec::new(), is_settled: false };
        self.waiting.entry(client.id).or_insert_with(new)
    }

    /// Returns whether a batch is frozen, and requests still wait for it.
    #[inline]
    fn may_wait(&self, node: NodeView<'_>) -> bool {
        frozen_batch(node).filter(|_| node.front.links.is_some()).is_some_and(|number| {
            self.until.is_none_or(|(it, until)| it != number || node.front.env.now() < until)
        })
    }

    #[inline]
    fn retrying(&self, client: u64, slot: u16) -> Option<&RetryingClient> {
        self.retrying.get(&client).filter(|it| it.slots.contains(&slot))
    }
}

#[inline]
fn layout(node: NodeView<'_>) -> Option<&Layout> {
    node.replica.machine().shard()
}

/// Returns the number of the batch whose slots are frozen.
#[inline]
fn frozen_batch(node: NodeView<'_>) -> Option<u64> {
    Some(layout(node).filter(|layout| !layout.frozen_slots().is_empty())?.outgoing()?.number)
}

/// Returns whether an injected bug lets a write ignore that its slot is frozen.
pub(super) fn ignores_move(found: ResolvedCommand) -> bool {
    is_injected(Canary::NoOpIgnoresMove)
        && matches!(found, ResolvedCommand::Core(spec) if matches!(spec.handler, Handler::WriteUnlessNoOp { .. }))
}

#[cold]
fn needs_frozen_slot(node: NodeView<'_>, client: &Client, request: &Request<'_>) -> bool {
    let (frozen, session) =
        (layout(node).map_or(0..0, Layout::frozen_slots), client.session.borrow());
    if node.access().is_unauthenticated(&session) {
        return false;
    }
    let queued = session.transaction.calls().filter(|_| request.is_exec());
    let queued = queued.into_iter().flat_map(QueuedCalls::iter);
    let commands = queued.map(|(spec, argv)| (ResolvedCommand::queued(spec, &argv), argv));
    let mut slot = None;
    for (found, argv) in commands.chain([(request.command, request.argv.to_vec())]) {
        if found.flags().contains(Flags::ALL_SLOTS) || ignores_move(found) {
            return !ignores_move(found);
        }
        slot = slot.or_else(|| match found {
            ResolvedCommand::Local(spec) if matches!(spec.handler, LocalHandler::Once) => {
                parse_once_query(&argv, false).ok()?.key.map(slot_of)
            }
            _ => found.slot(&argv).ok()?,
        });
    }
    let slot = slot.or_else(|| request.once.map(|id| slot_of(id.session)));
    slot.is_some_and(|slot| frozen.contains(&slot))
}

/// Returns the error for a request whose slot this shard has not served. It names the owner, unless
/// the move was aborted.
#[cold]
fn redirect(node: NodeView<'_>, client: u64, slot: u16) -> ReplyError {
    let Some(layout) = layout(node) else { return NO_SLOTS };
    let session = node.front.clients.get(client).map(|client| client.session.borrow());
    let owner = match layout.owner_of(slot) {
        _ if layout.frozen_slots().contains(&slot) => return MOVE_DELAYED,
        Some(owner) if Some(owner) == layout.local_index() => return MOVE_ABORTED,
        owner => {
            let uses_tls = session.is_some_and(|session| session.endpoints.is_tls);
            owner.map(|owner| topology::other_shard(node, owner, uses_tls))
        }
    };
    let Some(leader) = owner.as_ref().and_then(|owner| owner.nodes.first()) else {
        return NO_SLOTS;
    };
    ReplyError::new(format!("MOVED {slot} {}:{}", leader.host, leader.port))
}
