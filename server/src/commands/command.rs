//! COMMAND: what the tables say. Table first; handlers below in the same order.

use std::borrow::Cow;

use steadfast_core::base::error::ReplyError;
use steadfast_core::base::glob;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands;
use steadfast_core::entry::aliases::Renamed;
use steadfast_core::spec::{
    Arity, Categories, CommandSpec, Family, Flags, Group, KeyFlags, Keys, categories, flags,
};

use super::LocalHandler::{self, Plain};
use super::help::help;
use super::key_specs::{flag_names, key_specs};
use super::{Context, LocalOutcome, find};
use crate::client::session::Session;

pub(super) const FAMILY: Family<LocalHandler> = Family {
    group: Group::Server,
    commands: &[
        CommandSpec {
            name: "COMMAND",
            arity: Arity::AtLeast(1),
            keys: Keys::None,
            flags: flags!(STALE | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command),
            summary: "Returns detailed information about all commands.",
            syntax: "",
            since: "2.8.13",
            complexity: "O(N) where N is the number of commands",
        },
        CommandSpec {
            name: "COMMAND|COUNT",
            arity: Arity::Exactly(2),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(command_count),
            summary: "Returns a count of commands.",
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
            summary: "Returns documentary information about commands.",
            syntax: "[command-name [command-name ...]]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of commands",
        },
        CommandSpec {
            name: "COMMAND|GETKEYS",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(command_getkeys),
            summary: "Extracts the key names from an arbitrary command.",
            syntax: "command [arg [arg ...]]",
            since: "2.8.13",
            complexity: "O(N) where N is the number of arguments",
        },
        CommandSpec {
            name: "COMMAND|GETKEYSANDFLAGS",
            arity: Arity::AtLeast(3),
            keys: Keys::None,
            flags: flags!(STALE),
            categories: categories!(CONNECTION),
            handler: Plain(command_getkeysandflags),
            summary: "Extracts the key names and access flags for an arbitrary command.",
            syntax: "command [arg [arg ...]]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of arguments",
        },
        CommandSpec { categories: categories!(CONNECTION), ..help("COMMAND|HELP", "5.0.0") },
        CommandSpec {
            name: "COMMAND|INFO",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(STALE | DESCRIBES_COMMANDS | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command_info),
            summary: "Returns information about one, multiple or all commands.",
            syntax: "[command-name [command-name ...]]",
            since: "2.8.13",
            complexity: "O(N) where N is the number of commands",
        },
        CommandSpec {
            name: "COMMAND|LIST",
            arity: Arity::AtLeast(2),
            keys: Keys::None,
            flags: flags!(STALE | NONDETERMINISTIC_ORDER),
            categories: categories!(CONNECTION),
            handler: Plain(command_list),
            summary: "Returns a list of command names.",
            syntax: "[FILTERBY MODULE module-name | ACLCAT category | PATTERN pattern]",
            since: "7.0.0",
            complexity: "O(N) where N is the number of commands",
        },
    ],
};

/// What both tables say about one command.
#[derive(Clone)]
struct Facts {
    name: String,
    flags: Vec<&'static str>,
    group: &'static str,
    spec: CommandSpec<()>,
}

fn facts<H>(group: Group, spec: &CommandSpec<H>, is_local: bool) -> Facts {
    let known = [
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
        () if group == Group::PubSub => vec!["loading", "stale"], // here they need the log
        () => Vec::new(),
    };
    flags.extend(
        known.into_iter().filter(|(flag, _)| spec.flags.contains(*flag)).map(|(_, name)| name),
    );
    if is_scripting && !spec.keys.is_none() {
        flags.extend(spec.keys.flags(0).contains(KeyFlags::RO).then_some("readonly"));
        flags.push("no_mandatory_keys");
    }
    flags.extend(spec.keys.are_movable().then_some("movablekeys"));
    Facts {
        name: spec.name.to_ascii_lowercase(),
        flags,
        group: match group {
            Group::Bitmap => "bitmap",
            Group::Cluster => "cluster",
            Group::Connection => "connection",
            Group::Generic => "generic",
            Group::Geo => "geo",
            Group::Hash => "hash",
            Group::HyperLogLog => "hyperloglog",
            Group::List => "list",
            Group::PubSub => "pubsub",
            Group::Scripting => "scripting",
            Group::Sentinel => "sentinel",
            Group::Server => "server",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::String => "string",
            Group::Transactions => "transactions",
        },
        spec: spec.with_handler(()),
    }
}

/// Commands of both tables, by name; subcommands stand under `container|name`. Made once a call, which may ask for very many
/// names: what answers takes the list.
fn all() -> Vec<Facts> {
    let mut all = Vec::new();
    for family in commands::FAMILIES {
        all.extend(family.commands.iter().map(|spec| facts(family.group, spec, false)));
    }
    for family in super::FAMILIES {
        all.extend(family.commands.iter().map(|spec| facts(family.group, spec, true)));
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// Names without subcommands: a container stands for them.
fn top_level(all: &[Facts]) -> Vec<String> {
    let mut names: Vec<String> = all
        .iter()
        .map(|facts| facts.name.split('|').next().expect("a split yields one part").to_owned())
        .collect();
    names.dedup();
    names.sort();
    names.dedup();
    names
}

/// The command of this name; a container is described by what its subcommands have in common.
fn described<'a>(all: &'a [Facts], name: &str) -> Option<Cow<'a, Facts>> {
    if let Ok(at) = all.binary_search_by(|facts| facts.name.as_str().cmp(name)) {
        return all.get(at).map(Cow::Borrowed);
    }
    let first = subcommands(all, name).next()?;
    let spec = CommandSpec {
        arity: Arity::AtLeast(2),
        keys: Keys::None,
        flags: flags!(),
        categories: categories!(),
        summary: "A container for subcommands.",
        syntax: "",
        ..first.spec
    };
    Some(Cow::Owned(Facts { name: name.to_owned(), flags: Vec::new(), group: first.group, spec }))
}

/// ACL CAT: the names of what is in a category, containers included.
pub(super) fn commands_in(category: Categories) -> Vec<String> {
    let all = all();
    let mut names = top_level(&all);
    names.extend(all.iter().map(|facts| facts.name.clone()));
    names.sort_unstable();
    names.dedup();
    names.retain(|name| {
        described(&all, name).is_some_and(|it| it.spec.acl_categories().intersects(category))
    });
    names
}

/// The subcommands of a container.
fn subcommands<'a>(all: &'a [Facts], container: &str) -> impl Iterator<Item = &'a Facts> {
    let prefix = [container, "|"].concat();
    let first = all.partition_point(|facts| facts.name < prefix);
    let from_there = all.iter().skip(first);
    from_there.take_while(move |facts| facts.name.starts_with(&prefix))
}

fn entry(all: &[Facts], facts: &Facts) -> Reply<'static> {
    let (first, last, step) = facts.spec.keys.legacy_range();
    Reply::Array(vec![
        Reply::bulk_owned(facts.name.clone()),
        Reply::Int(facts.spec.arity_number()),
        Reply::Set(facts.flags.iter().map(|flag| Reply::status(flag)).collect()),
        Reply::Int(first),
        Reply::Int(last),
        Reply::Int(step),
        Reply::Set(
            facts
                .spec
                .acl_categories()
                .names()
                .map(|name| Reply::Status(["@", name].concat().into_bytes().into()))
                .collect(),
        ),
        Reply::Set(facts.spec.flags.tips().map(Reply::status).collect()),
        Reply::Set(key_specs(facts.spec.keys)),
        Reply::Array(subcommands(all, &facts.name).map(|facts| entry(all, facts)).collect()),
    ])
}

fn names(all: &[Facts], argv: &[&[u8]]) -> Vec<String> {
    if argv.len() <= 2 {
        return top_level(all);
    }
    argv.iter().skip(2).map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).collect()
}

/// The words of a call about commands, whose names are put back where they have others here.
fn real_words(node: &Context<'_>, argv: &[&[u8]]) -> Vec<Vec<u8>> {
    let real = |(at, word): (usize, &&[u8])| {
        let real = node.config().real_name(word).filter(|_| at >= 2);
        real.unwrap_or_else(|| word.to_vec())
    };
    argv.iter().enumerate().map(real).collect()
}

/// Commands of both tables, but for those that `rename-command` has taken away here. Others stand under their own names, as in Redis.
fn all_here(node: &Context<'_>) -> Vec<Facts> {
    let gone: Vec<String> = Renamed(&node.config().renamed)
        .pairs()
        .filter(|(_, new)| new.is_empty())
        .map(|(name, _)| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    let mut all = all();
    all.retain(|facts| !gone.iter().any(|name| facts.name.split('|').next() == Some(name)));
    all
}

fn command(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    let all = all_here(node);
    let names = top_level(&all);
    let described = names.iter().filter_map(|name| described(&all, name));
    LocalOutcome::Reply(Reply::Array(described.map(|facts| entry(&all, &facts)).collect()))
}

fn command_count(_: &mut Session, node: &mut Context<'_>, _: &[&[u8]]) -> LocalOutcome {
    LocalOutcome::Reply(Reply::Int(top_level(&all_here(node)).len() as i64))
}

fn command_docs(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let words = real_words(node, argv);
    let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    LocalOutcome::Reply(docs_in(&all_here(node), &argv))
}

/// What COMMAND DOCS answers, for whoever has no server to ask.
pub fn docs() -> Reply<'static> {
    docs_in(&all(), &[])
}

fn docs_in(all: &[Facts], argv: &[&[u8]]) -> Reply<'static> {
    let names = names(all, argv);
    let described = names.iter().filter_map(|name| described(all, name));
    docs_of(all, described)
}

fn docs_of<'a>(all: &[Facts], described: impl Iterator<Item = Cow<'a, Facts>>) -> Reply<'static> {
    let text = |value: &str| Reply::bulk_owned(value);
    let mut docs = Vec::new();
    for facts in described {
        let mut about = vec![
            (text("summary"), text(facts.spec.summary)),
            (text("since"), text(facts.spec.since)),
            (text("group"), text(facts.group)),
            (text("complexity"), text(facts.spec.complexity)),
        ];
        if !facts.spec.syntax.is_empty() {
            let words = facts.spec.syntax.split(' ').map(|word| {
                Reply::Map(vec![
                    (text("name"), text(word)),
                    (text("type"), text("string")),
                    (text("display_text"), text(word)),
                ])
            });
            about.push((text("arguments"), Reply::Array(words.collect())));
        }
        let mut subcommands = subcommands(all, &facts.name).map(Cow::Borrowed).peekable();
        if subcommands.peek().is_some() {
            about.push((text("subcommands"), docs_of(all, subcommands)));
        }
        docs.push((text(&facts.name), Reply::Map(about)));
    }
    Reply::Map(docs)
}

fn command_getkeys(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let words = real_call(node, argv);
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let key = |(at, _): (usize, KeyFlags)| words.get(at).map(|word| Reply::bulk_owned(*word));
    let keys = keys_in(&words);
    keys.map(|keys| Reply::Array(keys.into_iter().filter_map(key).collect())).into()
}

fn command_getkeysandflags(
    _: &mut Session,
    node: &mut Context<'_>,
    argv: &[&[u8]],
) -> LocalOutcome {
    let words = real_call(node, argv);
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    let key = |(at, flags): (usize, KeyFlags)| {
        Some(Reply::Array(vec![Reply::bulk_owned(*words.get(at)?), flag_names(flags)]))
    };
    keys_in(&words).map(|keys| Reply::Array(keys.into_iter().filter_map(key).collect())).into()
}

/// The call that COMMAND GETKEYS is asked about, by the command's own name.
fn real_call(node: &Context<'_>, argv: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = argv.iter().skip(2).map(|word| word.to_vec()).collect();
    if let Some(called) = words.first_mut()
        && let Some(real) = node.config().real_name(called)
    {
        *called = real;
    }
    words
}

/// The position and the flags of each key of a call.
fn keys_in(words: &[&[u8]]) -> Result<Vec<(usize, KeyFlags)>, ReplyError> {
    match find(words).map(super::Found::keys) {
        Ok(keys) if !keys.flags(0).is_key() => {
            Err(ReplyError::fixed("ERR The command has no key arguments"))
        }
        // A count that does not fit is no error here: the command needs no keys.
        Ok(keys @ (Keys::Counted { .. } | Keys::CountedPairs { .. })) => {
            Ok(keys.with_flags(words).unwrap_or_default())
        }
        Ok(keys) => keys.with_flags(words),
        Err(error) if error.text().starts_with(b"ERR wrong number") => {
            Err(ReplyError::fixed("ERR Invalid number of arguments specified for command"))
        }
        Err(_) => Err(ReplyError::fixed("ERR Invalid command specified")),
    }
}

fn command_info(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let words = real_words(node, argv);
    let argv: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    LocalOutcome::Reply(info_in(&all_here(node), &argv))
}

fn info_in(all: &[Facts], argv: &[&[u8]]) -> Reply<'static> {
    let about = |name: &String| described(all, name).map_or(Reply::Nil, |facts| entry(all, &facts));
    Reply::Array(names(all, argv).iter().map(about).collect())
}

fn command_list(_: &mut Session, node: &mut Context<'_>, argv: &[&[u8]]) -> LocalOutcome {
    let filter = match argv {
        [_, _] => Ok(Filter::None),
        [_, _, by, kind, value] if by.eq_ignore_ascii_case(b"FILTERBY") => filter(kind, value),
        _ => Err(ReplyError::SYNTAX),
    };
    let listed = filter.map(|filter| {
        let all = all_here(node);
        let mut names = top_level(&all);
        names.extend(all.iter().map(|facts| facts.name.clone()));
        names.sort_unstable();
        names.dedup();
        names.retain(|name| filter.lets_through(&all, name));
        Reply::Array(names.into_iter().map(Reply::bulk_owned).collect())
    });
    listed.into()
}

/// FILTERBY of COMMAND LIST.
enum Filter {
    None,
    /// There are no modules.
    Module,
    /// None if there is no such category.
    Category(Option<Categories>),
    /// In lower case.
    Pattern(Vec<u8>),
}

fn filter(kind: &[u8], value: &[u8]) -> Result<Filter, ReplyError> {
    let value = value.to_ascii_lowercase();
    match kind.to_ascii_uppercase().as_slice() {
        b"MODULE" => Ok(Filter::Module),
        b"ACLCAT" => Ok(Filter::Category(Categories::named(&value))),
        b"PATTERN" => glob::check(&value).map(|()| Filter::Pattern(value)),
        _ => Err(ReplyError::SYNTAX),
    }
}

impl Filter {
    fn lets_through(&self, all: &[Facts], name: &str) -> bool {
        match self {
            Self::None => true,
            Self::Module => false,
            Self::Category(category) => category.is_some_and(|category| {
                described(all, name)
                    .is_some_and(|facts| facts.spec.acl_categories().intersects(category))
            }),
            Self::Pattern(pattern) => glob::matches(pattern, name.as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names are looked up in the list that the call made, and nowhere else: none of them makes it anew.
    #[test]
    fn names_are_looked_up_in_one_list() {
        let all = all();
        assert!(all.is_sorted_by(|one, other| one.name < other.name), "names are searched for");
        let some: Vec<Facts> = all.into_iter().filter(|facts| facts.name != "get").collect();
        let argv: [&[u8]; 6] = [b"COMMAND", b"INFO", b"get", b"SET", b"client", b"set"];
        let Reply::Array(infos) = info_in(&some, &argv) else { panic!("it is an array") };
        let name = |info: &Reply<'static>| match info {
            Reply::Array(entry) => entry.first().cloned().unwrap_or(Reply::Nil),
            other => other.clone(),
        };
        let word = |word: &'static str| Reply::bulk(word.as_bytes());
        let expected = [Reply::Nil, word("set"), word("client"), word("set")];
        assert_eq!(infos.iter().map(name).collect::<Vec<_>>(), expected);
        let Reply::Map(docs) = docs_in(&some, &argv) else { panic!("it is a map") };
        assert_eq!(
            docs.iter().map(|(name, _)| name).collect::<Vec<_>>(),
            expected[1..].iter().collect::<Vec<_>>()
        );
    }
}
