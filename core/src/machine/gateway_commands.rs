//! Client commands that a gateway validates and rewrites before it proposes them
//! (`server/src/event_loop/local.rs`). They have a table of their own, because scripts and `FENCED`
//! must not call them. Outside a transaction, CLIENT UNBLOCK has its own request type.

use super::handler::{AbortReason, run_handler};
use super::{Executor, Invocation, shard};
use crate::acl::AclCaller;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::commands::server::{acl, config};
use crate::entry::UnblockMode;
use crate::spec::local_commands::{
    ACL_DELUSER, ACL_LOAD, ACL_SETUSER, CLIENT_UNBLOCK, CLUSTER_ADDSHARD, CLUSTER_ASSIGN,
    CLUSTER_DROPSHARD, CLUSTER_LEAVE, CLUSTER_MERGE, CLUSTER_MOVESLOTS, CLUSTER_REPLACE,
    CONFIG_SET,
};
use crate::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, Table};
use crate::state::State;
use crate::state::users::{authorize, needs_acl_check};
use crate::state::waiters::RequestSource;
use crate::txn::{Blocking, Handler};

/// How the state machine runs a command that a gateway has rewritten.
#[derive(Clone, Copy, Debug)]
enum GatewayHandler {
    /// Runs this command, which changes the users or the settings.
    Definitions(&'static CommandSpec<Handler>),
    /// Replaces all users, and reports that to every gateway.
    LoadUsers,
    /// Changes the layout of a shard. The function gets the arguments after the subcommand.
    Layout(fn(&mut State, &[&[u8]]) -> Result<()>),
    /// `CLIENT UNBLOCK client ERROR|TIMEOUT`
    Unblock,
    /// `CLIENT KILL user` closes the user's connections on the other gateways.
    KillUser,
    /// `RAFT PURGE` erases deleted data from the state.
    Purge,
    /// `FENCEFLOOR token`
    FenceFloor,
}

/// Returns the entry of an administrative command whose logged form has exactly `count` arguments.
const fn entry(
    name: &'static str,
    count: usize,
    handler: GatewayHandler,
) -> CommandSpec<GatewayHandler> {
    CommandSpec { name, arity: Arity::Exactly(count), ..CLIENT_UNBLOCK.with_handler(handler) }
}

const COMMANDS: &[CommandSpec<GatewayHandler>] = &[
    ACL_DELUSER.with_handler(GatewayHandler::Definitions(&acl::DELUSER)),
    CommandSpec { arity: Arity::AtLeast(3), ..ACL_LOAD.with_handler(GatewayHandler::LoadUsers) },
    ACL_SETUSER.with_handler(GatewayHandler::Definitions(&acl::SETUSER)),
    entry("CLIENT|KILL", 3, GatewayHandler::KillUser),
    entry(CLIENT_UNBLOCK.name, 4, GatewayHandler::Unblock),
    CLUSTER_ADDSHARD.with_handler(GatewayHandler::Layout(shard::add)),
    CLUSTER_ASSIGN.with_handler(GatewayHandler::Layout(shard::assign)),
    CLUSTER_DROPSHARD.with_handler(GatewayHandler::Layout(shard::give_up)),
    CLUSTER_LEAVE.with_handler(GatewayHandler::Layout(shard::leave)),
    CLUSTER_MERGE.with_handler(GatewayHandler::Layout(shard::merge)),
    CLUSTER_MOVESLOTS.with_handler(GatewayHandler::Layout(shard::plan_move)),
    CLUSTER_REPLACE.with_handler(GatewayHandler::Layout(shard::replace)),
    CONFIG_SET.with_handler(GatewayHandler::Definitions(&config::SET)),
    entry("FENCEFLOOR", 2, GatewayHandler::FenceFloor),
    entry("RAFT|PURGE", 2, GatewayHandler::Purge),
];
const FAMILY: CommandFamily<GatewayHandler> =
    CommandFamily { group: CommandGroup::Server, commands: COMMANDS };
static TABLE: Table<GatewayHandler> = Table::new(&[FAMILY]);

impl Executor<'_> {
    /// Runs a command that a gateway has rewritten. Returns `None` if `argv` is not such a command.
    #[cold]
    pub(super) fn run_gateway_command(
        &mut self,
        source: RequestSource,
        caller: AclCaller<'_>,
        argv: &[&[u8]],
    ) -> Result<Option<Reply<'static>>, AbortReason> {
        let Ok(spec) = TABLE.resolve(argv) else { return Ok(None) };
        let is_checked = matches!(
            spec.handler,
            GatewayHandler::Definitions(_) | GatewayHandler::LoadUsers | GatewayHandler::Layout(_)
        );
        if is_checked
            && needs_acl_check(self.state, caller.principal)
            && let Err(error) = authorize(self.state, caller, spec, argv)
        {
            return Ok(Some(Reply::Error(error)));
        }
        Ok(Some(match spec.handler {
            GatewayHandler::Definitions(spec) => self.change_definitions(source, spec, argv)?,
            GatewayHandler::LoadUsers => {
                let reply = self.change_definitions(source, &acl::LOAD, argv)?;
                if reply == Reply::Ok {
                    self.sink.acl_file_loaded();
                }
                reply
            }
            GatewayHandler::Layout(change) => {
                change(self.state, &argv[2..]).map_or_else(Reply::Error, |()| Reply::Ok)
            }
            GatewayHandler::Unblock => {
                let mode =
                    if argv[3] == b"ERROR" { UnblockMode::Error } else { UnblockMode::Timeout };
                match parse_int(argv[2]).and_then(|client| u64::try_from(client).ok()) {
                    Some(id) => self.deferred.unblock_client(self.state, caller, source, id, mode),
                    None => Reply::Error(ReplyError::NOT_AN_INTEGER),
                }
            }
            GatewayHandler::KillUser => {
                self.deferred.disconnect_user(argv[2]);
                Reply::Ok
            }
            GatewayHandler::Purge => {
                self.deferred.purge();
                Reply::Ok
            }
            GatewayHandler::FenceFloor => {
                let floor = parse_int(argv[1]).map_or(0, i64::unsigned_abs);
                if crate::level_1::has_lead_only_for_moves(self.state.level) {
                    self.state.raise_revision(floor);
                } else {
                    self.state.raise_token_floor(floor);
                }
                Reply::Ok
            }
        }))
    }

    /// Runs a change to the ACL users or the settings.
    fn change_definitions(
        &mut self,
        source: RequestSource,
        spec: &'static CommandSpec<Handler>,
        argv: &[&[u8]],
    ) -> Result<Reply<'static>, AbortReason> {
        if let Err(error) = shard::begin_change(self.state) {
            return Ok(Reply::Error(error));
        }
        let is_local = || self.sink.is_local_gateway(source.node, source.incarnation);
        if is_injected(Canary::SettingNotReplicated) && !is_local() {
            return Ok(Reply::Ok);
        }
        let invocation =
            Invocation { principal: None, spec, db: 0, seed: 0, source, is_top_level: false };
        Ok(match run_handler(self.state, invocation, argv, self.sandbox, self.sink)? {
            Ok(Blocking::Done(reply)) => reply,
            Ok(Blocking::Wait(_)) => Reply::Nil, // these commands never block
            Err(error) => Reply::Error(error),
        })
    }
}
