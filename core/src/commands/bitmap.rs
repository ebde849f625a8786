//! Bitmap commands, which treat a string as an array of bits.
//!
//! Bit 0 is the most significant bit of the first byte, and bits past the end of the string read
//! as 0. The algorithms are in `crate::types::bitmap`. Test scripts: tests/scripts/bitmap.

use alloc::vec::Vec;

use super::options::reply_limit::{STRING_WORK_PER_BYTE, check_repeated_keys};
use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::state::notify::EventClass;
use crate::txn::{Expiry, Handler, Txn, View};
use crate::types::bitmap::{self, BitOperation, BitfieldType, Overflow};
use crate::types::value::{InlineValue, STRING_BYTES_MAX, ValueRef};

/// The maximum length of a string, in bits.
const BITS_MAX: i64 = 8 * STRING_BYTES_MAX as i64;
const BAD_OFFSET: ReplyError =
    ReplyError::from_static("ERR bit offset is not an integer or out of range");

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Bitmap,
    commands: &[
        CommandSpec {
            name: "BITCOUNT",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(bitcount),
            summary: "Returns how many bits of a string are 1, optionally within a range.",
            syntax: "key [start end [BYTE | BIT]]",
            since: "2.6.0",
            complexity: "O(N)",
        },
        CommandSpec {
            name: "BITFIELD",
            arity: Arity::AtLeast(2),
            keys: Keys::Variable {
                flags: KeyFlags::RW_ACCESS_UPDATE,
                for_call: |argv| {
                    if may_write(argv) { KeyFlags::RW_ACCESS_UPDATE } else { KeyFlags::RO_ACCESS }
                },
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | BITMAP),
            handler: Handler::ReadOrWrite {
                changes: may_write,
                write: bitfield,
                read: bitfield_ro,
            },
            summary: "Reads, writes and increments integers of any bit width inside a string.",
            syntax: "key [<GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] \
                <SET encoding offset value | INCRBY encoding offset increment>> ...]",
            since: "3.2.0",
            complexity: "O(1) per operation",
        },
        CommandSpec {
            name: "BITFIELD_RO",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(bitfield_ro),
            summary: "Reads integers of any bit width from a string.",
            syntax: "key [GET encoding offset [GET encoding offset ...]]",
            since: "6.0.0",
            complexity: "O(1) per operation",
        },
        CommandSpec {
            name: "BITOP",
            arity: Arity::AtLeast(4),
            keys: Keys::FirstAndRest {
                first: 2,
                last: -1,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM | COUNTS_HITS),
            categories: categories!(WRITE | BITMAP),
            handler: Handler::Write(bitop),
            summary: "Combines strings bit by bit and writes the result to a destination key.",
            syntax: "<AND | OR | XOR | NOT> destkey key [key ...]",
            since: "2.6.0",
            complexity: "O(N)",
        },
        CommandSpec {
            name: "BITPOS",
            arity: Arity::AtLeast(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(bitpos),
            summary: "Returns the offset of the first 0 or 1 bit of a string, optionally within a \
                 range.",
            syntax: "key bit [start [end [BYTE | BIT]]]",
            since: "2.8.7",
            complexity: "O(N)",
        },
        CommandSpec {
            name: "GETBIT",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(getbit),
            summary: "Reads a single bit of a string.",
            syntax: "key offset",
            since: "2.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SETBIT",
            arity: Arity::Exactly(4),
            keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | BITMAP),
            handler: Handler::WriteUnlessNoOp { no_op: setbit_no_op, write: setbit },
            summary: "Writes a single bit of a string, creating or extending the string as needed.",
            syntax: "key offset value",
            since: "2.2.0",
            complexity: "O(1)",
        },
    ],
};

/// A half-open range of bit offsets.
struct BitRange {
    start: u64,
    end: u64,
}

/// Parses the optional `BYTE | BIT` argument. Returns true for `BIT`.
fn parse_is_bit_unit(args: &mut Args<'_>) -> Result<bool> {
    match args.has_more() {
        false => Ok(false),
        true if args.consume("BIT") => Ok(true),
        true if args.consume("BYTE") => Ok(false),
        true => Err(ReplyError::SYNTAX),
    }
}

/// Converts an inclusive range over a string of `length` bytes to bit offsets. Negative indexes
/// count from the end. Returns `None` if the range is empty.
fn resolve_range(length: usize, start: i64, end: i64, in_bits: bool) -> Option<BitRange> {
    let unit = if in_bits { 1 } else { 8 };
    let total = length as i64 * 8 / unit;
    let from_end = |at: i64| if at < 0 { total.saturating_add(at).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(total - 1));
    let in_bits = || BitRange { start: (start * unit) as u64, end: ((end + 1) * unit) as u64 };
    (start <= end).then(in_bits) // lazy, because a start far past the end would overflow
}

fn bitcount<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let requested_range = match args.argv().len() {
        2 => None,
        4 | 5 => Some((args.int()?, args.int()?, parse_is_bit_unit(&mut args)?)),
        _ => return Err(ReplyError::SYNTAX),
    };
    let value = &view.string(key)?.unwrap_or_default();
    let (start, end, in_bits) = requested_range.unwrap_or((0, -1, false));
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Int(0));
    }
    let Some(BitRange { start, end }) = resolve_range(value.len(), start, end, in_bits) else {
        return Ok(Reply::Int(0));
    };
    view.work().add_bytes(((end - start) / 8) as usize);
    Ok(Reply::Int(bitmap::count(value, start, end) as i64))
}

/// One operation of BITFIELD. It is a GET if `change` is `None`.
struct BitfieldOp {
    encoding: BitfieldType,
    offset: u64,
    change: Option<(BitfieldWrite, Overflow)>,
}

#[derive(Clone, Copy)]
enum BitfieldWrite {
    Set(i64),
    Increment(i64),
}

/// Parses a bit offset. With a `#` prefix, the offset is multiplied by the field's `width`.
fn parse_offset(arg: &[u8], width: u32) -> Result<u64> {
    let (digits, unit) = match arg.strip_prefix(b"#") {
        Some(number) if width > 0 => (number, i64::from(width)),
        _ => (arg, 1),
    };
    let offset = parse_int(digits).and_then(|offset| offset.checked_mul(unit));
    let offset = offset.filter(|offset| (0..BITS_MAX).contains(offset));
    offset.map(|offset| offset as u64).ok_or(BAD_OFFSET)
}

/// Parses all operations of a BITFIELD up front, so that none is applied if one is invalid.
fn operations(args: &mut Args<'_>) -> Result<Vec<BitfieldOp>> {
    let (mut all, mut overflow) = (Vec::new(), Overflow::Wrap);
    while args.has_more() {
        if args.consume("OVERFLOW") {
            overflow = if args.consume("WRAP") {
                Overflow::Wrap
            } else if args.consume("SAT") {
                Overflow::Saturate
            } else if args.consume("FAIL") {
                Overflow::Fail
            } else if args.has_more() {
                return Err(ReplyError::from_static("ERR Invalid OVERFLOW type specified"));
            } else {
                return Err(ReplyError::SYNTAX);
            };
            continue;
        }
        let is_get = args.consume("GET");
        let is_set = !is_get && args.consume("SET");
        if !is_get && !is_set && !args.consume("INCRBY") {
            return Err(ReplyError::SYNTAX);
        }
        let (encoding, offset) = (args.bytes()?, args.bytes()?);
        let by = if is_get { None } else { Some(args.bytes()?) };
        let encoding = BitfieldType::parse(encoding).ok_or(ReplyError::from_static(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))?;
        let offset = parse_offset(offset, encoding.width)?;
        let by = by.map(|by| parse_int(by).ok_or(ReplyError::NOT_AN_INTEGER)).transpose()?;
        let change =
            |by| if is_set { BitfieldWrite::Set(by) } else { BitfieldWrite::Increment(by) };
        all.push(BitfieldOp { encoding, offset, change: by.map(|by| (change(by), overflow)) });
    }
    Ok(all)
}

/// Returns true if any argument could be a SET or INCRBY operation.
fn may_write(argv: &[&[u8]]) -> bool {
    let changes =
        |arg: &&[u8]| arg.eq_ignore_ascii_case(b"SET") || arg.eq_ignore_ascii_case(b"INCRBY");
    argv.iter().skip(2).any(changes)
}

fn bitfield(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let key = args.bytes()?;
    let operations = operations(&mut args)?;
    let key_work = STRING_WORK_PER_BYTE * key.len();
    cost::check_excess(
        operations.len().saturating_sub(FREE_PASSES),
        key_work,
        "it looks up a long key for each operation",
    )?;
    tx.view().work().add_bytes(operations.len() * key_work);
    let changed = operations.iter().filter(|operation| operation.change.is_some());
    let last = changed.map(|BitfieldOp { encoding, offset, .. }| {
        ((offset + u64::from(encoding.width) - 1) / 8) as usize
    });
    let last = last.max();
    let length = tx.view().string_length(key)?;
    let grows = last.filter(|last| *last >= length);
    if let Some(last) = grows {
        if last as i64 * 8 >= BITS_MAX {
            return Err(BAD_OFFSET);
        }
        tx.overwrite(key, last, &[0])?;
    }
    let (mut replies, mut has_changed) = (Vec::new(), false);
    for BitfieldOp { encoding, offset, change } in operations {
        let view = tx.view();
        let value = &view.budget().temporarily(|| view.string(key))?.unwrap_or_default();
        let old = encoding.read(value, offset);
        let (new, result) = match change {
            None => (None, Some(old)),
            Some((BitfieldWrite::Set(to), overflow)) => {
                let new = encoding.fit(to, overflow);
                (new, new.map(|_| old))
            }
            Some((BitfieldWrite::Increment(by), overflow)) => {
                let new = encoding.add(old, by, overflow);
                (new, new)
            }
        };
        replies.push(result.map_or(Reply::Nil, Reply::Int));
        let Some(new) = new else { continue };
        if new != old {
            let (at, bytes) = encoding.encode_at(value, offset, new);
            tx.overwrite(key, at, &bytes)?;
            if grows.is_some() && !has_changed {
                tx.count_two_changes_as_one();
            }
        }
        has_changed |= new != old || grows.is_some();
    }
    if has_changed {
        tx.notify(EventClass::String, "setbit", key);
    }
    Ok(Reply::Array(replies))
}

fn bitfield_ro<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let operations = operations(&mut args)?;
    if operations.iter().any(|operation| operation.change.is_some()) {
        return Err(ReplyError::from_static("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let value = &view.string(key)?.unwrap_or_default();
    let read = |operation: &BitfieldOp| operation.encoding.read(value, operation.offset);
    Ok(Reply::Array(operations.iter().map(read).map(Reply::Int).collect()))
}

fn bitop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (operation, is_not) = if args.consume("AND") {
        (BitOperation::And, false)
    } else if args.consume("OR") {
        (BitOperation::Or, false)
    } else if args.consume("XOR") {
        (BitOperation::Xor, false)
    } else if args.consume("NOT") {
        (BitOperation::Xor, true)
    } else {
        return Err(ReplyError::SYNTAX);
    };
    let (destination, keys) = (args.bytes()?, args.rest());
    if is_not && keys.len() != 1 {
        return Err(ReplyError::from_static(
            "ERR BITOP NOT must be called with a single source key.",
        ));
    }
    let view = tx.view();
    let values = keys.iter().map(|key| {
        let value = view.value(key).unwrap_or(ValueRef::Inline(InlineValue::EMPTY));
        Ok((value, value.string_length().ok_or(ReplyError::WRONG_TYPE)?))
    });
    let values: Vec<_> = values.collect::<Result<_>>()?;
    let lengths = || values.iter().map(|(_, length)| *length);
    let (shortest, length) = (lengths().min().unwrap_or(0), lengths().max().unwrap_or(0));
    check_repeated_keys(&view, keys, STRING_WORK_PER_BYTE)?;
    view.work().add_bytes(length + lengths().sum::<usize>());
    view.budget().reserve(length)?;
    let is_and = operation == BitOperation::And;
    let mut result = alloc::vec![if is_and || is_not { 0xFF } else { 0 }; length];
    for ((value, _), key) in values.iter().zip(keys) {
        operation.apply(&mut result, &view.budget().temporarily(|| view.string_of(key, *value))?);
    }
    if is_and {
        result[shortest..].fill(0); // shorter values are padded with zeros
    }
    if result.is_empty() {
        tx.delete(destination);
    } else {
        tx.set_string(destination, &result, Expiry::Clear);
        tx.notify(EventClass::String, "set", destination);
    }
    Ok(Reply::Int(length as i64))
}

fn bitpos<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, bit) = (args.bytes()?, args.int()?);
    if !(0..=1).contains(&bit) {
        return Err(ReplyError::from_static("ERR The bit argument must be 1 or 0."));
    }
    if args.argv().len() > 6 {
        return Err(ReplyError::SYNTAX);
    }
    let start = if args.has_more() { Some(args.int()?) } else { None };
    // Like Redis, validate the unit before the end index.
    let (end, in_bits) = (args.next_arg(), parse_is_bit_unit(&mut args)?);
    let end = end.map(|end| parse_int(end).ok_or(ReplyError::NOT_AN_INTEGER)).transpose()?;
    let Some(value) = &view.string(key)? else { return Ok(Reply::Int(-bit)) };
    let Some(range) = resolve_range(value.len(), start.unwrap_or(0), end.unwrap_or(-1), in_bits)
    else {
        return Ok(Reply::Int(-1));
    };
    let found = bitmap::find(value, bit == 1, range.start, range.end);
    view.work().add_bytes(((found.unwrap_or(range.end) - range.start) / 8) as usize);
    // Without an explicit end, the string is treated as padded with zeros.
    let past_end = (bit == 0 && end.is_none()).then_some(range.end);
    Ok(Reply::Int(found.or(past_end).map_or(-1, |at| at as i64)))
}

fn getbit<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, offset) = (args.bytes()?, parse_offset(args.bytes()?, 0)?);
    let value = &view.string(key)?.unwrap_or_default();
    Ok(Reply::flag(bitmap::is_set(value, offset)))
}

/// Parses the key, offset and bit of SETBIT.
fn parse_setbit(mut args: Args<'_>) -> Result<(&[u8], u64, bool)> {
    let (key, offset) = (args.bytes()?, parse_offset(args.bytes()?, 0)?);
    match args.bytes()? {
        b"0" => Ok((key, offset, false)),
        b"1" => Ok((key, offset, true)),
        _ => Err(ReplyError::from_static("ERR bit is not an integer or out of range")),
    }
}

fn setbit_no_op(view: &View<'_>, args: Args<'_>) -> Option<Reply<'static>> {
    let (key, offset, bit) = parse_setbit(args).ok()?;
    already_has_bit(view.value(key)?.as_string()?, offset, bit).then(|| Reply::flag(bit))
}

/// Returns true if `offset` is within `value` and the bit there already equals `bit`, so that
/// setting it is a no-op.
fn already_has_bit(value: &[u8], offset: u64, bit: bool) -> bool {
    offset / 8 < value.len() as u64 && bitmap::is_set(value, offset) == bit
}

fn setbit(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let (key, offset, bit) = parse_setbit(args)?;
    let value = &tx.view().string(key)?.unwrap_or_default();
    if already_has_bit(value, offset, bit) {
        return Ok(Reply::flag(bit));
    }
    let (at, was) = ((offset / 8) as usize, bitmap::is_set(value, offset));
    let (old, mask) = (value.get(at).copied().unwrap_or(0), 0x80 >> (offset % 8));
    let new = if bit { old | mask } else { old & !mask };
    tx.overwrite(key, at, &[new])?;
    tx.notify(EventClass::String, "setbit", key);
    Ok(Reply::flag(was))
}
