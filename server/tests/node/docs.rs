//! docs/commands.md is made from the two command tables and the notes below, docs/configuration.md from the table of settings; a page
//! that says something else fails here. `UPDATE_GOLDENFILES=1 cargo test --test node docs::` regenerates them.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use steadfast_core::commands;
use steadfast_core::spec::{Arity, CommandSpec, Group};
use steadfast_core::state::settings::Settings;
use steadfast_server::commands::{self as local, LocalHandler};
use steadfast_server::config::{Config, Effect, directives};

const HEAD: &str = "\
# Commands

Made from the command tables; `server/tests/node/docs.rs` says how. \"Arguments\" is all that is supported. Arity counts the command's
name; `-N` means N or more. \"Since\" is the Redis release whose form it is.

What runs a command: a **read** is answered by the node that was asked, from state that a quorum confirmed
after the read came, or the leader under its lease.
A **write** goes through the log and is applied on every node. **Node** commands are about the connection or the node that was
asked, never enter the log and can't be called from scripts, but for SELECT.

TTLs count in log time; dates and `TIME` are the cluster's wall time, which follows the clocks of a majority.
Reads and writes can also answer `CLUSTERDOWN`, `TRYAGAIN`, `LOADING` or `UNKNOWN`: see [consistency.md](consistency.md).
[differences-from-redis.md](differences-from-redis.md) lists how commands differ from Redis 7.4, and which are missing.
";

/// Notes on commands and options that are not from Redis 7.4.
const NOTES: &[(&str, &str)] = &[
    ("CL.THROTTLE", "is of the module redis-cell"),
    (
        "CLIENT|CONSISTENCY",
        "is of this server: STALE reads see what the asked node has applied, and ask nobody; RESET goes back to LINEARIZABLE",
    ),
    ("DELIFEQ", "is of Valkey 9.0"),
    ("FENCE", "is of this server (locks.md)"),
    ("FENCED", "is of this server (locks.md)"),
    ("FENCEFLOOR", "is of this server (locks.md)"),
    ("RAFT|ADD", MEMBERS),
    ("RAFT|PROMOTE", MEMBERS),
    ("RAFT|REMOVE", MEMBERS),
    ("RAFT|STEPDOWN", OWN),
    ("RAFT|TRANSFER", OWN),
    ("SET", "IFEQ, IFNE, IFDEQ and IFDNE are of Redis 8.4"),
];

const OWN: &str =
    "is of this server; `steadfast cluster` finds the leader and waits until another leads";

const MEMBERS: &str = "is of this server; answers OK if it is so, or else a ticket; `steadfast cluster` finds the leader and waits until \
    it is done";

/// One row's facts.
struct Row {
    group: Group,
    runs: &'static str,
    spec: CommandSpec<()>,
}

fn row<H>(group: Group, spec: &CommandSpec<H>, runs: &'static str) -> Row {
    Row { group, runs, spec: spec.with_handler(()) }
}

/// Both tables, in their order.
fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for family in commands::FAMILIES {
        rows.extend(family.commands.iter().map(|spec| {
            let runs = if spec.handler.is_write() && !spec.name.ends_with("_RO") {
                "write"
            } else {
                "read"
            };
            row(family.group, spec, runs)
        }));
    }
    for family in local::FAMILIES {
        let own = family.commands.iter();
        rows.extend(own.map(|spec: &CommandSpec<LocalHandler>| {
            let runs = match spec.handler {
                LocalHandler::Exec => "write",
                LocalHandler::Watch => "read",
                _ => "node",
            };
            row(family.group, spec, runs)
        }));
    }
    rows
}

fn page() -> String {
    let groups = [
        (Group::String, "Strings"),
        (Group::Hash, "Hashes"),
        (Group::List, "Lists"),
        (Group::Set, "Sets"),
        (Group::SortedSet, "Sorted sets"),
        (Group::Stream, "Streams"),
        (Group::Geo, "Places"),
        (Group::Bitmap, "Bits of strings"),
        (Group::HyperLogLog, "HyperLogLog"),
        (Group::Generic, "Keys"),
        (Group::PubSub, "Publish and subscribe"),
        (Group::Scripting, "Scripts"),
        (Group::Transactions, "Transactions"),
        (Group::Connection, "Connections"),
        (Group::Server, "Server"),
        (Group::Cluster, "Cluster"),
        (Group::Sentinel, "Sentinel"),
    ];
    let (rows, mut page) = (rows(), HEAD.to_owned());
    let mut shown = 0;
    for (group, title) in groups {
        page += &["\n## ", title, "\n\n"].concat();
        page += "| Command | Arguments | Arity | Since | Runs as | What it does | Note |\n";
        page += "|---|---|---|---|---|---|---|\n";
        let mut own: Vec<&Row> = rows.iter().filter(|row| row.group == group).collect();
        own.sort_by_key(|row| row.spec.name);
        shown += own.len();
        for row in own {
            let arity = match row.spec.arity {
                Arity::Exactly(count) => count.to_string(),
                Arity::AtLeast(count) => format!("-{count}"),
            };
            let syntax = match row.spec.syntax {
                "" => String::new(),
                syntax => format!("`{}`", syntax.replace('|', "\\|")),
            };
            let (name, spec) = (row.spec.name.replace('|', " "), row.spec);
            let note =
                NOTES.iter().find(|(name, _)| *name == row.spec.name).map_or("", |(_, how)| how);
            writeln!(
                page,
                "| {name} | {syntax} | {arity} | {} | {} | {} | {note} |",
                spec.since, row.runs, spec.summary
            )
            .expect("a string takes everything");
        }
    }
    assert_eq!(shown, rows.len(), "a group has no place on the page");
    page
}

const SETTINGS_HEAD: &str = "\
# Configuration

Made from the table of settings (`server/src/config`). A node takes them from a file in the form of redis.conf, named first, and from its
command line; what is said later holds:

    steadfast server /etc/redis.conf --port 6380 --save 900 1 --save 300 10

A flag and its values may be one argument (`\"--save 900 1\"`). `include` takes wildcards, and `-` reads standard input. Relative paths start
in `dir`, as in Redis; a file to read that is not there is looked for in the working directory.

Flags in the environment's `STEADFAST_SETTINGS` hold where neither says anything: the image has some there (docs/operating.md).

Values are Redis's: `yes` and `no`, and amounts of memory such as `256mb`. `CONFIG GET` tells what holds. `CONFIG SET` changes what is
marked with **yes**, until the node ends or `CONFIG REWRITE` writes it into the file. What is marked with **all nodes** is a part of the
replicated state: `CONFIG SET` on any node changes it on every one. [passwords-and-settings.md](passwords-and-settings.md) says when a start
overrides it.
";

/// A title, the head of a table, and what belongs there.
type Section = (&'static str, &'static str, fn(Effect) -> bool);

fn settings_page() -> String {
    let (config, shared) = (Config::default(), Settings::default());
    let mut page = SETTINGS_HEAD.to_owned();
    let sections: [Section; 3] = [
        ("Settings", "| Setting | Value | Default | While it runs | What it does |", |effect| {
            !matches!(effect, Effect::Idle(_) | Effect::Refused(_))
        }),
        (
            "Accepted, and without effect",
            "| Setting of Redis | Value | It is | `CONFIG GET` tells | Why |",
            |effect| matches!(effect, Effect::Idle(_)),
        ),
        ("Refused", "| Setting of Redis | Value | But for | | Why |", |effect| {
            matches!(effect, Effect::Refused(_))
        }),
    ];
    for (title, head, belongs) in sections {
        write!(page, "\n## {title}\n\n{head}\n|---|---|---|---|---|\n")
            .expect("a string takes everything");
        let mut own: Vec<_> = directives().filter(|it| belongs(it.effect)).collect();
        own.sort_by_key(|directive| directive.name);
        for directive in own {
            let names: Vec<_> = directive.names().collect();
            let value = config.matching(&shared, &[directive.name.as_bytes()]);
            let value = value.first().map(|(_, value)| &**value).filter(|value| !value.is_empty());
            let value = value.map(|value| format!("`{value}`")).unwrap_or_default();
            let changes = match directive.effect {
                Effect::Live(_) => "**yes**",
                Effect::Shared => "**yes**, all nodes",
                Effect::Idle(_) => "what was set",
                Effect::Start(_) | Effect::Lines(_) | Effect::Refused(_) => "",
            };
            let form = directive.form.readable().replace('|', "\\|");
            writeln!(
                page,
                "| {} | `{form}` | {value} | {changes} | {} |",
                names.join(", "),
                directive.about
            )
            .expect("a string takes everything");
        }
    }
    page
}

/// A page is what it is made from.
fn agree(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(&path, page).expect("the repository is writable");
    }
    let file = fs::read_to_string(path).expect("the page is part of the repository");
    for (line, (ours, theirs)) in file.lines().zip(page.lines()).enumerate() {
        assert_eq!(ours, theirs, "line {}: UPDATE_GOLDENFILES=1 writes the page anew", line + 1);
    }
    assert_eq!(file.len(), page.len());
}

/// The pages are what the tables say.
#[test]
fn pages_say_what_the_tables_say() {
    agree("commands.md", &page());
    agree("configuration.md", &settings_page());
}

/// No command stands in the tables twice.
#[test]
fn names_are_given_once() {
    let mut names: Vec<&str> = rows().iter().map(|row| row.spec.name).collect();
    names.sort_unstable();
    let twice = names.windows(2).find(|pair| pair[0] == pair[1]);
    assert_eq!(twice, None);
}

/// Notes are about commands that exist, one text a command.
#[test]
fn notes_are_about_commands() {
    let rows = rows();
    for (at, (name, _)) in NOTES.iter().enumerate() {
        assert!(rows.iter().any(|row| row.spec.name == *name), "{name} is in no table");
        assert!(!NOTES[..at].iter().any(|(other, _)| other == name), "{name} has two texts");
    }
}

/// A command that the page of differences lists as missing does not exist.
#[test]
fn missing_commands_are_missing() {
    let page = include_str!("../../../docs/differences-from-redis.md");
    let (_, section) = page.split_once("## Missing commands").expect("the page has this section");
    let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let missing: Vec<&str> = cells.flat_map(|names| names.split(", ")).collect();
    assert!(missing.contains(&"MODULE LOAD"), "{missing:?}");
    for row in rows() {
        assert!(!missing.contains(&&*row.spec.name.replace('|', " ")), "{} exists", row.spec.name);
    }
}
