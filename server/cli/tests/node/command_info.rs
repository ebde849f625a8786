//! The key and routing metadata in `COMMAND` replies. Cluster clients, proxies and ACL tools depend
//! on it.

use std::collections::BTreeMap;
use steadfast_server::commands::FAMILIES;

use steadfast_core::base::reply::Reply;
use steadfast_core::spec::Flags;

use crate::harness::{Client, TempDir, format_reply, query};
use crate::reference::{Redis, Server, test_on_node_and_redis};

test_on_node_and_redis!(
    key_flags_follow_the_arguments,
    tips_describe_routing,
    docs_have_argument_trees
);

/// Command flags that describe server internals and therefore differ from Redis
/// (docs/differences-from-redis.md).
const INTERNAL_FLAGS: [&str; 7] = [
    "loading",
    "stale",
    "no_multi",
    "allow_busy",
    "no_async_loading",
    "skip_monitor",
    "skip_slowlog",
];

fn key_flags_follow_the_arguments(server: Server) {
    server.run("", |connect| {
        let mut client = connect();
        for (call, expected) in [
            ("SET k v", "[[k [OW update]]]"),
            ("SET k get", "[[k [OW update]]]"),
            ("SET k v NX GET", "[[k [RW access update]]]"),
            ("BITFIELD k GET u8 0", "[[k [RO access]]]"),
            ("BITFIELD k INCRBY u8 0 1", "[[k [RW access update]]]"),
            ("MSET a 1 b 2", "[[a [OW update]] [b [OW update]]]"),
            ("DEL a", "[[a [RM delete]]]"),
            ("STRLEN a", "[[a [RO]]]"),
            ("LMOVE a b LEFT RIGHT", "[[a [RW access delete]] [b [RW insert]]]"),
            ("BITOP OR a b c", "[[a [OW update]] [b [RO access]] [c [RO access]]]"),
            ("LMPOP 1 a LEFT", "[[a [RW access delete]]]"),
            ("EVAL_RO x 1 a", "[[a [RO access]]]"),
            ("SPUBLISH a b", "-ERR The command has no key arguments"),
        ] {
            let reply = query(&mut client, &format!("COMMAND GETKEYSANDFLAGS {call}"));
            assert_eq!(reply, expected, "{call}");
        }
    });
}

fn tips_describe_routing(server: Server) {
    server.run("", |connect| {
        let all = descriptions(&mut connect());
        for (name, tips) in [
            ("get", ""),
            ("dbsize", "request_policy:all_shards response_policy:agg_sum"),
            ("mset", "request_policy:multi_shard response_policy:all_succeeded"),
            ("script|load", "request_policy:all_nodes response_policy:all_succeeded"),
            ("ttl", "nondeterministic_output"),
        ] {
            assert_eq!(all[name].tips.join(" "), tips, "{name}");
        }
    });
}

/// A command that only deletes or overwrites a key needs no permission to read it.
#[test]
fn write_permission_is_enough_to_replace_or_delete() {
    Server::Node.run("", |connect| {
        let mut client = connect();
        assert_eq!(query(&mut client, "ACL SETUSER writer on nopass +@all %W~*"), "OK");
        for call in ["MSETEX 1 k v", "DELEX k", "DELEX k IFEQ v", "DELIFEQ k v", "SET k v"] {
            assert_eq!(query(&mut client, &format!("ACL DRYRUN writer {call}")), "OK", "{call}");
        }
        let denied = query(&mut client, "ACL DRYRUN writer SET k v GET");
        assert!(denied.contains("no permissions to access the 'k' key"), "{denied}");
    });
}

/// Compares each command with the first reference server that implements it. The command's ACL
/// categories and key flags must also match Redis 8.8.
#[test]
#[ignore = "needs a real Redis"]
fn command_metadata_matches_redis() {
    let steadfast = Server::Node.run("", |connect| descriptions(&mut connect()));
    let references =
        ["STEADFAST_REDIS", "STEADFAST_REDIS_8_8", "STEADFAST_VALKEY_9_1"].map(|variable| {
            let dir = TempDir::new();
            let server = Redis::start(variable, &dir, &[]);
            descriptions(&mut server.client())
        });
    let mut compared = [0; 3];
    for (name, description) in &steadfast {
        if let Some(index) = references.iter().position(|all| all.contains_key(name)) {
            assert_eq!(*description, references[index][name], "{name}");
            compared[index] += 1;
        }
        if let Some(newer) = references[1].get(name) {
            assert_eq!(
                (&description.categories, &description.key_flags),
                (&newer.categories, &newer.key_flags),
                "{name} in Redis 8.8"
            );
        }
    }
    assert!(compared[0] > 300 && !compared.contains(&0), "{compared:?}");
}

fn docs_have_argument_trees(server: Server) {
    let all = server.run("", |connect| argument_trees(&mut connect()));
    for (name, tree) in [
        ("rename", "(key 0) (key 1)"),
        ("mset", "(block [multiple] (key 0) (string))"),
        ("client|pause", "(integer) (oneof [optional] (pure-token WRITE) (pure-token ALL))"),
        ("httl", "(key 0) (block FIELDS (integer) (string [multiple]))"),
        (
            "bitfield_ro",
            "(key 0) (block GET [optional multiple multiple_token] (string) (integer))",
        ),
    ] {
        assert_eq!(all[name], tree, "{name}");
    }
}

/// The arguments of each command must be those of Redis 7.4 or those of Redis 8.8.
#[test]
#[ignore = "needs a real Redis"]
fn argument_trees_match_redis() {
    // Steadfast documents fewer options of these commands, or more details.
    let expected =
        ["debug", "failover", "hotkeys|start", "pfdebug", "replconf", "shutdown", "xadd"];
    let steadfast = Server::Node.run("", |connect| argument_trees(&mut connect()));
    let references = ["STEADFAST_REDIS", "STEADFAST_REDIS_8_8"]
        .map(|variable| argument_trees(&mut Redis::start(variable, &TempDir::new(), &[]).client()));
    let mut differing = BTreeMap::new();
    for (name, tree) in &steadfast {
        let trees: Vec<_> = references.iter().filter_map(|all| all.get(name)).collect();
        if !trees.is_empty() && !trees.contains(&tree) {
            differing.insert(name.as_str(), (tree, trees));
        }
    }
    assert!(differing.keys().eq(&expected), "{differing:#?}");
}

/// Returns the arguments in `COMMAND DOCS` of every command and subcommand, by name.
fn argument_trees(client: &mut Client) -> BTreeMap<String, String> {
    let reply = client.call(&["COMMAND", "DOCS"]).expect("connection is open");
    let commands = elements(&reply).chunks(2);
    let subcommands = commands.clone().filter_map(|pair| field(&pair[1], "subcommands"));
    let all = commands.chain(subcommands.flat_map(|map| elements(map).chunks(2)));
    all.map(|pair| (format_reply(&pair[0]), format_arguments(&pair[1]).join(" "))).collect()
}

/// Formats the arguments of a command, a block or a choice, without their names.
fn format_arguments(parent: &Reply<'_>) -> Vec<String> {
    let format = |argument: &Reply<'_>| {
        let names = ["type", "key_spec_index", "token", "flags"].into_iter();
        let own = names.filter_map(|name| field(argument, name)).map(format_reply);
        format!("({})", own.chain(format_arguments(argument)).collect::<Vec<_>>().join(" "))
    };
    field(parent, "arguments").into_iter().flat_map(elements).map(format).collect()
}

fn field<'a>(map: &'a Reply<'a>, name: &str) -> Option<&'a Reply<'a>> {
    elements(map).chunks(2).find(|pair| format_reply(&pair[0]) == name).map(|pair| &pair[1])
}

/// Returns whether `name` is a node-local command without a script version. Scripts cannot call
/// such a command, even if Redis allows it.
fn is_always_noscript(name: &str) -> bool {
    let local = FAMILIES.iter().flat_map(|family| family.commands);
    let mut matching = local.filter(|spec| spec.name.eq_ignore_ascii_case(name));
    matching.any(|spec| !spec.flags.contains(Flags::IN_SCRIPTS))
}

#[derive(Debug, PartialEq, Eq)]
struct Description {
    /// Arity, first key, last key and step.
    numbers: Vec<String>,
    flags: Vec<String>,
    categories: Vec<String>,
    tips: Vec<String>,
    key_specs: Vec<String>,
    key_flags: Vec<String>,
}

/// Returns the description of every command and subcommand, by name.
fn descriptions(client: &mut Client) -> BTreeMap<String, Description> {
    let reply = client.call(&["COMMAND"]).expect("connection is open");
    let commands = elements(&reply).iter();
    let subcommands = commands.clone().flat_map(|command| elements(&elements(command)[9]));
    commands.chain(subcommands).map(|command| describe(elements(command))).collect()
}

fn describe(fields: &[Reply<'_>]) -> (String, Description) {
    let sorted = |index: usize| {
        let mut names: Vec<String> = elements(&fields[index]).iter().map(format_reply).collect();
        names.sort();
        names
    };
    let without_notes = |spec: &Reply<'_>| {
        let pairs = elements(spec).chunks(2).filter(|pair| format_reply(&pair[0]) != "notes");
        pairs.flatten().map(format_reply).collect::<Vec<_>>().join(" ")
    };
    let name = format_reply(&fields[0]);
    let is_compared = |flag: &String| {
        !(INTERNAL_FLAGS.contains(&&**flag) || flag == "noscript" && is_always_noscript(&name))
    };
    let key_flags = |spec: &Reply<'_>| {
        format_reply(field(spec, "flags").expect("a key specification has flags"))
    };
    let description = Description {
        numbers: [1, 3, 4, 5].iter().map(|index| format_reply(&fields[*index])).collect(),
        flags: sorted(2).into_iter().filter(is_compared).collect(),
        categories: sorted(6),
        tips: sorted(7),
        key_specs: elements(&fields[8]).iter().map(without_notes).collect(),
        key_flags: elements(&fields[8]).iter().map(key_flags).collect(),
    };
    (name, description)
}

fn elements<'a>(reply: &'a Reply<'a>) -> &'a [Reply<'a>] {
    let Reply::Array(elements) = reply else { panic!("{reply:?} is not an array") };
    elements
}
