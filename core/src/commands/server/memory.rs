//! MEMORY USAGE. The rest of MEMORY is about a node, which answers it itself. Script: tests/scripts/server.
//!
//! What it says is what the state counts for a key, and what all keys together are counted by: the same on every replica. So there is
//! nothing to be sampled.

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Handler, View};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::Server,
    commands: &[CommandSpec {
        name: "MEMORY|USAGE",
        arity: Arity::AtLeast(3),
        keys: Keys::at(2, KeyFlags::RO),
        flags: flags!(),
        categories: categories!(READ),
        handler: Handler::Read(usage),
        summary: "Estimates the memory usage of a key.",
        syntax: "key [SAMPLES count]",
        since: "4.0.0",
        complexity: "O(1)",
    }],
};

fn usage<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.bytes()?; // the subcommand
    let key = args.bytes()?;
    while let Some(option) = args.maybe() {
        if !option.eq_ignore_ascii_case(b"SAMPLES") {
            return Err(ReplyError::SYNTAX);
        }
        let samples = args.maybe().ok_or(ReplyError::SYNTAX)?;
        let samples = crate::base::number::parse_int(samples).ok_or(ReplyError::NOT_AN_INTEGER)?;
        if samples < 0 {
            return Err(ReplyError::SYNTAX);
        }
    }
    Ok(view.used_bytes(key).map_or(Reply::Nil, |bytes| Reply::Int(bytes as i64)))
}
