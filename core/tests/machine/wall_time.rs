//! Clients and files see wall time. TTLs and idle times use log time, so they are not affected when
//! the offset between the two changes.

use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::UnixMillis;
use steadfast_core::machine::ReadOutcome;
use steadfast_core::snapshot::{DumpedPart, SnapshotDecoder};

use crate::world::{START, World, split_args};

const HOUR: i64 = 3_600_000;
const OFFSETS: [i64; 2] = [8 * HOUR + 7, -2 * HOUR - 7];

fn set_offset(world: &mut World, wall_offset: i64) {
    world.wall_offset = wall_offset;
    world.entry(&[]);
}

/// Returns a world whose wall time is `START`, as in all other tests, but whose log time is offset.
fn with_offset(wall_offset: i64) -> World {
    let now = START.saturating_add_signed(-wall_offset);
    let mut world = World { now, wall_offset, ..World::empty() };
    world.bootstrap();
    world
}

fn dump(world: &World, key: &str) -> Vec<u8> {
    match world.machine.read(0, &[b"DUMP", key.as_bytes()], UnixMillis(world.now), 0) {
        ReadOutcome::Reply(Reply::Bulk(payload)) => payload.into_owned(),
        other => panic!("DUMP {key} returned {other:?}"),
    }
}

fn restore(world: &mut World, line: &str, payload: Vec<u8>) {
    let mut command = split_args(line);
    command.insert(3, payload);
    assert_eq!(world.run(0, &[command]).replies(), ["Ok"]);
}

/// Commands that take or return an absolute timestamp. `$S` and `$MS` are ten minutes after the
/// start, in seconds and milliseconds. `$NOW` is the start.
const WRITES: &str = "SET a 1 EXAT $S; SET b 1 PXAT $MS; SET c 1; EXPIREAT c $S; SET d 1 EX 5; PEXPIREAT d $MS GT; SET e 1; \
    GETEX e PXAT $MS; MSETEX 1 f 1 EXAT $S; INCREX g PXAT $MS; SET past 1 PXAT $NOW; SET max 1 PXAT 9223372036854775807; \
    PEXPIRE max 9223370336854775808; HSET h a 1 b 1 c 1 d 1 e 1 max 1; HEXPIREAT h $S FIELDS 1 a; HPEXPIREAT h $MS FIELDS 1 b; \
    HGETEX h PXAT $MS FIELDS 1 c; HSETEX h EXAT $S FIELDS 1 d 2; HPEXPIREAT h $NOW FIELDS 1 e; \
    HPEXPIREAT h 70368744177663 FIELDS 1 max; HPEXPIREAT h 70368744177664 FIELDS 1 max; XADD s * f 1; XADD s * f 2; XADD s * f 3; \
    XGROUP CREATE s g 0; XREADGROUP GROUP g one STREAMS s >; XCLAIM s g two 0 $NOW-0 TIME 1600000000000; \
    XCLAIM s g two 0 $NOW-1 IDLE 500; XCLAIM s g two 0 $NOW-2 TIME $MS; CL.THROTTLE t 2 1 10";
const READS: &str = "TIME; EXPIRETIME a; PEXPIRETIME b; PTTL b; TTL c; PEXPIRETIME d; PTTL e; PTTL f; PTTL g; EXISTS past; \
    PEXPIRETIME max; HEXPIRETIME h FIELDS 2 a e; HPEXPIRETIME h FIELDS 4 b c d max; HPTTL h FIELDS 1 a; HTTL h FIELDS 1 b; \
    XINFO STREAM s FULL; XINFO CONSUMERS s g; XPENDING s g - + 9; PEXPIRETIME t";

fn run(world: &mut World, lines: &str) -> Vec<String> {
    let later = START + 600_000;
    let lines = lines.replace("$S", &(later / 1000).to_string()).replace("$MS", &later.to_string());
    let lines = lines.replace("$NOW", &START.to_string());
    lines.split("; ").map(|line| format!("{line}: {}", world.query(line))).collect()
}

/// Other tests compare the replies at offset 0 with Redis.
#[test]
fn replies_payloads_and_exports_do_not_show_the_offset() {
    let observe = |wall_offset| {
        let mut world = with_offset(wall_offset);
        let mut replies = run(&mut world, WRITES);
        replies.extend(run(&mut world.restored(100), READS));
        let mut export = SnapshotDecoder::for_dump();
        export.feed(&world.snapshot()).expect("the snapshot should be valid");
        // A throttle's value is internal and is stored in log time.
        let keys = export.dumped().into_iter().filter(|key| key.key != b"t");
        let keys: Vec<_> = keys.map(|key| (key.key, key.expires_at, key.payload)).collect();
        assert_eq!(keys.len(), 10);
        (replies, keys, dump(&world, "h"), dump(&world, "s"))
    };
    let expected = observe(0);
    assert_eq!(
        expected.0.iter().filter(|reply| reply.contains("ERR")).count(),
        2,
        "{:#?}",
        expected.0
    );
    for offset in OFFSETS {
        assert_eq!(observe(offset), expected, "{offset}");
    }
}

/// Values that span several snapshot sections are exported in parts, by a different code path than
/// small values.
#[test]
fn large_values_are_exported_in_wall_time() {
    let observe = |wall_offset| {
        let (mut world, pad) = (with_offset(wall_offset), "x".repeat(2000));
        for n in 1..=400 {
            let at = START + 600_000 + n;
            run(&mut world, &format!("APPEND a {pad}; XADD s {n}-1 f {pad}; HSET h {n} {pad}"));
            assert_eq!(world.query(&format!("HPEXPIREAT h {at} FIELDS 1 {n}")), "[:1]");
        }
        run(&mut world, "XGROUP CREATE s g 0; XREADGROUP GROUP g one COUNT 2 STREAMS s >");
        run(&mut world, "PEXPIREAT a $MS; PEXPIREAT h $MS; PEXPIREAT s $MS");
        let mut export = SnapshotDecoder::for_dump();
        export.feed(&world.snapshot()).expect("the snapshot should be valid");
        let (mut deadlines, mut blocks, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
        for dumped in export.dumped() {
            match dumped.part {
                DumpedPart::Whole => panic!("a value is too small for this test"),
                DumpedPart::First => {
                    deadlines.push(dumped.expires_at);
                    bytes.extend(dumped.payload);
                }
                DumpedPart::Next => bytes.extend(dumped.payload),
                DumpedPart::Job | DumpedPart::Jobs(_) => {}
                DumpedPart::Block => blocks.push(dumped.payload),
                DumpedPart::Deferred(mut value) => {
                    deadlines.push(dumped.expires_at);
                    assert!(value.put_header(&mut bytes));
                    for block in std::mem::take(&mut blocks) {
                        assert!(value.put_block(&block, &mut bytes));
                    }
                    value.put_trailer(&mut bytes);
                }
            }
        }
        assert_eq!(deadlines, [Some(START + 600_000); 3], "{wall_offset}");
        bytes
    };
    let expected = observe(0);
    for offset in OFFSETS {
        assert!(observe(offset) == expected, "{offset}");
    }
}

#[test]
fn restore_converts_timestamps_in_payload() {
    let mut source = with_offset(0);
    run(&mut source, WRITES);
    let observe = |wall_offset| {
        let mut world = with_offset(wall_offset);
        restore(&mut world, &format!("RESTORE b {} ABSTTL", START + 600_000), dump(&source, "b"));
        for key in ["c", "h", "s"] {
            restore(&mut world, &format!("RESTORE {key} 5000"), dump(&source, key));
        }
        assert_eq!(world.query("PTTL b"), ":600000");
        run(&mut world, READS)
    };
    for offset in OFFSETS {
        assert_eq!(observe(offset), observe(0), "{offset}");
    }
}

#[test]
fn offset_change_moves_timestamps_but_not_durations() {
    const DURATIONS: &str = "PTTL a; PTTL lock; HPTTL h FIELDS 1 a; XPENDING s g - + 9; XINFO CONSUMERS s g; CL.THROTTLE t 2 1 10 0; \
        EXISTS gone";
    let mut world = World::new();
    run(&mut world, WRITES);
    run(&mut world, "SET lock 1 NX PX 5000; SET gone 1 PX 10");
    world.now += 10;
    let (durations, digest) = (run(&mut world, DURATIONS), world.machine.digest());
    for offset in OFFSETS {
        set_offset(&mut world, offset);
        assert_ne!(world.machine.digest(), digest);
        assert_eq!(run(&mut world, DURATIONS), durations);
        assert_eq!(world.query("PEXPIRETIME lock"), format!(":{}", START as i64 + 5000 + offset));
    }
}

#[test]
fn stream_ids_follow_wall_time_and_never_decrease() {
    let mut world = World::new();
    let ahead = START + HOUR as u64;
    for (offset, id) in
        [(0, format!("{START}-0")), (HOUR, format!("{ahead}-0")), (-HOUR, format!("{ahead}-1"))]
    {
        set_offset(&mut world, offset);
        assert!(world.query("XADD s * f 1").contains(&id), "{id}");
    }
}

/// The throttle is imported from a server whose clock was hours ahead of this cluster's log time.
#[test]
fn an_imported_throttle_is_bounded_by_its_deadline() {
    let mut source = with_offset(0);
    source.query("CL.THROTTLE t 2 1 10");
    let mut world = with_offset(8 * HOUR);
    restore(&mut world, "RESTORE t 10000", dump(&source, "t"));
    assert_eq!(world.query("CL.THROTTLE t 2 1 10"), source.query("CL.THROTTLE t 2 1 10"));
}
