//! DUMP and RESTORE, which use Redis's serialization format for single values. Test scripts:
//! tests/scripts/generic.

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::rdb;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::local::lru::KeyUsage;
use crate::txn::{Handler, Txn, View};
use crate::types::value::{Content, Value, ValueRef};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Generic,
    commands: &[
        CommandSpec {
            name: "DUMP",
            arity: Arity::Exactly(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(dump),
            summary: "Serializes a key's value into a payload that RESTORE accepts.",
            syntax: "key",
            since: "2.6.0",
            complexity: "O(N) in the size of the value",
        },
        CommandSpec {
            name: "RESTORE",
            arity: Arity::AtLeast(4),
            keys: Keys::at(1, KeyFlags::OW_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | KEYSPACE | DANGEROUS),
            handler: Handler::Write(restore),
            summary: "Loads a DUMP payload into a key.",
            syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            since: "2.6.0",
            complexity: "O(N*log(N)) in the size of the value",
        },
    ],
};

/// The work of encoding and checksumming a payload, for each byte that is reserved for it.
const DUMP_WORK_PER_BYTE: usize = 8;

fn dump<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let Some(value) = view.value(key) else { return Ok(Reply::Nil) };
    let expanded = value.as_frame().map(|_| view.string_of(key, value)).transpose()?;
    view.budget().reserve(expanded.as_deref().map_or(0, <[u8]>::len))?;
    let expanded = expanded.map(|text| Value::string(&text));
    let value = expanded.as_ref().map_or(value, ValueRef::External);
    view.work().visit(value.content().tree_size().0);
    if let Content::Entries { second_tree: Some(metadata), .. } = value.content() {
        // Each consumer group, pending entry or field deadline takes several lookups.
        view.work().insert(metadata.len());
    }
    let bytes = value.with_value(rdb::dump_bytes_max);
    view.work().add_bytes(DUMP_WORK_PER_BYTE * bytes);
    view.budget().reserve(bytes)?;
    let (now, level) = (view.now_with_offset(), view.level());
    Ok(Reply::bulk_owned(value.with_value(|value| rdb::dump(value, now, level))))
}

fn restore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, ttl, payload) = (args.bytes()?, args.bytes()?, args.bytes()?);
    let (replace, absolute, usage) = parse_restore_options(&mut args)?;
    if !replace && tx.view().key_info(key).is_some() {
        return Err(ReplyError::from_static("BUSYKEY Target key name already exists."));
    }
    let ttl = parse_int(ttl).ok_or(ReplyError::NOT_AN_INTEGER)?;
    if ttl < 0 {
        return Err(ReplyError::from_static("ERR Invalid TTL value, must be >= 0"));
    }
    let now = tx.now_with_offset();
    let value = rdb::restore(payload, now.wall_offset, tx.view().budget(), tx.view().work())?;
    let expires_at = match (ttl, absolute) {
        (0, _) => None,
        (at, true) => Some(at),
        // As in Redis, a TTL that overflows is treated as already expired.
        (ttl, false) => Some(ttl.checked_add(now.wall_ms() as i64).unwrap_or(0)),
    };
    let expires_at = expires_at.map(|at| now.wall_offset.to_log(at as u64));
    if expires_at.is_some_and(|at| at <= now.time) {
        tx.delete(key);
        return Ok(Reply::Ok);
    }
    tx.restore(key, value, expires_at, usage);
    Ok(Reply::Ok)
}

/// Parses the options of RESTORE. Returns `(replace, absolute_ttl, usage)`, where `usage` is the
/// IDLETIME or FREQ value.
fn parse_restore_options(args: &mut Args<'_>) -> Result<(bool, bool, Option<KeyUsage>)> {
    const INVALID_IDLE_TIME: ReplyError =
        ReplyError::from_static("ERR Invalid IDLETIME value, must be >= 0");
    const INVALID_FREQUENCY: ReplyError =
        ReplyError::from_static("ERR Invalid FREQ value, must be >= 0 and <= 255");
    let (mut replace, mut absolute, mut usage) = (false, false, None);
    while args.has_more() {
        if args.consume("REPLACE") {
            replace = true;
        } else if args.consume("ABSTTL") {
            absolute = true;
        } else if !matches!(usage, Some(KeyUsage::Frequency(_))) && args.consume("IDLETIME") {
            usage = Some(KeyUsage::Idle(args.int()?.try_into().map_err(|_| INVALID_IDLE_TIME)?));
        } else if !matches!(usage, Some(KeyUsage::Idle(_))) && args.consume("FREQ") {
            usage =
                Some(KeyUsage::Frequency(args.int()?.try_into().map_err(|_| INVALID_FREQUENCY)?));
        } else {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok((replace, absolute, usage))
}
