//! What clients see while slots move. The steps of a move are tested in
//! `core/tests/machine/shard_moves.rs`, and faults at each step in the simulator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use redis::Commands as _;
use redis::cluster::ClusterClient;
use steadfast_core::shard::{Layout, tag_for_slot};

use crate::harness::{Client, TempDir, copy_dir, next_reply, query, wait_for};
use crate::shards::{Shards, inspect_shards};

fn layout(client: &mut Client) -> Layout {
    Layout::decode(&inspect_shards(client).encoded_layout.expect("the node is part of a shard"))
        .expect("the layout is valid")
}

fn wait_for_move(source: &mut Client) {
    let plan = wait_for("the move has ended", || {
        let layout = layout(source);
        layout.plan().cloned().filter(|plan| !plan.is_running && layout.outgoing().is_none())
    });
    assert_eq!((&*plan.error, &*plan.skipped), ("", ""));
}

fn move_slots(source: &mut Client, arguments: &str) {
    assert_eq!(query(source, &format!("CLUSTER MOVESLOTS {arguments}")), "OK");
    wait_for_move(source);
}

/// Sends a command to the first shard, and follows its redirects.
fn route(shards: &Shards, clients: &mut [Client; 2], line: &str) -> String {
    let mut shard = 0;
    loop {
        let reply = query(&mut clients[shard], line);
        let Some(address) = reply.strip_prefix("-MOVED ") else { return reply };
        shard = usize::from(address.ends_with(&format!(":{}", shards.nodes[1][0].port)));
    }
}

#[test]
fn clients_see_only_redirects_and_searches_stay_complete() {
    const KEYS: u16 = 200;
    let (shards, is_done) = (Shards::start(2, 1, &[]), AtomicBool::new(false));
    let key = |number: u16| format!("doc:{{{}}}", tag_for_slot(number % KEYS * 40));
    let (mut a, mut b) = (shards.client(0), shards.client(1));
    assert_eq!(query(&mut a, "FT.CREATE i SCHEMA n NUMERIC"), "OK");
    for number in 0..KEYS {
        assert_eq!(
            query(&mut a, &format!("HSET {} n 0 text {}", key(number), "x".repeat(9000))),
            "2"
        );
    }
    let write = |mut clients: [Client; 2]| {
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let (key, count) = (key((number % u32::from(KEYS)) as u16), number / u32::from(KEYS));
            let lines = [
                format!("HDEL {key} absent"),
                format!("HGET {key} n"),
                format!("HINCRBY {key} n 1"),
            ];
            let replies = lines.map(|line| route(&shards, &mut clients, &line));
            assert_eq!(replies, [0, count, count + 1].map(|it| it.to_string()));
        }
    };
    let search = |mut client: Client| {
        while !is_done.load(Ordering::Relaxed) {
            assert_eq!(query(&mut client, "FT.SEARCH i * LIMIT 0 0"), format!("[{KEYS}]"));
        }
    };
    let write_with_redis_rs = || {
        let client = ClusterClient::new([format!("redis://127.0.0.1:{}", shards.nodes[0][0].port)]);
        let mut connection = client.and_then(|it| it.get_connection()).expect("connect to cluster");
        for number in (0..u16::MAX).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            assert_eq!(connection.hincr(key(number), "m", 1), Ok(number / KEYS + 1));
        }
    };
    thread::scope(|scope| {
        scope.spawn(write_with_redis_rs);
        scope.spawn(|| write([0, 1].map(|shard| shards.client(shard))));
        scope.spawn(|| search(shards.client(1)));
        let moves = scope.spawn(|| {
            move_slots(&mut a, "b 0-7999");
            move_slots(&mut b, "a 0-3999");
        });
        let result = moves.join();
        is_done.store(true, Ordering::Relaxed);
        result.expect("both moves succeed");
    });
    assert_eq!([query(&mut a, "DBSIZE"), query(&mut b, "DBSIZE")], ["100", "100"]);
    assert!(query(&mut b, "CLUSTER NODES").contains(" 4000-7999 8192-16383\n"));
}

#[test]
fn blocked_clients_and_subscribers_are_sent_to_the_new_owner() {
    let shards = Shards::start(2, 1, &[]);
    let ([mut a, mut worker, mut subscriber], key) =
        ([0; 3].map(|_| shards.client(0)), shards.key(0, "k"));
    worker.send(&["BLPOP", &key, "0"]).unwrap();
    query(&mut subscriber, &format!("SSUBSCRIBE {key}"));
    wait_for("the worker is blocked", || {
        shards.nodes[0][0].info("blocked_clients").filter(|it| it == "1")
    });
    move_slots(&mut a, "b 0");
    assert_eq!(next_reply(&mut worker), format!("-MOVED 0 127.0.0.1:{}", shards.nodes[1][0].port));
    assert_eq!(next_reply(&mut subscriber), format!("[sunsubscribe {key} 0]"));
    assert_eq!([query(&mut worker, "PING"), query(&mut subscriber, "PING")], ["PONG"; 2]);
}

/// ioredis reads the slots only once after `sunsubscribe`, from any node.
#[test]
fn third_shard_knows_the_new_owner_when_a_subscription_ends() {
    let dir = TempDir::new();
    let log = dir.path().join("log");
    let shards = Shards::start(3, 1, &["--logfile", log.to_str().unwrap()]);
    let (key, mut third) = (shards.key(0, "k"), shards.client(2));
    let (moves, mut outdated) = ([[0, 1], [1, 0]].repeat(10), 0);
    for &[source, target] in &moves {
        let [mut client, mut subscriber] = [source; 2].map(|shard| shards.client(shard));
        query(&mut subscriber, &format!("SSUBSCRIBE {key}"));
        let command = format!("CLUSTER MOVESLOTS {} 0", ["a", "b"][target]);
        assert_eq!(query(&mut client, &command), "OK");
        assert_eq!(next_reply(&mut subscriber), format!("[sunsubscribe {key} 0]"));
        outdated += usize::from(layout(&mut third).owner_of(0) != Some(target));
        wait_for_move(&mut client);
    }
    // On a slow machine, the source may have stopped waiting for some of the moves.
    let warnings = wait_for("the source has warned about each outdated map", || {
        let count = fs::read_to_string(&log).ok()?.matches("not know their new owner").count();
        (count >= outdated).then_some(count)
    });
    assert!(warnings < moves.len(), "no wait has ended before its limit");
}

#[test]
fn source_serves_again_while_the_target_is_frozen() {
    let shards = Shards::start(2, 1, &[]);
    let (mut a, key) = (shards.client(0), shards.key(0, "k"));
    assert_eq!(query(&mut a, &format!("SET {key} kept")), "OK");
    let (mut worker, list) = (shards.client(0), shards.key(0, "list"));
    worker.send_raw(format!("BLPOP {list} 0\r\nRPUSH {list} later\r\n").as_bytes()).unwrap();
    wait_for("the worker is blocked", || {
        shards.nodes[0][0].info("blocked_clients").filter(|it| it == "1")
    });
    shards.nodes[1][0].pause();
    assert_eq!(query(&mut a, "CLUSTER MOVESLOTS b 0"), "OK");
    wait_for("the batch is frozen", || layout(&mut a).outgoing());
    wait_for("the batch is aborted", || {
        (query(&mut a, &format!("GET {key}")) == "kept").then_some(())
    });
    // The pop blocks again, and the command behind it does not overtake it.
    assert_eq!(query(&mut a, &format!("RPUSH {list} first")), "1");
    assert_eq!(next_reply(&mut worker), format!("[{list} first]"));
    assert_eq!(next_reply(&mut worker), "1");
    shards.nodes[1][0].signal("CONT");
    wait_for_move(&mut a);
    assert_eq!(query(&mut shards.client(1), &format!("GET {key}")), "kept");
}

#[test]
fn pop_of_a_client_that_has_left_during_the_freeze_is_not_repeated() {
    let shards = Shards::start(2, 1, &[]);
    let (mut a, mut worker, list) = (shards.client(0), shards.client(0), shards.key(0, "list"));
    worker.send(&["BLPOP", &list, "0"]).unwrap();
    wait_for("the worker is blocked", || {
        shards.nodes[0][0].info("blocked_clients").filter(|it| it == "1")
    });
    shards.nodes[1][0].pause();
    assert_eq!(query(&mut a, "CLUSTER MOVESLOTS b 0"), "OK");
    wait_for("the batch is frozen", || layout(&mut a).outgoing());
    drop(worker);
    assert_eq!(
        [query(&mut a, &format!("RPUSH {list} job")), query(&mut a, &format!("LLEN {list}"))],
        ["1"; 2]
    );
}

#[test]
fn write_that_is_logged_behind_the_freeze_is_applied_once_after_an_abort() {
    let shards = Shards::start(2, 1, &[]);
    let (mut a, key) = (shards.client(0), shards.key(0, "k"));
    assert_eq!(query(&mut a, &format!("SET {key} 0")), "OK");
    shards.nodes[1][0].pause();
    // The node proposes the freeze once it has applied the plan, while these writes are on their way.
    let writes = format!("INCR {key}\r\n").repeat(20_000);
    a.send_raw(format!("CLUSTER MOVESLOTS b 0\r\n{writes}").as_bytes()).unwrap();
    assert_eq!(next_reply(&mut a), "OK");
    for count in 1..=20_000 {
        assert_eq!(next_reply(&mut a), count.to_string());
    }
}

#[test]
fn shard_that_starts_from_an_old_copy_gives_up_the_slots_that_have_moved() {
    let mut shards = Shards::start(2, 1, &[]);
    let (key, [dir, copy]) =
        (shards.key(0, "k"), ["a1", "copy"].map(|it| shards.dir.path().join(it)));
    assert_eq!(query(&mut shards.client(0), &format!("SET {key} old")), "OK");
    shards.nodes[0][0].kill();
    copy_dir(&dir, &copy);
    shards.nodes[0][0].restart();
    move_slots(&mut shards.client(0), "b 0");

    shards.nodes[0][0].kill();
    fs::remove_dir_all(&dir).and_then(|()| fs::rename(&copy, &dir)).unwrap();
    shards.nodes[0][0].restart_once_with(&["--adopt-copy"]);
    let mut a = shards.client(0);
    wait_for("the shard is repaired", || {
        query(&mut a, &format!("GET {key}")).starts_with("-MOVED").then_some(())
    });
    assert_eq!([query(&mut a, "DBSIZE"), query(&mut a, "SET bar 1")], ["0", "OK"]);
}

#[test]
fn removed_shard_sends_its_clients_away() {
    let shards = Shards::start(2, 1, &[]);
    let (mut b, mut subscriber) = (shards.client(1), shards.client(1));
    query(&mut subscriber, "SUBSCRIBE news");
    move_slots(&mut b, "a 8192-16383");
    assert_eq!(query(&mut b, "CLUSTER LEAVE"), "OK");
    subscriber.assert_closed();
    for line in [
        "SUBSCRIBE news",
        "PUBLISH news 1",
        "FT.SEARCH i *",
        "ACL SETUSER bob",
        "FLUSHALL",
        "SCAN 0",
    ] {
        assert!(
            query(&mut b, line).starts_with("-CLUSTERDOWN this shard has been removed"),
            "{line}"
        );
    }
    assert!(query(&mut b, "GET foo").starts_with("-MOVED"));
    crate::shard_tools::check(Some(&shards.nodes[1][0]), "shard status", 3, "was removed");
}

#[test]
fn client_that_has_cached_a_missing_key_is_told_about_the_move() {
    let shards = Shards::start(2, 1, &[]);
    let (mut reader, mut listener) = (shards.client(0), shards.client(0));
    let id = query(&mut listener, "CLIENT ID");
    query(&mut listener, "SUBSCRIBE __redis__:invalidate");
    assert_eq!(query(&mut reader, &format!("CLIENT TRACKING on REDIRECT {id}")), "OK");
    assert_eq!(query(&mut reader, &format!("GET {}", shards.key(0, "missing"))), "Nil");
    move_slots(&mut reader, "b 0");
    assert!(next_reply(&mut listener).starts_with("[message __redis__:invalidate"));
}

/// The new shard has no index until it has joined, and no search may depend on that.
#[test]
fn searches_work_while_a_shard_is_added() {
    let shards = Shards::start_without_slots(2, 1, &[]);
    let (mut a, mut b) = (shards.client(0), shards.client(1));
    let describe = |client: &mut Client| {
        let own = inspect_shards(client);
        [own.cluster_id, own.encoded_nodes]
    };
    let ([id, nodes], [new_id, new_nodes]) = (describe(&mut a), describe(&mut b));
    assert_eq!(query(&mut a, &format!("CLUSTER ASSIGN a {id} 0 16383 {nodes}")), "OK");
    assert_eq!(query(&mut a, "FT.CREATE i SCHEMA n NUMERIC"), "OK");
    assert_eq!(query(&mut a, &format!("HSET {{{}}} n 1", tag_for_slot(16383))), "1");
    let sizes = query(&mut a, "INSPECT SLOTS 16382");
    assert!(sizes.starts_with("[0 ") && sizes != "[0 0]", "{sizes}");

    assert_eq!(query(&mut a, &format!("CLUSTER ADDSHARD b {new_id} {new_nodes}")), "OK");
    assert_eq!(query(&mut a, "FT.SEARCH i * LIMIT 0 0"), "[1]");
    assert_eq!(query(&mut b, "CLUSTER MERGE nonsense"), "-ERR syntax error");
    let bytes = layout(&mut a).encode();
    let header = format!("*3\r\n$7\r\nCLUSTER\r\n$5\r\nMERGE\r\n${}\r\n", bytes.len());
    b.send_raw(&[header.as_bytes(), &bytes, b"\r\n"].concat()).unwrap();
    assert_eq!(next_reply(&mut b), "OK");
    move_slots(&mut a, "b 16383");
    assert_eq!([query(&mut a, "FT.SEARCH i * LIMIT 0 0"), query(&mut b, "DBSIZE")], ["[1]", "1"]);
}
