//! Non-blocking list commands. Test scripts: tests/scripts/list.
//!
//! `pop_one`, `pop_many` and `move_one` do no argument parsing, so that the blocking commands can
//! reuse them. BLMOVEM can wait for a non-empty list to grow, so every command that adds an element
//! must wake the key's waiters.

pub(super) mod blocking;
pub(super) mod multi_move;
pub(super) mod queue;

use alloc::vec::Vec;

use super::options::count::{MultiPop, at_least, pop_count, rank_range, signed_count};
use super::options::no_op::{nothing_to_move, nothing_to_pop};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::state::notify::EventClass;
use crate::txn::{Handler, Txn, View};
use crate::types::{List, ListEnd};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::List,
    commands: &[
        CommandSpec {
            name: "LINDEX",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | LIST),
            handler: Handler::Read(lindex),
            summary: "Reads the list element at a given position.",
            syntax: "key index",
            since: "1.0.0",
            complexity: "O(log N) for a list of N elements",
        },
        CommandSpec {
            name: "LINSERT",
            arity: Arity::Exactly(5),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(linsert),
            summary: "Adds an element next to the first occurrence of a pivot value in a list.",
            syntax: "key <BEFORE | AFTER> pivot element",
            since: "2.2.0",
            complexity: "O(N) for a list of N elements",
        },
        CommandSpec {
            name: "LLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | LIST),
            handler: Handler::Read(llen),
            summary: "Counts the elements in a list.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LMOVE",
            arity: Arity::Exactly(5),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lmove),
            summary: "Atomically moves an element from either end of one list to either end of another.",
            syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT>",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LMPOP",
            arity: Arity::AtLeast(4),
            keys: Keys::Counted { at: 1, flags: KeyFlags::RW_ACCESS_DELETE },
            flags: flags!(),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lmpop),
            summary: "Pops elements from the first non-empty list among the given keys.",
            syntax: "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
            since: "7.0.0",
            complexity: "O(N+M) to check N keys and return M elements",
        },
        CommandSpec {
            name: "LPOP",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | LIST),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_pop, write: lpop },
            summary: "Pops elements from the head of a list. The list is deleted if it becomes empty.",
            syntax: "key [count]",
            since: "1.0.0",
            complexity: "O(N) to return N elements",
        },
        CommandSpec {
            name: "LPOS",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | LIST),
            handler: Handler::Read(lpos),
            summary: "Searches a list for a value and returns the positions where it occurs.",
            syntax: "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
            since: "6.0.6",
            complexity: "O(N) to compare N elements",
        },
        CommandSpec {
            name: "LPUSH",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lpush),
            summary: "Pushes elements onto the head of a list, creating it if needed.",
            syntax: "key element [element ...]",
            since: "1.0.0",
            complexity: "O(N) to push N elements",
        },
        CommandSpec {
            name: "LPUSHX",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lpushx),
            summary: "Pushes elements onto the head of an existing list.",
            syntax: "key element [element ...]",
            since: "2.2.0",
            complexity: "O(N) to push N elements",
        },
        CommandSpec {
            name: "LRANGE",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | LIST),
            handler: Handler::Read(lrange),
            summary: "Reads the list elements between two positions, inclusive.",
            syntax: "key start stop",
            since: "1.0.0",
            complexity: "O(log N+M) to return M of N elements",
        },
        CommandSpec {
            name: "LREM",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(RELEASES),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lrem),
            summary: "Removes occurrences of a value from a list. The list is deleted if it becomes \
                 empty.",
            syntax: "key count element",
            since: "1.0.0",
            complexity: "O(N+M log N) to remove M of N elements",
        },
        CommandSpec {
            name: "LSET",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(lset),
            summary: "Overwrites the list element at a given position.",
            syntax: "key index element",
            since: "1.0.0",
            complexity: "O(log N) for a list of N elements",
        },
        CommandSpec {
            name: "LTRIM",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(ltrim),
            summary: "Keeps only the list elements between two positions. The list is deleted if it \
                 becomes empty.",
            syntax: "key start stop",
            since: "1.0.0",
            complexity: "O(N) to remove N elements",
        },
        CommandSpec {
            name: "RPOP",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | LIST),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_pop, write: rpop },
            summary: "Pops elements from the tail of a list. The list is deleted if it becomes empty.",
            syntax: "key [count]",
            since: "1.0.0",
            complexity: "O(N) to return N elements",
        },
        CommandSpec {
            name: "RPOPLPUSH",
            arity: Arity::Exactly(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::RW_INSERT],
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_move, write: rpoplpush },
            summary: "Atomically moves the tail of one list to the head of another.",
            syntax: "source destination",
            since: "1.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RPUSH",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(rpush),
            summary: "Pushes elements onto the tail of a list, creating it if needed.",
            syntax: "key element [element ...]",
            since: "1.0.0",
            complexity: "O(N) to push N elements",
        },
        CommandSpec {
            name: "RPUSHX",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | LIST),
            handler: Handler::Write(rpushx),
            summary: "Pushes elements onto the tail of an existing list.",
            syntax: "key element [element ...]",
            since: "2.2.0",
            complexity: "O(N) to push N elements",
        },
    ],
};

/// The cost of an edit in the middle of a list, as a multiple of an ordinary edit. Such an edit
/// copies a sealed leaf, which is this many times larger than an ordinary leaf.
const SEALED_LEAF_EDITS: usize = 4;

fn lindex<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let Some(list) = view.get::<List>(args.bytes()?)? else { return Ok(Reply::Nil) };
    let rank = rank_of(args.int()?, list.len());
    Ok(rank.and_then(|rank| list.get(rank)).map_or(Reply::Nil, Reply::bulk))
}

fn linsert(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let is_after = args.consume("AFTER");
    if !is_after && !args.consume("BEFORE") {
        return Err(ReplyError::SYNTAX);
    }
    let (pivot, element) = (args.bytes()?, args.bytes()?);
    let Some(list) = tx.get::<List>(key)? else { return Ok(Reply::Int(0)) };
    let view = tx.view();
    let mut elements = list.iter_from(0).inspect(|candidate| view.work().read(candidate));
    let Some(rank) = elements.position(|candidate| candidate == pivot) else {
        return Ok(Reply::Int(-1));
    };
    charge_renumbering(&view, list, rank);
    tx.expect_edits(SEALED_LEAF_EDITS);
    let length = tx.edit(key, "linsert", |list: &mut List| {
        list.insert(rank + usize::from(is_after), element);
        (list.len(), true)
    })?;
    tx.wake(key);
    Ok(Reply::Int(length as i64))
}

/// Counts the work of inserting or removing an element next to `rank`, which hashes the elements on
/// the shorter side twice. Near the middle of the list, that can be either side.
fn charge_renumbering(view: &View<'_>, list: &List, rank: usize) {
    let (length, charge) = (list.len(), |element: &[u8]| view.work().write(element.len()));
    if 2 * rank <= length {
        list.iter_from(0).take(rank + 1).for_each(charge);
    }
    if 2 * rank + 2 >= length {
        list.iter_from(rank).for_each(charge);
    }
}

fn llen<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let list = view.get::<List>(args.bytes()?)?;
    Ok(Reply::Int(list.map_or(0, List::len) as i64))
}

fn lmove(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let (from_end, to_end) = (parse_end(&mut args)?, parse_end(&mut args)?);
    Ok(move_one(tx, from, from_end, to, to_end)?.map_or(Reply::Nil, Reply::bulk_owned))
}

fn lmpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    Ok(multi_pop(tx, &MultiPop::parse(args, &ENDS)?)?.unwrap_or(Reply::NilArray))
}

fn lpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    pop(tx, args, ListEnd::Left, "lpop")
}

fn lpos<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, element) = (args.bytes()?, args.bytes()?);
    let LposOptions { rank, count, max_len } = LposOptions::parse(&mut args)?;
    let found = match view.get::<List>(key)? {
        None => Vec::new(),
        Some(list) => {
            let (back, length) = (rank < 0, list.len());
            let elements = if back { list.iter_back_from(length) } else { list.iter_from(0) };
            let elements = elements.take(max_len).inspect(|candidate| view.work().read(candidate));
            let matching = elements.enumerate().filter(|(_, candidate)| *candidate == element);
            let skipped = usize::try_from(rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
            matching
                .skip(skipped)
                .take(count.unwrap_or(1))
                .take_while(|_| view.budget().try_reserve(REPLY_BYTES))
                .map(|(at, _)| if back { length - 1 - at } else { at })
                .map(|rank| Reply::Int(rank as i64))
                .collect()
        }
    };
    Ok(match count {
        Some(_) => Reply::Array(found),
        None => found.into_iter().next().unwrap_or(Reply::Nil),
    })
}

fn lpush(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    push(tx, args, ListEnd::Left, false)
}

fn lpushx(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    push(tx, args, ListEnd::Left, true)
}

fn lrange<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, start, stop) = (args.bytes()?, args.int()?, args.int()?);
    let Some(list) = view.get::<List>(key)? else { return Ok(Reply::Array(Vec::new())) };
    let range = rank_range(start, stop, list.len());
    view.budget().reserve_each(range.len(), REPLY_BYTES)?;
    Ok(Reply::Array(list.iter_from(range.start).take(range.len()).map(Reply::bulk).collect()))
}

fn lrem(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, count, element) = (args.bytes()?, signed_count(&mut args)?, args.bytes()?);
    let Some(list) = tx.get::<List>(key)? else { return Ok(Reply::Int(0)) };
    let max_removed = match count.unsigned_abs() {
        0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let length = list.len();
    let back = count < 0;
    let elements = if back { list.iter_back_from(length) } else { list.iter_from(0) };
    let view = tx.view();
    let elements = elements.inspect(|candidate| view.work().read(candidate));
    let matching =
        elements.enumerate().filter(|(_, candidate)| *candidate == element).take(max_removed);
    let matching = matching.take_while(|_| view.budget().try_reserve(size_of::<usize>()));
    let mut ranks: Vec<usize> =
        matching.map(|(at, _)| if back { length - 1 - at } else { at }).collect();
    if ranks.is_empty() {
        return Ok(Reply::Int(0));
    }
    if ranks.len() > 1 {
        // Removing several elements recomputes the digest of the whole list.
        list.iter_from(0).for_each(|candidate| view.work().read(candidate));
    } else {
        charge_renumbering(&view, list, ranks[0]);
    }
    if back {
        ranks.reverse();
    }
    view.work().insert(ranks.len());
    tx.expect_edits(SEALED_LEAF_EDITS * ranks.len());
    tx.edit(key, "lrem", |list: &mut List| {
        list.remove_all(&ranks);
        (Reply::Int(ranks.len() as i64), true)
    })
}

fn lset(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let length = tx.get::<List>(key)?.ok_or(ReplyError::NO_SUCH_KEY)?.len();
    let (index, element) = (args.int()?, args.bytes()?);
    let rank = rank_of(index, length).ok_or(ReplyError::from_static("ERR index out of range"))?;
    tx.expect_edits(SEALED_LEAF_EDITS);
    tx.edit(key, "lset", |list: &mut List| {
        list.replace(rank, element);
        (Reply::Ok, true)
    })
}

fn ltrim(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, start, stop) = (args.bytes()?, args.int()?, args.int()?);
    let Some(length) = tx.get::<List>(key)?.map(List::len) else { return Ok(Reply::Ok) };
    let range = rank_range(start, stop, length);
    if range.len() == length {
        tx.notify(EventClass::List, "ltrim", key); // notify even though nothing changed
        return Ok(Reply::Ok);
    }
    tx.edit(key, "ltrim", |list: &mut List| {
        list.trim(range.start, range.end);
        (Reply::Ok, true)
    })
}

fn rpop(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    pop(tx, args, ListEnd::Right, "rpop")
}

fn rpoplpush(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let moved = move_one(tx, from, ListEnd::Right, to, ListEnd::Left)?;
    Ok(moved.map_or(Reply::Nil, Reply::bulk_owned))
}

fn rpush(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    push(tx, args, ListEnd::Right, false)
}

fn rpushx(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    push(tx, args, ListEnd::Right, true)
}

// ---- argument parsing ----

const ENDS: [(&str, ListEnd); 2] = [("LEFT", ListEnd::Left), ("RIGHT", ListEnd::Right)];

/// Parses LEFT or RIGHT.
pub(super) fn parse_end(args: &mut Args<'_>) -> Result<ListEnd> {
    args.consume_one_of(&ENDS).ok_or(ReplyError::SYNTAX)
}

/// Converts an index to a rank. A negative index counts from the end. Returns `None` if it is out
/// of range.
fn rank_of(index: i64, length: usize) -> Option<usize> {
    let rank = if index < 0 { index + length as i64 } else { index };
    usize::try_from(rank).ok().filter(|rank| *rank < length)
}

/// The options of LPOS.
struct LposOptions {
    /// Which match to return first. A negative rank searches from the tail.
    rank: i64,
    /// The maximum number of matches to return. If `None`, the reply is a single match instead of
    /// an array.
    count: Option<usize>,
    /// The maximum number of elements to compare.
    max_len: usize,
}

impl LposOptions {
    fn parse(args: &mut Args<'_>) -> Result<Self> {
        let mut matches = Self { rank: 1, count: None, max_len: usize::MAX };
        // 0 means no limit.
        let limit = |number| if number == 0 { usize::MAX } else { number };
        while args.has_more() {
            if args.consume("RANK") {
                matches.rank = signed_count(args)?;
                if matches.rank == 0 {
                    return Err(ReplyError::from_static(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                         or use negative to start from the end of the list",
                    ));
                }
            } else if args.consume("COUNT") {
                matches.count =
                    Some(limit(at_least(0, args.bytes()?, "ERR COUNT can't be negative")?));
            } else if args.consume("MAXLEN") {
                matches.max_len =
                    limit(at_least(0, args.bytes()?, "ERR MAXLEN can't be negative")?);
            } else {
                return Err(ReplyError::SYNTAX);
            }
        }
        Ok(matches)
    }
}

/// Pops from the first non-empty list, and returns its key and the elements.
fn multi_pop(tx: &mut Txn<'_>, pop: &MultiPop<'_, ListEnd>) -> Result<Option<Reply<'static>>> {
    for key in pop.keys {
        if let Some(elements) = pop_many(tx, key, pop.end, pop.count)? {
            return Ok(Some(Reply::Array([Reply::bulk_owned(*key), bulk_array(elements)].into())));
        }
    }
    Ok(None)
}

pub(super) fn bulk_array(elements: Vec<Vec<u8>>) -> Reply<'static> {
    Reply::Array(elements.into_iter().map(Reply::bulk_owned).collect())
}

fn pop(tx: &mut Txn<'_>, mut args: Args<'_>, end: ListEnd, name: &str) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    if !args.has_more() {
        return Ok(pop_one(tx, key, end)?.map_or(Reply::Nil, Reply::bulk_owned));
    }
    if args.argv().len() > 3 {
        return Err(wrong_arity(name));
    }
    let count = pop_count(args.bytes()?)?;
    Ok(pop_many(tx, key, end, count)?.map_or(Reply::NilArray, bulk_array))
}

fn push(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    end: ListEnd,
    only_existing: bool,
) -> Result<Reply<'static>> {
    let (key, elements) = (args.bytes()?, args.rest());
    if only_existing && tx.get::<List>(key)?.is_none() {
        return Ok(Reply::Int(0));
    }
    let length = tx.edit(key, push_event(end), |list: &mut List| {
        elements.iter().for_each(|element| list.push(end, element));
        (list.len(), true)
    })?;
    tx.wake(key);
    Ok(Reply::Int(length as i64))
}

/// Returns the name of the keyspace event for a push.
pub(super) const fn push_event(end: ListEnd) -> &'static str {
    match end {
        ListEnd::Left => "lpush",
        ListEnd::Right => "rpush",
    }
}

/// Returns the name of the keyspace event for a pop.
pub(super) const fn pop_event(end: ListEnd) -> &'static str {
    match end {
        ListEnd::Left => "lpop",
        ListEnd::Right => "rpop",
    }
}

// ---- popping and moving ----

/// Pops one element. Returns `None` if the list does not exist.
pub(super) fn pop_one(tx: &mut Txn<'_>, key: &[u8], end: ListEnd) -> Result<Option<Vec<u8>>> {
    let budget = tx.budget();
    let popped = tx.edit(key, pop_event(end), |list: &mut List| {
        // Looking up the element costs as much as popping it, so only check its size when the
        // budget is tight.
        let fits = budget.would_fit(list.bytes()) || {
            let rank = if end == ListEnd::Left { 0 } else { list.len().saturating_sub(1) };
            list.get(rank).is_some_and(|element| budget.try_reserve_temporary(element.len()))
        };
        let element = if fits { list.pop(end) } else { None };
        if let Some(element) = &element {
            budget.try_reserve_copy(element);
        }
        let has_changed = element.is_some();
        (element, has_changed)
    })?;
    Ok(popped.inspect(|_| tx.record_pop(key)))
}

/// Pops up to `count` elements and returns them in pop order. Returns `None` if the list does not
/// exist.
pub(super) fn pop_many(
    tx: &mut Txn<'_>,
    key: &[u8],
    end: ListEnd,
    count: usize,
) -> Result<Option<Vec<Vec<u8>>>> {
    if tx.get::<List>(key)?.is_none() {
        return Ok(None);
    }
    let budget = tx.budget();
    let popped = tx.edit(key, pop_event(end), |list: &mut List| {
        let (length, taken) = (list.len(), count.min(list.len()));
        let elements = match end {
            ListEnd::Left => list.iter_from(0),
            ListEnd::Right => list.iter_back_from(length),
        };
        let elements = elements.take(taken).take_while(|element| budget.try_reserve_copy(element));
        let elements = elements.map(<[u8]>::to_vec).collect();
        match end {
            _ if taken == 0 => {}
            ListEnd::Left => list.trim(taken, length),
            ListEnd::Right => list.trim(0, length - taken),
        }
        (Some(elements), taken > 0)
    })?;
    if count > 0 {
        tx.record_pop(key);
    }
    Ok(popped)
}

/// Pops an element from `from` and pushes it to `to`, which may be the same list. Returns `None` if
/// `from` does not exist.
pub(super) fn move_one(
    tx: &mut Txn<'_>,
    from: &[u8],
    from_end: ListEnd,
    to: &[u8],
    to_end: ListEnd,
) -> Result<Option<Vec<u8>>> {
    let Some(list) = tx.get::<List>(from)? else {
        tx.record_empty_queue(from);
        return Ok(None);
    };
    let rank = if from_end == ListEnd::Left { 0 } else { list.len() - 1 };
    tx.view().budget().reserve_each(3, list.get(rank).map_or(0, <[u8]>::len))?;
    let element = list.get(rank).map(<[u8]>::to_vec);
    tx.get::<List>(to)?;
    if from == to {
        // Use a single edit. Otherwise a one-element list would be deleted between the pop and the
        // push, and would lose its TTL.
        tx.edit(from, push_event(to_end), |list: &mut List| {
            list.pop(from_end).iter().for_each(|element| list.push(to_end, element));
            ((), true)
        })?;
        tx.notify(EventClass::List, pop_event(from_end), from);
        tx.record_queues([from, to]);
        return Ok(element);
    }
    tx.edit(to, push_event(to_end), |list: &mut List| {
        element.iter().for_each(|element| list.push(to_end, element));
        ((), true)
    })?;
    tx.wake(to);
    let element = pop_one(tx, from, from_end)?;
    tx.record_queues([from, to]);
    tx.count_two_changes_as_one();
    Ok(element)
}
