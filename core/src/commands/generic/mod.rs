//! Commands for keys of any type. Test scripts: tests/scripts/generic.

pub(super) mod dump;
pub(super) mod object;
pub(super) mod sort;

use alloc::vec::Vec;

use super::options::expiry::{ExpiryOption, deadline_or_past};
use super::options::no_op::nothing_to_delete;
use super::options::scan::{self, ScanOptions, ScanTarget};
use crate::base::budget::REPLY_BYTES;
use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword};
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, KeyInfo, Txn, View};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Generic,
    commands: &[
        CommandSpec {
            name: "COPY",
            arity: Arity::AtLeast(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RO_ACCESS, KeyFlags::OW_UPDATE],
            },
            flags: flags!(DENY_OOM | NOTIFIES_MISSES),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(copy),
            summary: "Duplicates a key under another name, optionally in another database.",
            syntax: "source destination [DB destination-db] [REPLACE]",
            since: "6.2.0",
            complexity: "O(N) for a value of length N",
        },
        CommandSpec {
            name: "DEL",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RM_DELETE },
            flags: flags!(ONLY_DELETES | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_delete, write: del },
            summary: "Removes the given keys and returns how many existed.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "EXISTS",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
            flags: flags!(FAST | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(exists),
            summary: "Counts how many of the given keys exist.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "EXPIRE",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(expire),
            summary: "Makes a key expire after a number of seconds.",
            syntax: "key seconds [NX | XX | GT | LT]",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "EXPIREAT",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(expireat),
            summary: "Makes a key expire at a Unix time in seconds.",
            syntax: "key unix-time-seconds [NX | XX | GT | LT]",
            since: "1.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "EXPIRETIME",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(expiretime),
            summary: "Returns the Unix time in seconds at which a key expires.",
            syntax: "key",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "KEYS",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(REQUEST_ALL_SHARDS | NONDETERMINISTIC_ORDER | ALL_SLOTS),
            categories: categories!(READ | KEYSPACE | DANGEROUS),
            handler: Handler::Read(keys),
            summary: "Lists the keys in the database that match a glob pattern.",
            syntax: "pattern",
            since: "1.0.0",
            complexity: "O(N) for a database of N keys",
        },
        CommandSpec {
            name: "MOVE",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(move_key),
            summary: "Transfers a key to another database, unless that database already has a key with \
                 the same name.",
            syntax: "key db",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PERSIST",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(persist),
            summary: "Clears a key's TTL so that the key no longer expires.",
            syntax: "key",
            since: "2.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PEXPIRE",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(pexpire),
            summary: "Makes a key expire after a number of milliseconds.",
            syntax: "key milliseconds [NX | XX | GT | LT]",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PEXPIREAT",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(pexpireat),
            summary: "Makes a key expire at a Unix time in milliseconds.",
            syntax: "key unix-time-milliseconds [NX | XX | GT | LT]",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PEXPIRETIME",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(pexpiretime),
            summary: "Returns the Unix time in milliseconds at which a key expires.",
            syntax: "key",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PTTL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(pttl),
            summary: "Returns how many milliseconds remain until a key expires.",
            syntax: "key",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RANDOMKEY",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(REQUEST_ALL_SHARDS | RESPONSE_SPECIAL | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(randomkey),
            summary: "Picks a key at random and returns its name.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(log N) for N slots",
        },
        CommandSpec {
            name: "RENAME",
            arity: Arity::Exactly(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::OW_UPDATE],
            },
            flags: flags!(),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(rename),
            summary: "Changes a key's name, replacing any key that already has the new name.",
            syntax: "key newkey",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "RENAMENX",
            arity: Arity::Exactly(3),
            keys: Keys::FirstAndRest {
                first: 1,
                last: 2,
                flags: [KeyFlags::RW_ACCESS_DELETE, KeyFlags::OW_INSERT],
            },
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(renamenx),
            summary: "Changes a key's name, unless the new name is taken.",
            syntax: "key newkey",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCAN",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NONDETERMINISTIC | REQUEST_SPECIAL | RESPONSE_SPECIAL | ALL_SLOTS),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(scan),
            summary: "Lists the keys in the database in batches, using a cursor.",
            syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            since: "2.8.0",
            complexity: "O(1) per call",
        },
        CommandSpec {
            name: "TOUCH",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
            flags: flags!(FAST | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(touch),
            summary: "Marks keys as recently used and returns how many exist.",
            syntax: "key [key ...]",
            since: "3.2.1",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "TTL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(ttl),
            summary: "Returns how many seconds remain until a key expires.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "TYPE",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO),
            flags: flags!(FAST),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(type_of),
            summary: "Returns the name of a key's data type.",
            syntax: "key",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "UNLINK",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RM_DELETE },
            flags: flags!(FAST | ONLY_DELETES | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::WriteUnlessNoOp { no_op: nothing_to_delete, write: del },
            summary: "Removes the given keys, exactly as DEL does.",
            syntax: "key [key ...]",
            since: "4.0.0",
            complexity: "O(N) for N keys",
        },
    ],
};

fn copy(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let (mut db, mut replace) = (tx.db(), false);
    while args.has_more() {
        if args.consume("REPLACE") {
            replace = true;
        } else if args.consume("DB") {
            db = tx.database(args.database_index()?)?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    if db == tx.db() && from == to {
        return Err(ReplyError::from_static("ERR source and destination objects are the same"));
    }
    if !replace && tx.view().with_db(db).key_info(to).is_some() {
        return Ok(Reply::Int(0));
    }
    let is_copied = tx.copy(from, db, to);
    if is_copied {
        tx.notify_in_db(db, "copy_to", to);
    }
    Ok(Reply::flag(is_copied))
}

fn del(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let removed = args.rest().iter().filter(|key| tx.delete(key)).count();
    Ok(Reply::Int(removed as i64))
}

fn exists<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let found = args.rest().iter().filter(|key| view.key_info(key).is_some()).count();
    Ok(Reply::Int(found as i64))
}

fn expire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_generic(tx, args, ExpiryOption::Ex, "expire")
}

fn expireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_generic(tx, args, ExpiryOption::ExAt, "expireat")
}

fn expiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    expiry_reply(view, args, |at, _| (at + 500) / 1000)
}

fn keys<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let pattern = args.bytes()?;
    glob::check(pattern)?;
    let mut found = Vec::new();
    view.for_each_key(&mut |key, _| {
        if view.work().matches(pattern, key) && view.budget().try_reserve(REPLY_BYTES) {
            found.push(Reply::bulk(key));
        }
    });
    if is_injected(Canary::KeysOmitsLast) {
        found.pop();
    }
    Ok(Reply::Array(found))
}

fn move_key(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let db = tx.database(args.database_index()?)?;
    if db == tx.db() {
        return Err(ReplyError::from_static("ERR source and destination objects are the same"));
    }
    if tx.view().with_db(db).key_info(key).is_some() || tx.view().key_info(key).is_none() {
        return Ok(Reply::Int(0));
    }
    tx.rename(key, db, key);
    tx.notify_in_db(tx.db(), "move_from", key);
    tx.notify_in_db(db, "move_to", key);
    Ok(Reply::Int(1))
}

fn persist(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let expires = tx.view().key_info(key).is_some_and(|info| info.expires_at.is_some());
    if expires {
        tx.set_expiry(key, None);
    }
    Ok(Reply::flag(expires))
}

fn pexpire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_generic(tx, args, ExpiryOption::Px, "pexpire")
}

fn pexpireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_generic(tx, args, ExpiryOption::PxAt, "pexpireat")
}

fn pexpiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    expiry_reply(view, args, |at, _| at)
}

fn pttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    expiry_reply(view, args, u64::saturating_sub)
}

fn randomkey<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(view.random_key(view.seed()).map_or(Reply::Nil, Reply::bulk))
}

fn rename(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    if tx.view().key_info(from).is_none() {
        return Err(ReplyError::NO_SUCH_KEY);
    }
    if from != to {
        rename_and_notify(tx, from, to);
    }
    Ok(Reply::Ok)
}

fn renamenx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    if tx.view().key_info(from).is_none() {
        return Err(ReplyError::NO_SUCH_KEY);
    }
    if tx.view().key_info(to).is_some() {
        return Ok(Reply::Int(0));
    }
    rename_and_notify(tx, from, to);
    Ok(Reply::Int(1))
}

fn scan<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let cursor = scan::cursor(&mut args)?;
    let options = ScanOptions::parse(&mut args, ScanTarget::Keys)?;
    let mut found = Vec::new();
    let next = view.scan(cursor, options.count, &mut |item| {
        let (key, kind) = (item.key, item.record.value.type_name());
        let has_type = |type_name: &[u8]| kind.name().as_bytes().eq_ignore_ascii_case(type_name);
        if options.accepts(view, key) && options.type_filter.is_none_or(has_type) {
            found.push(Reply::bulk(key));
        }
    });
    Ok(scan::reply(next, found))
}

/// Looking up the value records an access to the key.
fn touch<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let found = args.rest().iter().filter(|key| view.touch(key)).count();
    Ok(Reply::Int(found as i64))
}

fn ttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    expiry_reply(view, args, |at, now| (at.saturating_sub(now) + 500) / 1000)
}

fn type_of<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::status(view.key_info(args.bytes()?).map_or("none", |info| info.type_name.name())))
}

fn rename_and_notify(tx: &mut Txn<'_>, from: &[u8], to: &[u8]) {
    tx.rename(from, tx.db(), to);
    tx.notify_in_db(tx.db(), "rename_from", from);
    tx.notify_in_db(tx.db(), "rename_to", to);
}

/// Builds the reply for TTL and its variants: -2 if the key is missing, -1 if it has no expiry, and
/// otherwise `convert(deadline, now)`. Both arguments to `convert` are Unix times in milliseconds.
fn expiry_reply<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    convert: fn(u64, u64) -> u64,
) -> Result<Reply<'a>> {
    let info = view.key_info(args.bytes()?);
    let wall = |time| view.wall_offset().to_wall(time);
    Ok(Reply::Int(match info {
        None => -2,
        Some(KeyInfo { expires_at: None, .. }) => -1,
        Some(KeyInfo { expires_at: Some(at), .. }) => convert(wall(at), wall(view.clock())) as i64,
    }))
}

fn expire_generic(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let (key, time) = (args.bytes()?, args.bytes()?);
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    while let Some(arg) = args.next_arg() {
        match keyword(arg).as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => {
                let text = [b"ERR Unsupported option ", arg].concat();
                return Err(ReplyError::new(text));
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(ReplyError::from_static(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(ReplyError::from_static(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    let at = deadline_or_past(tx.now_with_offset(), option, time, command)?;
    let Some(info) = tx.view().key_info(key) else { return Ok(Reply::Int(0)) };
    let old = info.expires_at;
    let is_rejected = (nx && old.is_some())
        || (xx && old.is_none())
        || (gt && old.is_none_or(|old| at <= old))
        || (lt && old.is_some_and(|old| at >= old));
    if is_rejected {
        return Ok(Reply::Int(0));
    }
    Ok(Reply::flag(tx.set_expiry(key, Some(at))))
}
