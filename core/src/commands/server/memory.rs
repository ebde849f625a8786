//! MEMORY USAGE. The other MEMORY subcommands are node-local and handled by the server. Tests:
//! tests/scripts/server.
//!
//! The reply comes from the state's own memory accounting, which is identical on every replica.
//! Nothing is sampled, so SAMPLES is ignored.

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, View};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[CommandSpec {
        name: "MEMORY|USAGE",
        arity: Arity::AtLeast(3),
        keys: Keys::at(2, KeyFlags::RO),
        flags: flags!(),
        categories: categories!(READ),
        handler: Handler::Read(usage),
        summary: "Returns the memory usage of a key and its value, in bytes.",
        syntax: "key [SAMPLES count]",
        since: "4.0.0",
        complexity: "O(1)",
    }],
};

fn usage<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // USAGE
    let key = args.bytes()?;
    while args.has_more() {
        if !args.consume("SAMPLES") || args.int()? < 0 {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok(view.used_bytes(key).map_or(Reply::Nil, |bytes| Reply::Int(bytes as i64)))
}
