//! Records which items have changed, so that the search indexes can follow (`search/indexes.rs`).
//! It holds locations, and never copies a name. Nothing is recorded while there is no index.
//!
//! A deleted item has no location, so the caller of [`Keyspace::remove`] tells the indexes at once.

use alloc::collections::BTreeMap;
use alloc::rc::Weak;
use alloc::vec::Vec;
use core::cell::RefCell;

use super::{Keyspace, Location};
use crate::types::value::{ItemRef, Record};

/// The only database that indexes cover, as in RediSearch.
pub(crate) const INDEXED_DB: usize = 0;

/// What has happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum KeyChange {
    /// Only the deadline of the key has changed.
    Deadline,
    /// The key was created, or its value has changed.
    Value,
}

/// A paused search, which needs the values that keys had when it began.
pub(crate) trait KeyObserver {
    /// Receives an item of [`INDEXED_DB`] as it was before a change or its deletion.
    fn keep_old_value(&self, old: &ItemRef<'_>);
}

/// The items that have changed since the indexes were last updated.
#[derive(Debug, Default)]
pub(super) struct ChangedKeys {
    is_recording: bool,
    items: BTreeMap<Location, KeyChange>,
    observers: RefCell<Vec<Weak<dyn KeyObserver>>>,
}

impl Keyspace {
    /// Starts or stops recording changed keys.
    pub(crate) const fn record_changed_keys(&mut self, is_recording: bool) {
        self.changed.is_recording = is_recording;
    }

    #[inline]
    pub(crate) fn has_changed_keys(&self) -> bool {
        !self.changed.items.is_empty()
    }

    /// Takes the recorded changes. Their locations are valid until the next deletion.
    pub(crate) fn take_changed_keys(&mut self) -> BTreeMap<Location, KeyChange> {
        core::mem::take(&mut self.changed.items)
    }

    /// Passes old values to `observer` for as long as it exists.
    pub(crate) fn add_observer(&self, observer: Weak<dyn KeyObserver>) {
        self.changed.observers.borrow_mut().push(observer);
    }

    /// Called before the item at `location` is edited or removed.
    #[inline]
    pub(super) fn note_old_value(&self, location: Location) {
        if self.changed.is_recording {
            self.notify_observers(location, None);
        }
    }

    /// Records that the item at `location` has got a new record in place of `old`.
    #[inline]
    pub(super) fn note_replacement(&mut self, location: Location, old: &Record) {
        if self.changed.is_recording {
            self.notify_observers(location, Some(old));
            self.record_change(location, KeyChange::Value);
        }
    }

    #[inline(never)]
    fn notify_observers(&self, location: Location, replaced: Option<&Record>) {
        self.changed.observers.borrow_mut().retain(|observer| {
            if let Some(observer) = observer.upgrade().filter(|_| location.db == INDEXED_DB) {
                let ItemRef { key, record } = self.item(location);
                observer.keep_old_value(&ItemRef {
                    key,
                    record: replaced.map_or(record, Record::as_ref),
                });
            }
            observer.strong_count() > 0
        });
    }

    /// Records a change of the item at `location`.
    #[inline]
    pub(super) fn note_change(&mut self, location: Location, change: KeyChange) {
        if self.changed.is_recording {
            self.record_change(location, change);
        }
    }

    #[inline(never)]
    fn record_change(&mut self, location: Location, change: KeyChange) {
        if location.db == INDEXED_DB {
            let recorded = self.changed.items.entry(location).or_insert(change);
            *recorded = change.max(*recorded);
        }
    }

    /// Records that the item at `location` is gone, and that the item at position `last` of the same
    /// slot has taken its place.
    pub(super) fn note_removal(&mut self, location: Location, last: usize) {
        self.changed.items.remove(&location);
        if let Some(change) = self.changed.items.remove(&Location { position: last, ..location }) {
            self.changed.items.insert(location, change);
        }
    }
}
