//! Connection commands that depend only on their arguments. Test scripts: tests/scripts/connection.

use crate::base::error::Result;
use crate::base::reply::Reply;
use crate::spec::args::Args;
use crate::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags, wrong_arity,
};
use crate::txn::{Handler, View};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Connection,
    commands: &[
        CommandSpec {
            name: "ECHO",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(FAST | AWAITS_MESSAGES),
            categories: categories!(CONNECTION),
            handler: Handler::Read(echo),
            summary: "Sends the message back to the client.",
            syntax: "message",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "PING",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(
                FAST | WHILE_SUBSCRIBED
                    | REQUEST_ALL_SHARDS
                    | RESPONSE_ALL_SUCCEEDED
                    | HEALTH_CHECK
                    | AWAITS_MESSAGES
            ),
            categories: categories!(CONNECTION),
            handler: Handler::Read(ping),
            summary: "Tests the connection. Replies with PONG, or with the message if one is given.",
            syntax: "[message]",
            since: "1.0.0",
            complexity: "O(1)",
        },
    ],
};

fn echo<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let message = args.bytes()?;
    args.end()?;
    Ok(view.budget().to_owned_reply(Reply::bulk(message)))
}

fn ping<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let Some(message) = args.next_arg() else { return Ok(Reply::status("PONG")) };
    args.end().map_err(|_| wrong_arity("ping"))?;
    Ok(view.budget().to_owned_reply(Reply::bulk(message)))
}
