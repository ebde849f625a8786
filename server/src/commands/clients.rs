//! CLIENT subcommands that close or pause this node's connections, or suppress replies.

use steadfast_core::acl::Users;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::entry::UnblockMode;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags, wrong_arity,
};
use steadfast_core::state::pubsub::SubscriptionCounts;

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::{Closing, Context, LocalOutcome};
use crate::client::PauseMode;
use crate::client::session::{ReplyMode, Session};
use crate::frontend::Access;
use crate::replica::wait::timeout;

type Result<T> = core::result::Result<T, ReplyError>;

const INVALID_CLIENT_ID: ReplyError =
    ReplyError::from_static("ERR client-id should be greater than 0");

const MAXAGE_NOT_AN_INTEGER: ReplyError =
    ReplyError::from_static("ERR maxage is not an integer or out of range");
const MAXAGE_NOT_POSITIVE: ReplyError =
    ReplyError::from_static("ERR maxage should be greater than 0");

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Connection,
    commands: &[
        CommandSpec { categories: categories!(CONNECTION), ..help("CLIENT|HELP", "5.0.0") },
        CommandSpec {
            name: "CLIENT|KILL",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: LocalHandler::PartlyLogged(kill, logged_kill),
            summary: "Closes the connections that match an address or a set of filters.",
            syntax: "ip:port | <<[ID client-id] | [TYPE <NORMAL | MASTER | SLAVE | REPLICA | PUBSUB>] | \
                [USER username] | [ADDR ip:port] | [LADDR ip:port] | [SKIPME <YES | NO>] | \
                [MAXAGE maxage]> ...>",
            since: "2.4.0",
            complexity: "O(N) in the number of connections",
        },
        CommandSpec {
            name: "CLIENT|PAUSE",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(pause),
            summary: "Delays all commands, or only writes, on this node for the given number of \
                 milliseconds.",
            syntax: "timeout [WRITE | ALL]",
            since: "3.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|REPLY",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE | NO_MULTI),
            categories: categories!(CONNECTION),
            handler: Plain(reply),
            summary: "Turns replies on or off for this connection, or skips the next one.",
            syntax: "ON | OFF | SKIP",
            since: "3.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|UNPAUSE",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | NO_PAUSE),
            categories: categories!(CONNECTION),
            handler: Plain(unpause),
            summary: "Ends a CLIENT PAUSE early.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(N) in the number of connections",
        },
    ],
};

/// The old syntax takes one address, which may be the caller's. The new syntax takes filters and
/// returns the number of closed connections.
fn kill(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let filter = match argv {
        [_, _, address] => KillFilter {
            address: Some(text(address)),
            includes_caller: true,
            ..KillFilter::default()
        },
        _ => kill_filter(node.machine().users(), &argv[2..])?,
    };
    let now_ms = node.view().wall_us() / 1000;
    let matches = |other: &Session, counts| filter.matches(other, counts, now_ms);
    let kills_self = filter.includes_caller
        && matches(session, node.front.clients.subscriptions(node.machine(), session));
    // The caller's own session is already borrowed, so it is skipped here. If it matches, its
    // connection is closed after the reply.
    let is_selected =
        |other: &Session| matches(other, node.front.clients.subscriptions(node.machine(), other));
    let clients = &node.front.clients;
    let candidates = match (filter.id, &filter.user) {
        (Some(id), _) => clients.get(id).into_iter().collect(),
        (None, Some(user)) => clients.past_and_present_of(user),
        (None, None) => clients.iter().collect(),
    };
    let others = candidates
        .into_iter()
        .filter(|client| client.session.try_borrow().is_ok_and(|other| is_selected(&other)));
    let killed =
        others.inspect(|client| node.front.clients.kill(client)).count() + usize::from(kills_self);
    node.closing = kills_self.then_some(Closing::AfterReply);
    match (argv.len(), killed) {
        (3, 0) => Err(ReplyError::from_static("ERR No such client")),
        (3, _) => Ok(Reply::Ok),
        _ => Ok(Reply::Int(killed as i64)),
    }
}

/// Returns the command to log for a `CLIENT KILL` that filters only by user, in a cluster. Operators use
/// this form to finish revoking a user's access, so it runs on all nodes.
fn logged_kill(access: Access<'_>, argv: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
    let user =
        killed_user(access.state.users(), &argv[2..]).filter(|_| !access.status.sole_voter())?;
    Some(vec![b"CLIENT".to_vec(), b"KILL".to_vec(), user])
}

fn killed_user(users: &Users, filters: &[&[u8]]) -> Option<Vec<u8>> {
    match kill_filter(users, filters).ok()? {
        KillFilter {
            user,
            id: None,
            kind: None,
            address: None,
            local_address: None,
            age: None,
            ..
        } => user,
        _ => None,
    }
}

/// Parses CLIENT UNBLOCK into the target's client ID and the kind of reply that the target gets.
pub(crate) fn parse_unblock(argv: &[&[u8]]) -> Result<(u64, UnblockMode)> {
    let mode = match argv.get(3) {
        None => UnblockMode::Timeout,
        Some(arg) if arg.eq_ignore_ascii_case(b"TIMEOUT") => UnblockMode::Timeout,
        Some(option) if option.eq_ignore_ascii_case(b"ERROR") => UnblockMode::Error,
        Some(_) => {
            let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(ReplyError::from_static(text));
        }
    };
    if argv.len() > 4 {
        return Err(wrong_arity("client|unblock"));
    }
    let id = argv.get(2).and_then(|arg| parse_int(arg)).ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok((u64::try_from(id).unwrap_or(0), mode))
}

/// Returns the CLIENT UNBLOCK command that a transaction logs for the result of [`parse_unblock`].
pub(crate) fn logged_unblock(target: u64, mode: UnblockMode) -> Vec<Vec<u8>> {
    let mode = if mode == UnblockMode::Error { "ERROR" } else { "TIMEOUT" };
    ["CLIENT", "UNBLOCK", &target.to_string(), mode].map(Vec::from).into()
}

/// The filters of CLIENT KILL. A connection is closed if it matches all of them.
#[derive(Default)]
struct KillFilter {
    id: Option<u64>,
    kind: Option<ClientType>,
    user: Option<Vec<u8>>,
    address: Option<String>,
    local_address: Option<String>,
    /// Minimum age of the connection, in seconds.
    age: Option<u64>,
    /// Set by `SKIPME no`.
    includes_caller: bool,
}

impl KillFilter {
    fn matches(&self, session: &Session, subscriptions: SubscriptionCounts, now_ms: u64) -> bool {
        let age = now_ms.saturating_sub(session.created_ms) / 1000;
        let endpoints = &session.endpoints;
        let user = session.login.name();
        self.id.is_none_or(|id| id == session.id)
            && self.age.is_none_or(|min_age| age >= min_age)
            && self.kind.is_none_or(|kind| kind.matches(!subscriptions.is_empty()))
            && self.user.as_ref().is_none_or(|expected| *expected == user)
            && self.address.as_ref().is_none_or(|address| *address == endpoints.client.to_string())
            && self.local_address.as_ref().is_none_or(|address| {
                endpoints.local.as_ref().is_some_and(|local| *address == local.to_string())
            })
    }
}

fn text(arg: &[u8]) -> String {
    String::from_utf8_lossy(arg).into_owned()
}

fn kill_filter(users: &Users, args: &[&[u8]]) -> Result<KillFilter> {
    let mut kill_filter = KillFilter::default();
    let (pairs, remainder) = args.as_chunks::<2>();
    for [option, value] in pairs {
        match option.to_ascii_uppercase().as_slice() {
            b"ID" => {
                let id = parse_int(value).and_then(|id| u64::try_from(id).ok());
                let id = id.filter(|id| *id > 0);
                kill_filter.id = Some(id.ok_or(INVALID_CLIENT_ID)?);
            }
            b"TYPE" => kill_filter.kind = Some(parse_client_type(value)?),
            b"ADDR" => kill_filter.address = Some(text(value)),
            b"LADDR" => kill_filter.local_address = Some(text(value)),
            b"USER" if users.get(value).is_some() => kill_filter.user = Some(value.to_vec()),
            b"USER" => {
                return Err(ReplyError::new([b"ERR No such user '", *value, b"'"].concat()));
            }
            b"MAXAGE" => {
                let age = parse_int(value).ok_or(MAXAGE_NOT_AN_INTEGER)?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                kill_filter.age = Some(age.ok_or(MAXAGE_NOT_POSITIVE)?);
            }
            b"SKIPME" => {
                kill_filter.includes_caller = match value.to_ascii_lowercase().as_slice() {
                    b"yes" => false,
                    b"no" => true,
                    _ => return Err(ReplyError::SYNTAX),
                }
            }
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    if remainder.is_empty() { Ok(kill_filter) } else { Err(ReplyError::SYNTAX) }
}

/// The TYPE argument of CLIENT LIST and CLIENT KILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientType {
    Normal,
    Subscriber,
    /// `master` or `replica`. This type never matches a client, because peers do not connect as
    /// clients.
    Node,
}

impl ClientType {
    /// Returns whether a client is of this type, given whether it has subscriptions.
    pub(super) fn matches(self, subscribed: bool) -> bool {
        self == if subscribed { Self::Subscriber } else { Self::Normal }
    }
}

pub(super) fn parse_client_type(name: &[u8]) -> Result<ClientType> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(ClientType::Node),
        _ => Err(ReplyError::new([b"ERR Unknown client type '", name, b"'"].concat())),
    }
}

fn pause(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mode = argv.get(3).map(|arg| arg.to_ascii_uppercase());
    let mode = match (mode.as_deref(), argv.len()) {
        (None | Some(b"ALL"), 3 | 4) => PauseMode::All,
        (Some(b"WRITE"), 4) => PauseMode::Writes,
        (_, 4) => {
            return Err(ReplyError::from_static("ERR CLIENT PAUSE mode must be WRITE or ALL"));
        }
        _ => {
            let text =
                "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.";
            return Err(ReplyError::from_static(text));
        }
    };
    node.front.clients.pause(mode, node.front.env.now(), timeout(argv.get(2))?);
    Ok(Reply::Ok)
}

/// Only CLIENT REPLY ON gets a reply. OFF and SKIP take effect immediately and suppress their own
/// reply.
fn reply(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let arg = argv.get(2).map(|mode| mode.to_ascii_uppercase());
    session.reply_mode = match (arg.as_deref(), session.reply_mode) {
        (Some(b"ON"), _) => ReplyMode::On,
        (Some(b"OFF"), _) | (Some(b"SKIP"), ReplyMode::Off) => ReplyMode::Off,
        (Some(b"SKIP"), _) => ReplyMode::SkipNext,
        _ => return Err(ReplyError::SYNTAX),
    };
    Ok(Reply::Ok)
}

fn unpause(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.clients.unpause();
    Ok(Reply::Ok)
}
