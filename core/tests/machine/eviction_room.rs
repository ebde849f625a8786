//! Tests how requests get memory on a full node: the room that the leader makes for them, the reserve
//! of scripts, and the fallback.

use steadfast_core::entry::{self, BatchPart, encode_proposal, encode_register, encode_retire};
use steadfast_core::machine::RequestMemory;
use steadfast_core::machine::control::{Capacity, Control};

use crate::eviction::{configured_world, evict_to_limit};
use crate::world::{Argv, CLIENT, NODE, World, batch, split_args};
use steadfast_core::base::stamp::UnixMillis;

const MIB: usize = 1 << 20;

/// Returns a node that is full with 40 MiB of data. The keys `hot:0` to `hot:99` were written first
/// and read last.
fn full_node(policy: &str, can_spill: bool) -> World {
    let mut world = configured_world(&format!("maxmemory-policy {policy}"));
    let capacity = Capacity { bytes: 40 << 20, voters: Vec::new(), can_spill };
    world.control(&Control::SetCapacity(capacity));
    for (prefix, count, bytes) in [("hot", 100, 10), ("page", 1040, 40_000)] {
        let lines = (0..count).map(|number| format!("SETRANGE {prefix}:{number} {bytes} x"));
        world.run(0, &lines.map(|line| split_args(&line)).collect::<Vec<_>>());
        world.now += 1000;
    }
    assert_eq!(read_hot_keys(&world), 100);
    world
}

fn read_hot_keys(world: &World) -> usize {
    (0..100).filter(|number| world.read(&format!("GET hot:{number}")) != "Nil").count()
}

fn memory_of(world: &World, request: &[u8]) -> Option<RequestMemory> {
    let requests = entry::decode_whole_batch(request).expect("the request is valid");
    RequestMemory::of(&world.machine, &requests[0].body, request.len() as u64)
}

fn run_in_parts(world: &mut World, request: &[u8]) -> String {
    let parts = request.chunks(MIB).map(|part| (BatchPart::More, part));
    let replies = parts.chain([(BatchPart::Last, &[][..])]).flat_map(|(kind, part)| {
        world.sequence += 1;
        world.entry(&[encode_proposal(NODE, 1, world.sequence, kind, part)]).outcomes
    });
    replies.map(|(.., reply)| reply).collect()
}

/// Encodes a command whose last argument has `mebibytes`.
fn with_value(line: &str, mebibytes: usize) -> Vec<u8> {
    batch(0, &[[split_args(line), vec![vec![b'v'; mebibytes * MIB]]].concat()])
}

fn transaction(count: usize, lines: &str) -> Vec<u8> {
    let lines = (0..count).flat_map(|it| lines.split(';').map(move |line| (it, line)));
    let calls: Vec<(u16, Argv)> =
        lines.map(|(it, line)| (0, split_args(&line.replace('#', &format!("{it:040}"))))).collect();
    let mut bytes = Vec::new();
    entry::push_transaction(&mut bytes, CLIENT, UnixMillis(u64::MAX), &[], &calls);
    bytes
}

#[test]
fn estimated_room_suffices_and_comes_from_idle_keys() {
    let elements = |name: &str| {
        let elements = (0..120_000).map(|number| format!("{number:040}").into_bytes());
        batch(0, &[split_args(name).into_iter().chain(elements).collect()])
    };
    let json =
        |text: &str| batch(0, &[[split_args("JSON.SET large $"), vec![text.into()]].concat()]);
    let requests = [
        with_value("SET large", 12),
        with_value("HSET large field", 6),
        with_value("RPUSH large", 6),
        with_value("ZADD large 1", 5),
        with_value("XADD large * field", 5),
        json(&format!("\"{}\"", "v".repeat(4 * MIB))),
        json(&format!("[{}0]", "0.123456,".repeat(200_000))),
        elements("MSET"),
        elements("SADD large"),
        transaction(50_000, "SET key:# # EX 100"),
        transaction(30_000, "HSET key:# field #;EXPIRE key:# 100"),
    ];
    for (number, request) in requests.iter().enumerate() {
        let mut world = full_node("allkeys-lru", false);
        let room = memory_of(&world, request).expect("the request can fit").room_bytes;
        world.control(&Control::MakeRoom(room));
        assert!(!evict_to_limit(&mut world).is_empty(), "{number}");
        assert!(!run_in_parts(&mut world, request).starts_with('-'), "{number}");
        let used = request.len() as u64 + world.machine.last_charge();
        assert!(room < used * 3 / 2, "{number}: {room} bytes were freed, and {used} used");
        assert_eq!(world.machine.statistics().evicted_keys_fallback, 0, "{number}");
        assert_eq!((read_hot_keys(&world), world.machine.room_shortfall()), (100, 0), "{number}");
    }
}

#[test]
fn room_survives_a_snapshot_but_not_its_gateway() {
    for departure in [encode_register(NODE, 2, ""), encode_retire(NODE, 1)] {
        let mut world = full_node("allkeys-lru", false);
        world.control(&Control::MakeRoom(20 << 20));
        let mut world = world.restored(usize::MAX);
        assert!(world.machine.room_shortfall() > 4 << 20);
        world.entry(&[departure]);
        assert_eq!(world.machine.room_shortfall(), 0);
    }
}

#[test]
fn nothing_is_evicted_for_a_request_that_cannot_fit() {
    let mut world = full_node("allkeys-lru evict-protect-keys page:*", false);
    assert_eq!(memory_of(&world, &with_value("SET large", 12)), None);
    world.control(&Control::MakeRoom(20 << 20));
    assert!(evict_to_limit(&mut world).is_empty());

    // One collection can be evicted, but not the large one.
    let mut world = configured_world("maxmemory 8mb maxmemory-policy allkeys-lru");
    (0..64).for_each(|number| drop(world.query(&format!("RPUSH small:{number} x"))));
    assert_eq!(run_in_parts(&mut world, &with_value("RPUSH backlog", 6)), ":1");
    assert_eq!(memory_of(&world, &with_value("SET large", 3)), None);

    let mut world = configured_world("maxmemory 1mb maxmemory-policy allkeys-lru");
    assert!(run_in_parts(&mut world, &with_value("SET large", 2)).starts_with("-OOM"));

    let mut world = full_node("allkeys-lru", true);
    let endless: Vec<_> = (0..100).map(|number| format!("SETRANGE new:{number} {MIB} x")).collect();
    assert!(world.script(&endless.join(";")).starts_with("-OOM"));
    assert_eq!(world.machine.statistics().evicted_keys, 0);
}

/// These requests are too small to announce their size, and arrive faster than the leader evicts.
#[test]
fn fallback_accepts_every_write_and_does_not_single_out_old_keys() {
    let mut world = full_node("allkeys-lru", false);
    for number in 0..12 {
        assert_eq!(world.query(&format!("SETRANGE new:{number} {} x", MIB - 1)), format!(":{MIB}"));
    }
    let statistics = world.machine.statistics();
    assert!(
        statistics.evicted_keys > 0 && statistics.evicted_keys == statistics.evicted_keys_fallback
    );
    assert!(read_hot_keys(&world) > 60);
}

#[test]
fn script_may_use_the_reserve_only_if_the_data_does_not_grow() {
    let temporary = format!("DEL page:0;SETRANGE temporary {} x;DEL temporary", 24 * MIB);
    let mut world = full_node("noeviction", true);
    assert!(world.script(&format!("{temporary};SETRANGE new 100000 x")).starts_with("-OOM"));
    assert_eq!(world.read("EXISTS page:0 new"), ":1");
    assert_eq!(world.restored(usize::MAX).script(&temporary), ":1");
    // A node that cannot spill would run out of memory.
    assert!(full_node("noeviction", false).script(&temporary).starts_with("-OOM"));
}
