//! The `redis` library. See <https://redis.io/docs/latest/develop/programmability/lua-api/>.

use smallvec::SmallVec;
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands::{REDIS_VERSION, TABLE};
use steadfast_core::script::sha1_hex;
use steadfast_core::spec::local_commands;

use crate::arguments::{Result, return_none, return_one};
use crate::convert;
use crate::meter::{Meter, MeteredBuffer, VALUE_INSTRUCTIONS};
use crate::numbers::print_argument;
use crate::vm::{Arguments, Error, Lua, Results, Str, Table, Value};

/// The fixed cost of a command, in instructions. The cost is doubled if the command returns an
/// error.
const COMMAND_INSTRUCTIONS: u64 = 100;
/// The cost of a slow operation: searching the command table for a name, or writing a log line.
const SLOW_CALL_INSTRUCTIONS: u64 = 1000;

/// The name and arguments of a command, borrowed from the Lua state.
type CommandArgs<'a> = SmallVec<&'a [u8], 8>;

/// Builds the part of the library that is also available while a function library is loading.
pub(super) fn common(lua: Lua<'_>) -> Table<'_> {
    let redis = lua.table_with("REDIS_VERSION", lua.string(REDIS_VERSION));
    lua.set_field(redis, "REDIS_VERSION_NUM", Value::Number(f64::from(0x0007_0401)));
    for (level, name) in (0..).zip(["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"]) {
        lua.set_field(redis, name, Value::Number(f64::from(level)));
    }
    lua.define(redis, &[("log", log)]);
    redis
}

/// Builds the full library for scripts and functions.
pub(crate) fn library(lua: Lua<'_>) -> Table<'_> {
    let redis = common(lua);
    let modes = [
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
    ];
    for (name, flags) in modes {
        lua.set_field(redis, name, Value::Number(f64::from(flags)));
    }
    lua.define(
        redis,
        &[
            ("call", call),
            ("pcall", protected_call),
            ("acl_check_cmd", acl_check_cmd),
            ("sha1hex", sha1hex),
            ("error_reply", error_reply),
            ("status_reply", status_reply),
            ("setresp", setresp),
            ("set_repl", set_repl),
        ],
    );
    redis
}

/// Adds the functions that are available only to `EVAL` scripts. They are no-ops in Steadfast.
pub(crate) fn add_script_functions<'a>(lua: Lua<'a>, redis: Table<'a>) {
    lua.define(
        redis,
        &[
            ("replicate_commands", |_| return_one(Value::Boolean(true))),
            ("breakpoint", |_| return_one(Value::Boolean(false))),
            ("debug", |_| return_none()),
        ],
    );
}

pub(super) const fn reply_error(text: &'static str) -> Error {
    Error::Reply(ReplyError::from_static(text))
}

fn command(arguments: Arguments<'_>) -> std::result::Result<CommandArgs<'_>, ReplyError> {
    let (lua, meter) = (arguments.lua, arguments.lua.meter());
    meter.charge(COMMAND_INSTRUCTIONS + arguments.count() as u64 * VALUE_INSTRUCTIONS);
    if arguments.count() == 0 {
        let text = "ERR Please specify at least one argument for this redis lib call";
        return Err(ReplyError::from_static(text));
    }
    let mut command = CommandArgs::new();
    for argument in arguments.iter() {
        let arg = match argument {
            Value::String(text) => text.bytes(),
            Value::Number(number) => lua.intern(&print_argument(number, meter)).bytes(),
            _ => {
                let text = "ERR Lua redis lib command arguments must be strings or integers";
                return Err(ReplyError::from_static(text));
            }
        };
        meter.charge_bytes(arg.len());
        command.push(arg);
    }
    Ok(command)
}

fn execute(arguments: Arguments<'_>) -> Reply<'static> {
    let meter = arguments.lua.meter();
    let command = match command(arguments) {
        Ok(command) => command,
        Err(error) => return Reply::Error(error),
    };
    let result = meter.with_host(|host| host.call(&command));
    let outcome = result.unwrap_or_else(|error| Meter::stop(error));
    let is_error = matches!(outcome.reply, Reply::Error(_));
    meter.charge(outcome.instructions + u64::from(is_error) * COMMAND_INSTRUCTIONS);
    meter.plan_collection();
    outcome.reply
}

fn call(arguments: Arguments<'_>) -> Result<Results<'_>> {
    match execute(arguments) {
        Reply::Error(error) => Err(Error::Reply(error)),
        reply => return_one(convert::to_lua(arguments.lua, reply)),
    }
}

fn protected_call(arguments: Arguments<'_>) -> Result<Results<'_>> {
    return_one(convert::to_lua(arguments.lua, execute(arguments)))
}

fn acl_check_cmd(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let (command, meter) = (command(arguments).map_err(Error::Reply)?, arguments.lua.meter());
    meter.charge(SLOW_CALL_INSTRUCTIONS);
    if !is_known(&command, meter.with_host(|host| host.level())) {
        return Err(reply_error("ERR Invalid command passed to redis.acl_check_cmd()"));
    }
    let (is_allowed, instructions) = meter.with_host(|host| host.may_call(&command));
    meter.charge(instructions);
    return_one(Value::Boolean(is_allowed))
}

/// Returns whether the command exists, even if scripts cannot call it.
fn is_known(command: &[&[u8]], level: u32) -> bool {
    let name = command[0];
    if TABLE.is_container(name) {
        return command.len() == 1 || TABLE.identify(command).is_some();
    }
    TABLE.identify(command).is_some() || local_commands::is_local(name, level)
}

fn sha1hex(arguments: Arguments<'_>) -> Result<Results<'_>> {
    if arguments.count() != 1 {
        return Err(reply_error("ERR wrong number of arguments"));
    }
    let text = arguments.string(1).unwrap_or_default();
    arguments.lua.meter().charge(40 + text.len() as u64 / 4);
    return_one(arguments.lua.string(sha1_hex(text)))
}

/// Returns the table `{[name] = make(argument)}`. Returns an error table unless there is exactly
/// one argument and it is a string.
fn tagged<'a>(
    arguments: Arguments<'a>,
    name: &str,
    make: impl FnOnce(Str<'a>) -> Value<'a>,
) -> Result<Results<'a>> {
    let lua = arguments.lua;
    return_one(Value::Table(match arguments.get(1) {
        Some(Value::String(text)) if arguments.count() == 1 => lua.table_with(name, make(text)),
        _ => lua.table_with("err", lua.string("ERR wrong number or type of arguments")),
    }))
}

fn status_reply(arguments: Arguments<'_>) -> Result<Results<'_>> {
    tagged(arguments, "ok", Value::String)
}

/// Implements `redis.error_reply`. A one-word message has no error code, so it is prefixed with
/// `ERR`.
fn error_reply(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let lua = arguments.lua;
    tagged(arguments, "err", |text| {
        let text = text.bytes().strip_prefix(b"-").unwrap_or_else(|| text.bytes());
        lua.meter().charge(text.len() as u64 / 4);
        let space = text.iter().position(|byte| *byte == b' ');
        let (code, mut message) =
            space.map_or((&b"ERR"[..], text), |space| (&text[..space], &text[space + 1..]));
        while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
            message = rest;
        }
        let mut out = MeteredBuffer::new(lua.meter());
        [code, b" ", message].iter().for_each(|part| out.extend(part));
        lua.string(out.bytes())
    })
}

fn log(arguments: Arguments<'_>) -> Result<Results<'_>> {
    let (lua, meter) = (arguments.lua, arguments.lua.meter());
    if arguments.count() < 2 {
        return Err(reply_error("ERR redis.log() requires two arguments or more."));
    }
    let Ok(level) = arguments.integer(1) else {
        return Err(reply_error("ERR First argument must be a number (log level)."));
    };
    let level @ 0..=3 = level else { return Err(reply_error("ERR Invalid log level.")) };
    meter.charge(SLOW_CALL_INSTRUCTIONS + arguments.count() as u64 * VALUE_INSTRUCTIONS);
    let mut message = MeteredBuffer::new(meter);
    for (index, argument) in arguments.iter().skip(1).enumerate() {
        if let Some(text) = lua.to_str(argument) {
            message.extend(if index == 0 { b"" } else { b" " });
            message.extend(text.bytes());
        }
    }
    if !lua.context.log_muted.get() {
        meter.with_host(|host| host.log(level as u8, message.bytes()));
    }
    return_none()
}

fn setresp(arguments: Arguments<'_>) -> Result<Results<'_>> {
    if arguments.count() != 1 {
        return Err(reply_error("ERR redis.setresp() requires one argument."));
    }
    let Ok(version @ (2 | 3)) = arguments.integer(1) else {
        return Err(reply_error("ERR RESP version must be 2 or 3."));
    };
    arguments.lua.context.resp3.set(version == 3);
    return_none()
}

/// Implements `redis.set_repl`. It validates its argument and is otherwise a no-op, because every
/// write is replicated.
fn set_repl(arguments: Arguments<'_>) -> Result<Results<'_>> {
    if arguments.count() != 1 {
        return Err(reply_error("ERR redis.set_repl() requires one argument."));
    }
    if !(0..=3).contains(&arguments.integer(1).unwrap_or(0)) {
        return Err(reply_error(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ));
    }
    return_none()
}
