//! The `struct` library: packs numbers and strings into bytes according to a format string, as in
//! Redis.

use crate::arguments::{Result, bad_argument, error, return_one};
use crate::meter::{Meter, MeteredBuffer, VALUE_INSTRUCTIONS};
use crate::numbers::{canonical, truncate};
use crate::vm::{Arguments, Error, Lua, Results, Table, Value};

const INTEGER_BYTES_MAX: usize = 32;
const ALIGNMENT_MAX: i32 = 8;
/// The maximum number of values that one call returns. Redis runs out of Lua stack beyond this
/// number.
const RESULTS_MAX: usize = 7997;

pub(super) fn library(lua: Lua<'_>) -> Table<'_> {
    let table = lua.table(0);
    lua.define(table, &[("pack", pack), ("unpack", unpack), ("size", size)]);
    table
}

/// The unparsed remainder of a format string, with the current byte order and alignment.
struct FormatReader<'a> {
    text: &'a [u8],
    meter: &'a Meter<'a>,
    is_big_endian: bool,
    align: usize,
}

/// One option in a format string. `size` and `padding` are in bytes, and the padding precedes the
/// value.
struct FormatItem {
    option: u8,
    size: usize,
    padding: usize,
}

impl<'a> FormatReader<'a> {
    /// The format ends at its first zero byte, as a C string does.
    fn new(text: &'a [u8], meter: &'a Meter<'a>) -> Self {
        let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
        meter.charge(end as u64);
        Self { text: &text[..end], meter, is_big_endian: false, align: 1 }
    }

    fn number(&mut self, default: i32) -> Result<i32> {
        let mut number: Option<i32> = None;
        while let Some((digit @ b'0'..=b'9', rest)) = self.text.split_first() {
            let longer = number.unwrap_or(0).checked_mul(10);
            let longer = longer.and_then(|longer| longer.checked_add(i32::from(digit - b'0')));
            number = Some(longer.ok_or_else(|| error("integral size overflow"))?);
            self.text = rest;
        }
        Ok(number.unwrap_or(default))
    }

    /// Reads the next option, for a value at offset `position`.
    fn next_item(&mut self, position: usize) -> Result<Option<FormatItem>> {
        let Some((&option, rest)) = self.text.split_first() else { return Ok(None) };
        self.meter.charge(VALUE_INSTRUCTIONS);
        self.text = rest;
        let size = match option {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'f' => 4,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'c' => self.number(1)? as usize,
            b'i' | b'I' => {
                let size = self.number(4)? as usize;
                if size > INTEGER_BYTES_MAX {
                    return Err(error(format!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    )));
                }
                size
            }
            _ => 0,
        };
        let step = size.min(self.align);
        let padding = if step == 0 || option == b'c' {
            0
        } else {
            (step - (position & (step - 1))) & (step - 1)
        };
        Ok(Some(FormatItem { option, size, padding }))
    }

    /// Applies an option that sets the byte order or the alignment.
    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => {
                let align = self.number(ALIGNMENT_MAX)?;
                if align <= 0 || align & (align - 1) != 0 {
                    return Err(error(format!("alignment {align} is not a power of 2")));
                }
                self.align = align as usize;
            }
            _ => {
                let text = format!("invalid format option '{}'", char::from(option));
                return Err(bad_argument(1, text));
            }
        }
        Ok(())
    }

    /// Converts between little-endian and the byte order of the format.
    fn ordered<const N: usize>(&self, mut bytes: [u8; N]) -> [u8; N] {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let text = arguments.string(1)?;
    let meter = arguments.lua.meter();
    let (mut format, mut out) = (FormatReader::new(text, meter), MeteredBuffer::new(meter));
    let number_at = |index| missing_as_nil(arguments, index, arguments.number(index));
    let mut arg_index = 1;
    while let Some(FormatItem { option, size, padding }) = format.next_item(out.len())? {
        out.extend(&[0; ALIGNMENT_MAX as usize * 4][..padding.min(32)]);
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                arg_index += 1;
                let bytes = integer_bytes(number_at(arg_index)?);
                let mut bytes: Vec<u8> = bytes.into_iter().chain([0; 24]).take(size).collect();
                if format.is_big_endian {
                    bytes.reverse();
                }
                out.extend(&bytes);
            }
            b'x' => out.push(0),
            b'f' => {
                arg_index += 1;
                let number = number_at(arg_index)?;
                let number =
                    if number.is_nan() { f32::from_bits(0x7FC0_0000) } else { number as f32 };
                out.extend(&format.ordered(number.to_bits().to_le_bytes()));
            }
            b'd' => {
                arg_index += 1;
                let number = canonical(number_at(arg_index)?);
                out.extend(&format.ordered(number.to_bits().to_le_bytes()));
            }
            b'c' | b's' => {
                arg_index += 1;
                let string = missing_as_nil(arguments, arg_index, arguments.string(arg_index))?;

                let taken = if size == 0 { Some(string) } else { string.get(..size) };
                out.extend(taken.ok_or_else(|| bad_argument(arg_index + 1, "string too short"))?);
                if option == b's' {
                    out.push(0);
                }
            }
            _ => format.control(option)?,
        }
    }
    return_one(arguments.lua.string(out.bytes()))
}

/// Rewrites the error for a missing argument to say "nil" instead of "no value", as `struct.pack`
/// does in Redis.
fn missing_as_nil<T>(arguments: Arguments<'_>, arg_index: usize, read: Result<T>) -> Result<T> {
    read.map_err(|error| match error {
        Error::Argument(_, text) if arg_index > arguments.count() => {
            bad_argument(arg_index, text.replace("no value", "nil"))
        }
        other => other,
    })
}

/// Converts a number to a little-endian integer.
fn integer_bytes(number: f64) -> [u8; 8] {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if number >= LIMIT {
        (truncate(number - LIMIT) as u64 ^ (1 << 63)).to_le_bytes()
    } else {
        truncate(number).to_le_bytes()
    }
}

/// Reads an integer. As in Redis, only the lowest eight bytes are used.
fn read_integer(bytes: &[u8], is_big_endian: bool, is_signed: bool) -> f64 {
    let add = |sum: u64, byte: &u8| (sum << 8) | u64::from(*byte);
    let sum =
        if is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) };
    if !is_signed {
        return sum as f64;
    }
    let mask = u64::MAX.wrapping_shl((bytes.len() as u32 * 8).wrapping_sub(1));
    (if sum & mask == 0 { sum } else { sum | mask }).cast_signed() as f64
}

fn unpack(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let (text, data) = (arguments.string(1)?, arguments.string(2)?);

    let start = arguments.integer_or(3, 1)?;
    if start == 0 {
        return Err(bad_argument(3, "offset must be 1 or greater"));
    }
    let too_short = || bad_argument(2, "data string too short");
    let mut position = usize::try_from(start.saturating_sub(1)).map_err(|_| too_short())?;
    let mut format = FormatReader::new(text, arguments.lua.meter());
    let mut results = Results::new();
    while let Some(FormatItem { option, mut size, padding }) = format.next_item(position)? {
        position += padding;
        let take = |size| data.get(position..).and_then(|rest| rest.get(..size));
        let bytes = take(size).ok_or_else(too_short)?;
        if results.len() >= RESULTS_MAX {
            return Err(error("stack overflow (too many results)"));
        }
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let is_signed = option.is_ascii_lowercase();
                let number = read_integer(bytes, format.is_big_endian, is_signed);
                results.push(Value::Number(number));
            }
            b'x' => {}
            b'f' => {
                let bytes = bytes.try_into().map_err(|_| too_short())?;
                let number = f32::from_bits(u32::from_le_bytes(format.ordered(bytes)));
                results.push(Value::Number(f64::from(number)));
            }
            b'd' => {
                let bytes = bytes.try_into().map_err(|_| too_short())?;
                let number = f64::from_bits(u64::from_le_bytes(format.ordered(bytes)));
                results.push(Value::Number(number));
            }
            b'c' => {
                if size == 0 {
                    size = previous_size(arguments.lua, results.pop())?;
                }
                let bytes = take(size).ok_or_else(too_short)?;

                results.push(arguments.lua.string(bytes));
            }
            b's' => {
                let rest = data.get(position..).unwrap_or_default();
                let end = rest.iter().position(|byte| *byte == 0);
                arguments.lua.meter().charge(end.unwrap_or(rest.len()) as u64 / 4);
                let end = end.ok_or_else(|| error("unfinished string in data"))?;
                let string = &rest[..end];
                results.push(arguments.lua.string(string));
                size = end + 1;
            }
            _ => format.control(option)?,
        }
        position += size;
    }
    results.push(Value::Number((position + 1) as f64));
    Ok(results)
}

/// Returns the size for option `c0`, which is the previously unpacked value.
fn previous_size<'a>(lua: Lua<'a>, value: Option<Value<'a>>) -> Result<usize> {
    let number = value.and_then(|value| lua.to_number(value));
    let number = number.ok_or_else(|| error("format 'c0' needs a previous size"))?;
    Ok(u64::from_le_bytes(integer_bytes(number)) as usize)
}

fn size(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let text = arguments.string(1)?;
    let (mut format, mut position) = (FormatReader::new(text, arguments.lua.meter()), 0_usize);
    while let Some(FormatItem { option, size, padding }) = format.next_item(position)? {
        match option {
            b's' => return Err(bad_argument(1, "option 's' has no fixed size")),
            b'c' if size == 0 => return Err(bad_argument(1, "option 'c0' has no fixed size")),
            option if !option.is_ascii_alphanumeric() => format.control(option)?,
            _ => {}
        }
        position = position.wrapping_add(padding).wrapping_add(size);
    }
    return_one(Value::Number(position as f64))
}
