//! XINFO: what there is to know of a stream, of its groups and of their consumers. Table first; handlers below in the same order. Scripts:
//! tests/scripts/stream.

use alloc::vec::Vec;

use super::groups::unknown_group;
use super::{ENTRY_BYTES, all_shown, show, shown};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group as Families, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::txn::{Handler, View};
use crate::types::{Consumer, Group, Id, Pending, Stream};

/// What FULL shows of each list if it is not told.
const SHOWN: usize = 10;
/// Bytes of a reply that describes a group or a consumer.
const ABOUT_BYTES: usize = 640;

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Families::Stream,
    commands: &[
        CommandSpec {
            name: "XINFO|CONSUMERS",
            arity: Arity::Exactly(4),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(consumers),
            summary: "Returns a list of the consumers in a consumer group.",
            syntax: "key group",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XINFO|GROUPS",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(groups),
            summary: "Returns a list of the consumer groups of a stream.",
            syntax: "key",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XINFO|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(STREAM),
            handler: Handler::Read(help),
            summary: "Returns helpful text about the different subcommands.",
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
            summary: "Returns information about a stream.",
            syntax: "key [FULL [COUNT count]]",
            since: "5.0.0",
            complexity: "O(1)",
        },
    ],
};

const HELP: [&str; 9] = [
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Print this help.",
];

type Fields<'a> = Vec<(Reply<'a>, Reply<'a>)>;

fn fields<'a, const N: usize>(fields: [(&'static str, Reply<'a>); N]) -> Fields<'a> {
    fields.into_iter().map(|(name, value)| (Reply::bulk(name.as_bytes()), value)).collect()
}

fn int(number: u64) -> Reply<'static> {
    Reply::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

fn perhaps(number: Option<u64>) -> Reply<'static> {
    number.map_or(Reply::Nil, int)
}

/// The stream of a subcommand, whose own word stands in front of the key.
fn found<'a>(view: &View<'a>, args: &mut Args<'_>) -> Result<&'a Stream> {
    args.bytes()?;
    view.get::<Stream>(args.bytes()?)?.ok_or(ReplyError::NO_SUCH_KEY)
}

fn consumers<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let argv = args.argv();
    let (ledger, name) = (&found(view, &mut args)?.ledger, args.bytes()?);
    let group = ledger.group(name).ok_or_else(|| unknown_group(argv[2], name))?;
    let now = view.clock().0;
    let about = |(name, consumer): (&'a [u8], Consumer)| {
        view.work().search(1);
        let inactive = consumer.active.map(|active| now.saturating_sub(active));
        Reply::Map(fields([
            ("name", Reply::bulk(name)),
            ("pending", Reply::Int(ledger.owned_count(&consumer) as i64)),
            ("idle", int(now.saturating_sub(consumer.seen))),
            ("inactive", inactive.map_or(Reply::Int(-1), int)),
        ]))
    };
    Ok(Reply::Array(
        ledger
            .consumers(&group)
            .take_while(|_| view.budget().admits(ABOUT_BYTES))
            .map(about)
            .collect(),
    ))
}

fn groups<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let stream = found(view, &mut args)?;
    let about = |(name, group): (Vec<u8>, Group)| {
        view.work().search(1);
        Reply::Map(fields([
            ("name", Reply::bulk_owned(name)),
            ("consumers", Reply::Int(stream.ledger.consumer_count(&group) as i64)),
            ("pending", Reply::Int(stream.ledger.pending_count(&group) as i64)),
            ("last-delivered-id", show(group.last)),
            ("entries-read", perhaps(group.read)),
            ("lag", stream.lag(&group).map_or(Reply::Nil, Reply::Int)),
        ]))
    };
    Ok(Reply::Array(groups_within_budget(view, stream).map(about).collect()))
}

/// The groups of a stream, as far as their descriptions fit into the budget.
fn groups_within_budget<'a>(
    view: &View<'a>,
    stream: &'a Stream,
) -> impl Iterator<Item = (Vec<u8>, Group)> + use<'a> {
    let budget = view.budget();
    stream.ledger.groups().take_while(|(name, _)| budget.admits(ABOUT_BYTES + name.len()))
}

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.map(Reply::status).into()))
}

fn stream<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let stream = found(view, &mut args)?;
    let wrong = || wrong_subcommand("XINFO", args.argv());
    let full = match &args.argv()[3..] {
        [] => None,
        [full, rest @ ..] if full.eq_ignore_ascii_case(b"FULL") => match rest {
            [] => Some(SHOWN),
            [word, count] if word.eq_ignore_ascii_case(b"COUNT") => {
                let count = parse_int(count).ok_or(ReplyError::NOT_AN_INTEGER)?;
                Some(usize::try_from(count).unwrap_or(SHOWN))
            }
            _ => return Err(wrong()),
        },
        _ => return Err(wrong()),
    };
    let (head, first) = (stream.head(), stream.first());
    let nodes = stream.node_count() as i64;
    let mut about = fields([
        ("length", Reply::Int(stream.len() as i64)),
        ("radix-tree-keys", Reply::Int(nodes)),
        ("radix-tree-nodes", Reply::Int(nodes + 1)),
        ("last-generated-id", show(head.last)),
        ("max-deleted-entry-id", show(head.deleted)),
        ("entries-added", int(head.added)),
        ("recorded-first-entry-id", show(first.map_or(Id::MIN, |entry| entry.id))),
    ]);
    about.extend(match full {
        None => fields([
            ("groups", Reply::Int(stream.ledger.group_count() as i64)),
            ("first-entry", first.map_or(Reply::Nil, |entry| shown(entry, view.budget()))),
            ("last-entry", stream.last().map_or(Reply::Nil, |entry| shown(entry, view.budget()))),
        ]),
        Some(count) => {
            let count = if count == 0 { usize::MAX } else { count };
            let entries = all_shown(stream.range(Id::MIN, Id::MAX).take(count), view.budget());
            let groups = groups_within_budget(view, stream);
            let groups = groups.map(|(name, group)| full_group(view, stream, name, &group, count));
            fields([("entries", Reply::Array(entries)), ("groups", Reply::Array(groups.collect()))])
        }
    });
    Ok(Reply::Map(about))
}

/// A group with what is pending, and with whom.
fn full_group<'a>(
    view: &View<'a>,
    stream: &'a Stream,
    name: Vec<u8>,
    group: &Group,
    count: usize,
) -> Reply<'a> {
    let ledger = &stream.ledger;
    let pending = ledger.pending_from(group, Id::MIN).take(count);
    let pending = pending.take_while(|_| view.budget().admits(ENTRY_BYTES)).map(|pending| {
        let owner = Reply::bulk(ledger.owner(group, &pending));
        let [id, at, times] = delivery(view, &pending);
        Reply::Array([id, owner, at, times].into())
    });
    let consumers = ledger.consumers(group).take_while(|_| view.budget().admits(ABOUT_BYTES));
    let consumers = consumers.map(|(name, consumer)| {
        view.work().search(1);
        let owned = ledger
            .owned(&consumer, Id::MIN)
            .take(count)
            .take_while(|_| view.budget().admits(ENTRY_BYTES));
        let owned = owned.filter_map(|id| ledger.pending(group, id));
        let owned = owned.map(|pending| Reply::Array(delivery(view, &pending).into()));
        Reply::Map(fields([
            ("name", Reply::bulk(name)),
            ("seen-time", date(view, consumer.seen)),
            ("active-time", consumer.active.map_or(Reply::Int(-1), |at| date(view, at))),
            ("pel-count", Reply::Int(ledger.owned_count(&consumer) as i64)),
            ("pending", Reply::Array(owned.collect())),
        ]))
    });
    let mut about = fields([
        ("name", Reply::bulk_owned(name)),
        ("last-delivered-id", show(group.last)),
        ("entries-read", perhaps(group.read)),
        ("lag", stream.lag(group).map_or(Reply::Nil, Reply::Int)),
        ("pel-count", Reply::Int(ledger.pending_count(group) as i64)),
    ]);
    // Redis 7.4 knows no such entries, nor this field.
    let given_back = Some(ledger.given_back_count(group)).filter(|count| *count > 0);
    about.extend(
        given_back.into_iter().flat_map(|count| fields([("nacked-count", int(count as u64))])),
    );
    about.extend(fields([
        ("pending", Reply::Array(pending.collect())),
        ("consumers", Reply::Array(consumers.collect())),
    ]));
    Reply::Map(about)
}

fn delivery(view: &View<'_>, pending: &Pending) -> [Reply<'static>; 3] {
    let at = if pending.is_given_back() { int(pending.at) } else { date(view, pending.at) };
    [show(pending.id), at, int(pending.deliveries)]
}

/// An instant of log time as a Unix time.
fn date(view: &View<'_>, at: u64) -> Reply<'static> {
    int(view.wall_offset().to_wall(UnixMillis(at)))
}
