//! A read has the same reply and the same side effects in every way that a node can run it.

use std::collections::BTreeSet;

use proptest::prelude::Rng as _;
use proptest::test_runner::TestRunner;
use steadfast_core::base::reply::Reply;
use steadfast_core::commands::{TABLE, resolve};
use steadfast_generate::{Argv, GeneratorRng, call, has_random_reply, is_generated};
use steadfast_server::resp::encode_command;

use crate::harness::{Client, Node, TempDir, format_reply, query};
use crate::three_nodes::Cluster;

/// Commands that create the keys which the generator uses most. `#` stands for 0 and for 1.
const DATA: [&str; 13] = [
    "SET written# 1",
    "SET s# text",
    "SET n# 7",
    "SET f# 1.5",
    "HSET h# a 1 b red",
    "RPUSH l# a b c",
    "SADD t# a b",
    "ZADD z# 1 a 2 b",
    "ZADD e# 0 a 0 b",
    "PFADD p# a",
    "GEOADD g# 13 38 a 15 37 b",
    "XADD q# 1-1 a 1",
    "JSON.SET j# $ {\"a\":[1,2]}",
];
/// Reads that the generator would not make with valid arguments.
const MORE_READS: [&str; 4] = [
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 s0",
    "FT.SEARCH colors red SORTBY a NOCONTENT",
    "SORT l0 ALPHA",
    "TOUCH s0",
];
/// Rewrites the given keys with an idle time of 10,000 s, which also invalidates them.
const RESET_KEYS: &str = "for _, key in ipairs(KEYS) do \
     redis.call('RESTORE', key, 0, redis.call('DUMP', key), 'REPLACE', 'IDLETIME', 10000) end";

/// The commands that are sent in one pipeline before and after a read.
const WAYS: [(&str, &str); 5] = [
    ("", ""),
    ("SET written0 1", ""),
    ("SET written0 1", "SET written0 1"),
    ("MULTI", "EXEC"),
    ("MULTI;SET written0 1", "EXEC"),
];

#[derive(Debug, PartialEq)]
struct Effects {
    reply: String,
    /// The keys that are no longer idle.
    used: Vec<String>,
    invalidations: BTreeSet<String>,
}

/// An administrator, and a tracking client for each combination of a user and `CLIENT NO-TOUCH`.
struct Clients {
    admin: Client,
    readers: Vec<Client>,
}

impl Clients {
    fn of(node: &Node) -> Self {
        let combinations = [("all", "OFF"), ("all", "ON"), ("some", "OFF")];
        let readers = combinations.map(|(user, no_touch)| {
            let mut reader = node.client();
            query(&mut reader, "DBSIZE"); // waits until this node has the users
            assert!(!query(&mut reader, &format!("HELLO 3 AUTH {user} password")).starts_with('-'));
            assert_eq!(query(&mut reader, "CLIENT TRACKING ON"), "OK");
            assert_eq!(query(&mut reader, &format!("CLIENT NO-TOUCH {no_touch}")), "OK");
            reader
        });
        Self { admin: node.client(), readers: readers.into() }
    }

    fn observe(
        &mut self,
        reader: usize,
        way: (&str, &str),
        read: &Argv,
        keys: &[String],
    ) -> Effects {
        let (admin, reader) = (&mut self.admin, &mut self.readers[reader]);
        let reply = send_in_pipeline(reader, way, read);
        let is_used = |key: &&String| query(admin, &format!("OBJECT IDLETIME {key}")).len() < 5;
        let used = keys.iter().filter(is_used).cloned().collect();
        reset_keys(admin, keys);
        reader.send(&["PING"]).expect("send request");
        let replies =
            std::iter::from_fn(|| Some(format_reply(&reader.receive().expect("receive"))));
        Effects { reply, used, invalidations: replies.take_while(|it| it != "PONG").collect() }
    }
}

fn split(line: &str) -> Argv {
    line.split(' ').map(Vec::from).collect()
}

/// Returns the reply to `read`, from inside the reply to `EXEC` if it was queued.
fn send_in_pipeline(client: &mut Client, (before, after): (&str, &str), read: &Argv) -> String {
    let parse = |lines: &str| lines.split_terminator(';').map(split).collect::<Vec<_>>();
    let (before, mut request) = (parse(before), Vec::new());
    let commands = [&before[..], std::slice::from_ref(read), &parse(after)].concat();
    commands.iter().for_each(|argv| encode_command(argv, &mut request));
    client.send_raw(&request).expect("send request");
    let replies: Vec<_> = commands.iter().map(|_| client.receive().expect("receive")).collect();
    match (format_reply(&replies[before.len()]), replies.last()) {
        (reply, Some(Reply::Array(results))) if reply == "QUEUED" => {
            format_reply(results.last().expect("the transaction has the read"))
        }
        (reply, _) => reply,
    }
}

fn reset_keys(admin: &mut Client, keys: &[String]) {
    let count = keys.len().to_string();
    let mut argv = vec!["EVAL", RESET_KEYS, &count];
    argv.extend(keys.iter().map(String::as_str));
    assert_eq!(admin.call(&argv).expect("connection is open"), Reply::Nil);
}

/// Creates the data and the users, and returns the keys.
fn create_data(node: &Node) -> Vec<String> {
    let mut admin = node.client();
    let lines = DATA.iter().flat_map(|line| ["0", "1"].map(|it| line.replace('#', it)));
    let lines: Vec<String> = lines.collect();
    let definitions = [
        "ACL SETUSER all on >password ~* &* +@all",
        "ACL SETUSER some on >password ~*0 &* +@all -@set",
        "FT.CREATE colors PREFIX 1 h0 SCHEMA a NUMERIC b TEXT",
    ];
    for line in definitions.into_iter().chain(lines.iter().map(String::as_str)) {
        assert!(!query(&mut admin, line).starts_with('-'), "{line}");
    }
    let keys: Vec<_> =
        lines.iter().filter_map(|it| Some(it.split(' ').nth(1)?.to_owned())).collect();
    reset_keys(&mut admin, &keys);
    keys
}

/// Returns `count` random calls of each command that can be a read, and [`MORE_READS`].
fn reads(count: usize) -> Vec<Argv> {
    let mut rng = TestRunner::default().new_rng();
    let specs = TABLE.specs().filter(|spec| is_generated(spec.name));
    let calls = specs.flat_map(|spec| std::iter::repeat_n(spec, count));
    let calls = calls.map(|spec| call(&mut GeneratorRng::new(&mut || rng.next_u64()), spec).argv);
    let is_read = |argv: &Argv| {
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        resolve(&argv).is_ok_and(|spec| spec.handler.reader(&argv).is_some())
    };
    calls.filter(is_read).chain(MORE_READS.into_iter().flat_map(|it| vec![split(it); 3])).collect()
}

/// Sends each read in each way to each of `nodes`, which belong to one cluster.
fn compare_ways(nodes: &[&Node], count: usize) {
    let all_keys = create_data(nodes[0]);
    let mut clients: Vec<_> = nodes.iter().map(|node| Clients::of(node)).collect();
    let (mut differences, mut seen) = (Vec::new(), [false; 3]);
    for (number, read) in reads(count).iter().enumerate() {
        let argv: Vec<&[u8]> = read.iter().map(Vec::as_slice).collect();
        let name = resolve(&argv).expect("the command exists").name;
        let is_named = |key: &&String| argv.contains(&key.as_bytes()) || *key == "h0";
        let keys: Vec<_> = all_keys.iter().filter(is_named).cloned().collect();
        let mut first = None;
        for (node, way) in (0..nodes.len()).flat_map(|node| WAYS.map(|way| (node, way))) {
            let mut effects = clients[node].observe(number % 3, way, read, &keys);
            if (has_random_reply(name) || name == "OBJECT|IDLETIME")
                && !effects.reply.starts_with('-')
            {
                effects.reply.clear();
            }
            seen[0] |= effects.reply.starts_with("-NOPERM");
            seen[1] |= !effects.used.is_empty();
            seen[2] |= !effects.invalidations.is_empty();
            if number % 3 == 1 {
                let touches = name == "TOUCH" && effects.reply != "0";
                assert_eq!(!effects.used.is_empty(), touches, "{name} with NO-TOUCH in {way:?}");
            }
            match &first {
                Some(first) if *first != effects => {
                    let read = argv.join(&b' ').escape_ascii().to_string();
                    differences
                        .push(format!("{read}, node {node}, {way:?}: {effects:?}, not {first:?}"));
                }
                Some(_) => {}
                None => first = Some(effects),
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(seen, [true; 3], "the reads must cause denials, uses and invalidations");
}

/// The memory in this reply changes with the keys, so [`compare_ways`] cannot compare it.
#[test]
fn an_index_is_described_in_every_way() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    create_data(&node);
    let mut clients = Clients::of(&node);
    for way in WAYS {
        let reply = clients.observe(0, way, &split("FT.INFO colors"), &["h0".to_owned()]).reply;
        assert!(reply.starts_with("Map("), "{way:?}: {reply}");
    }
}

fn compare_on_a_single_node(count: usize) {
    let dir = TempDir::new();
    compare_ways(&[&Node::start(dir.path(), &[])], count);
}

fn compare_in_a_cluster(count: usize) {
    let cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    compare_ways(&[&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]], count);
}

#[test]
fn reads_are_the_same_in_every_way_on_a_single_node() {
    compare_on_a_single_node(3);
}

#[test]
fn reads_are_the_same_in_every_way_on_a_leader_and_a_follower() {
    compare_in_a_cluster(1);
}

#[test]
#[ignore = "takes a minute"]
fn long_reads_are_the_same_in_every_way() {
    compare_on_a_single_node(30);
    compare_in_a_cluster(9);
}
