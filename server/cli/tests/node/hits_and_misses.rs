//! `keyspace_hits` and `keyspace_misses` count as in Redis, and only on the node of the client.

use crate::blocking::blocked_client;
use crate::harness::{Client, next_reply, query};
use crate::reference::Server;
use crate::three_nodes::Cluster;

/// Commands in the order in which they run, each with its hits and misses.
const COUNTS: &[(&str, [u64; 2])] = &[
    ("MSET a 1 b 2", [0, 0]),
    ("SET a 1 EX 100", [0, 0]),
    ("SET a 1 NX", [0, 0]),
    ("INCR a", [0, 0]),
    ("MGET a b none", [2, 1]),
    ("GETEX a EX 100", [1, 0]),
    ("GETEX none EX 100", [0, 1]),
    ("GETEX a", [1, 0]),
    ("SET a 1 GET", [1, 0]),
    ("SET new 1 NX GET", [0, 1]),
    ("GETSET a 1", [1, 0]),
    ("GETDEL new", [1, 0]),
    ("GETDEL new", [0, 1]),
    ("COPY a copy", [1, 0]),
    ("BITOP OR bits a b none", [2, 1]),
    ("PFMERGE visitors none", [0, 2]),
    ("WATCH a none", [0, 0]),
    ("UNWATCH", [0, 0]),
    ("MEMORY USAGE a", [0, 0]),
    ("OBJECT IDLETIME a", [1, 0]),
    ("SADD set 1", [0, 0]),
    ("SUNIONSTORE union set none", [1, 1]),
    ("ZUNIONSTORE scores 2 set none", [1, 1]),
    ("ZRANGESTORE range scores 0 -1", [1, 0]),
    ("SORT set STORE sorted", [1, 0]),
    ("BLPOP sorted 1", [0, 0]),
    ("GEOADD places 13 52 berlin", [0, 0]),
    ("GEORADIUS places 13 52 1 km STORE near", [1, 0]),
    ("XADD stream 1-1 a 1", [0, 0]),
    ("XGROUP CREATE stream group 0", [0, 0]),
    ("XREAD BLOCK 1 STREAMS stream 0", [2, 0]),
    ("XREADGROUP GROUP group worker STREAMS stream >", [2, 0]),
    ("XCLAIM stream group other 0 1-1", [1, 0]),
    ("XAUTOCLAIM stream group worker 0 0", [1, 0]),
    ("XACK stream group 1-1", [1, 0]),
    ("EVAL redis.call('GET','a');redis.call('INCR','a');redis.call('GETEX','none') 0", [1, 1]),
    ("MULTI", [0, 0]),
    ("GET none", [0, 0]),
    ("GETSET a 1", [0, 0]),
    ("EXEC", [1, 1]),
];

fn counts(client: &mut Client) -> [u64; 2] {
    let info = query(client, "INFO stats");
    ["keyspace_hits:", "keyspace_misses:"].map(|name| {
        let value = info.lines().find_map(|line| line.strip_prefix(name));
        value.and_then(|it| it.trim().parse().ok()).expect("INFO has the field")
    })
}

fn check_counts(connect: &dyn Fn() -> Client) {
    let (mut client, mut observer) = (connect(), connect());
    for (line, expected) in COUNTS {
        let ([hits, misses], reply) = (counts(&mut observer), query(&mut client, line));
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        let after = counts(&mut observer);
        assert_eq!([after[0] - hits, after[1] - misses], *expected, "{line}");
    }
}

#[test]
fn each_command_counts_its_lookups() {
    Server::Node.run("", check_counts);
}

#[test]
#[ignore = "needs a real Redis"]
fn redis_counts_the_same_lookups() {
    Server::Redis.run("", check_counts);
}

#[test]
fn only_the_node_of_the_client_counts() {
    let cluster = Cluster::start(&[]);
    let [own, others @ ..] = &cluster.nodes[..] else { panic!("the cluster has nodes") };
    check_counts(&|| own.client());
    let mut worker = blocked_client(&others[0], "BLPOP jobs 0", 1);
    query(&mut own.client(), "RPUSH jobs 1");
    assert_eq!(next_reply(&mut worker), "[jobs 1]");
    cluster.assert_equal();
    for node in others {
        assert_eq!(counts(&mut node.client()), [0, 0]);
    }
}
