//! The XINFO subcommands, which describe a stream, its groups and their consumers. Test scripts:
//! tests/scripts/stream.

use alloc::vec;
use alloc::vec::Vec;

use super::groups::unknown_group;
use super::{ENTRY_BYTES, entry_replies, entry_reply, id_reply};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::commands::options::definition::fields;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup as Families, CommandSpec, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::txn::{Handler, View};
use crate::types::{Consumer, ConsumerGroup, PendingEntry, Stream, StreamId};

/// The default COUNT of XINFO STREAM FULL.
const FULL_DEFAULT_COUNT: usize = 10;
/// Reply memory reserved for the description of a group or consumer.
const DESCRIPTION_BYTES: usize = 640;

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XINFO|CONSUMERS",
            arity: Arity::Exactly(4),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(consumers),
            summary: "Describes each consumer of a group: its name, pending count and idle time.",
            syntax: "key group",
            since: "5.0.0",
            complexity: "O(N) for a group of N consumers",
        },
        CommandSpec {
            name: "XINFO|GROUPS",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(groups),
            summary: "Describes each group of a stream: its consumers, position and lag.",
            syntax: "key",
            since: "5.0.0",
            complexity: "O(N) for a stream with N groups",
        },
        CommandSpec {
            name: "XINFO|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(STREAM),
            handler: Handler::Read(help),
            summary: "Lists the subcommands of XINFO.",
            syntax: "",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XINFO|STREAM",
            arity: Arity::AtLeast(3),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(stream),
            summary: "Describes a stream. With FULL, also lists its entries, groups and consumers.",
            syntax: "key [FULL [COUNT count]]",
            since: "5.0.0",
            complexity: "O(1)",
        },
    ],
};

const HELP: [&str; 9] = [
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    List the group's consumers with their pending counts and idle times.",
    "GROUPS <key>",
    "    List the groups of <key> with their positions and lag.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe <key>. FULL adds its entries, groups and consumers.",
    "HELP",
    "    Show this list of subcommands.",
];

fn int(number: u64) -> Reply<'static> {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn int_or_nil(number: Option<u64>) -> Reply<'static> {
    number.map_or(Reply::Nil, int)
}

/// Skips the subcommand and looks up the stream, which must exist.
fn require_stream<'a>(view: &View<'a>, args: &mut Args<'_>) -> Result<&'a Stream> {
    args.bytes()?;
    view.get::<Stream>(args.bytes()?)?.ok_or(ReplyError::NO_SUCH_KEY)
}

fn consumers<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let argv = args.argv();
    let (metadata, name) = (&require_stream(view, &mut args)?.metadata, args.bytes()?);
    let group = metadata.group(name).ok_or_else(|| unknown_group(argv[2], name))?;
    let now = view.clock().0;
    let describe = |(name, consumer): (&'a [u8], Consumer)| {
        view.work().search(1);
        let inactive = consumer.active_at.map(|active| now.saturating_sub(active));
        fields(vec![
            ("name", Reply::bulk(name)),
            ("pending", Reply::Int(metadata.owned_count(&consumer) as i64)),
            ("idle", int(now.saturating_sub(consumer.seen_at))),
            ("inactive", inactive.map_or(Reply::Int(-1), int)),
        ])
    };
    Ok(Reply::Array(
        metadata
            .consumers(&group)
            .take_while(|_| view.budget().try_reserve(DESCRIPTION_BYTES))
            .map(describe)
            .collect(),
    ))
}

fn groups<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let stream = require_stream(view, &mut args)?;
    let describe = |(name, group): (Vec<u8>, ConsumerGroup)| {
        view.work().search(1);
        fields(vec![
            ("name", Reply::bulk_owned(name)),
            ("consumers", Reply::Int(stream.metadata.consumer_count(&group) as i64)),
            ("pending", Reply::Int(stream.metadata.pending_count(&group) as i64)),
            ("last-delivered-id", id_reply(group.last_delivered)),
            ("entries-read", int_or_nil(group.entries_read)),
            ("lag", stream.lag(&group).map_or(Reply::Nil, Reply::Int)),
        ])
    };
    Ok(Reply::Array(groups_within_budget(view, stream).map(describe).collect()))
}

/// Iterates over a stream's groups, stopping when their descriptions no longer fit in the budget.
fn groups_within_budget<'a>(
    view: &View<'a>,
    stream: &'a Stream,
) -> impl Iterator<Item = (Vec<u8>, ConsumerGroup)> + use<'a> {
    let budget = view.budget();
    stream
        .metadata
        .groups()
        .take_while(|(name, _)| budget.try_reserve(DESCRIPTION_BYTES + name.len()))
}

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.map(Reply::status).into()))
}

fn stream<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let stream = require_stream(view, &mut args)?;
    let syntax_error = || wrong_subcommand("XINFO", args.argv());
    let full = match &args.argv()[3..] {
        [] => None,
        [full, rest @ ..] if full.eq_ignore_ascii_case(b"FULL") => match rest {
            [] => Some(FULL_DEFAULT_COUNT),
            [option, count] if option.eq_ignore_ascii_case(b"COUNT") => {
                let count = parse_int(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
                Some(usize::try_from(count).unwrap_or(FULL_DEFAULT_COUNT))
            }
            _ => return Err(syntax_error()),
        },
        _ => return Err(syntax_error()),
    };
    let (header, first) = (stream.header(), stream.first());
    let nodes = stream.node_count() as i64;
    let mut info = vec![
        ("length", Reply::Int(stream.len() as i64)),
        ("radix-tree-keys", Reply::Int(nodes)),
        ("radix-tree-nodes", Reply::Int(nodes + 1)),
        ("last-generated-id", id_reply(header.last_id)),
        ("max-deleted-entry-id", id_reply(header.max_deleted_id)),
        ("entries-added", int(header.entries_added)),
        ("recorded-first-entry-id", id_reply(first.map_or(StreamId::MIN, |entry| entry.id))),
    ];
    let budget = view.budget();
    if let Some(count) = full {
        let count = if count == 0 { usize::MAX } else { count };
        let entries = entry_replies(stream.range(StreamId::MIN, StreamId::MAX).take(count), budget);
        let groups = groups_within_budget(view, stream);
        let groups = groups.map(|(name, group)| full_group(view, stream, name, &group, count));
        info.push(("entries", Reply::Array(entries)));
        info.push(("groups", Reply::Array(groups.collect())));
    } else {
        info.extend([
            ("groups", Reply::Int(stream.metadata.group_count() as i64)),
            ("first-entry", first.map_or(Reply::Nil, |entry| entry_reply(entry, budget))),
            ("last-entry", stream.last().map_or(Reply::Nil, |entry| entry_reply(entry, budget))),
        ]);
    }
    Ok(fields(info))
}

/// Describes a group with its pending entries and consumers.
fn full_group<'a>(
    view: &View<'a>,
    stream: &'a Stream,
    name: Vec<u8>,
    group: &ConsumerGroup,
    count: usize,
) -> Reply<'a> {
    let metadata = &stream.metadata;
    let pending = metadata.pending_from(group, StreamId::MIN).take(count);
    let pending = pending.take_while(|_| view.budget().try_reserve(ENTRY_BYTES)).map(|pending| {
        let owner = Reply::bulk(metadata.owner(group, &pending));
        let [id, at, deliveries] = delivery(view, &pending);
        Reply::Array([id, owner, at, deliveries].into())
    });
    let consumers =
        metadata.consumers(group).take_while(|_| view.budget().try_reserve(DESCRIPTION_BYTES));
    let consumers = consumers.map(|(name, consumer)| {
        view.work().search(1);
        let owned = metadata
            .owned(&consumer, StreamId::MIN)
            .take(count)
            .take_while(|_| view.budget().try_reserve(ENTRY_BYTES));
        let owned = owned.filter_map(|id| metadata.pending(group, id));
        let owned = owned.map(|pending| Reply::Array(delivery(view, &pending).into()));
        fields(vec![
            ("name", Reply::bulk(name)),
            ("seen-time", unix_time(view, consumer.seen_at)),
            ("active-time", consumer.active_at.map_or(Reply::Int(-1), |at| unix_time(view, at))),
            ("pel-count", Reply::Int(metadata.owned_count(&consumer) as i64)),
            ("pending", Reply::Array(owned.collect())),
        ])
    });
    let mut info = vec![
        ("name", Reply::bulk_owned(name)),
        ("last-delivered-id", id_reply(group.last_delivered)),
        ("entries-read", int_or_nil(group.entries_read)),
        ("lag", stream.lag(group).map_or(Reply::Nil, Reply::Int)),
        ("pel-count", Reply::Int(metadata.pending_count(group) as i64)),
    ];
    // Omit this field if it is 0, for compatibility with Redis 7.4, which has no released entries
    // and no such field.
    let released = Some(metadata.released_count(group)).filter(|count| *count > 0);
    info.extend(released.map(|count| ("nacked-count", int(count as u64))));
    info.push(("pending", Reply::Array(pending.collect())));
    info.push(("consumers", Reply::Array(consumers.collect())));
    fields(info)
}

fn delivery(view: &View<'_>, pending: &PendingEntry) -> [Reply<'static>; 3] {
    let at = if pending.is_released() {
        int(pending.delivered_at)
    } else {
        unix_time(view, pending.delivered_at)
    };
    [id_reply(pending.id), at, int(pending.deliveries)]
}

/// Converts a log time to a Unix time in milliseconds.
fn unix_time(view: &View<'_>, at: u64) -> Reply<'static> {
    int(view.wall_offset().to_wall(UnixMillis(at)))
}
