//! CLIENT subcommands for client-side caching.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::replies::map;
use super::{Context, LocalOutcome};
use crate::client::login::PastLogin;
use crate::client::session::Session;
use crate::client::tracking_mode::{TrackingMode, TrackingOptions};

type Result<T> = core::result::Result<T, ReplyError>;

const NO_TRACKING: ReplyError = ReplyError::from_static(
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
);
const MULTIPLE_REDIRECTS: ReplyError =
    ReplyError::from_static("ERR A client can only redirect to a single other client");
const NO_SUCH_REDIRECT_CLIENT: ReplyError =
    ReplyError::from_static("ERR The client ID you want redirect to does not exist");
const REDIRECT_CLIENT_ON_OTHER_NODE: ReplyError = ReplyError::from_static(
    "ERR The client ID you want redirect to does not exist on this node: it belongs to a \
     connection to another node, and a node sends invalidations only to its own clients. Open \
     both connections to the same node",
);

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Connection,
    commands: &[
        CommandSpec {
            name: "CLIENT|CACHING",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: LocalHandler::Caching(caching),
            summary: "Overrides whether the next command's keys are tracked. Requires OPTIN or OPTOUT \
                 mode.",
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
            summary: "Returns the ID of the client that receives this connection's invalidation \
                 messages.",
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
            summary: "Turns invalidation messages for client-side caching on or off.",
            syntax: "<ON | OFF> [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            since: "6.0.0",
            complexity: "O(1), plus the cost of checking any prefixes",
        },
        CommandSpec {
            name: "CLIENT|TRACKINGINFO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(trackinginfo),
            summary: "Returns this connection's tracking flags, redirect target and prefixes.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
    ],
};

fn caching(session: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    session.tracking.as_mut().ok_or(NO_TRACKING)?.set_caching(argv[2])?;
    Ok(Reply::Ok)
}

/// Returns the id of the client that receives the invalidations: 0 without a redirect, and -1 if
/// tracking is off.
fn redirect(session: &Session) -> Reply<'static> {
    Reply::Int(session.tracking.as_ref().map_or(-1, |mode| mode.redirect as i64))
}

fn getredir(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(redirect(session))
}

fn tracking(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    const TRACKING_ON: &[&[u8]] = &[b"CLIENT", b"TRACKING", b"ON"];
    let options = tracking_options(node, &argv[3..])?;
    let mode = match argv[2].to_ascii_uppercase().as_slice() {
        b"ON" => Some(TrackingMode::with_options(session.tracking.as_deref(), options)?),
        b"OFF" => None,
        _ => return Err(ReplyError::SYNTAX),
    };
    node.front.set_tracking(session, mode);
    let login = || PastLogin::new(&session.login, TRACKING_ON, node.view().log_time());
    session.tracking_login = session.tracking.is_some().then(login);
    Ok(Reply::Ok)
}

/// Parses the options of CLIENT TRACKING. They are validated even with OFF.
fn tracking_options(node: &Context<'_>, args: &[&[u8]]) -> Result<TrackingOptions> {
    let mut tracking_options = TrackingOptions::default();
    let mut remaining = args.iter();
    while let Some(option) = remaining.next() {
        match option.to_ascii_uppercase().as_slice() {
            b"BCAST" => tracking_options.broadcast = true,
            b"OPTIN" => tracking_options.opts.0 = true,
            b"OPTOUT" => tracking_options.opts.1 = true,
            b"NOLOOP" => tracking_options.no_loop = true,
            b"PREFIX" => {
                let prefix = remaining.next().ok_or(ReplyError::SYNTAX)?;
                tracking_options.prefixes.push(prefix.to_vec());
            }
            b"REDIRECT" => {
                let id = remaining.next().ok_or(ReplyError::SYNTAX)?;
                if tracking_options.redirect != 0 {
                    return Err(MULTIPLE_REDIRECTS);
                }
                let id = parse_int(id).ok_or(ReplyError::NOT_AN_INTEGER)?;
                tracking_options.redirect =
                    u64::try_from(id).map_err(|_| NO_SUCH_REDIRECT_CLIENT)?;
                if node.front.clients.get(tracking_options.redirect).is_none() {
                    let is_local = tracking_options.redirect == 0
                        || node.front.clients.is_local_id(tracking_options.redirect);
                    return Err(if is_local {
                        NO_SUCH_REDIRECT_CLIENT
                    } else {
                        REDIRECT_CLIENT_ON_OTHER_NODE
                    });
                }
            }
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    Ok(tracking_options)
}

fn trackinginfo(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let mode = session.tracking.as_deref();
    let flags = mode.map_or_else(|| vec!["off"], TrackingMode::flags);
    let flags = flags.into_iter().map(|flag| Reply::bulk(flag.as_bytes())).collect();
    let prefixes = mode.into_iter().flat_map(|mode| mode.prefixes.iter().cloned());
    Ok(map([
        ("flags", Reply::Set(flags)),
        ("redirect", redirect(session)),
        ("prefixes", Reply::Array(prefixes.map(Reply::bulk_owned).collect())),
    ]))
}
