//! The COMMAND command, which describes the entries of both command tables.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_core::entry::aliases::RenamedCommands;
use steadfast_core::spec::{
    Arity, Categories, CommandFamily, CommandGroup, CommandSpec, Flags, KeyFlags, Keys, categories,
    flags,
};

use super::LocalHandler::{self, Plain};
use super::argument_docs::argument_docs;
use super::help::help;
use super::key_specs::{flag_names, key_specs};
use super::once::once_query_key;
use super::replies::map;
use super::{Context, LocalOutcome, find, is_known, unwrap_once};
use crate::client::session::Session;

pub(super) const FAMILY: CommandFamily<LocalHandler> = CommandFamily {
    group: CommandGroup::Server,
    commands: &[
        CommandSpec {
            name: "COMMAND",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(STALE | NONDETERMINISTIC_ORDER | HAS_SUBCOMMANDS),
            categories: categories!(CONNECTION),
            handler: Plain(command),
            summary: "Describes every supported command.",
            syntax: "",
            since: "2.8.13",
            complexity: "O(N) in the number of commands",
        },
        CommandSpec {
            name: "COMMAND|COUNT",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(command_count),
            summary: "Returns how many commands this node supports.",
            syntax: "",
            since: "2.8.13",
            complexity: "O(1)",
        },
        CommandSpec {
            name: "COMMAND|DOCS",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(STALE | DESCRIBES_COMMANDS | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command_docs),
            summary: "Returns the documentation of the given commands, or of all commands.",
            syntax: "[command-name [command-name ...]]",
            since: "7.0.0",
            complexity: "O(N) in the number of commands",
        },
        CommandSpec {
            name: "COMMAND|GETKEYS",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(STALE | SECRET_ARGUMENTS),
            categories: categories!(CONNECTION),
            handler: Plain(command_getkeys),
            summary: "Returns the arguments of the given command that are keys.",
            syntax: "command [arg [arg ...]]",
            since: "2.8.13",
            complexity: "O(N) in the number of arguments",
        },
        CommandSpec {
            name: "COMMAND|GETKEYSANDFLAGS",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(STALE | SECRET_ARGUMENTS),
            categories: categories!(CONNECTION),
            handler: Plain(command_getkeysandflags),
            summary: "Returns the keys of the given command, and how it accesses each one.",
            syntax: "command [arg [arg ...]]",
            since: "7.0.0",
            complexity: "O(N) in the number of arguments",
        },
        CommandSpec { categories: categories!(CONNECTION), ..help("COMMAND|HELP", "5.0.0") },
        CommandSpec {
            name: "COMMAND|INFO",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(STALE | DESCRIBES_COMMANDS | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command_info),
            summary: "Returns the arity, flags and key positions of the given commands, or of all \
                 commands.",
            syntax: "[command-name [command-name ...]]",
            since: "2.8.13",
            complexity: "O(N) in the number of commands",
        },
        CommandSpec {
            name: "COMMAND|LIST",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(STALE | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command_list),
            summary: "Lists the names of all commands, or of those that match a filter.",
            syntax: "[FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>]",
            since: "7.0.0",
            complexity: "O(N) in the number of commands",
        },
    ],
};

/// The description of a command from either table.
#[derive(Clone)]
struct CommandInfo {
    name: String,
    /// The length of the container's name if this is a subcommand, and otherwise of `name`.
    top_level_length: usize,
    flags: Vec<&'static str>,
    group: &'static str,
    spec: CommandSpec<()>,
}

impl CommandInfo {
    /// Returns the name of the container if this is a subcommand, and otherwise its own name.
    fn top_level_name(&self) -> &str {
        &self.name[..self.top_level_length]
    }
}

fn describe_spec<H>(group: CommandGroup, spec: &CommandSpec<H>, is_local: bool) -> CommandInfo {
    let flag_table = [
        (Flags::FAST, "fast"),
        (Flags::DENY_OOM, "denyoom"),
        (Flags::NO_SCRIPT, "noscript"),
        (Flags::NO_MULTI, "no_multi"),
        (Flags::ADMIN, "admin"),
        (Flags::STALE, "stale"),
        (Flags::NO_AUTH, "no_auth"),
        (Flags::PUB_SUB, "pubsub"),
        (Flags::BLOCKING, "blocking"),
    ];
    let is_scripting = spec.categories.contains(Categories::SCRIPTING);
    let mut flags = match () {
        () if spec.writes_data() => vec!["write"],
        () if spec.categories.contains(Categories::READ) => vec!["readonly"],
        () if is_local && !spec.flags.intersects(Flags::IN_SCRIPTS | Flags::NO_SCRIPT) => {
            vec!["noscript", "loading"]
        }
        () if is_local || spec.flags.contains(Flags::STALE) => vec!["loading"],
        // unlike in Redis, these commands need the log
        () if group == CommandGroup::PubSub => vec!["loading", "stale"],
        () => Vec::new(),
    };
    flags.extend(
        flag_table.into_iter().filter(|(flag, _)| spec.flags.contains(*flag)).map(|(_, name)| name),
    );
    if is_scripting && !spec.keys.is_none() {
        flags.extend(spec.keys.flags(0).contains(KeyFlags::RO).then_some("readonly"));
        flags.push("no_mandatory_keys");
    }
    flags.extend(spec.keys.are_movable().then_some("movablekeys"));
    CommandInfo {
        name: spec.name.to_ascii_lowercase(),
        top_level_length: spec.name.find('|').unwrap_or(spec.name.len()),
        flags,
        group: match group {
            CommandGroup::Bitmap => "bitmap",
            CommandGroup::Cluster => "cluster",
            CommandGroup::Connection => "connection",
            CommandGroup::Generic => "generic",
            CommandGroup::Geo => "geo",
            CommandGroup::Hash => "hash",
            CommandGroup::HyperLogLog => "hyperloglog",
            CommandGroup::Json => "json",
            CommandGroup::List => "list",
            CommandGroup::PubSub => "pubsub",
            CommandGroup::Scripting => "scripting",
            CommandGroup::Search => "search",
            CommandGroup::Sentinel => "sentinel",
            CommandGroup::Server => "server",
            CommandGroup::Set => "set",
            CommandGroup::SortedSet => "sorted-set",
            CommandGroup::Stream => "stream",
            CommandGroup::String => "string",
            CommandGroup::Transactions => "transactions",
        },
        spec: spec.with_handler(()),
    }
}

/// The commands of both tables, sorted by name. Subcommands are named `container|name`.
static ALL: LazyLock<Vec<CommandInfo>> = LazyLock::new(describe_all);

fn describe_all() -> Vec<CommandInfo> {
    let mut all = Vec::new();
    for family in commands::FAMILIES {
        all.extend(family.commands.iter().map(|spec| describe_spec(family.group, spec, false)));
    }
    for family in super::FAMILIES {
        all.extend(family.commands.iter().map(|spec| {
            let mut info = describe_spec(family.group, spec, true);
            // This makes a cluster client ask COMMAND GETKEYS for the keys of the inner command.
            info.flags.extend(matches!(spec.handler, LocalHandler::Once).then_some("movablekeys"));
            info
        }));
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// Returns the names of top-level commands and containers, sorted.
fn top_level_names(all: &[CommandInfo]) -> Vec<String> {
    let names: BTreeSet<&str> = all.iter().map(CommandInfo::top_level_name).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Looks up a command by name. The description of a container is derived from its first subcommand.
fn lookup_command<'a>(all: &'a [CommandInfo], name: &str) -> Option<Cow<'a, CommandInfo>> {
    if let Ok(at) = all.binary_search_by(|command| command.name.as_str().cmp(name)) {
        return all.get(at).map(Cow::Borrowed);
    }
    let first = subcommands(all, name).next()?;
    let spec = CommandSpec {
        arity: Arity::AtLeast(2),
        keys: Keys::None,
        flags: flags!(),
        categories: categories!(),
        summary: "Groups related subcommands.",
        syntax: "",
        ..first.spec
    };
    Some(Cow::Owned(CommandInfo {
        name: name.to_owned(),
        top_level_length: name.len(),
        flags: Vec::new(),
        group: first.group,
        spec,
    }))
}

/// Returns the names of the commands and containers in a category, for ACL CAT.
pub(super) fn commands_in(category: Categories) -> Vec<String> {
    ListFilter::Category(category).matching_names(&ALL)
}

/// Returns the subcommands of a container.
fn subcommands<'a>(
    all: &'a [CommandInfo],
    container: &str,
) -> impl Iterator<Item = &'a CommandInfo> {
    let prefix = [container, "|"].concat();
    let first = all.partition_point(|command| command.name < prefix);
    let rest = all.iter().skip(first);
    rest.take_while(move |command| command.name.starts_with(&prefix))
}

fn entry(all: &[CommandInfo], command: &CommandInfo) -> Reply<'static> {
    let (first, last, step) = command.spec.keys.legacy_range();
    Reply::Array(vec![
        Reply::bulk_owned(command.name.clone()),
        Reply::Int(command.spec.arity_number()),
        Reply::Set(command.flags.iter().map(|flag| Reply::status(flag)).collect()),
        Reply::Int(first),
        Reply::Int(last),
        Reply::Int(step),
        Reply::Set(
            command
                .spec
                .acl_categories()
                .names()
                .map(|name| Reply::Status(["@", name].concat().into_bytes().into()))
                .collect(),
        ),
        Reply::Set(command.spec.flags.tips().map(Reply::status).collect()),
        Reply::Set(key_specs(command.spec.keys)),
        Reply::Array(subcommands(all, &command.name).map(|command| entry(all, command)).collect()),
    ])
}

fn names(all: &[CommandInfo], argv: &[&[u8]]) -> Vec<String> {
    if argv.len() <= 2 {
        return top_level_names(all);
    }
    argv.iter().skip(2).map(|arg| String::from_utf8_lossy(arg).to_ascii_lowercase()).collect()
}

/// Returns `argv` with the aliases from `rename-command` replaced by the original command names.
fn resolve_renamed_args(node: &Context<'_>, argv: &[&[u8]]) -> Vec<Vec<u8>> {
    let real = |(at, arg): (usize, &&[u8])| {
        let real = node.config().real_name(arg).filter(|_| at >= 2);
        real.unwrap_or_else(|| arg.to_vec())
    };
    argv.iter().enumerate().map(real).collect()
}

/// Returns all commands except those that `rename-command` disables on this node. Renamed commands
/// keep their original names, as in Redis.
fn enabled_commands(node: &Context<'_>) -> Cow<'static, [CommandInfo]> {
    let disabled: Vec<String> = RenamedCommands(&node.config().renamed)
        .pairs()
        .filter(|(_, new)| new.is_empty())
        .map(|(name, _)| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    if disabled.is_empty() && !node.config().shard.is_on() {
        return Cow::Borrowed(&ALL);
    }
    let mut all = ALL.clone();
    // All keys are in the slot of the lock, so a client need not send COMMAND GETKEYS, which it would
    // send to a node of the first shard.
    for fenced in all.iter_mut().filter(|it| it.name == "fenced" && node.config().shard.is_on()) {
        fenced.flags.retain(|flag| *flag != "movablekeys");
    }
    all.retain(|command| !disabled.iter().any(|name| command.top_level_name() == name));
    Cow::Owned(all)
}

fn command(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    Ok(info_reply(&enabled_commands(node), &[]))
}

fn command_count(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    // The subcommands of a container are adjacent.
    let is_same =
        |one: &CommandInfo, next: &CommandInfo| one.top_level_name() == next.top_level_name();
    Ok(Reply::Int(enabled_commands(node).chunk_by(is_same).count() as i64))
}

fn command_docs(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let args = resolve_renamed_args(node, argv);
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    Ok(docs_reply(&enabled_commands(node), &argv))
}

/// Returns the COMMAND DOCS reply. Does not require a running server.
pub fn docs() -> Reply<'static> {
    docs_reply(&ALL, &[])
}

fn docs_reply(all: &[CommandInfo], argv: &[&[u8]]) -> Reply<'static> {
    let names = names(all, argv);
    let described = names.iter().filter_map(|name| lookup_command(all, name));
    docs_map(all, described)
}

fn docs_map<'a>(
    all: &[CommandInfo],
    described: impl Iterator<Item = Cow<'a, CommandInfo>>,
) -> Reply<'static> {
    let text = |value: &str| Reply::bulk_owned(value);
    let mut docs = Vec::new();
    for command in described {
        let mut fields = vec![
            ("summary", text(command.spec.summary)),
            ("since", text(command.spec.since)),
            ("group", text(command.group)),
            ("complexity", text(command.spec.complexity)),
        ];
        if !command.spec.syntax.is_empty() {
            fields.push(("arguments", argument_docs(&command.spec)));
        }
        let mut subcommands = subcommands(all, &command.name).map(Cow::Borrowed).peekable();
        if subcommands.peek().is_some() {
            fields.push(("subcommands", docs_map(all, subcommands)));
        }
        docs.push((text(&command.name), map(fields)));
    }
    Reply::Map(docs)
}

fn command_getkeys(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    describe_keys(node, &argv[2..], |key, _| Reply::bulk_owned(key))
}

fn command_getkeysandflags(
    _: &mut Session,
    node: &mut Context<'_>,
    argv: &[&[u8]],
) -> LocalOutcome {
    describe_keys(node, &argv[2..], |key, flags| {
        Reply::Array(vec![Reply::bulk_owned(key), flag_names(flags)])
    })
}

/// Replies with a description of each key of the command in `args`, whose name may be an alias.
fn describe_keys(
    node: &Context<'_>,
    args: &[&[u8]],
    describe: fn(&[u8], KeyFlags) -> Reply<'static>,
) -> LocalOutcome {
    if let Some(key) = once_query_key(args) {
        return Ok(Reply::Array(vec![describe(key, KeyFlags::NOT_KEY)]));
    }
    let args = unwrap_once(args).map_or(args, |(_, inner)| inner);
    let real_name = node.config().real_name(args[0]);
    let args = [&[real_name.as_deref().unwrap_or(args[0])], &args[1..]].concat();
    let key = |(at, flags): (usize, KeyFlags)| Some(describe(args.get(at)?, flags));
    find_keys(&args).map(|keys| Reply::Array(keys.into_iter().filter_map(key).collect()))
}

/// Returns the position and the flags of each key in a command.
fn find_keys(args: &[&[u8]]) -> Result<Vec<(usize, KeyFlags)>, ReplyError> {
    match find(args).map(super::ResolvedCommand::keys) {
        Ok(keys) if !keys.flags(0).is_key() => {
            Err(ReplyError::from_static("ERR The command has no key arguments"))
        }
        // An invalid key count is not an error here, because keys are optional for these commands.
        Ok(keys @ (Keys::Counted { .. } | Keys::CountedPairs { .. })) => {
            Ok(keys.with_flags(args).unwrap_or_default())
        }
        Ok(keys) => keys.with_flags(args),
        Err(_) if is_known(args) => {
            Err(ReplyError::from_static("ERR Invalid number of arguments specified for command"))
        }
        Err(_) => Err(ReplyError::from_static("ERR Invalid command specified")),
    }
}

fn command_info(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let args = resolve_renamed_args(node, argv);
    let argv: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    Ok(info_reply(&enabled_commands(node), &argv))
}

fn info_reply(all: &[CommandInfo], argv: &[&[u8]]) -> Reply<'static> {
    let describe = |name: &String| {
        lookup_command(all, name).map_or(Reply::Nil, |command| entry(all, &command))
    };
    Reply::Array(names(all, argv).iter().map(describe).collect())
}

fn command_list(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let filter = match argv {
        [_, _] => Ok(ListFilter::None),
        [_, _, by, kind, value] if by.eq_ignore_ascii_case(b"FILTERBY") => filter(kind, value),
        _ => Err(ReplyError::SYNTAX),
    };
    let names = filter.map(|filter| filter.matching_names(&enabled_commands(node)));
    names.map(|names| Reply::Array(names.into_iter().map(Reply::bulk_owned).collect()))
}

/// The FILTERBY argument of COMMAND LIST.
enum ListFilter {
    None,
    /// Matches nothing, because all commands are built in.
    Module,
    /// Empty if the category is unknown.
    Category(Categories),
    /// A glob pattern in lower case.
    Pattern(Vec<u8>),
}

fn filter(kind: &[u8], value: &[u8]) -> Result<ListFilter, ReplyError> {
    let value = value.to_ascii_lowercase();
    match kind.to_ascii_uppercase().as_slice() {
        b"MODULE" => Ok(ListFilter::Module),
        b"ACLCAT" => Ok(ListFilter::Category(
            Categories::parse_category(&value).unwrap_or_else(Categories::empty),
        )),
        b"PATTERN" => glob::check(&value).map(|()| ListFilter::Pattern(value)),
        _ => Err(ReplyError::SYNTAX),
    }
}

impl ListFilter {
    /// Returns the names of the matching commands, containers and subcommands, sorted.
    fn matching_names(&self, all: &[CommandInfo]) -> Vec<String> {
        let names: BTreeSet<&str> =
            all.iter().flat_map(|it| [it.top_level_name(), &it.name]).collect();
        let matches = |name: &&str| match self {
            Self::None => true,
            Self::Module => false,
            Self::Category(category) => lookup_command(all, name)
                .is_some_and(|command| command.spec.acl_categories().intersects(*category)),
            Self::Pattern(pattern) => glob::matches(pattern, name.as_bytes()),
        };
        names.into_iter().filter(matches).map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lookup must not rebuild the command list for each name.
    #[test]
    fn lookups_use_the_given_command_list() {
        let all = describe_all();
        assert!(
            all.is_sorted_by(|one, other| one.name < other.name),
            "binary search needs sorted names"
        );
        let without_get: Vec<CommandInfo> =
            all.into_iter().filter(|command| command.name != "get").collect();
        let argv: [&[u8]; 6] = [b"COMMAND", b"INFO", b"get", b"SET", b"client", b"set"];
        let Reply::Array(infos) = info_reply(&without_get, &argv) else {
            panic!("expected an array")
        };
        let name = |info: &Reply<'static>| match info {
            Reply::Array(entry) => entry.first().cloned().unwrap_or(Reply::Nil),
            other => other.clone(),
        };
        let arg = |text: &'static str| Reply::bulk(text.as_bytes());
        let expected = [Reply::Nil, arg("set"), arg("client"), arg("set")];
        assert_eq!(infos.iter().map(name).collect::<Vec<_>>(), expected);
        let Reply::Map(docs) = docs_reply(&without_get, &argv) else { panic!("expected a map") };
        assert_eq!(
            docs.iter().map(|(name, _)| name).collect::<Vec<_>>(),
            expected[1..].iter().collect::<Vec<_>>()
        );
    }
}
