//! Tests individual guarantees of the state machine through its public API: time, expiry, gateways
//! and panic containment. See `watch.rs` for WATCH, and `properties.rs` for property tests with
//! random commands.

use steadfast_core::base::key_hash::slot_of;
use steadfast_core::base::stamp::{Stamp, UnixMillis};
use steadfast_core::entry::{
    BatchPart, EntryError, SEMANTICS_LEVEL, decode_op, encode_bootstrap, encode_entry,
    encode_level, encode_proposal, encode_register, encode_retire, encode_tick, encode_unreachable,
    push_command,
};
use steadfast_core::machine::{StateMachine, WatchOutcome};
use steadfast_core::state::gateways::GatewayState;
use steadfast_core::state::settings::Settings;

use crate::world::{NODE, Recorded, START, TestSandbox, World, batch, snapshot_of, split_args};

/// The id of a second gateway node.
const OTHER_NODE: u64 = 9;

/// An entry whose stamp is earlier than the previous entry's is applied at the previous entry's
/// time.
#[test]
fn stamp_time_never_decreases() {
    let mut world = World::new();
    let (_, applied) = world.entry_at(START + 500, &[encode_tick()]);
    assert_eq!(applied.stamp.time, UnixMillis(START + 500));
    let (_, applied) = world.entry_at(START + 100, &[encode_tick()]);
    assert_eq!(applied.stamp.time, UnixMillis(START + 500));
    assert_eq!(world.machine.last_stamp().time, UnixMillis(START + 500));
}

/// Only the next index is accepted. Raft's empty entries also advance the index.
#[test]
fn out_of_order_entry_is_rejected() {
    let mut world = World::new();
    let entry = encode_entry(Stamp::default(), []);
    let mut recorded = Recorded::default();
    let refused = world.machine.apply(5, &entry, &mut world.sandbox, &mut recorded);
    assert_eq!(refused, Err(EntryError::OutOfOrder { expected: 2, found: 5 }));
    let stamp = world.machine.last_stamp();
    let applied = world
        .machine
        .apply(2, &[], &mut world.sandbox, &mut recorded)
        .expect("an empty entry is valid");
    assert_eq!((applied.index, applied.stamp), (2, stamp));
    assert_eq!(recorded, Recorded::default());
}

/// If the second batch of an entry is malformed, the first batch is not applied either.
#[test]
fn an_unreadable_entry_changes_nothing() {
    let mut world = World::new();
    let digest = world.machine.digest();
    let mut damaged = batch(0, &[split_args("SET b 1")]);
    damaged.pop();
    let mut unknown = batch(0, &[split_args("SET b 1")]);
    unknown[4] = 99;
    for (bad, expected) in
        [(damaged, EntryError::Truncated), (unknown, EntryError::UnknownRequest(99))]
    {
        let ops = [
            encode_proposal(NODE, 1, 1, BatchPart::Whole, &batch(0, &[split_args("SET a 1")])),
            encode_proposal(NODE, 1, 2, BatchPart::Whole, &bad),
        ];
        let stamp = Stamp::new(UnixMillis(START + 9), 0);
        let payload = encode_entry(stamp, ops.iter().map(Vec::as_slice));
        let mut recorded = Recorded::default();
        assert_eq!(
            world.machine.apply(2, &payload, &mut world.sandbox, &mut recorded),
            Err(expected)
        );
        assert_eq!(recorded, Recorded::default());
        assert_eq!(world.machine.digest(), digest);
        assert_eq!(world.machine.applied_index(), 1);
    }
}

/// A malformed multi-part batch is detected when its last part is applied. The machine then rejects
/// all further entries.
#[test]
fn an_unreadable_batch_in_parts_stops_the_machine() {
    let mut world = World::new();
    world.entry(&[encode_proposal(NODE, 1, 1, BatchPart::More, b"nonsense")]);
    let last = encode_proposal(NODE, 1, 2, BatchPart::Last, b"nonsense");
    let stamp = Stamp::new(UnixMillis(START), 0);
    let payload = encode_entry(stamp, [&last[..]]);
    let tick = encode_tick();
    for payload in [payload, encode_entry(stamp, [&tick[..]])] {
        let refused =
            world.machine.apply(3, &payload, &mut world.sandbox, &mut Recorded::default());
        assert_eq!(refused, Err(EntryError::Truncated));
        assert_eq!(world.machine.applied_index(), 2);
    }
}

#[test]
fn whole_batch_discards_partial_batch() {
    let mut world = World::new();
    let bytes = batch(0, &[split_args("INCR n")]);
    let recorded = world.entry(&[
        encode_proposal(NODE, 1, 1, BatchPart::More, &bytes[..10]),
        encode_proposal(NODE, 1, 2, BatchPart::Whole, &bytes),
        encode_proposal(NODE, 1, 3, BatchPart::Last, &bytes),
    ]);
    assert_eq!(
        (recorded.replies(), recorded.applied_proposals.clone()),
        (vec![":1", ":2"], vec![1, 2, 3])
    );
}

#[test]
fn second_bootstrap_is_ignored() {
    let mut world = World::empty();
    assert_eq!(world.machine.cluster_id(), 0);
    let mut settings = Settings::default();
    assert_eq!(settings.set(b"notify-keyspace-events", b"KEA"), Some(Ok(())));
    world.entry(&[encode_bootstrap(7, [1, 2], &settings.encode_changed(), &[])]);
    assert_eq!((world.machine.cluster_id(), world.machine.settings()), (7, &settings));
    let digest = world.machine.digest();
    world.entry(&[encode_bootstrap(8, [3, 4], &[], &[])]);
    assert_eq!((world.machine.cluster_id(), world.machine.digest()), (7, digest));
}

/// The bootstrap entry sets the hash key. Keys that were written before it can still be found
/// afterwards.
#[test]
fn a_late_bootstrap_keeps_every_key() {
    let mut world = World::empty();
    world.entry(&[encode_register(NODE, 1, "")]);
    for number in 0..50 {
        world.query(&format!("SET {{t}}{number} x PX {}", 1000 + number));
    }
    world.entry(&[encode_bootstrap(7, [1, 2], &[], &[])]);
    assert_eq!(world.read("EXISTS {t}0 {t}25 {t}49"), ":3");
    world.now += 2000;
    world.entry(&[encode_tick()]);
    assert_eq!(world.read("DBSIZE"), ":0");
}

/// A proposal is applied once, in order, and only for the registered incarnation.
#[test]
fn proposals_apply_exactly_once() {
    let mut world = World::new();
    let proposal = |incarnation, sequence| {
        encode_proposal(
            NODE,
            incarnation,
            sequence,
            BatchPart::Whole,
            &batch(0, &[split_args("INCR n")]),
        )
    };
    assert_eq!(world.entry(&[proposal(1, 1)]).replies(), [":1"]);
    for stray in [proposal(1, 1), proposal(1, 3), proposal(2, 1), proposal(0, 2)] {
        assert_eq!(world.entry(&[stray]), Recorded::default());
    }
    assert_eq!(world.entry(&[proposal(1, 2), proposal(1, 3)]).replies(), [":2", ":3"]);
    assert_eq!(
        world.machine.gateways().state_of(NODE),
        Some(GatewayState { incarnation: 1, last_applied: 3 })
    );
    world.entry(&[encode_register(NODE, 4, "")]);
    assert_eq!(world.entry(&[proposal(1, 4), proposal(4, 4)]), Recorded::default());
    assert_eq!(world.entry(&[proposal(4, 1)]).replies(), [":4"]);
    let statistics = world.machine.statistics();
    assert_eq!(statistics.duplicate_proposals, 1);
    assert_eq!(statistics.gap_proposals, 2);
    assert_eq!(statistics.fenced_proposals, 3);
}

/// When a gateway's session expires, its waiters and subscribers are removed, and the gateway is
/// notified if it is still running. Its sequence numbers remain valid, but a partially received
/// batch is not executed.
#[test]
fn session_expiry_cancels_waiters_and_subscriptions() {
    let mut world = World::new();
    assert_eq!(world.run_as(3, "BLPOP q 0").blocked, [(1, 0)]);
    world.run_as(4, "SUBSCRIBE news");
    assert_eq!(
        world.entry(&[encode_retire(NODE, 2)]),
        Recorded::default(),
        "the incarnation is not registered"
    );
    let whole = batch(0, &[split_args("INCR n")]);
    let (first, rest) = whole.split_at(5);
    let recorded =
        world.entry(&[encode_proposal(NODE, 1, 3, BatchPart::More, first), encode_retire(NODE, 1)]);
    assert_eq!(
        (recorded.served, recorded.unsubscribed),
        (vec![(1, 0, "session expired".to_owned())], vec![4])
    );
    assert_eq!(world.machine.waiter_count(), 0);
    let mut restored = world.restored(1000);
    let last = encode_proposal(NODE, 1, 4, BatchPart::Last, rest);
    for world in [&mut world, &mut restored] {
        let recorded = world.entry(std::slice::from_ref(&last));
        assert_eq!(
            (recorded.replies(), &recorded.applied_proposals[..]),
            (vec!["too late"], &[4][..])
        );
        world.sequence = 4;
        assert_eq!(world.query("INCR n"), ":1");
    }
    assert_eq!(world.query("RPUSH q a"), ":1");
    assert_eq!(world.query("LLEN q"), ":1");
    assert_eq!(world.run_as(3, "BLPOP q 0").replies(), ["[q a]"], "the gateway works as before");
}

/// A waiter on an unreachable node is skipped but keeps its position. It is served from the
/// remaining elements when the node is reachable again.
#[test]
fn waiters_on_unreachable_node_are_skipped() {
    let mut world = World::new();
    assert_eq!(world.run_as(3, "BLPOP other q 0").blocked, [(1, 0)]);
    assert_eq!(world.run_as(4, "BLPOP q 0").blocked, [(2, 0)]);
    assert_eq!(world.entry(&[encode_unreachable(NODE, 2, true)]), Recorded::default());
    world.entry(&[encode_unreachable(NODE, 1, true)]);
    let mut restored = world.restored(1000);
    for world in [&mut world, &mut restored] {
        world.entry(&[encode_register(OTHER_NODE, 1, "")]);
        let push = |sequence, line: &str| {
            encode_proposal(
                OTHER_NODE,
                1,
                sequence,
                BatchPart::Whole,
                &batch(0, &[split_args(line)]),
            )
        };
        assert!(world.entry(&[push(1, "RPUSH q a b c")]).served.is_empty());
        assert!(world.entry(&[push(2, "LPOP q")]).served.is_empty(), "other clients can pop");
        let served = world.entry(&[encode_unreachable(NODE, 1, false)]).served;
        assert_eq!(served, [(1, 0, "[q b]".to_owned()), (2, 0, "[q c]".to_owned())]);
        assert!(world.entry(&[encode_unreachable(NODE, 1, false)]).served.is_empty());
    }
    assert_eq!(world.machine.digest(), restored.machine.digest());
}

/// A node announces its address on every startup. The address is part of the state and of
/// snapshots.
#[test]
fn addresses_are_announced() {
    let mut world = World::new();
    assert_eq!(world.machine.gateways().announced(NODE), None, "no address was announced");
    let before = world.machine.digest();
    world.entry(&[encode_register(NODE, 2, "redis-1:6379")]);
    assert_eq!(world.machine.gateways().announced(NODE), Some("redis-1:6379"));
    assert_ne!(world.machine.digest(), before);
    world.entry(&[encode_register(NODE, 1, "older:1"), encode_register(7, 1, "[::1]:6380")]);
    let mut chunks = Vec::new();
    world.machine.snapshot(&mut |chunk| chunks.push(chunk));
    let restored = StateMachine::restore(&mut chunks.iter().map(Vec::as_slice))
        .expect("the snapshot should be valid");
    for machine in [&world.machine, &restored] {
        assert_eq!(machine.gateways().announced(NODE), Some("redis-1:6379"));
        assert_eq!(
            (machine.gateways().announced(7), machine.gateways().announced(8)),
            (Some("[::1]:6380"), None)
        );
    }
    let mut malformed = encode_register(NODE, 3, "x");
    *malformed.last_mut().expect("the operation ends with the address") = 0xFF;
    assert!(
        matches!(decode_op(&malformed), Err(EntryError::Malformed(_))),
        "the address is not UTF-8"
    );
}

/// The semantics level never decreases, and is part of the state and of snapshots. If a release
/// does not support a level, it rejects the entry that sets that level, as well as any state that
/// is already at that level.
#[test]
fn semantics_level_is_raised_by_an_entry() {
    let mut world = World::new();
    let supported = world.machine.level();
    assert_eq!(supported, SEMANTICS_LEVEL);
    let later = supported + 1;
    let entry = encode_entry(Stamp::default(), [&encode_tick()[..], &encode_level(later)]);
    let (index, before) = (world.machine.applied_index() + 1, world.machine.digest());
    let mut recorded = Recorded::default();
    let refused = world.machine.apply(index, &entry, &mut world.sandbox, &mut recorded);
    assert_eq!(refused, Err(EntryError::UnsupportedLevel { level: later, known: supported }));
    assert_eq!((world.machine.applied_index() + 1, world.machine.digest()), (index, before));

    let machine = std::mem::take(&mut world.machine);
    world.machine =
        machine.with_supported_level(later).expect("a higher supported level is accepted");
    world.entry(&[encode_level(later)]);
    assert_eq!(world.machine.level(), later);
    assert_ne!(world.machine.digest(), before);
    world.entry(&[encode_level(supported)]);
    assert_eq!(world.machine.level(), later, "the level never decreases");
    let restored = world.restored(100);
    assert_eq!(restored.machine.level(), later);
    let refused = restored.machine.with_supported_level(supported).err();
    assert_eq!(refused, Some(EntryError::UnsupportedLevel { level: later, known: supported }));
}

/// Cluster slots cover only database 0.
#[test]
fn keys_of_slot_returns_live_keys() {
    let mut world = World::new();
    world.query("SET {t}a 1");
    world.query("SET {t}b 1 PX 50");
    world.query("SET {t}c 1");
    let slot = usize::from(slot_of(b"t"));
    assert_eq!(world.machine.keys_of_slot(slot, 2), (vec![&b"{t}a"[..], b"{t}b"], 3));
    world.now += 1000;
    world.entry(&[encode_tick()]);
    assert_eq!(world.machine.keys_of_slot(slot, 9).1, 2);
    assert_eq!(world.machine.keys_of_slot(slot, 0), (vec![], 2));
    assert_eq!(world.machine.keys_of_slot(slot + 1, 9), (vec![], 0));
}

#[test]
fn new_incarnation_discards_partial_batch() {
    let mut world = World::new();
    let bytes = batch(0, &[split_args("SET a old")]);
    world.entry(&[encode_proposal(NODE, 1, 1, BatchPart::More, &bytes[..10])]);
    world.entry(&[encode_register(NODE, 2, "")]);
    let fresh = batch(0, &[split_args("SET a new")]);
    let recorded = world.entry(&[
        encode_proposal(NODE, 2, 1, BatchPart::More, &fresh[..7]),
        encode_proposal(NODE, 2, 2, BatchPart::Last, &fresh[7..]),
    ]);
    assert_eq!(recorded.replies(), ["Ok"]);
    assert_eq!(world.read("GET a"), "new");
}

/// A request that is applied after its deadline is not executed, and is reported as too late.
#[test]
fn late_requests_are_not_executed() {
    let mut world = World::new();
    let mut bytes = Vec::new();
    for latest in [START + 9, START + 10, START + 11] {
        push_command(&mut bytes, 7, UnixMillis(latest), 0, &[b"INCR", b"n"]);
    }
    world.now = START + 10;
    let proposal = world.proposal(&bytes);
    let recorded = world.entry(&[proposal]);
    assert_eq!(recorded.replies(), ["too late", ":1", ":2"]);
    assert_eq!(world.machine.statistics().too_late, 1);
}

/// A read waits for a stamp if the clock has reached the key's deadline but log time has not.
#[test]
fn key_expires_at_its_deadline() {
    let mut world = World::new();
    world.query("SET a 1 PX 100");
    world.query("SET b 1");
    assert_eq!(world.machine.next_deadline(), Some(UnixMillis(START + 100)));
    assert_eq!(world.read_at(START + 99, "GET a"), "1");
    assert_eq!(world.read_at(START + 99, "PTTL a"), ":1", "the TTL counts down between entries");
    assert_eq!(world.read_at(START + 100, "GET a"), "await 100");
    assert_eq!(world.read_at(START + 100, "EXISTS b"), ":1");
    assert_eq!(world.read_at(START + 100, "KEYS *"), "await 100");
    assert_eq!(
        world.machine.watch(0, b"a", UnixMillis(START + 170)),
        WatchOutcome::AwaitStamp(UnixMillis(START + 100))
    );
    world.now = START + 99;
    assert_eq!(world.query("PTTL a"), ":1");
    world.now = START + 100;
    assert_eq!(world.query("GET a"), "Nil");
    assert_eq!(world.read_at(START + 500, "GET a"), "Nil");
    assert_eq!(world.read("DBSIZE"), ":1");
    assert_eq!(world.machine.next_deadline(), None);
    assert_eq!(world.machine.statistics().expired_keys, 1);
}

/// A key without a deadline never expires, and reading it never waits for a stamp.
#[test]
fn persistent_key_survives_maximum_time() {
    let mut world = World::new();
    world.query("SET a 1");
    assert_eq!(world.read_at(u64::MAX, "GET a"), "1");
    world.now = u64::MAX;
    world.entry(&[encode_tick()]);
    assert_eq!(world.read_at(u64::MAX, "GET a"), "1");
    assert_eq!(world.query("GET a"), "1");
}

/// A script is cached by EVAL and SCRIPT LOAD, survives a snapshot, and is removed by SCRIPT FLUSH.
#[test]
fn scripts_are_replicated_state() {
    let mut world = World::new();
    let sha = "0f1cb4e3a2c0b2a4a9d1fb0ee1a1a1a1a1a1a1a1";
    assert!(world.query(&format!("EVALSHA {sha} 0")).starts_with("-NOSCRIPT"));
    let empty = world.machine.digest();
    let load = vec![b"SCRIPT".to_vec(), b"LOAD".to_vec(), b"INCR a".to_vec()];
    let sha = world.run(0, &[load]).replies()[0].to_owned();
    assert_eq!(sha.len(), 40);
    assert_ne!(world.machine.digest(), empty);
    let mut restored = world.restored(50);
    assert_eq!(restored.query(&format!("EVALSHA {} 0", sha.to_uppercase())), ":1");
    assert_eq!(restored.read(&format!("SCRIPT EXISTS {sha} x")), "[:1 :0]");
    assert_eq!(restored.query("SCRIPT FLUSH"), "Ok");
    assert!(restored.query(&format!("EVALSHA {sha} 0")).starts_with("-NOSCRIPT"));
    assert_eq!(restored.script("INCR a"), ":2");
    assert_eq!(restored.read(&format!("SCRIPT EXISTS {sha}")), "[:1]");
}

/// Expired keys are invisible even before they are removed.
#[test]
fn mass_expiry_runs_in_bounded_steps() {
    let mut world = World::new();
    let count = 3000;
    let commands: Vec<_> =
        (0..count).map(|number| split_args(&format!("SET k{number} x PX 50"))).collect();
    world.run(0, &commands);
    assert_eq!(world.read("DBSIZE"), format!(":{count}"));
    world.now += 50;
    let mut entries = 0;
    while world.machine.next_deadline().is_some() {
        let before = world.machine.database_stats(0).keys;
        world.entry(&[encode_tick()]);
        entries += 1;
        assert!(world.machine.database_stats(0).keys < before, "each entry removes some keys");
        assert_eq!(world.read("KEYS *"), "[]");
        assert_eq!(world.read("GET k2999"), "Nil");
        assert_eq!(world.read("RANDOMKEY"), "Nil");
    }
    assert!(entries > 1, "one entry must not remove {count} keys");
    assert_eq!(world.read("DBSIZE"), ":0");
    assert_eq!(world.machine.statistics().expired_keys, count);
}

/// More fields expire at the same time than one entry can remove. The expired fields that remain
/// are invisible to reads and writes on all replicas.
#[test]
fn expired_fields_are_hidden_before_removal() {
    let mut world = World::new();
    let names = (0..2500).fold(String::new(), |names, at| names + &format!(" f{at}"));
    let pairs = names.replace(" f", " x f").replacen(" x", "", 1) + " x";
    assert_eq!(world.query(&format!("HSET h stays 1{pairs}")), ":2501");
    world.query("HSET all a 1 b 2");
    world.query("HPEXPIRE all 50 FIELDS 2 a b");
    world.query(&format!("HPEXPIRE h 50 FIELDS 2500{names}"));
    let token = world.watch("h");
    world.now += 50;
    world.entry(&[encode_tick()]);
    assert!(
        world.machine.next_deadline().is_some_and(|due| due.0 <= world.now),
        "some expired fields remain"
    );
    assert_eq!(
        (world.read("HLEN h"), world.read("EXISTS all")),
        (":1".to_owned(), ":0".to_owned())
    );
    assert_eq!(world.read("HGETALL h"), world.restored(10).read("HGETALL h"));
    assert!(!world.watch_is_valid(&token), "the hash has changed");
    assert_eq!(world.query("HINCRBY h f2499 1"), ":1", "the expired field restarts from zero");
    assert_eq!(world.query("HLEN h"), ":2");
    (0..3).for_each(|_| drop(world.entry(&[encode_tick()])));
    assert_eq!(world.machine.next_deadline(), None);
    assert_eq!(world.read("DBSIZE"), ":1");
}

/// A command that fails inside EXEC yields an error in the array, and the other commands still
/// apply.
#[test]
fn exec_keeps_errors_in_its_array() {
    let mut world = World::new();
    let calls = [
        (0, split_args("SET a x")),
        (0, split_args("INCR a")),
        (3, split_args("SET b y")),
        (0, split_args("GET a")),
    ];
    assert_eq!(world.exec(&[], &calls), "[Ok -ERR value is not an integer or out of range Ok x]");
    assert_eq!(world.read("EXISTS a b"), ":1");
    assert_eq!(world.machine.database_stats(3).keys, 1);
}

/// A panic rolls back its own command or transaction. The other requests of the batch still apply.
#[test]
fn a_panic_rolls_back_its_request_only() {
    let mut world = World::new();
    let eval = vec![b"EVAL".to_vec(), b"SET a 1;DEL b;!panic".to_vec(), b"0".to_vec()];
    let recorded = world.run(0, &[split_args("SET b 1"), eval.clone(), split_args("INCR b")]);
    assert_eq!(recorded.replies()[0], "Ok");
    assert!(recorded.replies()[1].starts_with("-ERR internal error"), "{recorded:?}");
    assert_eq!(recorded.replies()[2], ":2");
    let reply = world.exec(&[], &[(0, split_args("INCR b")), (0, eval), (0, split_args("INCR b"))]);
    assert!(reply.starts_with("-ERR internal error"), "{reply}");
    assert_eq!(world.read("GET b"), "2", "the whole transaction is rolled back");
    assert_eq!(world.read("EXISTS a"), ":0");
    assert_eq!(world.machine.statistics().contained_panics, 2);
}

/// As in Redis, an uncaught error does not roll back the script's writes.
#[test]
fn script_error_keeps_writes_and_exceeded_budget_rolls_back() {
    let mut world = World::new();
    assert_eq!(world.script("SET a 1;!error"), "-ERR injected");
    assert_eq!(world.read("GET a"), "1");
    assert_eq!(world.script("SET a 2;SET b 2;DEL a;!budget"), "-ERR budget");
    assert_eq!(world.read("GET a"), "1");
    assert_eq!(world.read("EXISTS b"), ":0");

    assert!(world.script("EVAL x 0").starts_with("-ERR"), "scripts cannot be nested");
    assert!(world.script("NOSUCH").starts_with("-ERR"), "unknown commands are errors");
    assert!(world.script("GET").starts_with("-ERR"), "arity is checked");
}

/// Each command that changes the state increases the revision by one.
#[test]
fn revisions_count_changes() {
    let mut world = World::new();
    let mut last = world.machine.revision();
    for (line, increase) in [
        ("SET a 1", 1),
        ("GET a", 0),
        ("MSET a 1 b 2", 1),
        ("DEL x", 0),
        ("PEXPIRE a 9000", 1),
        ("PEXPIRE x 9000", 0),
        ("PERSIST a", 1),
        ("PERSIST a", 0),
        ("DEL a b", 1),
        ("FLUSHALL", 0),
        ("INCR a", 1),
        ("FLUSHALL", 1),
    ] {
        world.query(line);
        assert_eq!(world.machine.revision() - last, increase, "{line}");
        last = world.machine.revision();
    }
}

/// Apart from revisions and stamps, the digest depends on the state and not on its history.
#[test]
fn digest_distinguishes_states() {
    let lines = ["SET a 1", "SET a 2", "SET b 1", "SET a 1 PX 50", "APPEND a 1", "SET a 01"];
    let mut digests: Vec<u128> = lines
        .iter()
        .map(|line| {
            let mut world = World::new();
            world.query(line);
            world.machine.digest()
        })
        .collect();
    // `SET a 1` and `APPEND a 1` produce the same state.
    assert_eq!(digests[0], digests[4]);
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), lines.len() - 1);
}

/// A long value that is modified in place has the same digest and snapshot as one written by a
/// single SET.
#[test]
fn long_values_change_in_place() {
    let mut patched = World::new();
    let mut whole = World::new();
    let mut value = vec![b'x'; 20_000];
    let set = |value: &[u8]| vec![b"SET".to_vec(), b"a".to_vec(), value.to_vec()];
    patched.run(0, &[set(&value)]);
    whole.run(0, &[set(&value)]);
    for offset in [0, 4095, 4096, 10_000, 19_999, 30_000] {
        if value.len() < offset + 3 {
            value.resize(offset + 3, 0);
        }
        value[offset..offset + 3].copy_from_slice(b"abc");
        patched.run(0, &[split_args(&format!("SETRANGE a {offset} abc"))]);
        whole.run(0, &[set(&value)]);
        assert_eq!(patched.machine.digest(), whole.machine.digest(), "at {offset}");
        assert_eq!(patched.machine.used_bytes(), whole.machine.used_bytes());
        assert_eq!(patched.snapshot(), whole.snapshot());
    }
}

/// Statistics are exact, and return to their initial values when the state is emptied.
#[test]
fn statistics_follow_the_state() {
    let mut world = World::new();
    let empty = world.machine.used_bytes();
    world.query("SET a 1 PX 100");
    world.query("SET b 1 PX 300");
    world.query("SET c 1");
    let stats = world.machine.database_stats(0);
    assert_eq!((stats.keys, stats.expires, stats.avg_ttl_ms), (3, 2, 200));
    assert!(world.machine.used_bytes() > empty);
    world.query("SWAPDB 0 15");
    assert_eq!(world.machine.database_stats(15).keys, 3);
    assert_eq!(world.machine.next_deadline(), Some(UnixMillis(START + 100)));
    world.query("FLUSHALL");
    assert_eq!(world.machine.used_bytes(), empty);
    assert_eq!(world.machine.next_deadline(), None);
}

#[test]
fn the_empty_machine_restores() {
    let empty = World::empty();
    let restored = empty.restored(3);
    assert_eq!(restored.machine.digest(), empty.machine.digest());
    assert_eq!(restored.machine.applied_index(), 0);
    assert!(StateMachine::restore(&mut [].into_iter()).is_err());
}

/// Chunk size is bounded even if a value is larger than a chunk.
#[test]
fn snapshot_chunks_are_bounded() {
    let mut world = World::new();
    world.run(0, &[vec![b"SET".to_vec(), b"big".to_vec(), vec![7; 3 << 20]]]);
    for number in 0..2000 {
        world.query(&format!("SET {{t}}{number} {}", "v".repeat(300)));
    }
    let mut longest = 0;
    let mut chunks = 0;
    world.machine.snapshot(&mut |chunk| {
        longest = longest.max(chunk.len());
        chunks += 1;
    });
    assert!(longest <= 4 << 20 && chunks > 2, "{chunks} chunks, the longest has {longest} bytes");
    let restored = world.restored(1 << 16);
    assert_eq!(restored.read("DBSIZE"), ":2001");
    assert_eq!(restored.snapshot(), world.snapshot());
}

/// While the snapshot is being written, keys are changed and moved, and databases are swapped and
/// flushed. Many of the keys share one slot, and some values are larger than a snapshot step.
#[test]
fn incremental_snapshot_captures_state_at_start() {
    let mut world = World::new();
    for number in 0..300 {
        world.query(&format!("SET {{t}}{number} {}", "v".repeat(number * 3)));
        world.run(1, &[split_args(&format!("SET other{number} {number}"))]);
    }
    let start = world.snapshot();
    let index = world.machine.applied_index();
    assert_eq!(world.machine.begin_snapshot(), index);
    let (mut chunks, mut steps, mut kept) = (Vec::new(), 0_usize, 0);
    loop {
        kept = kept.max(world.machine.frozen_bytes());
        let (chunk, is_last) = world
            .machine
            .step_snapshot(100)
            .expect("a snapshot is in progress")
            .expect("memory is not corrupted");
        assert!(chunk.len() < 1000, "the step is too large: {}", chunk.len());
        chunks.extend(chunk);
        if is_last {
            break;
        }
        steps += 1;
        let number = steps * 7919 % 300;
        match steps % 4 {
            0 => drop(world.query(&format!("DEL {{t}}{number}"))),
            1 => drop(world.query(&format!("APPEND {{t}}{number} tail"))),
            2 => drop(world.query(&format!("SET {{t}}new{number} x"))),
            _ => drop(world.query(&format!("DEL {{t}}{} {{t}}{}", 299 - number, number / 2))),
        }
        match steps {
            200 => drop(world.query("SWAPDB 0 1")),
            300 => drop(world.query("FLUSHDB")),
            400 => drop(world.query("FLUSHALL")),
            _ => {}
        }
    }
    assert!(steps > 500, "{steps} steps");
    assert!(kept > 10_000, "{kept} bytes were retained for the snapshot");
    assert_eq!(world.machine.frozen_bytes(), 0);
    assert!(world.machine.step_snapshot(100).is_none());
    let restored =
        StateMachine::restore(&mut chunks.chunks(777)).expect("the snapshot should be valid");
    assert!(snapshot_of(&restored) == start, "the snapshot must equal the state at its start");
}

/// A snapshot that is abandoned or replaced by a new one leaves nothing behind.
#[test]
fn snapshot_can_be_abandoned() {
    let mut world = World::new();
    (0..50).for_each(|number| drop(world.query(&format!("SET {number} x"))));
    world.machine.begin_snapshot();
    world.machine.step_snapshot(100);
    world.query("FLUSHALL");
    world.machine.abandon_snapshot();
    assert!(world.machine.step_snapshot(100).is_none());
    world.machine.begin_snapshot();
    world.query("SET a 1");
    world.machine.begin_snapshot();
    let start = world.snapshot();
    world.query("SET b 1");
    let mut chunks = Vec::new();
    while let Some(Ok((chunk, _))) = world.machine.step_snapshot(1 << 20) {
        chunks.extend(chunk);
    }
    assert!(chunks == start);
}

/// The iteration order of keys survives snapshots and rollbacks.
#[test]
fn key_order_is_replicated() {
    let mut world = World::new();
    for line in ["SET {t}1 x", "SET {t}2 x", "SET {t}3 x", "SET {t}4 x", "DEL {t}1", "SET {t}1 y"] {
        world.query(line);
    }
    let keys = world.read("KEYS *");
    assert_eq!(keys, "[{t}4 {t}2 {t}3 {t}1]");
    assert_eq!(world.restored(10).read("KEYS *"), keys);
    assert_eq!(world.script("DEL {t}2;SET {t}9 z;DEL {t}4 {t}3;SET {t}2 q;!budget"), "-ERR budget");
    assert_eq!(world.read("KEYS *"), keys);
}

#[test]
fn randomkey_reaches_every_key() {
    let mut world = World::new();
    for number in 0..8 {
        world.query(&format!("SET key{number} x"));
    }
    let mut seen: Vec<String> = (0..300)
        .map(|_| {
            world.now += 1;
            world.query("RANDOMKEY")
        })
        .collect();
    seen.sort();
    seen.dedup();
    assert_eq!(seen.len(), 8);
}

/// A write on the read path is rejected. An unknown command gets Redis's error.
#[test]
fn reads_cannot_write() {
    let world = World::new();
    assert!(world.read("SET a 1").starts_with("-ERR"));
    assert!(world.read("NOSUCH a").starts_with("-ERR unknown command 'NOSUCH'"));
    assert_eq!(world.read("EXISTS a"), ":0");
}

#[test]
fn test_sandbox_catches_panics() {
    use steadfast_core::txn::Sandbox;
    assert!(!TestSandbox::default().contain(&mut |_, _| panic!("injected")));
    assert!(TestSandbox::default().contain(&mut |_, _| ()));
}

/// The amount of memory that a command frees synchronously must be proportional to the amount that
/// it allocates. RENAME does not allocate the value that it moves, so the value that it overwrites
/// is freed incrementally.
#[test]
fn value_replaced_by_rename_is_freed_incrementally() {
    let mut world = World::new();
    for key in ["one", "other"] {
        for first in (0..20_000).step_by(1000) {
            let members = (first..first + 1000).map(|member| format!(" m{member}"));
            world.query(&format!("SADD {key}{}", members.collect::<String>()));
        }
    }
    while !world.machine.reclaim(1000) {}
    assert_eq!(world.query("RENAME one other"), "Ok");
    assert!(!world.machine.reclaim(1), "the old value is not freed yet");
}
