//! Large requests to a full cache, and nodes that are too small for the data of their cluster.

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, free_port, query, steadfast, wait_for};
use crate::three_nodes::Cluster;

const MIB: usize = 1 << 20;
/// Leaves 25 MiB for data, and 41 MiB for the data and one request.
const SMALL: [&str; 2] = ["--memory-limit", "64mb"];
const LRU: [&str; 2] = ["--maxmemory-policy", "allkeys-lru"];

/// Stores `mebibytes` of data in values of 64 KiB.
fn fill(client: &mut Client, mebibytes: usize) {
    let script = "for n=1,16 do redis.call('SETRANGE', ARGV[1]..':'..n, 65000, 'x') end";
    for round in 0..mebibytes {
        let reply = client.call(&["EVAL", script, "0", &round.to_string()]).expect("a reply");
        assert_eq!(reply, Reply::Nil);
    }
}

#[test]
fn a_cache_that_took_one_large_value_takes_the_next() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let (mut client, value) = (node.client(), "v".repeat(13 * MIB));
    for key in ["a", "b", "c"] {
        assert_eq!(client.call(&["SET", key, &value]).expect("a reply"), Reply::Ok);
        fill(&mut client, 20);
    }
}

#[test]
fn a_full_cache_takes_a_large_value_in_a_transaction() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let (mut client, set) = (node.client(), format!("SET large {}", "v".repeat(10 * MIB)));
    fill(&mut client, 24);
    let replies = ["MULTI", &set, "EXEC"].map(|line| query(&mut client, line));
    assert_eq!(replies, ["OK", "QUEUED", "[OK]"]);
}

#[test]
fn a_request_that_cannot_fit_evicts_nothing() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let mut client = node.client();
    let assert_refused = |client: &mut Client, command: &str, mebibytes: usize| {
        let keys = query(client, "DBSIZE");
        let error = client.call_error(&[command, "large", &"v".repeat(mebibytes * MIB)]);
        assert!(error.starts_with("OOM"), "{error}");
        assert_eq!(query(client, "DBSIZE"), keys, "{command} of {mebibytes} MiB");
    };
    fill(&mut client, 24);
    assert_refused(&mut client, "SET", 14);
    assert_refused(&mut client, "RPUSH", 9);
    // A queue cannot be evicted, so it leaves less room.
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    (0..15).for_each(|_| drop(client.call(&["RPUSH", "queue", &"j".repeat(MIB)])));
    fill(&mut client, 9);
    assert_refused(&mut client, "SET", 9);
}

#[test]
fn a_full_node_deletes_more_keys_than_its_clients_may_buffer() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &SMALL);
    let mut client = node.client();
    let script = "for n=ARGV[1],ARGV[1]+9999 do redis.call('SET', ('%024d'):format(n), n) end";
    let mut count = 0;
    while client.call(&["EVAL", script, "0", &count.to_string()]).expect("a reply") == Reply::Nil {
        count += 10_000;
    }
    let keys: Vec<_> = (0..190_000).map(|number| format!("{number:024}")).collect();
    let with_keys = |name| std::iter::once(name).chain(keys.iter().map(String::as_str));
    assert!(client.call_error(&with_keys("EXISTS").collect::<Vec<_>>()).starts_with("OOM"));
    let deleted = client.call(&with_keys("DEL").collect::<Vec<_>>()).expect("a reply");
    assert_eq!(deleted, Reply::Int(190_000));
}

#[test]
fn concurrent_large_requests_all_succeed_on_a_full_cache() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let mut client = node.client();
    fill(&mut client, 24);
    let run_four = |argv: &[&str], expected: Reply<'static>| {
        std::thread::scope(|scope| {
            let call = |mut client: Client| scope.spawn(move || client.call(argv));
            for thread in [(); 4].map(|()| node.client()).map(call) {
                assert_eq!(thread.join().expect("no panic").expect("a reply"), expected);
            }
        });
    };
    let keys: Vec<_> = (0..150_000).map(|number| format!("{number:024}")).collect();
    let delete: Vec<_> = std::iter::once("DEL").chain(keys.iter().map(String::as_str)).collect();
    run_four(&delete, Reply::Int(0));
    assert_eq!(query(&mut client, "DBSIZE"), (24 * 16).to_string());
    run_four(&["SET", "large", &"v".repeat(7 * MIB)], Reply::Ok);
}

fn wait_until_too_small(node: &Node) {
    wait_for("the node says that it is too small", || {
        node.info("health_problem_0").filter(|it| it.starts_with("error too-small"))
    });
}

#[test]
fn a_node_that_is_too_small_stays_out_of_service_until_the_data_fits() {
    let mut cluster = Cluster::start(&[&["--memory-limit", "256mb"][..], &LRU].concat());
    let mut client = cluster.nodes[0].client();
    fill(&mut client, 28);
    cluster.nodes[2].kill_and_restart_with(&SMALL);
    wait_until_too_small(&cluster.nodes[2]);
    let mut refused = Client::connect(cluster.nodes[2].port).expect("the node listens");
    refused.assert_closed_by(&["GET", "key"]);
    fill(&mut client, 29);
    assert_eq!(query(&mut client, "DBSIZE"), (29 * 16).to_string());
    assert_eq!(query(&mut client, "CONFIG SET maxmemory 20mb"), "OK");
    assert_eq!(query(&mut cluster.nodes[2].client(), "SET key value"), "OK");
}

#[test]
fn a_cluster_whose_majority_has_shrunk_evicts() {
    let mut cluster = Cluster::start(&[&["--memory-limit", "256mb"][..], &LRU].concat());
    fill(&mut cluster.nodes[0].client(), 28);
    cluster.nodes[2].kill_and_restart_with(&SMALL);
    wait_until_too_small(&cluster.nodes[2]);
    cluster.nodes[1].kill_and_restart_with(&SMALL);
    for node in &cluster.nodes {
        assert_eq!(query(&mut node.client(), "SET key value"), "OK");
    }
    wait_for("keys are evicted", || cluster.nodes[0].info("evicted_keys").filter(|it| it != "0"));
}

#[test]
fn a_node_that_is_too_small_is_not_added() {
    let (dirs, secret) =
        ([TempDir::new(), TempDir::new()], "a secret for the two nodes of this test");
    let [first, second] = [1, 2].map(|id| format!("{id}=127.0.0.1:{}", free_port()));
    let start = |id: usize, member: &str, more: &[&str]| {
        let flags = ["--node-id", &id.to_string(), "--cluster", member];
        let environment = vec![("STEADFAST_CLUSTER_SECRET", secret.into())];
        Node::start_with_env(environment, dirs[id - 1].path(), &[&flags[..], more].concat())
    };
    let leader = start(1, &first, &LRU);
    let _new = start(2, &second, &["--join", SMALL[0], SMALL[1]]);
    fill(&mut leader.client(), 28);
    let added =
        steadfast(&["cluster", "add", &second, "--port", &leader.port.to_string()]).output();
    let error =
        String::from_utf8(added.expect("the tool runs").stderr).expect("the output is text");
    assert!(error.contains("give the node more memory"), "{error}");
    assert_eq!(query(&mut leader.client(), "DBSIZE"), (28 * 16).to_string());
}
