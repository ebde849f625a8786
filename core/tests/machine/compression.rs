//! Strings that are stored compressed behave like all others, apart from their memory.

use steadfast_core::base::compression::{LEVEL, compress};
use steadfast_core::base::reply::Reply;
use steadfast_core::commands::{FAMILIES, resolve};
use steadfast_core::entry::{FIRST_LEVEL, OnceId, compress_request, push_once, push_transaction};
use steadfast_core::machine::ReadOutcome;
use steadfast_core::rdb::{FRAME_TYPE, append_footer, put_length};
use steadfast_core::spec::Categories;
use steadfast_core::state::load::{KeyHeader, RecordBatch};
use steadfast_lua::LuaEngine;

use crate::world::{Argv, CLIENT, NO_LIMIT, TestSandbox, World, batch, compressed, split_args};

fn text(name: char) -> Vec<u8> {
    (0..).flat_map(|it| format!("{name}{it},").into_bytes()).take(2000).collect()
}

/// Splits a line, in which `@a` and `@b` are long texts and `@n` is a long number.
fn args(line: &str) -> Argv {
    let expand = |arg: Vec<u8>| match arg[..] {
        [b'@', b'n'] => format!("1.5{}", "0".repeat(900)).into_bytes(),
        [b'@', name] => text(name.into()),
        _ => arg,
    };
    split_args(line).into_iter().map(expand).collect()
}

fn apply(world: &mut World, request: &[u8]) -> String {
    let proposal = world.proposal(request);
    world.entry(&[proposal]).replies().concat()
}

fn run(world: &mut World, line: &str) -> String {
    apply(world, &compressed(&batch(0, &[args(line)]), LEVEL))
}

fn compressed_keys(world: &World) -> u64 {
    world.machine.memory_stats().compressed_keys
}

const SETUP: &str = "SET k @a PX 9000; SET lock @a NX PX 9000; SET n @n; RPUSH list k";
const LINES: &str = "APPEND k @b; APPEND lock x; BITCOUNT k 3 900; BITFIELD k GET u8 8 SET u8 8 1 GET u8 8; \
    BITFIELD k GET u8 0 INCRBY u8 99000 1; BITFIELD_RO k GET u8 8; BITOP XOR new k n missing k; BITOP NOT new k; \
    BITPOS k 0 5; BSETNX lock @a 100 0; BSETNX new @a 100 0; CL.THROTTLE k 1 1 1; COPY k new; DECR k; DECRBY k 1; \
    DELEX k IFEQ @a; DELEX k IFNE @a; DELIFEQ k @a; DELIFEQ k @b; DIGEST k; DUMP k; FENCE lock @a; GET k; GETBIT k 9; \
    GETDEL k; GETEX k PERSIST; GETRANGE k 5 -9; GETSET k @b; INCR k; INCRBY k 1; INCRBYFLOAT n 1; INCREX n BYFLOAT 1; \
    LCS k n; LCS k list; MGET k list missing lock; MSET k @b new @a @b @b; MSETEX 2 k @b new @a PX 5; MSETNX new @b; \
    OBJECT ENCODING k; PFADD k a; PFCOUNT k; PSETEX k 5 @b; RENAME k new; SET k @b GET KEEPTTL; SET k @b IFEQ @a; \
    SET lock @a PX 99000; SET lock @b PX 99000; SETBIT k 1 0; SETBIT k 1 1; SETEX k 5 @b; SETNX new @a; \
    SETRANGE k 5 @b; SETRANGE lock 9000 x; SORT list BY nosort GET *; STRLEN k; SUBSTR k 0 3; TYPE k; LPUSH k @a; \
    EVAL return(redis.call('SET','new',ARGV[1]..'')and(redis.call('MGET','k','new'))) 0 @b; \
    EVAL redis.call('APPEND','k','x')redis.call('SET','k',ARGV[1])return(redis.call('SETRANGE','k',1,'y')) 0 @b; \
    EVAL_RO return(redis.call('GET','k')) 0; FENCED lock 1 SET k @b";

#[test]
fn commands_cannot_tell_a_compressed_string() {
    let contents = |world: &World| {
        let reads = ["GET #", "PTTL #", "OBJECT ENCODING #"];
        let fence = ["k", "lock"].map(|key| {
            let argv: [&[u8]; 3] = [b"FENCE", key.as_bytes(), &text('a')];
            format!("{:?}", world.machine.read_as(&world.read_context(0), &argv))
        });
        let values =
            ["k", "lock", "n", "new"].map(|key| reads.map(|it| world.read(&it.replace('#', key))));
        (values, fence, world.machine.lock_like_bytes() > 0)
    };
    for line in LINES.split("; ") {
        let [mut plain, mut packed] =
            [(); 2].map(|()| World::with(TestSandbox::new(|| Box::new(LuaEngine::new()))));
        for line in SETUP.split("; ") {
            assert_eq!(run(&mut packed, line), plain.run(0, &[args(line)]).replies().concat());
        }
        assert_eq!(compressed_keys(&packed), 3);
        assert_eq!(
            run(&mut packed, line),
            plain.run(0, &[args(line)]).replies().concat(),
            "{line}"
        );
        let restored = packed.restored(100);
        assert_eq!(
            [contents(&packed), contents(&restored)],
            [contents(&plain), contents(&plain)],
            "{line}"
        );
        assert_eq!(
            restored.machine.memory_stats().saved_bytes,
            packed.machine.memory_stats().saved_bytes
        );
        assert_eq!(compressed_keys(&plain), 0);
    }
    let tested: Vec<_> = LINES
        .split("; ")
        .map(|line| {
            let argv = args(line);
            resolve(&argv.iter().map(Vec::as_slice).collect::<Vec<_>>())
                .expect("the line is valid")
                .name
        })
        .collect();
    for spec in FAMILIES.iter().flat_map(|family| family.commands) {
        let uses_strings = spec.categories.intersects(Categories::STRING | Categories::BITMAP);
        assert!(!uses_strings || tested.contains(&spec.name), "{} is not tested", spec.name);
    }
}

#[test]
fn stored_frames_save_memory_until_the_string_is_edited() {
    let mut world = World::new();
    let mut transaction = Vec::new();
    let calls = ["MSET a @a b @b", "BSETNX fair @a 100 0", "RPUSH list @a"].map(|it| (0, args(it)));
    push_transaction(&mut transaction, CLIENT, NO_LIMIT, &[], &calls);
    apply(&mut world, &compressed(&transaction, LEVEL));
    let saved = |name| (2000 - compress(&text(name), LEVEL).expect("text shrinks").len()) as u64;
    let stats = world.machine.memory_stats();
    assert_eq!((stats.compressed_keys, stats.saved_bytes), (2, saved('a') + saved('b')));

    let used = world.machine.used_bytes();
    let contents = |world: &World| ["GET a", "GET b", "FENCE a x"].map(|it| world.read(it));
    let before = contents(&world);
    assert!(
        world.script("APPEND a x; SETRANGE a 0 y; SET b 1; FLUSHALL; !panic").starts_with("-ERR")
    );
    assert_eq!(
        (contents(&world), world.machine.memory_stats().saved_bytes),
        (before, stats.saved_bytes)
    );

    run(&mut world, "SETRANGE a 0 y");
    assert_eq!((compressed_keys(&world), world.machine.used_bytes()), (1, used + saved('a')));
    run(&mut world, "FLUSHALL");
    assert_eq!(world.machine.memory_stats().saved_bytes, 0);
}

#[test]
fn retry_may_be_compressed_in_another_way() {
    let mut request = Vec::new();
    let id = OnceId { session: b"s", number: 1 };
    push_once(&mut request, Some(&id), |it| it.extend(batch(0, &[args("APPEND k @a")])));
    let attempts = [compressed(&request, LEVEL), compressed(&request, 9), request];
    assert_ne!(attempts[0], attempts[1]);
    let mut world = World::new();
    assert_eq!(attempts.map(|it| apply(&mut world, &it)), [":2000"; 3]);
}

#[test]
fn read_reserves_memory_before_it_expands() {
    let mut world = World::new();
    run(&mut world, "SET k @a");
    world.read_bytes_max = Some(1500);
    assert!(world.read("GETRANGE k 0 1").starts_with("-OOM"));
    assert_eq!(world.read("STRLEN k"), ":2000");
    let ReadOutcome::Reply(reply) =
        world.machine.read_as(&world.read_context(0), &[b"MGET", b"k", b"k"])
    else {
        panic!("no key has expired");
    };
    assert_eq!(reply.into_owned(), Reply::Array(vec![Reply::bulk_owned(text('a')); 2]));
}

#[test]
fn damaged_frame_is_never_stored() {
    let frame = compress(&text('a'), LEVEL).expect("text shrinks");
    let damaged = &frame[..frame.len() - 1];
    let mut world = World::new();
    let request = compress_request(&batch(0, &[args("SET k @a")]), |_, _| Some(damaged.to_vec()));
    assert!(
        apply(&mut world, &request.expect("it has a frame"))
            .starts_with("-ERR the request was damaged")
    );

    let payload = |frame: &[u8]| {
        let mut payload = vec![FRAME_TYPE];
        put_length(&mut payload, frame.len() as u64);
        [&payload, frame].concat()
    };
    let mut dump = payload(&frame);
    append_footer(&mut dump, 10);
    let restore = [split_args("RESTORE k 0"), vec![dump]].concat();
    assert_eq!(world.run(0, &[restore]).replies(), ["-ERR Bad data format"]);

    let mut old = World::empty();
    old.bootstrap_at(FIRST_LEVEL);
    for (world, outcomes) in [(&mut world, "is"), (&mut old, "ii")] {
        let mut records = RecordBatch::default();
        for frame in [damaged, &frame] {
            records.push(&KeyHeader { key: b"k", ..KeyHeader::default() }, &payload(frame));
        }
        let load = [split_args("LOAD KEYS 0"), vec![records.take()]].concat();
        assert_eq!(world.run(0, &[split_args("LOAD BEGIN"), load]).replies()[1], outcomes);
    }
    assert_eq!((compressed_keys(&world), &*world.read("STRLEN k")), (1, ":2000"));
}

#[test]
fn repeated_partial_reads_are_charged_once_and_alike_on_all_replicas() {
    let mut warm = World::new();
    let large = [split_args("SET k"), vec![text('a').repeat(500)]].concat();
    apply(&mut warm, &compressed(&batch(0, &[large]), LEVEL));
    let mut cold = warm.restored(1 << 16);
    assert_eq!(warm.read("GETRANGE k 0 1"), "a0");
    let work = |world: &mut World, reads: usize| {
        let before = world.machine.work_instructions();
        assert_eq!(world.script(&format!("SET n 1; {}", "GETRANGE k 0 1;".repeat(reads))), "a0");
        world.machine.work_instructions() - before
    };
    let [one, many] = [1, 100].map(|reads| (work(&mut warm, reads), work(&mut cold, reads)));
    // Each reading of the counter is rounded down.
    let is_alike = |(warm, cold): (u64, u64)| warm.abs_diff(cold) <= 1;
    assert!(is_alike(one) && is_alike(many) && many.0 < 2 * one.0, "{one:?} {many:?}");

    run(&mut warm, "SET k @b");
    assert_eq!(warm.read("GETRANGE k 0 1"), "b0");
}
