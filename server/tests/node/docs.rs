//! docs/commands.md is made from the two command tables and the differences below, docs/configuration.md from the table of settings; a page
//! that says something else fails here. `UPDATE_GOLDENFILES=1 cargo test --test node docs::` regenerates them.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use steadfast_core::commands::{self, Arity, CommandSpec, Docs, Group};
use steadfast_core::settings::Settings;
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

All times are log time, which follows the leader's wall clock at a bounded rate. Reads and writes can also answer
`CLUSTERDOWN`, `TRYAGAIN`, `LOADING` or `UNKNOWN`: see [consistency.md](consistency.md). Commands of Redis 7.4 that are not there, and why,
are at the end; they answer `ERR unknown command` or `ERR unknown subcommand`.
";

/// Commands of Redis 7.4 that are not there, and why. `core/tests/machine/differential.rs` has Redis tell whether one is missing.
const NOT_THERE: &[(&[&str], &str)] = &[
    (
        &[
            "CLUSTER ADDSLOTS",
            "CLUSTER ADDSLOTSRANGE",
            "CLUSTER DELSLOTS",
            "CLUSTER DELSLOTSRANGE",
            "CLUSTER FLUSHSLOTS",
            "CLUSTER SETSLOT",
        ],
        "every node serves all slots, always",
    ),
    (
        &[
            "CLUSTER BUMPEPOCH",
            "CLUSTER FAILOVER",
            "CLUSTER FORGET",
            "CLUSTER MEET",
            "CLUSTER REPLICATE",
            "CLUSTER RESET",
            "CLUSTER SET-CONFIG-EPOCH",
        ],
        "nodes join, leave and lead by `steadfast cluster` or `RAFT`, which a quorum has to agree to",
    ),
    (
        &[
            "CLUSTER COUNT-FAILURE-REPORTS",
            "CLUSTER LINKS",
            "CLUSTER MYSHARDID",
            "CLUSTER REPLICAS",
            "CLUSTER SAVECONFIG",
            "CLUSTER SLAVES",
        ],
        "are about the bus between Redis's nodes; `CLUSTER SHARDS` and `INFO raft` tell of these",
    ),
    (
        &["MIGRATE"],
        "would take keys off this server without its log; `DUMP` and `RESTORE`, or `steadfast export`, copy them",
    ),
    (
        &["MODULE LOAD", "MODULE LOADEX", "MODULE UNLOAD"],
        "foreign code could differ from node to node; there are functions",
    ),
    (&["RESTORE-ASKING"], "is said by Redis's nodes to each other while slots move"),
];

/// How a command differs from Redis 7.4, beyond what the page says of all of them.
const DIFFERENCES: &[(&str, &str)] = &[
    ("CL.THROTTLE", "is of the module redis-cell"),
    (
        "CLIENT|CONSISTENCY",
        "is of this server: STALE reads see what the asked node has applied, and ask nobody; RESET goes back to LINEARIZABLE",
    ),
    ("CLIENT|HELP", "of this server's subcommands"),
    (
        "CLIENT|ID",
        "ids are told apart in the whole cluster: those of node 1 begin with 1, those of others are larger",
    ),
    ("CLIENT|INFO", "`fd` and `argv-mem` are 0"),
    ("CLIENT|LIST", "lists the clients of this node"),
    ("CLIENT|KILL", "ends connections to this node"),
    ("CLIENT|NO-TOUCH", "there is no access time to touch: it has no effect"),
    (
        "CLIENT|PAUSE",
        "holds up the clients of this node: those of others go on, and keys expire; to stop a cluster say it to each node. WRITE holds \
         back what goes through the log, but for subscriptions; CLIENT UNPAUSE is never held up",
    ),
    ("CLIENT|REPLY", "not inside MULTI"),
    (
        "CLIENT|TRACKING",
        "not inside MULTI; REDIRECT to a connection of the same node only; SWAPDB makes all keys old, too (consistency.md)",
    ),
    ("CLUSTER|COUNTKEYSINSLOT", "counts what the asked node has applied, in database 0"),
    ("CLUSTER|GETKEYSINSLOT", "tells what the asked node has applied, in database 0"),
    ("COMMAND|DOCS", "arguments are words of the syntax, without types"),
    (
        "COMMAND|INFO",
        "has no tips; key specifications say of all that writes that it reads and updates",
    ),
    (
        "CONFIG|GET",
        "knows the parameters of this server only; of those that all nodes share it tells what the asked node has applied",
    ),
    ("CONFIG|RESETSTAT", "resets the counters of this node only"),
    (
        "CONFIG|SET",
        "`notify-keyspace-events` and `script-instructions-max` are part of the state: they go through the log, hold on all nodes, and \
         survive restarts; anything else changes this node only, until it ends",
    ),
    ("DELIFEQ", "is of Valkey 9.0"),
    ("EVAL", SCRIPTS),
    ("EVALSHA", SCRIPTS),
    ("EVALSHA_RO", RO_SCRIPTS),
    ("EVAL_RO", RO_SCRIPTS),
    ("FCALL", FUNCTIONS),
    ("FCALL_RO", FUNCTIONS),
    ("FUNCTION|DUMP", "compresses nothing"),
    ("FUNCTION|FLUSH", "SYNC and ASYNC are the same"),
    (
        "FUNCTION|KILL",
        "stops only a read-only function that runs on this node outside the log; answers UNKILLABLE for any other, even before its first write",
    ),
    ("FUNCTION|LIST", "libraries come in the order of their names"),
    (
        "FUNCTION|LOAD",
        "is stopped by a tenth of a script's budget of instructions, instead of after 500 ms; libraries take 64 MiB at most; two functions \
         of one library whose names differ by case alone are refused",
    ),
    ("FUNCTION|RESTORE", "has the budget of FUNCTION LOAD for all libraries together"),
    ("SCRIPT|DEBUG", "there is no debugger: YES and SYNC are refused"),
    (
        "SCRIPT|KILL",
        "stops only a read-only script that runs on this node outside the log; answers UNKILLABLE for any other, even before its first write",
    ),
    ("BGREWRITEAOF", "is BGSAVE: the log is cut short behind each snapshot"),
    (
        "BGSAVE",
        "never needed for durability: the log holds what was acknowledged; saves this node only",
    ),
    ("FENCE", "is of this server (locks.md)"),
    ("FENCED", "is of this server (locks.md)"),
    ("FLUSHALL", "SYNC and ASYNC are the same"),
    ("FLUSHDB", "SYNC and ASYNC are the same"),
    ("HELLO", "not inside MULTI"),
    ("AUTH", "not inside MULTI"),
    ("HRANDFIELD", REPEATED),
    ("HSCAN", "a large hash is in another order, which is the same on every node"),
    ("INFO", "is of this node; has a section and fields of this server (watching.md)"),
    (
        "DEBUG",
        "has ERROR, HELP, LOG, OBJECT, PROTOCOL and SLEEP; RELOAD, DICT-RESIZING, PAUSE-CRON, QUICKLIST-PACKED-THRESHOLD and \
         SET-ACTIVE-EXPIRE have no effect",
    ),
    ("LATENCY|DOCTOR", EVENTS),
    ("LATENCY|GRAPH", EVENTS),
    ("LATENCY|HISTORY", EVENTS),
    ("LATENCY|LATEST", EVENTS),
    ("LOLWUT", "tells the version only"),
    ("MEMORY|MALLOC-STATS", "tells nothing, as Redis with the C library's allocator"),
    (
        "MEMORY|USAGE",
        "tells what the state counts for the key, which is the same on every node; nothing is sampled",
    ),
    (
        "MONITOR",
        "shows the commands of this node's clients; said again it answers OK (watching.md)",
    ),
    ("SLOWLOG|GET", "is of this node's clients; what scripts call is not in it by itself"),
    ("KEYS", "in another order"),
    (
        "OBJECT|ENCODING",
        "has the names of Redis 7.4; that of a string follows from its bytes alone, also after APPEND and SETRANGE",
    ),
    ("OBJECT|FREQ", USES),
    ("OBJECT|IDLETIME", USES),
    ("OBJECT|REFCOUNT", "is 1"),
    ("PING", "inside MULTI it answers a subscriber as everybody"),
    ("PSUBSCRIBE", SUBSCRIPTIONS),
    ("PUBLISH", "counts the receivers in the whole cluster"),
    ("PUBSUB|CHANNELS", WHOLE_CLUSTER),
    ("PUBSUB|NUMPAT", WHOLE_CLUSTER),
    ("PUBSUB|NUMSUB", WHOLE_CLUSTER),
    ("PUBSUB|SHARDCHANNELS", WHOLE_CLUSTER),
    ("PUBSUB|SHARDNUMSUB", WHOLE_CLUSTER),
    ("SPUBLISH", "as PUBLISH; every node serves every shard channel"),
    ("SSUBSCRIBE", "every node serves every shard channel"),
    ("SUBSCRIBE", SUBSCRIPTIONS),
    ("SCAN", "in another order, which is the same on every node"),
    (
        "SCRIPT|EXISTS",
        "answers 0 for a script that came by EVAL_RO alone and is not flagged `no-writes`, because EVALSHA cannot run it",
    ),
    ("SCRIPT|FLUSH", "SYNC and ASYNC are the same"),
    (
        "SCRIPT|LOAD",
        "the cache is part of the state: loaded once, a script is known to every node and survives restarts",
    ),
    ("RAFT|ADD", MEMBERS),
    ("RAFT|PROMOTE", MEMBERS),
    ("RAFT|REMOVE", MEMBERS),
    ("RAFT|STEPDOWN", OWN),
    ("RAFT|TRANSFER", OWN),
    (
        "SAVE",
        "never needed for durability; saves this node only, and holds up only the connection that asks",
    ),
    (
        "ROLE",
        "the offset is the applied index; at `--sentinel-port` it says `sentinel`; every node is a master by default (discovery.md)",
    ),
    (
        "SHUTDOWN",
        "SAVE, NOSAVE, NOW and FORCE are the same: every acknowledged write is in the log",
    ),
    ("SET", "IFEQ, IFNE, IFDEQ and IFDNE are of Redis 8.4"),
    ("SRANDMEMBER", REPEATED),
    ("SSCAN", "a large set is in another order, which is the same on every node"),
    ("TIME", "is log time; answered also without a quorum"),
    ("TOUCH", "there is no access time to touch: it counts keys"),
    ("UNLINK", "is DEL"),
    (
        "WAIT",
        "on any node; counts the other nodes that have it on disk, by what the leader knows; inside MULTI by what this node knows",
    ),
    ("WAITAOF", "as WAIT, and syncs the log of a node that answers before it does so"),
    ("XADD", ROUGHLY),
    (
        "XINFO|STREAM",
        "`radix-tree-keys` counts hundreds of entries, whatever they take; `radix-tree-nodes` is one more",
    ),
    ("XTRIM", ROUGHLY),
    ("ZRANDMEMBER", "a count below -1048576 is refused"),
    ("ZSCAN", "in another order, which is the same on every node"),
];

const ROUGHLY: &str = "`~` takes whole hundreds of entries off, whatever these take in memory";

const USES: &str = "tells what the asked node knows of the key's uses";

const EVENTS: &str = "knows events of this server (watching.md)";

const REPEATED: &str = "a negative count is not below -1048576";

const OWN: &str =
    "is of this server; `steadfast cluster` finds the leader and waits until another leads";

const MEMBERS: &str = "is of this server; answers OK if it is so, or else a ticket; `steadfast cluster` finds the leader and waits until \
    it is done";

const SUBSCRIPTIONS: &str =
    "goes through the log; at `--sentinel-port` to events of the sentinel (`+switch-master`)";

const WHOLE_CLUSTER: &str = "of the whole cluster";

const SCRIPTS: &str = "is stopped by a budget of instructions and memory, and then writes nothing, instead of by time; of the node's \
    commands only SELECT, INFO, LASTSAVE and WAIT can be called, with replies that are equal on every replica (docs/consistency.md); \
    settings of `cjson` \
    last as long as the script; `cjson` nests 1,000 deep when it encodes and 3,000 when it decodes, whatever is set; \
    `redis.set_repl` has no effect; `os.clock` counts instructions";

const RO_SCRIPTS: &str = "runs on the node that was asked, which caches the script for itself (docs/consistency.md); for the rest as EVAL";

const FUNCTIONS: &str = "the library's code runs anew for each call, so that its local variables are as they were when it was loaded: what a \
    function is to remember belongs into keys; for the rest as EVAL";

/// One row's facts.
struct Row {
    group: Group,
    name: &'static str,
    arity: Arity,
    runs: &'static str,
    docs: Docs,
}

fn row<H>(group: Group, spec: &CommandSpec<H>, runs: &'static str) -> Row {
    Row { group, name: spec.name, arity: spec.arity, runs, docs: spec.docs }
}

/// Both tables, in their order.
fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for family in commands::FAMILIES {
        rows.extend(family.commands.iter().map(|spec| {
            let runs =
                if spec.is_write() && !spec.name.ends_with("_RO") { "write" } else { "read" };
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
        page += "| Command | Arguments | Arity | Since | Runs as | What it does | Differs from Redis 7.4 |\n";
        page += "|---|---|---|---|---|---|---|\n";
        let mut own: Vec<&Row> = rows.iter().filter(|row| row.group == group).collect();
        own.sort_by_key(|row| row.name);
        shown += own.len();
        for row in own {
            let arity = match row.arity {
                Arity::Exactly(count) => count.to_string(),
                Arity::AtLeast(count) => format!("-{count}"),
            };
            let syntax = match row.docs.syntax {
                "" => String::new(),
                syntax => format!("`{}`", syntax.replace('|', "\\|")),
            };
            let (name, docs) = (row.name.replace('|', " "), row.docs);
            let differs =
                DIFFERENCES.iter().find(|(name, _)| *name == row.name).map_or("", |(_, how)| how);
            writeln!(
                page,
                "| {name} | {syntax} | {arity} | {} | {} | {} | {differs} |",
                docs.since, row.runs, docs.summary
            )
            .expect("a string takes everything");
        }
    }
    assert_eq!(shown, rows.len(), "a group has no place on the page");
    page += "\n## Not there\n\n| Command of Redis 7.4 | Why |\n|---|---|\n";
    for (names, why) in NOT_THERE {
        let is_there = |name: &&str| rows.iter().any(|row| row.name.replace('|', " ") == *name);
        assert!(!names.iter().any(is_there), "{names:?}: one is there");
        writeln!(page, "| {} | {why} |", names.join(", ")).expect("a string takes everything");
    }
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
replicated state: `CONFIG SET` on any node changes it on every one, and it survives restarts.
";

/// A title, the head of a table, and what belongs there.
type Section = (&'static str, &'static str, fn(Effect) -> bool);

fn settings_page() -> String {
    let (config, shared) = (Config::default(), Settings::default());
    let mut page = SETTINGS_HEAD.to_owned();
    let sections: [Section; 3] = [
        ("Settings", "| Setting | Value | Default | While it runs | What it does |", |effect| {
            !matches!(effect, Effect::Idle(_) | Effect::Fixed(_) | Effect::Refused(_))
        }),
        (
            "Accepted, and without effect",
            "| Setting of Redis | Value | It is | `CONFIG GET` tells | Why |",
            |effect| matches!(effect, Effect::Idle(_) | Effect::Fixed(_)),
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
                Effect::Fixed(_) => "what it is",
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
    let mut names: Vec<&str> = rows().iter().map(|row| row.name).collect();
    names.sort_unstable();
    let twice = names.windows(2).find(|pair| pair[0] == pair[1]);
    assert_eq!(twice, None);
}

/// Differences are of commands that there are, one text a command.
#[test]
fn differences_are_of_commands() {
    let rows = rows();
    for (at, (name, _)) in DIFFERENCES.iter().enumerate() {
        assert!(rows.iter().any(|row| row.name == *name), "{name} is in no table");
        assert!(!DIFFERENCES[..at].iter().any(|(other, _)| other == name), "{name} has two texts");
    }
}
