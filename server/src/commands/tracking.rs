//! CLIENT subcommands about copies that a client keeps of what it has read. Table first; handlers below in the same order.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{Arity, CommandSpec, Family, Group, Keys, categories, flags};

use super::LocalHandler::{self, Plain};
use super::{Context, LocalOutcome};
use crate::client::login::PastLogin;
use crate::client::session::Session;
use crate::client::tracking_mode::{Asked, Mode};

type Result<T> = core::result::Result<T, ReplyError>;

const NO_TRACKING: ReplyError = ReplyError::fixed(
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
);
const TWO_CLIENTS: ReplyError =
    ReplyError::fixed("ERR A client can only redirect to a single other client");
const NO_CLIENT: ReplyError =
    ReplyError::fixed("ERR The client ID you want redirect to does not exist");
const ELSEWHERE: ReplyError = ReplyError::fixed(
    "ERR The client ID you want redirect to does not exist on this node: it is that of a connection to another node, and each node \
     tells its own connections alone. Open both connections to the same node",
);

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Connection,
    commands: &[
        CommandSpec {
            name: "CLIENT|CACHING",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(caching),
            summary: "Instructs the server whether to track the keys in the next request.",
            syntax: "YES | NO",
            since: "6.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|GETREDIR",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(getredir),
            summary: "Returns the client ID to which the connection's tracking notifications are redirected.",
            syntax: "",
            since: "6.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CLIENT|TRACKING",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(STALE | NO_MULTI),
            categories: categories!(CONNECTION),
            handler: Plain(tracking),
            summary: "Controls server-assisted client-side caching for the connection.",
            syntax: "ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            since: "6.0.0",
            complexity: "O(1). Some options may introduce additional complexity.",
        },
        CommandSpec {
            name: "CLIENT|TRACKINGINFO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(trackinginfo),
            summary: "Returns information about server-assisted client-side caching for the connection.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
    ],
};

fn caching(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let word = argv[2];
    let said = session.tracking.as_mut().ok_or(NO_TRACKING).and_then(|mode| mode.say_caching(word));
    said.map(|()| Reply::Ok).into()
}

/// Where a client is told, as it is shown: -1 if it does not track.
fn redirect(session: &Session) -> Reply<'static> {
    Reply::Int(session.tracking.as_ref().map_or(-1, |mode| mode.redirect as i64))
}

fn getredir(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(redirect(session))
}

fn tracking(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    const TRACKING_ON: &[&[u8]] = &[b"CLIENT", b"TRACKING", b"ON"];
    let old = session.tracking.as_deref();
    let new = asked(node, &argv[3..]).and_then(|asked| {
        match argv.get(2).map(|word| word.to_ascii_uppercase()).as_deref() {
            Some(b"ON") => Mode::changed(old, asked).map(Some),
            Some(b"OFF") => Ok(None),
            _ => Err(ReplyError::SYNTAX),
        }
    });
    new.map(|new| {
        node.front.set_tracking(session, new);
        session.tracking_login = session
            .tracking
            .is_some()
            .then(|| PastLogin::of(session, TRACKING_ON, node.view().log_time()));
        Reply::Ok
    })
    .into()
}

/// Options are looked at in any case, also by OFF.
fn asked(node: &Context<'_>, words: &[&[u8]]) -> Result<Asked> {
    let mut asked = Asked::default();
    let mut words = words.iter();
    while let Some(option) = words.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"BCAST" => asked.broadcast = true,
            b"OPTIN" => asked.opts.0 = true,
            b"OPTOUT" => asked.opts.1 = true,
            b"NOLOOP" => asked.no_loop = true,
            b"PREFIX" => {
                let prefix = words.next().ok_or(ReplyError::SYNTAX)?;
                asked.prefixes.push(prefix.to_vec());
            }
            b"REDIRECT" => {
                let id = words.next().ok_or(ReplyError::SYNTAX)?;
                if asked.redirect != 0 {
                    return Err(TWO_CLIENTS);
                }
                let id = parse_int(id).ok_or(ReplyError::NOT_AN_INTEGER)?;
                asked.redirect = u64::try_from(id).map_err(|_| NO_CLIENT)?;
                if node.front.clients.get(asked.redirect).is_none() {
                    let is_own =
                        asked.redirect == 0 || node.front.clients.is_own_id(asked.redirect);
                    return Err(if is_own { NO_CLIENT } else { ELSEWHERE });
                }
            }
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    Ok(asked)
}

fn trackinginfo(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let mode = session.tracking.as_deref();
    let flags = mode.map_or_else(|| vec!["off"], Mode::flags);
    let flags = flags.into_iter().map(|flag| Reply::bulk(flag.as_bytes())).collect();
    let prefixes = mode.into_iter().flat_map(|mode| mode.prefixes.iter().cloned());
    LocalOutcome::Reply(Reply::Map(vec![
        (Reply::bulk(b"flags"), Reply::Set(flags)),
        (Reply::bulk(b"redirect"), redirect(session)),
        (Reply::bulk(b"prefixes"), Reply::Array(prefixes.map(Reply::bulk_owned).collect())),
    ]))
}
