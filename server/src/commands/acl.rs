//! The ACL command. Users are part of the replicated state, so subcommands that change them are
//! rewritten into an internal form and proposed to the log. The state machine accepts that form
//! only from gateways (`core/src/commands/server/acl.rs`). All other subcommands run locally.

use steadfast_core::acl::{BYTES_MAX, DEFAULT, User, Users, hash_password, hex};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::Now;
use steadfast_core::commands::TABLE;
use steadfast_core::spec::{
    Arity, Categories, CommandFamily, CommandGroup, CommandSpec, Flags, flags, local_commands,
    wrong_arity,
};

use super::LocalHandler::{self, Logged, Plain};
use super::help::help;
use super::replies::map;
use super::{Context, LocalOutcome, command, entry, find, is_known};
use crate::client::session::Session;
use crate::config::{Config, users};
use crate::redis_format::acl_line;

type Result<T> = core::result::Result<T, ReplyError>;
/// A command name and its arguments.
type Argv = Vec<Vec<u8>>;

/// Default size of a generated password, in bits.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// Default number of entries that ACL LOG returns.
const DEFAULT_LOG_COUNT: i64 = 10;

const fn command(
    name: &'static str,
    arity: Arity,
    is_admin: bool,
    handler: LocalHandler,
    (summary, syntax, complexity): (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    let flags = if is_admin { flags!(ADMIN | STALE) } else { Flags::STALE };
    CommandSpec { complexity, ..entry(name, arity, flags, handler, (summary, syntax, "6.0.0")) }
}

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        command(
            "ACL|CAT",
            Arity::AtLeast(2),
            false,
            Plain(cat),
            (
                "Returns all ACL category names, or the commands that belong to one category.",
                "[category]",
                "O(1), because the command table has a fixed size",
            ),
        ),
        local_commands::ACL_DELUSER.with_handler(Logged(deluser)),
        command(
            "ACL|DRYRUN",
            Arity::AtLeast(4),
            true,
            Plain(dryrun),
            (
                "Checks whether a user would be allowed to run a command. The command is not run.",
                "username command [arg [arg ...]]",
                "O(1).",
            ),
        )
        .with(Flags::SECRET_ARGUMENTS),
        command(
            "ACL|GENPASS",
            Arity::AtLeast(2),
            false,
            Plain(genpass),
            (
                "Returns a random password in hexadecimal, with 256 bits by default.",
                "[bits]",
                "O(1)",
            ),
        ),
        command(
            "ACL|GETUSER",
            Arity::Exactly(3),
            true,
            Plain(getuser),
            (
                "Returns a user's flags, password hashes and permissions.",
                "username",
                "O(N) in the size of the user's rules",
            ),
        )
        .with(Flags::SECRET_ARGUMENTS),
        help("ACL|HELP", "6.0.0"),
        command(
            "ACL|LIST",
            Arity::Exactly(2),
            true,
            Plain(list),
            (
                "Returns all users in ACL file format, one per line.",
                "",
                "O(N) in the number of users",
            ),
        ),
        local_commands::ACL_LOAD.with_handler(Logged(load)),
        command(
            "ACL|LOG",
            Arity::AtLeast(2),
            true,
            Plain(log),
            (
                "Returns or clears this node's log of denied commands and failed logins.",
                "[count | RESET]",
                "O(N) in the number of returned entries",
            ),
        ),
        command(
            "ACL|SAVE",
            Arity::Exactly(2),
            true,
            Plain(save),
            ("Writes all users to this node's ACL file.", "", "O(N) in the number of users"),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED)),
        local_commands::ACL_SETUSER.with_handler(Logged(setuser)),
        command(
            "ACL|USERS",
            Arity::Exactly(2),
            true,
            Plain(usernames),
            ("Returns the names of all users.", "", "O(N) in the number of users"),
        ),
        command(
            "ACL|WHOAMI",
            Arity::Exactly(2),
            false,
            Plain(whoami),
            ("Returns the user that this connection is logged in as.", "", "O(1)"),
        ),
    ],
};

const NO_ACL_FILE: ReplyError = ReplyError::from_static(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue \
     a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
);

fn too_many_args(name: &str) -> ReplyError {
    ReplyError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
    ))
}

fn cat(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let names: Result<Vec<String>> = match argv {
        [_, _] => Ok(Categories::all().names().map(str::to_owned).collect()),
        [_, _, category] => {
            Categories::parse_category(category).map(command::commands_in).ok_or_else(|| {
                let category = category.get(..128).unwrap_or(category);
                ReplyError::new([b"ERR Unknown category '", category, b"'"].concat())
            })
        }
        _ => Err(too_many_args("cat")),
    };
    names.map(|names| Reply::Array(names.into_iter().map(Reply::bulk_owned).collect()))
}

fn deluser(_: &Config, argv: &[&[u8]]) -> Result<Argv> {
    let names = &argv[2..];
    if names.contains(&DEFAULT) {
        return Err(ReplyError::from_static("ERR The 'default' user cannot be removed"));
    }
    let args = [&b"ACL"[..], b"DELUSER"].into_iter().chain(names.iter().copied());
    Ok(args.map(<[u8]>::to_vec).collect())
}

fn dryrun(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    check_permission(node, argv[2], &argv[3..])
}

/// Returns OK if the user `name` may run a command, and otherwise the reason as a string.
pub(super) fn check_permission(node: &Context<'_>, name: &[u8], args: &[&[u8]]) -> LocalOutcome {
    let Some(user) = node.machine().users().get(name) else {
        return Err(ReplyError::new([b"ERR User '", name, b"' not found"].concat()));
    };
    let called_name = args[0];
    let real_name = node.config().real_name(called_name);
    let real = real_name.as_deref().unwrap_or(called_name);
    let resolved_argv: Vec<&[u8]> =
        std::iter::once(real).chain(args.iter().skip(1).copied()).collect();
    let found = match find(&resolved_argv) {
        Ok(found) => found,
        Err(error) if is_known(&resolved_argv) => return Err(error),
        Err(_) => {
            return Err(ReplyError::new([b"ERR Command '", called_name, b"' not found"].concat()));
        }
    };
    let request = found.acl_request(&resolved_argv);
    Ok(match user.check(&request) {
        Ok(()) => Reply::Ok,
        Err(denied) => Reply::bulk_owned(request.dry_run_message(name, denied)),
    })
}

fn genpass(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let bits = match argv {
        [_, _] => PASSWORD_BITS,
        [_, _, bits] => parse_int(bits).ok_or(ReplyError::NOT_AN_INTEGER)?,
        _ => return Err(too_many_args("genpass")),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        let text = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
        return Err(ReplyError::from_static(text));
    }
    let mut random_bytes = [0; PASSWORD_BITS_MAX as usize / 8];
    node.front.env.process().fill_entropy(&mut random_bytes).map_err(|error| {
        let text = "ERR failed to get random bytes from the operating system";
        ReplyError::new(format!("{text}: {error}"))
    })?;
    let mut password: Vec<u8> = random_bytes.as_chunks().0.iter().flat_map(hex).collect();
    password.truncate((bits as usize).div_ceil(4));
    Ok(Reply::bulk_owned(password))
}

fn getuser(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let name = argv[2];
    let user = node.machine().users().get(name);
    Ok(user.map_or(Reply::Nil, |user| describe_user(user)))
}

fn describe_user(user: &User) -> Reply<'static> {
    let permissions = |[commands, keys, channels]: [Vec<u8>; 3]| {
        let fields = [("commands", commands), ("keys", keys), ("channels", channels)];
        fields.map(|(name, rules)| (name, Reply::bulk_owned(rules)))
    };
    let mut all = user.permissions().into_iter().map(permissions);
    let flags = user.flags().into_iter().map(Reply::bulk_owned).collect();
    let passwords = user.passwords().map(Reply::bulk_owned).collect();
    let mut fields = vec![("flags", Reply::Set(flags)), ("passwords", Reply::Array(passwords))];
    fields.extend(all.next().into_iter().flatten());
    fields.push(("selectors", Reply::Array(all.map(map).collect())));
    map(fields)
}

/// Returns one ACL file line for each user.
fn acl_file_lines(node: &Context<'_>) -> Vec<Vec<u8>> {
    node.machine().users().iter().map(|(name, user)| acl_line(name, &user.rules())).collect()
}

fn list(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::Array(acl_file_lines(node).into_iter().map(Reply::bulk_owned).collect()))
}

fn load(config: &Config, _: &[&[u8]]) -> Result<Argv> {
    let path = config.acl_path().ok_or(NO_ACL_FILE)?;
    let loaded = users::read(&path, config.all_channels_by_default);
    let (loaded, _) = loaded.map_err(|reason| ReplyError::new(format!("ERR {reason}")))?;
    Ok([b"ACL".to_vec(), b"LOAD".to_vec()]
        .into_iter()
        .chain(config.load_arguments(loaded))
        .collect())
}

fn log(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = match argv {
        [_, _] => DEFAULT_LOG_COUNT,
        [_, _, arg] if arg.eq_ignore_ascii_case(b"RESET") => {
            node.front.stats.acl_log.get_mut().clear();
            return Ok(Reply::Ok);
        }
        [_, _, arg] => parse_int(arg).ok_or(ReplyError::NOT_AN_INTEGER)?.max(0),
        _ => return Err(too_many_args("log")),
    };
    let now = Now { time: node.view().log_time(), ..node.machine().last_stamp().now() };
    Ok(node.front.stats.acl_log.get_mut().to_reply(count as usize, now))
}

fn save(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let Some(path) = node.config().acl_path() else { return Err(NO_ACL_FILE) };
    let written = users::write(&path, &acl_file_lines(node)).map(|()| Reply::Ok).map_err(|error| {
        tracing::warn!("ACL SAVE could not write {}: {error}", path.display());
        let text = "ERR There was an error trying to save the ACLs. Please check the server logs for more information";
        ReplyError::from_static(text)
    });
    written.inspect(|_| node.record_file_saved())
}

/// Rewrites ACL SETUSER for the log. Passwords are replaced by their hashes. Invalid rules are
/// rejected here, because any of them could be a mistyped password.
fn setuser(config: &Config, argv: &[&[u8]]) -> Result<Argv> {
    let Some(name) = argv.get(2) else { return Err(wrong_arity("acl|setuser")) };
    if !Users::is_valid_name(name) {
        let text = "ERR Usernames can't contain spaces or null characters";
        return Err(ReplyError::from_static(text));
    }
    // Limit the size here, because no memory budget covers the copies made below.
    if argv.iter().map(|arg| arg.len()).sum::<usize>() > BYTES_MAX {
        let text = "ERR the ACL rules are too long: all users combined are limited to 16 MiB. Nothing \
             was changed";
        return Err(ReplyError::from_static(text));
    }
    let rules = &argv[3..];
    let rules = users::join_selectors(rules).map_err(|at| {
        let start = rules[at];
        let text = b"ERR Unmatched parenthesis in acl selector starting at '";
        ReplyError::new([&text[..], start, b"'."].concat())
    })?;
    let joined: Vec<&[u8]> = rules.iter().map(Vec::as_slice).collect();
    User::check_rules(&joined, config.all_channels_by_default, &TABLE)?;
    let hashed = |rule: Vec<u8>| match rule.split_first() {
        Some((b'>', password)) => [&b"#"[..], &hex(&hash_password(password))].concat(),
        Some((b'<', password)) => [&b"!"[..], &hex(&hash_password(password))].concat(),
        _ => rule,
    };
    let channels: &[u8] =
        if config.all_channels_by_default { b"allchannels" } else { b"resetchannels" };
    let head = [&b"ACL"[..], b"SETUSER", channels, name].map(<[u8]>::to_vec);
    Ok(head.into_iter().chain(rules.into_iter().map(hashed)).collect())
}

fn usernames(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let usernames = node.machine().users().iter().map(|(name, _)| Reply::bulk_owned(name));
    Ok(Reply::Array(usernames.collect()))
}

fn whoami(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(Reply::bulk_owned(session.login.name()))
}
