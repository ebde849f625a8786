//! The OBJECT subcommands. Test scripts: tests/scripts/generic.
//!
//! Replies depend only on the replicated state, so they are the same on every replica. How a string
//! is laid out in memory depends on how it was built, which is not part of that state. The reported
//! encoding is therefore derived from the string's contents. For example, a short string is
//! `embstr` (or `int`) even after APPEND.
//!
//! IDLETIME and FREQ are exceptions, because each node tracks key accesses locally. In a script
//! that runs on all replicas, they return 0.

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, View};

const HELP: [&str; 15] = [
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Show how the value at <key> is encoded, for example as a listpack",
    "    or a hashtable.",
    "FREQ <key>",
    "    Show this node's LFU counter for <key>. The counter grows logarithmically",
    "    with recent use.",
    "IDLETIME <key>",
    "    Show the approximate number of seconds since <key> was last read or",
    "    written, as seen by this node.",
    "REFCOUNT <key>",
    "    Show the reference count. Values are never shared, so it is always 1 for",
    "    an existing <key>.",
    "HELP",
    "    Show this list of subcommands.",
];

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Generic,
    commands: &[
        CommandSpec {
            name: "OBJECT|ENCODING",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO),
            flags: flags!(HIDES_MISSES | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(encoding),
            summary: "Returns the name of the encoding used for a key's value.",
            syntax: "key",
            since: "2.2.3",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "OBJECT|FREQ",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO),
            flags: flags!(HIDES_MISSES | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(freq),
            summary: "Returns this node's LFU counter for a key.",
            syntax: "key",
            since: "4.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "OBJECT|HELP",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(KEYSPACE),
            handler: Handler::Read(help),
            summary: "Lists the subcommands of OBJECT.",
            syntax: "",
            since: "6.2.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "OBJECT|IDLETIME",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO),
            flags: flags!(HIDES_MISSES | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(idletime),
            summary: "Returns how many seconds a key has been idle on this node.",
            syntax: "key",
            since: "2.2.3",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "OBJECT|REFCOUNT",
            arity: Arity::Exactly(3),
            keys: Keys::at(2, KeyFlags::RO),
            flags: flags!(HIDES_MISSES | NONDETERMINISTIC),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(refcount),
            summary: "Returns a key's reference count, which is always 1 because values are never \
                 shared.",
            syntax: "key",
            since: "2.2.3",
            complexity: "O(1)",
        },
    ],
};

fn encoding<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let encoding = view.encoding(key(&mut args)?);
    Ok(encoding.map_or(Reply::Nil, |name| Reply::bulk(name.as_bytes())))
}

fn freq<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let frequency = view.frequency(key(&mut args)?)?;
    Ok(frequency.map_or(Reply::Nil, |frequency| Reply::Int(i64::from(frequency))))
}

fn help<'a>(_view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Array(HELP.map(Reply::status).into()))
}

fn idletime<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let key = key(&mut args)?;
    if view.key_info(key).is_none() {
        return Ok(Reply::Nil);
    }
    let view = view.counting_lookups(false);
    if view.frequency(key).is_ok() {
        return Err(ReplyError::IDLE_TIME_NOT_TRACKED);
    }
    Ok(Reply::Int(view.idle_seconds(key).unwrap_or(0) as i64))
}

fn refcount<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    Ok(view.key_info(key(&mut args)?).map_or(Reply::Nil, |_| Reply::Int(1)))
}

/// Skips the subcommand and returns the key.
fn key<'a>(args: &mut Args<'a>) -> Result<&'a [u8]> {
    args.bytes()?;
    args.bytes()
}
