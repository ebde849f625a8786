//! What `COMMAND` says about keys and routing. Cluster clients, proxies and ACL tools act on it.

use std::collections::BTreeMap;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, said, words};
use crate::reference::{Server, test_on_node_and_redis};

test_on_node_and_redis!(key_flags_follow_the_arguments, tips_say_how_to_route);

/// Command flags by which clients choose a node. The others describe the inner workings of a server.
const ROUTING_FLAGS: [&str; 7] =
    ["write", "readonly", "denyoom", "pubsub", "blocking", "movablekeys", "no_mandatory_keys"];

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
            let reply = said(&mut client, &format!("COMMAND GETKEYSANDFLAGS {call}"));
            assert_eq!(reply, expected, "{call}");
        }
    });
}

fn tips_say_how_to_route(server: Server) {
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

#[test]
#[ignore = "needs a real Redis"]
fn commands_are_described_as_redis_describes_them() {
    let [ours, theirs] = [Server::Node, Server::Redis]
        .map(|server| server.run("", |connect| descriptions(&mut connect())));
    let common: Vec<&String> = ours.keys().filter(|name| theirs.contains_key(*name)).collect();
    assert!(common.len() > 300, "{}", common.len());
    for name in common {
        assert_eq!(ours[name], theirs[name], "{name}");
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Description {
    /// Arity, first key, last key and step.
    numbers: Vec<String>,
    routing_flags: Vec<String>,
    categories: Vec<String>,
    tips: Vec<String>,
    key_specs: Vec<String>,
}

/// Every command and subcommand, by name.
fn descriptions(client: &mut Client) -> BTreeMap<String, Description> {
    let reply = client.call(&["COMMAND"]).expect("the connection holds");
    let commands = elements(&reply).iter();
    let subcommands = commands.clone().flat_map(|command| elements(&elements(command)[9]));
    commands.chain(subcommands).map(|command| describe(elements(command))).collect()
}

fn describe(fields: &[Reply<'_>]) -> (String, Description) {
    let sorted = |index: usize| {
        let mut names: Vec<String> = elements(&fields[index]).iter().map(words).collect();
        names.sort();
        names
    };
    let without_notes = |spec: &Reply<'_>| {
        let pairs = elements(spec).chunks(2).filter(|pair| words(&pair[0]) != "notes");
        pairs.flatten().map(words).collect::<Vec<_>>().join(" ")
    };
    let description = Description {
        numbers: [1, 3, 4, 5].iter().map(|index| words(&fields[*index])).collect(),
        routing_flags: sorted(2).into_iter().filter(|it| ROUTING_FLAGS.contains(&&**it)).collect(),
        categories: sorted(6),
        tips: sorted(7),
        key_specs: elements(&fields[8]).iter().map(without_notes).collect(),
    };
    (words(&fields[0]), description)
}

fn elements<'a>(reply: &'a Reply<'a>) -> &'a [Reply<'a>] {
    let Reply::Array(elements) = reply else { panic!("{reply:?} is not an array") };
    elements
}
