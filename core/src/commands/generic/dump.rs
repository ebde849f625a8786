//! DUMP and RESTORE: a value as bytes, in the form that Redis uses between servers. Table first; handlers below. Scripts:
//! tests/scripts/generic.

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::rdb::{self, Refusal};
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::state::local::lru::PastUse;
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::Generic,
    commands: &[
        CommandSpec {
            name: "DUMP",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(dump),
            summary: "Returns a serialized representation of the value stored at a key.",
            syntax: "key",
            since: "2.6.0",
            complexity: "O(N) where N is the number of bytes and elements of the value",
        },
        CommandSpec {
            name: "RESTORE",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::OW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | KEYSPACE | DANGEROUS),
            handler: Handler::Write(restore),
            summary: "Creates a key from the serialized representation of a value.",
            syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            since: "2.6.0",
            complexity: "O(N*log(N)) where N is the number of bytes and elements of the value",
        },
    ],
};

fn dump<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let Some(value) = view.value(args.bytes()?) else { return Ok(Reply::Nil) };
    view.work().visit(value.content().tree_size().0);
    view.budget().reserve(value.with(rdb::dump_bytes_max))?;
    Ok(Reply::bulk_owned(value.with(|value| rdb::dump(value, view.present()))))
}

fn restore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, ttl, payload) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let (replace, absolute, past) = options(&mut args)?;
    if !replace && tx.view().facts(key).is_some() {
        return Err(ReplyError::fixed("BUSYKEY Target key name already exists."));
    }
    let ttl = parse_int(ttl).ok_or(ReplyError::NOT_AN_INTEGER)?;
    if ttl < 0 {
        return Err(ReplyError::fixed("ERR Invalid TTL value, must be >= 0"));
    }
    let now = tx.present();
    let value =
        rdb::restore(payload, now.wall_offset, tx.view().budget()).map_err(Refusal::error)?;
    let expires_at = match (ttl, absolute) {
        (0, _) => None,
        (at, true) => Some(at),
        // Further than time goes is the past, as in Redis.
        (ttl, false) => Some(ttl.checked_add(now.wall_ms() as i64).unwrap_or(0)),
    };
    let expires_at = expires_at.map(|at| now.wall_offset.to_log(at as u64));
    if expires_at.is_some_and(|at| at <= now.time) {
        tx.delete(key);
        return Ok(Reply::Ok);
    }
    tx.restore(key, value, expires_at, past);
    Ok(Reply::Ok)
}

/// Whether to replace, whether the time is a date, and how the key was used.
fn options(args: &mut Args<'_>) -> Result<(bool, bool, Option<PastUse>)> {
    const NO_IDLE_TIME: ReplyError = ReplyError::fixed("ERR Invalid IDLETIME value, must be >= 0");
    const NO_FREQUENCY: ReplyError =
        ReplyError::fixed("ERR Invalid FREQ value, must be >= 0 and <= 255");
    let (mut replace, mut absolute, mut past) = (false, false, None);
    while args.has_more() {
        if args.eat("REPLACE") {
            replace = true;
        } else if args.eat("ABSTTL") {
            absolute = true;
        } else if !matches!(past, Some(PastUse::Frequency(_))) && args.eat("IDLETIME") {
            past = Some(PastUse::Idle(args.int()?.try_into().map_err(|_| NO_IDLE_TIME)?));
        } else if !matches!(past, Some(PastUse::Idle(_))) && args.eat("FREQ") {
            past = Some(PastUse::Frequency(args.int()?.try_into().map_err(|_| NO_FREQUENCY)?));
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok((replace, absolute, past))
}
