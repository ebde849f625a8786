//! String commands. Tests: tests/scripts/string.

pub(super) mod condition;
pub(super) mod fair_lock;
pub(super) mod fence;
pub(super) mod increx;
pub(super) mod throttle;

use alloc::vec::Vec;
use core::ops::Range;

use condition::Condition;

use super::options::count::at_least;
use super::options::expiry::{ExpiryArg, ExpiryOption, deadline};
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::Now;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::state::notify::EventClass;
use crate::txn::{Expiry, Handler, Text, Txn, View};
use crate::types::lcs::{LcsTable, table_bytes};
use crate::types::value::STRING_BYTES_MAX;

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[
        CommandSpec {
            name: "APPEND",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(append),
            summary: "Adds bytes to the end of a string. A missing key counts as empty.",
            syntax: "key value",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "DECR",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(decr),
            summary: "Subtracts 1 from the integer at a key. A missing key counts as 0.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "DECRBY",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(decrby),
            summary: "Subtracts the given amount from the integer at a key. A missing key counts as 0.",
            syntax: "key decrement",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GET",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(get),
            summary: "Reads the string at a key.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GETDEL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST | NOTIFIES_MISSES | RELEASES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(getdel),
            summary: "Deletes a key and returns the string that it held.",
            syntax: "key",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GETEX",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::ReadOrWrite {
                changes: |argv| argv.len() > 2,
                write: getex,
                read: get,
            },
            summary: "Reads a string and optionally changes its expiry.",
            syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GETRANGE",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STRING),
            handler: Handler::Read(getrange),
            summary: "Reads a range of bytes from a string.",
            syntax: "key start end",
            since: "2.4.0",
            complexity: "O(N) for N bytes returned",
        },
        CommandSpec {
            name: "GETSET",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(getset),
            summary: "Replaces a string and returns the old one.",
            syntax: "key value",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "INCR",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(incr),
            summary: "Adds 1 to the integer at a key. A missing key counts as 0.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "INCRBY",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(incrby),
            summary: "Adds the given amount to the integer at a key. A missing key counts as 0.",
            syntax: "key increment",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "INCRBYFLOAT",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(incrbyfloat),
            summary: "Adds a floating-point amount to the number at a key. A missing key counts as 0.",
            syntax: "key increment",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "LCS",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: 2, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(),
            categories: categories!(READ | STRING),
            handler: Handler::Read(lcs),
            summary: "Computes the longest common subsequence of two strings.",
            syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
            since: "7.0.0",
            complexity: "O(N*M) for strings of N and M bytes",
        },
        CommandSpec {
            name: "MGET",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(FAST | REQUEST_MULTI_SHARD),
            categories: categories!(READ | STRING),
            handler: Handler::Read(mget),
            summary: "Reads the strings at several keys.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "MSET",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -1, step: 2, flags: KeyFlags::OW_UPDATE },
            flags: flags!(DENY_OOM | REQUEST_MULTI_SHARD | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(mset),
            summary: "Stores several strings atomically.",
            syntax: "key value [key value ...]",
            since: "1.0.1",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "MSETEX",
            arity: Arity::AtLeast(4),
            keys: Keys::CountedPairs { at: 1 },
            flags: flags!(DENY_OOM | REQUEST_MULTI_SHARD | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(msetex),
            summary: "Stores several strings with a shared expiry, optionally only if none or all of \
                 the keys exist.",
            syntax: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            since: "8.4.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "MSETNX",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -1, step: 2, flags: KeyFlags::OW_INSERT },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(msetnx),
            summary: "Stores several strings, unless any of the keys already exists.",
            syntax: "key value [key value ...]",
            since: "1.0.1",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "PSETEX",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::OW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(psetex),
            summary: "Stores a string that expires after the given number of milliseconds.",
            syntax: "key milliseconds value",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SET",
            arity: Arity::AtLeast(3),
            keys: Keys::Variable { flags: KeyFlags::RW_ACCESS_UPDATE, for_call: set_key_flags },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::WriteUnlessNoOp { no_op: set_no_op, write: set },
            summary: "Stores a string at a key, replacing any existing value. Options add a condition \
                 or an expiry.",
            syntax: "key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SETEX",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::OW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(setex),
            summary: "Stores a string that expires after the given number of seconds.",
            syntax: "key seconds value",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SETNX",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::OW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::WriteUnlessNoOp { no_op: setnx_no_op, write: setnx },
            summary: "Stores a string unless the key already exists.",
            syntax: "key value",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SETRANGE",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(setrange),
            summary: "Writes bytes into a string at an offset, padding with zero bytes if needed.",
            syntax: "key offset value",
            since: "2.2.0",
            complexity: "O(M) for M bytes written",
        },
        CommandSpec {
            name: "STRLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(strlen),
            summary: "Returns the size of a string in bytes.",
            syntax: "key",
            since: "2.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SUBSTR",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | STRING),
            handler: Handler::Read(getrange),
            summary: "Reads a range of bytes from a string. An older name for GETRANGE.",
            syntax: "key start end",
            since: "1.0.0",
            complexity: "O(N) for N bytes returned",
        },
    ],
};

fn append(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, tail) = (args.bytes()?, args.bytes()?);
    let length = tx.view().string_length(key)?;
    check_length(length.saturating_add(tail.len()))?;
    let length = tx.append(key, tail)?;
    tx.notify(EventClass::String, "append", key);
    Ok(Reply::Int(length as i64))
}

fn decr(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    increment_by(tx, args.bytes()?, -1)
}

fn decrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, by) = (args.bytes()?, args.int()?);
    let by = by.checked_neg().ok_or(ReplyError::from_static("ERR decrement would overflow"))?;
    increment_by(tx, key, by)
}

fn get<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    view.string_reply(args.bytes()?)
}

fn getdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let old = old_value(tx, key)?;
    tx.delete(key);
    Ok(old)
}

fn getex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let mut expiry_arg = ExpiryArg::Unspecified;
    while args.has_more() {
        expiry_arg.parse_next(&mut args, "PERSIST")?;
    }
    let Some(old) = tx.view().string(key)? else { return Ok(Reply::Nil) };
    let old = tx.view().budget().to_owned_reply(Reply::bulk(&old));
    match expiry_arg.expiry(tx.now_with_offset(), "getex", Expiry::Clear, Expiry::Keep)? {
        Expiry::At(at) => drop(tx.set_expiry(key, Some(at))),
        Expiry::Clear if tx.view().key_info(key).is_some_and(|info| info.expires_at.is_some()) => {
            tx.set_expiry(key, None);
        }
        Expiry::Clear | Expiry::Keep => {}
    }
    Ok(old)
}

fn getrange<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, start, end) = (args.bytes()?, args.int()?, args.int()?);
    let Some(value) = view.string(key)? else { return Ok(Reply::bulk(b"")) };
    let length = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::bulk(b""));
    }
    let from_end = |at: i64| if at < 0 { (length.saturating_add(at)).max(0) } else { at };
    let index = |at: i64| usize::try_from(at).unwrap_or(usize::MAX);
    let range = index(from_end(start))..index(from_end(end).min(length - 1) + 1);
    Ok(match value {
        Text::Stored(value) => Reply::bulk(value.get(range).unwrap_or_default()),
        Text::Expanded(value) => {
            view.budget().to_owned_reply(Reply::bulk(value.get(range).unwrap_or_default()))
        }
    })
}

fn getset(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let old = old_value(tx, key)?;
    set_value(tx, key, value, Expiry::Clear);
    Ok(old)
}

fn incr(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    increment_by(tx, args.bytes()?, 1)
}

fn incrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, by) = (args.bytes()?, args.int()?);
    increment_by(tx, key, by)
}

fn incrbyfloat(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let work = tx.view().work();
    work.add_float_math(args.argv().iter().skip(2).copied());
    let old = match tx.view().string(key)?.inspect(|value| work.add_float_math([&**value])) {
        Some(value) => Extended::parse(&value).ok_or(ReplyError::NOT_A_FLOAT)?,
        None => Extended::ZERO,
    };
    let by = args.extended()?;
    let infinite = ReplyError::from_static("ERR increment would produce NaN or Infinity");
    let sum = old.plus(by).ok_or(infinite)?.print();
    tx.set_string(key, &sum, Expiry::Keep);
    tx.notify(EventClass::String, "incrbyfloat", key);
    Ok(Reply::bulk_owned(sum))
}

fn lcs<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (one, other) = (args.bytes()?, args.bytes()?);
    let values = [one, other].map(|key| Some((key, view.value(key)?)));
    if values.iter().flatten().any(|(_, value)| value.string_length().is_none()) {
        return Err(ReplyError::from_static("ERR The specified keys must contain string values"));
    }
    let [one, other] =
        values.map(|value| value.map(|(key, it)| view.string_of(key, it)).transpose());
    let (one, other) = (&one?.unwrap_or_default(), &other?.unwrap_or_default());
    let (mut len_only, mut with_indexes, mut with_lengths, mut min_match_len) =
        (false, false, false, 0);
    while args.has_more() {
        if args.consume("IDX") {
            with_indexes = true;
        } else if args.consume("LEN") {
            len_only = true;
        } else if args.consume("WITHMATCHLEN") {
            with_lengths = true;
        } else if args.consume("MINMATCHLEN") {
            min_match_len = args.int()?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    if len_only && with_indexes {
        return Err(ReplyError::from_static(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    let bytes = table_bytes(one.len(), other.len()).filter(|bytes| *bytes <= STRING_BYTES_MAX);
    let bytes = bytes.ok_or(ReplyError::from_static(
        "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
    ))?;
    view.work().add_bytes(2 * bytes); // the table is written once and read once
    view.budget().reserve(bytes)?;
    let table = LcsTable::new(one, other);
    let length = Reply::Int(i64::from(table.length()));
    if len_only {
        return Ok(length);
    }
    let mut ranges = table.matches();
    if !with_indexes {
        let parts = ranges.iter().rev().flat_map(|it| &one[it.a.clone()]);
        return Ok(Reply::bulk_owned(parts.copied().collect::<Vec<u8>>()));
    }
    ranges.retain(|it| it.a.len() as i64 >= min_match_len);
    let to_bounds = |range: &Range<usize>| {
        Reply::Array([range.start, range.end - 1].map(|at| Reply::Int(at as i64)).into())
    };
    let matches = ranges.iter().map(|it| {
        let mut fields = alloc::vec![to_bounds(&it.a), to_bounds(&it.b)];
        fields.extend(with_lengths.then_some(Reply::Int(it.a.len() as i64)));
        Reply::Array(fields)
    });
    let matches = Reply::Array(matches.collect());
    Ok(Reply::Map(alloc::vec![(Reply::bulk(b"matches"), matches), (Reply::bulk(b"len"), length)]))
}

fn mget<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let keys = args.rest();
    let values = keys.iter().enumerate().map(|(position, key)| {
        view.prefetch_ahead(keys, position, |key| key);
        view.string_reply(key).unwrap_or(Reply::Nil)
    });
    Ok(Reply::Array(values.collect()))
}

fn mset(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let pairs = pairs(&mut args, "mset")?;
    for (position, [key, value]) in pairs.iter().enumerate() {
        tx.view().prefetch_ahead(pairs, position, |[key, _]| key);
        set_value(tx, key, value, Expiry::Clear);
    }
    Ok(Reply::Ok)
}

fn msetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let count = at_least(1, args.bytes()?, "ERR invalid numkeys value")?;
    let missing = ReplyError::from_static("ERR wrong number of key-value pairs");
    let (pairs, _) = args.next_n(count.saturating_mul(2)).ok_or(missing)?.as_chunks::<2>();
    let (mut nx, mut xx, mut expiry_arg) = (false, false, ExpiryArg::Unspecified);
    while args.has_more() {
        if !xx && args.consume("NX") {
            nx = true;
        } else if !nx && args.consume("XX") {
            xx = true;
        } else {
            expiry_arg.parse_next(&mut args, "KEEPTTL")?;
        }
    }
    let expiry = expiry_arg.expiry(tx.now_with_offset(), "msetex", Expiry::Keep, Expiry::Clear)?;
    if (nx || xx) && pairs.iter().any(|[key, _]| tx.view().key_info(key).is_some() == nx) {
        return Ok(Reply::Int(0));
    }
    for [key, value] in pairs {
        set_value_or_lock(tx, (key, value), expiry, nx);
    }
    Ok(Reply::Int(1))
}

fn msetnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let pairs = pairs(&mut args, "msetnx")?;
    if pairs.iter().any(|[key, _]| tx.view().key_info(key).is_some()) {
        return Ok(Reply::Int(0));
    }
    for [key, value] in pairs {
        set_value_or_lock(tx, (key, value), Expiry::Clear, true);
    }
    Ok(Reply::Int(1))
}

fn psetex(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    set_with_ttl(tx, args, ExpiryOption::Px, "psetex")
}

/// The options that follow the value in SET.
struct SetOptions<'a> {
    nx: bool,
    xx: bool,
    get: bool,
    condition: Option<Condition<'a>>,
    expiry: Expiry,
}

impl<'a> SetOptions<'a> {
    #[inline(always)]
    // runs on every SET, and the call would cost about as much as the body
    #[allow(clippy::inline_always)]
    fn parse(mut args: Args<'a>, now: Now) -> Result<Self> {
        let (mut nx, mut xx, mut get, mut expiry_arg) =
            (false, false, false, ExpiryArg::Unspecified);
        let mut condition = None;
        while args.has_more() {
            if !xx && condition.is_none() && args.consume("NX") {
                nx = true;
            } else if !nx && condition.is_none() && args.consume("XX") {
                xx = true;
            } else if args.consume("GET") {
                get = true;
            } else if let Some(found) = Condition::parse_next(&mut args)? {
                if nx || xx || condition.is_some() {
                    return Err(ReplyError::SYNTAX);
                }
                condition = Some(found);
            } else {
                expiry_arg.parse_next(&mut args, "KEEPTTL")?;
            }
        }
        let expiry = expiry_arg.expiry(now, "set", Expiry::Keep, Expiry::Clear)?;
        Ok(Self { nx, xx, get, condition, expiry })
    }
}

/// SET reads the old value only if the GET option is given.
fn set_key_flags(argv: &[&[u8]]) -> KeyFlags {
    let gets = argv.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET"));
    if gets { KeyFlags::RW_ACCESS_UPDATE } else { KeyFlags::OW_UPDATE }
}

fn set_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    let [key, _] = args.next_n(2).filter(|_| args.has_more())? else { return None };
    let SetOptions { nx, get, .. } = SetOptions::parse(args, view.now_with_offset()).ok()?;
    (nx && !get && view.key_info(key).is_some()).then_some(Reply::Nil)
}

fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let SetOptions { nx, xx, get, condition, expiry } =
        SetOptions::parse(args, tx.now_with_offset())?;
    let old = if get { Some(old_value(tx, key)?) } else { None };
    if nx || xx {
        if tx.view().key_info(key).is_some() == nx {
            return Ok(old.unwrap_or(Reply::Nil));
        }
    } else if let Some(condition) = condition {
        if !condition.holds(&tx.view(), key)? {
            return Ok(old.unwrap_or(Reply::Nil));
        }
    } else {
        tx.view().work().search(1); // scripts are still charged for the lookup
    }
    set_value_or_lock(tx, (key, value), expiry, nx);
    Ok(old.unwrap_or(Reply::Ok))
}

fn setex(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    set_with_ttl(tx, args, ExpiryOption::Ex, "setex")
}

fn setnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let is_absent = tx.view().key_info(key).is_none();
    if is_absent {
        set_value_or_lock(tx, (key, value), Expiry::Clear, true);
    }
    Ok(Reply::flag(is_absent))
}

fn setnx_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    view.key_info(args.next_arg()?).map(|_| Reply::flag(false))
}

fn setrange(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, offset, bytes) = (args.bytes()?, args.int()?, args.bytes()?);
    let offset = usize::try_from(offset)
        .map_err(|_| ReplyError::from_static("ERR offset is out of range"))?;
    let length = tx.view().string_length(key)?;
    if bytes.is_empty() {
        return Ok(Reply::Int(length as i64));
    }
    check_length(offset.saturating_add(bytes.len()))?;
    let length = tx.overwrite(key, offset, bytes)?;
    tx.notify(EventClass::String, "setrange", key);
    Ok(Reply::Int(length as i64))
}

fn strlen<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.string_length(args.bytes()?)? as i64))
}

/// Returns the string at `key` as an owned reply, or nil if the key does not exist.
fn old_value(tx: &Txn<'_>, key: &[u8]) -> Result<Reply<'static>> {
    let view = tx.view();
    Ok(view.string(key)?.map_or(Reply::Nil, |old| view.budget().to_owned_reply(Reply::bulk(&old))))
}

pub(super) fn set_value(tx: &mut Txn<'_>, key: &[u8], value: &[u8], expiry: Expiry) {
    set_value_or_lock(tx, (key, value), expiry, false);
}

/// Sets a string and emits its notifications. A key that is set with NX (`is_new`) may be a lock.
#[inline(always)]
// runs on every SET, and the call would cost about as much as the body
#[allow(clippy::inline_always)]
fn set_value_or_lock(tx: &mut Txn<'_>, (key, value): (&[u8], &[u8]), expiry: Expiry, is_new: bool) {
    if is_new {
        tx.set_lock(key, value, expiry);
    } else {
        tx.set_string(key, value, expiry);
    }
    notify_write(tx, "set", key, expiry);
}

/// Emits the keyspace notification `event`. Also emits `expire` if the write sets a deadline, and
/// then `expired` if the deadline has already passed.
#[inline(always)]
#[allow(clippy::inline_always)] // runs on every write, and usually only tests a flag
pub(super) fn notify_write(tx: &mut Txn<'_>, event: &'static str, key: &[u8], expiry: Expiry) {
    tx.notify(EventClass::String, event, key);
    if let Expiry::At(at) = expiry {
        tx.notify(EventClass::Generic, "expire", key);
        if at <= tx.now() {
            tx.notify(EventClass::Expired, "expired", key);
        }
    }
}

fn increment_by(tx: &mut Txn<'_>, key: &[u8], by: i64) -> Result<Reply<'static>> {
    let old = match tx.view().string(key)? {
        Some(value) => parse_int(&value).ok_or(ReplyError::NOT_AN_INTEGER)?,
        None => 0,
    };
    let overflow = ReplyError::from_static("ERR increment or decrement would overflow");
    let new = old.checked_add(by).ok_or(overflow)?;
    tx.set_string(key, &int_bytes(new), Expiry::Keep);
    tx.notify(EventClass::String, "incrby", key);
    Ok(Reply::Int(new))
}

fn set_with_ttl(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let (key, ttl, value) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let at = deadline(tx.now_with_offset(), option, ttl, command)?;
    set_value(tx, key, value, Expiry::At(at));
    Ok(Reply::Ok)
}

fn pairs<'a>(args: &mut Args<'a>, command: &str) -> Result<&'a [[&'a [u8]; 2]]> {
    let (pairs, remainder) = args.rest().as_chunks::<2>();
    if remainder.is_empty() { Ok(pairs) } else { Err(wrong_arity(command)) }
}

fn check_length(bytes: usize) -> Result<()> {
    if bytes > STRING_BYTES_MAX {
        return Err(ReplyError::from_static(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    Ok(())
}
