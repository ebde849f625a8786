//! Strings as arrays of bits: the first bit is the highest one of the first byte. What lies behind a string's end is 0. Table first;
//! handlers below in the same order. `crate::types::bitmap` counts and finds. Scripts: tests/scripts/bitmap.

use alloc::vec::Vec;

use super::options::reply_limit::{STRING_WORK_PER_BYTE, check_repeated_keys};
use crate::base::cost::{self, FREE_PASSES};
use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::state::notify::Class;
use crate::txn::{Expiry, Handler, Txn, View};
use crate::types::bitmap::{self, Encoding, Overflow};
use crate::types::value::STRING_BYTES_MAX;

/// Bits of the largest string.
const BITS_MAX: i64 = 8 * STRING_BYTES_MAX as i64;
const BAD_OFFSET: ReplyError =
    ReplyError::fixed("ERR bit offset is not an integer or out of range");

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Bitmap,
    commands: &[
        CommandSpec {
            name: "BITCOUNT",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(bitcount),
            summary: "Counts the number of set bits (population counting) in a string.",
            syntax: "key [start end [BYTE | BIT]]",
            since: "2.6.0",
            complexity: "O(N)",
        },
        CommandSpec {
            name: "BITFIELD",
            arity: Arity::AtLeast(2),
            keys: Keys::Variable {
                flags: KeyFlags::RW_ACCESS_UPDATE,
                of_call: |argv| {
                    if says_change(argv) { KeyFlags::RW_ACCESS_UPDATE } else { KeyFlags::RO_ACCESS }
                },
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | BITMAP),
            handler: Handler::Either { changes: says_change, write: bitfield, read: bitfield_ro },
            summary: "Performs arbitrary bitfield integer operations on strings.",
            syntax: "key [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value | INCRBY encoding offset increment> ...]]",
            since: "3.2.0",
            complexity: "O(1) for each subcommand specified",
        },
        CommandSpec {
            name: "BITFIELD_RO",
            arity: Arity::AtLeast(2),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | BITMAP),
            handler: Handler::Read(bitfield_ro),
            summary: "Performs arbitrary read-only bitfield integer operations on strings.",
            syntax: "key [GET encoding offset [GET encoding offset ...]]",
            since: "6.0.0",
            complexity: "O(1) for each subcommand specified",
        },
        CommandSpec {
            name: "BITOP",
            arity: Arity::AtLeast(4),
            keys: Keys::FirstAndRest {
                first: 2,
                last: -1,
                flags: [KeyFlags::OW_UPDATE, KeyFlags::RO_ACCESS],
            },
            flags: flags!(DENY_OOM),
            categories: categories!(WRITE | BITMAP),
            handler: Handler::Write(bitop),
            summary: "Performs bitwise operations on multiple strings, and stores the result.",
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
            summary: "Finds the first set (1) or clear (0) bit in a string.",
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
            summary: "Returns a bit value by offset.",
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
            handler: Handler::Unless { no_op: setbit_no_op, write: setbit },
            summary: "Sets or clears the bit at offset of the string value. Creates the key if it doesn't exist.",
            syntax: "key offset value",
            since: "2.2.0",
            complexity: "O(1)",
        },
    ],
};

/// A part of a string, in bits; `end` is behind it.
struct Range {
    start: u64,
    end: u64,
}

/// Whether a range is counted in bits.
fn in_bits(args: &mut Args<'_>) -> Result<bool> {
    match args.has_more() {
        false => Ok(false),
        true if args.eat("BIT") => Ok(true),
        true if args.eat("BYTE") => Ok(false),
        true => Err(ReplyError::SYNTAX),
    }
}

/// From one place to another, both included, counted from the end if they are negative; none if that is nothing.
fn range(length: usize, start: i64, end: i64, in_bits: bool) -> Option<Range> {
    let unit = if in_bits { 1 } else { 8 };
    let total = length as i64 * 8 / unit;
    let from_end = |at: i64| if at < 0 { total.saturating_add(at).max(0) } else { at };
    let (start, end) = (from_end(start), from_end(end).min(total - 1));
    let in_bits = || Range { start: (start * unit) as u64, end: ((end + 1) * unit) as u64 };
    (start <= end).then(in_bits) // one far behind the end has no such number
}

fn bitcount<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let wanted = match args.argv().len() {
        2 => None,
        4 | 5 => Some((args.int()?, args.int()?, in_bits(&mut args)?)),
        _ => return Err(ReplyError::SYNTAX),
    };
    let value = view.string(key)?.unwrap_or_default();
    let (start, end, in_bits) = wanted.unwrap_or((0, -1, false));
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::Int(0));
    }
    let Some(Range { start, end }) = range(value.len(), start, end, in_bits) else {
        return Ok(Reply::Int(0));
    };
    view.work().touch(((end - start) / 8) as usize);
    Ok(Reply::Int(bitmap::count(&value, start, end) as i64))
}

/// One thing that BITFIELD does to a number: it is told, or changed.
struct Operation {
    encoding: Encoding,
    offset: u64,
    change: Option<(Change, Overflow)>,
}

#[derive(Clone, Copy)]
enum Change {
    Set(i64),
    Increase(i64),
}

/// Where a number of so many bits stands. `#` counts in such numbers.
fn offset_of(word: &[u8], width: u32) -> Result<u64> {
    let (word, unit) = match word.strip_prefix(b"#") {
        Some(word) if width > 0 => (word, i64::from(width)),
        _ => (word, 1),
    };
    let offset = parse_int(word).and_then(|offset| offset.checked_mul(unit));
    let offset = offset.filter(|offset| (0..BITS_MAX).contains(offset));
    offset.map(|offset| offset as u64).ok_or(BAD_OFFSET)
}

/// All that a BITFIELD is to do. Nothing has been done when one part of it is wrong.
fn operations(args: &mut Args<'_>) -> Result<Vec<Operation>> {
    let (mut all, mut overflow) = (Vec::new(), Overflow::Wrap);
    while args.has_more() {
        if args.eat("OVERFLOW") {
            overflow = if args.eat("WRAP") {
                Overflow::Wrap
            } else if args.eat("SAT") {
                Overflow::Saturate
            } else if args.eat("FAIL") {
                Overflow::Fail
            } else if args.has_more() {
                return Err(ReplyError::fixed("ERR Invalid OVERFLOW type specified"));
            } else {
                return Err(ReplyError::SYNTAX);
            };
            continue;
        }
        let is_get = args.eat("GET");
        let is_set = !is_get && args.eat("SET");
        if !is_get && !is_set && !args.eat("INCRBY") {
            return Err(ReplyError::SYNTAX);
        }
        let (encoding, offset) = (args.bytes()?, args.bytes()?);
        let by = if is_get { None } else { Some(args.bytes()?) };
        let encoding = Encoding::parse(encoding).ok_or(ReplyError::fixed(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        ))?;
        let offset = offset_of(offset, encoding.width)?;
        let by = by.map(|by| parse_int(by).ok_or(ReplyError::NOT_AN_INTEGER)).transpose()?;
        let change = |by| if is_set { Change::Set(by) } else { Change::Increase(by) };
        all.push(Operation { encoding, offset, change: by.map(|by| (change(by), overflow)) });
    }
    Ok(all)
}

/// Whether some word may be an operation that changes something.
fn says_change(argv: &[&[u8]]) -> bool {
    let changes =
        |word: &&[u8]| word.eq_ignore_ascii_case(b"SET") || word.eq_ignore_ascii_case(b"INCRBY");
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
    tx.view().work().touch(operations.len() * key_work);
    let changed = operations.iter().filter(|operation| operation.change.is_some());
    let last = changed.map(|Operation { encoding, offset, .. }| {
        ((offset + u64::from(encoding.width) - 1) / 8) as usize
    });
    let last = last.max();
    let length = tx.view().string(key)?.map_or(0, |value| value.len());
    let grows = last.filter(|last| *last >= length);
    if let Some(last) = grows {
        if last as i64 * 8 >= BITS_MAX {
            return Err(BAD_OFFSET);
        }
        tx.overwrite(key, last, &[0])?;
    }
    let (mut replies, mut has_changed) = (Vec::new(), false);
    for Operation { encoding, offset, change } in operations {
        let value = tx.view().string(key)?.unwrap_or_default();
        let old = encoding.read(&value, offset);
        let (new, told) = match change {
            None => (None, Some(old)),
            Some((Change::Set(to), overflow)) => {
                let new = encoding.fit(to, overflow);
                (new, new.map(|_| old))
            }
            Some((Change::Increase(by), overflow)) => {
                let new = encoding.add(old, by, overflow);
                (new, new)
            }
        };
        replies.push(told.map_or(Reply::Nil, Reply::Int));
        let Some(new) = new else { continue };
        if new != old {
            let (at, bytes) = encoding.written(&value, offset, new);
            tx.overwrite(key, at, &bytes)?;
            if grows.is_some() && !has_changed {
                tx.count_two_changes_as_one();
            }
        }
        has_changed |= new != old || grows.is_some();
    }
    if has_changed {
        tx.notify(Class::String, "setbit", key);
    }
    Ok(Reply::Array(replies))
}

fn bitfield_ro<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = args.bytes()?;
    let operations = operations(&mut args)?;
    let place = |operation: &Operation| match operation.change {
        None => Ok((operation.encoding, operation.offset)),
        Some(_) => Err(ReplyError::fixed("ERR BITFIELD_RO only supports the GET subcommand")),
    };
    let places: Vec<_> = operations.iter().map(place).collect::<Result<_>>()?;
    let value = view.string(key)?.unwrap_or_default();
    let read = |(encoding, offset): (Encoding, u64)| Reply::Int(encoding.read(&value, offset));
    Ok(Reply::Array(places.into_iter().map(read).collect()))
}

fn bitop(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (combine, is_not): (fn(u8, u8) -> u8, bool) = if args.eat("AND") {
        (|one, other| one & other, false)
    } else if args.eat("OR") {
        (|one, other| one | other, false)
    } else if args.eat("XOR") {
        (|one, other| one ^ other, false)
    } else if args.eat("NOT") {
        (|one, _| !one, true)
    } else {
        return Err(ReplyError::SYNTAX);
    };
    let (destination, keys) = (args.bytes()?, args.rest());
    if is_not && keys.len() != 1 {
        return Err(ReplyError::fixed("ERR BITOP NOT must be called with a single source key."));
    }
    let view = tx.view();
    let values = keys.iter().map(|key| Ok(view.string(key)?.unwrap_or_default()));
    let values: Vec<_> = values.collect::<Result<_>>()?;
    let length = values.iter().map(|value| value.len()).max().unwrap_or(0);
    check_repeated_keys(&view, keys, STRING_WORK_PER_BYTE)?;
    view.work().touch(length + values.iter().map(|value| value.len()).sum::<usize>());
    view.budget().reserve(length)?;
    let shortest = values.iter().map(|value| value.len()).min().unwrap_or(0);
    let mut values = values.into_iter();
    let mut result = Vec::with_capacity(length);
    result.extend_from_slice(&values.next().expect("the arity demands a source key"));
    result.resize(length, 0);
    if is_not {
        result.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
    }
    for value in values {
        result.iter_mut().zip(&*value).for_each(|(byte, other)| *byte = combine(*byte, *other));
    }
    // Shorter values count as padded with zeroes. One pass has the same effect as one pass for each of them.
    result[shortest..].iter_mut().for_each(|byte| *byte = combine(*byte, 0));
    if result.is_empty() {
        tx.delete(destination);
    } else {
        tx.set_string(destination, &result, Expiry::Clear);
        tx.notify(Class::String, "set", destination);
    }
    Ok(Reply::Int(length as i64))
}

fn bitpos<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, bit) = (args.bytes()?, args.int()?);
    if !(0..=1).contains(&bit) {
        return Err(ReplyError::fixed("ERR The bit argument must be 1 or 0."));
    }
    if args.argv().len() > 6 {
        return Err(ReplyError::SYNTAX);
    }
    let start = if args.has_more() { Some(args.int()?) } else { None };
    // The unit is looked at before the end that it is of, as Redis does it.
    let (end, in_bits) = (args.maybe(), in_bits(&mut args)?);
    let end = end.map(|end| parse_int(end).ok_or(ReplyError::NOT_AN_INTEGER)).transpose()?;
    let Some(value) = view.string(key)? else { return Ok(Reply::Int(-bit)) };
    let Some(range) = range(value.len(), start.unwrap_or(0), end.unwrap_or(-1), in_bits) else {
        return Ok(Reply::Int(-1));
    };
    let found = bitmap::find(&value, bit == 1, range.start, range.end);
    view.work().touch(((found.unwrap_or(range.end) - range.start) / 8) as usize);
    // Without an end there are zeroes behind the string.
    let behind = (bit == 0 && end.is_none()).then_some(range.end);
    Ok(Reply::Int(found.or(behind).map_or(-1, |at| at as i64)))
}

fn getbit<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, offset) = (args.bytes()?, offset_of(args.bytes()?, 0)?);
    let value = view.string(key)?.unwrap_or_default();
    Ok(Reply::flag(bitmap::is_set(&value, offset)))
}

/// The key, the offset and the bit of a SETBIT.
fn bit_to_set(mut args: Args<'_>) -> Result<(&[u8], u64, bool)> {
    let (key, offset) = (args.bytes()?, offset_of(args.bytes()?, 0)?);
    match args.bytes()? {
        b"0" => Ok((key, offset, false)),
        b"1" => Ok((key, offset, true)),
        _ => Err(ReplyError::fixed("ERR bit is not an integer or out of range")),
    }
}

fn setbit_no_op(view: &View<'_>, args: Args<'_>) -> Option<Reply<'static>> {
    let (key, offset, bit) = bit_to_set(args).ok()?;
    holds_bit(&view.string(key).ok()??, offset, bit).then(|| Reply::flag(bit))
}

/// Whether a value reaches so far, and has this bit there: to set it changes nothing.
fn holds_bit(value: &[u8], offset: u64, bit: bool) -> bool {
    offset / 8 < value.len() as u64 && bitmap::is_set(value, offset) == bit
}

fn setbit(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    let (key, offset, bit) = bit_to_set(args)?;
    let value = tx.view().string(key)?.unwrap_or_default();
    if holds_bit(&value, offset, bit) {
        return Ok(Reply::flag(bit));
    }
    let (at, was) = ((offset / 8) as usize, bitmap::is_set(&value, offset));
    let (old, mask) = (value.get(at).copied().unwrap_or(0), 0x80 >> (offset % 8));
    let new = if bit { old | mask } else { old & !mask };
    tx.overwrite(key, at, &[new])?;
    tx.notify(Class::String, "setbit", key);
    Ok(Reply::flag(was))
}
