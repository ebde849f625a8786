//! Enforces a shard's [`Layout`] during apply, and runs the internal commands that change it.
//!
//! A gateway redirects the requests for other shards. The same check runs here, because only the
//! log orders a request against a change of the layout.
//!
//! The *definitions* (users, settings, queue rules and indexes) change only in the configuration
//! shard, where each change raises their version.
//! Any other shard installs whole copies, in the order of their versions.

mod moves;

use alloc::vec::Vec;

pub(super) use moves::begin_repair;
pub use moves::{BATCH_TOO_LARGE, MOVE_STEP, UNKNOWN_BATCH};

use super::Sink;
use super::request::calls_of;
use crate::acl::AclCaller;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::number::parse_int;
use crate::commands::{TABLE, resolve};
use crate::entry::{Request, RequestBody};
use crate::shard::{
    CONFIGURATION_SHARD, INDEXES_BYTES_MAX, Layout, Shard, USERS_BYTES_MAX, is_pattern_in_slot,
    is_valid_name, merge_slots, slot_of_command,
};
use crate::spec::local_commands::{
    CLUSTER_ADDSHARD, CLUSTER_ASSIGN, CLUSTER_LEAVE, CLUSTER_MERGE, CLUSTER_MOVESLOTS,
};
use crate::spec::{CommandSpec, Flags};
use crate::state::State;
use crate::state::tables::TableId;
use crate::state::tables::indexes::{alias_definitions, index_definitions};
use crate::state::tables::queue_rules::all_queue_rules;
use crate::state::tables::shards::{install_definitions, put_layout, raise_version};
use crate::state::users::{authorize, needs_acl_check};
use crate::txn::Handler;

/// The name of the internal commands:
///
/// * `SHARD NAME name` makes an empty group a shard without slots.
/// * `SHARD ASSIGN (name cluster-id first-slot last-slot nodes)+` implements `CLUSTER ASSIGN`.
/// * `SHARD ADDSHARD`, `LEAVE`, `MERGE` and `MOVESLOTS` implement those subcommands of `CLUSTER`.
/// * `SHARD NODES name nodes` records the addresses of a shard's nodes.
/// * `SHARD DEFINITIONS version bytes` installs a copy of the definitions, if it is newer.
pub const SHARD: &[u8] = b"SHARD";

/// The error for a command that only a shard can run.
pub const NOT_A_SHARD: ReplyError = ReplyError::from_static(
    "ERR this node is not part of a shard; nothing was changed. Start the nodes with --shard, and \
     run `steadfast shard create`",
);
const NOT_EMPTY: ReplyError = ReplyError::from_static(
    "ERR only an empty group can become a shard without slots; nothing was changed. A group with \
     data can become the only shard of a new deployment",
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
) -> Result<Option<u16>> {
    let mut slot = None;
    if let RequestBody::Transaction(transaction) = &request.body {
        for watch in transaction.watches() {
            slot = merge_slots(slot, Some(slot_of(watch.key)))?;
        }
    }
    for call in calls_of(&request.body) {
        call.argv_into(argv);
        if request.body.is_settle() {
            let is_ignored = is_injected(Canary::OnceSettledAnywhere);
            let slot = argv.get(1).filter(|_| !is_ignored).map(|key| slot_of(key));
            return layout.check_slot(slot).map(|()| slot);
        }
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
) -> Result<()> {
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
) -> Result<()> {
    let Some(layout) = state.shard() else { return Ok(()) };
    match slot_of_command(spec, argv)? {
        Some(_) if is_injected(Canary::SlotCheckedOnlyByGateway) => {}
        None => layout.check_all_slots(spec.flags)?,
        slot => layout.check_slot(slot)?,
    }
    if spec.flags.contains(Flags::CHANGES_DEFINITIONS) { begin_change(state) } else { Ok(()) }
}

/// Raises the version of the definitions for a command that may change them. A shard without slots
/// changes its own definitions.
///
/// # Errors
/// Another shard is the configuration shard, or may have newer definitions that this one has forgotten.
#[cold]
pub(super) fn begin_change(state: &mut State) -> Result<()> {
    let Some(layout) = state.shard() else { return Ok(()) };
    match layout.local_index() {
        _ if layout.may_lack_shards() => layout.check_not_repairing(),
        Some(CONFIGURATION_SHARD) => {
            raise_version(state);
            Ok(())
        }
        Some(_) if !is_injected(Canary::DefinitionsChangedLocally) => Err(NOT_CONFIGURATION_SHARD),
        _ => Ok(()),
    }
}

/// Checks that `caller` may still run the subcommand of `CLUSTER` that a [`SHARD`] command stands for.
pub(super) fn check_permission(
    state: &mut State,
    caller: AclCaller<'_>,
    arguments: &[&[u8]],
) -> Result<()> {
    let (spec, subcommand) = match arguments.first().copied().unwrap_or_default() {
        _ if !needs_acl_check(state, caller.principal) => return Ok(()),
        name @ b"ADDSHARD" => (&CLUSTER_ADDSHARD, name),
        name @ b"LEAVE" => (&CLUSTER_LEAVE, name),
        name @ b"MERGE" => (&CLUSTER_MERGE, name),
        name @ b"MOVESLOTS" => (&CLUSTER_MOVESLOTS, name),
        _ => (&CLUSTER_ASSIGN, &b"ASSIGN"[..]),
    };
    authorize(state, caller, spec, &[b"CLUSTER", subcommand])
}

/// Runs one of the [`SHARD`] commands. `arguments` starts with the subcommand.
#[cold]
pub(super) fn run(state: &mut State, arguments: &[&[u8]], sink: &mut dyn Sink) -> Result<()> {
    let layout = match (arguments, state.shard()) {
        ([b"NAME", name], None) => {
            Some(new_layout(name)?).filter(|_| is_empty(state)).ok_or(NOT_EMPTY)?
        }
        ([b"ASSIGN", shard @ ..], None) if shard.len() == 5 => {
            check_first_shard(state)?;
            new_layout(shard[0])?.assign(state.cluster_id, shard)?
        }
        (_, None) => return Err(NOT_A_SHARD),
        ([b"NAME", name], Some(layout)) if layout.name().as_bytes() == *name => return Ok(()),
        ([b"ASSIGN", shards @ ..], Some(layout)) => layout.assign(state.cluster_id, shards)?,
        ([b"ADDSHARD", name, cluster_id, nodes], Some(layout)) => {
            layout.add(Shard::parse(name, cluster_id, nodes).ok_or(ReplyError::SYNTAX)?)?
        }
        ([b"LEAVE"], Some(layout)) => layout.leave(state.revision_max())?,
        ([b"LEAVE", name], Some(layout)) => layout.give_up(name)?,
        ([b"MERGE", other], Some(layout)) => {
            layout.merge(state.cluster_id, &Layout::decode(other).ok_or(ReplyError::SYNTAX)?)?
        }
        ([b"MOVESLOTS", arguments @ ..], Some(layout)) => moves::with_plan(layout, arguments)?,
        ([b"NODES", name, nodes], Some(layout)) => {
            layout.with_nodes(name, nodes).ok_or(ReplyError::SYNTAX)?
        }
        ([b"DEFINITIONS", version, bytes], Some(layout)) => {
            let version = parse_number(version)?;
            if version <= layout.version() {
                return Ok(());
            }
            let (layout, users) = (layout.with(|it| it.version = version), state.users().digest());
            install_definitions(state, bytes, &TABLE.at_level(state.level))
                .ok_or(ReplyError::SYNTAX)?;
            if state.users().digest() != users {
                sink.acl_file_loaded(); // the change may have been an ACL LOAD
            }
            layout
        }
        _ => return Err(ReplyError::SYNTAX),
    };
    let is_confirmed_alone =
        arguments[0] == b"ASSIGN" && state.shard().is_some_and(Layout::may_lack_shards);
    put_layout(state, &layout);
    // A repair asks only the remaining shards for their highest token.
    let removed = layout.shards().iter().map(|shard| shard.last_revision).max();
    if let Some(revision) = removed.filter(|it| *it > state.revision) {
        moves::raise_revision(state, revision);
    }
    if layout.local_index() == Some(CONFIGURATION_SHARD) && layout.version() == 0
        || is_confirmed_alone
    {
        raise_version(state); // the other shards then fetch their first copy
    }
    Ok(())
}

fn parse_number(bytes: &[u8]) -> Result<u64> {
    parse_int(bytes).and_then(|it| u64::try_from(it).ok()).ok_or(ReplyError::SYNTAX)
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
    } else {
        moves::check_no_load(state)
    }
}

/// Returns whether the state has nothing that names or creates a key.
fn is_empty(state: &State) -> bool {
    let tables = [TableId::QueueRules, TableId::Feeds, TableId::Load];
    state.databases_with_data().is_empty()
        && state.waiters.used_bytes() == 0
        && tables.into_iter().all(|table| state.tables.get(table).is_empty())
}
