//! Commands that only gateways write to the log. They are not in the core's command table. There
//! are two kinds:
//!
//! * Client commands that a gateway validates and rewrites before proposing them
//!   (`server/src/commands/config.rs`, `event_loop/auth.rs`, `replica/blocked.rs`). These are
//!   CONFIG SET of replicated settings, changes to ACL users, FENCEFLOOR, RAFT PURGE, and CLIENT
//!   UNBLOCK inside a transaction. Outside a transaction, CLIENT UNBLOCK has its own request type.
//! * Commands that nodes generate themselves: EVICT, MAKEROOM, USED, REMOVED, CONFIGURE,
//!   SHARD (`shard/mod.rs`) and `CLIENT KILL user`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::admission::AbortReason;
use super::blocking::{end_remote_waiters, end_waiter, waiters_of};
use super::eviction::{apply_make_room, clear_capacity, evict, merge_read_reports};
use super::request::execute;
use super::shard::{self, SHARD};
use super::start_config::{CONFIGURE, StartConfig, apply_start_config, parse_start_config};
use super::{Executor, Invocation, Sink};
use crate::acl::AclCaller;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::ReplyError;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::commands::server::acl;
use crate::commands::server::config::{
    self, ADDRESS_PARAMETER, CAPACITY_PARAMETER, SPILL_PARAMETER,
};
use crate::entry::UnblockMode;
use crate::shard::Layout;
use crate::spec::local_commands::CLIENT_UNBLOCK;
use crate::state::State;
use crate::state::eviction::{EVICT, MAKE_ROOM, REMOVED, USED};
use crate::state::tables::sessions::purge_replies;
use crate::state::users::{authorize, needs_acl_check};
use crate::state::waiters::RequestSource;
use crate::txn::Blocking;

/// Effects of a request that the undo list cannot reverse. They are deferred until the request has
/// committed.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// Requests to unblock, by waiter id.
    unblocked: BTreeMap<u64, UnblockMode>,
    /// The gateway's new client address.
    announced: Option<String>,
    /// Bytes of data that the gateway's node can hold, and the ids of the voters.
    capacity: Option<(u64, Vec<u64>)>,
    /// Announced together with the capacity.
    can_spill: bool,
    /// The configuration that the gateway's node was started with.
    start_config: Option<Box<StartConfig>>,
    /// Users whose connections the other gateways must close.
    disconnected: Vec<Vec<u8>>,
    /// Whether to erase the replies of all `ONCE` sessions.
    purges: bool,
}

impl Deferred {
    pub(super) fn is_empty(&self) -> bool {
        self.unblocked.is_empty()
            && self.announced.is_none()
            && self.capacity.is_none()
            && self.start_config.is_none()
            && self.disconnected.is_empty()
            && !self.purges
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Applies CLIENT UNBLOCK if the caller still has permission. No permission is needed when a
    /// gateway reports a closed connection.
    pub(super) fn unblock_client(
        &mut self,
        state: &mut State,
        caller: AclCaller<'_>,
        source: RequestSource,
        client: u64,
        mode: UnblockMode,
    ) -> Reply<'static> {
        if !mode.is_disconnect()
            && needs_acl_check(state, caller.principal)
            && let Err(error) = authorize(state, caller, &CLIENT_UNBLOCK, &[b"CLIENT", b"UNBLOCK"])
        {
            return Reply::Error(error);
        }
        let mut was_blocked = false;
        for waiter_id in waiters_of(state, (source.node, source.incarnation), client) {
            was_blocked |= !self.unblocked.contains_key(&waiter_id);
            self.unblocked.entry(waiter_id).or_insert(mode);
        }
        Reply::flag(was_blocked)
    }

    /// Records the gateway's client address and its node's capacity, if `argv` contains them.
    fn announce(&mut self, argv: &[&[u8]]) {
        let (pairs, _) = argv[2..].as_chunks::<2>();
        let find_value = |name: &[u8]| {
            pairs.iter().find(|[parameter, _]| *parameter == name).map(|[_, value]| *value)
        };
        if let Some(address) = find_value(ADDRESS_PARAMETER) {
            self.announced = Some(String::from_utf8_lossy(address).into_owned());
        }
        if let Some(value) = find_value(CAPACITY_PARAMETER) {
            let mut numbers =
                value.split(|byte| *byte == b' ').map_while(parse_int).map(i64::unsigned_abs);
            self.capacity = numbers.next().map(|bytes| (bytes, numbers.collect()));
            self.can_spill = find_value(SPILL_PARAMETER) == Some(b"yes");
        }
    }

    /// Runs the deferred effects of a committed request from `source`.
    #[cold]
    pub(super) fn run(&mut self, state: &mut State, source: RequestSource, sink: &mut dyn Sink) {
        let Self { unblocked, announced, capacity, can_spill, start_config, disconnected, purges } =
            core::mem::take(self);
        if purges {
            purge_replies(state);
        }
        if let Some(config) = start_config {
            apply_start_config(state, source.node, *config, sink);
        }
        disconnected.iter().for_each(|user| end_remote_waiters(state, user, source.node, sink));
        if !sink.is_local_gateway(source.node, source.incarnation) {
            disconnected.into_iter().for_each(|user| sink.user_disconnected(user));
        }
        unblocked
            .into_iter()
            .for_each(|(waiter_id, mode)| end_waiter(state, waiter_id, mode, sink));
        if let Some(address) = announced {
            state.gateways_mut().announce(source.node, address);
        }
        if let Some((bytes, voters)) = capacity {
            let stored = state.stored_bytes();
            state.gateways_mut().set_capacity(source.node, bytes, stored, &voters);
            state.gateways_mut().set_can_spill(source.node, can_spill);
        }
    }
}

impl Executor<'_> {
    /// Runs a command that only gateways send. Returns `None` if `argv` is not such a command.
    pub(super) fn internal_command(
        &mut self,
        source: RequestSource,
        db: usize,
        caller: AclCaller<'_>,
        argv: &[&[u8]],
    ) -> Result<Option<Reply<'static>>, AbortReason> {
        Ok(Some(match argv {
            [b"CLIENT", b"UNBLOCK", client, mode] => {
                let client = parse_int(client).and_then(|client| u64::try_from(client).ok());
                let Some(client) = client else { return Ok(None) };
                let mode =
                    if *mode == b"ERROR" { UnblockMode::Error } else { UnblockMode::Timeout };
                self.deferred.unblock_client(self.state, caller, source, client, mode)
            }
            [EVICT, pairs @ ..] => evict(self.state, db, pairs, self.sink),
            [MAKE_ROOM, bytes] => apply_make_room(self.state, source.node, bytes),
            [REMOVED, node] => clear_capacity(self.state, node),
            [b"FENCEFLOOR", token] => {
                self.state.raise_revision(parse_int(token).map_or(0, i64::unsigned_abs));
                Reply::Ok
            }
            [USED, pairs @ ..] => merge_read_reports(self.state, db, pairs),
            [CONFIGURE, arguments @ ..] => {
                // An operator may need the new password to list the shards. The version stays low.
                if arguments.len() > 1
                    && !self.state.shard().is_some_and(Layout::may_lack_shards)
                    && let Err(error) = shard::begin_change(self.state)
                {
                    return Ok(Some(Reply::Error(error)));
                }
                self.deferred.start_config =
                    parse_start_config(self.state, arguments).map(Box::new);
                let is_valid = self.deferred.start_config.is_some();
                if is_valid { Reply::Ok } else { Reply::Error(ReplyError::SYNTAX) }
            }
            [SHARD, arguments @ ..] => {
                let allowed = shard::check_permission(self.state, caller, arguments);
                let result = allowed.and_then(|()| shard::run(self.state, arguments, self.sink));
                result.map_or_else(Reply::Error, |()| Reply::Ok)
            }
            [b"RAFT", b"PURGE"] => {
                self.deferred.purges = true;
                Reply::Ok
            }
            [b"CLIENT", b"KILL", user] => {
                self.deferred.disconnected.push(user.to_vec());
                Reply::Ok
            }
            _ => return self.change_configuration(source, caller, argv),
        }))
    }

    /// Runs a change to the ACL users or the settings. Returns `None` for any other command.
    fn change_configuration(
        &mut self,
        source: RequestSource,
        caller: AclCaller<'_>,
        argv: &[&[u8]],
    ) -> Result<Option<Reply<'static>>, AbortReason> {
        let Some(spec) = acl::resolve(argv).or_else(|| config::resolve(argv)) else {
            return Ok(None);
        };
        if needs_acl_check(self.state, caller.principal)
            && let Err(error) = authorize(self.state, caller, spec, argv)
        {
            return Ok(Some(Reply::Error(error)));
        }
        if (spec.name != "CONFIG|SET" || config::changes_settings(argv))
            && let Err(error) = shard::begin_change(self.state)
        {
            return Ok(Some(Reply::Error(error)));
        }
        let invocation =
            Invocation { principal: None, spec, db: 0, seed: 0, source, is_top_level: false };
        let is_local = || self.sink.is_local_gateway(source.node, source.incarnation);
        if is_injected(Canary::SettingNotReplicated) && !is_local() {
            return Ok(Some(Reply::Ok));
        }
        let outcome = execute(self.state, invocation, argv, self.sandbox, self.sink)?;
        let result = outcome.map(|blocking| match blocking {
            Blocking::Done(reply) => reply,
            Blocking::Wait(_) => Reply::Nil, // these commands never block
        });
        if result == Ok(Reply::Ok) && spec.name == "CONFIG|SET" {
            self.deferred.announce(argv);
        }
        if result == Ok(Reply::Ok) && spec.name == "ACL|LOAD" {
            self.sink.acl_file_loaded();
        }
        Ok(Some(result.unwrap_or_else(Reply::Error)))
    }
}
