//! Random changes against undo, snapshots and the scrub; and what happens after a panic or a corruption of memory.

extern crate std;

use alloc::vec;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;
use std::panic::catch_unwind;

use super::State;
use super::scrub::{Decay, Scrub};
use crate::base::rng::Rng;
use crate::base::stamp::{NEVER, Stamp};
use crate::keyspace::Place;
use crate::snapshot::{Encoding, Restoring, encode};
use crate::types::value::Value;
use crate::types::{End, Hash, HashForm, Id, List, Set, Stream, Zset};

const KEYS: u64 = 12;

fn word(rng: &mut Rng) -> Vec<u8> {
    let length = [1, 2, 9, 30, 70, 900][rng.below(6) as usize] * (1 + rng.below(20) / 19 * 5);
    let first = rng.below(200) as u8;
    let mut word = vec![first; length as usize];
    if rng.below(3) == 0 {
        word = crate::base::number::int_bytes(rng.below(700) as i64);
    }
    word
}

/// One change of a collection by chance; of a large one sometimes many at once.
fn change(value: &mut Value, rng: &mut Rng) {
    for _ in 0..[1, 1, 1, 3, 200][rng.below(5) as usize] {
        let (one, other) = (word(rng), word(rng));
        match value {
            Value::List(list) => {
                let rank = rng.below(list.len() as u64 + 1) as usize;
                match rng.below(8) {
                    0 if rank < list.len() => drop(list.remove(rank)),
                    1 if rank < list.len() => list.replace(rank, &one),
                    2 if rng.below(40) == 0 => list.trim(rank / 3, rank),
                    3 | 4 => list.push(End::Left, &one),
                    5 => list.insert(rank, &one),
                    _ => list.push(End::Right, &one),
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
            Value::Stream(stream) => change_stream(stream, rng, &one, &other),
            _ => unreachable!("it is a collection"),
        }
    }
}

/// Entries come and go, and are given to consumers.
fn change_stream(stream: &mut Stream, rng: &mut Rng, one: &[u8], other: &[u8]) {
    let some = Id { ms: rng.below(60), seq: 0 };
    let ledger = &mut stream.ledger;
    let group = ledger.group(b"group").unwrap_or_else(|| ledger.add_group(b"group", some, None));
    let consumer = ledger.consumer(&group, &one[..1]);
    let consumer = consumer.unwrap_or_else(|| ledger.add_consumer(&group, &one[..1], rng.below(9)));
    match rng.below(12) {
        0 => drop(stream.remove(some)),
        1 if rng.below(9) == 0 => stream.trim(stream.len() / 2),
        2 => drop(ledger.acknowledge(&group, some)),
        3 => drop(ledger.remove_consumer(&one[..1], &consumer)),
        4 if rng.below(9) == 0 => drop(ledger.remove_group(b"group")),
        5..8 => ledger.deliver(&consumer, some, rng.below(99), 1 + rng.below(3)),
        8 => ledger.give_back(&group, some, rng.below(3)),
        _ => {
            let ms = stream.head().last.ms + 1 + rng.below(2);
            stream.add(
                Id { ms, seq: rng.below(2) },
                &[b"field", one, &one[..1], other],
                crate::types::NodeLimits::DEFAULT,
            );
        }
    }
}

fn empty(kind: u64) -> Value {
    match kind % 5 {
        0 => Value::List(List::default()),
        1 => Value::Hash(Hash::default()),
        2 => Value::Set(Set::default()),
        3 => Value::Stream(alloc::boxed::Box::default()),
        _ => Value::Zset(Zset::default()),
    }
}

/// Work may also say that it has changed nothing, or panic behind its changes.
fn change_or_fail(state: &mut State, place: Place, rng: &mut Rng) {
    let (is_seen, end) = (rng.below(5) > 0, rng.below(8));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        state.change_as(place, is_seen, |value| {
            change(value, rng);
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

/// A frame of some commands by chance, as a script makes one.
fn frame(state: &mut State, rng: &mut Rng) {
    let commands = if rng.below(9) == 0 { 30 } else { 4 };
    for _ in 0..=rng.below(commands) {
        let number = rng.below(KEYS);
        let (db, key) = (rng.below(2) as usize, number.to_le_bytes());
        let place: Option<Place> = state.keyspace.find(db, &key);
        match (rng.below(30), place) {
            (0, Some(place)) => state.remove(place),
            (1, Some(place)) => state.set_deadline(place, 1 + rng.below(9)),
            (2, Some(place)) => {
                let value = state.keyspace.item(place).record.value.to_value();
                state.set(db, &rng.below(KEYS).to_le_bytes(), value, NEVER);
            }
            (6..9, Some(place)) => {
                let to = rng.below(KEYS);
                if to != number {
                    state.rename(place, place.db, &to.to_le_bytes());
                }
            }
            (3, _) if rng.below(20) == 0 => state.flush(db),
            (4, _) if rng.below(9) == 0 => state.swap(0, 1),
            (_, Some(place)) => {
                let is_string = state.keyspace.item(place).record.value.as_string().is_some();
                if is_string {
                    let bytes = word(rng);
                    state.overwrite(place, rng.below(20) as usize, &bytes);
                } else {
                    change_or_fail(state, place, rng);
                }
            }
            (5, None) => state.set(db, &key, Value::string(&word(rng)), 40),
            (_, None) => {
                let mut value = empty(number);
                change(&mut value, rng);
                state.set(db, &key, value, NEVER);
            }
        }
    }
}

fn written(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(state, &mut |chunk| bytes.extend(chunk));
    bytes
}

/// Two whole passes, in steps of any size.
fn try_scrub(state: &State, budget: usize) -> Result<(), Decay> {
    let mut scrub = Scrub::default();
    for _ in 0..2 {
        while !scrub.step(&state.keyspace, budget)? {}
    }
    Ok(())
}

fn scrub(state: &State, budget: usize) {
    try_scrub(state, budget).expect("it holds what was written to it");
}

/// What is rolled back leaves no trace; digest, memory estimate and content agree after every frame; and a snapshot that is written
/// meanwhile is that of the moment in which it began, and makes the same state, wherever it is cut.
#[test]
fn collections_are_undone_written_and_read_again_exactly() {
    for seed in 0..12 {
        let mut rng = Rng::seeded(seed);
        let mut state = State::default();
        let mut under_way: Option<(Vec<u8>, Vec<u8>, Encoding)> = None;
        for round in 0..300 {
            let before = (state.digest(), state.keyspace.used_bytes());
            let is_undone = rng.below(3) == 0;
            let bytes = (is_undone && round % 10 == 0).then(|| written(&state));
            frame(&mut state, &mut rng);
            if is_undone {
                state.roll_back(0);
                assert_eq!((state.digest(), state.keyspace.used_bytes()), before, "{seed} {round}");
                bytes.into_iter().for_each(|bytes| assert!(written(&state) == bytes));
            }
            state.commit();
            if under_way.is_none() && rng.below(20) == 0 {
                under_way = Some((written(&state), Vec::new(), Encoding::begin(&mut state)));
            }
            if let Some((expected, bytes, encoding)) = &mut under_way {
                let budget = 1 + rng.below(3000) as usize;
                let step = encoding.step_frozen(&mut state, budget);
                let (piece, is_last) = step.expect("nothing has decayed");
                bytes.extend(piece);
                if is_last {
                    let mut restoring = Restoring::default();
                    bytes
                        .chunks(1 + rng.below(5000) as usize)
                        .for_each(|chunk| restoring.feed(chunk).expect("it is intact"));
                    let restored = restoring.finish().expect("it is whole");
                    assert!(written(&restored) == *expected, "{seed} {round}");
                    scrub(&restored, budget);
                    under_way = None;
                }
            }
            if round % 20 == 0 {
                scrub(&state, 1 + rng.below(9000) as usize);
            }
            state.reclaim(rng.below(40) as usize);
        }
        while !state.reclaim(1000) {}
    }
}

/// A script that changes one key again and again keeps its first value and its last, and none between.
#[test]
fn versions_within_a_command_are_freed() {
    let mut state = State::default();
    let mut value = empty(0);
    (0..3000).for_each(|_| change(&mut value, &mut Rng::seeded(1)));
    state.set(0, b"key", value, NEVER);
    state.commit();
    let place = state.keyspace.find(0, b"key").expect("it was set");
    for _ in 0..5000 {
        state.change(place, |value| {
            if let Value::List(list) = value {
                list.push(End::Right, b"one more");
            }
            ((), true)
        });
        assert!(state.unfreed() < 100);
    }
}

fn large_hash(fields: &[[u8; 4]]) -> (State, Place) {
    let (mut state, mut hash) = (State::default(), Hash::default());
    for field in fields {
        hash.set(field, b"before");
    }
    state.set(0, b"key", Value::Hash(hash), NEVER);
    state.commit();
    let place = state.keyspace.find(0, b"key").expect("it was set");
    (state, place)
}

fn overwrite(state: &mut State, place: Place, fields: &[[u8; 4]]) {
    state.change(place, |value| {
        if let Value::Hash(hash) = value {
            for field in fields {
                hash.set(field, b"behind");
            }
        }
        ((), true)
    });
}

/// Writes wait where a snapshot keeps too much.
#[test]
fn a_snapshot_keeps_nothing_for_work_that_changes_nothing() {
    let fields: Vec<_> = (0..2000_u32).map(u32::to_le_bytes).collect();
    let (mut state, place) = large_hash(&fields);
    state.freeze();
    state.change(place, |_| ((), false));
    assert_eq!(state.keyspace.frozen_bytes(), 0);
    overwrite(&mut state, place, &fields[..1]);
    assert!(state.keyspace.frozen_bytes() > 0);
}

/// Who goes on and on leaves no more behind than one command, whatever it leaves.
#[test]
fn nothing_piles_up() {
    let fields: Vec<_> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let (mut state, place) = large_hash(&fields);
    for _ in 0..20 {
        overwrite(&mut state, place, &fields);
        state.commit();
        assert_eq!(state.unfreed(), 0);
    }
    for _ in 0..20 {
        // As COPY does it, and so that what is copied belongs to the copy alone when the next one takes its place.
        let copy = state.keyspace.item(place).record.value.to_value();
        state.put(0, b"copy", copy, NEVER);
        state.commit();
        let place = state.keyspace.find(0, b"copy").expect("it was set");
        overwrite(&mut state, place, &fields);
        state.commit();
        assert!(state.unfreed() <= 1, "{}", state.unfreed());
    }
    for _ in 0..20 {
        for key in 0..64_u32 {
            state.set(1, &key.to_le_bytes(), Value::string(b"value"), NEVER);
        }
        state.commit();
        state.flush(1);
        state.commit();
        assert!(state.unfreed() <= 1, "{}", state.unfreed());
    }
}

/// A command that does little must not free much, even if it changes a large value before it deletes it.
#[test]
fn what_is_changed_and_deleted_goes_in_steps() {
    let fields: Vec<_> = (0..20_000_u32).map(u32::to_le_bytes).collect();
    let (mut state, place) = large_hash(&fields);
    overwrite(&mut state, place, &fields[..1]);
    state.remove(place);
    state.commit();
    assert!(state.unfreed() > 0, "it is not gone yet");
}

/// A bit that flips anywhere in a tree is found, and so is one in what stands beside a sorted set.
#[test]
fn entries_that_change_by_themselves_are_found() {
    for kind in 0..5 {
        let mut rng = Rng::seeded(kind);
        let mut state = State::default();
        let mut value = empty(kind);
        (0..3000).for_each(|_| change(&mut value, &mut rng));
        state.set(0, b"key", value, NEVER);
        state.commit();
        scrub(&state, 5000);
        let place = state.keyspace.find(0, b"key").expect("it was set");
        match state.replicated.keyspace.value_mut(place).expect("it is large") {
            Value::List(List::Large(list)) => list.damage(),
            Value::Hash(hash) => match hash.form_mut() {
                HashForm::Large(sorted) => sorted.damage(),
                HashForm::Timed(timed) => timed.damage(),
                HashForm::Small(_) => panic!("it is large"),
            },
            Value::Set(set) => set.damage(),
            Value::Zset(Zset::Large(zset)) => zset.damage(),
            Value::Stream(stream) => stream.damage(),
            _ => panic!("it is large"),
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

fn filled() -> State {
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
fn what_was_written_is_found() {
    for budget in [1, 100, 4095, 5000, 1 << 20] {
        assert_eq!(try_scrub(&filled(), budget), Ok(()));
    }
}

/// What changes between any two steps is read all the same, though it is longer than one.
#[test]
fn a_busy_slot_is_not_passed_over() {
    let (mut state, mut scrub) = (State::default(), Scrub::default());
    state.set(0, b"long", Value::string(&vec![7; 50_000]), NEVER);
    let place = state.keyspace.find(0, b"long").expect("it was set");
    state.replicated.keyspace.value_mut(place).expect("it is long").growing()[9] ^= 1;
    let mut steps = core::iter::repeat_with(|| {
        state.set(0, b"{long}busy", Value::string(b""), NEVER);
        state.commit();
        scrub.step(&state.keyspace, 5000)
    });
    assert!(matches!(steps.find(|step| *step != Ok(false)), Some(Err(_))));
}

/// Any single bit of any value, key or fact.
#[test]
fn a_flipped_bit_is_found() {
    let state = filled();
    let places: Vec<_> = (0..300_u32)
        .map(|number| ((number % 2) as usize * 5, number.to_le_bytes()))
        .map(|(db, key)| state.keyspace.find(db, &key).expect("it was set"))
        .collect();
    for (number, place) in places.into_iter().enumerate() {
        let mut state = filled();
        match state.replicated.keyspace.value_mut(place) {
            Some(value) if number % 4 == 0 => {
                let bytes = value.growing();
                let at = number * 67 % bytes.len();
                bytes[at] ^= 0x80;
            }
            _ => state.replicated.keyspace.slot_to_damage(place).damage(
                place.position,
                number * 7,
                number as u8,
            ),
        }
        let found = try_scrub(&state, 4096).map_err(|decay| decay.db);
        assert_eq!(found, Err(place.db), "{number}");
    }
}

/// What can't be read again does not take the place of a good snapshot.
#[test]
fn no_snapshot_is_written_of_what_decayed() {
    let mut state = filled();
    let place = state.keyspace.find(5, &151_u32.to_le_bytes()).expect("it was set");
    for damaged in [false, true] {
        if damaged {
            state.replicated.keyspace.slot_to_damage(place).damage(place.position, 30, 1);
        }
        let mut encoding = Encoding::begin(&mut state);
        let outcome = loop {
            match encoding.step_frozen(&mut state, 3000) {
                Ok((_, false)) => {}
                Ok((_, true)) => break None,
                Err(decay) => break Some(decay.db),
            }
        };
        assert_eq!(outcome, damaged.then_some(5));
    }
}

/// A slot that changes under way is read anew, and no change is taken for decay.
#[test]
fn changes_are_no_decay() {
    let mut state = filled();
    let mut scrub = Scrub::default();
    for round in 0..3000_u32 {
        assert!(scrub.step(&state.keyspace, 1000).is_ok());
        let key = (round % 300).to_le_bytes();
        let db = (round % 2) as usize * 5;
        match (round % 5, state.keyspace.find(db, &key)) {
            (0, Some(place)) => state.remove(place),
            _ => state.set(db, &key, Value::string(&[7; 9000]), NEVER),
        }
        state.commit();
    }
}

fn panics<T>(work: impl FnOnce() -> T) -> bool {
    catch_unwind(AssertUnwindSafe(work)).is_err()
}

/// An item that cannot be decoded is never taken for a missing key, and stops the node even if the panic of its lookup is caught.
#[test]
fn an_unreadable_item_stops_the_node() {
    let (mut state, key) = (filled(), 2_u32.to_le_bytes());
    let place = state.keyspace.find(0, &key).expect("it was set");
    state.replicated.keyspace.slot_to_damage(place).damage(place.position, 0, 7); // a flag that does not exist
    assert_eq!(state.keyspace.find(0, &key), Some(place));
    state.assert_can_roll_back();
    assert!(panics(|| state.keyspace.live(0, &key, 0).is_some()));
    assert!(panics(|| state.assert_can_roll_back()));
    assert!(panics(|| state.begin_entry(Stamp::default())));
    let decay = Decay { db: 0, slot: Some(usize::from(place.slot)) };
    assert_eq!(Scrub::default().step(&state.keyspace, 1), Err(decay));
}

/// A panic inside a change leaves the undo list incomplete, so it must not be rolled back.
#[test]
fn a_torn_change_stops_the_node() {
    let (mut state, place) = large_hash(&[[1; 4]]);
    assert!(panics(|| state.overwrite(place, 0, b"a hash is not a string")));
    assert!(panics(|| state.assert_can_roll_back()));
}

/// After a panic in the middle of a change of a large collection, the node goes on only if the collection is intact again.
#[test]
fn an_interrupted_edit_is_verified() {
    for is_damaged in [false, true] {
        let fields: Vec<_> = (0..2000_u32).map(u32::to_le_bytes).collect();
        let (mut state, place) = large_hash(&fields);
        let edit = |value: &mut Value| -> ((), bool) {
            let Value::Hash(hash) = value else { unreachable!("it is a hash") };
            hash.set(b"field", b"value");
            panic!("a bug in a command")
        };
        if is_damaged {
            let Some(Value::Hash(hash)) = state.replicated.keyspace.value_mut(place) else {
                unreachable!("it is a hash")
            };
            let HashForm::Large(sorted) = hash.form_mut() else { unreachable!("it is large") };
            sorted.damage();
        }
        assert!(panics(|| state.change(place, edit)));
        assert_eq!(panics(|| state.assert_can_roll_back()), is_damaged);
    }
}
