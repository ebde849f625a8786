//! Fencing: what makes a lock safe whose holder has stood still for too long. Each time a lock is taken it gets a token, higher than any
//! before it; whoever is written to refuses a lower one than it has seen. Table first; handlers below in the same order. See docs/locks.md,
//! and M. Kleppmann, "How to do distributed locking", 2016. Scripts: tests/scripts/string.

use crate::base::canary::{Canary, is_planted};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, KeyFlags, Keys, categories, flags};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: Family<Handler> = Family {
    group: Group::String,
    commands: &[
        CommandSpec {
            name: "FENCE",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(fence),
            summary: "Returns the fencing token of a lock, if it holds this value.",
            syntax: "key value",
            since: "0.1.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FENCED",
            arity: Arity::AtLeast(4),
            keys: Keys::Fenced { inner: inner_keys },
            flags: flags!(NO_SCRIPT),
            categories: categories!(WRITE | STRING),
            handler: Handler::Write(fenced),
            summary: "Runs a command only if a lock still has this fencing token.",
            syntax: "key token command [arg ...]",
            since: "0.1.0",
            complexity: "That of the command.",
        },
    ],
};

fn fence<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let is_held = view.string(key)?.is_some_and(|own| *own == *value);
    let facts = view.facts(key).filter(|_| is_held);
    let token =
        |granted: u64| if is_planted(Canary::TokensBeginAnew) { granted % 64 } else { granted };
    Ok(facts.map_or(Reply::Nil, |facts| Reply::Int(token(facts.granted) as i64)))
}

fn inner_keys(argv: &[&[u8]]) -> Result<Keys> {
    resolve(argv).map(|spec| spec.keys)
}

fn fenced(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, token) = (args.bytes()?, args.int()?);
    let granted = tx.view().facts(key).map(|facts| facts.granted as i64);
    if granted != Some(token) {
        return Err(ReplyError::fixed(
            "FENCED this token is not the lock's any more: it has ended, or somebody else holds it. The command was not run",
        ));
    }
    tx.run_for_holder(args.rest())
}
