//! The library functions that are written in Rust: Redis's additions to Lua, and deterministic
//! replacements for some of Lua's built-in functions.

mod bit;
mod cjson;
mod cmsgpack;
pub(crate) mod functions;
mod math;
pub(crate) mod redis;
mod structs;

use steadfast_core::base::cost::INSTRUCTIONS_PER_SECOND;

use crate::arguments::{Result, return_one};
use crate::vm::{Arguments, Lua, Results, Table, Value};

/// Adds all libraries except `redis` to `globals`, which holds Lua's standard libraries.
pub(crate) fn install<'a>(lua: Lua<'a>, globals: Table<'a>) {
    let standard = |name| match lua.field(globals, name) {
        Value::Table(library) => library,
        _ => unreachable!("the state has Lua's standard libraries"),
    };
    lua.set_field(standard("string"), "dump", Value::Nil);
    math::install(lua, standard("math"));
    lua.define(globals, &[("collectgarbage", collect_garbage)]);
    let libraries = [
        ("bit", bit::library(lua)),
        ("cjson", cjson::library(lua, 0)),
        ("cmsgpack", cmsgpack::library(lua)),
        ("os", lua.table_with("clock", lua.function(clock, Value::Nil))),
        ("struct", structs::library(lua)),
    ];
    for (name, library) in libraries {
        lua.set_field(globals, name, Value::Table(library));
    }
}

/// Implements `os.clock`. It advances with the instruction count, because real time
/// differs between replicas.
fn clock(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let start = arguments.lua.meter().with_host(|host| host.start_seconds());
    let elapsed = arguments.lua.instructions() as f64 / INSTRUCTIONS_PER_SECOND as f64;
    return_one(Value::Number(start + elapsed))
}

/// Implements `collectgarbage`. Every collection is a full collection, and the options that tune
/// the collector have no effect.
fn collect_garbage(arguments: Arguments<'_>) -> Result<Results<'_>> {
    const OPTIONS: [&str; 7] =
        ["collect", "step", "count", "stop", "restart", "setpause", "setstepmul"];
    let option = if arguments.is_nil(1) { 0 } else { arguments.option(1, &OPTIONS)? };
    arguments.integer_or(2, 0)?;
    let meter = arguments.lua.meter();
    if matches!(OPTIONS[option], "collect" | "step") {
        meter.request_collection();
    }
    return_one(match OPTIONS[option] {
        "step" => Value::Boolean(true),
        "count" => Value::Number(meter.used_bytes() as f64 / 1024.0),
        "setpause" | "setstepmul" => Value::Number(200.0), // Lua's default for both
        _ => Value::Number(0.0),
    })
}
