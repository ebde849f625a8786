//! How a value gets another name: it moves there, and back if that is undone. It is never there twice, so that a script may take over a
//! queue of any length.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

use super::State;
use super::undo::Undo;
use crate::keyspace::Place;
use crate::types::value::{Record, RecordRef, Value};

/// Keys whose values are older than the command being applied, though they came there with it: what takes the command back needs them.
#[derive(Debug, Default)]
pub(super) struct Moved(BTreeMap<usize, BTreeSet<Box<[u8]>>>);

impl Moved {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, db: usize, key: &[u8]) -> bool {
        self.0.get(&db).is_some_and(|keys| keys.contains(key))
    }

    /// Adds a key or removes it, and returns whether it was listed before.
    pub(super) fn set(&mut self, db: usize, key: &[u8], is_listed: bool) -> bool {
        if is_listed {
            return !self.0.entry(db).or_default().insert(key.into());
        }
        self.0.get_mut(&db).is_some_and(|keys| keys.remove(key))
    }

    /// Two databases have got each other's numbers.
    pub(super) fn swap(&mut self, one: usize, other: usize) {
        let (of_one, of_other) = (self.0.remove(&one), self.0.remove(&other));
        self.0.extend(of_one.map(|keys| (other, keys)));
        self.0.extend(of_other.map(|keys| (one, keys)));
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl State {
    /// Adds a key to [`Moved`], or removes it because its old value is now in the undo list or under another name.
    pub(super) fn list_renamed(&mut self, db: usize, key: Box<[u8]>, is_listed: bool) {
        let was_listed = self.pending.moved.set(db, &key, is_listed);
        if was_listed != is_listed {
            self.pending.undo.push(Undo::Renamed { db, key, was_listed });
        }
    }

    /// Moves the value and the deadline of a key to the key `to` in database `db`, and replaces what is there.
    pub(crate) fn rename(&mut self, from: Place, db: usize, to: &[u8]) {
        self.mutate(|state| {
            state.touch(); // so that the values of earlier commands do not count as intermediate
            state.track_change_at(from); // the source comes first, as in Redis
            let item = state.keyspace.item(from);
            let expires_at = item.record.expires_at;
            let is_intermediate = state.is_intermediate(from.db, item.record.granted, || item.key);
            state.put(db, to, Value::default(), expires_at);
            if !is_intermediate {
                state.list_renamed(db, to.into(), true);
            }
            let to = state.keyspace.find(db, to).expect("it was put there");
            state.hand_over(from, to);
            state.pending.undo.push(Undo::Moved { from, to });
            state.remove(from);
        });
    }

    /// Moves a value from one item to another, and leaves an empty one behind; nothing else of them changes.
    pub(super) fn hand_over(&mut self, from: Place, to: Place) {
        let value = self.exchange_value(from, Value::default());
        self.exchange_value(to, value);
    }

    fn exchange_value(&mut self, place: Place, value: Value) -> Value {
        let record = self.keyspace.item(place).record;
        let RecordRef { expires_at, changed, granted, lock_ttl, .. } = record;
        self.replace(place, Record { value, expires_at, changed, granted, lock_ttl }).value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::stamp::NEVER;
    use crate::types::{End, List};

    /// A script that takes over a queue and works through it keeps what the queue was, once, and gets it back if it is undone.
    #[test]
    fn what_was_taken_over_is_kept_once() {
        let mut state = State::default();
        let mut queue = List::default();
        (0..3000).for_each(|_| queue.push(End::Right, b"one of many elements"));
        state.set(0, b"queue", Value::List(queue), 77);
        state.set(0, b"taken", Value::string(b"in the way"), NEVER);
        state.commit();
        let before = (state.keyspace.db(0).digest(), state.held_bytes());
        let place = state.keyspace.find(0, b"queue").expect("it was set");
        state.rename(place, 0, b"taken");
        assert!(state.held_bytes() < before.1 + 2000, "it is not there twice");
        assert!(state.keyspace.find(0, b"queue").is_none());
        for _ in 0..2900 {
            let place = state.keyspace.find(0, b"taken").expect("it has the other's value");
            state.change(place, |value| match value {
                Value::List(list) => (drop(list.remove(0)), true),
                _ => panic!("it is the queue"),
            });
            assert!(state.unfreed() < 100);
        }
        state.roll_back(0);
        assert_eq!((state.keyspace.db(0).digest(), state.held_bytes()), before);
        let place = state.keyspace.find(0, b"queue").expect("it is back");
        assert_eq!(state.keyspace.item(place).record.expires_at, 77);
    }
}
