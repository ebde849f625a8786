//! Fencing tokens, which keep a lock safe when its holder pauses for too long. Each acquisition of
//! a lock gets a token that is higher than all earlier ones. The protected resource rejects any
//! token lower than the highest that it has seen.
//!
//! See docs/guides/locks.md, and M. Kleppmann, "How to do distributed locking", 2016. Tests:
//! tests/scripts/string.

use crate::base::canary::{Canary, is_injected};
use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::commands::resolve;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, KeyFlags, Keys, categories, flags,
};
use crate::txn::{Handler, Txn, View};

pub(in crate::commands) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::String,
    commands: &[
        CommandSpec {
            name: "FENCE",
            arity: Arity::Exactly(3),
            keys: Keys::at(1, KeyFlags::RO_ACCESS),
            flags: flags!(FAST),
            categories: categories!(READ | STRING),
            handler: Handler::Read(fence),
            summary: "Returns a lock's fencing token if the lock's value matches the given one.",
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
            summary: "Runs a command only if a lock still has the given fencing token.",
            syntax: "key token command [arg ...]",
            since: "0.1.0",
            complexity: "Same as the inner command.",
        },
    ],
};

fn fence<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let (key, value) = (args.bytes()?, args.bytes()?);
    let is_held = view.string(key)?.as_deref() == Some(value);
    let info = view.key_info(key).filter(|_| is_held);
    let token = |current_token: u64| {
        if is_injected(Canary::TokensWrapAround) { current_token % 64 } else { current_token }
    };
    Ok(info.map_or(Reply::Nil, |info| Reply::Int(token(info.fencing_token) as i64)))
}

fn inner_keys(argv: &[&[u8]]) -> Result<Keys> {
    resolve(argv).map(|spec| spec.keys)
}

fn fenced(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let (key, token) = (args.bytes()?, args.int()?);
    let current_token = tx.view().key_info(key).map(|info| info.fencing_token as i64);
    if current_token != Some(token) {
        return Err(ReplyError::from_static(
            "FENCED the token is stale: the lock has expired, was released or has a new holder. \
             The command was not run",
        ));
    }
    tx.run_fenced(args.rest())
}
