//! FT.CURSOR (<https://redis.io/docs/latest/commands/ft.cursor-read/>).

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::args::Args;
use steadfast_core::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, categories, flags};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::{Context, LocalOutcome, entry};
use crate::client::session::Session;
use crate::errors;
use crate::frontend::Cursor;
use crate::resp::Protocol;

const NOT_FOUND: ReplyError = ReplyError::from_static("Cursor not found");

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Search,
    commands: &[
        CommandSpec {
            categories: categories!(READ | SEARCH),
            ..entry(
                "FT.CURSOR|DEL",
                Arity::Exactly(4),
                flags!(),
                Plain(delete),
                ("Closes a cursor of FT.AGGREGATE.", "index cursor", "0.1.0"),
            )
        },
        CommandSpec { categories: categories!(SEARCH), ..help("FT.CURSOR|HELP", "0.1.0") },
        CommandSpec {
            categories: categories!(READ | SEARCH),
            complexity: "O(N) for N returned rows",
            ..entry(
                "FT.CURSOR|READ",
                Arity::AtLeast(4),
                flags!(),
                Plain(read),
                (
                    "Returns the next rows from a cursor of FT.AGGREGATE.",
                    "index cursor [COUNT count]",
                    "0.1.0",
                ),
            )
        },
    ],
};

/// Parses `index id`, and returns that cursor if the client may use it.
fn find<'c>(
    session: &Session,
    cx: &'c Context<'_>,
    args: &mut Args<'_>,
) -> Result<Option<(u64, &'c Cursor)>, ReplyError> {
    let (index, id) = (args.bytes()?, args.int()? as u64);
    let is_own = |it: &&Cursor| {
        cx.replica.machine().is_current_origin(it.origin(), session.login.name(), index)
    };
    Ok(cx.front.cursors.get(id, cx.front.env.now()).filter(is_own).map(|cursor| (id, cursor)))
}

fn delete(session: &mut Session, cx: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let found = find(session, cx, &mut Args::new(&argv[1..]))?;
    let (id, _) = found.ok_or(ReplyError::from_static("Cursor does not exist"))?;
    cx.front.cursors.remove(id);
    Ok(Reply::Ok)
}

fn read(session: &mut Session, cx: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let mut args = Args::new(&argv[1..]);
    let (id, cursor) = find(session, cx, &mut args)?.ok_or(NOT_FOUND)?;
    let count = match args.consume("COUNT").then(|| args.int()).transpose()? {
        None | Some(0) => cursor.page_rows(),
        Some(count) => usize::try_from(count).map_err(|_| ReplyError::NOT_AN_INTEGER)?,
    };
    args.end()?;
    // The rows must not be removed unless their reply can be sent.
    if cursor.results().used_bytes(count) > cx.front.clients.budget().available() {
        return Err(errors::NO_MEMORY_FOR_REPLY);
    }
    let next = if cursor.results().continues_after(count) { id } else { 0 };
    let reply =
        cursor.results().reply(session.protocol == Protocol::Resp3, count, next).into_owned();
    if let Some(cursor) = cx.front.cursors.remove(id) {
        cx.front.cursors.insert_after_page(id, cursor, count, cx.front.env.now());
    }
    Ok(reply)
}
