//! No two requests of a cluster get the same value from `TIME`, in the log or outside it.

use std::collections::BTreeSet;
use std::thread;

use crate::harness::{Node, TempDir, next_reply};
use crate::three_nodes::Cluster;

const PLAIN: &[&str] = &["TIME"];
const READ_ONLY: &[&str] = &["EVAL_RO", "return redis.call('TIME')", "0"];
const WRITE: &[&str] = &["EVAL", "redis.call('INCR', 'n') return redis.call('TIME')", "0"];
const REQUESTS: usize = 300;

/// Sends the requests in turn in one pipeline, and returns the microseconds of each reply.
fn times(node: &Node, requests: &[&[&str]]) -> Vec<u64> {
    let mut client = node.client();
    for request in requests.iter().cycle().take(REQUESTS) {
        client.send(request).expect("the node reads");
    }
    let parse = |reply: String| {
        let numbers = reply.trim_matches(['[', ']']).split(' ');
        numbers.fold(0, |sum, it| sum * 1_000_000 + it.parse::<u64>().expect(&reply))
    };
    (0..REQUESTS).map(|_| parse(next_reply(&mut client))).collect()
}

#[test]
fn concurrent_clients_of_all_nodes_get_distinct_values() {
    let cluster = Cluster::start(&[]);
    let mixes: [&[&[&str]]; 4] = [&[PLAIN], &[READ_ONLY], &[WRITE], &[PLAIN, WRITE, READ_ONLY]];
    let all: Vec<u64> = thread::scope(|scope| {
        let clients = cluster.nodes.iter().flat_map(|node| mixes.map(|mix| (node, mix)));
        let threads: Vec<_> =
            clients.map(|(node, mix)| scope.spawn(move || times(node, mix))).collect();
        threads.into_iter().flat_map(|it| it.join().expect("the client succeeds")).collect()
    });
    assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 3 * mixes.len() * REQUESTS);
    cluster.assert_equal();
}

#[test]
fn values_rise_within_a_connection() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[]);
    for mix in [&[PLAIN][..], &[WRITE], &[WRITE, PLAIN], &[PLAIN, READ_ONLY, WRITE]] {
        let times = times(&node, mix);
        assert!(times.is_sorted_by(|one, next| one < next), "{mix:?}: {times:?}");
    }
}
