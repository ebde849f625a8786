//! Deterministic replacements for the random number generator and for the `math` functions whose
//! results differ between C libraries.

use crate::arguments::{Result, bad_argument, error, return_none, return_one};
use crate::numbers::{MATH_INSTRUCTIONS, binary_exponent};
use crate::vm::{Arguments, Lua, Results, Table, Value};

pub(super) fn install<'a>(lua: Lua<'a>, math: Table<'a>) {
    lua.define(
        math,
        &[
            ("acos", |args| unary(args, libm::acos)),
            ("asin", |args| unary(args, libm::asin)),
            ("atan", |args| unary(args, libm::atan)),
            ("atan2", |args| binary(args, libm::atan2)),
            ("cos", |args| periodic(args, libm::cos)),
            ("cosh", |args| unary(args, libm::cosh)),
            ("exp", |args| unary(args, libm::exp)),
            ("fmod", remainder),
            ("log", |args| unary(args, libm::log)),
            ("log10", |args| unary(args, libm::log10)),
            ("mod", remainder),
            ("pow", |args| binary(args, libm::pow)),
            ("random", random),
            ("randomseed", random_seed),
            ("sin", |args| periodic(args, libm::sin)),
            ("sinh", |args| unary(args, libm::sinh)),
            ("tan", |args| periodic(args, libm::tan)),
            ("tanh", |args| unary(args, libm::tanh)),
        ],
    );
}

fn unary(arguments: Arguments<'_>, function: fn(f64) -> f64) -> Result<Results<'_>> {
    arguments.lua.meter().charge(MATH_INSTRUCTIONS);
    return_one(Value::Number(function(arguments.number(1)?)))
}

/// Calls a trigonometric function. Large angles cost more, because reducing them needs extended
/// precision.
fn periodic(arguments: Arguments<'_>, function: fn(f64) -> f64) -> Result<Results<'_>> {
    if arguments.number(1)?.abs() > 1e6 {
        arguments.lua.meter().charge(4 * MATH_INSTRUCTIONS);
    }
    unary(arguments, function)
}

fn binary(arguments: Arguments<'_>, function: fn(f64, f64) -> f64) -> Result<Results<'_>> {
    arguments.lua.meter().charge(MATH_INSTRUCTIONS);
    return_one(Value::Number(function(arguments.number(1)?, arguments.number(2)?)))
}

/// Implements `fmod`. Its running time grows with the difference between the exponents of its
/// operands, and so does its cost.
fn remainder(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let difference = binary_exponent(arguments.number(1)?) - binary_exponent(arguments.number(2)?);
    arguments.lua.meter().charge(difference.max(0) as u64 / 8);
    binary(arguments, libm::fmod)
}

/// Returns the generator state that POSIX `srand48` sets for `seed`.
const fn seeded(seed: u64) -> u64 {
    ((seed & 0xFFFF_FFFF) << 16) | 0x330E
}

/// Implements `math.random` with the POSIX `lrand48` generator, as Redis does. The seed comes from
/// the log entry.
fn random(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let context = arguments.lua.context;
    let state = context.random.get();
    let state = state.unwrap_or_else(|| seeded(context.meter.with_host(|host| host.seed())));
    let state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
    context.random.set(Some(state));
    let unit = f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let (low, high) = match arguments.count() {
        0 => return return_one(Value::Number(unit)),
        1 => (1, arguments.integer(1)? as i32),
        2 => (arguments.integer(1)? as i32, arguments.integer(2)? as i32),
        _ => return Err(error("wrong number of arguments")),
    };
    if low > high {
        return Err(bad_argument(arguments.count(), "interval is empty"));
    }
    let (low, high) = (f64::from(low), f64::from(high));
    return_one(Value::Number((unit * (high - low + 1.0)).floor() + low))
}

fn random_seed(arguments: Arguments<'_>) -> Result<Results<'_>> {
    arguments.lua.context.random.set(Some(seeded(arguments.integer(1)? as u64)));
    return_none()
}
