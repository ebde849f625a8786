//! Hash commands. Table first; handlers below in the same order. Scripts: tests/scripts/hash.

pub(super) mod ttl;

use alloc::vec::Vec;

use super::options::random;
use super::options::scan::{self, ScanOptions, Scanned};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::txn::{Handler, Txn, View};
use crate::types::{Hash, HashRef};

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Hash,
    commands: &[
        CommandSpec {
            name: "HDEL",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hdel),
            summary: "Deletes one or more fields and their values from a hash. Deletes the hash if no fields remain.",
            syntax: "key field [field ...]",
            since: "2.0.0",
            complexity: "O(N) where N is the number of fields to be removed",
        },
        CommandSpec {
            name: "HEXISTS",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hexists),
            summary: "Determines whether a field exists in a hash.",
            syntax: "key field",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HGET",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hget),
            summary: "Returns the value of a field in a hash.",
            syntax: "key field",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HGETALL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hgetall),
            summary: "Returns all fields and values in a hash.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) where N is the size of the hash",
        },
        CommandSpec {
            name: "HINCRBY",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hincrby),
            summary: "Increments the integer value of a field in a hash by a number. \
                    Uses 0 as initial value if the field doesn't exist.",
            syntax: "key field increment",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HINCRBYFLOAT",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hincrbyfloat),
            summary: "Increments the floating point value of a field by a number. Uses 0 as initial value if the field doesn't exist.",
            syntax: "key field increment",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HKEYS",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hkeys),
            summary: "Returns all fields in a hash.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) where N is the size of the hash",
        },
        CommandSpec {
            name: "HLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hlen),
            summary: "Returns the number of fields in a hash.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HMGET",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hmget),
            summary: "Returns the values of all fields in a hash.",
            syntax: "key field [field ...]",
            since: "2.0.0",
            complexity: "O(N) where N is the number of fields being requested",
        },
        CommandSpec {
            name: "HMSET",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hmset),
            summary: "Sets the values of multiple fields.",
            syntax: "key field value [field value ...]",
            since: "2.0.0",
            complexity: "O(N) where N is the number of fields being set",
        },
        CommandSpec {
            name: "HRANDFIELD",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hrandfield),
            summary: "Returns one or more random fields from a hash.",
            syntax: "key [count [WITHVALUES]]",
            since: "6.2.0",
            complexity: "O(N) where N is the number of fields returned",
        },
        CommandSpec {
            name: "HSCAN",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hscan),
            summary: "Iterates over fields and values of a hash.",
            syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
            since: "2.8.0",
            complexity: "O(1) for every call",
        },
        CommandSpec {
            name: "HSET",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hset),
            summary: "Creates or modifies the value of a field in a hash.",
            syntax: "key field value [field value ...]",
            since: "2.0.0",
            complexity: "O(N) where N is the number of fields being set",
        },
        CommandSpec {
            name: "HSETNX",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hsetnx),
            summary: "Sets the value of a field in a hash only when the field doesn't exist.",
            syntax: "key field value",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HSTRLEN",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hstrlen),
            summary: "Returns the length of the value of a field.",
            syntax: "key field",
            since: "3.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "HVALS",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC_ORDER),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hvals),
            summary: "Returns all values in a hash.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) where N is the size of the hash",
        },
    ],
};

fn hdel(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, fields) = (args.bytes()?, args.rest());
    let removed = tx.edit::<Hash, _>(key, "hdel", |hash| {
        let removed = fields.iter().filter(|field| hash.remove(field)).count();
        (removed, removed > 0)
    })?;
    Ok(Reply::Int(removed as i64))
}

fn hexists<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::flag(value(view, args)?.is_some()))
}

fn hget<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(value(view, args)?.map_or(Reply::Nil, Reply::bulk))
}

/// A hash whose fields are all looked at, with those that have ended.
/// Reserves `replies` elements of the reply for each field.
fn walked<'a>(view: &View<'a>, mut args: Args<'_>, replies: usize) -> Result<Option<HashRef<'a>>> {
    let hash = view.get::<Hash>(args.bytes()?)?;
    view.work().visit(hash.map_or(0, HashRef::ended));
    view.budget().reserve_each(hash.map_or(0, HashRef::len), replies * REPLY_BYTES)?;
    Ok(hash)
}

fn hgetall<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = walked(view, args, 2)?;
    Ok(Reply::Map(hash.into_iter().flat_map(HashRef::iter).map(pair).collect()))
}

fn hincrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, field, by) = (args.bytes()?, args.bytes()?, args.int()?);
    let old = match tx.get::<Hash>(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            let wrong = ReplyError::fixed("ERR hash value is not an integer");
            parse_int(value).ok_or(wrong)?
        }
        None => 0,
    };
    let overflow = ReplyError::fixed("ERR increment or decrement would overflow");
    let new = old.checked_add(by).ok_or(overflow)?;
    tx.edit::<Hash, _>(key, "hincrby", |hash| (hash.revalue(field, &int_bytes(new)), true))?;
    Ok(Reply::Int(new))
}

fn hincrbyfloat(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    tx.view().work().calculate(args.argv().iter().skip(3).copied());
    let (key, field, by) = (args.bytes()?, args.bytes()?, args.extended()?);
    if by.plus(Extended::ZERO).is_none() {
        return Err(ReplyError::fixed("ERR value is NaN or Infinity"));
    }
    let old = match tx.get::<Hash>(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            let wrong = ReplyError::fixed("ERR hash value is not a float");
            tx.view().work().calculate([value]);
            Extended::parse(value).ok_or(wrong)?
        }
        None => Extended::ZERO,
    };
    let infinite = ReplyError::fixed("ERR increment would produce NaN or Infinity");
    let new = old.plus(by).ok_or(infinite)?.print();
    tx.edit::<Hash, _>(key, "hincrbyfloat", |hash| (hash.revalue(field, &new), true))?;
    Ok(Reply::bulk_owned(new))
}

fn hkeys<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = walked(view, args, 1)?;
    let fields = hash.into_iter().flat_map(HashRef::iter);
    Ok(Reply::Array(fields.map(|(field, _)| Reply::bulk(field)).collect()))
}

fn hlen<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(view.get::<Hash>(args.bytes()?)?.map_or(0, |hash| hash.len() as i64)))
}

fn hmget<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let hash = view.get::<Hash>(args.bytes()?)?;
    let value =
        |field: &&[u8]| hash.and_then(|hash| hash.get(field)).map_or(Reply::Nil, Reply::bulk);
    Ok(Reply::Array(args.rest().iter().map(value).collect()))
}

fn hmset(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    set_fields(tx, args, "hmset")?;
    Ok(Reply::Ok)
}

fn hrandfield<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let count = if args.has_more() { Some(random::count(&mut args)?) } else { None };
    let with_values = args.has_more();
    if with_values && !args.eat("WITHVALUES") {
        return Err(ReplyError::SYNTAX);
    }
    args.end()?;
    if with_values && count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(ReplyError::fixed("ERR value is out of range"));
    }
    let hash = view.get::<Hash>(key)?;
    let ending = hash.filter(|hash| hash.ended() > 0);
    view.work().visit(ending.map_or(0, |hash| hash.len() + hash.ended()));
    view.budget().reserve_each(ending.map_or(0, HashRef::len), size_of::<[&[u8]; 2]>())?;
    let lasting: Vec<_> = ending.into_iter().flat_map(HashRef::iter).collect();
    let choose = |count| match hash {
        Some(_) if !lasting.is_empty() => {
            let nth = |rank| lasting.get(rank).copied();
            random::choose(
                (view.seed(), view.budget()),
                count,
                lasting.len(),
                lasting.iter().copied(),
                nth,
            )
        }
        Some(hash) => {
            random::choose((view.seed(), view.budget()), count, hash.len(), hash.iter(), |rank| {
                hash.nth(rank)
            })
        }
        None => Ok(Vec::new()),
    };
    let Some(count) = count else {
        let first = choose(1)?.first().copied();
        return Ok(first.map_or(Reply::Nil, |(field, _)| Reply::bulk(field)));
    };
    let chosen = choose(count)?.into_iter();
    Ok(if with_values {
        Reply::Pairs(chosen.map(pair).collect())
    } else {
        Reply::Array(chosen.map(|(field, _)| Reply::bulk(field)).collect())
    })
}

fn hscan<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let cursor = scan::cursor(&mut args)?;
    let Some(hash) = view.get::<Hash>(key)? else { return Ok(scan::reply(0, Vec::new())) };
    let options = ScanOptions::parse(&mut args, Scanned::Hash)?;
    view.work().visit(hash.ended().min(options.count));
    let mut found = Vec::new();
    let next = hash.scan(cursor, options.count, &mut |field, value| {
        view.work().visit(1);
        if options.fits(view, field) {
            found.push(Reply::bulk(field));
            found.extend((!options.no_values).then_some(Reply::bulk(value)));
        }
    });
    Ok(scan::reply(next, found))
}

fn hset(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    Ok(Reply::Int(set_fields(tx, args, "hset")? as i64))
}

fn hsetnx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, field, value) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let is_free = tx.get::<Hash>(key)?.is_none_or(|hash| hash.get(field).is_none());
    if is_free {
        tx.edit::<Hash, _>(key, "hset", |hash| (hash.set(field, value), true))?;
    }
    Ok(Reply::flag(is_free))
}

fn hstrlen<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(value(view, args)?.map_or(0, <[u8]>::len) as i64))
}

fn hvals<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = walked(view, args, 1)?;
    let fields = hash.into_iter().flat_map(HashRef::iter);
    Ok(Reply::Array(fields.map(|(_, value)| Reply::bulk(value)).collect()))
}

/// The value of the field that the arguments name.
fn value<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Option<&'a [u8]>> {
    let (key, field) = (args.bytes()?, args.bytes()?);
    Ok(view.get::<Hash>(key)?.and_then(|hash| hash.get(field)))
}

fn pair<'a>((field, value): (&'a [u8], &'a [u8])) -> (Reply<'a>, Reply<'a>) {
    (Reply::bulk(field), Reply::bulk(value))
}

/// Sets all fields, also to what they were; answers how many are new.
fn set_fields(tx: &mut Txn<'_>, mut args: Args<'_>, command: &str) -> Result<usize> {
    let key = args.bytes()?;
    let (pairs, left) = args.rest().as_chunks::<2>();
    if !left.is_empty() {
        return Err(wrong_arity(command));
    }
    tx.edit::<Hash, _>(key, "hset", |hash| {
        hash.expect(pairs.len());
        let new = pairs.iter().filter(|[field, value]| hash.set(field, value)).count();
        (new, true)
    })
}
