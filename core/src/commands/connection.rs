//! Connection commands that need nothing but their arguments. Table first; handlers below in the same order.
//! Scripts: tests/scripts/connection.

use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandSpec, Family, Group, Keys, categories, flags, wrong_arity};
use crate::txn::{Handler, View};

pub(super) const FAMILY: Family<Handler> = Family {
    group: Group::Connection,
    commands: &[
        CommandSpec {
            name: "ECHO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(FAST),
            categories: categories!(CONNECTION),
            handler: Handler::Read(echo),
            summary: "Returns the given string.",
            syntax: "message",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PING",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(FAST | WHILE_SUBSCRIBED | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(CONNECTION),
            handler: Handler::Read(ping),
            summary: "Returns the server's liveliness response.",
            syntax: "[message]",
            since: "1.0.0",
            complexity: "O(1)",
        },
    ],
};

fn echo<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let message = args.bytes()?;
    args.end()?;
    Ok(view.budget().own(Reply::bulk(message)))
}

fn ping<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let Some(message) = args.maybe() else { return Ok(Reply::status("PONG")) };
    args.end().map_err(|_| wrong_arity("ping"))?;
    Ok(view.budget().own(Reply::bulk(message)))
}
