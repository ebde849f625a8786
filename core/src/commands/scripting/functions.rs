//! Libraries of functions, and calls of these. Table first; handlers below in the same order. Scripts: tests/scripts/functions.

use alloc::vec::Vec;

use super::kill;
use crate::base::error::{ReplyError, Result};
use crate::base::glob;
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::rdb::libraries as payloads;
use crate::script::ScriptFlags;
use crate::script::functions::{Function, Library, Present};
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags, wrong_subcommand,
};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::Scripting,
    commands: &[
        CommandSpec {
            name: "FCALL",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RW_ACCESS_UPDATE },
            flags: flags!(NO_SCRIPT | RUNS_LIBRARY),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: is_no_writes, write: fcall },
            summary: "Invokes a function.",
            syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Depends on the function that is executed.",
        },
        CommandSpec {
            name: "FCALL_RO",
            arity: Arity::AtLeast(3),
            keys: Keys::Counted { at: 2, flags: KeyFlags::RO_ACCESS },
            flags: flags!(NO_SCRIPT | RUNS_LIBRARY),
            categories: categories!(SCRIPTING),
            handler: Handler::Script { is_read_only: |_, _| true, write: fcall_ro },
            summary: "Invokes a read-only function.",
            syntax: "function numkeys [key [key ...]] [arg [arg ...]]",
            since: "7.0.0",
            complexity: "Depends on the function that is executed.",
        },
        CommandSpec {
            name: "FUNCTION|DELETE",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(delete),
            summary: "Deletes a library and its functions.",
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
            summary: "Dumps all libraries into a serialized binary payload.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(N) where N is the number of functions",
        },
        CommandSpec {
            name: "FUNCTION|FLUSH",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(WRITE | SCRIPTING),
            handler: Handler::Write(flush),
            summary: "Deletes all libraries and functions.",
            syntax: "[ASYNC | SYNC]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of functions deleted",
        },
        CommandSpec {
            name: "FUNCTION|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(help),
            summary: "Returns helpful text about the different subcommands.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FUNCTION|KILL",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | REQUEST_ALL_SHARDS | RESPONSE_ONE_SUCCEEDED),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(kill),
            summary: "Terminates a function during execution.",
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
            summary: "Returns information about all libraries.",
            syntax: "[LIBRARYNAME library-name-pattern] [WITHCODE]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of functions",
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
            summary: "Creates a library.",
            syntax: "[REPLACE] function-code",
            since: "7.0.0",
            complexity: "O(1) (considering compilation time is redundant)",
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
            summary: "Restores all libraries from a payload.",
            syntax: "serialized-value [FLUSH | APPEND | REPLACE]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of functions on the payload",
        },
        CommandSpec {
            name: "FUNCTION|STATS",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(NO_SCRIPT | NONDETERMINISTIC | REQUEST_ALL_SHARDS | RESPONSE_SPECIAL),
            categories: categories!(SCRIPTING),
            handler: Handler::Read(stats),
            summary: "Returns information about a function during execution.",
            syntax: "",
            since: "7.0.0",
            complexity: "O(1)",
        },
    ],
};

fn call(tx: &mut Txn<'_>, mut args: Args<'_>, read_only: bool) -> Result<Reply<'static>> {
    let (name, count) = (args.bytes()?, args.bytes()?);
    let rest = args.rest();
    if tx.libraries().function(name).is_none() {
        return Err(ReplyError::fixed("ERR Function not found")); // whatever else is wrong
    }
    let count = parse_int(count).ok_or(ReplyError::fixed("ERR Bad number of keys provided"))?;
    let count = usize::try_from(count)
        .map_err(|_| ReplyError::fixed("ERR Number of keys can't be negative"))?;
    let words = rest
        .split_at_checked(count)
        .ok_or(ReplyError::fixed("ERR Number of keys can't be greater than number of args"))?;
    tx.call_function(name, words, read_only)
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
    if is_deleted { Ok(Reply::Ok) } else { Err(ReplyError::fixed("ERR Library not found")) }
}

fn dump<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    view.budget().reserve(view.libraries().iter().map(|library| library.text().len()).sum())?;
    Ok(Reply::bulk_owned(payloads::dump(view.libraries().iter().map(|library| library.text()))))
}

fn flush(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // FLUSH
    if args.left() > 1 {
        return Err(wrong_subcommand("FUNCTION", args.argv()));
    }
    if args.has_more() && !args.eat("SYNC") && !args.eat("ASYNC") {
        return Err(ReplyError::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    tx.flush_libraries();
    Ok(Reply::Ok)
}

/// Bytes of the reply of FUNCTION LIST for a library or a function.
const DESCRIPTION_BYTES: usize = 384;

const HELP: [&str; 19] = [
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DELETE <library-name>",
    "    Delete a library and its functions.",
    "DUMP",
    "    Return all libraries as FUNCTION RESTORE takes them.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all libraries.",
    "KILL",
    "    Kill the running function, if it is read-only and not in the log.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    Return libraries with their functions, and their code.",
    "LOAD [REPLACE] <function-code>",
    "    Load a library, whose first line names it: #!lua name=mylib",
    "RESTORE <serialized-value> [FLUSH|APPEND|REPLACE]",
    "    Load what FUNCTION DUMP has returned, instead of all libraries, beside them, or in the place of those of the same name.",
    "STATS",
    "    Return the running function, and the numbers of libraries and functions.",
    "HELP",
    "    Print this help.",
];

fn help<'a>(_: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.into_iter().map(Reply::status).collect()))
}

fn list<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // LIST
    let (mut pattern, mut with_code) = (None, false);
    while args.has_more() {
        if !with_code && args.eat("WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.eat("LIBRARYNAME") {
            let missing = ReplyError::fixed("ERR library name argument was not given");
            let word = args.maybe().ok_or(missing)?;
            view.budget().reserve(word.len())?;
            pattern = Some(word.to_ascii_lowercase());
        } else {
            let word = args.bytes()?;
            view.budget().reserve(word.len())?;
            return Err(ReplyError::made([b"ERR Unknown argument ", word].concat()));
        }
    }
    pattern.as_deref().map_or(Ok(()), glob::check)?;
    let is_asked = |library: &&Library| {
        let name = library.name.to_ascii_lowercase();
        pattern.as_ref().is_none_or(|pattern| view.work().matches(pattern, name.as_bytes()))
    };
    let all = view.libraries().iter().map(|library| &**library).filter(is_asked);
    let all = all.take_while(|library| {
        view.budget().admits((1 + library.functions.len()) * DESCRIPTION_BYTES)
    });
    Ok(Reply::Array(all.map(|library| describe(library, with_code)).collect()))
}

fn named<'a>(name: &'static str, value: Reply<'a>) -> (Reply<'a>, Reply<'a>) {
    (Reply::Bulk(name.as_bytes().into()), value)
}

fn describe(library: &Library, with_code: bool) -> Reply<'_> {
    let functions = library.functions.iter().map(describe_function).collect();
    let mut facts = Vec::from([
        named("library_name", Reply::Bulk(library.name.as_bytes().into())),
        named("engine", Reply::Bulk(b"LUA".into())),
        named("functions", Reply::Array(functions)),
    ]);
    if with_code {
        facts.push(named("library_code", Reply::Bulk(library.text().into())));
    }
    Reply::Map(facts)
}

fn describe_function(function: &Function) -> Reply<'_> {
    let description = function.description.as_deref();
    Reply::Map(Vec::from([
        named("name", Reply::Bulk(function.name.as_bytes().into())),
        named("description", description.map_or(Reply::Nil, |text| Reply::Bulk(text.into()))),
        named("flags", Reply::Set(function.flags.names().map(Reply::status).collect())),
    ]))
}

fn load(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // LOAD
    let mut replace = false;
    while args.left() > 1 {
        if !args.eat("REPLACE") {
            return Err(ReplyError::made([b"ERR Unknown option given: ", args.bytes()?].concat()));
        }
        replace = true;
    }
    let name = tx.load_library(args.bytes()?, replace)?;
    Ok(Reply::bulk_owned(name.into_bytes()))
}

fn restore(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    args.bytes()?; // RESTORE
    let payload = args.bytes()?;
    if args.left() > 1 {
        return Err(wrong_subcommand("FUNCTION", args.argv()));
    }
    let present = if !args.has_more() || args.eat("APPEND") {
        Present::Stay
    } else if args.eat("REPLACE") {
        Present::Replaced
    } else if args.eat("FLUSH") {
        Present::Flushed
    } else {
        return Err(ReplyError::fixed(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        ));
    };
    let budget = tx.budget();
    tx.load_libraries(payloads::restore(payload, &budget)?, present)?;
    Ok(Reply::Ok)
}

fn stats<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(view.libraries().stats_reply(Reply::Nil)) // while a function runs, the node's `ScriptMonitor` answers
}
