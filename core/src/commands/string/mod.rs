//! String commands. Table first; handlers below in the same order. Scripts: tests/scripts/string.

pub(super) mod condition;
pub(super) mod fence;
pub(super) mod increx;
pub(super) mod throttle;

use alloc::vec::Vec;
use core::ops::Range;

use condition::Condition;

use super::options::expiry::{ExpiryOption, Lifetime, deadline};
use crate::base::error::{ReplyError, Result};
use crate::base::number::{int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::base::stamp::Now;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::state::notify::Class;
use crate::txn::{Expiry, Handler, Txn, View};
use crate::types::lcs::{Table, table_bytes};
use crate::types::value::STRING_BYTES_MAX;

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::String,
    commands: &[
        CommandSpec {
            name: "APPEND",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(append),
            summary: "Appends a string to the value of a key. Creates the key if it doesn't exist.",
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
            summary: "Decrements the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.",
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
            summary: "Decrements a number from the integer value of a key. Uses 0 as initial value if the key doesn't exist.",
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
            summary: "Returns the string value of a key.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "GETDEL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_DELETE),
            flags: flags!(FAST | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(getdel),
            summary: "Returns the string value of a key after deleting the key.",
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
            handler: Handler::Either { changes: |argv| argv.len() > 2, write: getex, read: get },
            summary: "Returns the string value of a key after setting its expiration time.",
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
            summary: "Returns a substring of the string stored at a key.",
            syntax: "key start end",
            since: "2.4.0",
            complexity: "O(N) where N is the length of the returned string",
        },
        CommandSpec {
            name: "GETSET",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(getset),
            summary: "Returns the previous string value of a key after setting it to a new value.",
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
            summary: "Increments the integer value of a key by one. Uses 0 as initial value if the key doesn't exist.",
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
            summary: "Increments the integer value of a key by a number. Uses 0 as initial value if the key doesn't exist.",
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
            summary: "Increments the floating point value of a key by a number. Uses 0 as initial value if the key doesn't exist.",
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
            summary: "Finds the longest common substring.",
            syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
            since: "7.0.0",
            complexity: "O(N*M) where N and M are the lengths of s1 and s2, respectively",
        },
        CommandSpec {
            name: "MGET",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO_ACCESS },
            flags: flags!(FAST | REQUEST_MULTI_SHARD),
            categories: categories!(READ | STRING),
            handler: Handler::Read(mget),
            summary: "Returns the string values of one or more keys.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "MSET",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -1, step: 2, flags: KeyFlags::OW_UPDATE },
            flags: flags!(DENY_OOM | REQUEST_MULTI_SHARD | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(mset),
            summary: "Sets the string values of one or more keys.",
            syntax: "key value [key value ...]",
            since: "1.0.1",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "MSETEX",
            arity: Arity::AtLeast(4),
            keys: Keys::CountedPairs { at: 1 },
            flags: flags!(DENY_OOM | REQUEST_MULTI_SHARD | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(msetex),
            summary: "Sets several strings at once, with one expiration time, if none or all of them exist.",
            syntax: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            since: "8.4.0",
            complexity: "O(N) where N is the number of keys to set.",
        },
        CommandSpec {
            name: "MSETNX",
            arity: Arity::AtLeast(3),
            keys: Keys::Range { first: 1, last: -1, step: 2, flags: KeyFlags::OW_INSERT },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(msetnx),
            summary: "Sets the string values of one or more keys only when all keys don't exist.",
            syntax: "key value [key value ...]",
            since: "1.0.1",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "PSETEX",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::OW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(psetex),
            summary: "Sets both string value and expiration time in milliseconds of a key.",
            syntax: "key milliseconds value",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SET",
            arity: Arity::AtLeast(3),
            keys: Keys::Variable { flags: KeyFlags::RW_ACCESS_UPDATE, of_call: set_key_flags },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | STRING),
            handler: Handler::Unless { no_op: set_no_op, write: set },
            summary: "Sets the string value of a key, ignoring its type. The key is created if it doesn't exist.",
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
            summary: "Sets the string value and expiration time of a key. Creates the key if it doesn't exist.",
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
            handler: Handler::Unless { no_op: setnx_no_op, write: setnx },
            summary: "Sets the string value of a key only when the key doesn't exist.",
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
            summary: "Overwrites a part of a string value with another by an offset. Creates the key if it doesn't exist.",
            syntax: "key offset value",
            since: "2.2.0",
            complexity: "O(M) where M is the length of the value",
        },
        CommandSpec {
            name: "STRLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(strlen),
            summary: "Returns the length of a string value.",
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
            summary: "Returns a substring from a string value.",
            syntax: "key start end",
            since: "1.0.0",
            complexity: "O(N) where N is the length of the returned string",
        },
    ],
};

fn append(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, tail) = (args.bytes()?, args.bytes()?);
    let length = tx.view().string(key)?.map_or(0, |value| value.len());
    check_length(length.saturating_add(tail.len()))?;
    let length = tx.append(key, tail)?;
    tx.notify(Class::String, "append", key);
    Ok(Reply::Int(length as i64))
}

fn decr(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    increase(tx, args.bytes()?, -1)
}

fn decrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, by) = (args.bytes()?, args.int()?);
    let by = by.checked_neg().ok_or(ReplyError::fixed("ERR decrement would overflow"))?;
    increase(tx, key, by)
}

fn get<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(view.string(args.bytes()?)?.map_or(Reply::Nil, Reply::Bulk))
}

fn getdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let old = old_value(tx, key)?;
    tx.delete(key);
    Ok(old)
}

fn getex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let mut lifetime = Lifetime::Unsaid;
    while args.has_more() {
        lifetime.eat(&mut args, "PERSIST")?;
    }
    let Some(old) = tx.view().string(key)? else { return Ok(Reply::Nil) };
    let old = tx.view().budget().own(Reply::Bulk(old));
    match lifetime.expiry(tx.present(), "getex", Expiry::Clear, Expiry::Keep)? {
        Expiry::At(at) => drop(tx.set_expiry(key, Some(at))),
        Expiry::Clear if tx.view().facts(key).is_some_and(|facts| facts.expires_at.is_some()) => {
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
        alloc::borrow::Cow::Borrowed(bytes) => Reply::bulk(bytes.get(range).unwrap_or_default()),
        alloc::borrow::Cow::Owned(bytes) => Reply::bulk_owned(bytes.get(range).unwrap_or_default()),
    })
}

fn getset(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let old = old_value(tx, key)?;
    set_value(tx, key, value, Expiry::Clear);
    Ok(old)
}

fn incr(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    increase(tx, args.bytes()?, 1)
}

fn incrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, by) = (args.bytes()?, args.int()?);
    increase(tx, key, by)
}

fn incrbyfloat(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let work = tx.view().work();
    work.calculate(args.argv().iter().skip(2).copied());
    let old = match tx.view().string(key)?.inspect(|value| work.calculate([&**value])) {
        Some(value) => {
            crate::base::number::Extended::parse(&value).ok_or(ReplyError::NOT_A_FLOAT)?
        }
        None => crate::base::number::Extended::ZERO,
    };
    let by = args.extended()?;
    let infinite = ReplyError::fixed("ERR increment would produce NaN or Infinity");
    let sum = old.plus(by).ok_or(infinite)?.print();
    tx.set_string(key, &sum, Expiry::Keep);
    tx.notify(Class::String, "incrbyfloat", key);
    Ok(Reply::bulk_owned(sum))
}

fn lcs<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (one, other) = (args.bytes()?, args.bytes()?);
    let (Ok(one), Ok(other)) = (view.string(one), view.string(other)) else {
        return Err(ReplyError::fixed("ERR The specified keys must contain string values"));
    };
    let (one, other) = (one.unwrap_or_default(), other.unwrap_or_default());
    let (mut is_length, mut is_indexed, mut with_lengths, mut least) = (false, false, false, 0);
    while args.has_more() {
        if args.eat("IDX") {
            is_indexed = true;
        } else if args.eat("LEN") {
            is_length = true;
        } else if args.eat("WITHMATCHLEN") {
            with_lengths = true;
        } else if args.eat("MINMATCHLEN") {
            least = args.int()?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    if is_length && is_indexed {
        return Err(ReplyError::fixed(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    let bytes = table_bytes(one.len(), other.len()).filter(|bytes| *bytes <= STRING_BYTES_MAX);
    let bytes = bytes.ok_or(ReplyError::fixed(
        "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
    ))?;
    view.work().touch(2 * bytes); // written and read
    view.budget().reserve(bytes)?;
    let table = Table::new(&one, &other);
    let length = Reply::Int(i64::from(table.length()));
    if is_length {
        return Ok(length);
    }
    let mut stretches = table.stretches();
    if !is_indexed {
        let parts = stretches.iter().rev().flat_map(|it| &one[it.one.clone()]);
        return Ok(Reply::bulk_owned(parts.copied().collect::<Vec<u8>>()));
    }
    stretches.retain(|it| it.one.len() as i64 >= least);
    let ends = |range: &Range<usize>| {
        Reply::Array([range.start, range.end - 1].map(|at| Reply::Int(at as i64)).into())
    };
    let matches = stretches.iter().map(|it| {
        let mut facts = alloc::vec![ends(&it.one), ends(&it.other)];
        facts.extend(with_lengths.then_some(Reply::Int(it.one.len() as i64)));
        Reply::Array(facts)
    });
    let matches = Reply::Array(matches.collect());
    Ok(Reply::Map(alloc::vec![(Reply::bulk(b"matches"), matches), (Reply::bulk(b"len"), length)]))
}

fn mget<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let keys = args.rest();
    let values = keys.iter().enumerate().map(|(position, key)| {
        view.look_ahead(keys, position, |key| key);
        view.string(key).ok().flatten().map_or(Reply::Nil, Reply::Bulk)
    });
    Ok(Reply::Array(values.collect()))
}

fn mset(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let pairs = pairs(&mut args, "mset")?;
    for (position, [key, value]) in pairs.iter().enumerate() {
        tx.view().look_ahead(pairs, position, |[key, _]| key);
        set_value(tx, key, value, Expiry::Clear);
    }
    Ok(Reply::Ok)
}

fn msetex(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let count = parse_int(args.bytes()?).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count = count.ok_or(ReplyError::fixed("ERR invalid numkeys value"))?;
    if count > args.left() / 2 {
        return Err(ReplyError::fixed("ERR wrong number of key-value pairs"));
    }
    let mut pairs = Vec::with_capacity(count);
    for _ in 0..count {
        pairs.push((args.bytes()?, args.bytes()?));
    }
    let (mut nx, mut xx, mut lifetime) = (false, false, Lifetime::Unsaid);
    while args.has_more() {
        if !xx && args.eat("NX") {
            nx = true;
        } else if !nx && args.eat("XX") {
            xx = true;
        } else {
            lifetime.eat(&mut args, "KEEPTTL")?;
        }
    }
    let expiry = lifetime.expiry(tx.present(), "msetex", Expiry::Keep, Expiry::Clear)?;
    if (nx || xx) && pairs.iter().any(|(key, _)| tx.view().facts(key).is_some() == nx) {
        return Ok(Reply::Int(0));
    }
    for (key, value) in pairs {
        set_as_asked(tx, (key, value), expiry, nx);
    }
    Ok(Reply::Int(1))
}

fn msetnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let pairs = pairs(&mut args, "msetnx")?;
    if pairs.iter().any(|[key, _]| tx.view().facts(key).is_some()) {
        return Ok(Reply::Int(0));
    }
    for [key, value] in pairs {
        set_value(tx, key, value, Expiry::Clear);
    }
    Ok(Reply::Int(1))
}

fn psetex(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    set_with_ttl(tx, args, ExpiryOption::Px, "psetex")
}

/// What SET is told behind its value.
struct SetOptions<'a> {
    nx: bool,
    xx: bool,
    get: bool,
    condition: Option<Condition<'a>>,
    expiry: Expiry,
}

impl<'a> SetOptions<'a> {
    #[inline(always)]
    #[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
    fn parse(mut args: Args<'a>, now: Now) -> Result<Self> {
        let (mut nx, mut xx, mut get, mut lifetime) = (false, false, false, Lifetime::Unsaid);
        let mut condition = None;
        while args.has_more() {
            if !xx && condition.is_none() && args.eat("NX") {
                nx = true;
            } else if !nx && condition.is_none() && args.eat("XX") {
                xx = true;
            } else if args.eat("GET") {
                get = true;
            } else if let Some(found) = Condition::eat(&mut args)? {
                if nx || xx || condition.is_some() {
                    return Err(ReplyError::SYNTAX);
                }
                condition = Some(found);
            } else {
                lifetime.eat(&mut args, "KEEPTTL")?;
            }
        }
        let expiry = lifetime.expiry(now, "set", Expiry::Keep, Expiry::Clear)?;
        Ok(Self { nx, xx, get, condition, expiry })
    }
}

/// SET reads the old value only with the option GET.
fn set_key_flags(argv: &[&[u8]]) -> KeyFlags {
    let gets = argv.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET"));
    if gets { KeyFlags::RW_ACCESS_UPDATE } else { KeyFlags::OW_UPDATE }
}

fn set_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    let [key, _] = args.take(2).filter(|_| args.has_more())? else { return None };
    let SetOptions { nx, get, .. } = SetOptions::parse(args, view.present()).ok()?;
    (nx && !get && view.facts(key).is_some()).then_some(Reply::Nil)
}

fn set(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let SetOptions { nx, xx, get, condition, expiry } = SetOptions::parse(args, tx.present())?;
    let old = if get { Some(old_value(tx, key)?) } else { None };
    if nx || xx {
        if tx.view().facts(key).is_some() == nx {
            return Ok(old.unwrap_or(Reply::Nil));
        }
    } else if let Some(condition) = condition {
        if !condition.holds(&tx.view(), key)? {
            return Ok(old.unwrap_or(Reply::Nil));
        }
    } else {
        tx.view().work().search(1); // scripts pay for the search all the same
    }
    set_as_asked(tx, (key, value), expiry, nx);
    Ok(old.unwrap_or(Reply::Ok))
}

fn setex(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    set_with_ttl(tx, args, ExpiryOption::Ex, "setex")
}

fn setnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let free = tx.view().facts(key).is_none();
    if free {
        set_value(tx, key, value, Expiry::Clear);
    }
    Ok(Reply::flag(free))
}

fn setnx_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    view.facts(args.maybe()?).map(|_| Reply::flag(false))
}

fn setrange(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, offset, bytes) = (args.bytes()?, args.int()?, args.bytes()?);
    let offset =
        usize::try_from(offset).map_err(|_| ReplyError::fixed("ERR offset is out of range"))?;
    let length = tx.view().string(key)?.map_or(0, |value| value.len());
    if bytes.is_empty() {
        return Ok(Reply::Int(length as i64));
    }
    check_length(offset.saturating_add(bytes.len()))?;
    let length = tx.overwrite(key, offset, bytes)?;
    tx.notify(Class::String, "setrange", key);
    Ok(Reply::Int(length as i64))
}

fn strlen<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.string(args.bytes()?)?.map_or(0, |value| value.len() as i64)))
}

/// The string as a reply of its own, nil if there is none.
fn old_value(tx: &Txn<'_>, key: &[u8]) -> Result<Reply<'static>> {
    Ok(tx
        .view()
        .string(key)?
        .map_or(Reply::Nil, |value| tx.view().budget().own(Reply::Bulk(value))))
}

pub(super) fn set_value(tx: &mut Txn<'_>, key: &[u8], value: &[u8], expiry: Expiry) {
    set_as_asked(tx, (key, value), expiry, false);
}

/// The same where it may be a lock: what is new, and has a deadline.
#[inline(always)]
#[allow(clippy::inline_always)] // every SET runs it, and the call costs about as much as the body
fn set_as_asked(tx: &mut Txn<'_>, (key, value): (&[u8], &[u8]), expiry: Expiry, is_new: bool) {
    match expiry {
        Expiry::At(until) if is_new => tx.set_lock(key, value, until),
        _ => tx.set_string(key, value, expiry),
    }
    tell(tx, "set", key, expiry);
}

/// Tells of what happened to a string, and of the expiry that it gets: of one in the past also that it is over.
#[inline]
pub(super) fn tell(tx: &mut Txn<'_>, event: &'static str, key: &[u8], expiry: Expiry) {
    tx.notify(Class::String, event, key);
    if let Expiry::At(at) = expiry {
        tx.notify(Class::Generic, "expire", key);
        if at <= tx.now() {
            tx.notify(Class::Expired, "expired", key);
        }
    }
}

fn increase(tx: &mut Txn<'_>, key: &[u8], by: i64) -> Result<Reply<'static>> {
    let old = match tx.view().string(key)? {
        Some(value) => parse_int(&value).ok_or(ReplyError::NOT_AN_INTEGER)?,
        None => 0,
    };
    let overflow = ReplyError::fixed("ERR increment or decrement would overflow");
    let new = old.checked_add(by).ok_or(overflow)?;
    tx.set_string(key, &int_bytes(new), Expiry::Keep);
    tx.notify(Class::String, "incrby", key);
    Ok(Reply::Int(new))
}

fn set_with_ttl(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let (key, ttl, value) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let at = deadline(tx.present(), option, ttl, command)?;
    set_value(tx, key, value, Expiry::At(at));
    Ok(Reply::Ok)
}

fn pairs<'a>(args: &mut Args<'a>, command: &str) -> Result<&'a [[&'a [u8]; 2]]> {
    let (pairs, left) = args.rest().as_chunks::<2>();
    if left.is_empty() { Ok(pairs) } else { Err(wrong_arity(command)) }
}

fn check_length(bytes: usize) -> Result<()> {
    if bytes > STRING_BYTES_MAX {
        return Err(ReplyError::fixed(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    Ok(())
}
