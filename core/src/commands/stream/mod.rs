//! Commands on streams. Here are those on entries, table first, handlers below in the same order; beside it those that read what comes
//! (`read`), that share it among consumers (`groups`, `nack`), and that tell of it (`info`). Scripts: tests/scripts/stream.

pub(super) mod delete;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod nack;
pub(super) mod read;
mod trim;

use alloc::vec::Vec;

use trim::{AskedId, Options};

use crate::base::budget::{Budget, REPLY_BYTES};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::state::notify::Class;
use crate::txn::{Handler, Txn, View};
use crate::types::{Entry, Id, Stream};

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Stream,
    commands: &[
        CommandSpec {
            name: "XADD",
            arity: Arity::AtLeast(5),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM | FAST | NONDETERMINISTIC),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xadd),
            summary: "Appends a new message to a stream. Creates the key if it doesn't exist.",
            syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
            since: "5.0.0",
            complexity: "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
        },
        CommandSpec {
            name: "XDEL",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xdel),
            summary: "Returns the number of messages after removing them from a stream.",
            syntax: "key id [id ...]",
            since: "5.0.0",
            complexity: "O(1) for each single item to delete in the stream, regardless of the stream size.",
        },
        CommandSpec {
            name: "XLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xlen),
            summary: "Return the number of messages in a stream.",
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
            summary: "Returns the messages from a stream within a range of IDs.",
            syntax: "key start end [COUNT count]",
            since: "5.0.0",
            complexity: "O(N) with N being the number of elements being returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
        },
        CommandSpec {
            name: "XREVRANGE",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STREAM),
            handler: Handler::Read(xrevrange),
            summary: "Returns the messages from a stream within a range of IDs in reverse order.",
            syntax: "key end start [COUNT count]",
            since: "5.0.0",
            complexity: "O(N) with N being the number of elements returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
        },
        CommandSpec {
            name: "XSETID",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM | FAST),
            categories: categories!(WRITE | STREAM),
            handler: Handler::Write(xsetid),
            summary: "An internal command for replicating stream values.",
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
            summary: "Deletes messages from the beginning of a stream.",
            syntax: "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
            since: "5.0.0",
            complexity: "O(N), with N being the number of evicted entries. Constant times are very small however, since entries are organized in macro nodes containing multiple entries that can be released with a single deallocation.",
        },
    ],
};

/// Bytes of a reply for an entry or a pending id, without its fields.
const ENTRY_BYTES: usize = 8 * REPLY_BYTES;
/// Places in the ledger that change when a pending id is delivered again or is removed.
const PENDING_EDITS: usize = 3;

const INVALID_ID: ReplyError =
    ReplyError::fixed("ERR Invalid stream ID specified as stream command argument");

/// What a group is missed by that is not there, or whose key is not.
fn no_group(key: &[u8], group: &[u8], behind: &str) -> ReplyError {
    let text = [b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"].concat();
    ReplyError::made([&text, behind.as_bytes()].concat())
}

/// An id, of which the number behind the milliseconds may be missing.
fn id(word: &[u8]) -> Result<Id> {
    Id::parse(word, 0).ok_or(INVALID_ID)
}

fn ids(words: &[&[u8]]) -> Result<Vec<Id>> {
    words.iter().map(|word| id(word)).collect()
}

/// The start of a range.
fn start(word: &[u8]) -> Result<Id> {
    match word {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        [b'(', word @ ..] if !word.is_empty() => {
            id(word)?.next().ok_or(ReplyError::fixed("ERR invalid start ID for the interval"))
        }
        _ => id(word),
    }
}

/// The end of a range.
fn end(word: &[u8]) -> Result<Id> {
    let last = |word| Id::parse(word, u64::MAX).ok_or(INVALID_ID);
    match word {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        [b'(', word @ ..] if !word.is_empty() => {
            last(word)?.before().ok_or(ReplyError::fixed("ERR invalid end ID for the interval"))
        }
        _ => last(word),
    }
}

fn show(id: Id) -> Reply<'static> {
    Reply::bulk_owned(id.show())
}

/// An entry as its id, and as its fields with their values.
/// Stops early if the budget is exceeded.
fn parts<'a>(entry: Entry<'a>, budget: &Budget) -> [Reply<'a>; 2] {
    budget.admits(ENTRY_BYTES);
    // Values that are stored as integers are printed, which takes an allocation each.
    let fields = entry.fields().take_while(|_| budget.admits(3 * REPLY_BYTES));
    let words = fields.flat_map(|(name, value)| [Reply::Bulk(name), Reply::Bulk(value)]);
    [show(entry.id), Reply::Array(words.collect())]
}

/// The same as an array.
fn shown<'a>(entry: Entry<'a>, budget: &Budget) -> Reply<'a> {
    Reply::Array(parts(entry, budget).into())
}

/// Entries as elements of a reply. Stops early if the budget is exceeded.
fn all_shown<'a>(entries: impl Iterator<Item = Entry<'a>>, budget: &Budget) -> Vec<Reply<'a>> {
    budget.collect(entries.map(|entry| shown(entry, budget)))
}

fn xadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let nodes = tx.settings().stream_node_limits();
    let (options, asked) = Options::of_add(&mut args, nodes)?;
    let words = args.rest();
    let Some(asked) = asked.filter(|_| !words.is_empty() && words.len().is_multiple_of(2)) else {
        return Err(wrong_arity("xadd"));
    };
    if asked == AskedId::Whole(Id::MIN) {
        return Err(ReplyError::fixed("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let stream = tx.get::<Stream>(key)?;
    if stream.is_none() && options.only_existing {
        return Ok(Reply::Nil);
    }
    let last = stream.map_or(Id::MIN, |stream| stream.head().last);
    if last == Id::MAX {
        let text = "ERR The stream has exhausted the last possible ID, unable to add more items";
        return Err(ReplyError::fixed(text));
    }
    let id = asked.behind(last, tx.present().wall_ms()).ok_or(ReplyError::fixed(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))?;
    let groups = options.groups(&tx.view(), stream, Some(id))?;
    let trimmed = tx.edit::<Stream, _>(key, "xadd", |stream| {
        stream.add(id, words, nodes);
        (options.trim(stream, &groups), true)
    })?;
    if trimmed > 0 {
        tx.notify(Class::Stream, "xtrim", key);
    }
    tx.wake(key);
    Ok(show(id))
}

fn xdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    if tx.get::<Stream>(key)?.is_none() {
        return Ok(Reply::Int(0));
    }
    let ids = ids(args.rest())?;
    tx.expect_edits(4 * ids.len()); // the leaves of a stream are four times as large as usual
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
    let (from, to) = (start(args.bytes()?)?, end(args.bytes()?)?);
    range(view, args, key, |stream, count| {
        all_shown(stream.range(from, to).take(count), view.budget())
    })
}

fn xrevrange<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let (to, from) = (args.bytes()?, start(args.bytes()?)?);
    let to = end(to)?;
    range(view, args, key, |stream, count| {
        all_shown(stream.range_back(from, to).take(count), view.budget())
    })
}

/// The entries that `read` takes of a stream, as many as COUNT says.
fn range<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    key: &[u8],
    read: impl FnOnce(&'a Stream, usize) -> Vec<Reply<'a>>,
) -> Result<Reply<'a>> {
    let mut count = usize::MAX;
    while args.has_more() {
        if !args.eat("COUNT") {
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
    let refusal = |text| Err(ReplyError::fixed(text));
    let (key, last) = (args.bytes()?, id(args.bytes()?)?);
    let (mut added, mut deleted) = (None, Id::MIN);
    while args.has_more() {
        if args.left() > 1 && args.eat("ENTRIESADDED") {
            let Ok(count) = u64::try_from(args.int()?) else {
                return refusal("ERR entries_added must be positive");
            };
            added = Some(count);
        } else if args.left() > 1 && args.eat("MAXDELETEDID") {
            deleted = id(args.bytes()?)?;
            if last < deleted {
                return refusal(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    let stream = tx.get::<Stream>(key)?.ok_or(ReplyError::NO_SUCH_KEY)?;
    let mut head = stream.head();
    if last < head.deleted {
        return refusal(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        );
    }
    if stream.last().is_some_and(|entry| last < entry.id) {
        return refusal(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        );
    }
    if added.is_some_and(|added| stream.len() as u64 > added) {
        return refusal(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    head.last = last;
    head.added = added.unwrap_or(head.added);
    if deleted != Id::MIN {
        head.deleted = deleted;
    }
    tx.edit::<Stream, _>(key, "xsetid", |stream| (stream.set_head(head), true))?;
    Ok(Reply::Ok)
}

fn xtrim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let options = Options::of_trim(&mut args, tx.settings().stream_node_limits())?;
    let Some(stream) = tx.get::<Stream>(key)? else { return Ok(Reply::Int(0)) };
    let groups = options.groups(&tx.view(), Some(stream), None)?;
    let trimmed = tx.edit::<Stream, _>(key, "xtrim", |stream| {
        let trimmed = options.trim(stream, &groups);
        (trimmed, trimmed > 0)
    })?;
    Ok(Reply::Int(trimmed as i64))
}
