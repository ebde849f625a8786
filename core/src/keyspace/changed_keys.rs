//! Records which keys have changed, so that the search indexes can follow (`search/indexes.rs`).
//! Nothing is recorded while there is no index.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Keyspace, Location};

/// The only database that indexes cover, as in RediSearch.
pub(crate) const INDEXED_DB: usize = 0;

/// What has happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum KeyChange {
    /// The key was created or deleted, or its value has changed.
    Value,
    /// Only the deadline of the key or its position in its slot has changed.
    Metadata,
}

/// The keys that have changed since the indexes were last updated.
#[derive(Debug, Default)]
pub(super) struct ChangedKeys {
    is_recording: bool,
    keys: Vec<(Box<[u8]>, KeyChange)>,
}

impl Keyspace {
    /// Starts or stops recording changed keys.
    pub(crate) const fn record_changed_keys(&mut self, is_recording: bool) {
        self.changed.is_recording = is_recording;
    }

    #[inline]
    pub(crate) const fn has_changed_keys(&self) -> bool {
        !self.changed.keys.is_empty()
    }

    /// Takes the recorded keys, sorted and each once.
    pub(crate) fn take_changed_keys(&mut self) -> Vec<(Box<[u8]>, KeyChange)> {
        let mut keys = core::mem::take(&mut self.changed.keys);
        keys.sort_unstable();
        keys.dedup_by(|later, earlier| later.0 == earlier.0);
        keys
    }

    /// Records a change of the item at `location`, if there is such an item.
    #[inline]
    pub(super) fn note_change(&mut self, location: Location, change: KeyChange) {
        if self.changed.is_recording {
            self.record_change(location, change);
        }
    }

    #[inline(never)]
    fn record_change(&mut self, location: Location, change: KeyChange) {
        let Location { db, slot, position } = location;
        if db == INDEXED_DB && position < self.databases[db].slots.at(slot).len() {
            let key = self.item(location).key;
            // A command often changes the same key several times in a row.
            let last = self.changed.keys.last();
            if !last.is_some_and(|(last, recorded)| **last == *key && *recorded <= change) {
                self.changed.keys.push((key.into(), change));
            }
        }
    }
}
