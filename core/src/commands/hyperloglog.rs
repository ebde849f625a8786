//! HyperLogLog commands. Table first; handlers below in the same order. What the strings are says `crate::types::hyperloglog`. Scripts:
//! tests/scripts/hyperloglog.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use super::options::reply_limit::{STRING_WORK_PER_BYTE, check_repeated_keys};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::state::notify::Class;
use crate::txn::{Expiry, Handler, Txn, View};
use crate::types::hyperloglog::{self as sketch, Damaged, Registers};

/// No valid sparse HyperLogLog is longer: each register takes two bytes at most, and the header is short.
const SPARSE_BYTES_VALID_MAX: usize = 3 * sketch::NO_REGISTERS.len();
const DAMAGED: ReplyError = ReplyError::fixed("INVALIDOBJ Corrupted HLL object detected");

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::HyperLogLog,
    commands: &[
        CommandSpec {
            name: "PFADD",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::Unless { no_op: pfadd_no_op, write: pfadd },
            summary: "Adds elements to a HyperLogLog key. Creates the key if it doesn't exist.",
            syntax: "key [element [element ...]]",
            since: "2.8.9",
            complexity: "O(1) to add every element",
        },
        CommandSpec {
            name: "PFCOUNT",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RW_ACCESS },
            flags: flags!(),
            categories: categories!(READ | HYPERLOGLOG),
            handler: Handler::Read(pfcount),
            summary: "Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s).",
            syntax: "key [key ...]",
            since: "2.8.9",
            complexity: "O(N) where N is the number of keys",
        },
        CommandSpec {
            name: "PFDEBUG",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RW_ACCESS),
            flags: flags!(DENY_OOM | ADMIN),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::Write(pfdebug),
            summary: "Shows what a HyperLogLog is made of, or makes it dense.",
            syntax: "<GETREG | DECODE | ENCODING | TODENSE> key",
            since: "2.8.9",
            complexity: "O(1), with high constant times",
        },
        CommandSpec {
            name: "PFMERGE",
            arity: Arity::AtLeast(2),
            keys: Keys::FirstAndRest {
                first: 1,
                last: -1,
                flags: [KeyFlags::RW_ACCESS_INSERT, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::Write(pfmerge),
            summary: "Merges one or more HyperLogLog values into a single key.",
            syntax: "destkey [sourcekey [sourcekey ...]]",
            since: "2.8.9",
            complexity: "O(N) to merge N HyperLogLogs, but with high constant times",
        },
        CommandSpec {
            name: "PFSELFTEST",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN),
            categories: categories!(HYPERLOGLOG),
            handler: Handler::Read(pfselftest),
            summary: "Checks that HyperLogLogs count here as they should.",
            syntax: "",
            since: "2.8.9",
            complexity: "O(1), with high constant times",
        },
    ],
};

impl From<Damaged> for ReplyError {
    fn from(_: Damaged) -> Self {
        DAMAGED
    }
}

/// The string at a key, which must be a HyperLogLog.
fn stored<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Cow<'a, [u8]>>> {
    let Some(bytes) = view.string(key)? else { return Ok(None) };
    if !sketch::is_one(&bytes) {
        return Err(ReplyError::fixed("WRONGTYPE Key is not a valid HyperLogLog string value."));
    }
    view.work().touch(bytes.len());
    Ok(Some(bytes))
}

/// The highest of each register. Answers whether one of them is dense.
fn merged(view: &View<'_>, keys: &[&[u8]], registers: &mut Registers) -> Result<bool> {
    check_repeated_keys(view, keys, STRING_WORK_PER_BYTE)?;
    let mut is_dense = false;
    for key in keys {
        if let Some(bytes) = stored(view, key)? {
            is_dense |= sketch::is_dense(&bytes);
            sketch::merge(registers, &bytes)?;
        }
    }
    view.work().touch(registers.len() * (keys.len() + 1)); // and once more to make something of them
    Ok(is_dense)
}

fn put(tx: &mut Txn<'_>, key: &[u8], bytes: &[u8]) {
    tx.set_string(key, bytes, Expiry::Keep);
    tx.notify(Class::String, "pfadd", key);
}

/// Copies a stored value in order to change it. A string that merely begins like a HyperLogLog may be of any length.
fn copied(tx: &Txn<'_>, bytes: &[u8]) -> Result<Vec<u8>> {
    tx.view().budget().reserve(2 * bytes.len())?;
    Ok(bytes.to_vec())
}

fn pfadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, elements) = (args.bytes()?, args.rest());
    let old = stored(&tx.view(), key)?;
    if let Some(old) = old.as_deref().filter(|old| sketch::is_dense(old)) {
        // It is long, and an element changes two bytes of it, if any.
        let Some((start, patch)) = sketch::patch_for(old, elements) else {
            return Ok(Reply::flag(false));
        };
        tx.overwrite(key, start, &patch)?;
        tx.notify(Class::String, "pfadd", key);
        return Ok(Reply::flag(true));
    }
    if old.as_ref().is_some_and(|old| old.len() > SPARSE_BYTES_VALID_MAX) {
        return Err(DAMAGED); // each element could move all the surplus bytes
    }
    let old = old.map(Cow::into_owned);
    let mut is_changed = old.is_none();
    let mut bytes = old.unwrap_or_else(sketch::empty);
    for element in elements {
        is_changed |= sketch::add(&mut bytes, element, tx.settings().hll_sparse_bytes_max())?;
    }
    if is_changed {
        sketch::mark_stale(&mut bytes);
        put(tx, key, &bytes);
    }
    Ok(Reply::flag(is_changed))
}

fn pfadd_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    let old = stored(view, args.maybe()?).ok()?.filter(|old| sketch::is_dense(old))?;
    let is_known = |element: &&[u8]| sketch::changed_by(&old, element).is_none();
    args.rest().iter().all(is_known).then(|| Reply::flag(false))
}

fn pfcount<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let keys = args.rest();
    if let [key] = keys {
        view.work().touch(2 * sketch::NO_REGISTERS.len()); // also where the estimate is known: that is not part of the state
        let count = stored(view, key)?.map(|bytes| view.estimate(key, &bytes)).transpose()?;
        return Ok(Reply::Int(count.unwrap_or(0) as i64));
    }
    let mut registers = sketch::NO_REGISTERS;
    merged(view, keys, &mut registers)?;
    Ok(Reply::Int(sketch::estimate(&registers) as i64))
}

fn pfdebug(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (what, key) = (args.bytes()?, args.bytes()?);
    let Some(bytes) = stored(&tx.view(), key)? else {
        return Err(ReplyError::fixed("ERR The specified key does not exist"));
    };
    let (mut bytes, was_dense) = (copied(tx, &bytes)?, sketch::is_dense(&bytes));
    let is = |name: &str| what.eq_ignore_ascii_case(name.as_bytes());
    if is("ENCODING") {
        return Ok(Reply::status(if was_dense { "dense" } else { "sparse" }));
    }
    if is("DECODE") {
        if was_dense {
            return Err(ReplyError::fixed("ERR HLL encoding is not sparse"));
        }
        sketch::merge(&mut sketch::NO_REGISTERS.clone(), &bytes)?; // only a whole one has no more runs than registers
        return Ok(Reply::bulk_owned(sketch::runs_of(&bytes)));
    }
    if !(is("GETREG") || is("TODENSE")) {
        return Err(ReplyError::made([b"ERR Unknown PFDEBUG subcommand '", what, b"'"].concat()));
    }
    if !was_dense {
        sketch::make_dense(&mut bytes)?;
        tx.set_string(key, &bytes, Expiry::Keep);
    }
    if is("TODENSE") {
        return Ok(Reply::flag(!was_dense));
    }
    let mut registers = sketch::NO_REGISTERS;
    sketch::merge(&mut registers, &bytes)?;
    tx.view().work().visit(registers.len());
    tx.view().budget().reserve_each(registers.len(), REPLY_BYTES)?;
    Ok(Reply::Array(registers.iter().map(|value| Reply::Int(i64::from(*value))).collect()))
}

fn pfmerge(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let keys = args.rest();
    let key = keys.first().copied().ok_or(ReplyError::SYNTAX)?;
    let mut registers = sketch::NO_REGISTERS;
    let is_dense = merged(&tx.view(), keys, &mut registers)?;
    let mut bytes =
        stored(&tx.view(), key)?.map_or_else(|| Ok(sketch::empty()), |old| copied(tx, &old))?;
    if is_dense {
        sketch::make_dense(&mut bytes)?;
    }
    for (index, value) in registers.iter().enumerate().filter(|(_, value)| **value > 0) {
        sketch::raise(&mut bytes, index, *value, tx.settings().hll_sparse_bytes_max())?;
    }
    sketch::mark_stale(&mut bytes);
    put(tx, key, &bytes);
    Ok(Reply::Ok)
}

fn pfselftest<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.work().touch(sketch::SELF_TEST_BYTES);
    match sketch::self_test() {
        Ok(true) => Ok(Reply::Ok),
        Ok(false) | Err(Damaged) => Err(ReplyError::fixed(
            "ERR TESTFAILED forms of HyperLogLogs disagree, or count wrongly",
        )),
    }
}
