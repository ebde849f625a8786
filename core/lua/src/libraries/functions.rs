//! `redis.register_function`. See
//! <https://redis.io/docs/latest/develop/programmability/functions-intro/>.

use steadfast_core::base::error::ReplyError;
use steadfast_core::script::ScriptFlags;
use steadfast_core::script::functions::{Function, INVALID_NAME};

use super::redis::{self, reply_error};
use crate::arguments::{Result, return_none};
use crate::convert::copy;
use crate::meter::VALUE_INSTRUCTIONS;
use crate::vm::{Arguments, Error, Lua, Results, Root, Str, Table, Value};

/// The memory that a registered function uses outside the Lua state, excluding its name and
/// description.
const FUNCTION_BYTES: usize = 256;
/// An upper bound on the length of flags and argument names.
const KEYWORD_BYTES_MAX: usize = 32;

/// Builds the `redis` table that is visible to the top-level code of a function library.
pub(crate) fn library(lua: Lua<'_>) -> Table<'_> {
    let redis = redis::common(lua);
    lua.define(redis, &[("register_function", register)]);
    redis
}

/// The arguments of `redis.register_function`.
struct Registration<'a> {
    name: Str<'a>,
    callback: Value<'a>,
    description: Option<Str<'a>>,
    flags: ScriptFlags,
}

fn register(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let lua = arguments.lua;
    let mut registered = lua.context.registered.borrow_mut();
    let Some(registered) = registered.as_mut() else {
        return Err(reply_error(
            "ERR redis.register_function can only be called on FUNCTION LOAD command",
        ));
    };
    let Registration { name, callback, description, flags } =
        match (arguments.get(1), arguments.get(2), arguments.count()) {
            (Some(named), _, 1) => read_named(lua, named)?,
            (Some(name), Some(callback), 2) => read_positional(lua, name, callback)?,
            _ => {
                return Err(reply_error(
                    "ERR wrong number of arguments to redis.register_function",
                ));
            }
        };
    lua.meter().charge(name.bytes().len() as u64);
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if name.bytes().is_empty() || !name.bytes().iter().all(is_valid) {
        return Err(Error::Reply(ReplyError::new(INVALID_NAME)));
    }
    lua.meter().allocate(FUNCTION_BYTES + name.bytes().len());
    let name = String::from_utf8(copy(lua, name)).expect("the name is ASCII");
    // Function names are case-insensitive, as in Redis.
    let (functions, key) = (lua.root_table(Root::Functions), lua.string(name.to_ascii_lowercase()));
    if !functions.get(key).is_nil() {
        return Err(reply_error("ERR Function already exists in the library"));
    }
    lua.set(functions, key, callback);
    registered.push(Function { name, description: description.map(|text| copy(lua, text)), flags });
    return_none()
}

fn read_positional<'a>(
    lua: Lua<'a>,
    name: Value<'a>,
    callback: Value<'a>,
) -> Result<Registration<'a>> {
    let Some(name) = lua.to_str(name) else {
        return Err(reply_error("ERR first argument to redis.register_function must be a string"));
    };
    let Value::Function(_) = callback else {
        return Err(reply_error(
            "ERR second argument to redis.register_function must be a function",
        ));
    };
    Ok(Registration { name, callback, description: None, flags: ScriptFlags::default() })
}

fn read_named<'a>(lua: Lua<'a>, named: Value<'a>) -> Result<Registration<'a>> {
    let Value::Table(named) = named else {
        return Err(reply_error(
            "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
        ));
    };
    let (mut name, mut callback, mut description, mut flags) =
        (None, None, None, ScriptFlags::default());
    for (key, value) in named.entries() {
        let text = |error| lua.to_str(value).ok_or_else(|| reply_error(error));
        let key = keyword(lua, key).ok_or(reply_error(
            "ERR named argument key given to redis.register_function is not a string",
        ))?;
        match (&key[..], value) {
            (b"function_name", _) => {
                name = Some(text(
                    "ERR function_name argument given to redis.register_function must be a string",
                )?);
            }
            (b"description", _) => {
                description = Some(text(
                    "ERR description argument given to redis.register_function must be a string",
                )?);
            }
            (b"callback", Value::Function(_)) => callback = Some(value),
            (b"callback", _) => {
                return Err(reply_error(
                    "ERR callback argument given to redis.register_function must be a function",
                ));
            }
            (b"flags", Value::Table(list)) => flags = read_flags(lua, list)?,
            (b"flags", _) => {
                return Err(reply_error(
                    "ERR flags argument to redis.register_function must be a table representing function flags",
                ));
            }
            _ => return Err(reply_error("ERR unknown argument given to redis.register_function")),
        }
    }
    let name =
        name.ok_or(reply_error("ERR redis.register_function must get a function name argument"))?;
    let callback =
        callback.ok_or(reply_error("ERR redis.register_function must get a callback argument"))?;
    Ok(Registration { name, callback, description, flags })
}

fn read_flags<'a>(lua: Lua<'a>, list: Table<'a>) -> Result<ScriptFlags> {
    list.elements().try_fold(ScriptFlags::default(), |flags, name| {
        let flag = keyword(lua, name).and_then(|name| ScriptFlags::parse_flag(&name));
        flag.map(|flag| flags | flag).ok_or(reply_error("ERR unknown flag given"))
    })
}

/// Converts a string or a number to lower case, truncated to `KEYWORD_BYTES_MAX`.
fn keyword<'a>(lua: Lua<'a>, value: Value<'a>) -> Option<Vec<u8>> {
    lua.meter().charge(2 * VALUE_INSTRUCTIONS);
    let text = lua.to_str(value)?.bytes();
    Some(text[..text.len().min(KEYWORD_BYTES_MAX)].to_ascii_lowercase())
}
