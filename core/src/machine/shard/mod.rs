//! Enforces a shard's [`Layout`] during apply, and runs the requests that change it.
//!
//! A gateway redirects the requests for other shards. The same check runs here, because only the
//! log orders a request against a change of the layout.
//!
//! The *definitions* (users, settings, queue rules and indexes) change only in the configuration
//! shard, where each change raises their version.
//! Any other shard installs whole copies, in the order of their versions.

mod moves;

use alloc::vec::Vec;

pub(super) use moves::detach;

use super::Sink;
use super::control::{Control, DefinitionsCopy, Settle};
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::commands::{TABLE, resolve};
use crate::entry::{Request, RequestBody};
use crate::shard::{
    CONFIGURATION_SHARD, INDEXES_BYTES_MAX, Layout, Rejection, Shard, ShardState,
    UNCONFIRMED_VERSION, USERS_BYTES_MAX, is_pattern_in_slot, is_valid_name, merge_slots,
    slot_of_command,
};
use crate::spec::{CommandSpec, Flags};
use crate::state::State;
use crate::state::tables::TableId;
use crate::state::tables::indexes::{alias_definitions, index_definitions};
use crate::state::tables::queue_rules::all_queue_rules;
use crate::state::tables::shards::{change_layout, install_definitions, put_layout, raise_version};
use crate::txn::Handler;

/// The error for a command that only a shard can run.
pub const NOT_A_SHARD: ReplyError = ReplyError::from_static(
    "ERR this node is not part of a shard; nothing was changed. Start the nodes with --shard, and \
     run `steadfast shard create`",
);
const NOT_NEW: ReplyError = ReplyError::from_static(
    "ERR only a new group can become a shard without slots; nothing was changed. Any other can \
     become the only shard of a new deployment",
);
const DEAD_LETTER_IN_OTHER_SLOT: ReplyError = ReplyError::from_static(
    "ERR a queue rule has a dead-letter list in another slot than its queues; nothing was changed. \
     Give both the same hash tag, or remove DEADLETTER from the rule",
);
const DEFINITIONS_TOO_LARGE: ReplyError = ReplyError::from_static(
    "ERR with shards, all users may have at most 1 MiB, and all index definitions 256 KiB; nothing \
     was changed",
);
const LOAD_RUNNING: ReplyError = ReplyError::from_static(
    "ERR slots cannot be assigned or moved during a restore or an import. Wait for its end, or send \
     LOAD ABORT if it was interrupted",
);
const NOT_CONFIGURATION_SHARD: ReplyError = ReplyError::from_static(
    "TRYAGAIN only the configuration shard changes users, settings, queue rules and indexes; the command was \
     not applied. Retry it outside a transaction",
);

/// Checks that all keys of a request are in one slot, and that this shard owns it. A `ONCE` request
/// without keys belongs to the slot of its session, so that all attempts reach the same shard.
/// Returns the slot of the keys, if there are any.
pub(super) fn check_request<'e>(
    layout: &Layout,
    request: &Request<'e>,
    argv: &mut Vec<&'e [u8]>,
) -> Result<Option<u16>, Rejection> {
    if let Some(Control::Settle(Settle { key })) = Control::of(&request.body) {
        let is_ignored = is_injected(Canary::OnceSettledAnywhere);
        let slot = key.filter(|_| !is_ignored).map(|key| slot_of(&key));
        return layout.check_slot(slot).map(|()| slot);
    }
    let mut slot = None;
    if let RequestBody::Transaction(transaction) = &request.body {
        for watch in transaction.watches() {
            slot = merge_slots(slot, Some(slot_of(watch.key)))?;
        }
    }
    for call in request.body.calls() {
        call.argv_into(argv);
        if let Ok(spec) = resolve(argv) {
            slot = merge_slots(slot, slot_of_command(spec, argv)?)?;
            layout.check_all_slots(spec.flags)?;
        }
    }
    if !is_injected(Canary::SlotCheckedOnlyByGateway) {
        layout.check_slot(slot_of_request(request, slot))?;
    }
    Ok(slot)
}

/// Returns the slot that a request belongs to, given the slot of its keys.
pub(super) fn slot_of_request(request: &Request<'_>, slot_of_keys: Option<u16>) -> Option<u16> {
    slot_of_keys.or_else(|| request.once.map(|id| slot_of(id.session)))
}

/// Checks that this shard may run a command, which must run next.
#[inline(always)]
#[allow(clippy::inline_always)] // runs for every write
pub(super) fn admit_command(
    state: &mut State,
    spec: &CommandSpec<Handler>,
    argv: &[&[u8]],
) -> Result<(), Rejection> {
    let is_admitted = state.shard().is_none()
        || !spec.flags.contains(Flags::CHANGES_DEFINITIONS)
            && state.serves_only_key(&spec.keys, argv);
    if is_admitted { Ok(()) } else { admit_other_command(state, spec, argv) }
}

#[inline(never)]
fn admit_other_command(
    state: &mut State,
    spec: &CommandSpec<Handler>,
    argv: &[&[u8]],
) -> Result<(), Rejection> {
    let Some(layout) = state.shard() else { return Ok(()) };
    match slot_of_command(spec, argv)? {
        Some(_) if is_injected(Canary::SlotCheckedOnlyByGateway) => {}
        None => layout.check_all_slots(spec.flags)?,
        slot => layout.check_slot(slot)?,
    }
    if spec.flags.contains(Flags::CHANGES_DEFINITIONS) {
        begin_change(state)?;
    }
    Ok(())
}

/// Raises the version of the definitions for a command that may change them. A shard without slots
/// changes its own definitions.
///
/// # Errors
/// Another shard is the configuration shard, or this group is detached.
#[cold]
pub(super) fn begin_change(state: &mut State) -> Result<()> {
    let Some(layout) = state.shard() else { return Ok(()) };
    match layout.local_index() {
        _ if layout.is_detached() => layout.check_serving(),
        Some(CONFIGURATION_SHARD) => {
            raise_version(state);
            Ok(())
        }
        Some(_) if !is_injected(Canary::DefinitionsChangedLocally) => Err(NOT_CONFIGURATION_SHARD),
        _ => Ok(()),
    }
}

/// Like [`begin_change`], for the flags of a starting node. A detached group accepts them, because an
/// operator may need the new password to attach it. They must not spread, because they have changed only
/// compared with an old state.
pub(super) fn begin_change_of_flags(state: &mut State) -> Result<()> {
    if !state.shard().is_some_and(Layout::is_detached) {
        return begin_change(state);
    }
    // A shard that still has the unchanged definitions must replace these.
    change_layout(state, |it| it.version = it.version.saturating_sub(1).max(UNCONFIRMED_VERSION));
    Ok(())
}

/// Applies [`Control::NameShard`].
pub(super) fn name(state: &mut State, name: &str) -> Result<()> {
    match state.shard() {
        Some(layout) if layout.name() == name => Ok(()),
        Some(_) => Err(ReplyError::SYNTAX),
        None => {
            let layout = new_layout(name.as_bytes())?;
            is_new(state).then(|| store_layout(state, &layout)).ok_or(NOT_NEW)
        }
    }
}

/// Applies [`Control::SetShardNodes`].
pub(super) fn set_nodes(state: &mut State, nodes: &str) -> Result<()> {
    update_layout(state, |layout, _| layout.with_nodes(nodes).ok_or(ReplyError::SYNTAX))
}

/// Applies [`Control::RaiseRevision`].
pub(super) fn follow_revision(state: &mut State, floor: u64) -> Result<()> {
    state.shard().ok_or(NOT_A_SHARD)?;
    state.raise_token_floor(floor);
    Ok(())
}

/// Applies [`Control::InstallDefinitions`].
pub(super) fn install(
    state: &mut State,
    copy: &DefinitionsCopy,
    sink: &mut dyn Sink,
) -> Result<()> {
    let layout = state.shard().ok_or(NOT_A_SHARD)?;
    if copy.version <= layout.version() {
        return Ok(());
    }
    let (layout, users) = (layout.with(|it| it.version = copy.version), state.users().digest());
    install_definitions(state, &copy.bytes, &TABLE.at_level(state.level))
        .ok_or(ReplyError::SYNTAX)?;
    if state.users().digest() != users {
        sink.acl_file_loaded(); // the change may have been an ACL LOAD
    }
    store_layout(state, &layout);
    Ok(())
}

/// Implements `CLUSTER ASSIGN (name cluster-id first-slot last-slot nodes)+`.
pub(super) fn assign(state: &mut State, shards: &[&[u8]]) -> Result<()> {
    let layout = match (state.shard(), shards) {
        (Some(layout), _) => layout.assign(state.cluster_id, shards)?,
        (None, [name, _, _, _, _]) => {
            check_first_shard(state)?;
            new_layout(name)?.assign(state.cluster_id, shards)?
        }
        (None, _) => return Err(NOT_A_SHARD),
    };
    store_layout(state, &layout);
    Ok(())
}

/// Implements `CLUSTER ADDSHARD name cluster-id nodes`.
pub(super) fn add(state: &mut State, arguments: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, _| match arguments {
        [name, id, nodes] => layout.add(Shard::parse(name, id, nodes).ok_or(ReplyError::SYNTAX)?),
        _ => Err(ReplyError::SYNTAX),
    })
}

/// Implements `CLUSTER LEAVE`.
pub(super) fn leave(state: &mut State, _: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, state| layout.leave(state.revision_max()))
}

/// Implements `CLUSTER DROPSHARD name`.
pub(super) fn give_up(state: &mut State, arguments: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, _| layout.give_up(arguments.first().ok_or(ReplyError::SYNTAX)?))
}

/// Implements `CLUSTER REPLACE layout`.
pub(super) fn replace(state: &mut State, arguments: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, state| {
        let layout = layout.attach(state.cluster_id, &decode_layout(arguments)?)?;
        let skips_repair = is_injected(Canary::RecoveredShardServes);
        Ok(if skips_repair { layout.with(|it| it.set_state(ShardState::Serving)) } else { layout })
    })
}

fn decode_layout(arguments: &[&[u8]]) -> Result<Layout> {
    arguments.first().and_then(|bytes| Layout::decode(bytes)).ok_or(ReplyError::SYNTAX)
}

/// Implements `CLUSTER MERGE layout` and [`Control::MergeLayout`].
pub(super) fn merge(state: &mut State, arguments: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, state| layout.merge(state.cluster_id, &decode_layout(arguments)?))
}

/// Implements `CLUSTER MOVESLOTS target slots [EVICT]`.
pub(super) fn plan_move(state: &mut State, arguments: &[&[u8]]) -> Result<()> {
    update_layout(state, |layout, _| moves::with_plan(layout, arguments))
}

/// Replaces the layout of a shard with the one that `change` returns.
fn update_layout(
    state: &mut State,
    change: impl FnOnce(&Layout, &State) -> Result<Layout>,
) -> Result<()> {
    let layout = change(state.shard().ok_or(NOT_A_SHARD)?, state)?;
    store_layout(state, &layout);
    Ok(())
}

fn store_layout(state: &mut State, layout: &Layout) {
    put_layout(state, layout);
    moves::discard_lost_batch(state, layout);
    // A repair asks only the remaining shards for their highest token.
    let removed = layout.shards().iter().map(|shard| shard.last_revision).max();
    if let Some(revision) = removed.filter(|it| *it > state.revision) {
        state.raise_token_floor(revision);
    }
    if layout.local_index() == Some(CONFIGURATION_SHARD) && layout.version() == 0 {
        raise_version(state); // the other shards then fetch their first copy
    }
}

fn new_layout(name: &[u8]) -> Result<Layout> {
    let name = core::str::from_utf8(name).ok().filter(|name| is_valid_name(name));
    name.map(Layout::new).ok_or(ReplyError::SYNTAX)
}

/// Checks that a group with data has nothing that a shard could not have.
fn check_first_shard(state: &State) -> Result<()> {
    let leaves_slot = all_queue_rules(state).any(|rule| {
        rule.dead_letter
            .is_some_and(|key| !is_pattern_in_slot(rule.pattern, b"*?[\\", slot_of(key)))
    });
    let indexes = index_definitions(state).chain(alias_definitions(state));
    let index_bytes: usize = indexes.flat_map(|it| it.into_iter().skip(1)).map(|it| it.len()).sum();
    if leaves_slot {
        Err(DEAD_LETTER_IN_OTHER_SLOT)
    } else if state.users().encoded_bytes() > USERS_BYTES_MAX || index_bytes > INDEXES_BYTES_MAX {
        Err(DEFINITIONS_TOO_LARGE)
    } else if moves::is_load_active(state) {
        Err(LOAD_RUNNING)
    } else {
        Ok(())
    }
}

/// Returns whether the group has never been in use. A member records its start before it serves. A
/// node without peers and flags does not, and a recovery forgets the records, so data counts too.
fn is_new(state: &State) -> bool {
    let tables = [TableId::QueueRules, TableId::Feeds];
    state.gateways.iter().all(|(_, it)| it.start_record.is_empty())
        && !state.has_had_keys()
        && state.databases_with_data().is_empty()
        && state.load_phase().is_none()
        && state.waiters.used_bytes() == 0
        && tables.into_iter().all(|table| state.tables.get(table).is_empty())
}
