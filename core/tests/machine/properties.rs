//! Property tests of the state machine, with random commands, entries and corruption.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use steadfast_core::base::reply::Reply;
use steadfast_core::base::stamp::{Stamp, UnixMillis, WallOffset};
use steadfast_core::entry::cancel::{encode_cancel, encode_skip};
use steadfast_core::entry::{
    BatchPart, EntryError, Op, Proposal, RequestBody, WatchedKey, decode_batch, decode_entry,
    decode_op, encode_bootstrap, encode_entry, encode_level, encode_proposal, encode_register,
    encode_retire, encode_tick, encode_unreachable, push_command, push_transaction,
};
use steadfast_core::machine::control::Control;
use steadfast_core::machine::{ReadOutcome, StateMachine};
use steadfast_core::snapshot::SnapshotDecoder;

use crate::world::{Argv, NODE, Recorded, World, batch, snapshot_of, split_args};

const KEYS: [&str; 7] = ["a", "b", "{t}1", "{t}2", "{t}3", "{t}4", "{t}5"];

fn key() -> impl Strategy<Value = &'static str> {
    select(&KEYS[..])
}

fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        4 => "[a-z]{0,6}",
        3 => any::<i32>().prop_map(|number| number.to_string()),
        1 => (20_usize..30).prop_map(|length| "m".repeat(length)),
        1 => (1000_usize..1050).prop_map(|length| "l".repeat(length)),
        1 => (4000_usize..9000).prop_map(|length| "h".repeat(length)),
    ]
}

/// Generates commands that cover every kind of change.
fn command() -> impl Strategy<Value = Argv> {
    let pair = || (key(), value());
    let two = || (key(), key());
    let many = prop_oneof![
        8 => pair().prop_map(|(key, value)| vec!["SET".into(), key.into(), value]),
        2 => (pair(), 1_u32..80).prop_map(|((key, value), ms)| {
            vec!["SET".into(), key.into(), value, "PX".into(), ms.to_string()]
        }),
        2 => pair().prop_map(|(key, value)| vec!["SET".into(), key.into(), value, "KEEPTTL".into()]),
        2 => pair().prop_map(|(key, value)| vec!["SETNX".into(), key.into(), value]),
        2 => key().prop_map(|key| vec!["INCR".into(), key.into()]),
        3 => pair().prop_map(|(key, value)| vec!["APPEND".into(), key.into(), value]),
        2 => (pair(), 0_u32..6000).prop_map(|((key, value), at)| {
            vec!["SETRANGE".into(), key.into(), at.to_string(), value]
        }),
        4 => two().prop_map(|(one, two)| vec!["DEL".into(), one.into(), two.into()]),
        3 => (key(), 0_u32..80).prop_map(|(key, ms)| {
            vec!["PEXPIRE".into(), key.into(), ms.to_string()]
        }),
        1 => key().prop_map(|key| vec!["PERSIST".into(), key.into()]),
        1 => two().prop_map(|(one, two)| vec!["RENAME".into(), one.into(), two.into()]),
        1 => two().prop_map(|(one, two)| vec!["COPY".into(), one.into(), two.into(), "REPLACE".into()]),
        1 => key().prop_map(|key| vec!["MOVE".into(), key.into(), "1".into()]),
        1 => Just(vec!["SWAPDB".into(), "0".into(), "1".into()]),
        1 => Just(vec!["FLUSHDB".into()]),
        1 => key().prop_map(|key| vec!["GET".into(), key.into()]),
        1 => key().prop_map(|key| vec!["PTTL".into(), key.into()]),
        1 => Just(vec!["KEYS".into(), "*".into()]),
        1 => Just(vec!["SCAN".into(), "0".into()]),
        1 => Just(vec!["RANDOMKEY".into()]),
        1 => Just(vec!["NOSUCH".into(), "x".into()]),
        2 => (key(), key()).prop_map(|(one, two)| vec!["SUBSCRIBE".into(), one.into(), two.into()]),
        1 => key().prop_map(|key| vec!["PSUBSCRIBE".into(), format!("{key}*")]),
        1 => key().prop_map(|key| vec!["UNSUBSCRIBE".into(), key.into()]),
        1 => Just(vec!["PUNSUBSCRIBE".into()]),
        2 => pair().prop_map(|(key, value)| vec!["PUBLISH".into(), key.into(), value]),
    ];
    many.prop_map(|command: Vec<String>| command.into_iter().map(String::into_bytes).collect())
}

/// One entry, and the time that passes before it.
#[derive(Clone, Debug)]
struct Step {
    millis: u64,
    db: u16,
    commands: Vec<Argv>,
    transaction: bool,
}

fn step() -> impl Strategy<Value = Step> {
    (0_u64..40, 0_u16..2, vec(command(), 1..8), any::<bool>())
        .prop_map(|(millis, db, commands, transaction)| Step { millis, db, commands, transaction })
}

fn steps(count: usize) -> impl Strategy<Value = Vec<Step>> {
    vec(step(), 0..count)
}

/// Returns the value and expiry time of every key, as of the last entry.
fn contents(world: &World) -> Vec<(&'static str, String)> {
    let read = |db: usize, name: &str, key: &str| {
        let (clock, argv) = (world.machine.last_stamp().time, [name.as_bytes(), key.as_bytes()]);
        format!("{:?}", world.machine.read(db, &argv, clock, 0))
    };
    let all = (0..2).flat_map(|db| KEYS.map(|key| (db, key)));
    all.map(|(db, key)| (key, read(db, "DUMP", key) + &read(db, "PEXPIRETIME", key))).collect()
}

/// Applies a step. Each transaction watches the key `a` and expects it to be missing, so that some
/// transactions abort.
fn apply_step(world: &mut World, step: &Step) -> Recorded {
    world.now += step.millis;
    if !step.transaction {
        return world.run(step.db, &step.commands);
    }
    let watched = WatchedKey { db: step.db, present: false, revision: 5, key: b"a".to_vec() };
    let calls: Vec<(u16, Argv)> =
        step.commands.iter().map(|call| (step.db, call.clone())).collect();
    let mut bytes = Vec::new();
    push_transaction(&mut bytes, 7, crate::world::NO_LIMIT, &[watched], &calls);
    let proposal = world.proposal(&bytes);
    world.entry(&[proposal])
}

fn op() -> impl Strategy<Value = Vec<u8>> {
    let part = select(vec![BatchPart::Whole, BatchPart::More, BatchPart::Last]);
    prop_oneof![
        (any::<u128>(), any::<[u64; 2]>()).prop_map(|(id, key)| encode_bootstrap(
            id,
            key,
            &[],
            &[]
        )),
        (0_u64..3, 0_u64..4, "[a-zä:0-9]{0,6}").prop_map(|(node, incarnation, announced)| {
            encode_register(node, incarnation, &announced)
        }),
        (0_u64..3, 0_u64..4).prop_map(|(node, incarnation)| encode_retire(node, incarnation)),
        (0_u64..3, 0_u64..4, any::<bool>()).prop_map(|(node, incarnation, is_unreachable)| {
            encode_unreachable(node, incarnation, is_unreachable)
        }),
        Just(encode_tick()),
        any::<u32>().prop_map(encode_level),
        (0_u64..3, 0_u64..4, 0_u64..4, part, vec(command(), 0..4)).prop_map(
            |(node, incarnation, sequence, part, commands)| {
                encode_proposal(node, incarnation, sequence, part, &batch(0, &commands))
            }
        ),
    ]
}

fn is_part(op: &Result<Op<'_>, EntryError>) -> bool {
    matches!(op, Ok(Op::Proposal(Proposal { part: BatchPart::More | BatchPart::Last, .. })))
}

/// Decodes every reachable part of a payload.
fn walk(payload: &[u8]) {
    let _ = decode_op(payload);
    let ops_iter = decode_entry(payload).into_iter().flat_map(|(_, ops)| ops);
    let batches = ops_iter.filter_map(|op| match op {
        Ok(Op::Proposal(proposal)) => Some(proposal.bytes),
        _ => None,
    });
    let mut argv = Vec::new();
    for bytes in batches.chain([payload]) {
        for request in decode_batch(bytes).flatten() {
            match request.body {
                RequestBody::Command(call) => call.argv_into(&mut argv),
                RequestBody::Transaction(transaction) => {
                    assert!(transaction.watches().count() <= payload.len());
                    transaction.calls().for_each(|call| call.argv_into(&mut argv));
                }
                RequestBody::Unblock { .. } => {}
                RequestBody::Control(_) => drop(Control::of(&request.body)),
            }
            assert!(
                argv.len() <= payload.len(),
                "the argument count is bounded by the payload size"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn entries_round_trip(
        time in any::<u64>(), seed in any::<u64>(), offset in any::<i64>(), ops in vec(op(), 0..6),
    ) {
        let stamp = Stamp { time: UnixMillis(time), seed, wall_offset: WallOffset(offset) };
        let payload = encode_entry(stamp, ops.iter().map(Vec::as_slice));
        let (decoded, iter) = decode_entry(&payload).expect("the entry should decode");
        prop_assert_eq!(decoded, stamp);
        let round_tripped: Vec<Vec<u8>> = iter
            .map(|op| match op.expect("the operation should decode") {
                Op::Bootstrap { cluster_id, hash_key, .. } => {
                    encode_bootstrap(cluster_id, hash_key, &[], &[])
                }
                Op::Register { node, incarnation, announced } => {
                    encode_register(node, incarnation, announced)
                }
                Op::Retire { node, incarnation } => encode_retire(node, incarnation),
                Op::Unreachable { node, incarnation, is_unreachable } => encode_unreachable(node, incarnation, is_unreachable),
                Op::Tick => encode_tick(),
                Op::Cancel(from) => encode_cancel(from),
                Op::Skip { after } => encode_skip(after),
                Op::Level(level) => encode_level(level),
                Op::Proposal(Proposal { node, incarnation, sequence, part, bytes }) => {
                    encode_proposal(node, incarnation, sequence, part, bytes)
                }
            })
            .collect();
        prop_assert_eq!(round_tripped, ops);
    }

    #[test]
    fn batches_round_trip(
        client in any::<u64>(),
        latest in any::<u64>(),
        db in any::<u16>(),
        calls in vec(vec(vec(any::<u8>(), 0..9), 1..5), 1..5),
        watches in vec((any::<u16>(), any::<bool>(), any::<u64>(), vec(any::<u8>(), 0..9)), 0..4),
    ) {
        let watched: Vec<WatchedKey> = watches
            .into_iter()
            .map(|(db, present, revision, key)| WatchedKey { db, present, revision, key })
            .collect();
        let calls: Vec<(u16, Argv)> = calls.into_iter().map(|argv| (db, argv)).collect();
        let mut bytes = Vec::new();
        let first: Vec<&[u8]> = calls[0].1.iter().map(Vec::as_slice).collect();
        push_command(&mut bytes, client, UnixMillis(latest), db, &first);
        push_transaction(&mut bytes, client, UnixMillis(latest), &watched, &calls);

        let requests: Vec<_> = decode_batch(&bytes).map(|request| request.expect("encoded")).collect();
        prop_assert_eq!(requests.len(), 2);
        for request in &requests {
            prop_assert_eq!((request.client, request.latest.0), (client, latest));
        }
        let mut argv = Vec::new();
        let RequestBody::Command(call) = requests[0].body else { panic!("a command was encoded") };
        call.argv_into(&mut argv);
        prop_assert_eq!((call.db, &argv), (db, &first));
        let RequestBody::Transaction(transaction) = requests[1].body else { panic!("a transaction was encoded") };
        let round_tripped: Vec<WatchedKey> = transaction
            .watches()
            .map(|watch| WatchedKey {
                db: watch.db, present: watch.present, revision: watch.revision, key: watch.key.to_vec(),
            })
            .collect();
        prop_assert_eq!(round_tripped, watched);
        let round_tripped: Vec<(u16, Argv)> = transaction
            .calls()
            .map(|call| {
                call.argv_into(&mut argv);
                (call.db, argv.iter().map(|arg| arg.to_vec()).collect())
            })
            .collect();
        prop_assert_eq!(round_tripped, calls);
    }

    /// Every change to a key is reported for client-side caching, regardless of its cause. Tracking
    /// does not affect the state.
    #[test]
    fn key_tracking_reports_every_change(steps in steps(30)) {
        let (mut world, mut untracked) = (World::new(), World::new());
        for step in &steps {
            let before = contents(&world);
            world.machine.set_key_tracking(true);
            let recorded = apply_step(&mut world, step);
            apply_step(&mut untracked, step);
            for (old, new) in before.iter().zip(contents(&world)) {
                let is_reported = recorded.touched.iter().any(|(_, touched)| {
                    let mut keys = touched.keys.iter();
                    touched.all_changed || keys.any(|it| it.is_changed() && *it.key == *old.0.as_bytes())
                });
                prop_assert!(*old == new || is_reported, "{:?} became {:?}", old, new);
            }
        }
        prop_assert_eq!(world.snapshot(), untracked.snapshot());
    }

    /// Arbitrary bytes never cause a panic, and a rejected entry changes nothing.
    #[test]
    fn malformed_entries_change_nothing(
        ops in vec(op(), 0..5),
        noise in vec((any::<Index>(), any::<u8>()), 0..4),
        cut in any::<Index>(),
        raw in vec(any::<u8>(), 0..80),
    ) {
        let stamp = Stamp::new(UnixMillis(crate::world::START), 1);
        let mut payload = encode_entry(stamp, ops.iter().map(Vec::as_slice));
        for (at, byte) in noise {
            let at = at.index(payload.len());
            payload[at] = byte;
        }
        payload.truncate(cut.index(payload.len() * 2).max(1));
        for payload in [payload, raw] {
            walk(&payload);
            let mut world = World::new();
            world.run(0, &[split_args("SET a 1")]);
            let (digest, before) = (world.machine.digest(), world.snapshot());
            let index = world.machine.applied_index() + 1;
            if world.machine.apply(index, &payload, &mut world.sandbox, &mut Recorded::default()).is_ok() {
                continue;
            }
            if decode_entry(&payload).is_ok_and(|(_, mut ops)| ops.any(|op| is_part(&op))) {
                // A multi-part batch may turn out to be malformed partway through the entry. The
                // machine then rejects all further entries.
                if world.machine.digest() != digest {
                    let good = encode_entry(stamp, []);
                    let refused = world.machine.apply(index, &good, &mut world.sandbox, &mut Recorded::default());
                    prop_assert!(refused.is_err());
                }
                continue;
            }
            prop_assert_eq!(world.machine.digest(), digest);
            prop_assert_eq!(world.snapshot(), before);
        }
    }

    /// The state does not depend on whether a replica builds the replies.
    #[test]
    fn same_log_produces_same_state(steps in steps(12), is_undo_running in any::<bool>()) {
        let (mut one, mut other) = (World::new(), World::new());
        other.muted = true;
        for world in [&mut one, &mut other].into_iter().filter(|_| is_undo_running) {
            world.run(0, &[split_args("LOAD BEGIN UNDO")]);
        }
        for step in &steps {
            apply_step(&mut one, step);
            let silent = apply_step(&mut other, step);
            prop_assert!(silent.outcomes.is_empty() && silent.applied_proposals.is_empty());
            prop_assert_eq!(one.machine.digest(), other.machine.digest());
        }
        prop_assert_eq!(one.snapshot(), other.snapshot());
    }

    /// A batch has the same outcome as if its requests were sent in separate proposals or separate
    /// entries.
    #[test]
    fn batch_equals_individual_requests(before in steps(4), commands in vec(command(), 1..10)) {
        let random = |command: &Argv| command[0] == b"RANDOMKEY";
        let commands: Vec<Argv> = commands.into_iter().filter(|command| !random(command)).collect();
        let (mut batched, mut proposals, mut entries) = (World::new(), World::new(), World::new());
        for step in &before {
            apply_step(&mut batched, step);
            apply_step(&mut proposals, step);
            apply_step(&mut entries, step);
        }
        let first = batched.run(0, &commands);
        let each: Vec<Vec<u8>> =
            commands.iter().map(|command| proposals.proposal(&batch(0, std::slice::from_ref(command)))).collect();
        let second = proposals.entry(&each);
        let mut third = Vec::new();
        for command in &commands {
            let recorded = entries.run(0, std::slice::from_ref(command));
            third.extend(recorded.replies().into_iter().map(str::to_owned));
        }
        prop_assert_eq!(first.replies(), second.replies());
        prop_assert_eq!(second.replies(), third);
        if !commands.is_empty() {
            prop_assert_eq!(proposals.machine.digest(), entries.machine.digest());
        }
        prop_assert_eq!(batched.machine.revision(), entries.machine.revision());
        for line in ["KEYS *", "DBSIZE", "SCAN 0 COUNT 1000"] {
            prop_assert_eq!(batched.read(line), entries.read(line));
        }
    }

    /// A restored replica equals the original, and stays equal as both apply further entries.
    #[test]
    fn restored_replica_behaves_like_original(
        before in steps(10), after in steps(10), chunk_bytes in prop_oneof![1_usize..50, 1000_usize..300_000],
    ) {
        let mut original = World::new();
        for step in &before {
            apply_step(&mut original, step);
        }
        let mut restored = original.restored(chunk_bytes);
        prop_assert_eq!(original.machine.digest(), restored.machine.digest());
        prop_assert_eq!(original.machine.used_bytes(), restored.machine.used_bytes());
        prop_assert_eq!(original.machine.applied_index(), restored.machine.applied_index());
        prop_assert_eq!(original.machine.next_deadline(), restored.machine.next_deadline());
        for db in 0..2 {
            prop_assert_eq!(original.machine.database_stats(db), restored.machine.database_stats(db));
        }
        for step in &after {
            prop_assert_eq!(apply_step(&mut original, step), apply_step(&mut restored, step));
            prop_assert_eq!(original.machine.digest(), restored.machine.digest());
        }
        prop_assert_eq!(original.snapshot(), restored.snapshot());
    }

    /// Each exported key matches DUMP and PEXPIRETIME, and expired keys are omitted.
    #[test]
    fn snapshot_export_matches_dump(before in steps(25), chunk_bytes in prop_oneof![1_usize..30, 30_usize..5000]) {
        let mut world = World::new();
        before.iter().for_each(|step| drop(apply_step(&mut world, step)));
        let (mut decoder, mut keys) = (SnapshotDecoder::for_dump(), Vec::new());
        for chunk in world.snapshot().chunks(chunk_bytes) {
            prop_assert!(!decoder.is_complete());
            decoder.feed(chunk).expect("the snapshot should be valid");
            keys.extend(decoder.dumped());
        }
        prop_assert!(decoder.is_complete());
        let read = |db, argv: &[&[u8]]| {
            match world.machine.read(db, argv, world.machine.last_stamp().time, 0) {
                ReadOutcome::Reply(reply) => reply,
                ReadOutcome::AwaitStamp(_) => panic!("unexpected wait for a stamp"),
            }
        };
        for db in 0..2 {
            let Reply::Array(all) = read(db, &[b"KEYS", b"*"]) else { panic!("KEYS should return an array") };
            prop_assert_eq!(keys.iter().filter(|key| key.db == db).count(), all.len());
        }
        for key in keys {
            let Reply::Bulk(dump) = read(key.db, &[b"DUMP", &key.key]) else { panic!("the key should exist") };
            prop_assert_eq!(&dump[..dump.len() - steadfast_core::rdb::FOOTER_BYTES], &key.payload[..]);
            let expire_time = key.expires_at.map_or(-1, |at| at as i64);
            prop_assert_eq!(read(key.db, &[b"PEXPIRETIME", &key.key]), Reply::Int(expire_time));
        }
    }

    /// An incremental snapshot is a point-in-time copy of the state, despite concurrent changes.
    #[test]
    fn a_snapshot_holds_the_state_at_its_start(
        before in steps(20), during in steps(20), budget in prop_oneof![1_usize..30, 30_usize..2000], flush in any::<bool>(),
    ) {
        let mut world = World::new();
        for step in &before {
            apply_step(&mut world, step);
        }
        let start = world.snapshot();
        let mut steps = during.iter();
        prop_assert_eq!(world.machine.begin_snapshot(), world.machine.applied_index());
        if flush {
            world.query("FLUSHALL");
        }
        let mut chunks = Vec::new();
        while let Some(Ok((chunk, is_last))) = world.machine.step_snapshot(budget) {
            chunks.push(chunk);
            if !is_last && let Some(step) = steps.next() {
                apply_step(&mut world, step);
            }
        }
        steps.for_each(|step| drop(apply_step(&mut world, step)));
        let restored = StateMachine::restore(&mut chunks.iter().map(|chunk| &chunk[..]));
        prop_assert!(snapshot_of(&restored.expect("the snapshot should be valid")) == start);
        // Taking the snapshot must not affect the live state.
        let mut reference = World::new();
        before.iter().for_each(|step| drop(apply_step(&mut reference, step)));
        if flush {
            reference.query("FLUSHALL");
        }
        during.iter().for_each(|step| drop(apply_step(&mut reference, step)));
        prop_assert!(reference.snapshot() == world.snapshot());
    }

    /// A panic or an exceeded script budget leaves no trace, not even in the order of keys.
    #[test]
    fn rollback_restores_exact_state(
        before in steps(8),
        commands in vec(command(), 0..8),
        end in select(vec!["!panic", "!budget"]),
    ) {
        let mut body: Vec<u8> = commands.iter().flat_map(|command| {
            let mut line = command.join(&b' ');
            line.push(b';');
            line
        }).collect();
        body.extend_from_slice(end.as_bytes());
        let (mut touched, mut untouched) = (World::new(), World::new());
        for step in &before {
            apply_step(&mut touched, step);
            apply_step(&mut untouched, step);
        }
        // EVAL caches the script before running it, and only a panic undoes the caching. In the
        // budget case, cache the script on both machines.
        let eval = vec![b"EVAL".to_vec(), body.clone(), b"0".to_vec()];
        if end == "!budget" {
            let load = vec![b"SCRIPT".to_vec(), b"LOAD".to_vec(), body];
            untouched.run(0, std::slice::from_ref(&load));
            touched.run(0, &[load]);
        }
        let recorded = touched.run(0, &[eval]);
        prop_assert!(recorded.replies()[0].starts_with("-ERR"), "{:?}", recorded);
        untouched.run(0, &[split_args("PING")]);
        prop_assert_eq!(touched.machine.revision(), untouched.machine.revision());
        prop_assert_eq!(touched.machine.digest(), untouched.machine.digest());
        prop_assert_eq!(touched.machine.used_bytes(), untouched.machine.used_bytes());
        prop_assert_eq!(touched.snapshot(), untouched.snapshot());
    }

    /// Duplicate, out-of-order and fenced proposals change nothing.
    #[test]
    fn only_the_next_proposal_is_applied(
        before in vec(step(), 1..6), commands in vec(command(), 1..5),
        node in 0_u64..3, incarnation in 0_u64..3, sequence in 0_u64..12,
        part in select(vec![BatchPart::Whole, BatchPart::More, BatchPart::Last]),
    ) {
        let (mut one, mut other) = (World::new(), World::new());
        for step in &before {
            apply_step(&mut one, step);
            apply_step(&mut other, step);
        }
        prop_assume!((node, incarnation, sequence) != (NODE, 1, one.sequence + 1));
        let stray = encode_proposal(node, incarnation, sequence, part, &batch(0, &commands));
        let recorded = one.entry(&[stray, encode_register(NODE, 1, ""), encode_register(NODE, 0, "")]);
        other.entry(&[encode_tick()]);
        prop_assert_eq!(recorded, Recorded::default());
        prop_assert_eq!(one.machine.digest(), other.machine.digest());
        prop_assert_eq!(one.snapshot(), other.snapshot());
    }

    /// The outcome does not depend on where the batch is split, even across entries and a snapshot.
    #[test]
    fn multi_part_batch_equals_whole_batch(commands in vec(command(), 1..6), cuts in [any::<Index>(), any::<Index>()]) {
        let bytes = batch(0, &commands);
        let (mut one, mut two) = (cuts[0].index(bytes.len() + 1), cuts[1].index(bytes.len() + 1));
        if one > two {
            std::mem::swap(&mut one, &mut two);
        }
        let mut whole = World::new();
        let recorded = whole.run(0, &commands);
        let mut parts = World::new();
        let first = encode_proposal(NODE, 1, 1, BatchPart::More, &bytes[..one]);
        prop_assert_eq!(parts.entry(&[first]).applied_proposals, vec![1]);
        let mut parts = parts.restored(97);
        let second = encode_proposal(NODE, 1, 2, BatchPart::More, &bytes[one..two]);
        let third = encode_proposal(NODE, 1, 3, BatchPart::Last, &bytes[two..]);
        let joined = parts.entry(&[second, third]);
        prop_assert_eq!(recorded.replies(), joined.replies());
        prop_assert!(joined.outcomes.iter().all(|(sequence, _, _)| *sequence == 3));
        prop_assert_eq!(joined.applied_proposals, vec![2, 3]);
        prop_assert_eq!(whole.read("KEYS *"), parts.read("KEYS *"));
        prop_assert_eq!(whole.machine.revision(), parts.machine.revision());
    }

    /// A snapshot that is truncated, extended or has a flipped bit is rejected without a panic.
    #[test]
    fn damaged_snapshots_are_refused(
        before in steps(6), at in any::<Index>(), bit in 0_u8..8, cut in any::<Index>(), extra in any::<u8>(),
    ) {
        let mut world = World::new();
        for step in &before {
            apply_step(&mut world, step);
        }
        let good = world.snapshot();
        let mut flipped = good.clone();
        flipped[at.index(good.len())] ^= 1 << bit;
        let mut longer = good.clone();
        longer.push(extra);
        for bad in [&flipped[..], &good[..cut.index(good.len())], &longer[..]] {
            prop_assert!(StateMachine::restore(&mut bad.chunks(1000)).is_err());
        }
    }

    #[test]
    fn restoring_noise_never_panics(noise in vec(any::<u8>(), 0..300), keep in 0_usize..200) {
        let mut world = World::new();
        world.run(0, &[split_args("SET a 1"), split_args("SET b 2 PX 5")]);
        let mut bytes = world.snapshot();
        bytes.truncate(keep);
        bytes.extend_from_slice(&noise);
        prop_assert!(StateMachine::restore(&mut bytes.chunks(7)).is_err());
    }
}

/// A full SCAN returns every key that exists for the whole iteration, even while other keys are
/// added and removed.
#[test]
fn scan_never_misses_a_key_that_stays() {
    proptest!(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() },
    |(count in 1_usize..5, churn in vec(vec((0_u8..40, any::<bool>()), 0..6), 1..40))| {
        let mut world = World::new();
        let stay: Vec<String> = (0..20).map(|number| format!("{{t}}stay{number}")).collect();
        for (number, key) in stay.iter().enumerate() {
            world.query(&format!("SET {{t}}go{number} x"));
            world.query(&format!("SET {key} x"));
        }
        let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
        let mut churn = churn.iter().cycle();
        for round in 0.. {
            prop_assert!(round < 10_000, "the iteration must terminate");
            let reply = world.read(&format!("SCAN {cursor} COUNT {count}"));
            let mut parts = reply.trim_matches(['[', ']']).split([' ', '[']).filter(|arg| !arg.is_empty());
            cursor = parts.next().expect("SCAN returns a cursor").to_owned();
            seen.extend(parts.map(str::to_owned));
            if cursor == "0" {
                break;
            }
            for (number, set) in churn.next().expect("the iterator is endless") {
                let line = if *set { format!("SET {{t}}go{number} y") } else { format!("DEL {{t}}go{number}") };
                world.query(&line);
            }
        }
        for key in stay {
            prop_assert!(seen.contains(&key), "{} was missed", key);
        }
    });
}
