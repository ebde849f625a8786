//! Commands on keys of any type. Table first; handlers below in the same order. Scripts: tests/scripts/generic.

pub(super) mod dump;
pub(super) mod object;
pub(super) mod sort;

use alloc::vec::Vec;

use super::options::expiry::{ExpiryOption, deadline_or_past};
use super::options::no_op::nothing_to_delete;
use super::options::scan::{self, ScanOptions, Scanned};
use crate::base::budget::REPLY_BYTES;
use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::reply::Reply;
use crate::spec::args::{Args, keyword};
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Handler, KeyFacts, Txn, View};

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Generic,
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
            summary: "Copies the value of a key to a new key.",
            syntax: "source destination [DB destination-db] [REPLACE]",
            since: "6.2.0",
            complexity: "O(N) where N is the length of the value",
        },
        CommandSpec {
            name: "DEL",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RM_DELETE },
            flags: flags!(ONLY_DELETES | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Unless { no_op: nothing_to_delete, write: del },
            summary: "Deletes one or more keys.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "EXISTS",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
            flags: flags!(FAST | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(exists),
            summary: "Determines whether one or more keys exist.",
            syntax: "key [key ...]",
            since: "1.0.0",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "EXPIRE",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RW_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(expire),
            summary: "Sets the expiration time of a key in seconds.",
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
            summary: "Sets the expiration time of a key to a Unix timestamp.",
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
            summary: "Returns the expiration time of a key as a Unix timestamp.",
            syntax: "key",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "KEYS",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(REQUEST_ALL_SHARDS | NONDETERMINISTIC_ORDER),
            categories: categories!(READ | KEYSPACE | DANGEROUS),
            handler: Handler::Read(keys),
            summary: "Returns all key names that match a pattern.",
            syntax: "pattern",
            since: "1.0.0",
            complexity: "O(N) where N is the number of keys in the database",
        },
        CommandSpec {
            name: "MOVE",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(FAST),
            categories: categories!(WRITE | KEYSPACE),
            handler: Handler::Write(move_key),
            summary: "Moves a key to another database.",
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
            summary: "Removes the expiration time of a key.",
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
            summary: "Sets the expiration time of a key in milliseconds.",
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
            summary: "Sets the expiration time of a key to a Unix milliseconds timestamp.",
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
            summary: "Returns the expiration time of a key as a Unix milliseconds timestamp.",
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
            summary: "Returns the expiration time in milliseconds of a key.",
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
            summary: "Returns a random key name from the database.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(log N) where N is the number of slots",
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
            summary: "Renames a key and overwrites the destination.",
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
            summary: "Renames a key only when the target key name doesn't exist.",
            syntax: "key newkey",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCAN",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NONDETERMINISTIC | REQUEST_SPECIAL | RESPONSE_SPECIAL),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(scan),
            summary: "Iterates over the key names in the database.",
            syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
            since: "2.8.0",
            complexity: "O(1) for every call",
        },
        CommandSpec {
            name: "TOUCH",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RO },
            flags: flags!(FAST | REQUEST_MULTI_SHARD | RESPONSE_AGG_SUM),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(touch),
            summary: "Returns the number of existing keys out of those specified.",
            syntax: "key [key ...]",
            since: "3.2.1",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "TTL",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(ttl),
            summary: "Returns the expiration time in seconds of a key.",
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
            summary: "Determines the type of value stored at a key.",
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
            handler: Handler::Unless { no_op: nothing_to_delete, write: del },
            summary: "Deletes one or more keys.",
            syntax: "key [key ...]",
            since: "4.0.0",
            complexity: "O(N) where N is the number of keys",
        },
    ],
};

fn copy(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    let (mut db, mut replace) = (tx.db(), false);
    while args.has_more() {
        if args.eat("REPLACE") {
            replace = true;
        } else if args.eat("DB") {
            db = tx.database(args.database_index()?)?;
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    if db == tx.db() && from == to {
        return Err(ReplyError::fixed("ERR source and destination objects are the same"));
    }
    if !replace && tx.view().at_db(db).facts(to).is_some() {
        return Ok(Reply::Int(0));
    }
    let is_copied = tx.copy(from, db, to);
    if is_copied {
        tx.notify_at(db, "copy_to", to);
    }
    Ok(Reply::flag(is_copied))
}

fn del(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let removed = args.rest().iter().filter(|key| tx.delete(key)).count();
    Ok(Reply::Int(removed as i64))
}

fn exists<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let found = args.rest().iter().filter(|key| view.facts(key).is_some()).count();
    Ok(Reply::Int(found as i64))
}

fn expire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_by(tx, args, ExpiryOption::Ex, "expire")
}

fn expireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_by(tx, args, ExpiryOption::ExAt, "expireat")
}

fn expiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_expiry(view, args, |at, _| (at + 500) / 1000)
}

fn keys<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let pattern = args.bytes()?;
    glob::check(pattern)?;
    let mut found = Vec::new();
    view.for_each_key(&mut |key, _| {
        if view.work().matches(pattern, key) && view.budget().admits(REPLY_BYTES) {
            found.push(Reply::bulk(key));
        }
    });
    if is_planted(Canary::KeysLackLast) {
        found.pop();
    }
    Ok(Reply::Array(found))
}

fn move_key(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let db = tx.database(args.database_index()?)?;
    if db == tx.db() {
        return Err(ReplyError::fixed("ERR source and destination objects are the same"));
    }
    if tx.view().at_db(db).facts(key).is_some() || tx.view().facts(key).is_none() {
        return Ok(Reply::Int(0));
    }
    tx.rename(key, db, key);
    tx.notify_at(tx.db(), "move_from", key);
    tx.notify_at(db, "move_to", key);
    Ok(Reply::Int(1))
}

fn persist(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let expires = tx.view().facts(key).is_some_and(|facts| facts.expires_at.is_some());
    if expires {
        tx.set_expiry(key, None);
    }
    Ok(Reply::flag(expires))
}

fn pexpire(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_by(tx, args, ExpiryOption::Px, "pexpire")
}

fn pexpireat(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    expire_by(tx, args, ExpiryOption::PxAt, "pexpireat")
}

fn pexpiretime<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_expiry(view, args, |at, _| at)
}

fn pttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_expiry(view, args, u64::saturating_sub)
}

fn randomkey<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(view.random_key(view.seed()).map_or(Reply::Nil, Reply::bulk))
}

fn rename(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    if tx.view().facts(from).is_none() {
        return Err(ReplyError::NO_SUCH_KEY);
    }
    if from != to {
        give_name(tx, from, to);
    }
    Ok(Reply::Ok)
}

fn renamenx(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (from, to) = (args.bytes()?, args.bytes()?);
    if tx.view().facts(from).is_none() {
        return Err(ReplyError::NO_SUCH_KEY);
    }
    if tx.view().facts(to).is_some() {
        return Ok(Reply::Int(0));
    }
    give_name(tx, from, to);
    Ok(Reply::Int(1))
}

fn scan<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let cursor = scan::cursor(&mut args)?;
    let options = ScanOptions::parse(&mut args, Scanned::Keys)?;
    let mut found = Vec::new();
    let next = view.scan(cursor, options.count, &mut |key, kind| {
        let is_wanted = |wanted: &[u8]| kind.name().as_bytes().eq_ignore_ascii_case(wanted);
        if options.fits(view, key) && options.wanted.is_none_or(is_wanted) {
            found.push(Reply::bulk(key));
        }
    });
    Ok(scan::reply(next, found))
}

/// A value that is looked at counts as used.
fn touch<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let found = args.rest().iter().filter(|key| view.value(key).is_some()).count();
    Ok(Reply::Int(found as i64))
}

fn ttl<'a>(view: &View<'a>, args: Args<'_>) -> Result<Reply<'a>> {
    about_expiry(view, args, |at, now| (at.saturating_sub(now) + 500) / 1000)
}

fn type_of<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::status(view.facts(args.bytes()?).map_or("none", |facts| facts.type_name.name())))
}

fn give_name(tx: &mut Txn<'_>, from: &[u8], to: &[u8]) {
    tx.rename(from, tx.db(), to);
    tx.notify_at(tx.db(), "rename_from", from);
    tx.notify_at(tx.db(), "rename_to", to);
}

/// -2 without the key, -1 without an expiry, else what `tell` makes of the deadline and now, both in wall time.
fn about_expiry<'a>(
    view: &View<'a>,
    mut args: Args<'_>,
    tell: fn(u64, u64) -> u64,
) -> Result<Reply<'a>> {
    let facts = view.facts(args.bytes()?);
    let wall = |time| view.wall_offset().to_wall(time);
    Ok(Reply::Int(match facts {
        None => -2,
        Some(KeyFacts { expires_at: None, .. }) => -1,
        Some(KeyFacts { expires_at: Some(at), .. }) => tell(wall(at), wall(view.clock())) as i64,
    }))
}

fn expire_by(
    tx: &mut Txn<'_>,
    mut args: Args<'_>,
    option: ExpiryOption,
    command: &str,
) -> Result<Reply<'static>> {
    let (key, time) = (args.bytes()?, args.bytes()?);
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    while let Some(word) = args.maybe() {
        match keyword(word).as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => {
                let text = [b"ERR Unsupported option ", word].concat();
                return Err(ReplyError::made(text));
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(ReplyError::fixed(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(ReplyError::fixed("ERR GT and LT options at the same time are not compatible"));
    }
    let at = deadline_or_past(tx.present(), option, time, command)?;
    let Some(facts) = tx.view().facts(key) else { return Ok(Reply::Int(0)) };
    let old = facts.expires_at;
    let refused = (nx && old.is_some())
        || (xx && old.is_none())
        || (gt && old.is_none_or(|old| at <= old))
        || (lt && old.is_some_and(|old| at >= old));
    if refused {
        return Ok(Reply::Int(0));
    }
    Ok(Reply::flag(tx.set_expiry(key, Some(at))))
}
