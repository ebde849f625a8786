//! The JSON commands (<https://redis.io/docs/latest/commands/?group=json>), with the replies of
//! RedisJSON 2.8. Tests: tests/scripts/json.
//!
//! For a path that starts with `$`, a command replies with an array that has one result per match,
//! or nil for a match of the wrong type. For a legacy path, it replies with one result, and fails
//! if there is none. A read uses the first match, and a write reports the last.

mod arrays;
mod read;
mod scalars;
mod write;

use alloc::format;

use crate::base::cursor::excerpt;
use crate::base::error::{ReplyError, Result};
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Flags, KeyFlags, Keys, categories,
};
use crate::txn::{Handler, ReadHandler, WriteHandler};

const NO_KEY: ReplyError =
    ReplyError::from_static("ERR could not perform this operation on a key that doesn't exist");

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Json,
    commands: &[
        write(
            "JSON.ARRAPPEND",
            Arity::AtLeast(4),
            arrays::append,
            ("Appends values to the arrays at a path.", "key path json [json ...]"),
        )
        .with(Flags::DENY_OOM),
        read(
            "JSON.ARRINDEX",
            Arity::AtLeast(4),
            arrays::index,
            (
                "Returns the position of a value in the arrays at a path.",
                "key path json [start [stop]]",
            ),
        ),
        write(
            "JSON.ARRINSERT",
            Arity::AtLeast(5),
            arrays::insert,
            ("Inserts values into the arrays at a path.", "key path index json [json ...]"),
        )
        .with(Flags::DENY_OOM),
        read(
            "JSON.ARRLEN",
            Arity::AtLeast(2),
            read::array_length,
            ("Returns the lengths of the arrays at a path.", "key [path]"),
        ),
        write(
            "JSON.ARRPOP",
            Arity::AtLeast(2),
            arrays::pop,
            ("Removes and returns one element of the arrays at a path.", "key [path [index]]"),
        ),
        write(
            "JSON.ARRTRIM",
            Arity::Exactly(5),
            arrays::trim,
            ("Keeps only a range of the arrays at a path.", "key path start stop"),
        ),
        write(
            "JSON.CLEAR",
            Arity::AtLeast(2),
            write::clear,
            ("Empties the arrays and objects at a path, and sets its numbers to 0.", "key [path]"),
        ),
        CommandSpec {
            keys: Keys::at(2, KeyFlags::RO_ACCESS),
            ..read(
                "JSON.DEBUG",
                Arity::AtLeast(3),
                read::memory,
                ("Returns the size of the values at a path, in bytes.", "MEMORY key [path]"),
            )
        },
        write(
            "JSON.DEL",
            Arity::AtLeast(2),
            write::delete,
            ("Deletes the values at a path.", "key [path]"),
        ),
        write(
            "JSON.FORGET",
            Arity::AtLeast(2),
            write::delete,
            ("Another name for JSON.DEL.", "key [path]"),
        ),
        read(
            "JSON.GET",
            Arity::AtLeast(2),
            read::get,
            (
                "Returns the values at one or more paths as JSON text.",
                "key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]",
            ),
        ),
        write(
            "JSON.MERGE",
            Arity::Exactly(4),
            write::merge,
            ("Applies a merge patch to the values at a path.", "key path json"),
        )
        .with(Flags::DENY_OOM),
        CommandSpec {
            keys: Keys::Range { first: 1, last: -2, step: 1, flags: KeyFlags::RO_ACCESS },
            ..read(
                "JSON.MGET",
                Arity::AtLeast(3),
                read::get_many,
                ("Returns the values at a path in several keys.", "key [key ...] path"),
            )
        },
        CommandSpec {
            keys: Keys::Range { first: 1, last: -1, step: 3, flags: KeyFlags::RW_ACCESS_UPDATE },
            ..write(
                "JSON.MSET",
                Arity::AtLeast(4),
                write::set_many,
                ("Sets several values atomically.", "key path json [key path json ...]"),
            )
            .with(Flags::DENY_OOM)
        },
        write(
            "JSON.NUMINCRBY",
            Arity::Exactly(4),
            scalars::increment,
            ("Adds to the numbers at a path.", "key path number"),
        )
        .with(Flags::DENY_OOM),
        write(
            "JSON.NUMMULTBY",
            Arity::Exactly(4),
            scalars::multiply,
            ("Multiplies the numbers at a path.", "key path number"),
        )
        .with(Flags::DENY_OOM),
        read(
            "JSON.OBJKEYS",
            Arity::AtLeast(2),
            read::object_names,
            ("Returns the member names of the objects at a path.", "key [path]"),
        ),
        read(
            "JSON.OBJLEN",
            Arity::AtLeast(2),
            read::object_length,
            ("Returns the numbers of members of the objects at a path.", "key [path]"),
        ),
        read(
            "JSON.RESP",
            Arity::AtLeast(2),
            read::as_replies,
            ("Returns the values at a path as nested replies.", "key [path]"),
        ),
        write(
            "JSON.SET",
            Arity::AtLeast(4),
            write::set,
            ("Sets the values at a path.", "key path json [NX | XX]"),
        )
        .with(Flags::DENY_OOM),
        write(
            "JSON.STRAPPEND",
            Arity::AtLeast(3),
            scalars::append,
            ("Appends to the strings at a path.", "key [path] json-string"),
        )
        .with(Flags::DENY_OOM),
        read(
            "JSON.STRLEN",
            Arity::AtLeast(2),
            read::string_length,
            ("Returns the lengths of the strings at a path, in bytes.", "key [path]"),
        ),
        write(
            "JSON.TOGGLE",
            Arity::Exactly(3),
            scalars::toggle,
            ("Inverts the booleans at a path.", "key path"),
        )
        .with(Flags::DENY_OOM),
        read(
            "JSON.TYPE",
            Arity::AtLeast(2),
            read::type_name,
            ("Returns the types of the values at a path.", "key [path]"),
        ),
    ],
};

const fn read(
    name: &'static str,
    arity: Arity,
    handler: ReadHandler,
    (summary, syntax): (&'static str, &'static str),
) -> CommandSpec<Handler> {
    CommandSpec {
        name,
        arity,
        keys: Keys::at(1, KeyFlags::RO_ACCESS),
        flags: Flags::empty(),
        categories: categories!(READ | JSON),
        handler: Handler::Read(handler),
        summary,
        syntax,
        since: "0.1.0",
        complexity: "O(N) for a document of N bytes",
    }
}

/// Every write needs the permission to read its key, because a filter in its path can test the
/// document.
const fn write(
    name: &'static str,
    arity: Arity,
    handler: WriteHandler,
    texts: (&'static str, &'static str),
) -> CommandSpec<Handler> {
    CommandSpec {
        keys: Keys::at(1, KeyFlags::RW_ACCESS_UPDATE),
        categories: categories!(WRITE | JSON),
        handler: Handler::Write(handler),
        ..read(name, arity, read::get, texts)
    }
}

/// Parses `key [path]`, which must be the last arguments. The default path is the legacy root.
fn key_and_path(mut args: Args<'_>) -> Result<(&[u8], &[u8])> {
    let (key, path) = (args.bytes()?, args.next_arg().unwrap_or(b"."));
    args.end().map(|()| (key, path))
}

/// Returns the error for a legacy path without a match of the `expected` type, such as `an array`.
fn no_match(path: &[u8], expected: &str) -> ReplyError {
    ReplyError::new(format!("ERR Path '{}' does not exist or is not {expected}", excerpt(path)))
}
