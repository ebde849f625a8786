//! Randomized tests of undo, snapshots and the scrub, and tests of panics and memory corruption.

extern crate std;

use alloc::vec;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;
use std::panic::catch_unwind;

use super::State;
use crate::base::rng::Rng;
use crate::base::stamp::{NEVER, Stamp};
use crate::keyspace::Location;
use crate::snapshot::{SnapshotDecoder, SnapshotEncoder, encode};
use crate::state::databases::{flush_database, swap_databases};
use crate::state::scrub::{Corruption, Scrub};
use crate::types::value::Value;
use crate::types::{Hash, HashRepr, List, ListEnd, Set, Stream, StreamId, Zset};

const KEYS: u64 = 12;

fn random_bytes(rng: &mut Rng) -> Vec<u8> {
    let length = [1, 2, 9, 30, 70, 900][rng.below(6) as usize] * (1 + rng.below(20) / 19 * 5);
    let first = rng.below(200) as u8;
    let mut random_bytes = vec![first; length as usize];
    if rng.below(3) == 0 {
        random_bytes = crate::base::number::int_bytes(rng.below(700) as i64);
    }
    random_bytes
}

/// Applies one or more random edits to a collection.
fn random_edit(value: &mut Value, rng: &mut Rng) {
    for _ in 0..[1, 1, 1, 3, 200][rng.below(5) as usize] {
        let (one, other) = (random_bytes(rng), random_bytes(rng));
        match value {
            Value::List(list) => {
                let rank = rng.below(list.len() as u64 + 1) as usize;
                match rng.below(8) {
                    0 if rank < list.len() => drop(list.remove(rank)),
                    1 if rank < list.len() => list.replace(rank, &one),
                    2 if rng.below(40) == 0 => list.trim(rank / 3, rank),
                    3 | 4 => list.push(ListEnd::Left, &one),
                    5 => list.insert(rank, &one),
                    _ => list.push(ListEnd::Right, &one),
                }
            }
            Value::Hash(hash) if rng.below(3) == 0 => drop(hash.remove(&one)),
            Value::Hash(hash) if rng.below(9) == 0 => {
                hash.set_deadline(&one, 1 + rng.below(50));
            }
            Value::Hash(hash) => drop(hash.set(&one, &other)),
            Value::Set(set) if rng.below(3) == 0 => drop(set.remove(&one)),
            Value::Set(set) => drop(set.add(&one)),
            Value::Zset(zset) if rng.below(3) == 0 => drop(zset.remove(&one)),
            Value::Zset(zset) => drop(zset.set(&one, rng.below(50) as f64)),
            Value::Stream(stream) => random_stream_edit(stream, rng, &one, &other),
            _ => unreachable!("expected a collection"),
        }
    }
}

/// Applies a random edit to a stream's entries or consumer groups.
fn random_stream_edit(stream: &mut Stream, rng: &mut Rng, one: &[u8], other: &[u8]) {
    let id = StreamId { ms: rng.below(60), seq: 0 };
    let groups = &mut stream.metadata;
    let group = groups.group(b"group").unwrap_or_else(|| groups.add_group(b"group", id, None));
    let consumer = groups.consumer(&group, &one[..1]);
    let consumer = consumer.unwrap_or_else(|| groups.add_consumer(&group, &one[..1], rng.below(9)));
    match rng.below(12) {
        0 => drop(stream.remove(id)),
        1 if rng.below(9) == 0 => stream.trim(stream.len() / 2),
        2 => drop(groups.acknowledge(&group, id)),
        3 => drop(groups.remove_consumer(&one[..1], &consumer)),
        4 if rng.below(9) == 0 => drop(groups.remove_group(b"group")),
        5..8 => groups.deliver(&consumer, id, rng.below(99), 1 + rng.below(3)),
        8 => groups.release(&group, id, rng.below(3)),
        _ => {
            let ms = stream.header().last_id.ms + 1 + rng.below(2);
            stream.add(
                StreamId { ms, seq: rng.below(2) },
                &[b"field", one, &one[..1], other],
                crate::types::NodeLimits::DEFAULT,
            );
        }
    }
}

fn empty_collection(kind: u64) -> Value {
    match kind % 5 {
        0 => Value::List(List::default()),
        1 => Value::Hash(Hash::default()),
        2 => Value::Set(Set::default()),
        3 => Value::Stream(alloc::boxed::Box::default()),
        _ => Value::Zset(Zset::default()),
    }
}

/// Edits a collection, and sometimes reports no change or panics afterwards.
fn edit_or_panic(state: &mut State, location: Location, rng: &mut Rng) {
    let (is_visible, end) = (rng.below(5) > 0, rng.below(8));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        state.change_with_visibility(location, is_visible, |value| {
            random_edit(value, rng);
            if end == 0 {
                std::panic::resume_unwind(alloc::boxed::Box::new(()));
            }
            ((), end > 1)
        });
    }));
    if outcome.is_err() {
        state.assert_can_roll_back();
    }
}

/// Runs several random commands in one request, as a script would.
fn random_commands(state: &mut State, rng: &mut Rng) {
    let commands = if rng.below(9) == 0 { 30 } else { 4 };
    for _ in 0..=rng.below(commands) {
        let number = rng.below(KEYS);
        let (db, key) = (rng.below(2) as usize, number.to_le_bytes());
        let location: Option<Location> = state.keyspace.find(db, &key);
        match (rng.below(30), location) {
            (0, Some(location)) => state.remove(location),
            (1, Some(found)) => state.set_deadline(found, 1 + rng.below(9)),
            (2, Some(at)) => {
                let value = state.keyspace.item(at).record.value.to_value();
                state.set(db, &rng.below(KEYS).to_le_bytes(), value, NEVER);
            }
            (6..9, Some(location)) => {
                let to = rng.below(KEYS);
                if to != number {
                    state.rename(location, location.db, &to.to_le_bytes());
                }
            }
            (3, _) if rng.below(20) == 0 => flush_database(state, db),
            (4, _) if rng.below(9) == 0 => swap_databases(state, 0, 1),
            (_, Some(location)) => {
                let is_string = state.keyspace.item(location).record.value.as_string().is_some();
                if is_string {
                    let bytes = random_bytes(rng);
                    state.overwrite(location, rng.below(20) as usize, &bytes);
                } else {
                    edit_or_panic(state, location, rng);
                }
            }
            (5, None) => state.set(db, &key, Value::string(&random_bytes(rng)), 40),
            (_, None) => {
                let mut value = empty_collection(number);
                random_edit(&mut value, rng);
                state.set(db, &key, value, NEVER);
            }
        }
    }
}

fn encode_snapshot(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(state, &mut |chunk| bytes.extend(chunk));
    bytes
}

/// Runs two full scrub rounds in steps of `budget` bytes.
fn try_scrub(state: &State, budget: usize) -> Result<(), Corruption> {
    let mut scrub = Scrub::default();
    for _ in 0..2 {
        while !scrub.step(&state.keyspace, budget)? {}
    }
    Ok(())
}

fn scrub(state: &State, budget: usize) {
    try_scrub(state, budget).expect("the state is not corrupt");
}

/// Checks that a rollback restores the state exactly, and that the digest and the memory estimate
/// match the content. Also checks that an incremental snapshot captures the state as of its start,
/// and can be restored from chunks of any size.
#[test]
fn random_changes_survive_rollback_and_snapshot() {
    roll_back_and_snapshot(1);
}

#[test]
#[ignore = "long"]
fn long_random_changes_survive_rollback_and_snapshot() {
    roll_back_and_snapshot(12);
}

fn roll_back_and_snapshot(seeds: u64) {
    for seed in 0..seeds {
        let mut rng = Rng::seeded(seed);
        let mut state = State::default();
        let mut in_progress: Option<(Vec<u8>, Vec<u8>, SnapshotEncoder)> = None;
        for round in 0..300 {
            let before = (state.digest(), state.keyspace.used_bytes());
            let is_undone = rng.below(3) == 0;
            let bytes = (is_undone && round % 10 == 0).then(|| encode_snapshot(&state));
            random_commands(&mut state, &mut rng);
            if is_undone {
                state.roll_back(0);
                assert_eq!((state.digest(), state.keyspace.used_bytes()), before, "{seed} {round}");
                bytes.into_iter().for_each(|bytes| assert!(encode_snapshot(&state) == bytes));
            }
            state.commit();
            if in_progress.is_none() && rng.below(20) == 0 {
                in_progress =
                    Some((encode_snapshot(&state), Vec::new(), SnapshotEncoder::begin(&mut state)));
            }
            if let Some((expected, bytes, encoder)) = &mut in_progress {
                let budget = 1 + rng.below(3000) as usize;
                let step = encoder.step_frozen(&mut state, budget);
                let (chunk, is_last) = step.expect("the state is not corrupt");
                bytes.extend(chunk);
                if is_last {
                    let mut decoder = SnapshotDecoder::default();
                    bytes
                        .chunks(1 + rng.below(5000) as usize)
                        .for_each(|chunk| decoder.feed(chunk).expect("the chunk is valid"));
                    let restored = decoder.finish().expect("the snapshot is complete");
                    assert!(encode_snapshot(&restored) == *expected, "{seed} {round}");
                    scrub(&restored, budget);
                    in_progress = None;
                }
            }
            if round % 20 == 0 {
                scrub(&state, 1 + rng.below(9000) as usize);
            }
            state.local.lazy_free.step(rng.below(40) as usize);
        }
        while !state.local.lazy_free.step(1000) {}
    }
}

/// A script that edits one key repeatedly keeps only the first and the last version.
#[test]
fn intermediate_versions_are_freed() {
    let mut state = State::default();
    let mut value = empty_collection(0);
    (0..3000).for_each(|_| random_edit(&mut value, &mut Rng::seeded(1)));
    state.set(0, b"key", value, NEVER);
    state.commit();
    let location = state.keyspace.find(0, b"key").expect("the key was set");
    for _ in 0..5000 {
        state.change(location, |value| {
            if let Value::List(list) = value {
                list.push(ListEnd::Right, b"one more");
            }
            ((), true)
        });
        assert!(state.local.lazy_free.len() < 100);
    }
}

fn large_hash(fields: &[[u8; 4]]) -> (State, Location) {
    let (mut state, mut hash) = (State::default(), Hash::default());
    for field in fields {
        hash.set(field, b"before");
    }
    state.set(0, b"key", Value::Hash(hash), NEVER);
    state.commit();
    let location = state.keyspace.find(0, b"key").expect("the key was set");
    (state, location)
}

fn overwrite(state: &mut State, location: Location, fields: &[[u8; 4]]) {
    state.change(location, |value| {
        if let Value::Hash(hash) = value {
            for field in fields {
                hash.set(field, b"behind");
            }
        }
        ((), true)
    });
}

/// Unnecessary copies matter, because writes are delayed when a snapshot holds too much memory.
#[test]
fn noop_edit_is_not_copied_for_snapshot() {
    let fields: Vec<_> = (0..2000_u32).map(u32::to_le_bytes).collect();
    let (mut state, location) = large_hash(&fields);
    state.freeze();
    state.change(location, |_| ((), false));
    assert_eq!(state.keyspace.frozen_bytes(), 0);
    overwrite(&mut state, location, &fields[..1]);
    assert!(state.keyspace.frozen_bytes() > 0);
}

#[test]
fn free_queue_stays_bounded_under_repeated_writes() {
    write_repeatedly(3);
}

#[test]
#[ignore = "long"]
fn long_free_queue_stays_bounded_under_repeated_writes() {
    write_repeatedly(20);
}

fn write_repeatedly(rounds: usize) {
    let fields: Vec<_> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let (mut state, location) = large_hash(&fields);
    for _ in 0..rounds {
        overwrite(&mut state, location, &fields);
        state.commit();
        assert_eq!(state.local.lazy_free.len(), 0);
    }
    for _ in 0..rounds {
        // Copy the value the way COPY does. After the edit, the copy owns its nodes, which must be
        // freed when the next copy replaces it.
        let copy = state.keyspace.item(location).record.value.to_value();
        state.put(0, b"copy", copy, NEVER);
        state.commit();
        let location = state.keyspace.find(0, b"copy").expect("the key was set");
        overwrite(&mut state, location, &fields);
        state.commit();
        assert!(state.local.lazy_free.len() <= 1, "{}", state.local.lazy_free.len());
    }
    for _ in 0..rounds {
        for key in 0..64_u32 {
            state.set(1, &key.to_le_bytes(), Value::string(b"value"), NEVER);
        }
        state.commit();
        flush_database(&mut state, 1);
        state.commit();
        assert!(state.local.lazy_free.len() <= 1, "{}", state.local.lazy_free.len());
    }
}

/// A cheap command must free only a small amount of memory inline, even if it edits a large value
/// before deleting it.
#[test]
fn edited_then_deleted_value_is_freed_lazily() {
    let fields: Vec<_> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let (mut state, location) = large_hash(&fields);
    overwrite(&mut state, location, &fields[..1]);
    state.remove(location);
    state.commit();
    assert!(state.local.lazy_free.len() > 0, "the value is still queued for freeing");
}

/// Covers every tree-based collection type.
#[test]
#[ignore = "long"]
fn long_scrub_detects_corrupt_collections() {
    for kind in 0..5 {
        let mut rng = Rng::seeded(kind);
        let mut state = State::default();
        let mut value = empty_collection(kind);
        (0..3000).for_each(|_| random_edit(&mut value, &mut rng));
        state.set(0, b"key", value, NEVER);
        state.commit();
        scrub(&state, 5000);
        let location = state.keyspace.find(0, b"key").expect("the key was set");
        match state
            .replicated
            .keyspace
            .value_mut(location)
            .expect("a large value is stored outside the arena")
        {
            Value::List(List::Large(list)) => list.corrupt(),
            Value::Hash(hash) => match hash.repr_mut() {
                HashRepr::Large(sorted) => sorted.corrupt(),
                HashRepr::WithTtl(timed) => timed.corrupt(),
                HashRepr::Small(_) => panic!("expected a large hash"),
            },
            Value::Set(set) => set.corrupt(),
            Value::Zset(Zset::Large(zset)) => zset.corrupt_index(),
            Value::Stream(stream) => stream.corrupt(),
            _ => panic!("expected a large collection"),
        }
        let mut scrub = Scrub::default();
        let found = loop {
            match scrub.step(&state.keyspace, 3000) {
                Ok(false) => {}
                outcome => break outcome.is_err(),
            }
        };
        assert!(found, "{kind}");
    }
}

fn populated_state() -> State {
    let mut state = State::default();
    for number in 0..300_u32 {
        let value = vec![number as u8; if number % 50 == 0 { 20_000 } else { 10 }];
        let expires_at = if number % 3 == 0 { 1000 } else { NEVER };
        let key = number.to_le_bytes();
        state.set((number % 2) as usize * 5, &key, Value::string(&value), expires_at);
    }
    state.commit();
    state
}

#[test]
fn scrub_accepts_intact_state() {
    for budget in [1, 100, 4095, 5000, 1 << 20] {
        assert_eq!(try_scrub(&populated_state(), budget), Ok(()));
    }
}

/// The slot is too large to scrub in one step, and changes after every step.
#[test]
fn scrub_verifies_busy_slot() {
    let (mut state, mut scrub) = (State::default(), Scrub::default());
    state.set(0, b"long", Value::string(&vec![7; 50_000]), NEVER);
    let location = state.keyspace.find(0, b"long").expect("the key was set");
    state
        .replicated
        .keyspace
        .value_mut(location)
        .expect("a long string is stored outside the arena")
        .make_growable()[9] ^= 1;
    let mut steps = core::iter::repeat_with(|| {
        state.set(0, b"{long}busy", Value::string(b""), NEVER);
        state.commit();
        scrub.step(&state.keyspace, 5000)
    });
    assert!(matches!(steps.find(|step| *step != Ok(false)), Some(Err(_))));
}

/// Covers values, keys and metadata.
#[test]
fn scrub_detects_flipped_bit() {
    let state = populated_state();
    let locations: Vec<_> = (0..300_u32)
        .map(|number| ((number % 2) as usize * 5, number.to_le_bytes()))
        .map(|(db, key)| state.keyspace.find(db, &key).expect("the key was set"))
        .collect();
    for (number, location) in locations.into_iter().enumerate() {
        let mut state = populated_state();
        match state.replicated.keyspace.value_mut(location) {
            Some(value) if number % 4 == 0 => {
                let bytes = value.make_growable();
                let at = number * 67 % bytes.len();
                bytes[at] ^= 0x80;
            }
            _ => state.replicated.keyspace.slot_to_corrupt(location).corrupt(
                location.position,
                number * 7,
                number as u8,
            ),
        }
        let found = try_scrub(&state, 4096).map_err(|corruption| corruption.db);
        assert_eq!(found, Err(location.db), "{number}");
    }
}

/// A corrupt snapshot must not replace a good one.
#[test]
fn snapshot_fails_on_corrupt_data() {
    let mut state = populated_state();
    let location = state.keyspace.find(5, &151_u32.to_le_bytes()).expect("the key was set");
    for corrupted in [false, true] {
        if corrupted {
            state.replicated.keyspace.slot_to_corrupt(location).corrupt(location.position, 30, 1);
        }
        let mut encoder = SnapshotEncoder::begin(&mut state);
        let outcome = loop {
            match encoder.step_frozen(&mut state, 3000) {
                Ok((_, false)) => {}
                Ok((_, true)) => break None,
                Err(corruption) => break Some(corruption.db),
            }
        };
        assert_eq!(outcome, corrupted.then_some(5));
    }
}

/// A slot that changes during the scrub is read again, and is not reported as corrupt.
#[test]
fn scrub_tolerates_concurrent_changes() {
    let mut state = populated_state();
    let mut scrub = Scrub::default();
    for round in 0..3000_u32 {
        assert!(scrub.step(&state.keyspace, 1000).is_ok());
        let key = (round % 300).to_le_bytes();
        let db = (round % 2) as usize * 5;
        match (round % 5, state.keyspace.find(db, &key)) {
            (0, Some(location)) => state.remove(location),
            _ => state.set(db, &key, Value::string(&[7; 9000]), NEVER),
        }
        state.commit();
    }
}

fn panics<T>(work: impl FnOnce() -> T) -> bool {
    catch_unwind(AssertUnwindSafe(work)).is_err()
}

/// An item that cannot be decoded is never mistaken for a missing key. It stops the node even if
/// the lookup's panic is caught.
#[test]
fn an_unreadable_item_stops_the_node() {
    let (mut state, key) = (populated_state(), 2_u32.to_le_bytes());
    let location = state.keyspace.find(0, &key).expect("the key was set");
    // sets an undefined flag
    state.replicated.keyspace.slot_to_corrupt(location).corrupt(location.position, 0, 7);
    assert_eq!(state.keyspace.find(0, &key), Some(location));
    state.assert_can_roll_back();
    assert!(panics(|| state.keyspace.live(0, &key, 0).is_some()));
    assert!(panics(|| state.assert_can_roll_back()));
    assert!(panics(|| state.begin_entry(Stamp::default())));
    let corruption = Corruption { db: 0, slot: Some(usize::from(location.slot)) };
    assert_eq!(Scrub::default().step(&state.keyspace, 1), Err(corruption));
}

/// A panic inside a change leaves the undo list incomplete, so the change must not be rolled back.
#[test]
fn a_torn_change_stops_the_node() {
    let (mut state, location) = large_hash(&[[1; 4]]);
    assert!(panics(|| state.overwrite(location, 0, b"a hash is not a string")));
    assert!(panics(|| state.assert_can_roll_back()));
}

/// After a panic during an edit of a large collection, the node continues only if the restored
/// collection is intact.
#[test]
fn an_interrupted_edit_is_verified() {
    for is_corrupted in [false, true] {
        let fields: Vec<_> = (0..2000_u32).map(u32::to_le_bytes).collect();
        let (mut state, location) = large_hash(&fields);
        let edit = |value: &mut Value| -> ((), bool) {
            let Value::Hash(hash) = value else { unreachable!("expected a hash") };
            hash.set(b"field", b"value");
            panic!("a bug in a command")
        };
        if is_corrupted {
            let Some(Value::Hash(hash)) = state.replicated.keyspace.value_mut(location) else {
                unreachable!("expected a hash")
            };
            let HashRepr::Large(sorted) = hash.repr_mut() else {
                unreachable!("expected a large hash")
            };
            sorted.corrupt();
        }
        assert!(panics(|| state.change(location, edit)));
        assert_eq!(panics(|| state.assert_can_roll_back()), is_corrupted);
    }
}
