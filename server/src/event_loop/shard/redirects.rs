//! Lets the requests for a moving slot wait, so that their clients see only a `MOVED`.
//!
//! While a batch is on its way, no shard serves its slots. A new command for them stays in its
//! connection's input. A write that was already on its way to the log is refused there, and its reply
//! waits. It is not proposed again, because it could land behind a later one.
//!
//! After an abort, a refused write is redirected to this same shard. The commands that its client has
//! sent behind it must not overtake the retry, so they are redirected too.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::OnceId;
use steadfast_core::shard::{Layout, NO_SLOTS, Rejection};
use steadfast_core::spec::Flags;
use steadfast_core::txn::Handler;

use crate::client::packed::PackedCommands;
use crate::client::{Client, ReadRoute, ReplyTo, SearchTarget, WaitingRead};
use crate::commands::{LocalHandler, ResolvedCommand, find, parse_once_query};
use crate::event_loop::EventLoop;
use crate::event_loop::dispatch::is_exec;
use crate::info::topology;

/// Requests wait only this long after a batch was frozen. A shard that has lost its quorum must not
/// delay the other commands of their connections.
const WAIT_MAX: Duration = Duration::from_secs(3);

const MOVE_DELAYED: ReplyError = ReplyError::from_static(
    "TRYAGAIN the hash slot is moving to another shard, which is taking long; the command was not \
     applied. Retry it, and see `steadfast shard status`",
);

/// The connections that a move affects, by client id.
#[derive(Default)]
pub(super) struct Redirects {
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

/// A connection whose refused writes were redirected to this shard.
struct RetryingClient {
    client: Rc<Client>,
    slots: Vec<u16>,
    /// The reads with a lower ticket were sent before the redirect.
    next_ticket: u64,
}

impl Redirects {
    fn waiting_client(&mut self, client: &Rc<Client>) -> &mut WaitingClient {
        let new =
            || WaitingClient { client: Rc::clone(client), refused: Vec::new(), is_settled: false };
        self.waiting.entry(client.id).or_insert_with(new)
    }
}

fn redirects(node: &mut EventLoop) -> &mut Redirects {
    &mut node.sharding.as_mut().expect("only a shard has moves").redirects
}

/// Returns the number of the batch whose slots are frozen.
#[inline]
fn frozen_batch(node: &EventLoop) -> Option<u64> {
    let layout = node.machine().shard().filter(|layout| !layout.frozen_slots().is_empty());
    Some(layout?.outgoing()?.number)
}

fn may_wait(node: &EventLoop) -> bool {
    let Some((sharding, number)) = node.sharding.as_ref().zip(frozen_batch(node)) else {
        return false;
    };
    sharding.redirects.until.is_none_or(|(it, until)| it != number || node.front.env.now() < until)
}

/// Returns whether an injected bug lets a write ignore that its slot is frozen.
pub(super) fn ignores_move(found: ResolvedCommand) -> bool {
    is_injected(Canary::NoOpIgnoresMove)
        && matches!(found, ResolvedCommand::Core(spec) if matches!(spec.handler, Handler::WriteUnlessNoOp { .. }))
}

/// Returns whether a command must stay in the input until the batch has ended. Its connection is then
/// resumed.
#[inline]
pub(in crate::event_loop) fn holds(
    node: &mut EventLoop,
    client: &Rc<Client>,
    argv: &[&[u8]],
    once: Option<&OnceId<'_>>,
) -> bool {
    frozen_batch(node).is_some() && needs_frozen_slot(node, client, argv, once) && {
        await_batch(node, client);
        true
    }
}

#[cold]
fn needs_frozen_slot(
    node: &EventLoop,
    client: &Client,
    argv: &[&[u8]],
    once: Option<&OnceId<'_>>,
) -> bool {
    let (frozen, session) =
        (node.machine().shard().map_or(0..0, Layout::frozen_slots), client.session.borrow());
    if argv.is_empty() || !may_wait(node) || node.access().is_unauthenticated(&session) {
        return false;
    }
    let queued = session.transaction.calls().filter(|_| is_exec(argv));
    let commands = queued.into_iter().flat_map(PackedCommands::commands).chain([argv.to_vec()]);
    let mut slot = None;
    for argv in commands {
        let Ok(found) = find(&argv) else { continue };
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
    slot.or_else(|| once.map(|id| slot_of(id.session))).is_some_and(|slot| frozen.contains(&slot))
}

/// Makes a connection continue when the batch has ended.
pub(in crate::event_loop) fn await_batch(node: &mut EventLoop, client: &Rc<Client>) {
    redirects(node).waiting_client(client);
}

/// Checks that a new command of a client may use `slot`.
///
/// # Errors
/// The slot is not served, or the command must follow the retry of an earlier one.
#[inline]
pub(super) fn check_slot(node: &EventLoop, client: u64, slot: u16) -> Result<(), ReplyError> {
    let Some(layout) = node.machine().shard() else { return Ok(()) };
    match layout.check_slot(Some(slot)) {
        Ok(())
            if !retrying(node, client, slot)
                .is_some_and(|it| it.client.block_state.is_redirecting()) =>
        {
            Ok(())
        }
        Err(Rejection::Error(error)) => Err(error),
        _ => Err(redirect(node, client, slot)),
    }
}

/// Returns whether [`check_slot`] may redirect a command although its slot is served.
#[inline]
pub(super) fn has_retrying_clients(node: &EventLoop) -> bool {
    node.sharding.as_ref().is_some_and(|sharding| !sharding.redirects.retrying.is_empty())
}

#[inline]
fn retrying(node: &EventLoop, client: u64, slot: u16) -> Option<&RetryingClient> {
    node.sharding.as_ref()?.redirects.retrying.get(&client).filter(|it| it.slots.contains(&slot))
}

/// Returns the error for a request whose slot this shard has not served. It names the owner, which is
/// this shard if the move was aborted.
#[cold]
fn redirect(node: &EventLoop, client: u64, slot: u16) -> ReplyError {
    let Some(layout) = node.machine().shard() else { return NO_SLOTS };
    let session = node.front.clients.get(client).map(|client| client.session.borrow());
    let owner = match layout.owner_of(slot) {
        _ if layout.frozen_slots().contains(&slot) => return MOVE_DELAYED,
        owner if owner == layout.local_index() => {
            session.map(|session| topology::local_shard(node.view(), &session))
        }
        owner => {
            let uses_tls = session.is_some_and(|session| session.endpoints.is_tls);
            owner.map(|owner| topology::other_shard(node.view(), owner, uses_tls))
        }
    };
    let Some(leader) = owner.as_ref().and_then(|owner| owner.nodes.first()) else {
        return NO_SLOTS;
    };
    ReplyError::new(format!("MOVED {slot} {}:{}", leader.host, leader.port))
}

/// Checks the read with this ticket, which has reached its read index. Returns false if it must wait,
/// in which case [`await_batch`] must follow.
///
/// # Errors
/// This shard does not serve the slot of the read.
#[inline(never)]
pub(in crate::event_loop) fn check_read(
    node: &EventLoop,
    (client, ticket): (&Client, u64),
    read: &WaitingRead,
    argv: &[&[u8]],
) -> Result<bool, ReplyError> {
    let Some(layout) = node.machine().shard() else { return Ok(true) };
    let found = ResolvedCommand::of(read.route);
    let slot = match read.route {
        _ if is_injected(Canary::WaitingReadIgnoresMove) => return Ok(true),
        _ if is_injected(Canary::SlotOwnerUncheckedByReads) => return Ok(true),
        ReadRoute::Command(..) | ReadRoute::Script(_) | ReadRoute::Watch => found.slot(argv)?,
        ReadRoute::Search(_, SearchTarget::AllShards) | ReadRoute::Publish(_) => return Ok(true),
        ReadRoute::Search(..) => None,
        // A backup would claim slots that this shard may have given away.
        ReadRoute::Dump => return layout.check_not_repairing().map(|()| true),
    };
    let Err(rejection) =
        layout.check_slot(slot).and_then(|()| Ok(layout.check_all_slots(found.flags())?))
    else {
        let is_early =
            |slot: &u16| retrying(node, client.id, *slot).is_some_and(|it| ticket < it.next_ticket);
        return slot.filter(is_early).map_or(Ok(true), |slot| Err(redirect(node, client.id, slot)));
    };
    let is_frozen = slot.is_none_or(|slot| layout.frozen_slots().contains(&slot));
    if is_frozen && may_wait(node) {
        return Ok(false);
    }
    if is_frozen && matches!(read.route, ReadRoute::Watch) {
        client.session.borrow_mut().transaction.fail_watch(); // the slot may stay here
    }
    Err(match rejection {
        Rejection::Error(error) => error,
        Rejection::NotServed(slot) => redirect(node, client.id, slot),
    })
}

/// Collects the refused writes, and lets the connections continue that need not wait any longer.
pub(super) fn release(node: &mut EventLoop, now: Duration) {
    let (refused, frozen, may_wait) =
        (node.replica.take_refused(), frozen_batch(node), may_wait(node));
    let slots = node.machine().shard().filter(|_| may_wait).map_or(0..0, Layout::frozen_slots);
    let redirects = redirects(node);
    let is_same_batch = redirects.until.map(|(number, _)| number) == frozen;
    if !is_same_batch {
        redirects.until = frozen.map(|number| (number, now + WAIT_MAX));
    }
    redirects.retrying.retain(|_, it| {
        let is_before = |ticket| ticket < it.next_ticket;
        let has_read = it.client.replies.borrow().first_outstanding().is_some_and(is_before);
        !it.client.is_closed() && (it.client.block_state.is_redirecting() || has_read)
    });
    for (to, slot) in refused {
        to.client.replies.borrow_mut().stall();
        redirects.waiting_client(&to.client).refused.push((to.ticket, slot));
    }
    for (id, mut it) in std::mem::take(&mut redirects.waiting) {
        let is_frozen = it.refused.iter().all(|(_, slot)| slots.contains(slot));
        if is_frozen && may_wait && (is_same_batch || !it.refused.is_empty()) {
            it.is_settled = it.client.replies.borrow().pending_count() == it.refused.len();
            self::redirects(node).waiting.insert(id, it);
        } else {
            resume(node, it);
        }
    }
}

/// Answers the refused writes of a connection, and lets it continue.
fn resume(node: &mut EventLoop, WaitingClient { client, refused, is_settled }: WaitingClient) {
    let is_served = |slot: &u16| node.machine().shard().is_some_and(|layout| layout.serves(*slot));
    let slots: Vec<u16> = refused.iter().map(|(_, slot)| *slot).filter(is_served).collect();
    let next_ticket = client.replies.borrow().next_ticket();
    let has_later =
        refused.first().is_some_and(|(first, _)| next_ticket - first > refused.len() as u64);
    // A later write may have been logged after the abort. No reply may then claim an order.
    let is_out_of_order = !slots.is_empty() && has_later && !is_settled;
    for (ticket, slot) in refused {
        let (to, error) = (ReplyTo::new(&client, ticket), redirect(node, client.id, slot));
        node.front.stats.activity.commands.record_error(&error);
        if is_out_of_order {
            to.close_without_reply();
        } else {
            to.send(&node.front.clients, &Reply::Error(error));
        }
    }
    if !slots.is_empty() {
        let retrying = RetryingClient { client: Rc::clone(&client), slots, next_ticket };
        client.block_state.begin_redirects();
        redirects(node).retrying.insert(client.id, retrying);
    }
    node.run_reads(&client);
    client.replies.borrow_mut().resume();
}
