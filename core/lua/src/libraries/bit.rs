//! The library `bit`: operations on numbers as 32-bit integers. See <https://bitop.luajit.org/api.html>.

use crate::arguments::{Result, one};
use crate::numbers::canonical;
use crate::vm::{Arguments, Lua, Results, Table, Value};

/// 2^52 + 2^51. Adding it to a number moves the number's lowest 32 integer bits into the lowest bits of the sum.
const ROUNDER: f64 = 6_755_399_441_055_744.0;

pub(super) fn library(lua: Lua<'_>) -> Table<'_> {
    let bit = lua.table(0);
    lua.define(
        bit,
        &[
            ("tobit", |it| result(bits(it, 1)?)),
            ("bnot", |it| result(!bits(it, 1)?)),
            ("band", |it| fold(it, |a, b| a & b)),
            ("bor", |it| fold(it, |a, b| a | b)),
            ("bxor", |it| fold(it, |a, b| a ^ b)),
            ("lshift", |it| result(bits(it, 1)?.wrapping_shl(bits(it, 2)?))),
            ("rshift", |it| result(bits(it, 1)?.wrapping_shr(bits(it, 2)?))),
            ("arshift", |it| {
                result(bits(it, 1)?.cast_signed().wrapping_shr(bits(it, 2)?).cast_unsigned())
            }),
            ("rol", |it| result(bits(it, 1)?.rotate_left(bits(it, 2)? & 31))),
            ("ror", |it| result(bits(it, 1)?.rotate_right(bits(it, 2)? & 31))),
            ("bswap", |it| result(bits(it, 1)?.swap_bytes())),
            ("tohex", to_hex),
        ],
    );
    bit
}

fn bits(arguments: Arguments<'_>, position: usize) -> Result<u32> {
    Ok(canonical(arguments.number(position)? + ROUNDER).to_bits() as u32)
}

fn result<'a>(bits: u32) -> Result<Results<'a>> {
    one(Value::Number(f64::from(bits.cast_signed())))
}

fn fold(arguments: Arguments<'_>, operation: fn(u32, u32) -> u32) -> Result<Results<'_>> {
    arguments.lua.meter().charge(arguments.count() as u64);
    let mut folded = bits(arguments, 1)?;
    for position in (2..=arguments.count()).rev() {
        folded = operation(folded, bits(arguments, position)?);
    }
    result(folded)
}

/// Returns as many of the lowest digits as the second argument asks for, in upper case if that argument is negative.
fn to_hex(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let value = bits(arguments, 1)?;
    let digits = if arguments.count() < 2 { 8 } else { bits(arguments, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    one(arguments.lua.string(&text[8 - digits.unsigned_abs().min(8) as usize..]))
}
