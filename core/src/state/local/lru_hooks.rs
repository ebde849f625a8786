//! Where uses of keys are noted (`lru.rs`): by every change, and by reads of their values.

use super::lru::PastUse;
use crate::state::settings::Settings;
use crate::state::{Keyspace, Place};

impl Keyspace {
    /// Replaces the replicated settings and `Room::exhausted_at`, which depends on them. Returns the previous values.
    pub(crate) fn adopt(&mut self, settings: Settings, exhausted_at: u64) -> (Settings, u64) {
        if self.accesses.note(settings.noted()) {
            let word = self.accesses.first();
            self.databases.iter_mut().for_each(|database| database.slots.reset_words(word));
        }
        let old = core::mem::replace(&mut self.settings, settings);
        (old, core::mem::replace(&mut self.room.exhausted_at, exhausted_at))
    }

    /// A key was changed.
    #[inline]
    pub(in crate::state) fn note_change(&mut self, place: Place) {
        let mut slot = self.databases[place.db].slots.at_mut(place.slot);
        match slot.word(place.position) {
            Some(word) => word.set(self.accesses.used(place, word.get())),
            None => slot.set_word(place.position, self.accesses.created(place)),
        }
    }

    /// A key's value was read.
    #[inline]
    pub(crate) fn note_read(&self, place: Place, key: &[u8]) {
        let slot = self.databases[place.db].slots.at(place.slot);
        let Some(word) = slot.word(place.position) else { return };
        if self.accesses.tells {
            let old = word.replace(self.accesses.used(place, word.get()));
            self.report_read(place, key, (old, word.get()));
        } else {
            word.set(self.accesses.used(place, word.get()));
        }
    }

    #[inline(never)]
    fn report_read(&self, place: Place, key: &[u8], words: (u32, u32)) {
        self.accesses
            .note_read(words, place.db, key, || self.item(place).record.lock_ttl.is_some());
    }

    /// A key has come from a server where it was used like this.
    pub(crate) fn note_past_use(&mut self, db: usize, key: &[u8], past: PastUse) {
        if let (Some(word), Some(place)) = (self.accesses.word_of(past), self.find(db, key)) {
            self.slot_mut(place).set_word(place.position, word);
        }
    }

    /// Another node has said how a key was used there.
    pub(crate) fn hear_of_use(&self, db: usize, key: &[u8], theirs: u32) {
        let Some(place) = self.find(db, key) else { return };
        if let Some(word) = self.databases[db].slots.at(place.slot).word(place.position) {
            word.set(self.accesses.together(word.get(), theirs));
        }
    }

    /// What is noted of a key.
    pub(crate) fn access_word(&self, place: Place) -> u32 {
        let slot = self.databases[place.db].slots.at(place.slot);
        slot.word(place.position).map_or(0, core::cell::Cell::get)
    }
}
