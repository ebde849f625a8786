//! Commands that inspect or change the current connection.

use std::collections::BTreeSet;

use steadfast_core::acl::DEFAULT;
use steadfast_core::base::error::{Code, ReplyError};
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags, local_commands,
};
use steadfast_core::state::settings::DATABASES_MAX;

use super::LocalHandler::{self, Plain};
use super::clients::{ClientType, parse_client_type};
use super::{Closing, Context, LocalOutcome};
use crate::client::Client;
use crate::client::session::{Consistency, Session};
use crate::errors::NO_PASSWORD_CONFIGURED;
use crate::frontend::Access;
use crate::info::topology;
use crate::resp::Protocol;

type Result<T> = core::result::Result<T, ReplyError>;

const UNPRINTABLE_NAME: ReplyError = ReplyError::from_static(
    "ERR Client names cannot contain spaces, newlines or special characters.",
);

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Connection,
    commands: &[
        CommandSpec {
            name: "AUTH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | SECRET_ARGUMENTS),
            categories: categories!(CONNECTION),
            handler: LocalHandler::Session(auth),
            summary: "Logs in with a password, as the given user or the default user.",
            syntax: "[username] password",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|CONSISTENCY",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_consistency),
            summary: "Chooses whether this connection's reads are linearizable or may be stale.",
            syntax: "LINEARIZABLE | STALE",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|GETNAME",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_getname),
            summary: "Returns the name set by CLIENT SETNAME for this connection.",
            syntax: "",
            since: "2.6.9",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|ID",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_id),
            summary: "Returns this connection's ID.",
            syntax: "",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|INFO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE | NONDETERMINISTIC),
            categories: categories!(CONNECTION),
            handler: Plain(client_info),
            summary: "Describes this connection in the format of CLIENT LIST.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|LIST",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | NONDETERMINISTIC),
            categories: categories!(CONNECTION),
            handler: Plain(client_list),
            summary: "Describes this node's client connections, one per line.",
            syntax: "[TYPE <NORMAL | MASTER | REPLICA | PUBSUB>] [ID client-id [client-id ...]]",
            since: "2.4.0",
            complexity: "O(N) in the number of connections",
        },
        CommandSpec {
            name: "CLIENT|NO-EVICT",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_no_evict),
            summary: "Controls whether this connection is exempt from client eviction.",
            syntax: "ON | OFF",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|NO-TOUCH",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_no_touch),
            summary: "Stops or resumes updating LRU and LFU data when this connection accesses keys.",
            syntax: "ON | OFF",
            since: "7.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|SETINFO",
            arity: Arity::Exactly(4),
            keys: Keys::None,
            flags: flags!(STALE | NO_PAUSE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(CONNECTION),
            handler: Plain(client_setinfo),
            summary: "Records the name or version of the client library.",
            syntax: "LIB-NAME libname | LIB-VER libver",
            since: "7.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|SETNAME",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(
                STALE | NO_PAUSE | AWAITS_REPLIES | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED
            ),
            categories: categories!(CONNECTION),
            handler: Plain(client_setname),
            summary: "Gives this connection a name, which CLIENT LIST shows.",
            syntax: "connection-name",
            since: "2.6.9",
            complexity: "O(1)",
        },
        local_commands::CLIENT_UNBLOCK.with_handler(LocalHandler::Unblock),
        CommandSpec {
            name: "HELLO",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | AWAITS_REPLIES),
            categories: categories!(CONNECTION),
            handler: LocalHandler::Session(hello),
            summary: "Selects the protocol version, optionally logs in, and returns server details.",
            syntax: "[protover [AUTH username password] [SETNAME clientname]]",
            since: "6.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "QUIT",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | NO_QUEUE | WHILE_SUBSCRIBED | AWAITS_MESSAGES),
            categories: categories!(CONNECTION),
            handler: LocalHandler::Quit(quit),
            summary: "Replies OK and disconnects.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RESET",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | NO_QUEUE | WHILE_SUBSCRIBED),
            categories: categories!(CONNECTION),
            handler: LocalHandler::Reset(reset),
            summary: "Restores this connection to its initial state.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        local_commands::SELECT.with_handler(Plain(select)),
    ],
};

/// Returns whether a command is a login that a single node can answer only after it has loaded its
/// log. Such a login waits, because client libraries fail their queued commands if it gets an error.
/// A cluster member replies `LOADING` instead, so that the client tries another node.
#[cold]
pub(crate) fn login_awaits_users(
    access: Access<'_>,
    client: &Client,
    handler: Option<LocalHandler>,
    argv: &[&[u8]],
) -> bool {
    let Some(LocalHandler::Session(run)) = handler else { return false };
    let session = client.session.borrow();
    if access.lifecycle.is_serving()
        || session.transaction.is_open()
        || access.config().is_cluster_member()
        || access.status.members().len() > 1
    {
        return false;
    }
    let mut scratch = Session::new(client.id, session.endpoints.clone(), session.login.clone(), 0);
    run(&mut scratch, access, argv).is_err_and(|error| error.code() == Some(Code::Loading))
}

fn auth(session: &mut Session, access: Access<'_>, argv: &[&[u8]]) -> LocalOutcome {
    // During startup, it is not yet known whether `default` accepts all passwords.
    let needs_no_password =
        access.state.users().default_user().needs_no_password() && access.lifecycle.is_serving();
    let outcome = match argv {
        [_, _password] if needs_no_password => Err(NO_PASSWORD_CONFIGURED),
        [_, password] => access.log_in(session, DEFAULT, password),
        [_, user, password] => access.log_in(session, user, password),
        _ => Err(ReplyError::SYNTAX),
    };
    outcome.map(|()| Reply::Ok)
}

fn client_consistency(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let arg = argv.get(2).map(|level| level.to_ascii_uppercase());
    session.consistency = match arg.as_deref() {
        Some(b"LINEARIZABLE") => Consistency::Linearizable,
        Some(b"STALE") => Consistency::Stale,
        _ => return Err(ReplyError::SYNTAX),
    };
    Ok(Reply::Ok)
}

fn client_getname(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let name = session.name.clone();
    Ok(if name.is_empty() { Reply::Nil } else { Reply::bulk_owned(name) })
}

fn client_id(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::Int(session.id as i64))
}

fn client_info(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let line = node.front.clients.describe(&node.front.env, node.machine(), session);
    Ok(Reply::Verbatim(line.into_bytes().into()))
}

fn client_list(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let clients = &node.front.clients;
    let filter = parse_list_filter(&argv[2..])?;
    let mut lines = String::new();
    let candidates: Vec<_> = match &filter {
        ClientListFilter::Ids(ids) => {
            ids.iter().filter_map(|id| clients.get(u64::try_from(*id).ok()?)).collect()
        }
        _ => clients.iter().collect(),
    };
    for client in candidates {
        // The caller's own session is already borrowed.
        let other = client.session.try_borrow();
        let session = other.as_deref().unwrap_or(session);
        let is_listed = match &filter {
            ClientListFilter::All | ClientListFilter::Ids(_) => true,
            ClientListFilter::Type(kind) => {
                kind.matches(!clients.subscriptions(node.machine(), session).is_empty())
            }
        };
        if is_listed {
            lines += &clients.describe(&node.front.env, node.machine(), session);
        }
    }
    Ok(Reply::Verbatim(lines.into_bytes().into()))
}

/// The filter of CLIENT LIST.
enum ClientListFilter {
    All,
    Type(ClientType),
    Ids(BTreeSet<i64>),
}

/// Parses the optional TYPE or ID filter.
fn parse_list_filter(filter: &[&[u8]]) -> Result<ClientListFilter> {
    let Some((kind, args)) = filter.split_first() else { return Ok(ClientListFilter::All) };
    match (kind.to_ascii_uppercase().as_slice(), args) {
        (b"TYPE", [name]) => parse_client_type(name).map(ClientListFilter::Type),
        (b"ID", [_, ..]) => {
            let ids: Option<BTreeSet<i64>> = args.iter().map(|arg| parse_int(arg)).collect();
            ids.map(ClientListFilter::Ids).ok_or(ReplyError::from_static("ERR Invalid client ID"))
        }
        _ => Err(ReplyError::SYNTAX),
    }
}

fn client_no_evict(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    session.no_evict = parse_on_off(argv)?;
    Ok(Reply::Ok)
}

fn client_no_touch(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    session.no_touch = parse_on_off(argv)?;
    Ok(Reply::Ok)
}

/// Parses the ON or OFF argument that follows the subcommand.
fn parse_on_off(argv: &[&[u8]]) -> Result<bool> {
    match argv.get(2).map(|arg| arg.to_ascii_uppercase()).as_deref() {
        Some(b"ON") => Ok(true),
        Some(b"OFF") => Ok(false),
        _ => Err(ReplyError::SYNTAX),
    }
}

fn client_setinfo(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (name, value) = (argv[2], argv[3]);
    if !is_printable(value) {
        let text =
            "ERR lib-name and lib-ver cannot contain spaces, newlines or special characters.";
        return Err(ReplyError::from_static(text));
    }
    match name.to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => session.library = value.to_vec(),
        b"LIB-VER" => session.library_version = value.to_vec(),
        _ => {
            let text = [b"ERR Unrecognized option '", name, b"'"].concat();
            return Err(ReplyError::new(text));
        }
    }
    Ok(Reply::Ok)
}

fn client_setname(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let name = argv[2];
    if !is_printable(name) {
        return Err(UNPRINTABLE_NAME);
    }
    session.name = name.to_vec();
    Ok(Reply::Ok)
}

fn is_printable(arg: &[u8]) -> bool {
    arg.iter().all(u8::is_ascii_graphic)
}

fn hello(session: &mut Session, access: Access<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mut protocol = session.protocol;
    let mut args = argv.iter().skip(1);
    if let Some(version) = args.next() {
        protocol = match parse_int(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(ReplyError::from_static("NOPROTO unsupported protocol version")),
            None => {
                return Err(ReplyError::from_static(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
    }
    let (mut name, mut login) = (None, None);
    while let Some(option) = args.next() {
        match (option.to_ascii_uppercase().as_slice(), args.next()) {
            (b"AUTH", Some(user)) => {
                login = Some((user, args.next().ok_or_else(|| hello_syntax_error(option))?));
            }
            (b"SETNAME", Some(arg)) if is_printable(arg) => name = Some(*arg),
            (b"SETNAME", Some(_)) => return Err(UNPRINTABLE_NAME),
            _ => return Err(hello_syntax_error(option)),
        }
    }
    if let Some((user, password)) = login {
        access.log_in(session, user, password)?;
    }
    if !session.login.is_authenticated() && !access.is_open() {
        if access.config().users.is_default_open() {
            access.check_serving()?; // the password may still be removed during startup
        }
        return Err(ReplyError::from_static(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
             option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        session.name = name.to_vec();
    }
    session.protocol = protocol;
    let is_replica = topology::is_replica(access.config(), access.status, access.clients.node());
    let text = |value: &'static str| Reply::bulk(value.as_bytes());
    Ok(Reply::Map(vec![
        (text("server"), text("redis")),
        (text("version"), text(steadfast_core::commands::REDIS_VERSION)),
        (text("proto"), Reply::Int(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        (text("id"), Reply::Int(session.id as i64)),
        (text("mode"), text(access.config().mode.name(session.endpoints.is_sentinel_port))),
        (text("role"), text(if is_replica { "replica" } else { "master" })),
        (text("modules"), Reply::Array(Vec::new())),
    ]))
}

fn hello_syntax_error(option: &[u8]) -> ReplyError {
    ReplyError::new([b"ERR Syntax error in HELLO option '", option, b"'"].concat())
}

fn quit(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.closing = Some(Closing::AfterReply);
    Ok(Reply::Ok)
}

fn reset(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    if session.is_monitor {
        node.set_monitor(session, false);
    }
    node.front.set_tracking(session, None);
    session.reset(node.view().access().initial_login());
    Ok(Reply::status("RESET"))
}

fn select(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mut count = node.machine().settings().databases();
    if !node.front.lifecycle.is_serving() {
        // the log has not been applied yet
        count = count.max(node.config().replicated_settings().databases());
    }
    session.db = parse_database(argv[1], count)?;
    Ok(Reply::Ok)
}

/// Parses the argument of SELECT. `count` is the number of databases.
fn parse_database(arg: &[u8], count: usize) -> Result<usize> {
    match parse_int(arg) {
        Some(db) if (0..count as i64).contains(&db) => Ok(db as usize),
        Some(index) if i32::try_from(index).is_err() => Err(ReplyError::from_static(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )),
        Some(_) => Err(ReplyError::from_static("ERR DB index is out of range")),
        None => Err(ReplyError::NOT_AN_INTEGER),
    }
}

/// Returns the arguments to use when a queued command is run after its transaction.
///
/// An out-of-range SELECT is rewritten to `SELECT -1`, so that it still fails even if `databases`
/// is raised in the meantime. It must fail because the commands that followed it did not run in
/// that database.
pub(crate) fn planned_select(argv: &[&[u8]], count: usize) -> Vec<Vec<u8>> {
    match selected_database(argv, DATABASES_MAX) {
        Some(db) if db >= count => vec![b"SELECT".to_vec(), b"-1".to_vec()],
        _ => argv.iter().map(|arg| arg.to_vec()).collect(),
    }
}

/// Returns the database that a queued command will select, or `None` if the command is not a valid
/// SELECT.
pub(crate) fn selected_database(argv: &[&[u8]], count: usize) -> Option<usize> {
    let [name, arg] = argv else { return None };
    if !name.eq_ignore_ascii_case(b"SELECT") {
        return None;
    }
    parse_database(arg, count).ok()
}
