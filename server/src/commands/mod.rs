//! Node-local commands: answered by the node that the client is connected to, never logged, never called from scripts.
//! The same kind of table as the core's; `COMMAND` lists both.

mod acl;
mod admin;
mod clients;
mod cluster;
mod command;
mod config;
mod connection;
mod context;
mod debug;
mod help;
mod key_specs;
mod memory;
mod monitor;
mod raft;
mod replication;
mod sentinel;
mod tracking;
mod wait;

use steadfast_core::acl::Asked;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_core::spec::{
    Arity, CommandSpec, Family, Flags, Group, KeyFlags, Keys, Table, categories, flags,
};
use steadfast_core::txn::Handler;

pub(crate) use clients::killed_user;
pub(crate) use cluster::check_enabled;
pub use command::docs as command_docs;
pub(crate) use config::config_change;
pub(crate) use connection::{
    Login, authenticate, is_open, planned_select, say_hello, selected_database,
};
pub use context::Context;

use crate::client::session::Session;
use crate::config::Config;
use crate::replica::wait::Awaited;

/// What runs a node-local command.
#[derive(Clone, Copy, Debug)]
pub enum LocalHandler {
    /// A function of session and node.
    Plain(fn(&mut Session, &mut Context<'_>, &[&[u8]]) -> LocalOutcome),
    /// MULTI. The event loop runs this variant and the following ones itself (`event_loop/local.rs`).
    Multi,
    /// EXEC
    Exec,
    /// DISCARD
    Discard,
    /// WATCH
    Watch,
    /// CLIENT UNBLOCK, which the state answers
    Unblock,
    /// What the state answers, asked in the log in other words: the function makes them.
    Logged(InLog),
    /// SYNC, which is answered by a dump of the state
    Dump,
    /// What is answered once something has come about: the function says what.
    Await(fn(&[&[u8]]) -> Result<Awaited, ReplyError>),
}

/// The words in which the state is asked for what a command says.
pub type InLog = fn(&Config, &[&[u8]]) -> Result<Vec<Vec<u8>>, ReplyError>;

/// What a node-local command answers.
#[derive(Debug)]
pub enum LocalOutcome {
    /// The reply.
    Reply(Reply<'static>),
    /// The reply, if there is one, after which the connection closes.
    Close(Option<Reply<'static>>),
}

impl From<Result<Reply<'static>, ReplyError>> for LocalOutcome {
    fn from(result: Result<Reply<'static>, ReplyError>) -> Self {
        Self::Reply(result.unwrap_or_else(Reply::Error))
    }
}

/// Every family of this table.
pub const FAMILIES: &[Family<LocalHandler>] = &[
    connection::FAMILY,
    clients::FAMILY,
    tracking::FAMILY,
    wait::FAMILY,
    TRANSACTIONS,
    command::FAMILY,
    memory::FAMILY,
    monitor::FAMILY,
    acl::FAMILY,
    admin::FAMILY,
    replication::FAMILY,
    raft::FAMILY,
    cluster::FAMILY,
    sentinel::FAMILY,
];

/// The commands of all families.
pub(crate) static TABLE: Table<LocalHandler> = Table::new(FAMILIES);

const fn transaction(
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
        categories: categories!(TRANSACTION),
        handler,
        summary,
        syntax,
        since,
        complexity: "O(1)",
    }
}

const TRANSACTIONS: Family<LocalHandler> = Family {
    group: Group::Transactions,
    commands: &[
        transaction(
            "DISCARD",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Discard,
            ("Discards a transaction.", "", "2.0.0"),
        ),
        transaction(
            "EXEC",
            Arity::Exactly(1),
            flags!(CHANGES_USERS | SKIP_SLOWLOG),
            LocalHandler::Exec,
            ("Executes all commands in a transaction.", "", "1.2.0"),
        ),
        transaction(
            "MULTI",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Multi,
            ("Starts a transaction.", "", "1.2.0"),
        ),
        transaction(
            "UNWATCH",
            Arity::Exactly(1),
            flags!(FAST | STALE),
            LocalHandler::Plain(unwatch),
            ("Forgets about watched keys of a transaction.", "", "2.2.0"),
        ),
        CommandSpec {
            name: "WATCH",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
            flags: flags!(FAST),
            categories: categories!(TRANSACTION),
            handler: LocalHandler::Watch,
            summary: "Monitors changes to keys to determine the execution of a transaction.",
            syntax: "key [key ...]",
            since: "2.2.0",
            complexity: "O(1) for every key",
        },
    ],
};

/// Queued or not, it drops the preconditions; EXEC has taken its own by then.
fn unwatch(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    session.unwatch();
    LocalOutcome::Reply(Reply::Ok)
}

/// A command found in one of the two tables.
#[derive(Clone, Copy)]
pub(crate) enum Found {
    Core(&'static CommandSpec<Handler>),
    Local(&'static CommandSpec<LocalHandler>),
}

impl Found {
    /// As ACL rules look at it.
    pub(crate) fn asked<'a>(self, argv: &'a [&'a [u8]]) -> Asked<'a> {
        match self {
            Self::Core(spec) => Asked::new(spec, argv),
            Self::Local(spec) => Asked::new(spec, argv),
        }
    }

    const fn keys(self) -> Keys {
        match self {
            Self::Core(spec) => spec.keys,
            Self::Local(spec) => spec.keys,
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

/// The command in one of the two tables, its arity checked; else Redis's own error text.
#[inline]
pub(crate) fn find(argv: &[&[u8]]) -> Result<Found, ReplyError> {
    // The core's table is an index and has the commands that come most often: it is asked first. No name is in both.
    commands::TABLE
        .resolve_top_level(argv)
        .map_or_else(|| find_other(argv), |found| found.map(Found::Core))
}

fn find_other(argv: &[&[u8]]) -> Result<Found, ReplyError> {
    match find_local(argv) {
        Some(found) => found.map(Found::Local),
        None => commands::resolve(argv).map(Found::Core),
    }
}

/// The node-local command of an argv, arity checked; none if the name is not in this table.
fn find_local(argv: &[&[u8]]) -> Option<Result<&'static CommandSpec<LocalHandler>, ReplyError>> {
    let name = argv.first()?;
    let is_container = TABLE.is_container(name);
    match argv.get(1) {
        Some(sub) if is_container => commands::TABLE
            .get_subcommand(name, sub)
            .is_none()
            .then(|| TABLE.resolve_subcommand(argv)),
        _ if is_container => Some(TABLE.resolve(argv)),
        _ => TABLE.resolve_top_level(argv),
    }
}

/// The name in one of the two tables that an argv begins with, whether the rest fits or not.
pub(crate) fn known_name(argv: &[&[u8]]) -> Option<&'static str> {
    let core = commands::TABLE.identify(argv).map(|spec| spec.name);
    core.or_else(|| TABLE.identify(argv).map(|spec| spec.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_core::spec::local_commands;

    /// Names are upper case, sorted in their family, and in one table only.
    #[test]
    fn table_laws() {
        for family in FAMILIES {
            let names: Vec<&str> = family.commands.iter().map(|spec| spec.name).collect();
            assert!(names.is_sorted(), "{names:?}");
            for spec in family.commands {
                assert_eq!(spec.name, spec.name.to_ascii_uppercase());
                assert!(
                    commands::lookup(spec.name.as_bytes()).is_none(),
                    "{} is the core's",
                    spec.name
                );
                assert!(!spec.summary.is_empty(), "{}", spec.name);
            }
        }
    }

    /// The core knows the names of all of them, and no other name, to tell scripts that they may not.
    #[test]
    fn the_core_knows_their_names() {
        let specs = FAMILIES.iter().flat_map(|family| family.commands);
        let mut names: Vec<&str> =
            specs.map(|spec| spec.name.split('|').next().expect("split answers one")).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names, local_commands::LOCAL.iter().map(|(name, _)| *name).collect::<Vec<_>>());
        for spec in TABLE.specs() {
            assert!(local_commands::is_known(spec.name, &commands::TABLE), "{}", spec.name);
        }
    }

    /// An unknown subcommand is answered with the advice to try HELP: there is one in every container.
    #[test]
    fn containers_have_help() {
        let own = FAMILIES.iter().flat_map(|family| family.commands).map(|spec| spec.name);
        let core = commands::FAMILIES.iter().flat_map(|family| family.commands);
        let all = own.chain(core.map(|spec| spec.name));
        for (container, _) in all.filter_map(|name| name.split_once('|')) {
            assert!(find(&[container.as_bytes(), b"help"]).is_ok(), "{container}");
        }
    }

    /// Containers resolve to their subcommands, in any case.
    #[test]
    fn subcommands_are_found() {
        let found = |argv: &[&str]| {
            let argv: Vec<&[u8]> = argv.iter().map(|word| word.as_bytes()).collect();
            find_local(&argv)
                .map(|found| found.map(|spec| spec.name).map_err(|e| e.text().to_vec()))
        };
        assert_eq!(found(&["config", "get", "x"]), Some(Ok("CONFIG|GET")));
        assert_eq!(found(&["COMMAND"]), Some(Ok("COMMAND")));
        assert_eq!(found(&["get", "k"]), None);
        let unknown = found(&["CLIENT", "nope"]).and_then(Result::err).expect("it is unknown");
        assert!(unknown.starts_with(b"ERR unknown subcommand 'nope'. Try CLIENT HELP."));
        assert!(found(&["CONFIG", "GET"]).is_some_and(|found| found.is_err()));
    }
}
