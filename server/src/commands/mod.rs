//! Node-local commands, which are handled by the node that the client is connected to. They are
//! never written to the log verbatim, and scripts cannot call them. Their table has the same format
//! as the core command table, and `COMMAND` lists both.
//!
//! Each file has its command table first, followed by the handlers in the same order.

mod acl;
mod admin;
mod argument_docs;
mod clients;
mod cluster;
mod command;
mod config;
mod connection;
mod context;
mod cursor;
mod debug;
mod help;
mod hot_keys;
mod inspect;
mod key_groups;
mod key_specs;
mod memory;
mod monitor;
mod once;
mod raft;
mod replication;
mod replies;
mod sentinel;
mod tracking;
mod wait;

use steadfast_core::acl::AclRequest;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_core::shard::slot_of_command;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, KeyFlags, Keys, Table, categories,
    flags,
};
use steadfast_core::txn::Handler;

pub(crate) use admin::requires_save;
pub(crate) use clients::{logged_unblock, parse_unblock};
pub(crate) use cluster::check_enabled;
pub use command::docs as command_docs;
pub(crate) use config::config_change;
pub(crate) use connection::{login_awaits_users, planned_select, selected_database};
pub use context::Context;
pub(crate) use context::{Closing, send_local_reply};
pub(crate) use once::{ONCE, parse_once_query, unwrap_once};

use crate::client::session::Session;
use crate::client::{CoreSpec, ReadRoute};
use crate::config::Config;
use crate::frontend::Access;
use crate::replica::wait::DeferredCommand;

/// How a node-local command is run.
#[derive(Clone, Copy, Debug)]
pub enum LocalHandler {
    /// A function that computes the reply immediately.
    Plain(HandlerFn),
    /// Like `Plain`, for a command that needs only its session. It also runs during a long script.
    Session(SessionFn),
    /// Like `Plain`, for QUIT. This variant and the following ones tell the event loop which commands
    /// it must treat specially (`event_loop/local.rs`).
    Quit(HandlerFn),
    /// RESET, which must wait for the log if the client has subscriptions.
    Reset(HandlerFn),
    /// MONITOR, which is not allowed in a transaction.
    Monitor(HandlerFn),
    /// SHUTDOWN, which can stop a long script.
    Shutdown(HandlerFn),
    /// CLIENT CACHING, which takes effect when it is queued.
    Caching(HandlerFn),
    /// CONFIG SET, whose replicated settings go through the log first.
    ConfigSet(HandlerFn),
    /// Like `Plain`, but the second function may return a command that must be applied first.
    PartlyLogged(HandlerFn, LoggedPartFn),
    /// MULTI
    Multi,
    /// EXEC
    Exec,
    /// DISCARD
    Discard,
    /// WATCH
    Watch,
    /// ONCE without a command, which the state machine executes.
    Once,
    /// CLIENT UNBLOCK, which the state machine executes.
    Unblock,
    /// The function rewrites the command into an internal form, which is then proposed to the log
    /// and applied.
    Logged(RewriteFn),
    /// SYNC, which replies with a dump of the state.
    Dump,
    /// The reply is deferred until an event occurs. The function returns the event to wait for.
    Await(fn(&[&[u8]]) -> Result<DeferredCommand, ReplyError>),
}

impl LocalHandler {
    /// Returns the function that computes the reply immediately from the whole node, if there is one.
    pub(crate) const fn plain(self) -> Option<HandlerFn> {
        match self {
            Self::Plain(run)
            | Self::Quit(run)
            | Self::Reset(run)
            | Self::Monitor(run)
            | Self::Shutdown(run)
            | Self::Caching(run)
            | Self::ConfigSet(run)
            | Self::PartlyLogged(run, _) => Some(run),
            _ => None,
        }
    }
}

/// Runs a node-local command.
pub type HandlerFn = fn(&mut Session, &mut Context<'_>, &[&[u8]]) -> LocalOutcome;

/// Runs a node-local command that needs only its session.
pub type SessionFn = fn(&mut Session, Access<'_>, &[&[u8]]) -> LocalOutcome;

/// Returns the arguments of the part of a command that is written to the log, if it has one.
pub type LoggedPartFn = fn(Access<'_>, &[&[u8]]) -> Option<Vec<Vec<u8>>>;

/// Rewrites a client's command into the arguments that are written to the log.
pub type RewriteFn = fn(&Config, &[&[u8]]) -> Result<Vec<Vec<u8>>, ReplyError>;

/// The reply of a node-local command.
pub type LocalOutcome = Result<Reply<'static>, ReplyError>;

/// All families of node-local commands.
pub const FAMILIES: &[CommandFamily<LocalHandler>] = &[
    connection::FAMILY,
    clients::FAMILY,
    tracking::FAMILY,
    wait::FAMILY,
    TRANSACTIONS,
    once::FAMILY,
    cursor::FAMILY,
    help::FEED,
    help::LOAD,
    help::QUEUE,
    command::FAMILY,
    memory::FAMILY,
    monitor::FAMILY,
    hot_keys::FAMILY,
    inspect::FAMILY,
    acl::FAMILY,
    admin::FAMILY,
    replication::FAMILY,
    raft::FAMILY,
    cluster::FAMILY,
    sentinel::FAMILY,
];

/// The lookup table of node-local commands.
pub(crate) static TABLE: Table<LocalHandler> = Table::new(FAMILIES);

/// Returns the table entry of a command that has no keys and takes constant time.
const fn entry(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    handler: LocalHandler,
    (summary, syntax, since): (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    CommandSpec {
        name,
        arity,
        keys: Keys::None,
        flags,
        categories: categories!(),
        handler,
        summary,
        syntax,
        since,
        complexity: "O(1)",
    }
}

/// Adds a command to the ACL category `@transaction`.
const fn transaction(command: CommandSpec<LocalHandler>) -> CommandSpec<LocalHandler> {
    CommandSpec { categories: categories!(TRANSACTION), ..command }
}

const WATCH: &CommandSpec<LocalHandler> = &CommandSpec {
    name: "WATCH",
    arity: Arity::AtLeast(2),
    keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
    flags: flags!(FAST),
    categories: categories!(TRANSACTION),
    handler: LocalHandler::Watch,
    summary: "Makes the next EXEC abort if any of the given keys changes first.",
    syntax: "key [key ...]",
    since: "2.2.0",
    complexity: "O(1) per key",
};

const TRANSACTIONS: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Transactions,
    commands: &[
        transaction(entry(
            "DISCARD",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Discard,
            ("Drops the queued commands and leaves the transaction.", "", "2.0.0"),
        )),
        transaction(entry(
            "EXEC",
            Arity::Exactly(1),
            flags!(CHANGES_USERS | SKIP_SLOWLOG),
            LocalHandler::Exec,
            ("Atomically runs all commands queued since MULTI.", "", "1.2.0"),
        )),
        transaction(entry(
            "MULTI",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Multi,
            ("Begins queuing commands for EXEC.", "", "1.2.0"),
        )),
        transaction(entry(
            "UNWATCH",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Session(unwatch),
            ("Stops watching all keys.", "", "2.2.0"),
        )),
        *WATCH,
    ],
};

/// Clears the watched keys. A queued UNWATCH does not affect its transaction, because EXEC has
/// already taken the keys.
fn unwatch(session: &mut Session, _: Access<'_>, _: &[&[u8]]) -> LocalOutcome {
    session.transaction.unwatch();
    Ok(Reply::Ok)
}

/// A command from either the core table or the node-local table.
#[derive(Clone, Copy)]
pub(crate) enum ResolvedCommand {
    Core(&'static CommandSpec<Handler>),
    Local(&'static CommandSpec<LocalHandler>),
}

impl ResolvedCommand {
    /// Returns the command that takes this route.
    pub(crate) const fn of(route: ReadRoute) -> Self {
        match route.spec() {
            Some(spec) => Self::Core(spec),
            None if matches!(route, ReadRoute::Watch) => Self::Local(WATCH),
            None => Self::Local(replication::SYNC),
        }
    }

    /// Returns a command that a transaction has queued. `spec` is `None` if it is node-local.
    #[inline]
    pub(crate) fn queued(spec: Option<CoreSpec>, argv: &[&[u8]]) -> Self {
        spec.map_or_else(|| find(argv).expect("only known commands are queued"), Self::Core)
    }

    /// Returns the request to check against ACL rules.
    pub(crate) fn acl_request<'a>(self, argv: &'a [&'a [u8]]) -> AclRequest<'a> {
        match self {
            Self::Core(spec) => AclRequest::new(spec, argv),
            Self::Local(spec) => AclRequest::new(spec, argv),
        }
    }

    const fn keys(self) -> Keys {
        match self {
            Self::Core(spec) => spec.keys,
            Self::Local(spec) => spec.keys,
        }
    }

    /// See [`slot_of_command`].
    #[inline]
    pub(crate) fn slot(self, argv: &[&[u8]]) -> Result<Option<u16>, ReplyError> {
        match self {
            Self::Core(spec) => slot_of_command(spec, argv),
            Self::Local(spec) => slot_of_command(spec, argv),
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Core(spec) => spec.name,
            Self::Local(spec) => spec.name,
        }
    }

    pub(crate) const fn flags(self) -> Flags {
        match self {
            Self::Core(spec) => spec.flags,
            Self::Local(spec) => spec.flags,
        }
    }
}

/// Looks up a command in both tables and checks its arity. Fails with Redis's error text.
#[inline]
pub(crate) fn find(argv: &[&[u8]]) -> Result<ResolvedCommand, ReplyError> {
    // Try the core table first, because it is indexed and has the most frequent commands. No name
    // is in both tables.
    commands::TABLE
        .resolve_top_level(argv)
        .map_or_else(|| find_slow_path(argv), |found| found.map(ResolvedCommand::Core))
}

/// Returns the error for a command that is unknown or has the wrong number of arguments.
pub fn syntax_error(argv: &[&[u8]]) -> Option<ReplyError> {
    find(argv).err()
}

fn find_slow_path(argv: &[&[u8]]) -> Result<ResolvedCommand, ReplyError> {
    match find_local(argv) {
        Some(found) => found.map(ResolvedCommand::Local),
        None => commands::resolve(argv).map(ResolvedCommand::Core),
    }
}

/// Looks up a node-local command and checks its arity. Returns `None` if the command is not
/// node-local.
fn find_local(argv: &[&[u8]]) -> Option<Result<&'static CommandSpec<LocalHandler>, ReplyError>> {
    let (name, subcommand) = (argv.first()?, argv.get(1));
    match TABLE.resolve_top_level(argv) {
        Some(Ok(spec)) if spec.flags.contains(Flags::HAS_SUBCOMMANDS) && subcommand.is_some() => {}
        Some(found) => return Some(found),
        None => {}
    }
    let is_in_core =
        subcommand.is_some_and(|it| commands::TABLE.get_subcommand(name, it).is_some());
    (!is_in_core && TABLE.is_container(name)).then(|| TABLE.resolve_subcommand(argv))
}

/// Returns the handler of the node-local command in `argv`, with or without ONCE, even if its
/// arguments are invalid or missing.
pub(crate) fn known_handler(argv: &[&[u8]]) -> Option<LocalHandler> {
    TABLE.identify(unwrap_once(argv).map_or(argv, |(_, inner)| inner)).map(|spec| spec.handler)
}

/// Returns whether `argv` names a command or a subcommand, or is only the name of a container. If
/// [`syntax_error`] rejects such a command, it has the wrong number of arguments.
pub fn is_known(argv: &[&[u8]]) -> bool {
    let Some(name) = argv.first() else { return false };
    if !TABLE.is_container(name) && !commands::TABLE.is_container(name) {
        return known_name(argv).is_some();
    }
    argv.get(1).is_none_or(|subcommand| {
        TABLE.get_subcommand(name, subcommand).is_some()
            || commands::TABLE.get_subcommand(name, subcommand).is_some()
    })
}

/// Returns the canonical name of the command in `argv`, even if its arguments are invalid.
pub(crate) fn known_name(argv: &[&[u8]]) -> Option<&'static str> {
    let core = commands::TABLE.identify(argv).map(|spec| spec.name);
    core.or_else(|| TABLE.identify(argv).map(|spec| spec.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_core::spec::local_commands;

    #[test]
    fn only_known_commands_get_arity_errors() {
        let lines = "GET,NOPE,CLIENT,CLIENT NOPE,CLIENT ID 1,COMMAND NOPE,OBJECT,OBJECT NOPE,\
            OBJECT FREQ,SCRIPT LOAD,SCRIPT KILL 1,CLIENT|ID";
        for line in lines.split(',') {
            let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let Err(error) = find(&argv) else { panic!("{line} is accepted") };
            assert_eq!(is_known(&argv), error.text().starts_with(b"ERR wrong number"), "{line}");
        }
    }

    #[test]
    fn names_are_upper_case_sorted_and_unique() {
        for family in FAMILIES {
            let names: Vec<&str> = family.commands.iter().map(|spec| spec.name).collect();
            assert!(names.is_sorted(), "{names:?}");
            for spec in family.commands {
                assert_eq!(spec.name, spec.name.to_ascii_uppercase());
                assert!(
                    commands::lookup(spec.name.as_bytes()).is_none(),
                    "{} is also in the core table",
                    spec.name
                );
                assert!(!spec.summary.is_empty(), "{}", spec.name);
                let is_container = TABLE.is_container(spec.name.as_bytes());
                assert_eq!(
                    spec.flags.contains(Flags::HAS_SUBCOMMANDS),
                    is_container,
                    "{}",
                    spec.name
                );
            }
        }
    }

    /// The core needs the exact list of names to reject these commands in scripts.
    #[test]
    fn core_lists_all_local_commands() {
        let specs = FAMILIES.iter().flat_map(|family| family.commands);
        let mut names: Vec<&str> = specs
            .map(|spec| spec.name.split('|').next().expect("split always yields at least one part"))
            .collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names, local_commands::LOCAL.iter().map(|(name, _)| *name).collect::<Vec<_>>());
        for spec in TABLE.specs() {
            assert!(local_commands::is_known(spec.name, &commands::TABLE), "{}", spec.name);
        }
    }

    /// The error for an unknown subcommand suggests HELP, so every container must have it.
    #[test]
    fn containers_have_help() {
        let local = FAMILIES.iter().flat_map(|family| family.commands).map(|spec| spec.name);
        let core = commands::FAMILIES.iter().flat_map(|family| family.commands);
        let all = local.chain(core.map(|spec| spec.name));
        for (container, _) in all.filter_map(|name| name.split_once('|')) {
            assert!(find(&[container.as_bytes(), b"help"]).is_ok(), "{container}");
        }
    }

    #[test]
    fn subcommands_resolve_case_insensitively() {
        let found = |argv: &[&str]| {
            let argv: Vec<&[u8]> = argv.iter().map(|arg| arg.as_bytes()).collect();
            find_local(&argv)
                .map(|found| found.map(|spec| spec.name).map_err(|e| e.text().to_vec()))
        };
        assert_eq!(found(&["config", "get", "x"]), Some(Ok("CONFIG|GET")));
        assert_eq!(found(&["COMMAND"]), Some(Ok("COMMAND")));
        assert_eq!(found(&["get", "k"]), None);
        let unknown =
            found(&["CLIENT", "nope"]).and_then(Result::err).expect("the subcommand is unknown");
        assert!(unknown.starts_with(b"ERR unknown subcommand 'nope'. Try CLIENT HELP."));
        assert!(found(&["CONFIG", "GET"]).is_some_and(|found| found.is_err()));
    }
}
