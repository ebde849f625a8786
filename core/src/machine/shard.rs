//! Enforces a shard's [`Layout`] during apply, and runs the internal commands that change it.
//!
//! A gateway redirects the requests for other shards. The same check runs here, because only the
//! log orders a request against a change of the layout.
//!
//! The *definitions* (users, settings, queue rules and indexes) change only in the configuration
//! shard, where each change raises their version.
//! Any other shard installs whole copies, in the order of their versions.

use alloc::vec::Vec;

use super::Sink;
use super::request::calls_of;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::key_hash::slot_of;
use crate::base::number::parse_int;
use crate::commands::{TABLE, resolve};
use crate::entry::{Request, RequestBody};
use crate::shard::{CONFIGURATION_SHARD, Layout, is_valid_name, merge_slots, slot_of_command};
use crate::spec::{CommandSpec, Flags};
use crate::state::State;
use crate::state::tables::TableId;
use crate::state::tables::shards::{install_definitions, put_layout, raise_version};
use crate::txn::Handler;

/// The name of the internal commands:
///
/// * `SHARD NAME name` makes an empty group a shard without slots.
/// * `SHARD ASSIGN (name cluster-id first-slot last-slot nodes)+` implements `CLUSTER ASSIGN`.
/// * `SHARD NODES name nodes` records the addresses of a shard's nodes.
/// * `SHARD DEFINITIONS version bytes` installs a copy of the definitions, if it is newer.
pub const SHARD: &[u8] = b"SHARD";

/// The error for a command that only a shard can run.
pub const NOT_A_SHARD: ReplyError = ReplyError::from_static(
    "ERR this node is not part of a shard; nothing was changed. Start the nodes of a new group \
     with --shard",
);
const NOT_EMPTY: ReplyError =
    ReplyError::from_static("ERR only an empty group can become a shard; nothing was changed");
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
            return layout.check_owner(slot).map(|()| slot);
        }
        if let Ok(spec) = resolve(argv) {
            slot = merge_slots(slot, slot_of_command(spec, argv)?)?;
        }
    }
    layout.check_owner(slot.or_else(|| request.once.map(|id| slot_of(id.session))))?;
    Ok(slot)
}

/// Checks that this shard may run a command, which must run next.
#[inline]
pub(super) fn admit_command(
    state: &mut State,
    spec: &CommandSpec<Handler>,
    argv: &[&[u8]],
) -> Result<()> {
    let Some(layout) = state.shard() else { return Ok(()) };
    layout.check_owner(slot_of_command(spec, argv)?)?;
    if spec.flags.contains(Flags::CHANGES_DEFINITIONS) { begin_change(state) } else { Ok(()) }
}

/// Raises the version of the definitions for a command that may change them. A shard without slots
/// changes its own definitions.
///
/// # Errors
/// Another shard is the configuration shard.
#[cold]
pub(super) fn begin_change(state: &mut State) -> Result<()> {
    let Some(layout) = state.shard() else { return Ok(()) };
    match layout.local_index() {
        Some(CONFIGURATION_SHARD) => {
            raise_version(state);
            Ok(())
        }
        Some(_) if !is_injected(Canary::DefinitionsChangedLocally) => Err(NOT_CONFIGURATION_SHARD),
        _ => Ok(()),
    }
}

/// Runs one of the [`SHARD`] commands. `arguments` starts with the subcommand.
#[cold]
pub(super) fn run(state: &mut State, arguments: &[&[u8]], sink: &mut dyn Sink) -> Result<()> {
    match (arguments, state.shard()) {
        ([b"NAME", name], None) => {
            let name = core::str::from_utf8(name).ok().filter(|name| is_valid_name(name));
            let layout = Layout::new(name.ok_or(ReplyError::SYNTAX)?.into(), 0, Vec::new());
            if !is_empty(state) {
                return Err(NOT_EMPTY);
            }
            put_layout(state, &layout);
        }
        (_, None) => return Err(NOT_A_SHARD),
        ([b"NAME", name], Some(layout)) if layout.name().as_bytes() == *name => {}
        ([b"ASSIGN", shards @ ..], Some(layout)) => {
            let layout = layout.assign(state.cluster_id, shards)?;
            put_layout(state, &layout);
            if layout.local_index() == Some(CONFIGURATION_SHARD) && layout.version() == 0 {
                raise_version(state); // the other shards then fetch their first copy
            }
        }
        ([b"NODES", name, nodes], Some(layout)) => {
            let layout = layout.with_nodes(name, nodes).ok_or(ReplyError::SYNTAX)?;
            put_layout(state, &layout);
        }
        ([b"DEFINITIONS", version, bytes], Some(layout)) => {
            let version = parse_int(version).and_then(|it| u64::try_from(it).ok());
            let version = version.ok_or(ReplyError::SYNTAX)?;
            if version > layout.version() {
                let (layout, users) = (layout.with_version(version), state.users().digest());
                install_definitions(state, bytes, &TABLE.at_level(state.level))
                    .ok_or(ReplyError::SYNTAX)?;
                put_layout(state, &layout);
                if state.users().digest() != users {
                    sink.acl_file_loaded(); // the change may have been an ACL LOAD
                }
            }
        }
        _ => return Err(ReplyError::SYNTAX),
    }
    Ok(())
}

/// Returns whether the state has nothing that names or creates a key.
fn is_empty(state: &State) -> bool {
    let tables = [TableId::QueueRules, TableId::Feeds, TableId::Load];
    state.databases_with_data().is_empty()
        && state.waiters.used_bytes() == 0
        && tables.into_iter().all(|table| state.tables.get(table).is_empty())
}
