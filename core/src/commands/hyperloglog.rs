//! HyperLogLog commands. `crate::types::hyperloglog` describes the string format. Test scripts:
//! tests/scripts/hyperloglog.

use alloc::vec::Vec;

use super::options::reply_limit::{STRING_WORK_PER_BYTE, check_repeated_keys};
use crate::base::budget::REPLY_BYTES;
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::EventClass;
use crate::txn::{Expiry, Handler, Text, Txn, View};
use crate::types::hyperloglog::{self as sketch, CorruptHll, Registers};

/// An upper bound on the length of a valid sparse HyperLogLog: at most two bytes per register, plus
/// a short header.
const SPARSE_BYTES_VALID_MAX: usize = 3 * sketch::EMPTY_REGISTERS.len();
const CORRUPTED: ReplyError = ReplyError::from_static("INVALIDOBJ Corrupted HLL object detected");

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::HyperLogLog,
    commands: &[
        CommandSpec {
            name: "PFADD",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RW_INSERT),
            flags: flags!(FAST | DENY_OOM),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::WriteUnlessNoOp { no_op: pfadd_no_op, write: pfadd },
            summary: "Records elements in a HyperLogLog, creating it if needed.",
            syntax: "key [element [element ...]]",
            since: "2.8.9",
            complexity: "O(1) per element",
        },
        CommandSpec {
            name: "PFCOUNT",
            arity: Arity::AtLeast(2),
            keys: Keys::Range { first: 1, last: -1, step: 1, flags: KeyFlags::RW_ACCESS },
            flags: flags!(),
            categories: categories!(READ | HYPERLOGLOG),
            handler: Handler::Read(pfcount),
            summary: "Estimates how many distinct elements were added to one or more HyperLogLogs.",
            syntax: "key [key ...]",
            since: "2.8.9",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "PFDEBUG",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RW_ACCESS),
            flags: flags!(DENY_OOM | ADMIN),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::Write(pfdebug),
            summary: "Inspects the internals of a HyperLogLog, or converts it to the dense encoding.",
            syntax: "<GETREG | DECODE | ENCODING | TODENSE> key",
            since: "2.8.9",
            complexity: "O(1), with a large constant",
        },
        CommandSpec {
            name: "PFMERGE",
            arity: Arity::AtLeast(2),
            keys: Keys::FirstAndRest {
                first: 1,
                last: -1,
                flags: [KeyFlags::RW_ACCESS_INSERT, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | COUNTS_HITS),
            categories: categories!(WRITE | HYPERLOGLOG),
            handler: Handler::Write(pfmerge),
            summary: "Stores the union of several HyperLogLogs in a destination key.",
            syntax: "destkey [sourcekey [sourcekey ...]]",
            since: "2.8.9",
            complexity: "O(N) for N keys, with a large constant",
        },
        CommandSpec {
            name: "PFSELFTEST",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN),
            categories: categories!(HYPERLOGLOG),
            handler: Handler::Read(pfselftest),
            summary: "Runs a self-test of the HyperLogLog implementation.",
            syntax: "",
            since: "2.8.9",
            complexity: "O(1), with a large constant",
        },
    ],
};

impl From<CorruptHll> for ReplyError {
    fn from(_: CorruptHll) -> Self {
        CORRUPTED
    }
}

/// Returns the string at `key`, or an error if it is not a HyperLogLog.
fn get_hll<'a>(view: &View<'a>, key: &[u8]) -> Result<Option<Text<'a>>> {
    let Some(bytes) = view.string(key)? else { return Ok(None) };
    if !sketch::is_valid(&bytes) {
        return Err(ReplyError::from_static(
            "WRONGTYPE Key is not a valid HyperLogLog string value.",
        ));
    }
    view.work().add_bytes(bytes.len());
    Ok(Some(bytes))
}

/// Merges the keys into `registers` by taking the maximum of each register. Returns true if any
/// input is dense.
fn merge_keys(view: &View<'_>, keys: &[&[u8]], registers: &mut Registers) -> Result<bool> {
    check_repeated_keys(view, keys, STRING_WORK_PER_BYTE)?;
    let mut is_dense = false;
    for key in keys {
        if let Some(bytes) = &view.budget().temporarily(|| get_hll(view, key))? {
            is_dense |= sketch::is_dense(bytes);
            sketch::merge(registers, bytes)?;
        }
    }
    // includes one extra pass, for the caller to read the result
    view.work().add_bytes(registers.len() * (keys.len() + 1));
    Ok(is_dense)
}

fn store_hll(tx: &mut Txn<'_>, key: &[u8], bytes: &[u8]) {
    tx.set_string(key, bytes, Expiry::Keep);
    tx.notify(EventClass::String, "pfadd", key);
}

/// Copies a stored value for modification. Memory is reserved first, because a string with a valid
/// header can have any length.
fn copy_for_update(tx: &Txn<'_>, bytes: &[u8]) -> Result<Vec<u8>> {
    tx.view().budget().reserve(2 * bytes.len())?;
    Ok(bytes.to_vec())
}

/// Counts the work of updating one register. The sparse encoding is scanned to find the register.
fn charge_update(tx: &Txn<'_>, bytes: &[u8]) {
    let scanned = if sketch::is_dense(bytes) { 0 } else { 2 * bytes.len() };
    tx.view().work().add_bytes(STRING_WORK_PER_BYTE + scanned);
}

fn pfadd(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, elements) = (args.bytes()?, args.rest());
    let old = get_hll(&tx.view(), key)?;
    let old = old.as_deref();
    if let Some(old) = old.filter(|old| sketch::is_dense(old)) {
        // Patch in place: a dense value is large, and an element changes at most two bytes.
        let Some((start, patch)) = sketch::dense_patch(old, elements) else {
            return Ok(Reply::flag(false));
        };
        tx.overwrite(key, start, &patch)?;
        tx.notify(EventClass::String, "pfadd", key);
        return Ok(Reply::flag(true));
    }
    if old.is_some_and(|old| old.len() > SPARSE_BYTES_VALID_MAX) {
        // otherwise every added element could shift the whole oversized string
        return Err(CORRUPTED);
    }
    let mut is_changed = old.is_none();
    let mut bytes = old.map_or_else(sketch::empty, <[u8]>::to_vec);
    for element in elements {
        charge_update(tx, &bytes);
        is_changed |= sketch::add(&mut bytes, element, tx.settings().hll_sparse_bytes_max())?;
    }
    if is_changed {
        sketch::mark_stale(&mut bytes);
        store_hll(tx, key, &bytes);
    }
    Ok(Reply::flag(is_changed))
}

fn pfadd_no_op(view: &View<'_>, mut args: Args<'_>) -> Option<Reply<'static>> {
    let old = view.value(args.next_arg()?)?.as_string();
    let old = old.filter(|old| sketch::is_valid(old) && sketch::is_dense(old))?;
    let is_unchanged = |element: &&[u8]| sketch::changed_range(old, element).is_none();
    args.rest().iter().all(is_unchanged).then(|| Reply::flag(false))
}

fn pfcount<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let keys = args.rest();
    if let [key] = keys {
        // charged even if the estimate is cached, because the cache is not replicated
        view.work().add_bytes(2 * sketch::EMPTY_REGISTERS.len());
        let count = get_hll(view, key)?.map(|bytes| view.estimate(key, &bytes)).transpose()?;
        return Ok(Reply::Int(count.unwrap_or(0) as i64));
    }
    let mut registers = sketch::EMPTY_REGISTERS;
    merge_keys(view, keys, &mut registers)?;
    Ok(Reply::Int(sketch::estimate(&registers) as i64))
}

fn pfdebug(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (subcommand, key) = (args.bytes()?, args.bytes()?);
    let Some(bytes) = &get_hll(&tx.view(), key)? else {
        return Err(ReplyError::from_static("ERR The specified key does not exist"));
    };
    let (mut bytes, was_dense) = (copy_for_update(tx, bytes)?, sketch::is_dense(bytes));
    let is = |name: &str| subcommand.eq_ignore_ascii_case(name.as_bytes());
    if is("ENCODING") {
        return Ok(Reply::status(if was_dense { "dense" } else { "sparse" }));
    }
    if is("DECODE") {
        if was_dense {
            return Err(ReplyError::from_static("ERR HLL encoding is not sparse"));
        }
        // validate first: a corrupted value can have more runs than registers
        sketch::merge(&mut sketch::EMPTY_REGISTERS.clone(), &bytes)?;
        tx.view().work().visit(bytes.len());
        return Ok(Reply::bulk_owned(sketch::format_runs(&bytes)));
    }
    if !(is("GETREG") || is("TODENSE")) {
        return Err(ReplyError::new(
            [b"ERR Unknown PFDEBUG subcommand '", subcommand, b"'"].concat(),
        ));
    }
    if !was_dense {
        sketch::make_dense(&mut bytes)?;
        tx.set_string(key, &bytes, Expiry::Keep);
    }
    if is("TODENSE") {
        return Ok(Reply::flag(!was_dense));
    }
    let mut registers = sketch::EMPTY_REGISTERS;
    sketch::merge(&mut registers, &bytes)?;
    tx.view().work().visit(registers.len());
    tx.view().budget().reserve_each(registers.len(), REPLY_BYTES)?;
    Ok(Reply::Array(registers.iter().map(|value| Reply::Int(i64::from(*value))).collect()))
}

fn pfmerge(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let keys = args.rest();
    let key = keys.first().copied().ok_or(ReplyError::SYNTAX)?;
    let mut registers = sketch::EMPTY_REGISTERS;
    let is_dense = merge_keys(&tx.view(), keys, &mut registers)?;
    let mut bytes = get_hll(&tx.view(), key)?
        .map_or_else(|| Ok(sketch::empty()), |old| copy_for_update(tx, &old))?;
    let used = registers.iter().enumerate().filter(|(_, value)| **value > 0);
    if is_dense {
        tx.view().work().add_bytes(STRING_WORK_PER_BYTE * used.count());
        sketch::set_dense(&mut bytes, &registers); // the destination is one of the inputs
    } else {
        for (index, value) in used {
            charge_update(tx, &bytes);
            sketch::raise(&mut bytes, index, *value, tx.settings().hll_sparse_bytes_max())?;
        }
    }
    sketch::mark_stale(&mut bytes);
    store_hll(tx, key, &bytes);
    Ok(Reply::Ok)
}

fn pfselftest<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.work().add_bytes(sketch::SELF_TEST_BYTES);
    match sketch::self_test() {
        Ok(true) => Ok(Reply::Ok),
        Ok(false) | Err(CorruptHll) => Err(ReplyError::from_static(
            "ERR TESTFAILED the HyperLogLog encodings disagree, or an estimate is out of bounds",
        )),
    }
}
