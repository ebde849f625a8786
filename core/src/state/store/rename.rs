//! Renames a key by moving its value, and moves it back on rollback. The value is never copied, so
//! a script can rename a queue of any length.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};

use super::State;
use crate::keyspace::Location;
use crate::level_1;
use crate::state::undo::Undo;
use crate::types::value::{Record, RecordRef, Value};

/// Keys that received an existing value through a rename in the running request. Their values look
/// new but predate the request, so rollback needs them.
#[derive(Debug, Default)]
pub(super) struct RenamedKeys(BTreeMap<usize, BTreeSet<Box<[u8]>>>);

impl RenamedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, db: usize, key: &[u8]) -> bool {
        self.0.get(&db).is_some_and(|keys| keys.contains(key))
    }

    /// Adds or removes a key, and returns whether it was listed before.
    pub(super) fn set(&mut self, db: usize, key: &[u8], is_listed: bool) -> bool {
        if is_listed {
            return !self.0.entry(db).or_default().insert(key.into());
        }
        self.0.get_mut(&db).is_some_and(|keys| keys.remove(key))
    }

    /// Updates the list after two databases are swapped.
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
    /// Adds a key to [`RenamedKeys`] if `is_listed` is set. Otherwise removes it, because its old
    /// value is now in the undo list or stored under another name.
    pub(super) fn mark_renamed(&mut self, db: usize, key: Box<[u8]>, is_listed: bool) {
        let was_listed = self.pending.moved.set(db, &key, is_listed);
        if was_listed != is_listed {
            self.pending.undo.push(Undo::Renamed { db, key, was_listed });
        }
    }

    /// Moves the value and the deadline of a key to the key `to` in database `db`, replacing any
    /// existing value.
    pub(crate) fn rename(&mut self, from: Location, db: usize, to: &[u8]) {
        self.mutate(|state| {
            state.touch(); // so that the values of earlier commands do not count as intermediate
            state.track_change_at(from); // the source comes first, as in Redis
            let item = state.keyspace.item(from);
            let RecordRef { expires_at, role, .. } = item.record;
            let is_intermediate =
                state.is_intermediate(from.db, item.record.fencing_token, || item.key);
            let is_queue = item.record.value.type_name().is_queue();
            let has_role = is_queue && !level_1::evicts_by_use(state.level);
            let queue_role = has_role.then(|| state.role_of_new_collection(db, to)).flatten();
            state.put(db, to, Value::default(), expires_at);
            if !is_intermediate {
                state.mark_renamed(db, to.into(), true);
            }
            let to = state.keyspace.find(db, to).expect("the destination was just created");
            state.move_value(from, to);
            state.pending.undo.push(Undo::Moved { from, to });
            role.into_iter().filter(|it| it.is_queue()).for_each(|it| state.add_role(to, it));
            queue_role.into_iter().for_each(|it| state.add_role(to, it));
            state.remove(from);
        });
    }

    /// Moves a value from one item to another, leaving an empty value behind. The metadata of both
    /// is unchanged.
    pub(super) fn move_value(&mut self, from: Location, to: Location) {
        let value = self.replace_value(from, Value::default());
        self.replace_value(to, value);
    }

    fn replace_value(&mut self, location: Location, value: Value) -> Value {
        let record = self.keyspace.item(location).record;
        let RecordRef { expires_at, modified_revision, fencing_token, role, .. } = record;
        self.replace(location, Record { value, expires_at, modified_revision, fencing_token, role })
            .value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::stamp::NEVER;
    use crate::types::{List, ListEnd};

    /// Simulates a script that renames a queue, consumes most of it, and is rolled back.
    #[test]
    fn renamed_value_is_not_duplicated_and_is_restored() {
        let mut state = State::default();
        let mut queue = List::default();
        (0..3000).for_each(|_| queue.push(ListEnd::Right, b"one of many elements"));
        state.set(0, b"queue", Value::List(queue), 77);
        state.set(0, b"taken", Value::string(b"in the way"), NEVER);
        state.commit();
        let before = (state.keyspace.db(0).digest(), state.held_bytes());
        let location = state.keyspace.find(0, b"queue").expect("the key was set");
        state.rename(location, 0, b"taken");
        assert!(state.held_bytes() < before.1 + 2000, "the value is not duplicated");
        assert!(state.keyspace.find(0, b"queue").is_none());
        for _ in 0..2900 {
            let location = state.keyspace.find(0, b"taken").expect("the destination exists");
            state.change(location, |value| match value {
                Value::List(list) => (drop(list.remove(0)), true),
                _ => panic!("expected a list"),
            });
            assert!(state.local.lazy_free.len() < 100);
        }
        state.roll_back(0);
        assert_eq!((state.keyspace.db(0).digest(), state.held_bytes()), before);
        let location = state.keyspace.find(0, b"queue").expect("the source is restored");
        assert_eq!(state.keyspace.item(location).record.expires_at, 77);
    }
}
