//! Tests the memory budget of requests: rejection, rollback, and agreement between replicas.

use steadfast_core::entry::{BatchPart, encode_proposal};
use steadfast_core::machine::StateMachine;

use crate::allocations::peak_of;
use crate::world::{Argv, NODE, World, batch, split_args};

/// Sends a request and returns its reply.
type RequestFn<'a> = &'a dyn Fn(&mut World) -> String;

const MIB: usize = 1 << 20;

/// Returns a world with the given data limit in MiB. A request may use 16 MiB more, of which 8 MiB
/// may be data.
fn world_with_capacity(mebibytes: usize) -> World {
    let mut world = World::new();
    world.set_capacity((mebibytes * MIB) as u64);
    world
}

/// Sets keys with values of this length until memory is full, and returns the keys.
fn fill(world: &mut World, length: usize) -> Vec<String> {
    let (mut keys, value) = (Vec::new(), "v".repeat(length));
    while world.machine.used_bytes() < world.machine.memory_limit().expect("a memory limit is set")
    {
        let new: Vec<String> =
            (keys.len()..keys.len() + 500).map(|number| format!("k{number}")).collect();
        let pairs = new.iter().flat_map(|key| [key, &value]).map(|arg| arg.clone().into_bytes());
        world.run(0, &[std::iter::once(b"MSET".to_vec()).chain(pairs).collect()]);
        keys.extend(new);
    }
    keys
}

fn transaction(lines: &[&str]) -> Vec<(u16, Argv)> {
    lines.iter().map(|line| (0, split_args(line))).collect()
}

/// Returns the snapshot after a request that changes nothing. A rejected request must leave the
/// same state.
fn snapshot_after_no_op(world: &World) -> Vec<u8> {
    let mut replica = world.restored(usize::MAX);
    replica.query("PING");
    replica.snapshot()
}

#[track_caller]
fn assert_refused(reply: &str) {
    assert!(reply.starts_with("-OOM") && reply.contains("not applied"), "{reply}");
}

/// A short command that needs half a gigabyte is rejected before anything is allocated.
#[test]
fn a_request_over_budget_is_refused() {
    let mut world = world_with_capacity(8);
    world.query("SET old value");
    for line in
        ["SETBIT k 4000000000 1", "SETRANGE old 500000000 x", "BITFIELD k SET u8 4000000000 1"]
    {
        let expected = snapshot_after_no_op(&world);
        let (reply, peak) = peak_of(|| world.query(line));
        assert_refused(&reply);
        assert!(peak < MIB as u64 && world.snapshot() == expected, "{line}: {peak}");
    }
}

/// Everything that a transaction did before it exceeded its budget is undone, including messages
/// and effects on other clients.
#[test]
fn a_transaction_over_budget_is_rolled_back() {
    let mut world = world_with_capacity(8);
    let fields = (0..2000).map(|number| format!(" f{number} v")).collect::<Vec<_>>().concat();
    for line in ["SET a 1", "SET text abcdef", "RPUSH queue 1 2 3", &format!("HSET hash{fields}")] {
        world.query(line);
    }
    world.run_as(9, "SUBSCRIBE news");
    world.run_as(10, "BLPOP jobs 0");
    let expected = snapshot_after_no_op(&world);
    let mut calls = transaction(&[
        "INCR a",
        "INCR a",
        "SETRANGE text 2 X",
        "RENAME queue taken",
        "LPOP taken",
        "HSET hash f1 w",
        "HDEL hash f2",
        "MOVE a 1",
        "PUBLISH news hello",
        "RPUSH jobs job",
        "CLIENT UNBLOCK 10 ERROR",
        "SWAPDB 0 1",
        "FLUSHDB",
        "SWAPDB 0 1",
    ]);
    // Rolling back a single script must keep the undo records of the enclosing transaction.
    for body in [
        "DEL taken;APPEND text y;HSET hash f3 w;!budget",
        "RPOP taken;SET text z;DEL hash;!budget",
        "RPOP taken;SET text z;DEL hash",
    ] {
        calls.push((0, vec![b"EVAL".to_vec(), body.into(), b"0".to_vec()]));
    }
    calls.extend(transaction(&["DEL taken text", "SETBIT k 4000000000 1", "SET after 1"]));
    let mut request = Vec::new();
    steadfast_core::entry::push_transaction(&mut request, 7, crate::world::NO_LIMIT, &[], &calls);
    let proposal = world.proposal(&request);
    let recorded = world.entry(&[proposal]);
    assert_refused(recorded.replies()[0]);
    assert!(recorded.messages.is_empty() && recorded.served.is_empty());
    assert!(world.snapshot() == expected);
}

/// One budget covers the values and write replies of all commands in a request.
#[test]
fn the_commands_of_a_request_share_its_budget() {
    let mut world = world_with_capacity(8);
    let body = (0..100)
        .map(|number| format!("SETRANGE k{number} 1000000 x;"))
        .collect::<Vec<_>>()
        .concat();
    assert_refused(&world.script(&body));
    assert_eq!(world.query("SETRANGE big 2000000 x"), ":2000001");
    assert_refused(&world.exec(&[], &transaction(&["GETEX big PERSIST"; 20])));
    assert_eq!(world.query("DBSIZE"), ":1");
}

/// Each flush retains a database for rollback, even if each runs in a separate script.
#[test]
fn repeated_flushes_are_charged() {
    let flush = vec![b"EVAL".to_vec(), b"SET a 1;FLUSHDB".to_vec(), b"0".to_vec()];
    assert_refused(&world_with_capacity(8).exec(&[], &vec![(0, flush); 1000]));
}

/// A string that grows gets little spare capacity, because spare capacity is not charged.
#[test]
fn appending_does_not_double_a_string() {
    let mut world = world_with_capacity(3);
    let body = fill(&mut world, 1500)[..1500]
        .iter()
        .map(|key| format!("APPEND {key} x;"))
        .collect::<Vec<_>>()
        .concat();
    world.set_capacity((8 * MIB) as u64);
    let (reply, peak) = peak_of(|| world.script(&body));
    assert!(reply == ":1501" && peak < 1500 * 1000, "{reply} {peak}");
}

/// A read that exceeds its node's budget fails without affecting other commands. The enclosing
/// transaction is still applied, as on the other replicas.
#[test]
fn reads_have_a_local_budget() {
    let mut world = world_with_capacity(8);
    world.query(&format!("RPUSH list{}", " x".repeat(10_000)));
    world.read_bytes_max = Some(100_000);
    assert!(world.read("LRANGE list 0 -1").starts_with("-OOM the read"));
    assert_eq!(world.read("LRANGE list 0 1"), "[x x]");
    let reply = world.exec(&[], &transaction(&["INCR n", "LRANGE list 0 -1", "INCR n"]));
    assert!(reply.starts_with("[:1 -OOM the read") && reply.ends_with(" :2]"), "{reply}");
    assert_eq!(world.script("LRANGE list 0 -1;INCR n"), ":3", "a script has the replicated budget");
}

/// Deleting all keys of a full node succeeds as a command, a transaction or a script, and needs
/// little memory beyond the request.
#[test]
fn a_full_node_can_delete_every_key() {
    for length in [8, 200, 1000] {
        let mut full = world_with_capacity(if length < 100 { 4 } else { 12 });
        let keys = fill(&mut full, length);
        let each: Vec<String> = keys.iter().map(|key| format!("DEL {key}")).collect();
        let calls: Vec<(u16, Argv)> = each.iter().map(|line| (0, split_args(line))).collect();
        let (unlink, script) = (format!("UNLINK {}", keys.join(" ")), each.join(";"));
        let variants: [&dyn Fn(&mut World) -> String; 3] =
            [&|world| world.query(&unlink), &|world| world.exec(&[], &calls), &|world| {
                world.script(&script)
            }];
        for variant in variants {
            let mut world = full.restored(usize::MAX);
            assert!(!variant(&mut world).starts_with('-'));
            assert_eq!(world.machine.used_bytes(), 0);
        }
        let request = full.proposal(&batch(0, &[split_args(&unlink)]));
        let (_, peak) = peak_of(|| full.entry(&[request]));
        assert!(
            peak < 64 * keys.len() as u64 + MIB as u64,
            "deleting {} keys of {length} bytes allocated {peak} bytes",
            keys.len()
        );
    }
}

/// A script that deletes many keys and then fails restores all of them in their original order.
#[test]
fn many_deletions_are_undone() {
    let mut world = world_with_capacity(1);
    let keys = fill(&mut world, 20);
    world.query("DEL k1 k2 k3");
    world.query("EXPIRE k5 100");
    world.set_capacity((2 * MIB) as u64);
    world.query(&format!("SET k7 {}", "v".repeat(1000)));
    let body = keys.iter().map(|key| format!("DEL {key};")).collect::<Vec<_>>().concat();
    let before = world.read("KEYS *");
    let (used, revision) = (world.machine.used_bytes(), world.machine.revision());
    assert_refused(&world.script(&format!("{body}SETBIT k 4000000000 1")));
    assert_eq!((world.machine.used_bytes(), world.machine.revision()), (used, revision));
    assert!(world.read("KEYS *") == before && world.read("TTL k5") == ":100");
    world.restored(usize::MAX); // checks every key against the digest
}

/// Notifications never prevent a deletion. Subscribers that would miss notifications are
/// disconnected.
#[test]
fn too_many_notifications_disconnect_their_subscribers() {
    let mut world = world_with_capacity(2);
    let keys = fill(&mut world, 8);
    world.query("CONFIG SET notify-keyspace-events Eg");
    world.run_as(9, "SUBSCRIBE __keyevent@0__:del");
    world.run_as(10, "SUBSCRIBE other");
    let recorded = world.run(0, &[split_args(&format!("DEL {}", keys.join(" ")))]);
    assert_eq!(recorded.replies(), [format!(":{}", keys.len())]);
    assert!((1000..keys.len()).contains(&recorded.messages.len()));
    assert_eq!(recorded.unsubscribed, [9]);
}

/// Under an eviction policy, a large request evicts the same keys on every replica. A request that
/// cannot fit evicts nothing.
#[test]
fn a_large_request_evicts_keys() {
    let mut world = world_with_capacity(24);
    world.query("CONFIG SET maxmemory-policy allkeys-lru");
    world.query("SET lock token NX PX 100000");
    let keys = fill(&mut world, 1000).len() + 1;
    assert_refused(&world.query("SETRANGE huge 100000000 x"));
    assert_eq!(world.machine.key_count(0), keys);
    let mut replica = world.restored(usize::MAX);
    replica.muted = true;
    assert_eq!(world.query("SETRANGE large 12000000 x"), ":12000001");
    replica.run(0, &[split_args("SETRANGE large 12000000 x")]);
    assert_eq!(replica.machine.digest(), world.machine.digest());
    assert!((keys / 2..keys).contains(&world.machine.key_count(0)));
    assert_eq!(world.read("GET lock"), "token");
}

/// The running time of a short request must not grow with the number of keys in the cache.
#[test]
fn a_small_request_does_not_evict_very_many_keys() {
    let mut world = world_with_capacity(36);
    world.query("CONFIG SET maxmemory-policy allkeys-lru");
    let keys = fill(&mut world, 1).len();
    assert_refused(&world.query(&format!("SETRANGE large {} x", 27 * MIB)));
    assert_eq!(world.machine.key_count(0), keys);
    assert_eq!(world.query(&format!("SETRANGE large {} x", 9 * MIB)), format!(":{}", 9 * MIB + 1));
}

/// The parts of a request are discarded as soon as they exceed the budget. The request is rejected
/// even if the replica is restored from a snapshot in the meantime.
#[test]
fn a_request_in_parts_is_charged_as_it_arrives() {
    let mut world = world_with_capacity(1);
    let request = batch(0, &[vec![b"SET".to_vec(), b"k".to_vec(), vec![b'v'; 20 * MIB]]]);
    for part in request.chunks(MIB) {
        world.sequence += 1;
        world.entry(&[encode_proposal(NODE, 1, world.sequence, BatchPart::More, part)]);
        assert!(world.snapshot().len() < 8 * MIB);
    }
    world = world.restored(usize::MAX);
    world.sequence += 1;
    assert_refused(
        world.entry(&[encode_proposal(NODE, 1, world.sequence, BatchPart::Last, &[])]).replies()[0],
    );
    assert_eq!(world.query("SET k v"), "Ok");
}

/// Subscriptions, blocked requests and scripts count against the data limit.
#[test]
fn non_key_state_is_bounded() {
    let name = "n".repeat(100_000);
    for line in ["SUBSCRIBE {}", "BLPOP {} 0", "SCRIPT LOAD {}"] {
        let mut world = world_with_capacity(1);
        let mut replies = (0..200).flat_map(|client| {
            world.run_as(100 + client, &line.replace("{}", &format!("{name}{client}"))).outcomes
        });
        assert!(replies.any(|(.., reply)| reply.starts_with("-OOM")), "{line}");
    }
}

fn finish_snapshot(machine: &mut StateMachine) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let (chunk, is_last) = machine.step_snapshot(MIB)?.expect("memory is intact");
        bytes.extend(chunk);
        if is_last {
            return Some(bytes);
        }
    }
}

/// A replica abandons its snapshot if a request needs the memory, and replies like a replica with
/// no snapshot in progress.
#[test]
fn snapshot_is_abandoned_when_a_request_needs_memory() {
    let mut full = world_with_capacity(12);
    let delete_all = format!("DEL {}", fill(&mut full, 1000).join(" "));
    let refill = transaction(&["INCR n", "SETRANGE big 11000000 x", "INCR n"]);
    let requests: [(RequestFn<'_>, bool); 3] = [
        (&|world| world.query("DEL k1 k2"), true),
        (&|world| world.query(&delete_all), false),
        (&|world| world.query("FLUSHALL") + &world.exec(&[], &refill), false),
    ];
    for (request, survives) in requests {
        let (mut world, mut replica) = (full.restored(usize::MAX), full.restored(usize::MAX));
        world.machine.limit_memory(20 * MIB as u64);
        world.machine.begin_snapshot();
        assert_eq!(request(&mut world), request(&mut replica));
        assert!(world.snapshot() == replica.snapshot());
        let snapshot = finish_snapshot(&mut world.machine);
        assert_eq!(snapshot.is_some(), survives);
        if let Some(bytes) = snapshot {
            let restored = StateMachine::restore(&mut bytes.chunks(MIB))
                .expect("the snapshot should be valid");
            assert_eq!(restored.digest(), full.machine.digest());
        }
    }
}

/// Values in the free queue are freed immediately if a request needs their memory.
#[test]
fn deleted_values_are_freed_for_a_request() {
    let mut world = world_with_capacity(12);
    fill(&mut world, 1000);
    world.machine.limit_memory(20 * MIB as u64);
    let (reply, peak) =
        peak_of(|| world.query("FLUSHALL") + &world.query("SETRANGE big 11000000 x"));
    assert_eq!(reply, "Ok:11000001");
    assert!(peak < MIB as u64, "{peak}");
}

/// The failed attempt adds a document to the index, which must not count as memory to release.
#[test]
fn indexed_write_gets_the_memory_of_a_snapshot_or_of_clients() {
    let mut empty = world_with_capacity(12);
    empty.query("FT.CREATE i SCHEMA text TEXT");
    empty.query("HSET old text hello");
    let request = transaction(&["HSET new text hello", "DEL old", "SETRANGE big 11000000 x"]);
    let holders: [fn(&mut StateMachine); 2] =
        [|machine| _ = machine.begin_snapshot(), |machine| machine.set_client_memory(15 << 20)];
    for hold_memory in holders {
        let (mut world, mut replica) = (empty.restored(usize::MAX), empty.restored(usize::MAX));
        world.machine.limit_memory(20 * MIB as u64);
        hold_memory(&mut world.machine);
        assert_eq!(world.exec(&[], &request), replica.exec(&[], &request));
        assert_eq!(world.read("STRLEN big"), ":11000001");
    }
}
