//! Commands about this node. Table first; handlers below in the same order.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::glob;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandSpec, Family, Group, Keys, categories, flags, local_commands,
};

use super::LocalHandler::{self, Plain};
use super::config::{config_change, configure, listen_refusal};
use super::help::help;
use super::{Context, LocalOutcome};
use crate::client::session::Session;
use crate::config::Config;
use crate::config::users::UNKNOWN_PASSWORD;
use crate::replica::wait::Awaited;

/// The highest argument of FENCEFLOOR. It leaves room for all later tokens.
const TOKEN_FLOOR_MAX: i64 = 1 << 62;

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        CommandSpec {
            name: "BGREWRITEAOF",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN),
            categories: categories!(),
            handler: Plain(bgrewriteaof),
            summary: "Asynchronously saves this node's state as a snapshot, after which its log is cut short.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "BGSAVE",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN),
            categories: categories!(),
            handler: Plain(bgsave),
            summary: "Asynchronously writes this node's data to the RDB file.",
            syntax: "[SCHEDULE]",
            since: "1.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CONFIG|GET",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE),
            categories: categories!(),
            handler: Plain(config_get),
            summary: "Returns the effective values of configuration parameters.",
            syntax: "parameter [parameter ...]",
            since: "2.0.0",
            complexity: "O(N) where N is the number of parameters",
        },
        help("CONFIG|HELP", "5.0.0"),
        CommandSpec {
            name: "CONFIG|RESETSTAT",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(),
            handler: Plain(config_resetstat),
            summary: "Resets the server's statistics.",
            syntax: "",
            since: "2.0.0",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "CONFIG|REWRITE",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(),
            handler: Plain(config_rewrite),
            summary: "Persists the effective configuration to file.",
            syntax: "",
            since: "2.8.0",
            complexity: "O(1)",
        },
        local_commands::CONFIG_SET.with_handler(Plain(config_set)),
        CommandSpec {
            name: "FENCEFLOOR",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI),
            categories: categories!(),
            handler: LocalHandler::Logged(fence_floor),
            summary: "Makes all later fencing tokens higher than this one.",
            syntax: "token",
            since: "0.1.0",
            complexity: "O(1)",
        },
        local_commands::INFO.with_handler(Plain(info)),
        local_commands::LASTSAVE.with_handler(Plain(lastsave)),
        CommandSpec {
            name: "SAVE",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI),
            categories: categories!(),
            handler: LocalHandler::Await(|_| Ok(Awaited::Save)),
            summary: "Writes this node's data to the RDB file, and answers when it is on the disk.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(N) where N is the total number of keys",
        },
        CommandSpec {
            name: "SHUTDOWN",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | NO_MULTI),
            categories: categories!(),
            handler: Plain(shutdown),

            summary: "Synchronously saves the log and shuts down this node.",
            syntax: "[NOSAVE | SAVE]",
            since: "1.0.0",
            complexity: "O(1)",
        },
    ],
};

/// The log is cut short behind each snapshot: what makes it short is one. One that is under way is of an earlier state.
fn bgrewriteaof(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let how = if node.replica.is_saving() { "scheduled" } else { "started" };
    node.replica.request_snapshot();
    let text = format!("Background append only file rewriting {how}");
    LocalOutcome::Reply(Reply::Status(text.into_bytes().into()))
}

/// <https://redis.io/docs/latest/commands/bgsave/>. Nothing that was acknowledged depends on it: the log holds that.
fn bgsave(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    match &argv[1..] {
        [] => {}
        // Redis needs SCHEDULE while it rewrites its append-only file. A save always waits for a snapshot in progress.
        [word] if word.eq_ignore_ascii_case(b"SCHEDULE") => {}
        _ => return Err(ReplyError::SYNTAX).into(),
    }
    node.rdb_saves
        .request(node.replica, node.front)
        .map(|_| Reply::status("Background saving started"))
        .into()
}

fn config_get(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let shared = node.machine().settings();
    let patterns = &argv[2..];
    if let Err(error) = patterns.iter().try_for_each(|pattern| glob::check(pattern)) {
        return Err(error).into();
    }
    let mut found = node.config().matching(shared, patterns);
    if let Some((_, value)) = found.iter_mut().find(|(name, _)| *name == "requirepass") {
        let password = node.config().known_password(node.machine().users());
        password.unwrap_or(UNKNOWN_PASSWORD).clone_into(value);
    }
    // Redis returns an exact name as the client spelled it.
    let pair = |(name, value): (&str, String)| {
        let asked = patterns.iter().find(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        (Reply::bulk_owned(asked.copied().unwrap_or(name.as_bytes())), Reply::bulk_owned(value))
    };
    LocalOutcome::Reply(Reply::Map(found.into_iter().map(pair).collect()))
}

fn config_resetstat(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.stats.reset(node.front.env.now());
    node.replica.reset_statistics();
    node.rdb_saves.reset_statistics();
    LocalOutcome::Reply(Reply::Ok)
}

fn config_rewrite(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let written = node.config().rewrite(node.machine().settings(), node.machine().users());
    match written {
        Ok(true) => {
            node.note_file_saved();
            Ok(Reply::Ok)
        }
        Ok(false) => Err(ReplyError::fixed("ERR The server is running without a config file")),
        Err(error) => Err(ReplyError::made(format!("ERR Rewriting config file: {error}"))),
    }
    .into()
}

/// All settings of one call are changed, or none. Those that all nodes share have been by now, through the log.
fn config_set(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let asked = config_change(node.config(), argv);
    let set = asked.and_then(|(changed, _)| {
        configure(node, changed).map_err(|error| {
            tracing::warn!("CONFIG SET: {error}");
            listen_refusal(&error, argv)
        })
    });
    set.map(|()| Reply::Ok).into()
}

/// An import sends this with the highest token in its file, so that tokens keep rising whatever the clocks say.
fn fence_floor(_: &Config, argv: &[&[u8]]) -> Result<Vec<Vec<u8>>, ReplyError> {
    let token = argv.get(1).and_then(|token| parse_int(token));
    let token = token
        .filter(|token| (0..=TOKEN_FLOOR_MAX).contains(token))
        .ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok(vec![b"FENCEFLOOR".to_vec(), token.to_string().into_bytes()])
}

fn info(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let text = crate::info::sections(node.view(), Some(session), &argv[1..]);
    LocalOutcome::Reply(Reply::Verbatim(text.into_bytes().into()))
}

fn lastsave(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Int(node.rdb_saves.last_save_seconds() as i64))
}

/// SAVE and NOSAVE decide only about the RDB file: every acknowledged write is in the log.
fn shutdown(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let words = &argv[1..];
    let has = |option: &str| words.iter().any(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    let known = |word: &&[u8]| {
        let options = ["SAVE", "NOSAVE", "NOW", "FORCE"];
        options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
    };
    if words.len() == 1 && has("ABORT") {
        return Err(ReplyError::fixed("ERR No shutdown in progress.")).into();
    }
    if !words.iter().all(known) || has("SAVE") && has("NOSAVE") {
        return Err(ReplyError::SYNTAX).into();
    }
    node.rdb_saves.note_shutdown_option((has("SAVE") || has("NOSAVE")).then(|| has("SAVE")));
    node.front.lifecycle.request_shutdown();
    node.front.env.request_flush();
    LocalOutcome::Close(None) // clients take the closed connection for success
}
