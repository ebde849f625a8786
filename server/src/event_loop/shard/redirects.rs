//! Lets the requests for a moving slot wait, so that their clients see only a `MOVED`.
//!
//! While a batch is on its way, no shard serves its slots. A new command for them stays in its
//! connection's input. A write that was already on its way to the log is refused there, and its reply
//! waits. After an abort it is proposed again, so its client sees no error.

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
use crate::client::{Client, ReadRoute, SearchTarget, WaitingRead};
use crate::commands::{LocalHandler, ResolvedCommand, parse_once_query};
use crate::event_loop::request::Request;
use crate::info::{NodeView, topology};
use crate::replica::RefusedRequest;

/// Requests wait only this long after a batch was frozen. A shard that has lost its quorum must not
/// delay the other commands of their connections.
const WAIT_MAX: Duration = Duration::from_secs(3);

const MOVE_DELAYED: ReplyError = ReplyError::from_static(
    "TRYAGAIN the hash slot is moving to another shard, which is taking long; the command was not \
     applied. Retry it, and see `steadfast shard status`",
);

/// The connections that a move affects, by client id.
#[derive(Default)]
pub(in crate::event_loop) struct Redirects {
    /// The number of the frozen batch, and the time until which requests wait for it.
    until: Option<(u64, Duration)>,
    waiting: BTreeMap<u64, WaitingClient>,
}

/// A connection that waits for the end of a batch.
struct WaitingClient {
    client: Rc<Client>,
    /// In the order of their tickets.
    refused: Vec<RefusedRequest>,
    /// Whether all its other writes were applied before the end of the batch that refused these.
    is_settled: bool,
}

/// What has become of the refused writes that wait no longer.
#[derive(Default)]
pub(in crate::event_loop) struct Released {
    /// The errors that were sent.
    pub(in crate::event_loop) errors: Vec<ReplyError>,
    /// The writes that must be proposed again, in this order.
    pub(in crate::event_loop) retries: Vec<RefusedRequest>,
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

    /// Checks a read that has reached its read index. Returns false if it must wait until the batch has
    /// ended.
    ///
    /// # Errors
    /// This shard does not serve the slot of the read.
    #[inline(never)]
    pub(in crate::event_loop) fn check_read(
        &mut self,
        node: NodeView<'_>,
        client: &Rc<Client>,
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
            ReadRoute::Dump => return layout.check_serving().map(|()| true),
        };
        let Err(rejection) =
            layout.check_slot(slot).and_then(|()| Ok(layout.check_all_slots(found.flags())?))
        else {
            return Ok(true);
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

    /// Collects the writes that the state machine has `refused`, and lets the connections continue
    /// that need not wait any longer. Marks those clients as ready.
    pub(in crate::event_loop) fn release(
        &mut self,
        node: NodeView<'_>,
        refused: Vec<RefusedRequest>,
        now: Duration,
    ) -> Released {
        let (frozen, may_wait) = (frozen_batch(node), self.may_wait(node));
        let mut released = Released::default();
        let slots = layout(node).filter(|_| may_wait).map_or(0..0, Layout::frozen_slots);
        let is_same_batch = self.until.map(|(number, _)| number) == frozen;
        if !is_same_batch {
            self.until = frozen.map(|number| (number, now + WAIT_MAX));
        }
        for request in refused {
            self.waiting_client(&request.to.client).refused.push(request);
        }
        for (id, mut it) in std::mem::take(&mut self.waiting) {
            let is_frozen = it.refused.iter().all(|request| slots.contains(&request.slot));
            if is_frozen && may_wait && (is_same_batch || !it.refused.is_empty()) {
                // Between two batches, a later write for the same slot may have been applied.
                if frozen.is_some_and(|batch| it.refused.iter().all(|it| it.is_refused_by(batch))) {
                    it.is_settled = it.client.replies.borrow().pending_count() == it.refused.len();
                }
                self.waiting.insert(id, it);
            } else {
                resume(node, it, &mut released);
            }
        }
        released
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
}

/// Checks that a new command of a client may use `slot`.
///
/// # Errors
/// The slot is not served.
#[inline]
pub(super) fn check_slot(node: NodeView<'_>, client: u64, slot: u16) -> Result<(), ReplyError> {
    match layout(node).map_or(Ok(()), |layout| layout.check_slot(Some(slot))) {
        Ok(()) => Ok(()),
        Err(Rejection::Error(error)) => Err(error),
        Err(Rejection::NotServed(_)) => Err(redirect(node, client, slot)),
    }
}

/// Redirects or retries the refused writes of a connection, and lets it continue.
fn resume(node: NodeView<'_>, waiting: WaitingClient, released: &mut Released) {
    let WaitingClient { client, refused, is_settled } = waiting;
    let is_served = |it: &RefusedRequest| layout(node).is_some_and(|layout| layout.serves(it.slot));
    let next_ticket = client.replies.borrow().next_ticket();
    let has_later =
        refused.first().is_some_and(|it| next_ticket - it.to.ticket > refused.len() as u64);
    // A later write may have been logged after the abort. No reply may then claim an order.
    let is_out_of_order = refused.iter().any(is_served) && has_later && !is_settled;
    for request in refused {
        if is_out_of_order {
            request.release().close_without_reply();
        } else if is_served(&request) {
            released.retries.push(request);
        } else {
            let error = redirect(node, client.id, request.slot);
            released.errors.push(error.clone());
            request.release().send(&node.front.clients, &Reply::Error(error));
        }
    }
    node.front.clients.mark_ready(&client);
    client.replies.borrow_mut().resume();
}

#[inline]
fn layout(node: NodeView<'_>) -> Option<&Layout> {
    node.replica.machine().shard()
}

/// Returns the number of the batch whose slots are frozen.
#[inline]
fn frozen_batch(node: NodeView<'_>) -> Option<u64> {
    layout(node)?.frozen_batch()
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

/// Returns the error for a request whose slot this shard does not serve. It never names this shard,
/// because redis-py would then take the node for a replica.
#[cold]
fn redirect(node: NodeView<'_>, client: u64, slot: u16) -> ReplyError {
    let Some(layout) = layout(node) else { return NO_SLOTS };
    let session = node.front.clients.get(client).map(|client| client.session.borrow());
    let owner = layout.owner_of(slot);
    // A shard that has left has passed its slots on, and this one does not know yet to whom.
    let has_left = |at: usize| layout.shards()[at].is_removed && !layout.shards()[at].is_lost;
    let is_on_its_way = owner.is_some_and(|at| has_left(at) || Some(at) == layout.local_index());
    if is_on_its_way || layout.frozen_slots().contains(&slot) {
        return MOVE_DELAYED;
    }
    let uses_tls = session.is_some_and(|session| session.endpoints.is_tls);
    let owner = owner.map(|owner| topology::other_shard(node, owner, uses_tls));
    let Some(leader) = owner.as_ref().and_then(|owner| owner.nodes.first()) else {
        return NO_SLOTS;
    };
    ReplyError::new(format!("MOVED {slot} {}:{}", leader.host, leader.port))
}
