//! Checks that a request has reached the right shard. The state machine repeats the check when it
//! applies a write (`core/src/machine/shard`).

use steadfast_core::base::canary::{Canary, is_injected};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::key_hash::slot_of;
use steadfast_core::entry::OnceId;
use steadfast_core::shard::{CROSS_SLOT, NO_SLOTS, merge_slots};
use steadfast_core::spec::{Flags, Keys, flags};

use super::redirects::{check_slot, ignores_move};
use crate::client::transaction::QueuedCalls;
use crate::commands::{LocalHandler, ResolvedCommand};
use crate::event_loop::request::{CallState, Request};
use crate::frontend::Frontend;
use crate::info::NodeView;

const DEFINITION_NOT_ALLOWED: ReplyError = ReplyError::from_static(
    "ERR with shards, users, settings, queue rules and indexes cannot be changed in a transaction or with \
     ONCE; the command was not applied. Send it on its own, and repeat it if the outcome is unknown",
);
const SHARD_REMOVED: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this shard has been removed; the command was not applied. Connect to another shard",
);
const UNCONFIRMED_COPY: ReplyError = ReplyError::from_static(
    "CLUSTERDOWN this node runs from a copy, and serves once every other shard has confirmed its \
     slots; the command was not applied. See `steadfast status`",
);
const SETTLE_WITHOUT_KEY: ReplyError = ReplyError::from_static(
    "ERR with shards, ONCE without a command needs KEY and a key of the request, or the session id \
     if the request has no key; nothing was changed",
);

/// The commands that a removed shard refuses. A client that flushes or scans it has an old map, and
/// may miss another shard.
const NEEDS_DEPLOYMENT: Flags =
    flags!(CHANGES_DEFINITIONS | ALL_SHARDS | ALL_SLOTS | PUBLISHES | SUBSCRIBES);

/// Checks that this shard may run or queue a request.
#[inline]
pub(in crate::event_loop) fn admit(
    node: NodeView<'_>,
    call: &CallState,
    request: &Request<'_>,
) -> Result<(), ReplyError> {
    if node.front.lifecycle.is_unconfirmed_copy() && needs_slots(request) {
        return Err(UNCONFIRMED_COPY);
    }
    if let ResolvedCommand::Core(spec) = request.command
        && !spec.flags.intersects(NEEDS_DEPLOYMENT)
        && node.replica.machine().serves_only_key(&spec.keys, request.argv)
    {
        return Ok(());
    }
    admit_other_command(node, call, request)
}

/// Returns whether a request needs a shard that knows its slots. A script can use keys that it does not name.
#[cold]
fn needs_slots(request: &Request<'_>) -> bool {
    let may_use_any_key = match request.command {
        ResolvedCommand::Core(spec) => matches!(spec.keys, Keys::Counted { .. }),
        ResolvedCommand::Local(spec) => {
            matches!(spec.handler, LocalHandler::Dump | LocalHandler::Once)
        }
    };
    may_use_any_key
        || request.is_recorded
        || request.flags().intersects(NEEDS_DEPLOYMENT)
        || request.command.slot(request.argv) != Ok(None)
}

#[inline(never)]
fn admit_other_command(
    node: NodeView<'_>,
    call: &CallState,
    request: &Request<'_>,
) -> Result<(), ReplyError> {
    let Some(layout) = node.replica.machine().shard() else { return Ok(()) };
    let (command, flags, slot) =
        (request.command, request.flags(), request.command.slot(request.argv));
    if flags.intersects(NEEDS_DEPLOYMENT) && !matches!(slot, Ok(Some(_))) {
        if layout.is_detached() {
            return layout.check_serving();
        } else if layout.is_removed() {
            return Err(SHARD_REMOVED);
        }
    }
    if flags.contains(Flags::CHANGES_DEFINITIONS) {
        return if call.in_multi || request.is_recorded {
            Err(DEFINITION_NOT_ALLOWED)
        } else {
            Ok(())
        };
    }
    if flags.contains(Flags::ALL_SHARDS) && !call.in_multi && node.front.links.is_some() {
        return if layout.shards().is_empty() { Err(NO_SLOTS) } else { Ok(()) };
    }
    let is_read = matches!(command, ResolvedCommand::Core(spec) if !spec.handler.is_write());
    match (slot?, request.recorded_id()) {
        (Some(_), _) if is_injected(Canary::SlotOwnerUncheckedByReads) && is_read => Ok(()),
        (Some(slot), _) if ignores_move(command) && layout.frozen_slots().contains(&slot) => Ok(()),
        (Some(slot), _) => check_slot(node, call.client_id, slot),
        // The slot of a transaction is known only in `admit_exec`.
        (None, Some(once)) if !call.in_multi => {
            check_slot(node, call.client_id, slot_of(once.session))
        }
        (None, _) => layout.check_all_slots(flags),
    }
}

/// Remembers a request for `steadfast shard create` if a shard would reject it. `slots` has the slot
/// of each of its parts.
#[cold]
pub(in crate::event_loop) fn record_cross_slot(
    front: &mut Frontend,
    request: &Request<'_>,
    slots: impl IntoIterator<Item = Result<Option<u16>, ReplyError>>,
) {
    if slots.into_iter().try_fold(None, |all, slot| merge_slots(all, slot?)) == Err(CROSS_SLOT) {
        front.stats.last_cross_slot = Some((request.command.name(), front.env.now()));
    }
}

/// Redirects a transaction that was sent with ONCE and watches no key to the shard of its session,
/// unless one of its commands has a key.
pub(in crate::event_loop) fn admit_exec(
    node: NodeView<'_>,
    call: &CallState,
    once: &OnceId<'_>,
    calls: &QueuedCalls,
) -> Result<(), ReplyError> {
    let has_key =
        |(spec, argv): (_, Vec<_>)| ResolvedCommand::queued(spec, &argv).slot(&argv) != Ok(None);
    if node.replica.machine().shard().is_none() || calls.iter().any(has_key) {
        return Ok(());
    }
    check_slot(node, call.client_id, slot_of(once.session))
}

/// Checks that a `ONCE` without a command has reached the shard that would have run the request.
/// Any other shard would report a request that has run as cancelled.
pub(in crate::event_loop) fn admit_settle(
    node: NodeView<'_>,
    call: &CallState,
    key: Option<&[u8]>,
) -> Result<(), ReplyError> {
    if node.replica.machine().shard().is_none() || is_injected(Canary::OnceSettledAnywhere) {
        return Ok(());
    }
    check_slot(node, call.client_id, slot_of(key.ok_or(SETTLE_WITHOUT_KEY)?))
}
