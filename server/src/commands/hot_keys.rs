//! `HOTKEYS`, with the syntax of Redis 8.6. A node always samples its lookups, and ranks keys by their
//! number. `START` therefore only begins a new sample, and `STOP` keeps a copy of it.

use std::time::Duration;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::replies::{integer, map};
use super::{Context, LocalOutcome};
use crate::client::session::Session;
use crate::replica::activity_window::{HotKeysSession, TimedActivity};

const DEFAULT_COUNT: usize = 10;
/// The most keys that a reply lists.
pub(super) const COUNT_MAX: usize = 64;

const GET: CommandSpec<LocalHandler> = CommandSpec {
    name: "HOTKEYS|GET",
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: flags!(ADMIN | NO_MULTI | NONDETERMINISTIC | REQUEST_SPECIAL | RESPONSE_SPECIAL),
    categories: categories!(),
    handler: Plain(|session, node, _| Ok(get(session, node))),
    summary: "Lists the keys that this node's clients have read most in the last five to ten minutes.",
    syntax: "",
    since: "8.6.0",
    complexity: "O(1)",
};

/// What the subcommands that change the sample have in common.
const CONTROL: CommandSpec<LocalHandler> =
    CommandSpec { flags: flags!(ADMIN | NO_MULTI | REQUEST_SPECIAL), ..GET };

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        GET,
        help("HOTKEYS|HELP", "8.6.1"),
        CommandSpec {
            name: "HOTKEYS|RESET",
            handler: Plain(start),
            summary: "Forgets the sampled reads and evictions, and the options of HOTKEYS START.",
            ..CONTROL
        },
        CommandSpec {
            name: "HOTKEYS|START",
            arity: Arity::AtLeast(2),
            handler: Plain(start),
            summary: "Begins a new sample. METRICS and SAMPLE have no effect, because keys are ranked by their reads.",
            syntax: "[METRICS count [CPU] [NET]] [COUNT count] [DURATION seconds] [SAMPLE rate]",
            ..CONTROL
        },
        CommandSpec {
            name: "HOTKEYS|STOP",
            handler: Plain(stop),
            summary: "Keeps the current result for HOTKEYS GET, until the next START or RESET.",
            ..CONTROL
        },
    ],
};

/// Leaves out the keys that the user may not read.
pub(super) fn read_filter<'a>(
    session: &Session,
    node: &'a Context<'_>,
) -> impl Fn(&[u8]) -> bool + use<'a> {
    let user = node.machine().users().get(session.login.name());
    move |key| user.is_some_and(|user| user.allows_reading(key))
}

fn get(session: &Session, node: &Context<'_>) -> Reply<'static> {
    let HotKeysSession { count, stopped, .. } = &node.replica.activity_window.session;
    let TimedActivity { activity, since, until } =
        stopped.clone().unwrap_or_else(|| node.replica.key_activity(node.front.env.now()));
    let may_list = read_filter(session, node);
    let keys = activity.hottest().into_iter().filter(|(_, name, _)| may_list(name));
    let keys = keys.take(count.unwrap_or(DEFAULT_COUNT));
    let keys = keys.flat_map(|(_, name, reads)| [Reply::bulk_owned(name), integer(reads)]);
    Reply::Array(vec![map([
        ("tracking-active", integer(stopped.is_none())),
        ("sample-ratio", integer(activity.events().map(|it| it.weight).fold(1, u64::max))),
        ("collection-start-time-unix-ms", integer(node.front.stats.activity.wall_us(since) / 1000)),
        ("collection-duration-ms", integer(until.saturating_sub(since).as_millis())),
        ("by-reads", Reply::Array(keys.collect())),
    ])])
}

fn start(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (now, mut session, mut rest) =
        (node.front.env.now(), HotKeysSession::default(), &argv[2..]);
    while let [option, value, others @ ..] = rest {
        let value = parse_int(value).and_then(|it| u32::try_from(it).ok());
        let value = value.ok_or(ReplyError::NOT_AN_INTEGER)? as usize;
        let is_metric =
            |it: &&[u8]| it.eq_ignore_ascii_case(b"CPU") || it.eq_ignore_ascii_case(b"NET");
        rest = others;
        match &*option.to_ascii_uppercase() {
            b"METRICS" if rest.get(..value).is_some_and(|it| it.iter().all(is_metric)) => {
                rest = &rest[value..];
            }
            b"COUNT" if (1..=COUNT_MAX).contains(&value) => session.count = Some(value),
            b"COUNT" => return Err(ReplyError::from_static("ERR COUNT must be between 1 and 64")),
            b"DURATION" => {
                session.stop_at = (value > 0).then(|| now + Duration::from_secs(value as u64));
            }
            b"SAMPLE" => {}
            _ => return Err(ReplyError::SYNTAX),
        }
    }
    if !rest.is_empty() {
        return Err(ReplyError::SYNTAX);
    }
    node.replica.restart_key_activity(now);
    node.replica.activity_window.session = session;
    Ok(Reply::Ok)
}

fn stop(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let current = node.replica.key_activity(node.front.env.now());
    let session = &mut node.replica.activity_window.session;
    session.stop_at = None;
    session.stopped.get_or_insert(current);
    Ok(Reply::Ok)
}
