//! The FUNCTION and FCALL commands. Tests: tests/scripts/functions.

use alloc::vec;

use super::{kill, split_keys_and_args};
use crate::base::cost::Work;
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::commands::options::definition::fields;
use crate::rdb::libraries as payloads;
use crate::script::ScriptFlags;
use crate::script::functions::{ConflictPolicy, Function, Library};
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
    wrong_subcommand,
};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Scripting,
    commands: &[
        CommandSpec {
            name: "FCALL",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT | RUNS_LIBRARY | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: is_no_writes, write: fcall },
            summary: "Calls a function from a loaded library.",
            syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Determined by the function's code.",
        },
        CommandSpec {
            name: "FCALL_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT | RUNS_LIBRARY | READS_TIME),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: fcall_ro },
            summary: "Calls a library function without allowing it to write.",
            syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Determined by the function's code.",
        },
        CommandSpec {
            name: "FUNCTION|DELETE",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(delete),
            summary: "Removes a library together with the functions that it defines.",
            syntax: "library-name",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FUNCTION|DUMP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(dump),
            summary: "Serializes every library for use with FUNCTION RESTORE.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(N) for N functions",
        },
        CommandSpec {
            name: "FUNCTION|FLUSH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(flush),
            summary: "Removes every function library.",
            syntax: "[ASYNC | SYNC]",
            since: "7.0.0",
            complexity: "O(N) for N functions",
        },
        CommandSpec {
            name: "FUNCTION|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(help),
            summary: "Lists the FUNCTION subcommands.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FUNCTION|KILL",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ONE_SUCCEEDED | KILLS_FUNCTION),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(kill),
            summary: "Stops a running read-only function.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FUNCTION|LIST",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | NONDETERMINISTIC_ORDER),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(list),
            summary: "Describes the loaded libraries and their functions.",
            syntax: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
            since: "7.0.0",
            complexity: "O(N) for N functions",
        },
        CommandSpec {
            name: "FUNCTION|LOAD",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(
                NO_SCRIPT | DENY_OOM | RUNS_LIBRARY | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED
            ),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(load),
            summary: "Loads a function library from source code.",
            syntax: "[REPLACE] function-code",
            since: "7.0.0",
            complexity: "O(1), excluding compilation",
        },
        CommandSpec {
            name: "FUNCTION|RESTORE",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(
                NO_SCRIPT | DENY_OOM | RUNS_LIBRARY | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED
            ),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(restore),
            summary: "Loads the libraries in a FUNCTION DUMP payload.",
            syntax: "serialized-value [FLUSH | APPEND | REPLACE]",
            since: "7.0.0",
            complexity: "O(N) for N functions in the payload",
        },
        CommandSpec {
            name: "FUNCTION|STATS",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(
                NO_SCRIPT
                    | NONDETERMINISTIC
                    | REQUEST_ALL_SHARDS
                    | RESPONSE_SPECIAL
                    | REPORTS_FUNCTION
            ),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(stats),
            summary: "Reports the running function and the number of libraries and functions.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
    ],
};

fn call(tx: &mut Txn<'_>, mut args: Args<'_>, read_only: bool) -> Result<Reply<'static>> {
    let (name, count) = (args.bytes()?, args.bytes()?);
    if tx.libraries().function(name).is_none() {
        // takes precedence over other errors
        return Err(ReplyError::from_static("ERR Function not found"));
    }
    let count =
        parse_int(count).ok_or(ReplyError::from_static("ERR Bad number of keys provided"))?;
    tx.call_function(name, split_keys_and_args(count, args.rest())?, read_only)
}

fn is_no_writes(view: &View<'_>, name: &[u8]) -> bool {
    let found = view.libraries().function(name);
    found.is_some_and(|(_, function)| function.flags.contains(ScriptFlags::NO_WRITES))
}

fn fcall(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    call(tx, args, false)
}

fn fcall_ro(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    call(tx, args, true)
}

fn delete(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // DELETE
    let name = core::str::from_utf8(args.bytes()?);
    args.end()?;
    let is_deleted = name.is_ok_and(|name| tx.delete_library(name));
    if is_deleted { Ok(Reply::Ok) } else { Err(ReplyError::from_static("ERR Library not found")) }
}

fn dump<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.budget().reserve(view.libraries().iter().map(|library| library.text().len()).sum())?;
    Ok(Reply::bulk_owned(payloads::dump(view.libraries().iter().map(|library| library.text()))))
}

fn flush(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // FLUSH
    if args.remaining() > 1 {
        return Err(wrong_subcommand("FUNCTION", args.argv()));
    }
    if args.has_more() && !args.consume("SYNC") && !args.consume("ASYNC") {
        return Err(ReplyError::from_static("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    tx.flush_libraries();
    Ok(Reply::Ok)
}

/// The approximate size of one library or function in the FUNCTION LIST reply, in bytes.
const DESCRIPTION_BYTES: usize = 384;

const HELP: [&str; 19] = [
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DELETE <library-name>",
    "    Remove the library and the functions that it defines.",
    "DUMP",
    "    Serialize every library for use with FUNCTION RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove every library.",
    "KILL",
    "    Stop the running function, if it is read-only and runs outside the log.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    List the libraries and their functions. WITHCODE adds the source code.",
    "LOAD [REPLACE] <function-code>",
    "    Load a library. The first line of the code names it, for example: #!lua name=mylib",
    "RESTORE <serialized-value> [FLUSH|APPEND|REPLACE]",
    "    Load a FUNCTION DUMP payload. FLUSH removes all libraries first, APPEND fails on a name \
     conflict, and REPLACE overwrites.",
    "STATS",
    "    Show the running function and the number of libraries and functions.",
    "HELP",
    "    Show this list.",
];

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.into_iter().map(Reply::status).collect()))
}

fn list<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // LIST
    let (mut pattern, mut with_code) = (None, false);
    while args.has_more() {
        if !with_code && args.consume("WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.consume("LIBRARYNAME") {
            let missing = ReplyError::from_static("ERR library name argument was not given");
            let arg = args.next_arg().ok_or(missing)?;
            view.budget().reserve(arg.len())?;
            pattern = Some(arg.to_ascii_lowercase());
        } else {
            let arg = args.bytes()?;
            view.budget().reserve(arg.len())?;
            return Err(ReplyError::new([b"ERR Unknown argument ", arg].concat()));
        }
    }
    pattern.as_deref().map_or(Ok(()), glob::check)?;
    let matches_pattern = |library: &&Library| {
        let name = library.name.to_ascii_lowercase();
        pattern.as_ref().is_none_or(|pattern| view.work().matches(pattern, name.as_bytes()))
    };
    let all = view.libraries().iter().map(|library| &**library).filter(matches_pattern);
    let all = all.take_while(|library| {
        view.budget().try_reserve((1 + library.functions.len()) * DESCRIPTION_BYTES)
    });
    Ok(Reply::Array(all.map(|library| describe(library, with_code)).collect()))
}

fn describe(library: &Library, with_code: bool) -> Reply<'_> {
    let mut info = vec![
        ("library_name", Reply::bulk(library.name.as_bytes())),
        ("engine", Reply::bulk(b"LUA")),
        ("functions", Reply::Array(library.functions.iter().map(describe_function).collect())),
    ];
    if with_code {
        info.push(("library_code", Reply::bulk(library.text())));
    }
    fields(info)
}

fn describe_function(function: &Function) -> Reply<'_> {
    fields(vec![
        ("name", Reply::bulk(function.name.as_bytes())),
        ("description", function.description.as_deref().map_or(Reply::Nil, Reply::bulk)),
        ("flags", Reply::Set(function.flags.names().map(Reply::status).collect())),
    ])
}

fn load(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // LOAD
    let mut replace = false;
    while args.remaining() > 1 {
        if !args.consume("REPLACE") {
            return Err(ReplyError::new([b"ERR Unknown option given: ", args.bytes()?].concat()));
        }
        replace = true;
    }
    let name = tx.load_library(args.bytes()?, replace)?;
    Ok(Reply::bulk_owned(name.into_bytes()))
}

fn restore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // RESTORE
    let payload = args.bytes()?;
    if args.remaining() > 1 {
        return Err(wrong_subcommand("FUNCTION", args.argv()));
    }
    let policy = if !args.has_more() || args.consume("APPEND") {
        ConflictPolicy::Append
    } else if args.consume("REPLACE") {
        ConflictPolicy::Replace
    } else if args.consume("FLUSH") {
        ConflictPolicy::Flush
    } else {
        return Err(ReplyError::from_static(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    };
    // `load_libraries` borrows the transaction while it decodes, so the work is added afterwards.
    let (budget, work) = (tx.budget(), Work::default());
    let loaded = tx.load_libraries(payloads::restore(payload, &budget, &work)?, policy);
    tx.view().work().add_instructions(work.total_instructions());
    loaded.map(|()| Reply::Ok)
}

fn stats<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    // while a function runs, the node's `ScriptMonitor` replies instead
    Ok(view.libraries().stats_reply(Reply::Nil))
}
