//! ACL. Users are part of the replicated state: what changes them goes into the log, in words that the core takes from gateways alone
//! (`core/src/commands/server/acl.rs`); all else is answered here. Table first; handlers below in the same order.

use steadfast_core::acl::{BYTES_MAX, DEFAULT, User, Users, hash_of_password, hex};
use steadfast_core::base::error::ReplyError;
use steadfast_core::base::number::parse_int;
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::Now;
use steadfast_core::spec::{
    Arity, Categories, CommandSpec, Family, Flags, Group, Keys, categories, flags, local_commands,
    wrong_arity,
};

use super::LocalHandler::{self, Logged, Plain};
use super::help::help;
use super::{Context, LocalOutcome, command, find};
use crate::client::session::Session;
use crate::config::{Config, users};
use crate::os::fill_entropy;
use crate::redis_format::acl_line;

type Result<T> = core::result::Result<T, ReplyError>;
/// The words of a command.
type Words = Vec<Vec<u8>>;

/// Bits of a generated password.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;
/// Entries of ACL LOG where no number is said.
const ENTRIES: i64 = 10;

const fn command(
    name: &'static str,
    arity: Arity,
    is_admin: bool,
    handler: LocalHandler,
    (summary, syntax, complexity): (&'static str, &'static str, &'static str),
) -> CommandSpec<LocalHandler> {
    let flags = if is_admin { flags!(ADMIN | STALE) } else { Flags::STALE };
    CommandSpec {
        name,
        arity,
        keys: Keys::None,
        flags,
        categories: categories!(),
        handler,
        summary,
        syntax,
        since: "6.0.0",
        complexity,
    }
}

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        command(
            "ACL|CAT",
            Arity::AtLeast(2),
            false,
            Plain(cat),
            (
                "Lists the ACL categories, or the commands inside a category.",
                "[category]",
                "O(1) since the categories and commands are a fixed set.",
            ),
        ),
        local_commands::ACL_DELUSER.with_handler(Logged(deluser)),
        command(
            "ACL|DRYRUN",
            Arity::AtLeast(4),
            true,
            Plain(dryrun),
            (
                "Simulates the execution of a command by a user, without executing the command.",
                "username command [arg [arg ...]]",
                "O(1).",
            ),
        ),
        command(
            "ACL|GENPASS",
            Arity::AtLeast(2),
            false,
            Plain(genpass),
            (
                "Generates a pseudorandom, secure password that can be used to identify ACL users.",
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
                "Lists the ACL rules of a user.",
                "username",
                "O(N). Where N is the number of password, command and pattern rules that the user has.", ), ).with(Flags::SECRET_ARGUMENTS),
        help("ACL|HELP", "6.0.0"),
        command(
            "ACL|LIST",
            Arity::Exactly(2),
            true,
            Plain(list),
            (
                "Dumps the effective rules in ACL file format.",
                "",
                "O(N). Where N is the number of configured users.",
            ),
        ),
        local_commands::ACL_LOAD.with_handler(Logged(load)),
        command(
            "ACL|LOG",
            Arity::AtLeast(2),
            true,
            Plain(log),
            (
                "Lists recent security events generated due to ACL rules on this node.",
                "[count | RESET]",
                "O(N) with N being the number of entries shown.",
            ),
        ),
        command(
            "ACL|SAVE",
            Arity::Exactly(2),
            true,
            Plain(save),
            (
                "Saves the effective ACL rules in this node's ACL file.",
                "",
                "O(N). Where N is the number of configured users.",
            ),
        )
        .with(flags!(REQUEST_ALL_NODES | RESPONSE_ALL_SUCCEEDED)),
        local_commands::ACL_SETUSER.with_handler(Logged(setuser)),
        command(
            "ACL|USERS",
            Arity::Exactly(2),
            true,
            Plain(names),
            ("Lists all ACL users.", "", "O(N). Where N is the number of configured users."),
        ),
        command(
            "ACL|WHOAMI",
            Arity::Exactly(2),
            false,
            Plain(whoami),
            ("Returns the authenticated username of the current connection.", "", "O(1)"),
        ),
    ],
};

const NO_FILE: ReplyError = ReplyError::fixed(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue \
     a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.",
);

fn too_many_words(name: &str) -> ReplyError {
    ReplyError::made(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
    ))
}

fn cat(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let names: Result<Vec<String>> = match argv {
        [_, _] => Ok(Categories::all().names().map(str::to_owned).collect()),
        [_, _, category] => {
            Categories::named(category).map(command::commands_in).ok_or_else(|| {
                let category = category.get(..128).unwrap_or(category);
                ReplyError::made([b"ERR Unknown category '", category, b"'"].concat())
            })
        }
        _ => Err(too_many_words("cat")),
    };
    names.map(|names| Reply::Array(names.into_iter().map(Reply::bulk_owned).collect())).into()
}

fn deluser(_: &Config, argv: &[&[u8]]) -> Result<Words> {
    let names = &argv[2..];
    if names.contains(&DEFAULT) {
        return Err(ReplyError::fixed("ERR The 'default' user cannot be removed"));
    }
    let words = [&b"ACL"[..], b"DELUSER"].into_iter().chain(names.iter().copied());
    Ok(words.map(<[u8]>::to_vec).collect())
}

fn dryrun(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let (name, words) = (argv[2], &argv[3..]);
    let Some(user) = node.machine().users().get(name) else {
        return Err(ReplyError::made([b"ERR User '", name, b"' not found"].concat())).into();
    };
    let called = words[0];
    let real = node.config().real_name(called);
    let real = real.as_deref().unwrap_or(called);
    let words: Vec<&[u8]> = std::iter::once(real).chain(words.iter().skip(1).copied()).collect();
    let found = match find(&words) {
        Ok(found) => found,
        Err(error) if error.text().starts_with(b"ERR wrong number") => return Err(error).into(),
        Err(_) => {
            return Err(ReplyError::made([b"ERR Command '", called, b"' not found"].concat()))
                .into();
        }
    };
    let asked = found.asked(&words);
    LocalOutcome::Reply(match user.check(&asked) {
        Ok(()) => Reply::Ok,
        Err(denied) => Reply::bulk_owned(asked.explained(name, denied)),
    })
}

fn genpass(_: &mut Session, _: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let bits = match argv {
        [_, _] => Ok(PASSWORD_BITS),
        [_, _, bits] => parse_int(bits).ok_or(ReplyError::NOT_AN_INTEGER),
        _ => Err(too_many_words("genpass")),
    };
    let password = bits.and_then(|bits| {
        if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
            let text = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
            return Err(ReplyError::fixed(text));
        }
        let mut password = Vec::new();
        while password.len() < PASSWORD_BITS_MAX as usize / 4 {
            let mut drawn = [0; 32];
            fill_entropy(&mut drawn).map_err(|error| {
                ReplyError::made(format!("ERR the system gives no random numbers: {error}"))
            })?;
            password.extend(hex(&drawn));
        }
        password.truncate((bits as usize).div_ceil(4));
        Ok(Reply::bulk_owned(password))
    });
    password.into()
}

fn getuser(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let name = argv[2];
    let user = node.machine().users().get(name);
    LocalOutcome::Reply(user.map_or(Reply::Nil, |user| described(user)))
}

fn described(user: &User) -> Reply<'static> {
    let text = |value: &str| Reply::bulk_owned(value);
    let permissions = |[commands, keys, channels]: [Vec<u8>; 3]| {
        let fields = [("commands", commands), ("keys", keys), ("channels", channels)];
        fields.map(|(name, rules)| (text(name), Reply::bulk_owned(rules)))
    };
    let mut all = user.permissions().into_iter().map(permissions);
    let flags = user.flags().into_iter().map(text).collect();
    let passwords = user.passwords().map(Reply::bulk_owned).collect();
    let mut fields =
        vec![(text("flags"), Reply::Set(flags)), (text("passwords"), Reply::Array(passwords))];
    fields.extend(all.next().into_iter().flatten());
    let selectors = all.map(|selector| Reply::Map(selector.into())).collect();
    fields.push((text("selectors"), Reply::Array(selectors)));
    Reply::Map(fields)
}

/// All users as lines of a file.
fn lines(node: &Context<'_>) -> Vec<Vec<u8>> {
    node.machine().users().iter().map(|(name, user)| acl_line(name, &user.rules())).collect()
}

fn list(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Array(lines(node).into_iter().map(Reply::bulk_owned).collect()))
}

fn load(config: &Config, _: &[&[u8]]) -> Result<Words> {
    let path = config.acl_path().ok_or(NO_FILE)?;
    let loaded = users::read(&path, config.hears_all_by_default);
    let (loaded, _) = loaded.map_err(|why| ReplyError::made(format!("ERR {why}")))?;
    Ok([b"ACL".to_vec(), b"LOAD".to_vec()]
        .into_iter()
        .chain(config.load_arguments(loaded))
        .collect())
}

fn log(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let count = match argv {
        [_, _] => ENTRIES,
        [_, _, word] if word.eq_ignore_ascii_case(b"RESET") => {
            node.front.stats.acl_log.clear();
            return LocalOutcome::Reply(Reply::Ok);
        }
        [_, _, word] => match parse_int(word) {
            Some(count) => count.max(0),
            None => return Err(ReplyError::NOT_AN_INTEGER).into(),
        },
        _ => return Err(too_many_words("log")).into(),
    };
    let now = Now { time: node.view().log_time(), ..node.machine().last_stamp().now() };
    LocalOutcome::Reply(node.front.stats.acl_log.show(count as usize, now))
}

fn save(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let Some(path) = node.config().acl_path() else { return Err(NO_FILE).into() };
    let written = users::write(&path, &lines(node)).map(|()| Reply::Ok).map_err(|error| {
        tracing::warn!("ACL SAVE could not write {}: {error}", path.display());
        let text = "ERR There was an error trying to save the ACLs. Please check the server logs for more information";
        ReplyError::fixed(text)
    });
    written.inspect(|_| node.note_file_saved()).into()
}

/// Passwords go into the log as their hashes.
fn setuser(config: &Config, argv: &[&[u8]]) -> Result<Words> {
    let Some(name) = argv.get(2) else { return Err(wrong_arity("acl|setuser")) };
    if !Users::is_name(name) {
        let text = "ERR Usernames can't contain spaces or null characters";
        return Err(ReplyError::fixed(text));
    }
    // The copies below are outside of any budget.
    if argv.iter().map(|word| word.len()).sum::<usize>() > BYTES_MAX {
        let text = "ERR the ACL rules are too long: all users together may take 16 MiB. Nothing was changed";
        return Err(ReplyError::fixed(text));
    }
    let rules = &argv[3..];
    let rules = users::joined(rules).map_err(|at| {
        let start = rules[at];
        let text = b"ERR Unmatched parenthesis in acl selector starting at '";
        ReplyError::made([&text[..], start, b"'."].concat())
    })?;
    let hashed = |rule: Vec<u8>| match rule.split_first() {
        Some((b'>', password)) => [&b"#"[..], &hex(&hash_of_password(password))].concat(),
        Some((b'<', password)) => [&b"!"[..], &hex(&hash_of_password(password))].concat(),
        _ => rule,
    };
    let channels: &[u8] =
        if config.hears_all_by_default { b"allchannels" } else { b"resetchannels" };
    let head = [&b"ACL"[..], b"SETUSER", channels, name].map(<[u8]>::to_vec);
    Ok(head.into_iter().chain(rules.into_iter().map(hashed)).collect())
}

fn names(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let names = node.machine().users().iter().map(|(name, _)| Reply::bulk_owned(name));
    LocalOutcome::Reply(Reply::Array(names.collect()))
}

fn whoami(session: &mut Session, _: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::bulk_owned(session.user.as_deref().unwrap_or(DEFAULT)))
}
