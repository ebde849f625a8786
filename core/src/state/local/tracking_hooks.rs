//! Where it is told which keys were read and changed (`tracking.rs`), if somebody hears it.

use crate::state::{Keyspace, Place};

impl Keyspace {
    /// Whether the keys that requests read and change are recorded.
    pub(crate) const fn tracks_keys(&self) -> bool {
        self.telling.touches.is_heard()
    }

    /// Records keys that a command is about to read.
    #[cold]
    pub(crate) fn tell_keys_read<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        keys.for_each(|key| self.telling.touches.read(key));
    }

    /// A key has another value or deadline, or is gone.
    #[inline]
    pub(in crate::state) fn tell_change(&mut self, key: &[u8]) {
        if self.telling.touches.is_heard() {
            self.telling.touches.change(key, self.undo.len());
        }
    }

    /// The same of the key of an item.
    #[inline]
    pub(in crate::state) fn tell_change_at(&mut self, place: Place) {
        if self.telling.touches.is_heard() {
            let key = self.databases[place.db].slots.at(place.slot).item(place.position).key;
            self.telling.touches.change(key, self.undo.len());
        }
    }

    /// Any key may have.
    pub(in crate::state) fn tell_all_changed(&mut self) {
        if self.telling.touches.is_heard() {
            self.telling.touches.change_everything(self.undo.len());
        }
    }
}
