//! Script commands. Table first; handlers below in the same order. Scripts: tests/scripts/scripting.

pub(super) mod functions;

use alloc::vec::Vec;

use crate::base::coverage::{self, Mark};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::script::cache::ScriptSha;
use crate::script::{Script, sha1_hex};
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Handler, Txn, View};

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Scripting,
    commands: &[
        CommandSpec {
            name: "EVAL",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Script {
                is_read_only: |_, body| Script::declares_no_writes(body),
                write: eval,
            },
            summary: "Executes a server-side Lua script.",
            syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
            since: "2.6.0",
            complexity: "Depends on the script that is executed.",
        },
        CommandSpec {
            name: "EVALSHA",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT | SCRIPT_BY_SHA),
            categories: categories!(SCRIPTING),
            handler: Handler::Script {
                is_read_only: |view, sha| view.is_no_writes_script(sha),
                write: evalsha,
            },
            summary: "Executes a server-side Lua script by SHA1 digest.",
            syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            since: "2.6.0",
            complexity: "Depends on the script that is executed.",
        },
        CommandSpec {
            name: "EVALSHA_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT | SCRIPT_BY_SHA),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: evalsha_ro },
            summary: "Executes a read-only server-side Lua script by SHA1 digest.",
            syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Depends on the script that is executed.",
        },
        CommandSpec {
            name: "EVAL_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: eval_ro },
            summary: "Executes a read-only server-side Lua script.",
            syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Depends on the script that is executed.",
        },
        CommandSpec {
            name: "SCRIPT|DEBUG",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(debug),
            summary: "Sets the debug mode of server-side Lua scripts.",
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
            summary: "Determines whether server-side Lua scripts exist in the script cache.",
            syntax: "sha1 [sha1 ...]",
            since: "2.6.0",
            complexity: "O(N) with N being the number of scripts to check.",
        },
        CommandSpec {
            name: "SCRIPT|FLUSH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Write(flush),
            summary: "Removes all server-side Lua scripts from the script cache.",
            syntax: "[ASYNC | SYNC]",
            since: "2.6.0",
            complexity: "O(N) with N being the number of scripts in cache",
        },
        CommandSpec {
            name: "SCRIPT|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(help),
            summary: "Returns helpful text about the different subcommands.",
            syntax: "",
            since: "5.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCRIPT|KILL",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ONE_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(kill),
            summary: "Terminates a server-side Lua script during execution.",
            syntax: "",
            since: "2.6.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "SCRIPT|LOAD",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Write(load),
            summary: "Loads a server-side Lua script to the script cache.",
            syntax: "script",
            since: "2.6.0",
            complexity: "O(N) with N being the length in bytes of the script body.",
        },
        CommandSpec {
            name: "SCRIPT|SHOW",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(show),
            summary: "Returns the source of a Lua script in the script cache.",
            syntax: "sha1",
            since: "8.0.0",
            complexity: "O(N) with N being the length in bytes of the script body.",
        },
    ],
};

type Words<'a> = &'a [&'a [u8]];

/// The keys and arguments of EVAL and EVALSHA, behind the script.
fn keys_and_rest<'a>(args: &mut Args<'a>) -> Result<(Words<'a>, Words<'a>)> {
    let count = args.int()?;
    let rest = args.rest();
    let count = usize::try_from(count)
        .map_err(|_| ReplyError::fixed("ERR Number of keys can't be negative"))?;
    rest.split_at_checked(count)
        .ok_or(ReplyError::fixed("ERR Number of keys can't be greater than number of args"))
}

fn run(tx: &mut Txn<'_>, mut args: Args<'_>, read_only: bool) -> Result<Reply<'static>> {
    let body = args.bytes()?;
    let (keys, rest) = keys_and_rest(&mut args)?;
    let sha = sha1_hex(body);
    // A full cache is no reason to refuse: the script runs, and EVALSHA will not find it.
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
        return Err(unknown()); // whatever else is wrong
    }
    let (keys, rest) = keys_and_rest(&mut args)?;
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
    if args.eat("NO") {
        return Ok(Reply::Ok);
    }
    Err(ReplyError::fixed(if args.eat("YES") || args.eat("SYNC") {
        "ERR there is no debugger here, since every replica runs the script: debug it with redis-cli --ldb on a Redis of your own"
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
    let known = !args.has_more() || args.eat("SYNC") || args.eat("ASYNC");
    if !known || args.has_more() {
        return Err(ReplyError::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    tx.flush_scripts();
    Ok(Reply::Ok)
}

const HELP: [&str; 15] = [
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DEBUG NO",
    "    Nothing: there is no debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return information about the existence of the scripts in the script cache.",
    "FLUSH [ASYNC|SYNC]",
    "    Flush the Lua scripts cache.",
    "KILL",
    "    Kill the running script, if it is read-only and not in the log.",
    "LOAD <script>",
    "    Load a script into the scripts cache without executing it.",
    "SHOW <sha1>",
    "    Show a script from the scripts cache.",
    "HELP",
    "    Print this help.",
];

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.into_iter().map(Reply::status).collect()))
}

pub(super) fn kill<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    // While a script runs, the node's `ScriptMonitor` answers instead.
    Err(ReplyError::fixed("NOTBUSY No scripts in execution right now."))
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
        .ok_or(ReplyError::fixed("NOSCRIPT No matching script."))
}
