//! The versions of `INFO`, `LASTSAVE`, `WAIT` and `WAITAOF` that scripts call. When a client sends
//! one of these commands directly, the node it is connected to handles it. A script runs on every
//! replica, so it may only see values that are identical on all replicas.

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

/// The Redis version that Steadfast reports to clients. A script can write this value to a key, so
/// changing it requires a new semantics level.
pub const REDIS_VERSION: &str = "7.4.1";

/// The handlers that replace the server's handlers inside scripts.
pub(in crate::commands) static COMMANDS: [CommandSpec<ReadHandler>; 4] = [
    INFO.with_handler::<ReadHandler>(info),
    LASTSAVE.with_handler::<ReadHandler>(lastsave),
    WAIT.with_handler::<ReadHandler>(wait),
    WAITAOF.with_handler::<ReadHandler>(waitaof),
];

type ScriptInfoSection = (&'static str, fn(&View<'_>) -> String);

const SECTIONS: [ScriptInfoSection; 4] = [
    ("Server", |_| format!("redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n")),
    ("Replication", |_| "role:master\r\nconnected_slaves:0\r\n".into()),
    ("Cluster", |_| "cluster_enabled:0\r\n".into()),
    ("Keyspace", keyspace),
];

fn info<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    let names = args.rest();
    view.work().visit(names.len());
    let is_named = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let all_sections =
        names.is_empty() || ["default", "all", "everything"].into_iter().any(is_named);
    let sections: Vec<String> = SECTIONS
        .iter()
        .filter(|(name, _)| all_sections || is_named(name))
        .map(|(name, fields)| format!("# {name}\r\n{}", fields(view)))
        .collect();
    Ok(Reply::Verbatim(sections.join("\r\n").into_bytes().into()))
}

fn keyspace(view: &View<'_>) -> String {
    let line = |db| {
        let DatabaseStats { keys, expires, avg_ttl_ms, subexpiry } =
            view.with_db(db).database_stats();
        view.work().visit(1);
        format!(
            "db{db}:keys={keys},expires={expires},avg_ttl={avg_ttl_ms},subexpiry={subexpiry}\r\n"
        )
    };
    view.databases_in_use().map(line).collect()
}

/// Returns the current time, because the log has already persisted every entry. The time of the
/// last snapshot cannot be used, since it differs between nodes.
fn lastsave<'a>(view: &View<'a>, _: Args<'_>) -> Result<Reply<'a>> {
    Ok(Reply::Int((view.now_with_offset().wall_ms() / 1000) as i64))
}

/// Always replies 0, because a script cannot block and the number of acknowledgements is not
/// replicated.
fn wait<'a>(_: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    args.int()?;
    match parse_int(args.bytes()?) {
        None => Err(ReplyError::from_static("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(ReplyError::from_static("ERR timeout is negative")),
        Some(_) => Ok(Reply::Int(0)),
    }
}

/// Always replies with zeros, for the same reasons as [`wait`].
fn waitaof<'a>(view: &View<'a>, mut args: Args<'_>) -> Result<Reply<'a>> {
    if !matches!(args.int()?, 0 | 1) {
        return Err(ReplyError::from_static(
            "ERR value is out of range, value must between 0 and 1",
        ));
    }
    Ok(Reply::Array([Reply::Int(0), wait(view, args)?].into()))
}
