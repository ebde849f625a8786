//! Proposes a command to the log. `replica/apply.rs` sends its reply when the entry is applied.

use std::rc::Rc;

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::reply::Reply;
use steadfast_core::entry;
use steadfast_core::spec::Flags;
use steadfast_core::txn::{Handler, NoOpHandler};

use super::reads::Read;
use super::request::{CallState, Request};
use crate::client::session::Consistency;
use crate::client::{Client, CoreSpec, ReplySlot};
use crate::frontend::Frontend;
use crate::replica::Replica;
use crate::replica::sandbox::contain_no_op;

/// Proposes a request whose table entry is `spec`, unless it is a no-op.
#[inline]
pub(super) fn write(
    front: &mut Frontend,
    replica: &mut Replica,
    client: &Rc<Client>,
    call: &CallState,
    (spec, request): (CoreSpec, &Request<'_>),
) {
    let (argv, once) = (request.argv, request.recorded_id());
    if !front.lifecycle.hands_out_jobs() && spec.handler.may_block(argv) {
        return client.replies.borrow_mut().mute_and_close();
    }
    if let Handler::WriteUnlessNoOp { no_op, .. } = spec.handler
        && once.is_none()
        && answer_no_op(front, replica, client, call, (spec, no_op), argv)
    {
        return;
    }
    // Subscription confirmations are push messages, not replies.
    let push_protocol = spec.flags.is_subscription().then(|| client.session.borrow().protocol);
    let slot = ReplySlot::Pending {
        protocol: push_protocol.unwrap_or(call.settings.protocol),
        exec: None,
    };
    let (id, db) = (client.id, call.settings.db as u16);
    let ticket = replica.propose(front, client, slot, |batch, latest| {
        entry::push_once(batch, once, |batch| entry::push_command(batch, id, latest, db, argv));
    });
    if spec.flags.is_subscription() {
        replica.await_confirmation((id, ticket), spec, argv);
    }
    record_proposal(replica, client, ticket, spec.flags, argv);
    // A fenced pop never blocks, but its job needs the same cleanup.
    if spec.handler.may_block(argv)
        || request.fenced.is_some_and(|it| it.flags.contains(Flags::POPS_JOB))
    {
        client.block_state.propose(ticket);
        client.replies.borrow_mut().stall(); // later commands must not overtake this one
    }
    if is_injected(Canary::ReplyBeforeApply) && spec.name == "SET" && argv.len() == 3 {
        client.replies.borrow_mut().fill_last(&Reply::Ok);
    }
}

/// Tells the features that depend on a connection's requests in flight about a new one. `flags` are
/// those of all its commands, and `argv` is empty for a transaction.
#[inline]
pub(super) fn record_proposal(
    replica: &mut Replica,
    client: &Rc<Client>,
    ticket: u64,
    flags: Flags,
    argv: &[&[u8]],
) {
    if flags.is_subscription() {
        client.begin_subscribing();
    }
    if flags.contains(Flags::BEGINS_LOAD) {
        client.begin_load();
    }
    replica.order_publishes_after(client, ticket, flags, argv);
}

/// Answers a write that changes nothing without a log entry, if a linearizable read could run
/// immediately. Returns true if the write was answered.
///
/// A no-op write must not overtake any in-flight write. For example, a client whose `SET` timed
/// out may clean up with `DEL`, on any connection and any node.
fn answer_no_op(
    front: &mut Frontend,
    replica: &Replica,
    client: &Client,
    call: &CallState,
    (spec, no_op): (CoreSpec, NoOpHandler),
    argv: &[&[u8]],
) -> bool {
    let mut replies = client.replies.borrow_mut();
    if !(replies.is_empty()
        && replica.proposals().is_empty()
        && front.env.config().skip_noop_writes)
    {
        return false;
    }
    // An undo learns from the log which keys it must not bring back.
    if spec.flags.contains(Flags::ONLY_DELETES)
        && replica.may_undo_flush(&front.env, call.settings.db)
    {
        return false;
    }
    let index = replica.read_index(&front.env, Consistency::Linearizable);
    let index = index.map(|index| index.max(replica.status().last_index()));
    let index = if is_injected(Canary::NoOpWithoutIndex) { Some(0) } else { index };
    if !replica.has_reached(index) {
        return false;
    }
    front.stats.activity.restart_timer_if_stale(&front.env);
    let (user, began) = (call.user.as_deref().unwrap_or(DEFAULT), front.stats.activity.began());
    let (settings, clock) = (call.settings, replica.log_time_at(began));
    let context = Read { client, spec, argv, user, settings, clock, began }.context(front, replica);
    let Some(reply) =
        contain_no_op(|| replica.machine().no_op_reply(&context, (spec, no_op), argv))
    else {
        return false;
    };
    replies.reply(settings.protocol, &reply);
    // as in Redis, a later WAIT covers the state that this command saw
    client.record_write(replica.machine().applied_index());
    true
}
