//! The state of a load across snapshots, lost connections and restarts.

use steadfast_core::entry::{encode_register, encode_unreachable};
use steadfast_core::rdb::ValuePart;
use steadfast_core::snapshot::{DumpedPart, SnapshotDecoder};
use steadfast_core::state::load::{
    KeyHeader, KeyId, LoadMode, LoadPhase, POSTPONE_MS, RecordBatch, elements_of,
};

use crate::two_gateways::{OTHER_NODE, TwoGateways, code, local, remote};
use crate::world::START;

/// Returns the record of a key without a TTL. `value` must have no space.
fn record(key: &str, value: &str) -> String {
    record_with(LoadMode::Replace, key, value)
}

fn record_with(mode: LoadMode, key: &str, value: &str) -> String {
    let mut batch = RecordBatch::default();
    batch.push(&KeyHeader { key: key.as_bytes(), mode, ..KeyHeader::default() }, value.as_bytes());
    String::from_utf8(batch.take()).expect("short fields are ASCII")
}

/// The parts of the list `a b c`.
const PARTS: [&str; 3] = ["\x01\x03\x01a", "\x01\x02\x01b", "\x01\x01\x01c"];

fn part(number: usize, kind: &str) -> String {
    format!("LOAD PART EVICT {number} {kind} {}", record("list", PARTS[number]))
}

#[test]
fn key_appears_only_with_all_of_its_parts() {
    let mut cluster = TwoGateways::new();
    cluster.send(local(1), "LOAD BEGIN");
    for line in [part(0, "MORE"), part(2, "LAST"), part(0, "MORE"), part(1, "MORE")] {
        cluster.send(local(1), &line);
        assert_eq!(cluster.world.machine.databases_in_use().count(), 0);
    }
    assert_eq!(code(&cluster.ask(local(2), &part(2, "LAST"))), "-NOLOAD");
    assert_eq!(code(&cluster.ask(local(2), "LOAD BEGIN")), "-TRYAGAIN");
    cluster.send(local(1), &part(2, "LAST"));
    cluster.send(local(1), "LOAD END");
    cluster.query("RPUSH expected a b c");
    assert_eq!(cluster.query("DUMP list"), cluster.query("DUMP expected"));
    assert_eq!(cluster.world.machine.load_phase(), None);
}

#[test]
fn merge_keeps_equal_list_elements() {
    for (later, merged) in [("z a", "z a a b c"), ("a b c", "a b c a b c")] {
        let mut cluster = TwoGateways::new();
        cluster.query(&format!("RPUSH list {later}"));
        cluster.query(&format!("RPUSH expected {merged}"));
        cluster.send(local(1), "LOAD BEGIN");
        for (number, kind) in ["MORE", "MORE", "LAST"].into_iter().enumerate() {
            let record = record_with(LoadMode::Merge, "list", PARTS[number]);
            cluster.send(local(1), &format!("LOAD PART EVICT {number} {kind} {record}"));
        }
        assert_eq!(cluster.query("LRANGE list 0 -1"), cluster.query("LRANGE expected 0 -1"));
    }
}

#[test]
fn undo_does_not_revert_a_write_during_its_load() {
    let (string, list, hash) = ("\0\x01a", "\x01\x01\x01a", "\x04\x01\x01a\x01b");
    for (lines, mode, value, query, expected) in [
        ("GET k", LoadMode::Keep, string, "EXISTS k", 1),
        ("DEL other", LoadMode::Keep, string, "EXISTS k", 1),
        ("DEL k", LoadMode::Keep, string, "EXISTS k", 0),
        ("GETDEL k", LoadMode::Keep, string, "EXISTS k", 0),
        ("SET k new PX 1", LoadMode::Keep, string, "EXISTS k", 0),
        ("EVAL return(redis.call('DEL',KEYS[1])) 1 k", LoadMode::Keep, string, "EXISTS k", 0),
        ("EVAL return(redis.call('DEL',ARGV[1])) 0 k", LoadMode::Keep, string, "EXISTS k", 0),
        ("EVAL return(redis.call('EXISTS',KEYS[1])) 1 k", LoadMode::Keep, string, "EXISTS k", 1),
        ("RENAME missing k", LoadMode::Keep, string, "EXISTS k", 1),
        ("HDEL k a", LoadMode::MergeUnlessChanged, hash, "EXISTS k", 0),
        ("EXPIRE k 1", LoadMode::MergeUnlessChanged, hash, "EXISTS k", 0),
        ("HDEL k other", LoadMode::MergeUnlessChanged, hash, "EXISTS k", 1),
        ("HSET k other 1", LoadMode::MergeUnlessChanged, hash, "HLEN k", 2),
        ("HSET k other 1 a changed; HDEL k a", LoadMode::MergeUnlessChanged, hash, "HLEN k", 1),
        ("LREM k 1 a", LoadMode::Merge, list, "LLEN k", 0),
        ("RPUSH k a; LREM k 1 a", LoadMode::Merge, list, "LLEN k", 1),
        ("INCRBY k 7", LoadMode::Keep, "\0\x012", "INCRBY k 0", 9),
        ("INCRBY k 7; EXPIRE k 99", LoadMode::Keep, "\0\x012", "INCRBY k 0", 7),
        ("GETSET k 6; INCR k", LoadMode::Keep, "\0\x012", "INCRBY k 0", 7),
        ("INCRBY k 2", LoadMode::Keep, "\0\x012", "INCRBY k 0", 2),
        ("RPOP k", LoadMode::Merge, list, "LLEN k", 1),
        ("RPUSH k b; EXPIRE k 0", LoadMode::Merge, list, "LLEN k", 0),
        ("EXPIRE k 0 LT", LoadMode::Merge, list, "LLEN k", 0),
        ("UNLINK k; RPUSH k b", LoadMode::Merge, list, "LLEN k", 1),
    ] {
        let mut cluster = TwoGateways::with_lua();
        cluster.send(remote(1), "LOAD BEGIN UNDO");
        lines.split("; ").for_each(|line| drop(cluster.query(line)));
        cluster.advance(5);
        cluster.send(remote(1), &format!("LOAD KEYS 0 {}", record_with(mode, "k", value)));
        cluster.send(remote(1), "LOAD END");
        assert!(cluster.query(query).ends_with(&expected.to_string()), "{lines}");
        cluster.query("DEL k");
        assert_eq!(cluster.world.machine.used_bytes(), 0, "the record is gone after {lines}");
    }
}

#[test]
fn removals_before_and_during_an_undo_add_up() {
    let (key, value) = (KeyId::new(0, b"k"), b"\x01\x03\x01a\x01a\x01a");
    let removed = [&elements_of(key, value, ValuePart::Whole)[0].0[..], &[1]].concat();
    let header = KeyHeader { key: b"k", mode: LoadMode::Merge, ..KeyHeader::default() };
    let mut batch = RecordBatch::default();
    batch.push(&KeyHeader { removed: &removed, ..header }, value);
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1), "LOAD BEGIN UNDO");
    cluster.query("LREM k 1 a");
    cluster.send_argv(remote(1), 0, &[b"LOAD", b"KEYS", b"0", &batch.take()]);
    assert!(cluster.query("LLEN k").ends_with('1'));
}

#[test]
fn only_the_same_load_or_a_whole_one_completes_an_interrupted_load() {
    for (interrupted, next, is_reported) in [
        (&[" NAME 1"][..], "LOAD BEGIN NAME 1; LOAD END", false),
        (&[" NAME 1"], "LOAD BEGIN NAME 2; LOAD END", true),
        (&[" NAME 1"], "LOAD BEGIN NAME 2; LOAD END; LOAD BEGIN NAME 1; LOAD END", false),
        (&[" NAME 1"], "LOAD BEGIN NAME 2; LOAD END; LOAD ABORT", false),
        (&[" NAME 1", " NAME 2"], "LOAD BEGIN NAME 1; LOAD END", true),
        (&[" NAME 1", " NAME 2"], "LOAD BEGIN; LOAD END", false),
        (&[""], "LOAD BEGIN NAME 1; LOAD END", true),
    ] {
        let mut cluster = TwoGateways::new();
        for name in interrupted {
            cluster.send(local(1), &format!("LOAD BEGIN{name}"));
            cluster.send(local(1), &format!("LOAD KEYS 0 {}", record("key", "\0\x01a")));
            cluster.send(local(2), "SWAPDB 0 1");
        }
        next.split("; ").for_each(|line| drop(cluster.send(local(1), line)));
        let expected = is_reported.then_some(LoadPhase::Interrupted);
        assert_eq!(cluster.world.machine.load_phase(), expected, "{interrupted:?} {next}");
    }
}

#[test]
fn read_in_a_transaction_does_not_affect_the_record_of_an_undo() {
    let mut cluster = TwoGateways::new();
    cluster.send(remote(1), "LOAD BEGIN UNDO");
    // The harness compares the replica that runs the read with one that skips it.
    assert!(cluster.exec(local(1), &[], &["SET a 1", "GET a", "SET b 2"]).contains("Ok"));
}

#[test]
fn deletion_interrupts_an_undo_that_has_no_room_to_record_it() {
    let many: Vec<_> = (0..150_000).map(|it| it.to_string()).collect();
    for (stored_bytes, keys) in [(0, many.join(" ")), (10 << 20, "key".to_owned())] {
        let mut cluster = TwoGateways::new();
        cluster.query(&format!("SETRANGE large {stored_bytes} x"));
        cluster.send(remote(1), "LOAD BEGIN UNDO");
        cluster.set_capacity(1 << 20);
        assert!(cluster.query(&format!("DEL {keys}")).ends_with('0'), "{stored_bytes}");
        assert_eq!(cluster.world.machine.load_phase(), Some(LoadPhase::Interrupted));
    }
}

#[test]
#[ignore = "long"]
fn long_stalled_undo_does_not_fill_the_memory() {
    let mut cluster = TwoGateways::new();
    cluster.set_capacity(168 << 20); // as on a node with 256 MB
    cluster.send(local(1), "LOAD BEGIN UNDO");
    let mut batches = 0..50;
    while cluster.world.machine.load_phase() != Some(LoadPhase::Interrupted) {
        let batch = batches.next().expect("the record has a limit");
        let keys: Vec<_> = (0..10_000).map(|it| format!("{batch}:{it}")).collect();
        assert!(cluster.query(&format!("DEL {}", keys.join(" "))).ends_with('0'));
    }
    assert!(
        batches.start > 30,
        "the manual promises 300,000 keys, but batch {} failed",
        batches.start
    );
    assert!(cluster.world.machine.used_bytes() < 100);
}

#[test]
fn full_node_accepts_a_value_that_needs_no_more_memory() {
    let mut cluster = TwoGateways::new();
    let load = format!("LOAD KEYS EVICT {}", record("key", "\0\x03old"));
    for line in ["SET key new", "LOAD BEGIN", "LOAD CONFIG maxmemory 1", &load] {
        cluster.send(local(1), line);
    }
    assert!(cluster.query("GET key").contains("old"));
}

/// Returns the deadline of each string in a backup, and the first deadline of each hash, sorted.
fn dumped_deadlines(cluster: &mut TwoGateways) -> Vec<u64> {
    let mut decoder = SnapshotDecoder::for_dump();
    decoder.feed(&cluster.world.snapshot()).expect("the snapshot is valid");
    let mut deadlines = Vec::new();
    for mut key in decoder.dumped().into_iter().filter(|it| !it.key.is_empty()) {
        if let DumpedPart::Deferred(value) = &key.part {
            value.put_header(&mut key.payload);
        }
        let of_field = key.payload[1..].first_chunk().copied().map(u64::from_le_bytes);
        deadlines.extend(key.expires_at.or(of_field));
    }
    deadlines.sort_unstable();
    deadlines
}

#[test]
#[ignore = "long"]
fn long_lost_connection_frees_the_parts_and_restores_each_deadline_once() {
    let ends: [fn(&mut TwoGateways); 2] = [
        |cluster| drop(cluster.disconnect(remote(1))),
        |cluster| drop(cluster.entry(encode_register(OTHER_NODE, 2, ""))),
    ];
    let (soon, far) = (START + 1_000_000, POSTPONE_MS + 5);
    let fields: Vec<String> = (0..30_000).map(|field| format!("{field} v")).collect();
    for end in ends {
        let mut cluster = TwoGateways::new();
        cluster.send(remote(1), "LOAD BEGIN POSTPONE");
        for (key, at) in [("soon", soon), ("far", far), ("past", 1)] {
            cluster.send(remote(1), &format!("SET {key} v PXAT {}", at + POSTPONE_MS));
        }
        let line =
            format!("HSETEX hash PXAT {} FIELDS 30000 {}", soon + POSTPONE_MS, fields.join(" "));
        cluster.send(remote(1), &line);
        cluster.send(remote(1), &part(0, "MORE"));
        cluster.send(remote(1), &format!("HSETEX small PXAT {} FIELDS 1 f v", soon + POSTPONE_MS));
        assert_eq!(dumped_deadlines(&mut cluster), [1, soon, soon, soon, far]);
        end(&mut cluster);
        let mut entries = 0;
        while cluster.world.machine.next_deadline().is_some_and(|at| at.0 < soon) {
            cluster.advance(1);
            entries += 1;
        }
        assert!(entries > 1, "the work is spread over entries");
        assert_eq!(cluster.world.machine.load_phase(), Some(LoadPhase::Interrupted));
        assert!(cluster.query("PEXPIRETIME soon").ends_with(&soon.to_string()));
        assert!(cluster.query("PEXPIRETIME far").ends_with(&far.to_string()));
        assert_eq!(cluster.world.machine.key_count(0), 4);
        assert_eq!(dumped_deadlines(&mut cluster), [soon, soon, soon, far]);
        cluster.query("DEL far small");
        cluster.advance(1_000_000);
        assert_eq!(cluster.world.machine.used_bytes(), 0);
    }
}

#[test]
fn restoring_a_deadline_is_no_use_of_the_key() {
    let (mut cluster, at) = (TwoGateways::new(), START + 1_000_000);
    cluster.query("LOAD BEGIN POSTPONE");
    cluster.query(&format!("SET timed v PXAT {}", at + POSTPONE_MS));
    cluster.query(&format!("HSETEX hash PXAT {} FIELDS 1 f v", at + POSTPONE_MS));
    cluster.query("SET plain v");
    cluster.advance(5000);
    cluster.query("LOAD END");
    cluster.advance(1);
    for key in ["timed", "hash", "plain"] {
        assert_eq!(cluster.query(&format!("OBJECT IDLETIME {key}")), ":5", "{key}");
    }
    assert!(cluster.query("PEXPIRETIME timed").ends_with(&at.to_string()));
    assert!(cluster.query("HPEXPIRETIME hash FIELDS 1 f").contains(&at.to_string()));
}

#[test]
fn another_client_ends_a_load_by_removing_its_keys() {
    for (line, is_ended) in [("FLUSHDB", true), ("SWAPDB 1 0", true), ("SWAPDB 1 2", false)] {
        let mut cluster = TwoGateways::new();
        cluster.send(local(1), "LOAD BEGIN");
        cluster.send(local(2), line);
        cluster.send(local(1), &format!("LOAD KEYS EVICT {}", record("key", "\0\x01v")));
        assert_eq!(cluster.world.machine.key_count(0), 1, "{line} came before the first key");
        cluster.send(local(2), line);
        assert_eq!(cluster.ask(local(1), "LOAD END").starts_with("-NOLOAD"), is_ended, "{line}");
    }
}

#[test]
fn load_of_an_unreachable_node_does_not_block_the_next_one() {
    for begin in ["LOAD BEGIN", "LOAD BEGIN POSTPONE"] {
        let mut cluster = TwoGateways::new();
        cluster.send(remote(1), begin);
        cluster.entry(encode_unreachable(OTHER_NODE, 1, true));
        cluster.send(local(1), "LOAD BEGIN");
        cluster.advance(1);
        cluster.send(local(1), "LOAD BEGIN");
        assert_eq!(cluster.ask(local(1), "LOAD END"), "Ok", "{begin}");
    }
}

#[test]
fn another_client_cannot_hide_postponed_fields() {
    let (mut cluster, at) = (TwoGateways::new(), START + 1_000_000);
    cluster.send(remote(1), "LOAD BEGIN POSTPONE");
    for field in ["a", "b"] {
        cluster.send(remote(1), &format!("HSETEX h PXAT {} FIELDS 1 {field} v", at + POSTPONE_MS));
    }
    for line in ["HEXPIRE h 9 FIELDS 1 a", "HGETEX h EX 9 FIELDS 1 a", "HSETEX h EX 9 FIELDS 1 c v"]
    {
        assert_eq!(code(&cluster.query(line)), "-TRYAGAIN");
    }
    assert!(cluster.query("HSETEX other EX 9 FIELDS 1 c v").ends_with('1'));
    cluster.send(remote(1), "LOAD END");
    cluster.advance(1);
    assert!(cluster.query("HLEN h").ends_with('2'));
    assert!(cluster.query("HPEXPIRETIME h FIELDS 1 b").contains(&at.to_string()));
}

#[test]
fn only_a_key_that_differs_is_written() {
    for (create, value, change) in [
        ("SET k a", "\0\x01a", "EXPIRE k 99"),
        ("RPUSH k a b", "\x01\x02\x01a\x01b", "LMOVE k k LEFT RIGHT"),
        ("SADD k b a", "\x02\x02\x01a\x01b", "SADD k c"),
        ("ZADD k 1 a", "\x03\x01\x01a\x011", "ZADD k 2 a"),
        ("HSET k a b", "\x04\x01\x01a\x01b", "HSET k a c"),
        ("HSET k a b", "\x04\x01\x01a\x01b", "HEXPIRE k 99 FIELDS 1 a"),
    ] {
        let mut cluster = TwoGateways::new();
        cluster.send(local(1), "LOAD BEGIN");
        for (line, is_written) in [(create, false), (change, true)] {
            cluster.query(line);
            let revision = cluster.world.machine.revision();
            cluster.send(local(1), &format!("LOAD KEYS EVICT {}", record("k", value)));
            assert_eq!(cluster.world.machine.revision() > revision, is_written, "{line}");
        }
    }
}

#[test]
fn backup_stays_above_the_limit_until_it_grows_or_the_limit_changes() {
    for change in ["SET other 1", "CONFIG SET maxmemory 39"] {
        let mut cluster = TwoGateways::new();
        cluster.query("CONFIG SET maxmemory 40 maxmemory-policy allkeys-lru");
        let load = format!("LOAD KEYS RETAIN {}{}", record("a", "\0\x01v"), record("b", "\0\x01v"));
        for line in ["LOAD BEGIN", &load, "LOAD END", "GET a"] {
            cluster.send(local(1), line);
        }
        assert!(cluster.world.machine.exceeds_limit() && cluster.world.machine.retains_excess());
        cluster.query(change);
        assert!(!cluster.world.machine.retains_excess(), "{change}");
    }
}

/// A hash remembers the time of its last change, which a replica that has loaded a snapshot lacks.
#[test]
#[ignore = "long"]
fn long_merge_ignores_expired_fields_that_are_not_deleted_yet() {
    let mut cluster = TwoGateways::new();
    let fields: Vec<String> = (0..90_000).map(|field| format!("{field} v")).collect();
    cluster.send(local(1), "LOAD BEGIN");
    cluster.query("HSETEX h PX 20 FIELDS 1 a later");
    cluster.query(&format!("HSETEX h PX 10 FIELDS 90000 {}", fields.join(" ")));
    cluster.query("HSET h b later");
    cluster.advance(100);
    let record = record_with(LoadMode::Merge, "h", "\x04\x01\x01a\x03old");
    cluster.send(local(1), &format!("LOAD KEYS EVICT {record}"));
    assert!(cluster.query("HGET h a").contains("old"));
}
