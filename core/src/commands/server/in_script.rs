//! `INFO`, `LASTSAVE`, `WAIT` and `WAITAOF` as scripts see them. A client gets these from its own node. A script runs on every replica,
//! so it gets only values that are equal on all of them.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::base::error::{ReplyError, Result};
use crate::base::number::parse_int;
use crate::base::reply::Reply;
use crate::spec::CommandSpec;
use crate::spec::args::Args;
use crate::spec::local_commands::{INFO, LASTSAVE, WAIT, WAITAOF};
use crate::txn::{DatabaseStats, ReadHandler, View};

/// The Redis release whose behaviour clients may expect. Scripts can store it, so a change needs a new semantics level.
pub const REDIS_VERSION: &str = "7.4.1";

/// The handlers that scripts get instead of the server's.
pub(in crate::commands) static COMMANDS: [CommandSpec<ReadHandler>; 4] = [
    INFO.with_handler::<ReadHandler>(info),
    LASTSAVE.with_handler::<ReadHandler>(lastsave),
    WAIT.with_handler::<ReadHandler>(wait),
    WAITAOF.with_handler::<ReadHandler>(waitaof),
];

type Section = (&'static str, fn(&View<'_>) -> String);

const SECTIONS: [Section; 4] = [
    ("Server", |_| format!("redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n")),
    ("Replication", |_| "role:master\r\nconnected_slaves:0\r\n".into()),
    ("Cluster", |_| "cluster_enabled:0\r\n".into()),
    ("Keyspace", keyspace),
];

fn info<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let names = args.rest();
    view.work().visit(names.len());
    let is_named = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = names.is_empty() || ["default", "all", "everything"].into_iter().any(is_named);
    let sections: Vec<String> = SECTIONS
        .iter()
        .filter(|(name, _)| wants_all || is_named(name))
        .map(|(name, fields)| format!("# {name}\r\n{}", fields(view)))
        .collect();
    Ok(Reply::Verbatim(sections.join("\r\n").into_bytes().into()))
}

fn keyspace(view: &View<'_>) -> String {
    let line = |db| {
        let DatabaseStats { keys, expires, avg_ttl_ms, subexpiry } =
            view.at_db(db).database_stats();
        view.work().visit(1);
        format!(
            "db{db}:keys={keys},expires={expires},avg_ttl={avg_ttl_ms},subexpiry={subexpiry}\r\n"
        )
    };
    view.databases_in_use().map(line).collect()
}

/// Each node takes snapshots at its own times, but the log has saved everything up to the last entry.
fn lastsave<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int((view.present().wall_ms() / 1000) as i64))
}

/// A script cannot block, and the replicas do not agree on how many of them have acknowledged an entry.
fn wait<'a>(_: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.int()?;
    match parse_int(args.bytes()?) {
        None => Err(ReplyError::fixed("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(ReplyError::fixed("ERR timeout is negative")),
        Some(_) => Ok(Reply::Int(0)),
    }
}

/// Like [`wait`]: a script learns of no disk that has its writes.
fn waitaof<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    if !matches!(args.int()?, 0 | 1) {
        return Err(ReplyError::fixed("ERR value is out of range, value must between 0 and 1"));
    }
    Ok(Reply::Array([Reply::Int(0), wait(view, args)?].into()))
}
