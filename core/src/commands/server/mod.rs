//! Commands of Redis's server group, most of which act on whole databases. Tests:
//! tests/scripts/server.

pub(crate) mod acl;
pub(crate) mod config;
pub(super) mod in_script;
pub(super) mod load;
pub(super) mod memory;

use alloc::string::ToString;
use alloc::vec;

use crate::base::error::{ReplyError, Result};
use crate::base::reply::Reply;
use crate::base::stamp::UnixMillis;
use crate::spec::args::Args;
use crate::spec::{Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags};
use crate::txn::{Handler, Txn, View};

pub(super) const FAMILY: CommandFamily<Handler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "DBSIZE",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(FAST | REQUEST_ALL_SHARDS | RESPONSE_AGG_SUM),
            categories: categories!(READ | KEYSPACE),
            handler: Handler::Read(dbsize),
            summary: "Counts the keys in the selected database.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "FLUSHALL",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ONLY_DELETES | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED | ALL_SLOTS),
            categories: categories!(WRITE | KEYSPACE | DANGEROUS),
            handler: Handler::Write(flushall),
            summary: "Empties every database.",
            syntax: "[ASYNC | SYNC]",
            since: "1.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "FLUSHDB",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ONLY_DELETES | REQUEST_ALL_SHARDS | RESPONSE_ALL_SUCCEEDED | ALL_SLOTS),
            categories: categories!(WRITE | KEYSPACE | DANGEROUS),
            handler: Handler::Write(flushdb),
            summary: "Empties the selected database.",
            syntax: "[ASYNC | SYNC]",
            since: "1.0.0",
            complexity: "O(N) for N keys",
        },
        CommandSpec {
            name: "SWAPDB",
            arity: Arity::Exactly(3),
            keys: Keys::None,
            flags: flags!(FAST | NO_SHARDS),
            categories: categories!(WRITE | KEYSPACE | DANGEROUS),
            handler: Handler::Write(swapdb),
            summary: "Exchanges the contents of two databases.",
            syntax: "index1 index2",
            since: "4.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "TIME",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(FAST | STALE | NONDETERMINISTIC | READS_TIME),
            categories: categories!(),
            handler: Handler::Read(time),
            summary: "Returns the current Unix time in seconds and microseconds.",
            syntax: "",
            since: "2.6.0",
            complexity: "O(1)",
        },
    ],
};

fn dbsize<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int((view.key_count() as u64 + view.moving_key_count()) as i64))
}

fn flushall(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    check_flush_mode(args)?;
    tx.flush_all();
    Ok(Reply::Ok)
}

fn flushdb(tx: &mut Txn<'_>, args: Args<'_>) -> Result<Reply<'static>> {
    check_flush_mode(args)?;
    tx.flush_db(tx.db());
    Ok(Reply::Ok)
}

fn swapdb(tx: &mut Txn<'_>, mut args: Args<'_>) -> Result<Reply<'static>> {
    let invalid = |text| move |_| ReplyError::from_static(text);
    let one = args.database_index().map_err(invalid("ERR invalid first DB index"))?;
    let other = args.database_index().map_err(invalid("ERR invalid second DB index"))?;
    let (one, other) = (tx.database(one)?, tx.database(other)?);
    if one != other {
        tx.swap_dbs(one, other);
    }
    Ok(Reply::Ok)
}

/// Replies with seconds and microseconds. As in Redis, they are constant within a request.
fn time<'a>(view: &View<'a>, _args: Args<'_>) -> Result<Reply<'a>> {
    let time_us = view.time_us();
    let wall_ms = view.wall_offset().to_wall(UnixMillis(time_us / 1000).max(view.clock()));
    let bulk = |number: u64| Reply::bulk_owned(number.to_string());
    Ok(Reply::Array(vec![bulk(wall_ms / 1000), bulk(wall_ms % 1000 * 1000 + time_us % 1000)]))
}

/// Accepts ASYNC or SYNC. They are equivalent, because memory is always freed in the background.
fn check_flush_mode(mut args: Args<'_>) -> Result<()> {
    if args.has_more() && !args.consume("ASYNC") && !args.consume("SYNC") {
        return Err(ReplyError::SYNTAX);
    }
    args.end()
}
