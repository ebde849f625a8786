//! The library `cjson`, compatible with Lua CJSON 2.1 as Redis includes it. Settings last until the script ends.

mod decode;
mod encode;

use smallvec::smallvec;

use crate::arguments::{Result, bad_argument, one};
use crate::context::{InvalidNumbers, JsonSettings};
use crate::vm::{Arguments, Lua, Native, Results, Table, Value};

const FUNCTIONS: [(&str, Native); 10] = [
    ("encode", |it| encode::encode(it, &settings(it))),
    ("decode", |it| decode::decode(it, &settings(it))),
    ("encode_sparse_array", encode_sparse_array),
    ("encode_max_depth", |it| {
        configure(it, 1, |set| one(integer(it, 1, &mut set.encode_depth_max, 1, i32::MAX)?))
    }),
    ("decode_max_depth", |it| {
        configure(it, 1, |set| one(integer(it, 1, &mut set.decode_depth_max, 1, i32::MAX)?))
    }),
    ("encode_number_precision", |it| {
        configure(it, 1, |set| one(integer(it, 1, &mut set.precision, 1, 14)?))
    }),
    ("encode_keep_buffer", |it| configure(it, 1, |set| one(flag(it, &mut set.keep_buffer)?))),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("decode_invalid_numbers", |it| {
        configure(it, 1, |set| one(flag(it, &mut set.decode_invalid)?))
    }),
    ("new", new),
];

/// Creates the library table. `instance` is the index of its settings in the context.
pub(super) fn library(lua: Lua<'_>, instance: usize) -> Table<'_> {
    let cjson = lua.table(0);
    for (name, native) in FUNCTIONS {
        lua.set_field(cjson, name, lua.function(native, Value::Number(instance as f64)));
    }
    lua.set_field(cjson, "null", Value::Null);
    lua.set_field(cjson, "_NAME", lua.string("cjson"));
    lua.set_field(cjson, "_VERSION", lua.string("2.1.0"));
    cjson
}

fn new(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let lua = arguments.lua;
    let instance = lua.context.json.borrow().len().max(1);
    lua.meter().allocate(3 * size_of::<JsonSettings>()); // the list doubles
    lua.context.json.borrow_mut().resize(instance + 1, JsonSettings::default());
    one(Value::Table(library(lua, instance)))
}

fn instance(arguments: Arguments<'_>) -> usize {
    if let Value::Number(instance) = arguments.upvalue() { instance as usize } else { 0 }
}

fn settings(arguments: Arguments<'_>) -> JsonSettings {
    arguments.lua.context.json.borrow().get(instance(arguments)).copied().unwrap_or_default()
}

/// Runs a function that takes up to `count` arguments and changes settings.
fn configure<'a>(
    arguments: Arguments<'a>,
    count: usize,
    change: impl FnOnce(&mut JsonSettings) -> Result<Results<'a>>,
) -> Result<Results<'a>> {
    if arguments.count() > count {
        return Err(bad_argument(count + 1, "found too many arguments"));
    }
    let mut all = arguments.lua.context.json.borrow_mut();
    if all.is_empty() {
        all.push(JsonSettings::default());
    }
    change(&mut all[instance(arguments)])
}

/// Sets an integer setting if the argument at `position` is present, and returns the setting.
fn integer<'a>(
    arguments: Arguments<'a>,
    position: usize,
    setting: &mut i32,
    min: i32,
    max: i32,
) -> Result<Value<'a>> {
    if !arguments.is_nil(position) {
        let value = arguments.integer(position)? as i32;
        if !(min..=max).contains(&value) {
            let text = format!("expected integer between {min} and {max}");
            return Err(bad_argument(position, text));
        }
        *setting = value;
    }
    Ok(Value::Number(f64::from(*setting)))
}

/// The index of the first argument in `options`, if it is present. A boolean selects one of the first two.
fn choice(arguments: Arguments<'_>, options: &[&str]) -> Result<Option<usize>> {
    match arguments.get(1) {
        None | Some(Value::Nil) => Ok(None),
        Some(Value::Boolean(flag)) => Ok(Some(usize::from(flag))),
        Some(_) => arguments.option(1, options).map(Some),
    }
}

fn flag<'a>(arguments: Arguments<'a>, setting: &mut bool) -> Result<Value<'a>> {
    if let Some(chosen) = choice(arguments, &["off", "on"])? {
        *setting = chosen == 1;
    }
    Ok(Value::Boolean(*setting))
}

fn encode_sparse_array(arguments: Arguments<'_>) -> Result<Results<'_>> {
    configure(arguments, 3, |settings| {
        let convert = flag(arguments, &mut settings.sparse_to_object)?;
        let ratio = integer(arguments, 2, &mut settings.sparse_ratio, 0, i32::MAX)?;
        let safe = integer(arguments, 3, &mut settings.sparse_safe, 0, i32::MAX)?;
        Ok(smallvec![convert, ratio, safe])
    })
}

fn encode_invalid_numbers(arguments: Arguments<'_>) -> Result<Results<'_>> {
    use InvalidNumbers::{Null, Refused, Written};
    configure(arguments, 1, |settings| {
        if let Some(chosen) = choice(arguments, &["off", "on", "null"])? {
            settings.encode_invalid = [Refused, Written, Null][chosen];
        }
        one(match settings.encode_invalid {
            Refused => Value::Boolean(false),
            Written => Value::Boolean(true),
            Null => arguments.lua.string("null"),
        })
    })
}
