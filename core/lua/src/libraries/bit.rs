//! The `bit` library: operations on numbers as 32-bit integers. See
//! <https://bitop.luajit.org/api.html>.

use crate::arguments::{Result, return_one};
use crate::numbers::canonical;
use crate::vm::{Arguments, Lua, Results, Table, Value};

/// 2^52 + 2^51. Adding this to a number leaves the low 32 bits of its integer value in the low bits
/// of the sum's mantissa.
const ROUNDER: f64 = 6_755_399_441_055_744.0;

pub(super) fn library(lua: Lua<'_>) -> Table<'_> {
    let bit = lua.table(0);
    lua.define(
        bit,
        &[
            ("tobit", |args| result(bits(args, 1)?)),
            ("bnot", |args| result(!bits(args, 1)?)),
            ("band", |args| fold(args, |a, b| a & b)),
            ("bor", |args| fold(args, |a, b| a | b)),
            ("bxor", |args| fold(args, |a, b| a ^ b)),
            ("lshift", |args| result(bits(args, 1)?.wrapping_shl(bits(args, 2)?))),
            ("rshift", |args| result(bits(args, 1)?.wrapping_shr(bits(args, 2)?))),
            ("arshift", |args| {
                result(bits(args, 1)?.cast_signed().wrapping_shr(bits(args, 2)?).cast_unsigned())
            }),
            ("rol", |args| result(bits(args, 1)?.rotate_left(bits(args, 2)? & 31))),
            ("ror", |args| result(bits(args, 1)?.rotate_right(bits(args, 2)? & 31))),
            ("bswap", |args| result(bits(args, 1)?.swap_bytes())),
            ("tohex", to_hex),
        ],
    );
    bit
}

fn bits(arguments: Arguments<'_>, position: usize) -> Result<u32> {
    Ok(canonical(arguments.number(position)? + ROUNDER).to_bits() as u32)
}

fn result<'a>(bits: u32) -> Result<Results<'a>> {
    return_one(Value::Number(f64::from(bits.cast_signed())))
}

fn fold(arguments: Arguments<'_>, operation: fn(u32, u32) -> u32) -> Result<Results<'_>> {
    arguments.lua.meter().charge(arguments.count() as u64);
    let mut folded = bits(arguments, 1)?;
    for position in (2..=arguments.count()).rev() {
        folded = operation(folded, bits(arguments, position)?);
    }
    result(folded)
}

/// Returns the lowest hex digits of a number. The second argument is the digit count, and a
/// negative count selects upper case.
fn to_hex(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let value = bits(arguments, 1)?;
    let digits = if arguments.count() < 2 { 8 } else { bits(arguments, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    return_one(arguments.lua.string(&text[8 - digits.unsigned_abs().min(8) as usize..]))
}
