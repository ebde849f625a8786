//! `INSPECT`: what the web console shows and no Redis command reports. Each subcommand has a
//! bounded cost, and reads this node's copy of the state without waiting for the leader.

use steadfast_console::escape;
use steadfast_core::acl::AclRequest;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::machine::ScannedKey;
use steadfast_core::machine::key_activity::PrefixUsage;
use steadfast_core::machine::shard::NOT_A_SHARD;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, KeyFlags, Keys, categories, flags,
};
use steadfast_status::{HotKey, PrefixRow, UsageReply};

use super::LocalHandler::{self, Plain};
use super::acl::check_permission;
use super::help::help;
use super::key_groups::{GroupId, KeyGroups};
use super::replies::{integer, map};
use super::{Context, LocalOutcome, hot_keys};
use crate::client::session::Session;
use crate::info::status::{shards_reply, status_reply};
use crate::replica::activity_window::TimedActivity;
use crate::stats::events::Event;
use crate::stats::timeline::Period;

/// The most keys that one call visits or returns.
const COUNT_MAX: u64 = 1000;
/// Longer key names are left out of the lists, so that a reply stays small.
const KEY_BYTES_MAX: usize = 1024;
/// How many waiters of a lock are listed, and how much of the value of each.
const LISTED_WAITERS_MAX: usize = 20;
const WAITER_BYTES_MAX: usize = 64;

const INVALID_COUNT: ReplyError = ReplyError::from_static("ERR count must be between 1 and 1000");

const AWAITED: CommandSpec<LocalHandler> = CommandSpec {
    name: "INSPECT|AWAITED",
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: flags!(ADMIN | NO_MULTI),
    categories: categories!(),
    handler: Plain(|session, node, argv| awaited(session, node, argv)),
    summary: "Lists the keys that have blocked clients or pending jobs, on any node.",
    syntax: "count",
    since: "0.1.0",
    complexity: "O(N) for N returned keys and pending jobs",
};

const KEY: CommandSpec<LocalHandler> = CommandSpec {
    name: "INSPECT|KEY",
    keys: Keys::at(2, KeyFlags::RO_ACCESS),
    handler: Plain(key),
    summary: "Reports a key's fencing token, waiters, pending jobs and dead-letter list.",
    syntax: "key",
    complexity: "O(N) for N pending jobs in all queues",
    ..AWAITED
};

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "INSPECT|ALLOWED",
            arity: Arity::AtLeast(3),
            // It needs no permission. The handler checks the login.
            flags: flags!(NO_AUTH | NO_MULTI),
            handler: Plain(|session, node, argv| allowed(session, node, argv)),
            summary: "Reports whether the connection's user may run a command, without running it.",
            syntax: "command [arg [arg ...]]",
            since: "0.3.0",
            complexity: "O(1)",
            ..AWAITED
        },
        AWAITED,
        CommandSpec {
            name: "INSPECT|EVENTS",
            arity: Arity::Exactly(2),
            handler: Plain(events),
            summary: "Lists the recent elections, snapshots and flushes that this node has seen.",
            syntax: "",
            complexity: "O(1)",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|GROUPS",
            arity: Arity::Exactly(5),
            handler: Plain(locks_and_queues),
            summary: "Iterates like SCAN, and counts lock-like keys, lists and streams in groups of \
                 similar keys.",
            syntax: "cursor count depth",
            complexity: "O(N) for N visited keys",
            ..AWAITED
        },
        help("INSPECT|HELP", "0.1.0"),
        KEY,
        CommandSpec {
            name: "INSPECT|LAG",
            arity: Arity::Exactly(2),
            handler: Plain(lag),
            summary: "Reports how many entries each node lacked when the leader was last asked, and \
                 asks the leader again.",
            syntax: "",
            complexity: "O(N) for N nodes",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|PREFIXES",
            arity: Arity::Exactly(6),
            handler: Plain(prefixes),
            summary: "Iterates like SCAN, and adds up the keys and their memory by prefix.",
            syntax: "cursor count prefix type",
            complexity: "O(N) for N visited keys",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|SAMPLES",
            handler: Plain(samples),
            summary: "Reports this node's load, latency and memory over the last minute or hour.",
            syntax: "<MINUTE | HOUR>",
            complexity: "O(1)",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|SCAN",
            arity: Arity::Exactly(5),
            handler: Plain(|session, node, argv| scan(session, node, argv)),
            summary: "Iterates like SCAN, but returns only lock-like keys, lists and streams.",
            syntax: "cursor pattern count",
            complexity: "O(N) for N visited keys",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|SHARDS",
            arity: Arity::Exactly(2),
            handler: Plain(shards),
            summary: "Reports this shard's name and definitions, and the slots and nodes of all shards, as JSON.",
            syntax: "",
            since: "0.2.0",
            complexity: "O(N) for N nodes and users",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|SLOTS",
            handler: Plain(slot_sizes),
            summary: "Estimates the bytes in each of some slots, beginning with the given one.",
            syntax: "first-slot",
            since: "0.2.0",
            complexity: "O(N) for N visited keys",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|STATUS",
            arity: Arity::Exactly(2),
            // Like INFO, it must work while the node does not serve.
            flags: flags!(STALE | NO_MULTI),
            categories: categories!(DANGEROUS),
            handler: Plain(|session, node, _| {
                Ok(Reply::bulk_owned(status_reply(node.view(), session).to_json()))
            }),
            summary: "Reports the state and the health problems of this node and its peers, as JSON.",
            syntax: "",
            since: "0.2.0",
            complexity: "O(N) for N nodes and users",
            ..AWAITED
        },
        CommandSpec {
            name: "INSPECT|USAGE",
            arity: Arity::Exactly(2),
            handler: Plain(|session, node, _| {
                Ok(Reply::bulk_owned(usage(session, node).to_json()))
            }),
            summary: "Reports the keys, memory, hits, misses and evictions by prefix, and the hottest keys, as JSON.",
            syntax: "",
            since: "0.3.0",
            complexity: "O(1)",
            ..AWAITED
        },
    ],
};

fn allowed(session: &Session, node: &Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (is_serving, login) = (node.front.lifecycle.is_serving(), &session.login);
    node.view().access().check_authenticated(is_serving, login.is_authenticated(), Flags::ADMIN)?;
    Ok(integer(matches!(check_permission(node, login.name(), &argv[2..]), Ok(Reply::Ok))))
}

fn usage(session: &Session, node: &Context<'_>) -> UsageReply {
    let TimedActivity { activity, since, until } = node.replica.key_activity(node.front.env.now());
    let may_list = hot_keys::read_filter(session, node);
    let row = |PrefixUsage { prefix, amounts: [keys, bytes, hits, misses, evictions] }| PrefixRow {
        prefix: escape(prefix),
        keys,
        bytes,
        hits,
        misses,
        evictions,
    };
    let (total, prefixes) = node.machine().prefix_usage(&activity, 0, &may_list);
    let hottest = activity.hottest().into_iter().filter(|(_, name, _)| may_list(name));
    let hottest = hottest.take(hot_keys::COUNT_MAX).map(|(db, name, reads)| HotKey {
        name: escape(name),
        db,
        reads,
    });
    let mut reply = UsageReply {
        milliseconds: until.saturating_sub(since).as_millis() as u64,
        total: row(total),
        prefixes: prefixes.into_iter().map(row).collect(),
        hottest: hottest.collect(),
    };
    reply.sort();
    reply
}

fn shards(session: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::bulk_owned(shards_reply(node.view(), session).ok_or(NOT_A_SHARD)?.to_json()))
}

fn slot_sizes(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    /// One call takes about a millisecond.
    const KEYS_MAX: usize = 20_000;
    let first = super::cluster::slot(argv, "ERR Invalid slot")? as u16;
    Ok(Reply::Array(node.machine().slot_sizes(first, KEYS_MAX).into_iter().map(integer).collect()))
}

fn awaited(
    session: &Session,
    node: &Context<'_>,
    argv: &[&[u8]],
) -> Result<Reply<'static>, ReplyError> {
    Ok(key_names(session, node, node.machine().awaited_keys(session.db, count(argv[2])?)))
}

fn events(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let describe = |(wall_ms, event)| {
        let (name, numbers) = match event {
            Event::Leader { node, term } => ("leader", vec![("node", node), ("term", term)]),
            Event::LeaderLost { node, term } => {
                ("leader-lost", vec![("node", node), ("term", term)])
            }
            Event::Snapshot { index } => ("snapshot", vec![("index", index)]),
            Event::Flush { index, keys, db, is_flushall } => (
                if is_flushall { "flushall" } else { "flushdb" },
                [("index", index), ("keys", keys)]
                    .into_iter()
                    .chain(db.map(|db| ("db", db)))
                    .collect(),
            ),
        };
        let numbers = numbers.into_iter().map(|(name, number)| (name, integer(number)));
        let common = [("event", Reply::bulk_owned(name)), ("time", integer(wall_ms))];
        map(common.into_iter().chain(numbers))
    };
    let events = node.front.stats.activity.events.recent();
    Ok(Reply::Array(events.into_iter().map(describe).collect()))
}

fn key(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let usage = node.machine().key_usage(session.db, argv[2]);
    let now = node.replica.log_time(&node.front.env);
    let line = node.machine().lock_waiters(session.db, argv[2]).take(LISTED_WAITERS_MAX);
    let line = line.map(|value| Reply::bulk_owned(&value[..value.len().min(WAITER_BYTES_MAX)]));
    Ok(map([
        ("type", Reply::bulk_owned(usage.type_name.map_or("none", |it| it.name()))),
        ("ttl", usage.expires_at.map_or(Reply::Nil, |at| integer(at.0.saturating_sub(now.0)))),
        ("token", usage.fencing_token.map_or(Reply::Nil, integer)),
        ("waiters", integer(usage.waiters)),
        ("pending", integer(usage.pending_jobs)),
        ("deadletter", usage.dead_letter.map_or(Reply::Nil, Reply::bulk_owned)),
        ("line", Reply::Array(line.collect())),
    ]))
}

/// Only the leader knows how far each member is. Replying with its previous answer keeps this
/// command from waiting when there is no leader.
fn lag(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.replica.raft(&node.front.env).query_match_indexes();
    let indexes = node.waits.match_indexes();
    let newest = indexes.iter().map(|(_, index)| *index).max().unwrap_or(0);
    // A new leader assumes index 0 for every member that has not responded to it yet.
    let known = indexes.iter().filter(|(_, index)| *index > 0);
    let lags = known.map(|(id, index)| (integer(*id), integer(newest - index)));
    Ok(Reply::Map(lags.collect()))
}

fn samples(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let period = match &argv[2].to_ascii_uppercase()[..] {
        b"MINUTE" => Period::Minute,
        b"HOUR" => Period::Hour,
        _ => return Err(ReplyError::SYNTAX),
    };
    let rows = node.front.stats.timeline.intervals(period, node.front.env.now());
    Ok(Reply::Array(rows.map(|row| Reply::Array(row.map(integer).into())).collect()))
}

fn locks_and_queues(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let depth = unsigned(argv[4]).ok_or(ReplyError::SYNTAX)? as usize;
    groups(session, node, argv, |key| GroupId::by_use(key, depth))
}

fn prefixes(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (parent, kind) = (argv[4], argv[5]);
    groups(session, node, argv, |key| {
        let has_type =
            kind.is_empty() || kind.eq_ignore_ascii_case(key.type_name.name().as_bytes());
        GroupId::by_prefix(key.name, parent).filter(|_| has_type)
    })
}

/// Runs one step of a scan, and adds each key to the group that `group_of` returns for it.
fn groups<'a>(
    session: &Session,
    node: &'a Context<'_>,
    argv: &[&[u8]],
    group_of: impl Fn(ScannedKey<'a>) -> Option<GroupId<'a>>,
) -> LocalOutcome {
    let (mut groups, may_list) = (KeyGroups::default(), key_filter(session, node));
    let next =
        node.machine().scan_keys(session.db, cursor(argv[2])?, count(argv[3])?, &mut |key| {
            if key.name.len() <= KEY_BYTES_MAX
                && let Some(id) = group_of(key).filter(|_| may_list(key.name))
            {
                groups.add(id, key);
            }
        });
    Ok(Reply::Array(vec![Reply::bulk_owned(next.to_string()), groups.into_reply()]))
}

fn scan(
    session: &Session,
    node: &Context<'_>,
    argv: &[&[u8]],
) -> Result<Reply<'static>, ReplyError> {
    let (cursor, pattern, count) = (cursor(argv[2])?, argv[3], count(argv[4])?);
    glob::check(pattern)?;
    // A queue that has only waiters or pending jobs has no key for the scan to find.
    let awaited_max = if cursor == 0 { COUNT_MAX as usize } else { 0 };
    let mut keys = node.machine().awaited_keys(session.db, awaited_max);
    keys.retain(|key| key.len() <= KEY_BYTES_MAX && glob::matches(pattern, key));
    keys.truncate(count);
    let next = node.machine().scan_keys(session.db, cursor, count, &mut |key| {
        if key.name.len() <= KEY_BYTES_MAX
            && GroupId::by_use(key, 0).is_some()
            && glob::matches(pattern, key.name)
        {
            keys.push(key.name);
        }
    });
    Ok(Reply::Array(vec![Reply::bulk_owned(next.to_string()), key_names(session, node, keys)]))
}

fn unsigned(argument: &[u8]) -> Option<u64> {
    str::from_utf8(argument).ok()?.parse().ok()
}

fn cursor(argument: &[u8]) -> Result<u64, ReplyError> {
    unsigned(argument).ok_or(ReplyError::from_static("ERR invalid cursor"))
}

fn count(argument: &[u8]) -> Result<usize, ReplyError> {
    let count = unsigned(argument).filter(|count| (1..=COUNT_MAX).contains(count));
    count.map(|count| count as usize).ok_or(INVALID_COUNT)
}

/// Leaves out the keys that the user may not inspect. Otherwise an open console would be denied each
/// of them at every refresh, and would push all other entries out of `ACL LOG`.
fn key_filter<'a>(session: &Session, node: &'a Context<'_>) -> impl Fn(&[u8]) -> bool + use<'a> {
    let user = node.machine().users().get(session.login.name());
    move |key| {
        user.is_some_and(|user| {
            user.check(&AclRequest::new(&KEY, &[b"INSPECT", b"KEY", key])).is_ok()
        })
    }
}

fn key_names(session: &Session, node: &Context<'_>, keys: Vec<&[u8]>) -> Reply<'static> {
    let may_list = key_filter(session, node);
    let listed = keys.into_iter().filter(|key| key.len() <= KEY_BYTES_MAX && may_list(key));
    Reply::Array(listed.map(Reply::bulk_owned).collect())
}
