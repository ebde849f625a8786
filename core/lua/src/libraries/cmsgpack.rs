//! The `cmsgpack` library: converts Lua values to MessagePack and back, compatible with
//! lua-cmsgpack 0.4 in Redis.

use crate::arguments::{Result, bad_argument, error, return_one};
use crate::meter::{MeteredBuffer, VALUE_INSTRUCTIONS};
use crate::numbers::{canonical, is_equal, truncate};
use crate::vm::{Arguments, Error, Lua, Results, Table, Value};

/// `pack` writes nil for tables that are nested deeper than this.
const PACKED_DEPTH_MAX: usize = 16;
/// The maximum nesting depth that `unpack` accepts. Redis runs out of Lua stack beyond this depth.
const DEPTH_MAX: usize = 3999;
/// The maximum number of values that one call returns. Redis runs out of Lua stack beyond this
/// number.
const RESULTS_MAX: usize = 7999;

pub(super) fn library(lua: Lua<'_>) -> Table<'_> {
    let table = lua.table(0);
    lua.define(
        table,
        &[
            ("pack", pack),
            ("unpack", |args| unpack(args, 0, 0)),
            ("unpack_one", |args| unpack(args, 1, args.integer_or(2, 0)?)),
            ("unpack_limit", |args| unpack(args, args.integer(2)?, args.integer_or(3, 0)?)),
        ],
    );
    lua.set_field(table, "_NAME", lua.string("cmsgpack"));
    lua.set_field(table, "_VERSION", lua.string("lua-cmsgpack 0.4.0"));
    lua.set_field(table, "_COPYRIGHT", lua.string("Copyright (C) 2012, Salvatore Sanfilippo"));
    lua.set_field(table, "_DESCRIPTION", lua.string("MessagePack C implementation for Lua"));
    table
}

fn pack(arguments: Arguments<'_>) -> Result<Results<'_>> {
    if arguments.count() == 0 {
        return Err(bad_argument(0, "MessagePack pack needs input."));
    }
    let mut out = MeteredBuffer::new(arguments.lua.meter());
    arguments.iter().for_each(|value| write(&mut out, value, 0));
    return_one(arguments.lua.string(out.bytes()))
}

fn write(out: &mut MeteredBuffer<'_>, value: Value<'_>, depth: usize) {
    out.meter().charge(VALUE_INSTRUCTIONS);
    match value {
        Value::String(text) => {
            match text.bytes().len() {
                length @ 32..=0xFF => out.extend(&[0xD9, length as u8]),
                length => write_length(out, length, (0xA0, 31), 0xDA),
            }
            out.extend(text.bytes());
        }
        Value::Boolean(flag) => out.push(0xC2 + u8::from(flag)),
        Value::Number(number) => write_number(out, number),
        Value::Table(table) if depth < PACKED_DEPTH_MAX => write_table(out, table, depth),
        _ => out.push(0xC0),
    }
}

/// Writes a type byte and a length. A length up to `small_max` is packed into the type byte
/// `small`. A larger length is written as 2 bytes after the type byte `large`, or as 4 bytes after
/// `large + 1`.
fn write_length(
    out: &mut MeteredBuffer<'_>,
    length: usize,
    (small, small_max): (u8, usize),
    large: u8,
) {
    if length <= small_max {
        out.push(small | length as u8);
    } else if let Ok(length) = u16::try_from(length) {
        out.push(large);
        out.extend(&length.to_be_bytes());
    } else {
        out.push(large + 1);
        out.extend(&(length as u32).to_be_bytes());
    }
}

fn write_number(out: &mut MeteredBuffer<'_>, number: f64) {
    let integer = truncate(number);
    if number.is_infinite() || !is_equal(integer as f64, number) {
        let single = number as f32;
        if is_equal(f64::from(single), number) {
            out.push(0xCA);
            return out.extend(&single.to_bits().to_be_bytes());
        }
        out.push(0xCB);
        return out.extend(&canonical(number).to_bits().to_be_bytes());
    }
    let (kind, length) = match integer {
        -32..=127 => return out.push(integer as u8),
        128..=0xFF => (0xCC, 1),
        0x100..=0xFFFF => (0xCD, 2),
        0x1_0000..=0xFFFF_FFFF => (0xCE, 4),
        0x1_0000_0000.. => (0xCF, 8),
        -0x80..-32 => (0xD0, 1),
        -0x8000..-0x80 => (0xD1, 2),
        -0x8000_0000..-0x8000 => (0xD2, 4),
        _ => (0xD3, 8),
    };
    out.push(kind);
    out.extend(&integer.to_be_bytes()[8 - length..]);
}

fn write_table(out: &mut MeteredBuffer<'_>, table: Table<'_>, depth: usize) {
    let (mut count, mut max, mut is_array) = (0_usize, 0.0_f64, true);
    for (key, _) in table.entries() {
        count += 1;
        match key {
            Value::Number(index) if index > 0.0 && is_equal(f64::from(index as i32), index) => {
                max = max.max(index);
            }
            _ => is_array = false,
        }
    }
    if is_array && is_equal(max, count as f64) {
        write_length(out, count, (0x90, 15), 0xDC);
        return (1..=count).for_each(|index| write(out, table.at(index), depth + 1));
    }
    write_length(out, count, (0x80, 15), 0xDE);
    for (key, value) in table.entries() {
        write(out, key, depth + 1);
        write(out, value, depth + 1);
    }
}

fn unpack(arguments: Arguments<'_>, limit: i64, offset: i64) -> Result<Results<'_>> {
    let text = arguments.string(1)?;
    let length = text.len();
    if offset < 0 || limit < 0 {
        return Err(error(format!(
            "Invalid request to unpack with offset of {} and limit of {length}.",
            offset as i32
        )));
    }
    let remaining = usize::try_from(offset).ok().and_then(|offset| text.get(offset..));
    let left = remaining.ok_or_else(|| {
        let offset = offset as i32;
        error(format!("Start offset {offset} greater than input length {length}."))
    })?;
    let all = limit == 0 && offset == 0;
    let limit = if all { i64::from(i32::MAX) } else { limit };
    let mut reader = Unpacker { remaining: left, lua: arguments.lua };
    let mut values = Results::new();
    while !reader.remaining.is_empty() && (values.len() as i64) < limit {
        if values.len() >= RESULTS_MAX {
            return Err(error(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
            ));
        }
        values.push(reader.value()?);
    }
    let next = match reader.remaining.len() {
        0 => -1.0,
        remaining => (length - remaining) as f64,
    };
    if !all {
        values.insert(0, Value::Number(next));
    }
    Ok(values)
}

/// A table that is being filled, and how many values it still needs.
enum OpenContainer<'a> {
    Array { table: Table<'a>, next: usize, remaining: usize },
    Map { table: Table<'a>, key: Option<Value<'a>>, remaining: usize },
}

/// A complete value, or the header of a table with its length.
enum MsgpackItem<'a> {
    Value(Value<'a>),
    Array(usize),
    Map(usize),
}

struct Unpacker<'a> {
    remaining: &'a [u8],
    lua: Lua<'a>,
}

impl<'a> Unpacker<'a> {
    fn read_bytes(&mut self, count: usize) -> Result<&'a [u8]> {
        let missing = || error("Missing bytes in input.");
        let (taken, remaining) = self.remaining.split_at_checked(count).ok_or_else(missing)?;
        self.remaining = remaining;
        Ok(taken)
    }

    /// Reads an unsigned big-endian integer.
    fn number(&mut self, bytes: usize) -> Result<u64> {
        let bytes = self.read_bytes(bytes)?;
        Ok(bytes.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)))
    }

    /// Reads a signed big-endian integer.
    fn signed(&mut self, bytes: usize) -> Result<Value<'a>> {
        let shift = 64 - 8 * bytes as u32;
        let number = (self.number(bytes)? << shift).cast_signed() >> shift;
        Ok(Value::Number(number as f64))
    }

    fn string(&mut self, length: usize) -> Result<Value<'a>> {
        let bytes = self.read_bytes(length)?;
        Ok(self.lua.string(bytes))
    }

    /// Reads the next value or table header.
    fn element(&mut self) -> Result<MsgpackItem<'a>> {
        self.lua.meter().charge(VALUE_INSTRUCTIONS);
        let kind = self.read_bytes(1)?[0];
        Ok(match kind {
            0xDC => MsgpackItem::Array(self.number(2)? as usize),
            0xDD => MsgpackItem::Array(self.number(4)? as usize),
            0x90..=0x9F => MsgpackItem::Array(usize::from(kind & 15)),
            0xDE => MsgpackItem::Map(self.number(2)? as usize),
            0xDF => MsgpackItem::Map(self.number(4)? as usize),
            0x80..=0x8F => MsgpackItem::Map(usize::from(kind & 15)),
            _ => MsgpackItem::Value(self.scalar(kind)?),
        })
    }

    fn scalar(&mut self, kind: u8) -> Result<Value<'a>> {
        Ok(match kind {
            0x00..=0x7F | 0xE0..=0xFF => Value::Number(f64::from(kind.cast_signed())),
            0xA0..=0xBF => self.string(usize::from(kind & 31))?,
            0xC0 => Value::Nil,
            0xC2 => Value::Boolean(false),
            0xC3 => Value::Boolean(true),
            0xCA => Value::Number(f64::from(f32::from_bits(self.number(4)? as u32))),
            0xCB => Value::Number(f64::from_bits(self.number(8)?)),
            0xCC..=0xCE => Value::Number(self.number(1 << (kind - 0xCC))? as f64),
            0xCF => self.signed(8)?, // values of 2^63 and above wrap to negative, as in Redis
            0xD0..=0xD3 => self.signed(1 << (kind - 0xD0))?,
            0xD9..=0xDB => {
                let length = self.number(1 << (kind - 0xD9))? as usize;
                self.string(length)?
            }
            _ => return Err(error("Bad data format in input.")),
        })
    }

    /// Reads one value, including nested tables.
    fn value(&mut self) -> Result<Value<'a>> {
        let mut open: Vec<OpenContainer<'a>> = Vec::new();
        loop {
            let mut complete = match self.element()? {
                MsgpackItem::Value(value) => Some(value),
                MsgpackItem::Array(remaining) => {
                    let table = self.lua.table(0);
                    open.push(OpenContainer::Array { table, next: 1, remaining });
                    check_depth(open.len(), "array")?;
                    pop_if_complete(&mut open)
                }
                MsgpackItem::Map(remaining) => {
                    let table = self.lua.table(0);
                    open.push(OpenContainer::Map { table, key: None, remaining });
                    check_depth(open.len(), "hash")?;
                    pop_if_complete(&mut open)
                }
            };
            // Store the value in the innermost table, then store each completed table in its
            // parent.
            while let Some(value) = complete {
                match open.last_mut() {
                    None => return Ok(value),
                    Some(OpenContainer::Array { table, next, remaining }) => {
                        self.lua.set_at(*table, *next, value);
                        *next += 1;
                        *remaining -= 1;
                    }
                    Some(OpenContainer::Map { table, key, remaining }) => match key.take() {
                        None => *key = Some(value),
                        Some(key) => {
                            self.lua.set(*table, checked_key(key)?, value);
                            *remaining -= 1;
                        }
                    },
                }
                complete = pop_if_complete(&mut open);
            }
        }
    }
}

/// Removes and returns the innermost table if it is complete.
fn pop_if_complete<'a>(open: &mut Vec<OpenContainer<'a>>) -> Option<Value<'a>> {
    match open.last()? {
        OpenContainer::Array { table, remaining: 0, .. }
        | OpenContainer::Map { table, remaining: 0, key: None } => {
            let table = Value::Table(*table);
            open.pop();
            Some(table)
        }
        _ => None,
    }
}

fn check_depth(depth: usize, kind: &str) -> Result<()> {
    if depth > DEPTH_MAX {
        let text = format!("stack overflow (in function mp_decode_to_lua_{kind})");
        return Err(error(text));
    }
    Ok(())
}

/// Rejects invalid table keys (nil and NaN) with the same messages as Lua.
fn checked_key(key: Value<'_>) -> Result<Value<'_>> {
    match key {
        Value::Nil => Err(Error::Plain("table index is nil")),
        Value::Number(number) if number.is_nan() => Err(Error::Plain("table index is NaN")),
        _ => Ok(key),
    }
}
