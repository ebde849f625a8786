//! Stream commands. Test scripts: tests/scripts/stream.
//!
//! This module adds, deletes and lists entries. `read` has the blocking reads, `groups` and `nack`
//! have the consumer group commands, and `info` has XINFO.

pub(super) mod delete;
pub(super) mod feed;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod nack;
pub(super) mod read;
mod trim;

use alloc::vec::Vec;

use trim::{RequestedId, TrimOptions};

use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::state::notify::EventClass;
use crate::txn::{Handler, Txn, View};
use crate::types::{ConsumerGroup, Stream, StreamEntry, StreamId};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Stream,
    commands: &[
        CommandSpec {
            name: "XADD",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM | FAST | NONDETERMINISTIC),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xadd),
            summary: "Adds an entry at the end of a stream, optionally trimming old entries.",
            syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
            since: "5.0.0",
            complexity: "O(1), plus O(N) to trim N entries",
        },
        CommandSpec {
            name: "XDEL",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xdel),
            summary: "Removes stream entries by ID and returns how many existed.",
            syntax: "key id [id ...]",
            since: "5.0.0",
            complexity: "O(1) per ID",
        },
        CommandSpec {
            name: "XLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xlen),
            summary: "Counts the entries in a stream.",
            syntax: "key",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XRANGE",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xrange),
            summary: "Reads the stream entries between two IDs, oldest first.",
            syntax: "key start end [COUNT count]",
            since: "5.0.0",
            complexity: "O(N) to return N entries",
        },
        CommandSpec {
            name: "XREVRANGE",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xrevrange),
            summary: "Reads the stream entries between two IDs, newest first.",
            syntax: "key end start [COUNT count]",
            since: "5.0.0",
            complexity: "O(N) to return N entries",
        },
        CommandSpec {
            name: "XSETID",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM | FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xsetid),
            summary: "Overwrites a stream's last ID and related counters.",
            syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "XTRIM",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xtrim),
            summary: "Drops the oldest entries of a stream, down to a maximum length or a minimum ID.",
            syntax: "key <<MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]>",
            since: "5.0.0",
            complexity: "O(N) to remove N entries",
        },
    ],
};

/// Reply memory reserved for an entry or pending ID, excluding its fields.
const ENTRY_BYTES: usize = 8 * REPLY_BYTES;
/// The number of edits to the stream metadata when a pending ID is redelivered or removed.
const PENDING_EDITS: usize = 3;

const INVALID_ID: ReplyError =
    ReplyError::from_static("ERR Invalid stream ID specified as stream command argument");

/// Builds the error for a missing key or group.
fn no_group(key: &[u8], group: &[u8], suffix: &str) -> ReplyError {
    let text = [b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"].concat();
    ReplyError::new([&text, suffix.as_bytes()].concat())
}

/// Returns the stream at `key` and its group `name`, or an error if either does not exist.
fn stream_and_group<'a>(
    view: &View<'a>,
    key: &[u8],
    name: &[u8],
) -> Result<(&'a Stream, ConsumerGroup)> {
    let stream = view.get::<Stream>(key)?;
    let group = stream.and_then(|stream| stream.metadata.group(name));
    stream.zip(group).ok_or_else(|| no_group(key, name, ""))
}

/// Parses an ID. The sequence number defaults to 0.
fn parse_id(arg: &[u8]) -> Result<StreamId> {
    StreamId::parse(arg, 0).ok_or(INVALID_ID)
}

fn parse_ids(id_args: &[&[u8]]) -> Result<Vec<StreamId>> {
    id_args.iter().map(|arg| parse_id(arg)).collect()
}

/// Parses the start of an ID range and returns an inclusive bound.
fn parse_range_start(arg: &[u8]) -> Result<StreamId> {
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', bound @ ..] if !bound.is_empty() => parse_id(bound)?
            .successor()
            .ok_or(ReplyError::from_static("ERR invalid start ID for the interval")),
        _ => parse_id(arg),
    }
}

/// Parses the end of an ID range and returns an inclusive bound.
fn parse_range_end(arg: &[u8]) -> Result<StreamId> {
    let last = |bound| StreamId::parse(bound, u64::MAX).ok_or(INVALID_ID);
    match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', bound @ ..] if !bound.is_empty() => last(bound)?
            .predecessor()
            .ok_or(ReplyError::from_static("ERR invalid end ID for the interval")),
        _ => last(arg),
    }
}

fn id_reply(id: StreamId) -> Reply<'static> {
    Reply::bulk_owned(id.to_text())
}

/// Returns the replies for an entry's ID and for its fields and values. Stops early if the budget
/// is exceeded.
fn entry_parts<'a>(entry: StreamEntry<'a>, budget: &Budget) -> [Reply<'a>; 2] {
    budget.try_reserve(ENTRY_BYTES);
    // Formatting a value that is stored as an integer needs an extra allocation.
    let fields = entry.fields().take_while(|_| budget.try_reserve(3 * REPLY_BYTES));
    let fields_and_values =
        fields.flat_map(|(name, value)| [Reply::Bulk(name), Reply::Bulk(value)]);
    [id_reply(entry.id), Reply::Array(fields_and_values.collect())]
}

/// Returns an entry as an array of its ID and its fields.
fn entry_reply<'a>(entry: StreamEntry<'a>, budget: &Budget) -> Reply<'a> {
    Reply::Array(entry_parts(entry, budget).into())
}

/// Returns a reply for each entry. Stops early if the budget is exceeded.
fn entry_replies<'a>(
    entries: impl Iterator<Item = StreamEntry<'a>>,
    budget: &Budget,
) -> Vec<Reply<'a>> {
    budget.collect(entries.map(|entry| entry_reply(entry, budget)))
}

fn xadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let node_limits = tx.settings().stream_node_limits();
    let (options, requested_id) = TrimOptions::parse_xadd(&mut args, node_limits)?;
    let fields_and_values = args.rest();
    let Some(id_arg) = requested_id
        .filter(|_| !fields_and_values.is_empty() && fields_and_values.len().is_multiple_of(2))
    else {
        return Err(wrong_arity("xadd"));
    };
    if id_arg == RequestedId::Explicit(StreamId::MIN) {
        return Err(ReplyError::from_static(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let stream = tx.get::<Stream>(key)?;
    if stream.is_none() && options.only_existing {
        return Ok(Reply::Nil);
    }
    let last = stream.map_or(StreamId::MIN, |stream| stream.header().last_id);
    if last == StreamId::MAX {
        let text = "ERR The stream has exhausted the last possible ID, unable to add more items";
        return Err(ReplyError::from_static(text));
    }
    let id =
        id_arg.resolve(last, tx.now_with_offset().wall_ms()).ok_or(ReplyError::from_static(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))?;
    let groups = options.groups(&tx.view(), stream, Some(id))?;
    let trimmed = tx.edit::<Stream, _>(key, "xadd", |stream| {
        stream.add(id, fields_and_values, node_limits);
        (options.trim(stream, &groups), true)
    })?;
    if trimmed > 0 {
        tx.notify(EventClass::Stream, "xtrim", key);
    }
    tx.wake(key);
    Ok(id_reply(id))
}

fn xdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    if tx.get::<Stream>(key)?.is_none() {
        return Ok(Reply::Int(0));
    }
    let ids = parse_ids(args.rest())?;
    tx.expect_edits(4 * ids.len()); // stream leaves are four times the usual size
    let count = tx.edit::<Stream, _>(key, "xdel", |stream| {
        let count = ids.into_iter().filter(|id| stream.delete(*id)).count();
        (count, count > 0)
    })?;
    Ok(Reply::Int(count as i64))
}

fn xlen<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.get::<Stream>(args.bytes()?)?.map_or(0, |stream| stream.len() as i64)))
}

fn xrange<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let (from, to) = (parse_range_start(args.bytes()?)?, parse_range_end(args.bytes()?)?);
    range_reply(view, args, key, |stream, count| {
        entry_replies(stream.range(from, to).take(count), view.budget())
    })
}

fn xrevrange<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let (to, from) = (args.bytes()?, parse_range_start(args.bytes()?)?);
    let to = parse_range_end(to)?;
    range_reply(view, args, key, |stream, count| {
        entry_replies(stream.range_rev(from, to).take(count), view.budget())
    })
}

/// Parses COUNT and replies with the entries that `read` returns.
fn range_reply<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    key: &[u8],
    read: impl FnOnce(&'a Stream, usize) -> Vec<Reply<'a>>,
) -> Result<Reply<'a>> {
    let mut count = usize::MAX;
    while args.has_more() {
        if !args.consume("COUNT") {
            return Err(ReplyError::SYNTAX);
        }
        count = usize::try_from(args.int()?).unwrap_or(0);
    }
    Ok(match view.get::<Stream>(key)? {
        None => Reply::Array(Vec::new()),
        Some(_) if count == 0 => Reply::NilArray,
        Some(stream) => Reply::Array(read(stream, count)),
    })
}

fn xsetid(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let error = |text| Err(ReplyError::from_static(text));
    let (key, last) = (args.bytes()?, parse_id(args.bytes()?)?);
    let (mut added, mut deleted) = (None, StreamId::MIN);
    while args.has_more() {
        if args.remaining() > 1 && args.consume("ENTRIESADDED") {
            let Ok(count) = u64::try_from(args.int()?) else {
                return error("ERR entries_added must be positive");
            };
            added = Some(count);
        } else if args.remaining() > 1 && args.consume("MAXDELETEDID") {
            deleted = parse_id(args.bytes()?)?;
            if last < deleted {
                return error(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    let stream = tx.get::<Stream>(key)?.ok_or(ReplyError::NO_SUCH_KEY)?;
    let mut header = stream.header();
    if last < header.max_deleted_id {
        return error(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        );
    }
    if stream.last().is_some_and(|entry| last < entry.id) {
        return error("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    if added.is_some_and(|added| stream.len() as u64 > added) {
        return error(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    header.last_id = last;
    header.entries_added = added.unwrap_or(header.entries_added);
    if deleted != StreamId::MIN {
        header.max_deleted_id = deleted;
    }
    tx.edit::<Stream, _>(key, "xsetid", |stream| (stream.set_header(header), true))?;
    Ok(Reply::Ok)
}

fn xtrim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let options = TrimOptions::parse_xtrim(&mut args, tx.settings().stream_node_limits())?;
    let Some(stream) = tx.get::<Stream>(key)? else { return Ok(Reply::Int(0)) };
    let groups = options.groups(&tx.view(), Some(stream), None)?;
    let trimmed = tx.edit::<Stream, _>(key, "xtrim", |stream| {
        let trimmed = options.trim(stream, &groups);
        (trimmed, trimmed > 0)
    })?;
    Ok(Reply::Int(trimmed as i64))
}
