//! CLIENT subcommands about other connections of this node, and about whether it answers. Table first; handlers below in the same order.

use steadfast_core::acl::{DEFAULT, Users};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandSpec, Family, Group, Keys, categories, flags};
use steadfast_core::state::pubsub::Counts;

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::{Context, LocalOutcome};
use crate::client::PauseMode;
use crate::client::session::{Session, Silence};
use crate::replica::wait::timeout;

type Result<T> = core::result::Result<T, ReplyError>;

const NO_CLIENT_ID: ReplyError = ReplyError::fixed("ERR client-id should be greater than 0");

const NO_AGE: ReplyError = ReplyError::fixed("ERR maxage is not an integer or out of range");
const NO_TIME_AT_ALL: ReplyError = ReplyError::fixed("ERR maxage should be greater than 0");

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Connection,
    commands: &[
        CommandSpec { categories: categories!(CONNECTION), ..help("CLIENT|HELP", "5.0.0") },
        CommandSpec {
            name: "CLIENT|KILL",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(kill),
            summary: "Terminates open connections.",
            syntax: "ip:port | [ID client-id] [TYPE normal | master | replica | pubsub] [USER username] [ADDR ip:port] [LADDR ip:port] \
                         [SKIPME yes | no] [MAXAGE maxage]",
            since: "2.4.0",
            complexity: "O(N) where N is the number of connections",
        },
        CommandSpec {
            name: "CLIENT|PAUSE",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(CONNECTION),
            handler: Plain(pause),
            summary: "Suspends commands processing.",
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
            summary: "Instructs the server whether to reply to commands.",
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
            summary: "Resumes processing commands from paused clients.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(N) where N is the number of connections",
        },
    ],
};

/// The old form names one address, and may be one's own; the new one says how many there were.
fn kill(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let asked = match argv {
        [_, _, address] => {
            Ok(Wanted { address: Some(text(address)), spares_own: false, ..Wanted::default() })
        }
        _ => wanted(node.machine().users(), &argv[2..]),
    };
    let wanted = match asked {
        Ok(wanted) => wanted,
        Err(error) => return Err(error).into(),
    };
    let now_ms = node.view().wall_us() / 1000;
    let fits = |other: &Session, counts| wanted.fits(other, counts, now_ms);
    let is_own = !wanted.spares_own
        && fits(session, node.front.clients.subscriptions(node.machine(), session));
    // The session of the caller is borrowed. Its connection closes after the reply.
    let is_selected =
        |other: &Session| fits(other, node.front.clients.subscriptions(node.machine(), other));
    let others = node
        .front
        .clients
        .iter()
        .filter(|client| client.session.try_borrow().is_ok_and(|other| is_selected(&other)));
    let ended = others.inspect(|client| client.disconnect()).count() + usize::from(is_own);
    let reply = match (argv.len(), ended) {
        (3, 0) => Reply::Error(ReplyError::fixed("ERR No such client")),
        (3, _) => Reply::Ok,
        _ => Reply::Int(ended as i64),
    };
    if is_own { LocalOutcome::Close(Some(reply)) } else { LocalOutcome::Reply(reply) }
}

/// The user of a `CLIENT KILL` that selects connections by their user alone. Such a command completes a revocation, so all nodes run it.
pub(crate) fn killed_user(users: &Users, argv: &[&[u8]]) -> Option<Vec<u8>> {
    let [name, sub, filters @ ..] = argv else { return None };
    if !name.eq_ignore_ascii_case(b"CLIENT") || !sub.eq_ignore_ascii_case(b"KILL") {
        return None;
    }
    match wanted(users, filters).ok()? {
        Wanted {
            user, id: None, kind: None, address: None, own_address: None, age: None, ..
        } => user,
        _ => None,
    }
}

/// Which connections are to end: those that all that was said is true of.
struct Wanted {
    id: Option<u64>,
    kind: Option<ClientType>,
    user: Option<Vec<u8>>,
    address: Option<String>,
    own_address: Option<String>,
    /// Seconds for which it has been connected at least.
    age: Option<u64>,
    spares_own: bool,
}

impl Default for Wanted {
    fn default() -> Self {
        Self {
            id: None,
            kind: None,
            user: None,
            address: None,
            own_address: None,
            age: None,
            spares_own: true,
        }
    }
}

impl Wanted {
    fn fits(&self, session: &Session, subscriptions: Counts, now_ms: u64) -> bool {
        let age = now_ms.saturating_sub(session.created_ms) / 1000;
        let ends = &session.ends;
        let own = ends.own.as_ref().map(ToString::to_string);
        let user = session.user.as_deref().unwrap_or(DEFAULT);
        self.id.is_none_or(|id| id == session.id)
            && self.age.is_none_or(|least| age >= least)
            && self.kind.is_none_or(|kind| kind.has(!subscriptions.is_empty()))
            && self.user.as_ref().is_none_or(|wanted| *wanted == user)
            && self.address.as_ref().is_none_or(|address| *address == ends.client.to_string())
            && self.own_address.as_ref().is_none_or(|address| Some(address) == own.as_ref())
    }
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn wanted(users: &Users, words: &[&[u8]]) -> Result<Wanted> {
    let mut wanted = Wanted::default();
    let (pairs, left) = words.as_chunks::<2>();
    for [option, value] in pairs {
        match option.to_ascii_uppercase().as_slice() {
            b"ID" => {
                let id = parse_int(value).and_then(|id| u64::try_from(id).ok());
                let id = id.filter(|id| *id > 0);
                wanted.id = Some(id.ok_or(NO_CLIENT_ID)?);
            }
            b"TYPE" => wanted.kind = Some(client_type(value)?),
            b"ADDR" => wanted.address = Some(text(value)),
            b"LADDR" => wanted.own_address = Some(text(value)),
            b"USER" if users.get(value).is_some() => wanted.user = Some(value.to_vec()),
            b"USER" => {
                return Err(ReplyError::made([b"ERR No such user '", *value, b"'"].concat()));
            }
            b"MAXAGE" => {
                let age = parse_int(value).ok_or(NO_AGE)?;
                let age = u64::try_from(age).ok().filter(|age| *age > 0);
                wanted.age = Some(age.ok_or(NO_TIME_AT_ALL)?);
            }
            b"SKIPME" => {
                wanted.spares_own = match value.to_ascii_lowercase().as_slice() {
                    b"yes" => true,
                    b"no" => false,
                    _ => return Err(ReplyError::SYNTAX),
                }
            }
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    if left.is_empty() { Ok(wanted) } else { Err(ReplyError::SYNTAX) }
}

/// Kinds of clients, as CLIENT LIST and KILL name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientType {
    Normal,
    Subscriber,
    /// Masters and replicas: other nodes are no clients here.
    Node,
}

impl ClientType {
    /// Whether a client is of it, that has subscriptions or has none.
    pub(super) fn has(self, subscribed: bool) -> bool {
        self == if subscribed { Self::Subscriber } else { Self::Normal }
    }
}

pub(super) fn client_type(name: &[u8]) -> Result<ClientType> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::Subscriber),
        b"master" | b"replica" | b"slave" => Ok(ClientType::Node),
        _ => Err(ReplyError::made([b"ERR Unknown client type '", name, b"'"].concat())),
    }
}

fn pause(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mode = argv.get(3).map(|word| word.to_ascii_uppercase());
    let mode = match (mode.as_deref(), argv.len()) {
        (None | Some(b"ALL"), 3 | 4) => PauseMode::All,
        (Some(b"WRITE"), 4) => PauseMode::Writes,
        (_, 4) => {
            return Err(ReplyError::fixed("ERR CLIENT PAUSE mode must be WRITE or ALL")).into();
        }
        _ => {
            let text =
                "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.";
            return Err(ReplyError::fixed(text)).into();
        }
    };
    let lasts = timeout(argv.get(2));
    lasts
        .map(|lasts| {
            node.front.clients.pause(mode, node.front.env.now(), lasts);
            Reply::Ok
        })
        .into()
}

/// Only ON is answered: the others begin with their own reply.
fn reply(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let word = argv.get(2).map(|word| word.to_ascii_uppercase());
    session.silence = match (word.as_deref(), session.silence) {
        (Some(b"ON"), _) => Silence::None,
        (Some(b"OFF"), _) | (Some(b"SKIP"), Silence::Always) => Silence::Always,
        (Some(b"SKIP"), _) => Silence::Next,
        _ => return Err(ReplyError::SYNTAX).into(),
    };
    LocalOutcome::Reply(Reply::Ok)
}

fn unpause(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.clients.unpause();
    LocalOutcome::Reply(Reply::Ok)
}
