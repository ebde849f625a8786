//! Administrative commands for this node.

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::glob;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::spec::{
    Arity, CommandFamily, CommandGroup, CommandSpec, Keys, categories, flags, local_commands,
};

use super::LocalHandler::{self, Plain};
use super::config::{config_change, configure, listen_error_reply};
use super::help::help;
use super::{Closing, Context, LocalOutcome};
use crate::client::session::Session;
use crate::config::Config;
use crate::config::users::UNKNOWN_PASSWORD;
use crate::replica::wait::DeferredCommand;

/// The largest argument that FENCEFLOOR accepts. The limit leaves headroom for future tokens.
const TOKEN_FLOOR_MAX: i64 = 3 << 61;

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "BGREWRITEAOF",
            arity: Arity::Exactly(1),
            keys: Keys::None,
            flags: flags!(ADMIN),
            categories: categories!(),
            handler: Plain(bgrewriteaof),
            summary: "Takes a snapshot of this node in the background, and then compacts its log.",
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
            summary: "Starts writing this node's data to the RDB file in the background.",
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
            summary: "Returns the settings whose names match the given patterns, with their current \
                 values.",
            syntax: "parameter [parameter ...]",
            since: "2.0.0",
            complexity: "O(N) in the number of settings",
        },
        help("CONFIG|HELP", "5.0.0"),
        CommandSpec {
            name: "CONFIG|RESETSTAT",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED),
            categories: categories!(),
            handler: Plain(config_resetstat),
            summary: "Sets this node's statistics counters back to zero.",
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
            summary: "Updates this node's configuration file with the current settings.",
            syntax: "",
            since: "2.8.0",
            complexity: "O(1)",
        },
        local_commands::CONFIG_SET.with_handler(LocalHandler::ConfigSet(config_set)),
        CommandSpec {
            name: "FENCEFLOOR",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(ADMIN | NO_MULTI),
            categories: categories!(),
            handler: LocalHandler::Logged(fence_floor),
            summary: "Ensures that all future fencing tokens are greater than the given token.",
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
            handler: LocalHandler::Await(|_| Ok(DeferredCommand::Save)),
            summary: "Writes this node's data to the RDB file, and replies when the file is on disk.",
            syntax: "",
            since: "1.0.0",
            complexity: "O(N) in the number of keys",
        },
        CommandSpec {
            name: "SHUTDOWN",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(ADMIN | STALE | NO_MULTI),
            categories: categories!(),
            handler: LocalHandler::Shutdown(shutdown),

            summary: "Syncs the log to disk and stops this node.",
            syntax: "[NOSAVE | SAVE] [FORCE]",
            since: "1.0.0",
            complexity: "O(1)",
        },
    ],
};

/// Requests a snapshot, because the log is compacted after each snapshot. A snapshot that is
/// already in progress captures an older state, so in that case a second one is scheduled.
fn bgrewriteaof(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let state = if node.replica.is_saving() { "scheduled" } else { "started" };
    node.replica.request_snapshot(&node.front.env);
    let text = format!("Background append only file rewriting {state}");
    Ok(Reply::Status(text.into_bytes().into()))
}

/// <https://redis.io/docs/latest/commands/bgsave/>. Durability does not depend on the RDB file,
/// because every acknowledged write is in the log.
fn bgsave(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    match &argv[1..] {
        [] => {}
        // In Redis, SCHEDULE defers the save until an AOF rewrite ends. Here it is a no-op, because
        // a save always waits for any snapshot in progress.
        [arg] if arg.eq_ignore_ascii_case(b"SCHEDULE") => {}
        _ => return Err(ReplyError::SYNTAX),
    }
    node.rdb_saves.request(node.replica, node.front)?;
    Ok(Reply::status("Background saving started"))
}

fn config_get(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let replicated_settings = node.machine().settings();
    let patterns = &argv[2..];
    patterns.iter().try_for_each(|pattern| glob::check(pattern))?;
    let mut found = node.config().matching(replicated_settings, patterns);
    if let Some((_, value)) = found.iter_mut().find(|(name, _)| *name == "requirepass") {
        let password = node.config().known_password(node.machine().users());
        password.unwrap_or(UNKNOWN_PASSWORD).clone_into(value);
    }
    // As in Redis, a name that is not a pattern is echoed with the client's capitalization.
    let pair = |(name, value): (&str, String)| {
        let requested_name = patterns.iter().find(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        (
            Reply::bulk_owned(requested_name.copied().unwrap_or(name.as_bytes())),
            Reply::bulk_owned(value),
        )
    };
    Ok(Reply::Map(found.into_iter().map(pair).collect()))
}

fn config_resetstat(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    node.front.stats.reset(node.front.env.now());
    node.replica.reset_statistics(node.front.env.now());
    node.rdb_saves.reset_statistics();
    Ok(Reply::Ok)
}

fn config_rewrite(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let written = node.config().rewrite(node.machine().settings(), node.machine().users());
    match written {
        Ok(true) => {
            node.record_file_saved();
            Ok(Reply::Ok)
        }
        Ok(false) => {
            Err(ReplyError::from_static("ERR The server is running without a config file"))
        }
        Err(error) => Err(ReplyError::new(format!("ERR Rewriting config file: {error}"))),
    }
}

/// Atomically applies the node-local settings of a CONFIG SET. Any replicated settings in the
/// command have already been applied through the log.
fn config_set(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (changed, _) = config_change(node.config(), argv)?;
    configure(node, changed).map(|()| Reply::Ok).map_err(|error| {
        tracing::warn!("CONFIG SET: {error}");
        listen_error_reply(&error, argv)
    })
}

/// An import sends FENCEFLOOR with the highest token in the imported file, so that tokens keep
/// increasing even if the clocks disagree.
fn fence_floor(_: &Config, argv: &[&[u8]]) -> Result<Vec<Vec<u8>>, ReplyError> {
    let token = argv.get(1).and_then(|token| parse_int(token));
    let token = token
        .filter(|token| (0..=TOKEN_FLOOR_MAX).contains(token))
        .ok_or(ReplyError::NOT_AN_INTEGER)?;
    Ok(vec![b"FENCEFLOOR".to_vec(), token.to_string().into_bytes()])
}

fn info(session: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let text = crate::info::sections(node.view(), Some(session), &argv[1..]);
    Ok(Reply::Verbatim(text.into_bytes().into()))
}

fn lastsave(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::Int(node.rdb_saves.last_save_seconds() as i64))
}

/// Returns whether the arguments of SHUTDOWN let the node stop only after a successful save.
pub(crate) fn requires_save(argv: &[&[u8]]) -> bool {
    let options = || argv[1..].iter().map(|option| option.to_ascii_uppercase());
    options().any(|it| it == b"SAVE") && options().all(|it| matches!(&*it, b"SAVE" | b"NOW"))
}

/// SAVE and NOSAVE affect only the RDB file, because every acknowledged write is in the log.
fn shutdown(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let args = &argv[1..];
    let has = |option: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(option.as_bytes()));
    let is_known_option = |arg: &&[u8]| {
        let options = ["SAVE", "NOSAVE", "NOW", "FORCE"];
        options.iter().any(|option| arg.eq_ignore_ascii_case(option.as_bytes()))
    };
    if args.len() == 1 && has("ABORT") {
        return Err(ReplyError::from_static("ERR No shutdown in progress."));
    }
    if !args.iter().all(is_known_option) || has("SAVE") && has("NOSAVE") {
        return Err(ReplyError::SYNTAX);
    }
    node.rdb_saves.set_shutdown_option((has("SAVE") || has("NOSAVE")).then(|| has("SAVE")));
    tracing::info!("shutdown requested by a client: finishing requests in progress");
    node.front.lifecycle.request_shutdown();
    node.front.env.wake();
    node.closing = Some(Closing::WithoutReply); // clients treat that as success
    Ok(Reply::Ok)
}
