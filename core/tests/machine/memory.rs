//! The memory budget of requests: what is refused, what is rolled back, and that every replica decides alike.

use steadfast_core::entry::{Part, encode_parcel};
use steadfast_core::machine::StateMachine;

use crate::allocations::peak_of;
use crate::world::{NODE, Words, World, batch, words};

/// Sends a request and returns its reply.
type Request<'a> = &'a dyn Fn(&mut World) -> String;

const MIB: usize = 1 << 20;

/// A state whose smallest node has room for this many MiB of data. A request may take 16 MiB more, of which data may take 8.
fn with_room(mebibytes: usize) -> World {
    let mut world = World::new();
    assert_eq!(world.say(&format!("CONFIG SET room-bytes {}", mebibytes * MIB)), "Ok");
    world
}

/// Sets keys with values of this length until memory is full, and returns the keys.
fn fill(world: &mut World, length: usize) -> Vec<String> {
    let (mut keys, value) = (Vec::new(), "v".repeat(length));
    while world.machine.used_bytes() < world.machine.memory_limit().expect("there is a room") {
        let new: Vec<String> =
            (keys.len()..keys.len() + 500).map(|number| format!("k{number}")).collect();
        let pairs = new.iter().flat_map(|key| [key, &value]).map(|word| word.clone().into_bytes());
        world.run(0, &[std::iter::once(b"MSET".to_vec()).chain(pairs).collect()]);
        keys.extend(new);
    }
    keys
}

fn transaction(lines: &[&str]) -> Vec<(u16, Words)> {
    lines.iter().map(|line| (0, words(line))).collect()
}

/// The state after a request that changes nothing, which every refused request must leave too.
fn untouched(world: &World) -> Vec<u8> {
    let mut twin = world.restored(usize::MAX);
    twin.say("PING");
    twin.snapshot()
}

#[track_caller]
fn assert_refused(reply: &str) {
    assert!(reply.starts_with("-OOM") && reply.contains("not applied"), "{reply}");
}

/// A short command that asks for half a gigabyte is refused before anything is allocated.
#[test]
fn a_request_over_budget_is_refused() {
    let mut world = with_room(8);
    world.say("SET old value");
    for line in
        ["SETBIT k 4000000000 1", "SETRANGE old 500000000 x", "BITFIELD k SET u8 4000000000 1"]
    {
        let expected = untouched(&world);
        let (reply, peak) = peak_of(|| world.say(line));
        assert_refused(&reply);
        assert!(peak < MIB as u64 && world.snapshot() == expected, "{line}: {peak}");
    }
}

/// Everything that a transaction did before it exceeded its budget is undone, including messages and effects on other clients.
#[test]
fn a_transaction_over_budget_is_rolled_back() {
    let mut world = with_room(8);
    let fields = (0..2000).map(|number| format!(" f{number} v")).collect::<Vec<_>>().concat();
    for line in ["SET a 1", "SET text abcdef", "RPUSH queue 1 2 3", &format!("HSET hash{fields}")] {
        world.say(line);
    }
    world.run_as(9, "SUBSCRIBE news");
    world.run_as(10, "BLPOP jobs 0");
    let expected = untouched(&world);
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
    // A script that is rolled back by itself must not lose what the transaction still needs for its own rollback.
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
    let parcel = world.parcel(&request);
    let heard = world.entry(&[parcel]);
    assert_refused(heard.words()[0]);
    assert!(heard.messages.is_empty() && heard.served.is_empty());
    assert!(world.snapshot() == expected);
}

/// The budget covers a whole request, not each of its commands: values, and the replies of writes.
#[test]
fn the_commands_of_a_request_share_its_budget() {
    let mut world = with_room(8);
    let body = (0..100)
        .map(|number| format!("SETRANGE k{number} 1000000 x;"))
        .collect::<Vec<_>>()
        .concat();
    assert_refused(&world.script(&body));
    assert_eq!(world.say("SETRANGE big 2000000 x"), ":2000001");
    assert_refused(&world.exec(&[], &transaction(&["GETEX big PERSIST"; 20])));
    assert_eq!(world.say("DBSIZE"), ":1");
}

/// Each flush keeps a database for the rollback, also if every one is in a script of its own.
#[test]
fn repeated_flushes_are_charged() {
    let flush = vec![b"EVAL".to_vec(), b"SET a 1;FLUSHDB".to_vec(), b"0".to_vec()];
    assert_refused(&with_room(8).exec(&[], &vec![(0, flush); 1000]));
}

/// A string that grows gets little spare capacity, because spare capacity is not charged.
#[test]
fn appending_does_not_double_a_string() {
    let mut world = with_room(3);
    let body = fill(&mut world, 1500)[..1500]
        .iter()
        .map(|key| format!("APPEND {key} x;"))
        .collect::<Vec<_>>()
        .concat();
    world.say(&format!("CONFIG SET room-bytes {}", 8 * MIB));
    let (reply, peak) = peak_of(|| world.script(&body));
    assert!(reply == ":1501" && peak < 1500 * 1000, "{reply} {peak}");
}

/// A read that exceeds the budget of its node fails alone. The transaction around it is applied, as on the other replicas.
#[test]
fn reads_have_a_local_budget() {
    let mut world = with_room(8);
    world.say(&format!("RPUSH list{}", " x".repeat(10_000)));
    world.machine.limit_reads(100_000);
    assert!(world.read("LRANGE list 0 -1").starts_with("-OOM the read"));
    assert_eq!(world.read("LRANGE list 0 1"), "[x x]");
    let reply = world.exec(&[], &transaction(&["INCR n", "LRANGE list 0 -1", "INCR n"]));
    assert!(reply.starts_with("[:1 -OOM the read") && reply.ends_with(" :2]"), "{reply}");
    assert_eq!(world.script("LRANGE list 0 -1;INCR n"), ":3", "a script has the replicated budget");
}

/// Deleting all keys of a full node succeeds in every form, and needs little memory beside the request.
#[test]
fn a_full_node_can_delete_every_key() {
    for length in [8, 200, 1000] {
        let mut full = with_room(if length < 100 { 4 } else { 12 });
        let keys = fill(&mut full, length);
        let each: Vec<String> = keys.iter().map(|key| format!("DEL {key}")).collect();
        let calls: Vec<(u16, Words)> = each.iter().map(|line| (0, words(line))).collect();
        let (unlink, script) = (format!("UNLINK {}", keys.join(" ")), each.join(";"));
        let forms: [&dyn Fn(&mut World) -> String; 3] =
            [&|world| world.say(&unlink), &|world| world.exec(&[], &calls), &|world| {
                world.script(&script)
            }];
        for form in forms {
            let mut world = full.restored(usize::MAX);
            assert!(!form(&mut world).starts_with('-'));
            assert_eq!(world.machine.used_bytes(), 0);
        }
        let request = full.parcel(&batch(0, &[words(&unlink)]));
        let (_, peak) = peak_of(|| full.entry(&[request]));
        assert!(
            peak < 64 * keys.len() as u64 + MIB as u64,
            "{} keys of {length} bytes took {peak}",
            keys.len()
        );
    }
}

/// A script that deletes many keys and then fails puts all of them back in their order.
#[test]
fn many_deletions_are_undone() {
    let mut world = with_room(1);
    let keys = fill(&mut world, 20);
    world.say("DEL k1 k2 k3");
    world.say("EXPIRE k5 100");
    world.say(&format!("CONFIG SET room-bytes {}", 2 * MIB));
    world.say(&format!("SET k7 {}", "v".repeat(1000)));
    let body = keys.iter().map(|key| format!("DEL {key};")).collect::<Vec<_>>().concat();
    let before = world.read("KEYS *");
    let (used, revision) = (world.machine.used_bytes(), world.machine.revision());
    assert_refused(&world.script(&format!("{body}SETBIT k 4000000000 1")));
    assert_eq!((world.machine.used_bytes(), world.machine.revision()), (used, revision));
    assert!(world.read("KEYS *") == before && world.read("TTL k5") == ":100");
    world.restored(usize::MAX); // checks every key against the digest
}

/// Notifications never prevent a deletion. Subscribers that would miss some are disconnected.
#[test]
fn too_many_notifications_disconnect_their_subscribers() {
    let mut world = with_room(2);
    let keys = fill(&mut world, 8);
    world.say("CONFIG SET notify-keyspace-events Eg");
    world.run_as(9, "SUBSCRIBE __keyevent@0__:del");
    world.run_as(10, "SUBSCRIBE other");
    let heard = world.run(0, &[words(&format!("DEL {}", keys.join(" ")))]);
    assert_eq!(heard.words(), [format!(":{}", keys.len())]);
    assert!((1000..keys.len()).contains(&heard.messages.len()));
    assert_eq!(heard.cut_off, [9]);
}

/// Under an evicting policy a large request evicts keys, the same on every replica. A request that cannot fit evicts nothing.
#[test]
fn a_large_request_evicts_keys() {
    let mut world = with_room(24);
    world.say("CONFIG SET maxmemory-policy allkeys-lru");
    world.say("SET lock token NX PX 100000");
    let keys = fill(&mut world, 1000).len() + 1;
    assert_refused(&world.say("SETRANGE huge 100000000 x"));
    assert_eq!(world.machine.key_count(0), keys);
    let mut twin = world.restored(usize::MAX);
    twin.deaf = true;
    assert_eq!(world.say("SETRANGE large 12000000 x"), ":12000001");
    twin.run(0, &[words("SETRANGE large 12000000 x")]);
    assert_eq!(twin.machine.digest(), world.machine.digest());
    assert!((keys / 2..keys).contains(&world.machine.key_count(0)));
    assert_eq!(world.read("GET lock"), "token");
}

/// The time of a short request must not grow with the number of keys in the cache.
#[test]
fn a_small_request_does_not_evict_very_many_keys() {
    let mut world = with_room(36);
    world.say("CONFIG SET maxmemory-policy allkeys-lru");
    let keys = fill(&mut world, 1).len();
    assert_refused(&world.say(&format!("SETRANGE large {} x", 27 * MIB)));
    assert_eq!(world.machine.key_count(0), keys);
    assert_eq!(world.say(&format!("SETRANGE large {} x", 9 * MIB)), format!(":{}", 9 * MIB + 1));
}

/// The parts of a request are discarded as soon as they exceed the budget, also across a snapshot.
#[test]
fn a_request_in_parts_is_charged_as_it_arrives() {
    let mut world = with_room(1);
    let request = batch(0, &[vec![b"SET".to_vec(), b"k".to_vec(), vec![b'v'; 20 * MIB]]]);
    for part in request.chunks(MIB) {
        world.sequence += 1;
        world.entry(&[encode_parcel(NODE, 1, world.sequence, Part::More, part)]);
        assert!(world.snapshot().len() < 8 * MIB);
    }
    world = world.restored(usize::MAX);
    world.sequence += 1;
    assert_refused(
        world.entry(&[encode_parcel(NODE, 1, world.sequence, Part::Last, &[])]).words()[0],
    );
    assert_eq!(world.say("SET k v"), "Ok");
}

/// Subscriptions, blocked requests and scripts count as stored, so they cannot grow without end either.
#[test]
fn state_beside_the_keys_is_bounded() {
    let name = "n".repeat(100_000);
    for line in ["SUBSCRIBE {}", "BLPOP {} 0", "SCRIPT LOAD {}"] {
        let mut world = with_room(1);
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

/// A replica abandons its snapshot if a request needs the memory, and answers like a replica that has none in progress.
#[test]
fn a_snapshot_gives_way_to_a_request() {
    let mut full = with_room(12);
    let delete_all = format!("DEL {}", fill(&mut full, 1000).join(" "));
    let refill = transaction(&["INCR n", "SETRANGE big 11000000 x", "INCR n"]);
    let requests: [(Request<'_>, bool); 3] = [
        (&|world| world.say("DEL k1 k2"), true),
        (&|world| world.say(&delete_all), false),
        (&|world| world.say("FLUSHALL") + &world.exec(&[], &refill), false),
    ];
    for (request, survives) in requests {
        let (mut world, mut twin) = (full.restored(usize::MAX), full.restored(usize::MAX));
        world.machine.limit_memory(20 * MIB as u64);
        world.machine.begin_snapshot();
        assert_eq!(request(&mut world), request(&mut twin));
        assert!(world.snapshot() == twin.snapshot());
        let snapshot = finish_snapshot(&mut world.machine);
        assert_eq!(snapshot.is_some(), survives);
        if let Some(bytes) = snapshot {
            let restored = StateMachine::restore(&mut bytes.chunks(MIB)).expect("it is whole");
            assert_eq!(restored.digest(), full.machine.digest());
        }
    }
}

/// Values that wait to be freed in steps are freed at once if a request needs their memory.
#[test]
fn deleted_values_are_freed_for_a_request() {
    let mut world = with_room(12);
    fill(&mut world, 1000);
    world.machine.limit_memory(20 * MIB as u64);
    let (reply, peak) = peak_of(|| world.say("FLUSHALL") + &world.say("SETRANGE big 11000000 x"));
    assert_eq!(reply, "Ok:11000001");
    assert!(peak < MIB as u64, "{peak}");
}
