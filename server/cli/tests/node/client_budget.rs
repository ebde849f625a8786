//! All clients of a node share a memory budget. If a request would exceed the budget, the request
//! waits or fails with OOM, or a connection is closed.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::sync::Barrier;
use std::thread;

use steadfast_core::base::reply::Reply;

use crate::harness::{Client, Node, TempDir, format_reply, next_reply, query, wait_for};

const MIB: usize = 1 << 20;
const NOT_APPLIED: &str =
    "OOM this node does not have enough free memory for the request; it was not applied";

/// Starts a node whose clients get 8 MiB, plus the unused part of the 25 MiB for data.
fn start(dir: &TempDir, more: &[&str]) -> Node {
    Node::start(dir.path(), &[&["--memory-limit", "64mb", "--appendfsync", "no"], more].concat())
}

/// Stores 20 values of 1 MiB, named `0` to `19`. That leaves 13 MiB for clients.
fn fill(client: &mut Client) {
    for key in 0..20 {
        assert_eq!(query(client, &format!("SETRANGE {key} {} x", MIB - 1)), MIB.to_string());
    }
}

fn evicted_clients(node: &Node) -> String {
    node.info("evicted_clients").expect("INFO has the field")
}

/// The same request is accepted by an empty node and rejected by a full one. The connection remains
/// usable.
#[test]
fn a_request_that_does_not_fit_is_discarded() {
    let dir = TempDir::new();
    let node = start(&dir, &[]);
    let (mut client, value) = (node.client(), "v".repeat(7 * MIB));
    let echo = |client: &mut Client| client.call(&["ECHO", &value]).expect("connection is open");
    assert!(echo(&mut client) == Reply::bulk(value.as_bytes()));
    fill(&mut client);
    assert!(client.call_error(&["SET", "large", &value]).starts_with(NOT_APPLIED));
    assert!(client.call_error(&vec!["TOUCH"; 400_000]).starts_with(NOT_APPLIED));
    assert!(
        client
            .call_error(&[&["COMMAND", "DOCS"][..], &vec!["client"; 5000]].concat())
            .starts_with(NOT_APPLIED)
    );
    assert_eq!(query(&mut client, "EXISTS large"), "0");
    assert_eq!(query(&mut client, "FLUSHALL"), "OK");
    wait_for("the freed memory is available", || {
        matches!(echo(&mut client), Reply::Bulk(_)).then_some(())
    });
}

/// EXEC applies nothing if a queued command exceeded the budget. After such a WATCH, the connection
/// closes.
#[test]
fn a_transaction_that_does_not_fit_is_aborted() {
    let dir = TempDir::new();
    let node = start(&dir, &[]);
    let mut client = node.client();
    fill(&mut client);
    for bytes in [MIB, 7 * MIB] {
        let keys = || (0..8).map(|key| format!("{key}{}", "k".repeat(bytes)));
        assert_eq!(query(&mut client, "MULTI"), "OK");
        let mut replies = keys().map(|key| query(&mut client, &format!("DEL {key}")));
        assert!(replies.any(|reply| reply.contains(NOT_APPLIED)), "DEL of {bytes} bytes");
        assert_eq!(query(&mut client, "SET applied 1"), "QUEUED");
        assert!(client.call_error(&["EXEC"]).starts_with("EXECABORT"));
        let mut watcher = node.client();
        let mut replies = keys().map(|key| watcher.call(&["WATCH", &key]));
        match replies.find(|it| !matches!(it, Ok(Reply::Ok))).expect("a WATCH is rejected") {
            Ok(reply) => {
                assert!(format_reply(&reply).contains(NOT_APPLIED), "WATCH of {bytes} bytes");
                watcher.assert_closed();
            }
            // The connection has closed before the client had sent the whole key.
            Err(error) => assert!(matches!(error.kind(), BrokenPipe | ConnectionReset), "{error}"),
        }
    }
    assert_eq!(query(&mut client, "EXISTS applied"), "0");
}

/// A read fails if its reply would exceed the budget. If a published message would exceed it, the
/// subscriber is disconnected and the PUBLISH still succeeds.
#[test]
fn output_that_does_not_fit_is_not_buffered() {
    let dir = TempDir::new();
    let node = start(&dir, &[]);
    let mut client = node.client();
    fill(&mut client);
    let keys: Vec<String> = (0..16).map(|key| key.to_string()).collect();
    assert!(query(&mut client, &format!("MGET {}", keys.join(" "))).starts_with("-OOM "));
    let text = "t".repeat(2 * MIB);
    let mut subscribers: Vec<Client> = (0..20).map(|_| node.client()).collect();
    subscribers.iter_mut().for_each(|subscriber| drop(query(subscriber, "SUBSCRIBE news")));
    assert_eq!(query(&mut client, &format!("PUBLISH news {text}")), "20");
    let received =
        subscribers.iter_mut().filter_map(|subscriber| subscriber.receive().ok()).count();
    assert!((1..7).contains(&received), "{received} copies were buffered");
}

/// The replies arrive before the client could read any, and the writes have been applied by then.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can spill")]
fn pipelined_writes_keep_replies_that_exceed_the_budget() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "60m"]);
    let mut client = node.client();
    fill(&mut client);
    assert_eq!(query(&mut client, "SETRANGE s 39999 x"), "40000");
    for (commands, count) in [("GETEX s EX 999\r\n", 450), ("GET s\r\nEXPIRE s 999\r\n", 900)] {
        client.send_raw(commands.repeat(450).as_bytes()).expect("send request");
        let replies = (0..count).map(|_| client.receive().expect("the connection is open"));
        assert_eq!(replies.filter(|it| matches!(it, Reply::Bulk(_))).count(), 450);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can spill")]
fn replies_beyond_the_budget_leave_it_to_the_other_clients() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "60m"]);
    let (mut client, mut other) = (node.client(), node.client());
    fill(&mut client);
    assert_eq!(query(&mut client, "SETRANGE s 39999 x"), "40000");
    client.send_raw("GETEX s EX 999\r\n".repeat(550).as_bytes()).expect("send request");
    assert!(matches!(client.receive(), Ok(Reply::Bulk(_))));
    assert_eq!(query(&mut other, &format!("WATCH {}", "k".repeat(1000))), "OK");
    assert!(matches!(other.call(&["GET", "0"]), Ok(Reply::Bulk(_))));
    assert!((1..550).all(|_| matches!(client.receive(), Ok(Reply::Bulk(_)))));
}

/// Subscribers that stop reading are disconnected before they reach their own output limit. The
/// publisher and a subscriber that keeps reading are not affected.
#[test]
fn slow_subscribers_are_disconnected() {
    let dir = TempDir::new();
    let node = start(&dir, &["--client-output-buffer-limit", "pubsub 0 0 0"]);
    let mut publisher = node.client();
    fill(&mut publisher);
    let mut subscribers = [(); 5].map(|()| node.client());
    subscribers.iter_mut().for_each(|subscriber| drop(query(subscriber, "SUBSCRIBE news")));
    let text = "t".repeat(100_000);
    for _ in 0..200 {
        assert!(matches!(publisher.call(&["PUBLISH", "news", &text]), Ok(Reply::Int(1..))));
        assert!(next_reply(&mut subscribers[0]).contains(&text));
    }
    wait_for("the slow subscribers are disconnected", || {
        (evicted_clients(&node) == "4").then_some(())
    });
}

/// Clients that together need several times the budget take turns. None is rejected or
/// disconnected.
#[test]
fn clients_wait_for_memory() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "60m"]);
    fill(&mut node.client());
    let (mut clients, text) = ([(); 24].map(|()| node.client()), "t".repeat(MIB / 2));
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                assert_eq!(query(client, &format!("MSET a {text} a {text}")), "OK");
                assert!(matches!(client.call(&["MGET", "0", "1"]), Ok(Reply::Array(_))));
            });
        }
    });
    assert_eq!(evicted_clients(&node), "0");
}

/// Sends the first `sent` bytes of an argument of `announced` bytes, and waits until the node has
/// read them.
fn begin_upload(node: &Node, announced: usize, sent: usize) -> Client {
    let received = || node.info("total_net_input_bytes")?.parse::<usize>().ok();
    let (mut client, before) = (node.client(), received().expect("INFO has the field"));
    let start = format!("*2\r\n$6\r\nEXISTS\r\n${announced}\r\n{}", "s".repeat(sent));
    client.send_raw(start.as_bytes()).expect("send request");
    wait_for("the upload has begun", || (received()? > before + sent).then_some(()));
    client
}

fn finish_upload(client: &mut Client, missing: usize) -> String {
    client.send_raw(format!("{}\r\n", "s".repeat(missing)).as_bytes()).expect("send request");
    next_reply(client)
}

/// A stalled request is rejected when another client is waiting for its memory.
#[test]
fn a_stalled_upload_gives_up_its_memory() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "5s"]);
    let mut stalled = begin_upload(&node, 12 * MIB, 11 * MIB);
    assert_eq!(query(&mut node.client(), &format!("EXISTS {}", "k".repeat(11 * MIB))), "0");
    assert!(finish_upload(&mut stalled, MIB).starts_with("-OOM the request arrived too slowly"));
    assert_eq!(query(&mut stalled, "EXISTS k"), "0");
}

#[test]
fn a_stalled_transaction_gives_up_its_memory() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "5s"]);
    let (mut stalled, text) = (node.client(), "t".repeat(9 * MIB));
    assert_eq!(query(&mut stalled, "MULTI"), "OK");
    for _ in 0..9 {
        assert_eq!(query(&mut stalled, &format!("SET k {}", &text[..MIB])), "QUEUED");
    }
    assert_eq!(query(&mut node.client(), &format!("EXISTS {text}")), "0");
    assert_eq!(query(&mut stalled, "SET k v"), "QUEUED");
    assert!(query(&mut stalled, "EXEC").starts_with("-EXECABORT"));
    assert_eq!(query(&mut stalled, "EXISTS k"), "0");
}

/// Together the transactions need several times the budget, so they must finish one after another.
#[test]
fn concurrent_transactions_do_not_wait_for_each_other() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "60m"]);
    fill(&mut node.client());
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$10000\r\n{}\r\n", "v".repeat(10_000));
    let half = set.repeat(50);
    let started = Barrier::new(24);
    thread::scope(|scope| {
        for mut client in [(); 24].map(|()| node.client()) {
            let (half, started) = (&half, &started);
            scope.spawn(move || {
                assert_eq!(query(&mut client, "MULTI"), "OK");
                started.wait();
                for _ in 0..2 {
                    client.send_raw(half.as_bytes()).expect("send request");
                    (0..50).for_each(|_| assert_eq!(next_reply(&mut client), "QUEUED"));
                }
                assert_eq!(query(&mut client, "EXEC").matches("OK").count(), 100);
            });
        }
    });
}

/// Data that has not arrived neither delays other clients nor evicts keys. The slow requests still
/// succeed.
#[test]
fn announced_data_takes_no_memory() {
    let dir = TempDir::new();
    let node = start(&dir, &["--request-timeout", "60m", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.client();
    fill(&mut client);
    let sizes = [3, 3, 3, 3, 7].map(|size| size * MIB);
    let mut uploads = sizes.map(|size| begin_upload(&node, size, 100_000));
    assert_eq!(query(&mut client, &format!("SET 0 {}", "v".repeat(MIB))), "OK");
    assert_eq!(query(&mut client, "DBSIZE"), "20");
    for (upload, size) in uploads.iter_mut().zip(sizes) {
        assert_eq!(finish_upload(upload, size - 100_000), "0");
    }
}

/// The client-side caching table invalidates keys to stay within the budget.
#[test]
fn the_tracking_table_is_bounded() {
    let dir = TempDir::new();
    let node = start(&dir, &[]);
    let mut client = node.client();
    fill(&mut client);
    assert_eq!(query(&mut client, "CLIENT TRACKING ON"), "OK");
    for key in 0..100 {
        assert_eq!(query(&mut client, &format!("EXISTS {key}{}", "k".repeat(100_000))), "0");
    }
    let keys: usize = node
        .info("tracking_total_keys")
        .and_then(|it| it.parse().ok())
        .expect("INFO has the field");
    assert!((1..40).contains(&keys), "{keys}");
}
