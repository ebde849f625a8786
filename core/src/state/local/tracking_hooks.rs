//! Where it is told which keys were read and changed (`tracking.rs`), if somebody hears it.

use crate::commands::{CommandSpec, keys_of};
use crate::state::{Keyspace, Place};

impl Keyspace {
    /// A command is about to run: if it changes nothing, its keys are read.
    #[inline]
    pub(crate) fn tell_reads(&mut self, spec: &CommandSpec, argv: &[&[u8]]) {
        if self.telling.touches.is_heard() && !spec.is_write() {
            self.tell_keys_read(spec, argv);
        }
    }

    #[cold]
    fn tell_keys_read(&mut self, spec: &CommandSpec, argv: &[&[u8]]) {
        let keys = keys_of(spec, argv).unwrap_or_default();
        keys.iter().filter_map(|at| argv.get(*at)).for_each(|key| self.telling.touches.read(key));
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
