//! Large requests to a full cache, and nodes that are too small for the data of their cluster.

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, free_port, next_reply, query, steadfast, wait_for};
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

/// Sends large requests of several kinds to a full cache whose oldest keys have just been read.
fn assert_large_requests_evict_idle_keys(node: &Node) {
    let mut client = node.client();
    let sessions: Vec<_> = (0..600).map(|number| format!("session:{number}")).collect();
    let read_sessions =
        |client: &mut Client| query(client, &format!("TOUCH {}", sessions.join(" ")));
    let transaction = (0..40_000).map(|it| format!("SET result:{it} {it:0100}\n"));
    let transaction = transaction.collect::<Vec<_>>().concat();
    for command in ["SET large", "HSET large field", "MULTI"] {
        assert_eq!(query(&mut client, "FLUSHALL"), "OK");
        assert_eq!(query(&mut client, &format!("MSET {} 1", sessions.join(" 1 "))), "OK");
        fill(&mut client, 25);
        assert_eq!(read_sessions(&mut client), "600");
        query(&mut client, "BGSAVE");
        let reply = if command == "MULTI" {
            client.send_raw(format!("MULTI\n{transaction}").as_bytes()).expect("send request");
            (0..=40_000).for_each(|_| assert!(!next_reply(&mut client).starts_with('-')));
            query(&mut client, "EXEC")
        } else {
            query(&mut client, &format!("{command} {}", "v".repeat(6 * MIB)))
        };
        assert!(!reply.starts_with('-'), "{reply}");
        assert_eq!(read_sessions(&mut client), "600", "{command}");
    }
    assert_eq!(node.info("evicted_keys_fallback").as_deref(), Some("0"));
}

#[test]
fn large_requests_evict_idle_keys_on_a_single_node() {
    let dir = TempDir::new();
    assert_large_requests_evict_idle_keys(&Node::start(dir.path(), &[&SMALL[..], &LRU].concat()));
}

#[test]
fn large_requests_evict_idle_keys_through_a_follower() {
    let cluster = Cluster::start(&[&SMALL[..], &LRU].concat());
    assert_large_requests_evict_idle_keys(&cluster.nodes[(cluster.leader() + 1) % 3]);
}

#[test]
#[cfg(target_os = "linux")] // other nodes cannot spill
fn workers_get_jobs_that_exceed_the_client_budget_of_a_full_node() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let (mut client, job) = (node.client(), "j".repeat(5 * MIB));
    (1..=2)
        .for_each(|it| assert_eq!(query(&mut client, &format!("RPUSH q {job}")), it.to_string()));
    fill(&mut client, 20);
    let mut workers = [node.client(), node.client()];
    workers.iter_mut().for_each(|it| it.send_raw(b"LPOP q\n").expect("send request"));
    std::thread::scope(|scope| {
        for worker in &mut workers {
            scope.spawn(|| assert!(next_reply(worker).contains(&job)));
        }
    });
}

#[test]
fn clients_that_do_not_read_are_disconnected_and_evict_no_key() {
    let dir = TempDir::new();
    let node = Node::start(dir.path(), &[&SMALL[..], &LRU].concat());
    let mut client = node.client();
    fill(&mut client, 24);
    let mut stuck: Vec<_> = (0..40).map(|_| node.client()).collect();
    let reads = "MGET 0:1 0:2 0:3 0:4 0:5 0:6 0:7 0:8\n".repeat(200);
    stuck.iter_mut().for_each(|it| it.send_raw(reads.as_bytes()).expect("send request"));
    wait_for("a client is disconnected", || {
        assert_eq!(query(&mut client, &format!("SET other {}", "v".repeat(50_000))), "OK");
        node.info("evicted_clients").filter(|it| it != "0")
    });
    assert_eq!(node.info("evicted_keys").as_deref(), Some("0"));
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
    assert_refused(&mut client, "SET", 19);
    assert_refused(&mut client, "RPUSH", 11);
    // A queue cannot be evicted, so it leaves less room.
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    (0..15).for_each(|_| drop(client.call(&["RPUSH", "queue", &"j".repeat(MIB)])));
    fill(&mut client, 9);
    assert_refused(&mut client, "SET", 12);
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
