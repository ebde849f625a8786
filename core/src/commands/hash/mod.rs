//! Hash commands. Test scripts: tests/scripts/hash.

pub(super) mod ttl;

use alloc::vec::Vec;

use super::options::count::signed_count;
use super::options::random;
use super::options::scan::{self, ScanOptions, ScanTarget};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::number::{Extended, int_bytes, parse_int};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags, wrong_arity,
};
use crate::txn::{Handler, Txn, View};
use crate::types::{Hash, HashRef};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Hash,
    commands: &[
        CommandSpec {
            name: "HDEL",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_DELETE),
            flags: flags!(FAST | RELEASES),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hdel),
            summary: "Removes the given fields from a hash. The hash is deleted if it becomes empty.",
            syntax: "key field [field ...]",
            since: "2.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HEXISTS",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hexists),
            summary: "Checks whether a hash has a given field.",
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
            summary: "Reads one field of a hash.",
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
            summary: "Reads a whole hash as field-value pairs.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) for a hash of N fields",
        },
        CommandSpec {
            name: "HINCRBY",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hincrby),
            summary: "Adds an integer to a hash field. A missing field counts as 0.",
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
            summary: "Adds a floating-point number to a hash field. A missing field counts as 0.",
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
            summary: "Lists the field names of a hash.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) for a hash of N fields",
        },
        CommandSpec {
            name: "HLEN",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hlen),
            summary: "Counts the fields in a hash.",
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
            summary: "Reads the given fields of a hash.",
            syntax: "key field [field ...]",
            since: "2.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HMSET",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hmset),
            summary: "Writes hash fields like HSET, but replies with OK.",
            syntax: "key field value [field value ...]",
            since: "2.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HRANDFIELD",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hrandfield),
            summary: "Picks random fields from a hash, optionally with their values.",
            syntax: "key [count [WITHVALUES]]",
            since: "6.2.0",
            complexity: "O(N) to return N fields",
        },
        CommandSpec {
            name: "HSCAN",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | HASH),
            handler: Handler::Read(hscan),
            summary: "Reads a hash in batches, using a cursor.",
            syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
            since: "2.8.0",
            complexity: "O(1) per call",
        },
        CommandSpec {
            name: "HSET",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hset),
            summary: "Writes hash fields and returns how many are new.",
            syntax: "key field value [field value ...]",
            since: "2.0.0",
            complexity: "O(N) for N fields",
        },
        CommandSpec {
            name: "HSETNX",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HASH),
            handler: Handler::Write(hsetnx),
            summary: "Adds a field to a hash, unless the hash already has it.",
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
            summary: "Returns the size in bytes of a hash field's value.",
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
            summary: "Lists the values of a hash without their field names.",
            syntax: "key",
            since: "2.0.0",
            complexity: "O(N) for a hash of N fields",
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
    Ok(Reply::flag(field_value(view, args)?.is_some()))
}

fn hget<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(field_value(view, args)?.map_or(Reply::Nil, Reply::bulk))
}

/// Looks up a hash that will be read in full. Charges for the work of skipping expired fields, and
/// reserves memory for `replies` reply elements per field.
fn hash_for_full_read<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    replies: usize,
) -> Result<Option<HashRef<'a>>> {
    let hash = view.get::<Hash>(args.bytes()?)?;
    view.work().visit(hash.map_or(0, HashRef::expired_count));
    view.budget().reserve_each(hash.map_or(0, HashRef::len), replies * REPLY_BYTES)?;
    Ok(hash)
}

fn hgetall<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = hash_for_full_read(view, args, 2)?;
    Ok(Reply::Map(hash.into_iter().flat_map(HashRef::iter).map(pair).collect()))
}

fn hincrby(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, field, by) = (args.bytes()?, args.bytes()?, args.int()?);
    let old = match tx.get::<Hash>(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            let error = ReplyError::from_static("ERR hash value is not an integer");
            parse_int(value).ok_or(error)?
        }
        None => 0,
    };
    let overflow = ReplyError::from_static("ERR increment or decrement would overflow");
    let new = old.checked_add(by).ok_or(overflow)?;
    tx.edit::<Hash, _>(key, "hincrby", |hash| (hash.set_keep_ttl(field, &int_bytes(new)), true))?;
    Ok(Reply::Int(new))
}

fn hincrbyfloat(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    tx.view().work().add_float_math(args.argv().iter().skip(3).copied());
    let (key, field, by) = (args.bytes()?, args.bytes()?, args.extended()?);
    if by.plus(Extended::ZERO).is_none() {
        return Err(ReplyError::from_static("ERR value is NaN or Infinity"));
    }
    let old = match tx.get::<Hash>(key)?.and_then(|hash| hash.get(field)) {
        Some(value) => {
            let error = ReplyError::from_static("ERR hash value is not a float");
            tx.view().work().add_float_math([value]);
            Extended::parse(value).ok_or(error)?
        }
        None => Extended::ZERO,
    };
    let infinite = ReplyError::from_static("ERR increment would produce NaN or Infinity");
    let new = old.plus(by).ok_or(infinite)?.print();
    tx.edit::<Hash, _>(key, "hincrbyfloat", |hash| (hash.set_keep_ttl(field, &new), true))?;
    Ok(Reply::bulk_owned(new))
}

fn hkeys<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = hash_for_full_read(view, args, 1)?;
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
    let count = if args.has_more() { Some(signed_count(&mut args)?) } else { None };
    let with_values = args.consume("WITHVALUES");
    args.end()?;
    if with_values && count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(ReplyError::from_static("ERR value is out of range"));
    }
    let hash = view.get::<Hash>(key)?;
    let with_expired = hash.filter(|hash| hash.expired_count() > 0);
    view.work().visit(with_expired.map_or(0, |hash| hash.len() + hash.expired_count()));
    view.budget().reserve_each(with_expired.map_or(0, HashRef::len), size_of::<[&[u8]; 2]>())?;
    let live_fields: Vec<_> = with_expired.into_iter().flat_map(HashRef::iter).collect();
    let choose = |count| match hash {
        Some(_) if !live_fields.is_empty() => {
            let nth = |rank| live_fields.get(rank).copied();
            random::choose(
                (view.seed(), view.budget()),
                count,
                live_fields.len(),
                live_fields.iter().copied(),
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
    let options = ScanOptions::parse(&mut args, ScanTarget::Hash)?;
    view.work().visit(hash.expired_count().min(options.count));
    let mut found = Vec::new();
    let next = hash.scan(cursor, options.count, &mut |field, value| {
        view.work().visit(1);
        if options.accepts(view, field) {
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
    let is_new = tx.get::<Hash>(key)?.is_none_or(|hash| hash.get(field).is_none());
    if is_new {
        tx.edit::<Hash, _>(key, "hset", |hash| (hash.set(field, value), true))?;
    }
    Ok(Reply::flag(is_new))
}

fn hstrlen<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int(field_value(view, args)?.map_or(0, <[u8]>::len) as i64))
}

fn hvals<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    let hash = hash_for_full_read(view, args, 1)?;
    let fields = hash.into_iter().flat_map(HashRef::iter);
    Ok(Reply::Array(fields.map(|(_, value)| Reply::bulk(value)).collect()))
}

/// Parses a key and a field, and returns the field's value.
fn field_value<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Option<&'a [u8]>> {
    let (key, field) = (args.bytes()?, args.bytes()?);
    Ok(view.get::<Hash>(key)?.and_then(|hash| hash.get(field)))
}

fn pair<'a>((field, value): (&'a [u8], &'a [u8])) -> (Reply<'a>, Reply<'a>) {
    (Reply::bulk(field), Reply::bulk(value))
}

/// Sets all given fields, even those whose value is unchanged. Returns the number of new fields.
fn set_fields(tx: &mut Txn<'_>, mut args: Args<'_>, command: &str) -> Result<usize> {
    let key = args.bytes()?;
    let (pairs, remainder) = args.rest().as_chunks::<2>();
    if !remainder.is_empty() {
        return Err(wrong_arity(command));
    }
    tx.edit::<Hash, _>(key, "hset", |hash| {
        hash.reserve(pairs.len());
        let new = pairs.iter().filter(|[field, value]| hash.set(field, value)).count();
        (new, true)
    })
}
