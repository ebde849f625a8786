//! Commands about the connection itself. Table first; handlers below in the same order.

use std::rc::Rc;

use steadfast_core::acl::{DEFAULT, Users, hash_of_password};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::spec::{
    Arity, CommandSpec, Family, Group, Keys, categories, flags, local_commands,
};
use steadfast_core::state::settings::DATABASES_MAX;

use super::LocalHandler::{self, Plain};
use super::clients::{ClientType, client_type};
use super::{Context, LocalOutcome};
use crate::client::login::Credential;
use crate::client::session::{Consistency, Session};
use crate::config::Config;
use crate::resp::Protocol;

type Result<T> = core::result::Result<T, ReplyError>;

const WRONG_PASSWORD: ReplyError =
    ReplyError::fixed("WRONGPASS invalid username-password pair or user is disabled.");
const UNPRINTABLE_NAME: ReplyError =
    ReplyError::fixed("ERR Client names cannot contain spaces, newlines or special characters.");

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Connection,
    commands: &[
        CommandSpec {
            name: "AUTH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | SECRET_ARGUMENTS),
            categories: categories!(CONNECTION),
            handler: Plain(auth),
            summary: "Authenticates the connection.",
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
            summary: "Sets what reads of the connection may miss.",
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
            summary: "Returns the name of the connection.",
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
            summary: "Returns the unique client ID of the connection.",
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
            summary: "Returns information about the connection.",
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
            summary: "Lists open connections.",
            syntax: "[TYPE normal | master | replica | pubsub] [ID client-id [client-id ...]]",
            since: "2.4.0",
            complexity: "O(N) where N is the number of connections",
        },
        CommandSpec {
            name: "CLIENT|NO-EVICT",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(client_no_evict),
            summary: "Sets the client eviction mode of the connection.",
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
            summary: "Controls whether commands sent by the client affect the LRU/LFU of accessed keys.",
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
            summary: "Sets information specific to the client or connection.",
            syntax: "LIB-NAME libname | LIB-VER libver",
            since: "7.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|SETNAME",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE | NO_PAUSE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(CONNECTION),
            handler: Plain(client_setname),
            summary: "Sets the connection name.",
            syntax: "connection-name",
            since: "2.6.9",
            complexity: "O(1)",
        },
        local_commands::CLIENT_UNBLOCK.with_handler(LocalHandler::Unblock),
        CommandSpec {
            name: "HELLO",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(hello),
            summary: "Handshakes with the server.",
            syntax: "[protover [AUTH username password] [SETNAME clientname]]",
            since: "6.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "QUIT",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(FAST | NO_AUTH | STALE | NO_QUEUE | WHILE_SUBSCRIBED),
            categories: categories!(CONNECTION),
            handler: Plain(quit),
            summary: "Closes the connection.",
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
            handler: Plain(reset),
            summary: "Resets the connection.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        local_commands::SELECT.with_handler(Plain(select)),
    ],
};

/// What AUTH and HELLO need of the node. They also run during a script, when a [`Context`] is not available.
pub(crate) trait Login {
    /// The node's settings.
    fn config(&self) -> &Config;
    /// The ACL users.
    fn users(&self) -> &Users;
    /// Log time as the node estimates it.
    fn log_time(&self) -> UnixMillis;
    /// Fails with `LOADING` until the node serves clients.
    fn check_serving(&self) -> Result<()>;
    /// Whether the node reports itself as a replica.
    fn is_replica(&self) -> bool;
    /// Logs a failed attempt to authenticate as `user`.
    fn note_wrong_password(&mut self, session: &Session, user: &[u8]);
}

impl Login for Context<'_> {
    fn config(&self) -> &Config {
        self.view().config()
    }

    fn users(&self) -> &Users {
        self.machine().users()
    }

    fn log_time(&self) -> UnixMillis {
        self.view().log_time()
    }

    fn check_serving(&self) -> Result<()> {
        self.view().check_serving()
    }

    fn is_replica(&self) -> bool {
        self.view().is_replica()
    }

    fn note_wrong_password(&mut self, session: &Session, user: &[u8]) {
        let (client, now) = (self.describe_client(session), self.view().log_time().0);
        self.front.stats.acl_log.note_wrong_password(
            self.front.env.config(),
            session,
            user,
            client,
            now,
        );
    }
}

fn auth(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    authenticate(session, node, argv).into()
}

/// Runs AUTH.
pub(crate) fn authenticate(
    session: &mut Session,
    node: &mut impl Login,
    argv: &[&[u8]],
) -> Result<Reply<'static>> {
    let outcome = match argv {
        [_, _password] if needs_no_password(node) => Err(ReplyError::fixed(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
             configuration is correct?",
        )),
        [_, password] => log_in(session, node, b"default", password),
        [_, user, password] => log_in(session, node, user, password),
        _ => Err(ReplyError::SYNTAX),
    };
    outcome.map(|()| Reply::Ok)
}

/// Whether every new connection is `default` without a password, as far as the node knows.
pub(crate) fn is_open(node: &impl Login) -> bool {
    node.config().seems_open(node.users(), node.check_serving().is_ok())
}

/// Whether any password will do for `default`. A node that is starting cannot say so yet.
fn needs_no_password(node: &impl Login) -> bool {
    node.users().default_user().needs_no_password() && node.check_serving().is_ok()
}

/// Compares passwords by their hashes, and without telling by time how much of one was right.
fn log_in(
    session: &mut Session,
    node: &mut impl Login,
    name: &[u8],
    password: &[u8],
) -> Result<()> {
    let hash = hash_of_password(password);
    if let Err(loading) = node.check_serving() {
        if name != DEFAULT || !node.config().will_accept(&hash) {
            return Err(loading);
        }
    } else if !node.users().get(name).is_some_and(|user| user.accepts(&hash)) {
        node.note_wrong_password(session, name);
        return Err(WRONG_PASSWORD);
    }
    session.credential = Credential::new(hash, node.log_time());
    session.authenticated = true;
    session.user = (name != DEFAULT).then(|| Rc::from(name));
    Ok(())
}

fn client_consistency(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let word = argv.get(2).map(|word| word.to_ascii_uppercase());
    session.consistency = match word.as_deref() {
        Some(b"LINEARIZABLE") => Consistency::Linearizable,
        Some(b"STALE") => Consistency::Stale,
        _ => return Err(ReplyError::SYNTAX).into(),
    };
    LocalOutcome::Reply(Reply::Ok)
}

fn client_getname(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let name = session.name.clone();
    LocalOutcome::Reply(if name.is_empty() { Reply::Nil } else { Reply::bulk_owned(name) })
}

fn client_id(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Int(session.id as i64))
}

fn client_info(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let line = node.describe_client(session);
    LocalOutcome::Reply(Reply::Verbatim(line.into_bytes().into()))
}

fn client_list(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    // The session of the caller is borrowed, so its line is added separately.
    let others = node.front.clients.iter().filter_map(|client| client.session.try_borrow().ok());
    let mut lines: Vec<String> = others.map(|other| node.describe_client(&other)).collect();
    lines.push(node.describe_client(session));
    let id_of = |line: &String| -> Option<i64> {
        line.strip_prefix("id=")?.split(' ').next().and_then(|id| id.parse().ok())
    };
    lines.sort_by_key(id_of);
    let kept = wanted_clients(&argv[2..]).map(|wanted| {
        let kept = lines.into_iter().filter(|line| match &wanted {
            Wanted::All => true,
            Wanted::Type(kind) => kind.has(is_subscriber(line)),
            Wanted::Ids(ids) => id_of(line).is_some_and(|id| ids.contains(&id)),
        });
        Reply::Verbatim(kept.collect::<String>().into_bytes().into())
    });
    kept.into()
}

/// Whether a line of CLIENT LIST is that of a client with subscriptions.
fn is_subscriber(line: &str) -> bool {
    let flags = line.split(' ').find_map(|field| field.strip_prefix("flags="));
    flags.is_some_and(|flags| flags.contains('P'))
}

/// Which clients CLIENT LIST is asked for.
enum Wanted {
    All,
    Type(ClientType),
    Ids(Vec<i64>),
}

/// TYPE or ID.
fn wanted_clients(filter: &[&[u8]]) -> Result<Wanted> {
    let Some((kind, words)) = filter.split_first() else { return Ok(Wanted::All) };
    match (kind.to_ascii_uppercase().as_slice(), words) {
        (b"TYPE", [name]) => client_type(name).map(Wanted::Type),
        (b"ID", [_, ..]) => {
            let ids: Option<Vec<i64>> = words.iter().map(|word| parse_int(word)).collect();
            ids.map(Wanted::Ids).ok_or(ReplyError::fixed("ERR Invalid client ID"))
        }
        _ => Err(ReplyError::SYNTAX),
    }
}

fn client_no_evict(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    switch(argv).map(|is_on| session.no_evict = is_on).map(|()| Reply::Ok).into()
}

fn client_no_touch(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    switch(argv).map(|is_on| session.no_touch = is_on).map(|()| Reply::Ok).into()
}

/// ON or OFF, behind the subcommand.
fn switch(argv: &[&[u8]]) -> Result<bool> {
    match argv.get(2).map(|word| word.to_ascii_uppercase()).as_deref() {
        Some(b"ON") => Ok(true),
        Some(b"OFF") => Ok(false),
        _ => Err(ReplyError::SYNTAX),
    }
}

fn client_setinfo(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (Some(name), Some(value)) = (argv.get(2), argv.get(3)) else {
        return Err(ReplyError::SYNTAX).into();
    };
    if !printable(value) {
        let text =
            "ERR lib-name and lib-ver cannot contain spaces, newlines or special characters.";
        return Err(ReplyError::fixed(text)).into();
    }
    match name.to_ascii_uppercase().as_slice() {
        b"LIB-NAME" => session.library = value.to_vec(),
        b"LIB-VER" => session.library_version = value.to_vec(),
        _ => {
            let text = [b"ERR Unrecognized option '", *name, b"'"].concat();
            return Err(ReplyError::made(text)).into();
        }
    }
    LocalOutcome::Reply(Reply::Ok)
}

fn client_setname(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let name = argv[2];
    if !printable(name) {
        return Err(UNPRINTABLE_NAME).into();
    }
    session.name = name.to_vec();
    LocalOutcome::Reply(Reply::Ok)
}

fn printable(word: &[u8]) -> bool {
    word.iter().all(u8::is_ascii_graphic)
}

fn hello(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    say_hello(session, node, argv).into()
}

/// Runs HELLO.
pub(crate) fn say_hello(
    session: &mut Session,
    node: &mut impl Login,
    argv: &[&[u8]],
) -> Result<Reply<'static>> {
    let mut protocol = session.protocol;
    let mut words = argv.iter().skip(1);
    if let Some(version) = words.next() {
        protocol = match parse_int(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(ReplyError::fixed("NOPROTO unsupported protocol version")),
            None => {
                return Err(ReplyError::fixed(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
    }
    let (mut name, mut login) = (None, None);
    while let Some(option) = words.next() {
        match (option.to_ascii_uppercase().as_slice(), words.next()) {
            (b"AUTH", Some(user)) => {
                login = Some((user, words.next().ok_or_else(|| hello_option(option))?));
            }
            (b"SETNAME", Some(word)) if printable(word) => name = Some(*word),
            (b"SETNAME", Some(_)) => return Err(UNPRINTABLE_NAME),
            _ => return Err(hello_option(option)),
        }
    }
    if let Some((user, password)) = login {
        log_in(session, node, user, password)?;
    }
    if !session.authenticated && !is_open(node) {
        if node.config().users.is_default_open() {
            node.check_serving()?; // the start may still remove the password
        }
        return Err(ReplyError::fixed(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
             option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        session.name = name.to_vec();
    }
    session.protocol = protocol;
    let text = |value: &'static str| Reply::bulk(value.as_bytes());
    Ok(Reply::Map(vec![
        (text("server"), text("redis")),
        (text("version"), text(steadfast_core::commands::REDIS_VERSION)),
        (text("proto"), Reply::Int(if protocol == Protocol::Resp3 { 3 } else { 2 })),
        (text("id"), Reply::Int(session.id as i64)),
        (text("mode"), text(node.config().mode.name(session.ends.at_sentinel))),
        (text("role"), text(if node.is_replica() { "replica" } else { "master" })),
        (text("modules"), Reply::Array(Vec::new())),
    ]))
}

fn hello_option(option: &[u8]) -> ReplyError {
    ReplyError::made([b"ERR Syntax error in HELLO option '", option, b"'"].concat())
}

fn quit(_: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Close(Some(Reply::Ok))
}

fn reset(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    if session.monitors {
        node.set_monitor(session, false);
    }
    node.front.set_tracking(session, None);
    session.reset(node.front.lifecycle.is_serving() && is_open(node), node.log_time());
    LocalOutcome::Reply(Reply::status("RESET"))
}

fn select(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mut count = node.machine().settings().databases();
    if !node.front.lifecycle.is_serving() {
        count = count.max(node.config().shared_settings().databases()); // the log is not applied yet
    }
    let selected = database(argv[1], count);
    selected
        .map(|db| {
            session.db = db;
            Reply::Ok
        })
        .into()
}

/// The database that a SELECT names, if there are `count` databases.
fn database(word: &[u8], count: usize) -> Result<usize> {
    match parse_int(word) {
        Some(db) if (0..count as i64).contains(&db) => Ok(db as usize),
        Some(index) if i32::try_from(index).is_err() => Err(ReplyError::fixed(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        )),
        Some(_) => Err(ReplyError::fixed("ERR DB index is out of range")),
        None => Err(ReplyError::NOT_AN_INTEGER),
    }
}

/// The arguments with which a queued command runs after its transaction. A SELECT that is out of range now must fail then, even if
/// `databases` has been raised in between, because the commands after it have not run in that database.
pub(crate) fn planned_select(argv: &[&[u8]], count: usize) -> Vec<Vec<u8>> {
    match selected_database(argv, DATABASES_MAX) {
        Some(db) if db >= count => vec![b"SELECT".to_vec(), b"-1".to_vec()],
        _ => argv.iter().map(|word| word.to_vec()).collect(),
    }
}

/// The database that a queued command will select when it runs; none if it selects none.
pub(crate) fn selected_database(argv: &[&[u8]], count: usize) -> Option<usize> {
    let [name, word] = argv else { return None };
    if !name.eq_ignore_ascii_case(b"SELECT") {
        return None;
    }
    database(word, count).ok()
}
