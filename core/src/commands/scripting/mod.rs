//! The EVAL and SCRIPT commands. Tests: tests/scripts/scripting.

pub(super) mod functions;

use alloc::vec::Vec;

use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::script::cache::ScriptSha;
use crate::script::{Script, sha1_hex};
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, Txn, View};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Scripting,
    commands: &[
        CommandSpec {
            name: "EVAL",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script {
                is_read_only: |_, body| Script::declares_no_writes(body),
                write: eval,
            },
            summary: "Runs a Lua script atomically.",
            syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
            since: "2.6.0",
            complexity: "Determined by the script's code.",
        },
        CommandSpec {
            name: "EVALSHA",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT | SCRIPT_BY_SHA | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script {
                is_read_only: |view, sha| view.is_no_writes_script(sha),
                write: evalsha,
            },
            summary: "Runs the cached Lua script with the given SHA1 hash.",
            syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            since: "2.6.0",
            complexity: "Determined by the script's code.",
        },
        CommandSpec {
            name: "EVALSHA_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT | SCRIPT_BY_SHA | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: evalsha_ro },
            summary: "Runs a cached Lua script without allowing it to write.",
            syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Determined by the script's code.",
        },
        CommandSpec {
            name: "EVAL_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: eval_ro },
            summary: "Runs a Lua script without allowing it to write.",
            syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Determined by the script's code.",
        },
        CommandSpec {
            name: "SCRIPT|DEBUG",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(debug),
            summary: "Accepts only NO, because the Lua debugger is not supported.",
            syntax: "YES | SYNC | NO",
            since: "3.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCRIPT|EXISTS",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_AGG_LOGICAL_AND),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(exists),
            summary: "Reports which of the given scripts are cached.",
            syntax: "sha1 [sha1 ...]",
            since: "2.6.0",
            complexity: "O(N) for N hashes",
        },
        CommandSpec {
            name: "SCRIPT|FLUSH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Write(flush),
            summary: "Empties the script cache.",
            syntax: "[ASYNC | SYNC]",
            since: "2.6.0",
            complexity: "O(N) for N cached scripts",
        },
        CommandSpec {
            name: "SCRIPT|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(help),
            summary: "Lists the SCRIPT subcommands.",
            syntax: "",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCRIPT|KILL",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ONE_SUCCEEDED | KILLS_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(kill),
            summary: "Stops a running read-only script.",
            syntax: "",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCRIPT|LOAD",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | COMPILES_SCRIPT | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Write(load),
            summary: "Caches a Lua script and returns its SHA1 hash.",
            syntax: "script",
            since: "2.6.0",
            complexity: "O(N) for a script of N bytes",
        },
        CommandSpec {
            name: "SCRIPT|SHOW",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(show),
            summary: "Returns the source code of a cached script.",
            syntax: "sha1",
            since: "8.0.0",
            complexity: "O(N) for a script of N bytes",
        },
    ],
};

type ArgSlice<'a> = &'a [&'a [u8]];

/// Splits the arguments after `numkeys` into `count` keys and the arguments of the script.
fn split_keys_and_args(count: i64, rest: ArgSlice<'_>) -> Result<(ArgSlice<'_>, ArgSlice<'_>)> {
    let count = usize::try_from(count)
        .map_err(|_| ReplyError::from_static("ERR Number of keys can't be negative"))?;
    rest.split_at_checked(count)
        .ok_or(ReplyError::from_static("ERR Number of keys can't be greater than number of args"))
}

fn run(tx: &mut Txn<'_>, mut args: Args<'_>, read_only: bool) -> Result<Reply<'static>> {
    let body = args.bytes()?;
    let (keys, rest) = split_keys_and_args(args.int()?, args.rest())?;
    let sha = sha1_hex(body);
    // If the cache is full, the script still runs, but EVALSHA will not find it.
    tx.cache_script(sha, body, true).or_else(|error| match error {
        error if error == Txn::SCRIPT_CACHE_FULL => Ok(()),
        error => Err(error),
    })?;
    tx.run_script((&sha, body), (keys, rest), read_only)
}

fn run_cached(tx: &mut Txn<'_>, mut args: Args<'_>, read_only: bool) -> Result<Reply<'static>> {
    let sha = args.bytes()?;
    let unknown = || {
        coverage::reached(Mark::NoScript);
        ReplyError::NO_SCRIPT
    };
    if sha.len() != size_of::<ScriptSha>() {
        return Err(unknown()); // takes precedence over other errors
    }
    let (keys, rest) = split_keys_and_args(args.int()?, args.rest())?;
    let (sha, body) = tx.cached_script(sha, read_only).ok_or_else(unknown)?;
    tx.run_script((&sha, &body), (keys, rest), read_only)
}

fn eval(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    run(tx, args, false)
}

fn evalsha(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    run_cached(tx, args, false)
}

fn evalsha_ro(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    run_cached(tx, args, true)
}

fn eval_ro(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    run(tx, args, true)
}

fn debug<'a>(_: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // DEBUG
    if args.consume("NO") {
        return Ok(Reply::Ok);
    }
    Err(ReplyError::from_static(if args.consume("YES") || args.consume("SYNC") {
        "ERR script debugging is not supported, because scripts run on every replica. Use \
         redis-cli --ldb with a separate Redis server"
    } else {
        "ERR Use SCRIPT DEBUG YES/SYNC/NO"
    }))
}

fn exists<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // EXISTS
    let found: Vec<Reply<'a>> =
        args.rest().iter().map(|sha| Reply::flag(view.script(sha).is_some())).collect();
    Ok(Reply::Array(found))
}

fn flush(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // FLUSH
    let is_valid_mode = !args.has_more() || args.consume("SYNC") || args.consume("ASYNC");
    if !is_valid_mode || args.has_more() {
        return Err(ReplyError::from_static("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    tx.flush_scripts();
    Ok(Reply::Ok)
}

const HELP: [&str; 15] = [
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DEBUG NO",
    "    Has no effect. The Lua debugger is not supported.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Report which of the given scripts are cached.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty the script cache.",
    "KILL",
    "    Stop the running script, if it is read-only and runs outside the log.",
    "LOAD <script>",
    "    Cache a script for EVALSHA and return its SHA1 hash.",
    "SHOW <sha1>",
    "    Return the source code of a cached script.",
    "HELP",
    "    Show this list.",
];

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.into_iter().map(Reply::status).collect()))
}

pub(super) fn kill<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    // While a script runs, the node's `ScriptMonitor` replies instead.
    Err(ReplyError::from_static("NOTBUSY No scripts in execution right now."))
}

fn load(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // LOAD
    let body = args.bytes()?;
    args.end()?;
    let sha = sha1_hex(body);
    tx.cache_script(sha, body, false)?;
    Ok(Reply::bulk_owned(sha))
}

/// <https://valkey.io/commands/script-show/>
fn show<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // SHOW
    view.script(args.bytes()?)
        .map(Reply::bulk)
        .ok_or(ReplyError::from_static("NOSCRIPT No matching script."))
}
